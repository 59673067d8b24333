//! Answers requests of operators: changes of the Raft cluster, events, and the number of services.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use api::rpc::{
    Answer, RpcError, RpcRequest,
    event::{EventError, UserEvent},
    operation::RaftChange,
};
use lan_agent::pool::LanPoolError;
use raft::{RaftServer, ReadConsistency, coordinates::CoordinateWriter};
use state::autopilot::AutopilotSettings;
use tokio::time::Instant;
use tracing::warn;

use super::{
    autopilot::{
        self, CurrentLeader, RaftMembership,
        health::{AutopilotHandle, ClusterHealth},
        sites,
    },
    status,
    usage::{self, AnswerSource},
};
use crate::context::{Context, json, retry::RetryReason};

/// A new leader has heard from all running servers after this time, also from distant ones.
const FIRST_CONTACT_MAX: Duration = Duration::from_secs(1);

pub(crate) struct ClusterRequests {
    pub(crate) context: Arc<Context>,
    pub(crate) autopilot: AutopilotHandle,
    pub(crate) coordinates: CoordinateWriter,
}

impl ClusterRequests {
    pub(crate) async fn fire(&self, event: &UserEvent) -> Result<Answer, RpcError> {
        match self.context.pool.fire(event.clone()).await {
            Ok(()) => Ok(Answer::plain("true")),
            Err(error @ LanPoolError::Event(EventError::Busy)) => {
                Err(RpcError::Busy(error.to_string()))
            }
            Err(error @ LanPoolError::Event(_)) => Err(RpcError::Bad(error.to_string())),
            Err(error) => Err(RpcError::Failed(error.to_string())),
        }
    }

    pub(crate) async fn usage(&self, request: &RpcRequest) -> Result<Answer, RetryReason> {
        self.context.confirm_unless_stale(request).await?;
        let raft = &self.context.raft;
        let source =
            AnswerSource::new(raft.last_contact(), raft.leader().is_some(), request.consistency);
        let state = raft.view().load();
        Ok(json(&usage::view(&self.context.home, state.catalog(), source)))
    }

    /// Changes the Raft cluster, as the leader.
    pub(crate) async fn change_raft(&self, change: &RaftChange) -> Result<Answer, RetryReason> {
        match change {
            RaftChange::TransferLeadership { to } => {
                let to = to.as_ref().map(|id| self.server_with_id(id)).transpose()?;
                if to.as_ref().is_some_and(|server| server.id == self.context.raft.id()) {
                    let text = "cannot transfer leadership to itself".to_owned();
                    return Err(RpcError::Failed(text).into());
                }
                self.context.raft.transfer_leadership(to.map(|server| server.id)).await?;
                Ok(Answer::plain(r#"{"Success":true}"#))
            }
            RaftChange::RemoveId(id) => self.remove_server(self.server_with_id(id)?, false).await,
            RaftChange::RemoveAddress(address) => {
                self.remove_server(self.server_with_address(address)?, false).await
            }
            RaftChange::ForceRemove(server) if server.contains(':') => {
                self.remove_server(self.server_with_address(server)?, true).await
            }
            RaftChange::ForceRemove(id) => self.remove_server(self.server_with_id(id)?, true).await,
            RaftChange::Leave { id, force } => {
                let servers = self.context.raft.servers();
                let is_alone = servers.len() == 1;
                match servers.into_iter().find(|server| server.id == *id && !is_alone) {
                    Some(server) => self.remove_server(server, *force).await,
                    None => Ok(Answer::plain("")),
                }
            }
        }
    }

    async fn remove_server(&self, server: RaftServer, force: bool) -> Result<Answer, RetryReason> {
        let raft = &self.context.raft;
        raft.confirm_leadership(ReadConsistency::Lease).await?;
        if raft.voter_sets().len() > 1 {
            // The voters are only known when the joint change is complete.
            return Err(RetryReason::LeaderChanged);
        }
        let voters = match self.voters_without(&server).transpose() {
            // The spare that replaces the previous leader may not have responded yet.
            Err(_) if !force && self.is_new_leader() => return Err(RetryReason::LeaderChanged),
            Err(violation) if !force => {
                let name = &server.name;
                let dc = &self.context.home;
                let text = format!(
                    "without {name}, {dc} would not survive the loss of every site: {violation}. Use -force to remove it anyway"
                );
                return Err(RpcError::Bad(text).into());
            }
            voters => voters.unwrap_or_default(),
        };
        if server.id == raft.id() && raft.servers().len() > 1 {
            // The next leader removes this server.
            raft.transfer_leadership(None).await?;
            return Err(RetryReason::LeaderChanged);
        }
        raft.remove_by_operator(server.id, voters).await?;
        warn!(server = %server.name, address = %server.addr, "server removed from the Raft cluster by an operator");
        Ok(Answer::plain(""))
    }

    fn is_new_leader(&self) -> bool {
        let since = self.autopilot.health().and_then(|health| health.observed_since());
        since.is_none_or(|since| since.elapsed() < FIRST_CONTACT_MAX)
    }

    /// Returns the voters that replace the present ones, or how they would violate the rule for sites. `None`
    /// if the rule is not at stake: the server does not vote, or see [`sites::is_guarded`].
    fn voters_without(&self, server: &RaftServer) -> Option<Result<BTreeSet<u64>, String>> {
        let Context { raft, pool, .. } = &*self.context;
        let members = pool.members();
        let heartbeat = raft.timing().heartbeat;
        // The operator has decided, so a spare needs no time to prove that it is stable.
        let configured = self.autopilot.settings(&raft.view().load()).clone();
        let settings =
            AutopilotSettings { server_stabilization_time: Duration::ZERO, ..configured };
        let health = ClusterHealth::observe(
            None,
            &settings,
            heartbeat,
            raft.servers(),
            &members,
            Instant::now(),
        );
        let servers = autopilot::lan_servers(members.iter(), |_| Duration::ZERO);
        let leader = CurrentLeader { id: raft.id(), since: Duration::ZERO };
        let candidates =
            sites::candidates(&settings, leader, &RaftMembership::new(&health), &servers);
        (server.voter && sites::is_guarded(&candidates, server.id))
            .then(|| sites::without(&candidates, server.id))
    }

    fn server_with_address(&self, address: &str) -> Result<RaftServer, RpcError> {
        let mut servers = self.context.raft.servers().into_iter();
        let server = servers.find(|server| server.addr.to_string() == address);
        server.ok_or_else(|| not_found("address", address))
    }

    fn server_with_id(&self, id: &str) -> Result<RaftServer, RpcError> {
        let members = self.context.pool.members();
        let mut servers = self.context.raft.servers().into_iter();
        let server = servers.find(|server| status::id_of(server, &members) == id);
        server.ok_or_else(|| not_found("id", id))
    }
}

fn not_found(kind: &str, value: &str) -> RpcError {
    RpcError::Failed(format!("{kind} {value:?} was not found in the Raft configuration"))
}
