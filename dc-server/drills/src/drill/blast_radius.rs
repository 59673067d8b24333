//! The blast radius of a fault: which requests may fail because of it. A failed request that no
//! fault explains exceeds a limit.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use topology::{Datacenter, link::LinkQuality};

use crate::{
    drill::{
        history::{AffectedTargets, InjectedFault, OperationKind, ProxyCall, RecordedOperation},
        script::DatacenterInventory,
        workload::TargetInstance,
    },
    processes::{
        faults::{FaultEffect, FaultKind},
        proxies::UpstreamRoute,
    },
};

pub type FederationInventory = BTreeMap<Datacenter, DatacenterInventory>;

/// Packet loss below this does not make requests fail, because packets are retransmitted.
const FAILING_LOSS_PER_MILLION: u32 = 200_000;

/// Maximum duration of a leader election.
const ELECTION_MAX: Duration = Duration::from_secs(3);

/// Requests sent this long after full recovery may still fail.
const RECOVERY_MARGIN: Duration = Duration::from_millis(500);

/// Returns the targets affected by a fault in nodes, while the nodes in `down` are already
/// unavailable.
pub fn of_node_fault(
    kind: &FaultKind,
    labels: &BTreeSet<String>,
    down: &BTreeSet<String>,
    inventory: &FederationInventory,
) -> AffectedTargets {
    let mut affected = AffectedTargets::default();
    if kind.effect == FaultEffect::None {
        return affected;
    }
    affected.nodes = labels.clone();
    if matches!(kind.effect, FaultEffect::Unresponsive | FaultEffect::Erased) {
        affected.unresponsive = labels.clone();
    }
    for (dc, members) in inventory {
        let is_new = |name: &String| labels.contains(&format!("{name}.{dc}"));
        if !members.servers.iter().chain(&members.gateways).any(is_new) {
            continue;
        }
        let is_down = |name: &String| is_new(name) || down.contains(&format!("{name}.{dc}"));
        let servers = members.servers.iter().filter(|name| is_down(name)).count();
        let left = members.servers.len() - servers;
        let lacks_majority = left <= members.servers.len() / 2;
        let leader_down = members.leader.as_ref().is_none_or(is_down);
        if servers > 0 && ((leader_down && !members.has_sites) || lacks_majority) {
            affected.leaderless.insert(dc.clone(), None);
        }
        // Without a majority that has the data, acknowledged writes are lost.
        if kind.effect == FaultEffect::Erased && lacks_majority {
            affected.erased.insert(dc.clone());
        }
        let gateways_down = !members.gateways.is_empty() && members.gateways.iter().all(is_down);
        if left == 0 || gateways_down {
            affected.lost.insert(dc.clone());
        }
    }
    affected
}

/// Limits the time without a leader to one election, for datacenters that keep a majority.
pub fn until_elected(mut affected: AffectedTargets, now: Duration) -> AffectedTargets {
    for (dc, until) in &mut affected.leaderless {
        if !affected.lost.contains(dc) {
            *until = Some(now + ELECTION_MAX);
        }
    }
    affected
}

/// Returns the targets affected by links of this quality.
pub fn of_link_fault(
    from: &BTreeSet<String>,
    to: &BTreeSet<String>,
    quality: LinkQuality,
    inventory: &FederationInventory,
) -> AffectedTargets {
    let mut affected = AffectedTargets::default();
    if !quality.cut && quality.lost_per_million < FAILING_LOSS_PER_MILLION {
        return affected;
    }
    affected.is_lossy = !quality.cut && quality.lost_per_million < 1_000_000;
    let datacenters = |labels: &BTreeSet<String>| -> BTreeSet<Datacenter> {
        let is_affected =
            |dc: &Datacenter| labels.iter().any(|label| datacenter_of(label) == dc.as_str());
        inventory.keys().filter(|dc| is_affected(dc)).cloned().collect()
    };
    let senders = datacenters(from);
    let receivers = datacenters(to);
    for one in &senders {
        for other in receivers.iter().filter(|other| *other != one) {
            // Responses need the opposite direction.
            affected.cut_links.insert((one.clone(), other.clone()));
            affected.cut_links.insert((other.clone(), one.clone()));
        }
    }
    for dc in senders.intersection(&receivers) {
        let is_there = |label: &&String| datacenter_of(label) == dc.as_str();
        let smaller = if from.len() <= to.len() { from } else { to };
        affected.nodes.extend(smaller.iter().filter(is_there).cloned());

        let members = &inventory[dc];
        let is_cut_off = |name: &&String| from.contains(&format!("{name}.{dc}"));
        if members.has_sites
            && members.servers.iter().filter(is_cut_off).count() * 2 < members.servers.len()
        {
            // Only the servers of the cut-off site lose the others, and nobody loses this datacenter.
            affected.nodes.retain(|label| !is_there(&label));
            affected.nodes.extend(from.iter().filter(is_there).cloned());
            affected
                .cut_links
                .retain(|(one, other)| other != dc && (one != dc || senders.contains(other)));
            affected.isolated.clone_from(from);
        } else {
            affected.leaderless.insert(dc.clone(), None);
        }
    }
    affected
}

