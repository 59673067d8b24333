//! Logs that the datacenter has lost its leader, with the probable cause, and that it has one again.
//!
//! An election takes about a second, and a new cluster waits for its servers. Therefore only a longer
//! time without a leader is reported. [`raft`] logs each change of the leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::ordered_watch::OrderedReceiver;
use lan_agent::{
    pool::LanPool,
    servers::server_status::{REPORTED_AFTER, Reachability, ServerStatus},
};
use raft::Raft;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use topology::{NodeName, NodeRole, PoolMember, site};
use tracing::{info, warn};

/// Replaces [`REPORTED_AFTER`] while this server has not known a leader yet: the others may be
/// starting, too.
const REPORTED_AFTER_START: Duration = Duration::from_secs(10);

/// The bootstrap knows the cause, and logs it with the quoted message.
const NOT_CREATED: &str = "the servers have not created a cluster, usually because they replace lost ones under other \
    names: see 'no new cluster is created' in the logs of the servers";

/// Logs until Raft stops. `expect` is the number of servers that bootstrap the cluster, if this server
/// is one of them. `port` is the one of its link. A server that is `leaving` reports nothing: the leader
/// no longer contacts it.
pub async fn run(
    raft: Raft,
    pool: LanPool,
    mut status: OrderedReceiver<ServerStatus>,
    leaving: CancellationToken,
    expect: Option<usize>,
    port: u16,
) {
    let me = raft.id();
    let mut had_leader = false;
    let mut is_reported = false;
    loop {
        let ServerStatus { reachability, since } = status.borrow_and_update().clone();
        let has_leader = reachability == Reachability::Connected;
        if has_leader && is_reported {
            let leader = raft.leader().map(|leader| leader.name.to_string());
            info!(leader, "the datacenter has a leader again");
        }
        had_leader |= has_leader;
        is_reported &= !has_leader;
        let report_at = since + if had_leader { REPORTED_AFTER } else { REPORTED_AFTER_START };
        let changed = if has_leader || is_reported {
            status.changed().await
        } else {
            match timeout_at(report_at, status.changed()).await {
                Ok(changed) => changed,
                Err(_) if leaving.is_cancelled() => status.changed().await,
                Err(_) => {
                    is_reported = true;
                    let voters = raft.servers().into_iter().filter(|server| server.voter);
                    let voters: BTreeMap<_, _> =
                        voters.map(|server| (server.id, server.name)).collect();
                    let reason = reason(me, &voters, &pool.members(), expect, port);
                    let elapsed = Instant::now().saturating_duration_since(since).as_secs();
                    warn!(
                        reason,
                        seconds = elapsed,
                        "the datacenter has no leader: writes fail, and reads may be stale"
                    );
                    Ok(())
                }
            }
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Returns the probable reason why there is no leader, and what to do.
fn reason(
    me: u64,
    voters: &BTreeMap<u64, NodeName>,
    members: &[PoolMember],
    expect: Option<usize>,
    port: u16,
) -> String {
    let is_alive = |name: &&NodeName| {
        members.iter().any(|member| member.is_alive() && member.profile.name == **name)
    };
    let down: Vec<&str> =
        voters.values().filter(|name| !is_alive(name)).map(NodeName::as_str).collect();
    let servers = members.iter().filter(|it| it.is_alive() && it.profile.role == NodeRole::Server);
    match (voters.len(), down.len()) {
        (0, _) => match expect {
            Some(expect) => {
                let sites: BTreeSet<_> =
                    servers.clone().filter_map(|it| it.profile.site()).collect();
                let joined = servers.count();
                if joined < expect {
                    return format!(
                        "{joined} of {expect} servers (bootstrap_expect) have joined the LAN pool"
                    );
                }
                site::too_few(&sites).unwrap_or_else(|| NOT_CREATED.to_owned())
            }
            None => "this server waits until the leader of an existing cluster adds it".to_owned(),
        },
        (all, failed) if 2 * failed >= all => {
            format!("no quorum, {failed} of {all} servers have failed: start {}", down.join(", "))
        }
        _ if !voters.contains_key(&me) => {
            format!(
                "this server is no voter, and no leader contacts it: it was removed, or UDP port {port} is closed"
            )
        }
        (all, _) => format!(
            "no leader reaches this server, or the {all} servers have not elected one: check for slow disks, and check UDP port {port}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use topology::{MemberProfile, MemberStatus, NodeId};
    use uuid::Uuid;

    use super::*;

    fn server(number: u8, status: MemberStatus) -> PoolMember {
        let addr = ([10, 0, 0, number], 8301).into();
        let profile = MemberProfile {
            name: format!("s{number}").parse().unwrap(),
            id: NodeId(Uuid::from_u128(number.into())),
            dc: "dc1".parse().unwrap(),
            role: NodeRole::Server,
            addr,
            link: Some(addr),
            wan: None,
            version: String::new(),
            tags: BTreeMap::new(),
        };
        PoolMember { profile, status }
    }

    #[test]
    fn the_reason_names_the_failed_servers() {
        use MemberStatus::{Alive, Failed};
        let voters = [1, 2, 3].map(|id| (id, format!("s{id}").parse().unwrap())).into();
        let found = |second, third| {
            let members = [server(1, Alive), server(2, second), server(3, third)];
            reason(1, &voters, &members, Some(3), 7300)
        };
        assert!(found(Failed, Failed).ends_with("2 of 3 servers have failed: start s2, s3"));
        assert!(found(Alive, Failed).ends_with("check for slow disks, and check UDP port 7300"));
        let waiting = reason(1, &BTreeMap::new(), &[server(1, Alive)], Some(3), 7300);
        assert!(waiting.starts_with("1 of 3 servers (bootstrap_expect)"), "{waiting}");
        let complete = [1, 2, 3].map(|id| server(id, Alive));
        assert_eq!(reason(1, &BTreeMap::new(), &complete, Some(3), 7300), NOT_CREATED);
        let removed = reason(4, &voters, &[1, 2, 3].map(|id| server(id, Alive)), None, 7300);
        assert!(removed.contains("it was removed"), "{removed}");
    }

    #[test]
    fn the_reason_names_the_sites_of_servers_that_wait_for_a_third_one() {
        let members = [(1, "a"), (2, "a"), (3, "b")].map(|(number, site)| {
            let mut member = server(number, MemberStatus::Alive);
            member.profile.tags.insert(site::SITE_TAG.to_owned(), site.to_owned());
            member
        });
        let waiting = reason(1, &BTreeMap::new(), &members, Some(3), 7300);
        assert!(waiting.starts_with("the servers only stand in a and b"), "{waiting}");
    }
}
