//! Reasons for retrying a request, and the outcome of earlier attempts.
//!
//! If a leader does not respond to a write, the write may still be applied, even under a later
//! leader. The retry uses the same request ID and returns the actual result. As long as no retry
//! succeeds, the result is unknown, and no error may claim that the write had no effect. Every
//! server on the path preserves this information by returning [`RpcError::OutcomeUnknown`].

use std::{future::Future, time::Duration};

use api::{
    ordered_watch::OrderedReceiver,
    rpc::{Operation, RpcError, RpcRequest, operation::RaftChange},
};
use lan_agent::servers::server_status::ServerStatus;
use raft::{LeadershipStatus, RaftError, RaftLeader, coordinates::CoordinateUpdateError};
use tokio::time::timeout;
use transport::error::CallEffect;

#[derive(Debug, PartialEq, Eq, derive_more::From)]
pub(crate) enum RetryReason {
    /// There is no leader, or a new one. The request had no effect.
    LeaderChanged,
    /// The leader changed or did not respond. A write may have been applied.
    OutcomeUnknown,
    /// A final error: no retry.
    #[from]
    Failed(RpcError),
}

impl RetryReason {
    /// Converts an error that another server of this datacenter returned.
    pub(crate) fn from_answer(error: RpcError) -> Self {
        match error {
            RpcError::NoLeader => RetryReason::LeaderChanged,
            RpcError::OutcomeUnknown => RetryReason::OutcomeUnknown,
            error => RetryReason::Failed(error),
        }
    }

    /// Returns the error for a request that is not retried here.
    pub(crate) fn into_error(self) -> RpcError {
        match self {
            RetryReason::Failed(error) => error,
            RetryReason::LeaderChanged | RetryReason::OutcomeUnknown => RpcError::NoLeader,
        }
    }
}

impl From<CallEffect> for RetryReason {
    /// For a call to the leader that has failed.
    fn from(effect: CallEffect) -> Self {
        match effect {
            CallEffect::None => RetryReason::LeaderChanged,
            CallEffect::Unknown => RetryReason::OutcomeUnknown,
        }
    }
}

impl From<RaftError> for RetryReason {
    fn from(error: RaftError) -> Self {
        match error {
            RaftError::NotLeader { .. } => RetryReason::LeaderChanged,
            // A retry with the same request ID returns the result. If the storage failed, the next
            // leader provides it.
            RaftError::OutcomeUnknown | RaftError::Unavailable(_) => RetryReason::OutcomeUnknown,
            RaftError::Refused(sentence) => RetryReason::Failed(RpcError::Failed(sentence)),
            RaftError::Shutdown => RetryReason::Failed(RpcError::NoLeader),
        }
    }
}

impl From<CoordinateUpdateError> for RetryReason {
    fn from(error: CoordinateUpdateError) -> Self {
        match error {
            CoordinateUpdateError::Rejected(error) => error.into(),
            CoordinateUpdateError::Raft(error) => error.into(),
        }
    }
}

/// Outcome of the attempts for one request.
pub(crate) struct Attempts {
    reads: bool,
    effect: CallEffect,
}

impl Attempts {
    /// `reads`: the request changes nothing.
    pub(crate) fn new(reads: bool) -> Self {
        Self { reads, effect: CallEffect::None }
    }

    /// Records the reason of a failed attempt. Returns the final error if there must be no retry.
    pub(crate) fn record(&mut self, reason: RetryReason) -> Result<(), RpcError> {
        match reason {
            RetryReason::LeaderChanged => Ok(()),
            RetryReason::OutcomeUnknown => {
                if !self.reads {
                    self.effect = CallEffect::Unknown;
                }
                Ok(())
            }
            RetryReason::Failed(error) => Err(self.explain(error)),
        }
    }

    /// Returns the error of the last attempt, without a claim that earlier ones had no effect.
    pub(crate) fn explain(&self, error: RpcError) -> RpcError {
        match error {
            RpcError::NoLeader => self.final_error(),
            error if self.effect == CallEffect::Unknown && error.had_no_effect() => {
                RpcError::Failed(format!("{}; the retry failed: {error}", RpcError::OutcomeUnknown))
            }
            error => error,
        }
    }

