//! Lets the requests of HTTP clients outlast a short silence of the local servers, as Consul does.
//!
//! A request that found no server, and that no cache or fallback server has answered, is repeated until one of them answers.
//! It fails once the silence has lasted for `rpc_hold_timeout`, so during a long outage new requests fail at once.
//! Servers that have no leader, or no route to a datacenter, are not silent: their errors are final.

use std::{sync::Arc, time::Duration};

use api::{
    acl::{Authorizer, DownPolicy, Secret},
    rpc::{Answer, Blocking, RpcError, RpcRequest},
};
use tokio::time::{Instant, sleep_until};

use super::{
    Agent,
    lookup::{LookupAnswer, LookupRequest},
};
use crate::servers::server_status::Reachability;

/// The pause between two attempts. While no server is connected, an attempt sends nothing to the local servers.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Sends a request with `send`, and repeats it after a silence. Servers apply each request ID only once.
pub(crate) async fn call<F: Future<Output = Result<Answer, RpcError>>>(
    agent: &Agent,
    request: RpcRequest,
    send: impl Fn(RpcRequest) -> F,
) -> Result<Answer, RpcError> {
    let mut hold = Hold::new(agent, request.deadline);
    let mut result = send(request.clone()).await;
    let mut unknown_outcome = None;
    loop {
        match &result {
            Err(RpcError::Disconnected(_)) => {}
            // The silence has begun after a write was sent.
            Err(error @ RpcError::Failed(_)) if agent.is_disconnected() => {
                unknown_outcome = Some(error.clone());
            }
            _ => break,
        }
        if !hold.wait().await {
            break;
        }
        let blocking = hold.remaining(request.blocking);
        result = send(RpcRequest { blocking, ..request.clone() }).await;
    }
    result.map_err(|error| unknown_outcome.filter(|_| error.had_no_effect()).unwrap_or(error))
}

/// Answers a lookup, and repeats it after a silence.
pub(crate) async fn look_up(
    agent: &Arc<Agent>,
    request: LookupRequest,
) -> Result<LookupAnswer, RpcError> {
    if agent.rpc_client.server().is_some() {
        return agent.look_up(request).await;
    }

    let mut hold = Hold::new(agent, request.deadline);
    let mut blocking = request.blocking;
    loop {
        match agent.look_up(LookupRequest { blocking, ..request.clone() }).await {
            Err(RpcError::Disconnected(_)) if hold.wait().await => {}
            result => return result,
        }
        blocking = hold.remaining(request.blocking);
    }
}

/// Returns what a token permits. A token that would be denied because no server can check it waits.
pub(crate) async fn authorizer(agent: &Agent, token: &Secret) -> Result<Arc<Authorizer>, RpcError> {
    let mut hold = Hold::new(agent, Instant::now() + agent.config.request_timeout);
    loop {
        let authorizer = agent.authorizer(token).await?;
        let needs_server =
            !authorizer.is_checked() && agent.config.acl.down_policy != DownPolicy::Allow;
        if !(needs_server && agent.is_disconnected() && hold.wait().await) {
            return Ok(authorizer);
        }
    }
}

/// The wait of one request.
struct Hold<'a> {
    agent: &'a Agent,
    began: Instant,
    deadline: Instant,
    /// When the request first found no server.
    failed_at: Option<Instant>,
}

impl<'a> Hold<'a> {
    fn new(agent: &'a Agent, deadline: Instant) -> Self {
        Self { agent, began: Instant::now(), deadline, failed_at: None }
    }

    /// Waits after an attempt that found no server. Returns whether another attempt may succeed.
    async fn wait(&mut self) -> bool {
        let client = &self.agent.rpc_client;
        // A connection can break before the status shows it.
        let failed_at = *self.failed_at.get_or_insert_with(Instant::now);
        if client.server().is_some()
            || client.current_status().reachability == Reachability::Leaderless
        {
            return false;
        }

        let silent_since = client.silent_since().map_or(failed_at, |at| at.min(failed_at));
        let end = self.deadline.min(silent_since + self.agent.config.hold_timeout);
        if Instant::now() >= end || self.agent.stopping().is_cancelled() {
            return false;
        }
        sleep_until(end.min(Instant::now() + RETRY_INTERVAL)).await;
        true
    }

    fn remaining(&self, blocking: Option<Blocking>) -> Option<Blocking> {
        blocking.map(|blocking| blocking.after(self.began.elapsed()))
    }
}

