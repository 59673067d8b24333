//! The health of the servers as JSON, in the two formats of Consul.

use std::time::Duration;

use answers::operator::{
    AutopilotHealth, AutopilotServer, AutopilotState, HealthServer, StateServer,
};
use primitives::duration;
use raft::LogProgress;
use state::ReplicatedState;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::time::Instant;
use topology::MemberStatus;

use super::{
    READ_REPLICA_TAG,
    health::{ClusterHealth, ServerHealth},
};
use crate::cluster::status;

/// Converts times of the monotonic clock.
#[derive(Clone, Copy)]
pub(super) struct WallClock {
    now: OffsetDateTime,
    instant: Instant,
}

impl WallClock {
    pub(super) fn new(now: OffsetDateTime) -> Self {
        Self { now, instant: Instant::now() }
    }

    /// Formats a time in the past, rounded to the second.
    fn format(&self, time: Instant) -> String {
        let time = self.now - self.instant.saturating_duration_since(time);
        let rounded = (time + Duration::from_millis(500)).replace_nanosecond(0).unwrap_or(time);
        rounded.format(&Rfc3339).unwrap_or_default()
    }
}

pub(super) fn health(
    health: &ClusterHealth,
    _: &ReplicatedState,
    clock: WallClock,
) -> AutopilotHealth {
    let server = |it: &ServerHealth| HealthServer {
        common: server_view(it, clock),
        serf_status: node_status(it),
        leader: it.server.leader,
        voter: it.server.voter,
    };
    AutopilotHealth {
        healthy: health.is_healthy(),
        failure_tolerance: health.failure_tolerance(),
        servers: health.servers.iter().map(server).collect(),
    }
}

pub(super) fn state(
    health: &ClusterHealth,
    state: &ReplicatedState,
    clock: WallClock,
) -> AutopilotState {
    let ids = |filter: fn(&ServerHealth) -> bool| -> Vec<String> {
        health.servers.iter().filter(|it| filter(it)).map(id).collect()
    };
    let leader = ids(|it| it.server.leader).pop().unwrap_or_default();
    let mut voters = ids(|it| it.server.voter);
    // The leader first, as in Consul.
    voters.sort_by_key(|id| *id != leader);
    let servers = health.servers.iter().map(|it| (id(it), state_server(it, state, clock)));
    AutopilotState {
        healthy: health.is_healthy(),
        failure_tolerance: health.failure_tolerance(),
        optimistic_failure_tolerance: health.failure_tolerance(),
        servers: servers.collect(),
        leader,
        voters,
        read_replicas: ids(is_read_replica),
    }
}

fn state_server(it: &ServerHealth, state: &ReplicatedState, clock: WallClock) -> StateServer {
    let host = state.catalog().host(&it.server.name.as_str().into());
    let read_replica = is_read_replica(it);
    let suffrage = if it.server.voter { "voter" } else { "non-voter" };
    let status = if it.server.leader { "leader" } else { suffrage };
    StateServer {
        common: server_view(it, clock),
        node_status: node_status(it).to_owned(),
        read_replica,
        status: status.to_owned(),
        meta: Some(host.map(|host| host.node().value.meta.clone()).unwrap_or_default()),
        node_type: if read_replica { "read-replica" } else { "voter" }.to_owned(),
    }
}

fn server_view(it: &ServerHealth, clock: WallClock) -> AutopilotServer {
    let none = LogProgress { term: 0, index: 0, lag: 0, contact: None };
    let LogProgress { term, index, contact, .. } = it.server.progress.unwrap_or(none);
    let version = it.member.as_ref().map(|member| member.profile.version.clone());
    AutopilotServer {
        id: id(it),
        name: it.server.name.to_string(),
        address: it.server.addr.to_string(),
        version: version.unwrap_or_default(),
        last_contact: duration::format(contact.unwrap_or_default()),
        last_term: term,
        last_index: index,
        healthy: it.healthy,
        stable_since: clock.format(it.since),
    }
}

fn id(it: &ServerHealth) -> String {
    status::id_of(&it.server, it.member.as_slice())
}

fn node_status(it: &ServerHealth) -> &'static str {
    it.member.as_ref().map_or(MemberStatus::Left, |member| member.status).as_str()
}

fn is_read_replica(it: &ServerHealth) -> bool {
    it.member.as_ref().is_some_and(|member| member.profile.tags.contains_key(READ_REPLICA_TAG))
}