/// Returns the datacenter of a label such as `server-1.dc2`.
pub(crate) fn datacenter_of(label: &str) -> &str {
    label.rsplit_once('.').map_or(label, |(_, dc)| dc)
}

impl InjectedFault {
    fn covers(&self, start: Duration, end: Duration) -> bool {
        let recovered =
            self.recovered_at.map_or(Duration::MAX, |recovered| recovered + RECOVERY_MARGIN);
        end >= self.started_at && start <= recovered
    }

    /// Whether this fault may be the reason for a failed request. Stale reads need no leader.
    pub fn explains_failure(&self, operation: &RecordedOperation) -> bool {
        let RecordedOperation { via, to, kind, start, end, .. } = operation;
        let AffectedTargets { nodes, isolated, leaderless, cut_links, lost, .. } = &self.affected;
        let leaderless_until = leaderless.get(to).filter(|_| *kind != OperationKind::ReadStale);
        let elected_at = leaderless_until.map(|until| until.unwrap_or(Duration::MAX));
        self.covers(*start, *end)
            && (nodes.contains(&via.label)
                || (isolated.contains(&via.label) && via.dc != *to)
                || elected_at.is_some_and(|until| *start <= until.saturating_add(RECOVERY_MARGIN))
                || cut_links.contains(&(via.dc.clone(), to.clone()))
                || lost.contains(to)
                || lost.contains(&via.dc))
    }

    /// Whether this fault may be the reason for a failed request through proxies: it affects the
    /// datacenter of the caller, or one in which the destination runs.
    pub fn explains_call(&self, route: &UpstreamRoute, call: &ProxyCall) -> bool {
        let AffectedTargets { nodes, cut_links, .. } = &self.affected;
        let is_affected = |dc: &Datacenter| {
            nodes.iter().any(|label| datacenter_of(label) == dc.as_str())
                || cut_links.contains(&(route.dc.clone(), dc.clone()))
        };
        self.covers(call.start, call.end)
            && (is_affected(&route.dc) || route.served_in.iter().any(is_affected))
    }

    /// Whether this fault affects nodes of a datacenter at that time.
    pub fn affects(&self, dc: &Datacenter, start: Duration, end: Duration) -> bool {
        let is_there = |label: &String| datacenter_of(label) == dc.as_str();
        self.covers(start, end) && self.affected.nodes.iter().any(is_there)
    }

    /// Whether this fault may make an instance unreachable for the callers in a datacenter.
    pub fn hides(
        &self,
        instance: &TargetInstance,
        from: &Datacenter,
        time: &Range<Duration>,
    ) -> bool {
        let AffectedTargets { nodes, cut_links, lost, .. } = &self.affected;
        let TargetInstance { dc, label, agent, .. } = instance;
        self.covers(time.start, time.end)
            && (nodes.contains(&**label)
                || nodes.contains(agent)
                || (lost.contains(dc) && dc != from)
                || cut_links.contains(&(from.clone(), dc.clone())))
    }

    /// Whether an agent may not have responded because of this fault.
    pub fn explains_silence(&self, label: &str, start: Duration, end: Duration) -> bool {
        self.covers(start, end) && self.affected.nodes.contains(label)
    }

    /// Whether this fault has cut a node off with its site.
    pub fn isolates(&self, label: &str, at: Duration) -> bool {
        self.covers(at, at) && self.affected.isolated.contains(label)
    }

    /// Whether a datacenter may mark another one as lost because of this fault.
    pub fn explains_loss(&self, by: &Datacenter, of: &Datacenter, at: Duration) -> bool {
        let AffectedTargets { cut_links, lost, .. } = &self.affected;
        let link = (by.clone(), of.clone());
        self.covers(at, at) && (lost.contains(by) || lost.contains(of) || cut_links.contains(&link))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::drill::{history::OperationOutcome, sample};

    fn dc(name: &str) -> Datacenter {
        Datacenter::new(name).unwrap()
    }

    fn inventory() -> FederationInventory {
        let members = |leader: &str| DatacenterInventory {
            servers: ["server-1", "server-2", "server-3"].map(str::to_owned).to_vec(),
            leader: Some(leader.to_owned()),
            clients: vec!["client-1".to_owned()],
            instances: vec!["web-1".to_owned()],
            ..DatacenterInventory::default()
        };
        [(dc("a"), members("server-1")), (dc("b"), members("server-2"))].into()
    }

    fn kind(name: &str) -> &'static FaultKind {
        FaultKind::named(name).unwrap()
    }