#[cfg(test)]
mod tests {
    use api::rpc::{Operation, SendFuture};
    use parking_lot::Mutex;
    use tokio::{sync::watch, time::sleep};

    use super::*;
    use crate::{
        agent::{HOLD_TIMEOUT, fixture},
        servers::{
            rpc_client::{RpcClient, ServerControl},
            server_status::ServerStatus,
        },
    };

    const SECOND: Duration = Duration::from_secs(1);

    /// Servers that are silent at first. Requests get these errors, and then success unless the servers are still silent.
    struct Servers {
        status: watch::Sender<ServerStatus>,
        errors: Mutex<Vec<RpcError>>,
        requests: Mutex<Vec<RpcRequest>>,
    }

    impl RpcClient for Servers {
        fn call(&self, request: RpcRequest) -> SendFuture<Result<Answer, RpcError>> {
            self.requests.lock().push(request);
            let mut errors = self.errors.lock();
            let answer = match self.current_status().disconnect_reason() {
                _ if !errors.is_empty() => Err(errors.remove(0)),
                Some(_) => Err(silent()),
                None => Ok(Answer::plain("true")),
            };
            Box::pin(std::future::ready(answer))
        }

        fn server_status(&self) -> watch::Receiver<ServerStatus> {
            self.status.subscribe()
        }

        fn is_drained(&self) -> bool {
            false
        }

        fn server(&self) -> Option<&dyn ServerControl> {
            None
        }
    }

    fn silent() -> RpcError {
        RpcError::Disconnected("silent".to_owned())
    }

    fn start(errors: &[RpcError]) -> (Arc<Servers>, Arc<Agent>) {
        let servers = Arc::new(Servers {
            status: watch::Sender::new(ServerStatus::initial(Instant::now())),
            errors: Mutex::new(errors.to_vec()),
            requests: Mutex::default(),
        });
        let agent = fixture::agent(servers.clone(), |config| config.hold_timeout = HOLD_TIMEOUT);
        (servers, agent.agent)
    }

    /// Returns the error of a request, and how long it took.
    async fn send(agent: &Agent, blocking: Option<Blocking>) -> (Option<RpcError>, Duration) {
        let began = Instant::now();
        let request = agent.request(Operation::StatusLeader, Secret::default(), blocking);
        (call(agent, request, |request| agent.call(request)).await.err(), began.elapsed())
    }

    async fn change_after(servers: &Servers, delay: Duration, reachability: Reachability) {
        sleep(delay - RETRY_INTERVAL / 2).await;
        servers.status.send_replace(ServerStatus { reachability, since: Instant::now() });
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_repeated_with_its_id_and_the_rest_of_its_wait() {
        let (servers, agent) = start(&[]);
        let blocking = Blocking { index: 1, wait: 60 * SECOND };
        let back = change_after(&servers, 2 * SECOND, Reachability::Connected);
        assert_eq!(tokio::join!(send(&agent, Some(blocking)), back).0, (None, 2 * SECOND));
        let [first, .., last] = &servers.requests.lock()[..] else { panic!("only one attempt") };
        assert_eq!(first.request_id, last.request_id);
        assert_eq!(last.blocking, Some(Blocking { wait: 58 * SECOND, ..blocking }));
    }

    #[tokio::test(start_paused = true)]
    async fn requests_fail_at_once_when_the_silence_has_lasted() {
        let (_servers, agent) = start(&[]);
        sleep(3 * SECOND).await;
        assert_eq!(send(&agent, None).await, (Some(silent()), HOLD_TIMEOUT - 3 * SECOND));
        assert_eq!(send(&agent, None).await, (Some(silent()), Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn servers_without_a_leader_are_not_silent() {
        let (servers, agent) = start(&[RpcError::NoLeader, silent()]);
        change_after(&servers, SECOND, Reachability::Leaderless).await;
        assert_eq!(send(&agent, None).await, (Some(RpcError::NoLeader), Duration::ZERO));
        assert_eq!(send(&agent, None).await, (Some(silent()), Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn a_later_error_does_not_hide_that_a_write_may_have_been_applied() {
        let unknown = RpcError::Failed("it may have been applied".to_owned());
        let (_servers, agent) = start(&[unknown.clone(), silent(), RpcError::NoLeader]);
        assert_eq!(send(&agent, None).await, (Some(unknown), 2 * RETRY_INTERVAL));
    }
}