    /// Returns the error for a request that is not retried any more.
    pub(crate) fn final_error(&self) -> RpcError {
        match self.effect {
            CallEffect::None => RpcError::NoLeader,
            CallEffect::Unknown => RpcError::OutcomeUnknown,
        }
    }
}

/// Waits for the result of a call until `another` completes, which means that the leader is gone.
/// The request may have been applied by then, or be in the log of the new leader.
async fn unless_deposed<T>(
    another: impl Future<Output = ()>,
    call: impl Future<Output = Result<T, RetryReason>>,
) -> Result<T, RetryReason> {
    tokio::select! {
        biased;
        outcome = call => outcome,
        () = another => Err(RetryReason::OutcomeUnknown),
    }
}

/// Waits for the answer of the contacted leader. A transfer of leadership ends with another leader,
/// and must not be repeated there, because that one would transfer it again.
pub(crate) async fn answer_of_leader<T>(
    request: &RpcRequest,
    another: impl Future<Output = ()>,
    call: impl Future<Output = Result<T, RetryReason>>,
) -> Result<T, RetryReason> {
    match request.operation {
        Operation::RaftChange(RaftChange::TransferLeadership { .. }) => {
            call.await.map_err(|reason| match reason {
                RetryReason::OutcomeUnknown => RetryReason::Failed(RpcError::OutcomeUnknown),
                reason => reason,
            })
        }
        _ => unless_deposed(another, call).await,
    }
}

/// Completes when the contacted leader (possibly this server) is replaced, or when there has been
/// no leader for `election_time`. A busy leader recovers in this time; one that lost its quorum would never
/// answer.
pub(crate) async fn deposed(
    leadership: &mut OrderedReceiver<LeadershipStatus>,
    status: &mut OrderedReceiver<ServerStatus>,
    leader: &Option<RaftLeader>,
    election_time: Duration,
) {
    tokio::select! {
        biased;
        () = other_server_leads(leadership, leader) => (),
        () = leader_lost(status, election_time) => (),
    }
}

/// Pending requests wait for this in the order of their start, so that their retries have the same
/// order in each run of a simulation.
async fn leader_lost(status: &mut OrderedReceiver<ServerStatus>, election_time: Duration) {
    while status.wait_for(|now| !now.is_connected()).await.is_ok() {
        match timeout(election_time, status.wait_for(ServerStatus::is_connected)).await {
            Ok(Ok(())) => (),
            // This server is stopping. The contacted leader may still answer.
            Ok(Err(_)) => break,
            Err(_) => return,
        }
    }
    std::future::pending().await
}

