//! The format of `peers.json`: Consul's since Raft protocol 3.

use std::{collections::BTreeSet, net::SocketAddr};

use serde::Deserialize;
use serde_json::Value;
use topology::{NodeId, NodeName};
use uuid::Uuid;

const EXAMPLE: &str = r#"[{"id": "...", "address": "10.0.0.1:8300", "non_voter": false}]"#;

/// A server in the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Peer {
    /// The server's ID in Raft. The file gives it directly, or as a node ID.
    pub(super) id: u64,
    /// The ID as written in the file. It serves as the name of a server that the old membership
    /// does not contain.
    pub(super) label: NodeName,
    pub(super) addr: SocketAddr,
    pub(super) voter: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PeerEntry {
    id: String,
    address: String,
    #[serde(default)]
    non_voter: bool,
}

/// Parses and checks the file. `me` is this server, which the file must list. The error is the
/// reason for the operator.
pub(super) fn parse(text: &[u8], me: NodeId) -> Result<Vec<Peer>, String> {
    let entries: Vec<Value> = serde_json::from_slice(text)
        .map_err(|error| format!("it is not a JSON list of servers such as {EXAMPLE}: {error}"))?;
    if entries.iter().any(Value::is_string) {
        return Err(format!("a list of addresses is not enough, the IDs are required: {EXAMPLE}"));
    }

    let mut peers = Vec::new();
    for (entry, number) in entries.into_iter().zip(1..) {
        let peer = parse_entry(entry).map_err(|reason| format!("server {number}: {reason}"))?;
        peers.push(peer);
    }

    if !peers.iter().any(|peer| peer.id == me.raft_id()) {
        return Err(format!("it does not contain this server, which has the ID {me}"));
    }
    if !peers.iter().any(|peer| peer.voter) {
        return Err("at least one server has to vote".to_owned());
    }
    let ids: BTreeSet<u64> = peers.iter().map(|peer| peer.id).collect();
    let addresses: BTreeSet<SocketAddr> = peers.iter().map(|peer| peer.addr).collect();
    if ids.len() < peers.len() || addresses.len() < peers.len() {
        return Err("it contains an ID or an address twice".to_owned());
    }
    Ok(peers)
}

fn parse_entry(entry: Value) -> Result<Peer, String> {
    let PeerEntry { id: text, address, non_voter } =
        serde_json::from_value(entry).map_err(|error| error.to_string())?;
    let id = parse_id(&text)
        .ok_or_else(|| format!("{text:?} is not an ID as shown by operator raft list-peers"))?;
    let addr = address.parse().map_err(|_| {
        format!("{address:?} is not an IP address with a port, such as 10.0.0.1:8300")
    })?;
    let label = NodeName::new(&text).map_err(|error| error.to_string())?;
    Ok(Peer { id, label, addr, voter: !non_voter })
}

/// Parses a node ID or a Raft ID of 16 hexadecimal digits, and returns the Raft ID. `list-peers`
/// shows the second form for a server that is not in the LAN pool.
fn parse_id(text: &str) -> Option<u64> {
    match text.len() {
        16 => u64::from_str_radix(text, 16).ok(),
        _ => Uuid::try_parse(text).ok().map(|id| NodeId(id).raft_id()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: &str = "1b4f0e98-0000-0000-0000-000000000001";
    const OTHER: &str = "2b4f0e98-0000-0000-0000-000000000001";

    fn parsed(text: &str) -> Result<Vec<Peer>, String> {
        parse(text.as_bytes(), NodeId(ME.parse().unwrap()))
    }

    fn entry(id: &str, host: u8, more: &str) -> String {
        format!(r#"{{"id": "{id}", "address": "10.0.0.{host}:8300"{more}}}"#)
    }

    #[test]
    fn servers_are_listed_by_either_form_of_their_id() {
        let other = entry("2b4f0e9800000000", 2, r#", "non_voter": true"#);
        let peers = parsed(&format!("[{}, {other}]", entry(ME, 1, ""))).unwrap();
        let found: Vec<_> = peers.iter().map(|peer| (peer.id, peer.voter)).collect();
        assert_eq!(found, [(0x1b4f_0e98_0000_0000, true), (0x2b4f_0e98_0000_0000, false)]);
        assert_eq!(peers[1].addr, "10.0.0.2:8300".parse().unwrap());
    }

    #[test]
    fn invalid_files_are_rejected_with_the_reason() {
        let me = entry(ME, 1, "");
        let two = |second: &str| format!("[{me}, {second}]");
        for (text, reason) in [
            (String::new(), "not a JSON list"),
            ("{}".to_owned(), "not a JSON list"),
            (r#"["10.0.0.1:8300"]"#.to_owned(), "the IDs are required"),
            ("[]".to_owned(), "does not contain this server, which has the ID 1b4f0e98-"),
            (format!("[{}]", entry(OTHER, 1, "")), "does not contain this server"),
            (two(&me), "twice"),
            (two(&entry(OTHER, 1, "")), "twice"),
            (two(&entry(OTHER, 2, r#", "voter": true"#)), "server 2: unknown field `voter`"),
            (two(&entry("web", 2, "")), "server 2: \"web\" is not an ID"),
            (two(&format!(r#"{{"id": "{OTHER}"}}"#)), "server 2: missing field `address`"),
            (
                two(&format!(r#"{{"id": "{OTHER}", "address": "10.0.0.2"}}"#)),
                "server 2: \"10.0.0.2\" is not an IP address with a port",
            ),
            (format!("[{}]", entry(ME, 1, r#", "non_voter": true"#)), "has to vote"),
        ] {
            let found = parsed(&text).unwrap_err();
            assert!(found.contains(reason), "{text}: {found}");
        }
    }
}