    fn labels(all: &[&str]) -> BTreeSet<String> {
        all.iter().map(|label| (*label).to_owned()).collect()
    }

    fn fault(affected: AffectedTargets) -> InjectedFault {
        let second = Duration::from_secs;
        let cleared = Some(second(20));
        let recovered = Some(second(22));
        InjectedFault {
            started_at: second(10),
            injected_at: second(10),
            cleared_at: cleared,
            recovered_at: recovered,
            affected,
            ..InjectedFault::default()
        }
    }

    fn explains(fault: &InjectedFault, via: &str, to: &str, at: u64) -> bool {
        explains_kind(fault, OperationKind::Read, via, to, at)
    }

    fn explains_kind(
        fault: &InjectedFault,
        kind: OperationKind,
        via: &str,
        to: &str,
        at: u64,
    ) -> bool {
        let at = (at * 1000, at * 1000);
        let mut operation =
            sample::operation(datacenter_of(via), to, kind, at, OperationOutcome::Conflict);
        Arc::make_mut(&mut operation.via).label = via.to_owned();
        fault.explains_failure(&operation)
    }

    #[test]
    fn killed_follower_affects_only_its_own_requests() {
        let fault = fault(of_node_fault(
            kind("kill"),
            &labels(&["server-2.a"]),
            &BTreeSet::new(),
            &inventory(),
        ));
        assert!(explains(&fault, "server-2.a", "b", 15));
        assert!(!explains(&fault, "server-1.a", "a", 15));
        assert!(!explains(&fault, "server-1.b", "a", 15));
    }

    #[test]
    fn leaderless_datacenter_fails_requests_until_election() {
        let mut fault = fault(of_node_fault(
            kind("kill"),
            &labels(&["server-1.a"]),
            &BTreeSet::new(),
            &inventory(),
        ));
        assert!(explains(&fault, "server-2.a", "a", 15) && explains(&fault, "server-1.b", "a", 15));
        assert!(
            !explains(&fault, "server-2.a", "b", 15),
            "requests to other datacenters need no local leader"
        );
        assert!(
            !explains_kind(&fault, OperationKind::ReadStale, "server-2.a", "a", 15),
            "stale reads need no leader"
        );
        fault.affected.leaderless.insert(dc("a"), Some(Duration::from_secs(12)));
        assert!(
            explains(&fault, "server-2.a", "a", 11) && !explains(&fault, "server-2.a", "a", 15)
        );
    }

    #[test]
    fn second_killed_server_costs_the_quorum() {
        let one = labels(&["server-2.a"]);
        let other = labels(&["server-3.a"]);
        let down = BTreeSet::new();
        assert!(of_node_fault(kind("kill"), &one, &down, &inventory()).leaderless.is_empty());
        let affected = of_node_fault(kind("kill"), &other, &one, &inventory());
        assert_eq!(affected.leaderless.into_keys().collect::<Vec<_>>(), [dc("a")]);
        assert_eq!(affected.nodes, other);
    }

    #[test]
    fn erasing_a_majority_loses_stored_data() {
        let erased = |names: &[&str]| {
            let affected =
                of_node_fault(kind("erase"), &labels(names), &BTreeSet::new(), &inventory());
            assert_eq!(affected.unresponsive, labels(names));
            !affected.erased.is_empty()
        };
        assert!(!erased(&["server-1.a"]) && erased(&["server-1.a", "server-3.a"]));
    }

    #[test]
    fn failures_outside_the_fault_are_unexplained() {
        let all = labels(&["server-1.a", "server-2.a", "server-3.a"]);
        let fault = fault(of_node_fault(kind("freeze"), &all, &BTreeSet::new(), &inventory()));
        assert_eq!(
            [8, 15, 30].map(|at| explains(&fault, "server-1.b", "a", at)),
            [false, true, false]
        );
        assert!(fault.explains_loss(&dc("b"), &dc("a"), Duration::from_secs(15)));
    }

    #[test]
    fn cut_link_affects_both_ends_and_latency_nobody() {
        let one = labels(&["server-1.a"]);
        let other = labels(&["server-1.b", "server-2.b"]);
        let cut = fault(of_link_fault(&one, &other, LinkQuality::CUT, &inventory()));
        assert!(explains(&cut, "server-2.a", "b", 15) && explains(&cut, "server-3.b", "a", 15));
        assert!(!explains(&cut, "server-2.a", "a", 15));
        let slow = LinkQuality { latency: Duration::from_secs(1), ..LinkQuality::default() };
        assert_eq!(of_link_fault(&one, &other, slow, &inventory()), AffectedTargets::default());
    }

    #[test]
    fn drained_nodes_still_answer() {
        assert_eq!(
            of_node_fault(kind("drain"), &labels(&["server-1.a"]), &BTreeSet::new(), &inventory()),
            AffectedTargets::default()
        );
    }
}
