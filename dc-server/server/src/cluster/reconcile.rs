//! Keeps the catalog consistent with the LAN pool: the registered nodes and their `serfHealth`
//! checks.
//!
//! A pure function of the members, the catalog and the time since the leader joined the pool
//! returns the necessary changes:
//!
//! ```text
//! alive                      register node with serfHealth passing, and a server's own service
//! alive, with another ID     deregister node; the next run registers it again
//! failed                     set serfHealth to critical; later if a server still responds in Raft
//! left                       deregister node
//! not in the pool, but registered with serfHealth     deregister node
//! ```
//!
//! Metadata and further addresses of a node are set by its own agent, so existing nodes are not
//! changed. Nodes with a lease or without `serfHealth` were registered externally and are never touched. A new
//! leader may not know all members yet, so missing nodes are only removed after [`SETTLED_AFTER`], or later among thousands. After
//! a restore or an import, agents have [`JOIN_TIME`] to join: until then, their services and sessions remain.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::{
    catalog::{
        CONSUL_SERVICE, CatalogNode, CatalogService, CheckStatus, Deregistration,
        DeregistrationTarget, HealthCheck, Registration, SERF_HEALTH, StrMap,
    },
    versions::CONSUL_VERSION,
};
use lan_agent::agent::CAUSEWAY_VERSION_KEY;
use raft::RaftServer;
use state::{
    WriteOp,
    catalog::{Catalog, CatalogHost},
};
use topology::{MemberProfile, MemberStatus, NodeName, NodeRole, PoolMember};

use super::autopilot::READ_REPLICA_TAG;

/// Interval of regular runs, which repair external changes of the catalog.
pub const RECONCILE_INTERVAL: Duration = Duration::from_secs(60);

/// How long the leader must have been in the pool before it removes missing nodes.
pub const SETTLED_AFTER: Duration = Duration::from_secs(60);

/// The same for each agent in the catalog. Thousands take minutes to return to servers that have all restarted.
pub(super) const SETTLED_PER_AGENT: Duration = Duration::from_millis(60);

/// How long nodes remain after a restore, although they are not in the pool: the agents of a rebuilt
/// datacenter, or of one that used Consul, are started one after the other.
pub const JOIN_TIME: Duration = Duration::from_secs(600);

/// How long a server has to refute that it has failed, while it responds in Raft.
const REFUTATION_TIME: Duration = Duration::from_secs(10);

/// Name of the `serfHealth` check.
const CHECK_NAME: &str = "Serf Health Status";

/// Output of the check, identical to Consul's.
const ALIVE_OUTPUT: &str = "Agent alive and reachable";

const FAILED_OUTPUT: &str = "Agent not live or unreachable";

/// Returns how long the pool has been complete, as far as the leader can know.
pub fn settled(since_start: Duration, since_restore: Option<Duration>) -> Duration {
    let since_join_time =
        since_restore.map(|since| since.saturating_sub(JOIN_TIME - SETTLED_AFTER));
    since_start.min(since_join_time.unwrap_or(Duration::MAX))
}

/// Returns whether a server still responds to the leader, although gossip says `since` some time that it
/// has failed. After a short partition, the minority spreads this about healthy servers. They would lose
/// their sessions before they can refute it.
pub fn is_refuted(member: &PoolMember, since: Duration, peers: &[RaftServer]) -> bool {
    let responds = |peer: &RaftServer| peer.id == member.profile.id.raft_id() && peer.responsive;
    member.status == MemberStatus::Failed && since < REFUTATION_TIME && peers.iter().any(responds)
}

/// Returns the necessary changes of the catalog, which are independent of each other.
///
/// `me` is the leader, which always counts as alive. `settled` is the result of [`settled()`].
pub fn plan(
    members: &[PoolMember],
    catalog: &Catalog,
    me: &NodeName,
    settled: Duration,
) -> Vec<WriteOp> {
    let mut changes = Vec::new();
    for member in members {
        let profile = &member.profile;
        let host = catalog.host(&profile.name.as_str().into());
        changes.extend(match member.status {
            _ if profile.name == *me => register_alive(profile, host),
            MemberStatus::Alive | MemberStatus::Leaving => register_alive(profile, host),
            MemberStatus::Failed => register_failed(profile, host),
            MemberStatus::Left => host.map(deregister),
        });
    }
    let agents = catalog.hosts().filter(had_agent).count();
    if settled >= SETTLED_AFTER.max(SETTLED_PER_AGENT.mul_f64(agents as f64)) {
        changes.extend(deregister_absent(members, catalog));
    }
    changes
}

