//! Decides when a rebuilt datacenter has its global records and its agents back. Pure functions, called by the leader ([`task`]).
//!
//! [`state::rebuild`] has the states, and [`crate::context::rebuild`] their effect on requests.
//!
//! The new servers do not know the agents. But the agents know each other, so the first one that joins the LAN pool brings the
//! list, or after a restart at least their number. Until then, the leader cannot tell a datacenter without client agents from one whose agents are late.

pub mod task;

mod requests;

use std::time::Duration;

use api::catalog::SYNC_FAILURE_TAG;
use state::{
    catalog::{Catalog, CatalogHost},
    rebuild::{AgentProgress, GlobalRecords, Rebuild},
};
use topology::{MemberStatus, NodeName, NodeRole, PoolMember};

use super::reconcile::JOIN_TIME;

/// How long no agent must be missing. An agent registers its node before its services, and takes ten seconds to announce that
/// the servers deny them.
const SETTLING_TIME: Duration = Duration::from_secs(15);

/// The longest time in which client agents prefer their caches. Agents that need the gossip key of the new servers join within
/// a minute, and agents that look for new addresses retry every 30 seconds.
const REGISTERING_TIME_MAX: Duration = Duration::from_secs(120);

/// The members of the LAN pool, compared with the catalog.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AgentCount {
    /// Client agents in the pool, with any status.
    clients: usize,
    /// Client agents that have registered.
    registered: usize,
    /// Live agents that have not registered, or not all of their services.
    pub(crate) missing: Vec<NodeName>,
    /// Client agents that do not respond. They may only lack the gossip key of the new servers.
    failed: usize,
}

/// How long the leader has seen each condition.
#[derive(Debug, Clone, Copy)]
struct Waits {
    /// Agents are able to register.
    registering: Duration,
    /// [`AgentCount::is_complete`] holds; `None` if it does not.
    complete: Option<Duration>,
}

/// What the other datacenters have answered when the leader asked for their global records.
#[derive(Debug, Clone, Copy)]
struct RecordSearch {
    has_copied: bool,
    answered: usize,
    silent: usize,
    /// Whether there are datacenters that this server has not met yet, or may be.
    misses_others: bool,
}

impl AgentCount {
    pub(crate) fn of(members: &[PoolMember], catalog: &Catalog) -> Self {
        let mut count = Self::default();
        for PoolMember { profile, status } in members {
            let is_client = profile.role == NodeRole::Client;
            count.clients += usize::from(is_client);
            let host = catalog.host(&profile.name.as_str().into());
            match status {
                MemberStatus::Alive if profile.tags.contains_key(SYNC_FAILURE_TAG) => {
                    count.missing.push(profile.name.clone());
                }
                MemberStatus::Alive | MemberStatus::Failed if !is_client => {}
                MemberStatus::Alive if host.is_some_and(CatalogHost::has_synced_agent) => {
                    count.registered += 1;
                }
                MemberStatus::Alive => count.missing.push(profile.name.clone()),
                MemberStatus::Failed => count.failed += 1,
                MemberStatus::Leaving | MemberStatus::Left => {}
            }
        }
        count
    }

    /// Returns how many client agents of the earlier cluster have not joined the pool.
    pub(crate) fn unseen(&self, rebuild: Rebuild) -> usize {
        rebuild.earlier.clients.saturating_sub(self.clients)
    }

    /// Returns whether there is nothing left to wait for, after agents have been able to register for the time `waited`.
    fn is_complete(&self, rebuild: Rebuild, waited: Duration) -> bool {
        let has_all_live = self.missing.is_empty()
            && (self.unseen(rebuild) == 0 || waited >= JOIN_TIME)
            // Without global records, a service lacks its failover policy.
            && rebuild.global_records != GlobalRecords::Unknown;
        match rebuild.agents {
            AgentProgress::Registering => has_all_live && self.registered > 0 && self.failed == 0,
            AgentProgress::Overdue | AgentProgress::Registered => has_all_live,
        }
    }
}

