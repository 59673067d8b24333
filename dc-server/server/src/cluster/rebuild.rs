//! Decides when a rebuilt datacenter has its global records and its agents back. Pure functions, called by the leader ([`task`]).
//!
//! [`state::rebuild`] has the states, and [`crate::context::rebuild`] their effect on requests.
//!
//! The new servers do not know how many agents there were. But the agents know each other, so the first one that joins the LAN
//! pool brings the list. Until then, the leader cannot tell a datacenter without client agents from one whose agents are late.

pub(crate) mod requests;
pub mod task;

use std::time::Duration;

use api::catalog::SYNC_FAILURE_TAG;
use state::{
    catalog::{Catalog, CatalogHost},
    rebuild::{AgentProgress, GlobalRecords, Rebuild},
};
use topology::{MemberStatus, NodeRole, PoolMember};

/// How long no agent must be missing. An agent registers its node before its services, and takes ten seconds to announce that
/// the servers deny them.
const SETTLING_TIME: Duration = Duration::from_secs(15);

/// The longest time in which client agents prefer their caches. Agents that need the gossip key of the new servers join within
/// a minute, and agents that look for new addresses retry every 30 seconds.
const REGISTERING_TIME_MAX: Duration = Duration::from_secs(120);

/// The members of the LAN pool, compared with the catalog.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct AgentCount {
    /// Client agents that have registered.
    registered: usize,
    /// Live agents that have not registered, or not all of their services.
    pub(crate) missing: usize,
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
    /// Whether there are datacenters that this server has not met yet.
    expects_others: bool,
}

impl AgentCount {
    pub(crate) fn of(members: &[PoolMember], catalog: &Catalog) -> Self {
        let mut count = Self::default();
        for PoolMember { profile, status } in members {
            let is_client = profile.role == NodeRole::Client;
            let host = catalog.host(&profile.name.as_str().into());
            match status {
                MemberStatus::Alive if profile.tags.contains_key(SYNC_FAILURE_TAG) => {
                    count.missing += 1;
                }
                MemberStatus::Alive | MemberStatus::Failed if !is_client => {}
                MemberStatus::Alive if host.is_some_and(CatalogHost::has_synced_agent) => {
                    count.registered += 1;
                }
                MemberStatus::Alive => count.missing += 1,
                MemberStatus::Failed => count.failed += 1,
                MemberStatus::Leaving | MemberStatus::Left => {}
            }
        }
        count
    }

    /// Returns whether there is nothing left to wait for. Without global records, a service lacks its failover policy.
    fn is_complete(self, rebuild: Rebuild) -> bool {
        let has_all_live = self.missing == 0 && rebuild.global_records != GlobalRecords::Unknown;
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
    let has_asked_all = search.silent == 0 && (search.answered > 0 || !search.expects_others);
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
        for (has_copied, answered, silent, expects_others, expected) in [
            (true, 1, 1, true, [Copied, Copied]),
            (false, 1, 1, true, [Unknown, Lost]),
            (false, 2, 0, true, [Lost, Lost]),
            (false, 0, 1, false, [Unknown, Unknown]),
            (false, 0, 0, true, [Unknown, Unknown]),
            (false, 0, 0, false, [Lost, Lost]),
        ] {
            let search = RecordSearch { has_copied, answered, silent, expects_others };
            let found = [true, false].map(|has_acls| global_records(search, has_acls));
            assert_eq!(found, expected, "{search:?}");
        }
    }

    #[test]
    fn an_agent_that_cannot_register_freezes_no_cache_but_keeps_empty_answers_out() {
        let mut rebuild = ReplicatedState::default().new_rebuild(false);
        rebuild.global_records = GlobalRecords::Lost;
        let count = AgentCount { registered: 9, missing: 1, failed: 0 };
        let waits = Waits { registering: REGISTERING_TIME_MAX, complete: None };

        for _ in 0..2 {
            assert!(!count.is_complete(rebuild));
            rebuild.agents = agent_progress(rebuild, waits);
            assert_eq!(rebuild.agents, AgentProgress::Overdue);
        }

        rebuild.awaits_restore = false;
        assert_eq!(agent_progress(rebuild, waits), AgentProgress::Registered);
    }

    #[test]
    fn failed_and_unknown_agents_are_only_awaited_for_a_while() {
        let mut rebuild = ReplicatedState::default().new_rebuild(false);
        rebuild.global_records = GlobalRecords::Copied;
        for count in [AgentCount::default(), AgentCount { registered: 9, missing: 0, failed: 1 }] {
            assert!(!count.is_complete(rebuild), "{count:?}");
            assert!(count.is_complete(Rebuild { agents: AgentProgress::Overdue, ..rebuild }));
        }
    }
}
