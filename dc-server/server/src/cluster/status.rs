//! Answers requests about the cluster itself: its leader and Raft peers.

use std::time::Duration;

use answers::operator::{RaftConfiguration, RaftPeer};
use api::rpc::Answer;
use primitives::duration::{self, millis};
use raft::{Raft, RaftRole, RaftServer};
use topology::{PoolMember, Site};

use super::autopilot::sites;
use crate::context::json;

/// The version that Consul's clients expect.
const PROTOCOL_VERSION: &str = "3";

/// Returns the leader's address; empty if there is none.
pub fn leader(raft: &Raft) -> Answer {
    let addr = raft.leader().map(|leader| leader.addr.to_string()).unwrap_or_default();
    json(&addr)
}

/// Returns the addresses of the voters.
pub fn peers(raft: &Raft) -> Answer {
    let voters = raft.servers().into_iter().filter(|server| server.voter);
    json(&voters.map(|server| server.addr.to_string()).collect::<Vec<_>>())
}

/// Returns the Raft statistics for `info` as section, key and value. Keys are Consul's where the
/// meaning is the same.
pub fn stats(
    raft: &Raft,
    members: &[PoolMember],
    datacenters: usize,
) -> Vec<(&'static str, String, String)> {
    let status = raft.status();
    let leader = raft.leader().map(|leader| leader.addr.to_string()).unwrap_or_default();
    let last_contact = match status.role {
        RaftRole::Leader => "0".to_owned(),
        _ if !raft.ever_contacted() => "never".to_owned(),
        _ => duration::format(Duration::from_millis(millis(status.last_contact))),
    };
    let own = [
        ("known_datacenters", datacenters.to_string()),
        ("leader", raft.is_leader().to_string()),
        ("leader_addr", leader),
    ];
    let raft_values = [
        ("applied_index", status.applied_index.to_string()),
        ("commit_index", status.commit_index.to_string()),
        ("fsm_pending", status.commit_index.saturating_sub(status.applied_index).to_string()),
        ("last_contact", last_contact),
        ("last_log_index", status.last_index.to_string()),
        ("last_snapshot_index", status.snapshot_index.to_string()),
        ("last_snapshot_term", status.snapshot_term.to_string()),
        ("latest_configuration", format_configuration(&raft.servers(), members)),
        ("num_peers", status.peers.to_string()),
        ("protocol_version", PROTOCOL_VERSION.to_owned()),
        ("state", status.role.as_str().to_owned()),
        ("term", status.term.to_string()),
    ];
    let own = own.into_iter().map(|(key, value)| ("consul", key.to_owned(), value));
    let failure = status.failure.map(|reason| ("raft", "broken".to_owned(), reason));
    let raft_values = raft_values.into_iter().map(|(key, value)| ("raft", key.to_owned(), value));
    own.chain(raft_values).chain(failure).collect()
}

/// Formats the Raft configuration as Consul does.
fn format_configuration(servers: &[RaftServer], members: &[PoolMember]) -> String {
    let one = |server: &RaftServer| {
        let suffrage = if server.voter { "Voter" } else { "Nonvoter" };
        let id = id_of(server, members);
        format!("{{Suffrage:{suffrage} ID:{id} Address:{}}}", server.addr)
    };
    format!("[{}]", servers.iter().map(one).collect::<Vec<_>>().join(" "))
}

/// Returns the node ID from the LAN pool, or the Raft ID if the pool does not know the server.
pub fn id_of(server: &RaftServer, members: &[PoolMember]) -> String {
    let known = members.iter().find(|member| member.profile.id.raft_id() == server.id);
    match known {
        Some(member) => member.profile.id.to_string(),
        None => format!("{:016x}", server.id),
    }
}

/// Returns the Raft configuration with the node IDs from the LAN pool.
pub fn configuration(raft: &Raft, members: &[PoolMember]) -> Answer {
    let servers = raft.servers();
    let lacking = sites::lacking_site(&servers, members);
    let servers = servers.iter().map(|server| RaftPeer {
        id: id_of(server, members),
        node: server.name.to_string(),
        address: server.addr.to_string(),
        leader: server.leader,
        protocol_version: PROTOCOL_VERSION.to_owned(),
        voter: server.voter,
        site: server.logged.site.as_ref().map(Site::to_string),
        witness: server.logged.is_witness,
        lacks_site: lacking.contains(&server),
    });
    json(&RaftConfiguration { servers: servers.collect(), index: 0 })
}