fn agent_progress(rebuild: Rebuild, waits: Waits) -> AgentProgress {
    let is_settled = waits.complete.is_some_and(|time| time >= SETTLING_TIME);
    match rebuild.agents {
        AgentProgress::Registering if is_settled => AgentProgress::Registered,
        AgentProgress::Registering if waits.registering >= REGISTERING_TIME_MAX => {
            AgentProgress::Overdue
        }
        // A snapshot has the instances of the missing agents.
        AgentProgress::Overdue if waits.complete.is_some() || !rebuild.awaits_restore => {
            AgentProgress::Registered
        }
        unchanged => unchanged,
    }
}

/// With ACLs, an empty answer proves nothing while another datacenter is silent: its sender may have been rebuilt, too. Without
/// ACLs, waiting for a lost datacenter would do more harm than a missing configuration entry.
fn global_records(search: RecordSearch, has_acls: bool) -> GlobalRecords {
    let has_asked_all = search.silent == 0 && !search.misses_others;
    if search.has_copied {
        GlobalRecords::Copied
    } else if has_asked_all || (!has_acls && search.answered > 0) {
        GlobalRecords::Lost
    } else {
        GlobalRecords::Unknown
    }
}

#[cfg(test)]
mod tests {
    use state::ReplicatedState;

    use super::*;

    #[test]
    fn acls_stay_unknown_while_a_datacenter_may_have_them() {
        use GlobalRecords::{Copied, Lost, Unknown};
        for (has_copied, answered, silent, misses_others, expected) in [
            (true, 1, 1, true, [Copied, Copied]),
            (false, 1, 1, true, [Unknown, Lost]),
            (false, 1, 0, true, [Unknown, Lost]),
            (false, 2, 0, false, [Lost, Lost]),
            (false, 0, 1, false, [Unknown, Unknown]),
            (false, 0, 0, true, [Unknown, Unknown]),
            (false, 0, 0, false, [Lost, Lost]),
        ] {
            let search = RecordSearch { has_copied, answered, silent, misses_others };
            let found = [true, false].map(|has_acls| global_records(search, has_acls));
            assert_eq!(found, expected, "{search:?}");
        }
    }

    #[test]
    fn an_agent_that_cannot_register_freezes_no_cache_but_keeps_empty_answers_out() {
        let mut rebuild = ReplicatedState::default().new_rebuild(Default::default());
        rebuild.global_records = GlobalRecords::Lost;
        let count = AgentCount {
            clients: 10,
            registered: 9,
            missing: vec!["c1".parse().unwrap()],
            failed: 0,
        };
        let waits = Waits { registering: REGISTERING_TIME_MAX, complete: None };

        for _ in 0..2 {
            assert!(!count.is_complete(rebuild, JOIN_TIME));
            rebuild.agents = agent_progress(rebuild, waits);
            assert_eq!(rebuild.agents, AgentProgress::Overdue);
        }

        rebuild.awaits_restore = false;
        assert_eq!(agent_progress(rebuild, waits), AgentProgress::Registered);
    }

    #[test]
    fn agents_that_restart_one_after_the_other_are_awaited_by_their_number() {
        let earlier = api::rpc::rebuild::ClusterSize { is_federated: false, clients: 2 };
        let mut rebuild = ReplicatedState::default().new_rebuild(earlier);
        rebuild.global_records = GlobalRecords::Lost;
        rebuild.agents = AgentProgress::Overdue;
        let first = AgentCount { clients: 1, registered: 1, ..AgentCount::default() };

        assert!(!first.is_complete(rebuild, REGISTERING_TIME_MAX));
        assert!(first.is_complete(rebuild, JOIN_TIME), "the other machine may be lost");
    }

    #[test]
    fn failed_and_unknown_agents_are_only_awaited_for_a_while() {
        let mut rebuild = ReplicatedState::default().new_rebuild(Default::default());
        rebuild.global_records = GlobalRecords::Copied;
        for count in [
            AgentCount::default(),
            AgentCount { clients: 10, registered: 9, missing: Vec::new(), failed: 1 },
        ] {
            assert!(!count.is_complete(rebuild, Duration::ZERO), "{count:?}");
            assert!(count.is_complete(
                Rebuild { agents: AgentProgress::Overdue, ..rebuild },
                Duration::ZERO
            ));
        }
    }
}