fn register_alive(profile: &MemberProfile, host: Option<&CatalogHost>) -> Option<WriteOp> {
    let another = |host: &&CatalogHost| {
        let known = &host.node().value.id;
        !known.is_empty() && **known != *profile.id.to_string()
    };
    if let Some(host) = host.filter(another) {
        // Another machine uses the name now, so the whole registration is obsolete.
        return Some(deregister(host));
    }
    let health = health(CheckStatus::Passing, ALIVE_OUTPUT);
    let service = own_service(profile);
    let known = host.is_some_and(|host| {
        let says = host.check(SERF_HEALTH).is_some_and(|check| check.value.status == health.status);
        let serves = service.as_ref().is_none_or(|service| {
            host.instance(&service.id).is_some_and(|it| it.service().value == *service)
        });
        says && serves
    });
    (!known).then(|| registration(profile, service, health))
}

fn register_failed(profile: &MemberProfile, host: Option<&CatalogHost>) -> Option<WriteOp> {
    let known = host.and_then(|host| host.check(SERF_HEALTH));
    let known = known.is_some_and(|check| check.value.status == CheckStatus::Critical);
    (!known).then(|| registration(profile, None, health(CheckStatus::Critical, FAILED_OUTPUT)))
}

fn deregister(host: &CatalogHost) -> WriteOp {
    WriteOp::Deregister(Deregistration {
        node: host.node().value.name.clone(),
        target: DeregistrationTarget::Node,
    })
}

/// Deregisters nodes with a `serfHealth` check that are missing from the pool.
pub(super) fn deregister_absent<'a>(
    members: &'a [PoolMember],
    catalog: &'a Catalog,
) -> impl Iterator<Item = WriteOp> + 'a {
    let known: BTreeMap<String, ()> =
        members.iter().map(|member| (member.profile.name.as_str().to_lowercase(), ())).collect();
    catalog
        .hosts()
        .filter(had_agent)
        .filter(move |host| !known.contains_key(&host.node().value.name.to_lowercase()))
        .map(deregister)
}

/// A node with a lease may have a copy of the check from another cluster.
pub(super) fn had_agent(host: &&CatalogHost) -> bool {
    host.check(SERF_HEALTH).is_some() && host.node().value.lease().is_none()
}

fn registration(
    profile: &MemberProfile,
    service: Option<CatalogService>,
    health: HealthCheck,
) -> WriteOp {
    let node = CatalogNode {
        name: profile.name.as_str().into(),
        id: profile.id.to_string().into(),
        address: profile.addr.ip().to_string().into(),
        ..CatalogNode::default()
    };
    let checks = vec![health];
    WriteOp::Register(Arc::new(Registration {
        node,
        skip_node_update: true,
        service,
        checks,
        has_started: false,
    }))
}

fn health(status: CheckStatus, output: &str) -> HealthCheck {
    HealthCheck {
        id: SERF_HEALTH.into(),
        name: CHECK_NAME.into(),
        status,
        output: output.into(),
        ..HealthCheck::default()
    }
}

/// The `consul` service of a server, with the same metadata as in Consul.
fn own_service(profile: &MemberProfile) -> Option<CatalogService> {
    let link = profile.link.filter(|_| profile.role == NodeRole::Server)?;
    let is_read_replica = profile.tags.contains_key(READ_REPLICA_TAG);
    let meta = [
        ("non_voter", if is_read_replica { "true" } else { "false" }),
        ("raft_version", "3"),
        ("serf_protocol_current", "2"),
        ("serf_protocol_max", "5"),
        ("serf_protocol_min", "1"),
        ("version", CONSUL_VERSION),
        (CAUSEWAY_VERSION_KEY, profile.version.as_str()),
    ];
    let meta: StrMap = meta.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
    let id = CONSUL_SERVICE.into();
    let name = CONSUL_SERVICE.into();
    Some(CatalogService { id, name, port: link.port(), meta, ..CatalogService::default() })
}

#[cfg(test)]
mod tests;
