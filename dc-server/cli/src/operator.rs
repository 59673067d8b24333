//! `operator raft`: list and remove the servers of a datacenter, and transfer leadership.

pub(super) mod accept;
pub(super) mod autopilot;
pub(super) mod usage;

use answers::{
    failure::Failure,
    operator::{RaftConfiguration, RaftPeer},
};
use anyhow::{anyhow, bail};
use serde_json::{Value, json};

use super::{
    CliCommand, FORMAT, Invocation,
    response::ReadResponse,
    table::{columns, row},
};

pub(super) const RAFT_LIST_PEERS: CliCommand = CliCommand {
    name: "operator raft list-peers",
    about: "List the servers in the Raft configuration",
    help: "Lists the servers in the datacenter's Raft configuration with leader and voters.",
    flags: flags![FORMAT],
    ..CliCommand::for_datacenter(list_peers)
};

pub(super) const RAFT_REMOVE_PEER: CliCommand = CliCommand {
    name: "operator raft remove-peer",
    about: "Remove a server from the Raft configuration",
    help: "Removes a server from the datacenter's Raft configuration. Use this only if the server\n\
           is gone and \"% members\" no longer lists it. Otherwise use leave or force-leave: a\n\
           server that is still running is added again after a minute.\n\n    \
           $ % operator raft remove-peer -address=10.1.0.3:8300",
    flags: flags! {
        "address=IP:PORT" => "Address of the server, as shown by list-peers.",
        "id=ID" => "ID of the server, as shown by list-peers.",
        "force" => "Remove it even if a site then has no voter, or half of them or more.",
    },
    ..CliCommand::for_datacenter(remove_peer)
};

pub(super) const RAFT_TRANSFER_LEADER: CliCommand = CliCommand {
    name: "operator raft transfer-leader",
    about: "Transfer Raft leadership to another server",
    help: "Transfers the leadership of the datacenter to another server, without interrupting\n\
           writes. A server that is stopped does this by itself.",
    flags: flags! {
        "id=ID" => "ID of the new leader. Default: the server with the latest data.",
    },
    ..CliCommand::for_datacenter(transfer_leader)
};

fn list_peers(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let is_stale = call.args.is_set("stale");
    let peers = call.client()?.get("/v1/operator/raft/configuration", &[]);
    let is_leaderless = peers.as_ref().is_ok_and(|it| it.failure() == Some(Failure::NoLeader));
    let peers = peers.read_json("Error getting peers: Failed to retrieve raft configuration");
    let RaftConfiguration { servers, .. } = peers.map_err(|error| {
        if is_leaderless && !is_stale {
            anyhow!("{error}\nUse -stale to list the last known servers.")
        } else {
            error
        }
    })?;
    if call.wants_json()? {
        return call.print_json(&servers.iter().map(peer_json).collect());
    }
    let mut rows = vec![row(["Node", "ID", "Address", "State", "Voter", "RaftProtocol"])];
    for server in &servers {
        let protocol =
            if server.protocol_version.is_empty() { "<=1" } else { &server.protocol_version };
        rows.push(row([
            &server.node,
            &server.id,
            &server.address,
            if server.leader { "leader" } else { "follower" },
            if server.voter { "true" } else { "false" },
            protocol,
        ]));
    }
    if servers.iter().any(|server| server.site.is_some()) {
        let sites = servers.iter().map(|server| {
            let none = if server.lacks_site { "- (cannot vote: set site)" } else { "-" };
            let site = server.site.as_deref().unwrap_or(none);
            if server.witness { format!("{site} (witness)") } else { site.to_owned() }
        });
        for (row, site) in rows.iter_mut().zip(std::iter::once("Site".to_owned()).chain(sites)) {
            row.push(site);
        }
    }
    call.show(columns(&rows))
}

/// The command prints `Voter` before `ProtocolVersion`, unlike the API. Scripts may compare its output.
fn peer_json(peer: &RaftPeer) -> Value {
    const VOTER_POSITION: usize = 4;
    let mut json = json!(peer);
    if let Some(fields) = json.as_object_mut() {
        fields.shift_insert(VOTER_POSITION, "Voter".to_owned(), peer.voter.into());
    }
    json
}

fn remove_peer(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let (name, value) = match call.args.parameters(&["address", "id"])[..] {
        [peer] => peer,
        [] => bail!("Error removing peer: an address or id is required for the peer to remove"),
        _ => bail!("Error removing peer: cannot give both an address and id"),
    };
    let mut query = vec![(name, value)];
    query.extend(call.args.switches(&["force"]));
    call.client()?.delete("/v1/operator/raft/peer", &query).read_body("Error removing peer")?;
    call.print(format!("Removed peer with {name} {value:?}"))
}

fn transfer_leader(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    call.client()?
        .put("/v1/operator/raft/transfer-leader", &call.args.parameters(&["id"]), "")
        .read_body("Error transferring leadership: Failed to transfer leadership")?;
    call.print("Success")
}