async fn other_server_leads(
    leadership: &mut OrderedReceiver<LeadershipStatus>,
    leader: &Option<RaftLeader>,
) {
    let contacted = leader.as_ref().map(|leader| leader.id);
    let another = |now: &LeadershipStatus| now.leader.is_some() && now.leader != contacted;
    if leadership.wait_for(another).await.is_err() {
        // Raft has stopped on this server. The contacted leader may still answer.
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use api::ordered_watch::channel;
    use lan_agent::servers::server_status::Reachability;
    use tokio::{sync::mpsc, time::Instant};

    use super::*;

    const ELECTION: Duration = Duration::from_secs(1);

    fn after(
        reads: bool,
        all: impl IntoIterator<Item = RetryReason>,
    ) -> Result<RpcError, RpcError> {
        let mut attempts = Attempts::new(reads);
        all.into_iter().try_for_each(|reason| attempts.record(reason))?;
        Ok(attempts.final_error())
    }

    #[tokio::test(start_paused = true)]
    async fn calls_are_given_up_after_a_while_without_a_leader() {
        let at = |reach| ServerStatus { reachability: reach, since: Instant::now() };
        let (sender, mut status) = channel(at(Reachability::Connected));
        let started = Instant::now();
        let given_up = tokio::spawn(async move { leader_lost(&mut status, ELECTION).await });
        for reach in [Reachability::Leaderless, Reachability::Connected, Reachability::Leaderless] {
            tokio::time::sleep(ELECTION / 2).await;
            sender.send_if_modified(|status| {
                *status = at(reach);
                true
            });
        }
        given_up.await.unwrap();
        assert_eq!(started.elapsed(), ELECTION * 5 / 2, "half of the timeout is not enough");
    }

    #[tokio::test(start_paused = true)]
    async fn calls_are_given_up_in_the_order_of_their_start() {
        let at = |reach| ServerStatus { reachability: reach, since: Instant::now() };
        let (sender, status) = channel(at(Reachability::Connected));
        let (given_up, mut order) = mpsc::unbounded_channel();
        for number in 0..20 {
            let mut status = status.clone();
            let given_up = given_up.clone();
            tokio::spawn(async move {
                leader_lost(&mut status, ELECTION).await;
                given_up.send(number).unwrap();
            });
        }
        tokio::task::yield_now().await;
        sender.send_if_modified(|status| {
            *status = at(Reachability::Leaderless);
            true
        });
        for number in 0..20 {
            assert_eq!(order.recv().await, Some(number));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stopping_server_does_not_give_up_calls_to_the_leader() {
        let (sender, mut status) =
            channel(ServerStatus { reachability: Reachability::Leaderless, since: Instant::now() });
        drop(sender);
        assert!(timeout(ELECTION * 9, leader_lost(&mut status, ELECTION)).await.is_err());
    }

    #[tokio::test]
    async fn the_outcome_of_a_call_is_unknown_after_a_leader_change() {
        let given_up = unless_deposed(ready(()), pending::<Result<(), _>>()).await;
        assert_eq!(given_up, Err(RetryReason::OutcomeUnknown));
        assert_eq!(unless_deposed(ready(()), ready(Ok(7))).await, Ok(7));
        assert_eq!(
            unless_deposed(pending(), ready(Err::<(), _>(RetryReason::LeaderChanged))).await,
            { Err(RetryReason::LeaderChanged) }
        );
    }

    #[test]
    fn the_outcome_of_a_lost_write_stays_unknown() {
        assert_eq!(after(false, []), Ok(RpcError::NoLeader));
        assert_eq!(after(false, [RetryReason::LeaderChanged]), Ok(RpcError::NoLeader));
        assert_eq!(
            after(false, [RetryReason::OutcomeUnknown, RetryReason::LeaderChanged]),
            Ok(RpcError::OutcomeUnknown)
        );
        assert!(!RpcError::OutcomeUnknown.had_no_effect());
        assert_eq!(after(true, [RetryReason::OutcomeUnknown]), Ok(RpcError::NoLeader));
    }

    #[test]
    fn an_unknown_outcome_is_reported_to_the_sender() {
        for lost in [false, true] {
            let attempt = if lost {
                RetryReason::from(RaftError::OutcomeUnknown)
            } else {
                RetryReason::LeaderChanged
            };
            let answered = RetryReason::from_answer(after(false, [attempt]).unwrap());
            assert_eq!(
                answered,
                if lost { RetryReason::OutcomeUnknown } else { RetryReason::LeaderChanged }
            );
        }
    }

    #[test]
    fn errors_after_a_lost_write_do_not_claim_that_it_had_no_effect() {
        let full = || RpcError::Failed("disk full".to_owned());
        assert_eq!(
            after(false, [RetryReason::OutcomeUnknown, RetryReason::from_answer(full())]),
            Err(full())
        );
        let busy = || RpcError::Busy("later".to_owned());
        assert_eq!(after(false, [RetryReason::from_answer(busy())]), Err(busy()));
        let error = after(false, [RetryReason::OutcomeUnknown, RetryReason::from_answer(busy())])
            .unwrap_err();
        assert!(!error.had_no_effect() && error.to_string().ends_with("the retry failed: later"));
        let stopped = || RetryReason::from(RaftError::Shutdown);
        assert_eq!(after(false, [stopped()]), Err(RpcError::NoLeader));
        assert_eq!(
            after(false, [RetryReason::OutcomeUnknown, stopped()]),
            Err(RpcError::OutcomeUnknown)
        );
    }
}
