//! Commands that earlier versions do not know, and would stop at.
//!
//! Servers announce in the LAN pool which groups of commands they know. The leader writes no command
//! of a group before all servers know it.

use crate::ReplicatedState;

/// The revision of [`CommandGroup::Confirmation`] from which servers store the sync failures of agents.
pub const SYNC_FAILURES_REVISION: u32 = 2;

/// The revision of [`CommandGroup::Confirmation`] from which servers note the sizes in the backup of a rebuilt datacenter.
pub const REBUILDS_REVISION: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandGroup {
    Acl,
    /// Sessions and locks.
    Sessions,
    /// Gossip keys, settings of autopilot, restored snapshots.
    Maintenance,
    /// Recorded failovers, drains of datacenters.
    Failover,
    /// The certificate authority of the service mesh.
    Mesh,
    /// Imports from Consul.
    Import,
    /// Checks that follow a session.
    SessionChecks,
    /// Unconfirmed nodes.
    Confirmation,
}

impl CommandGroup {
    /// All groups that this version knows.
    pub const ALL: [Self; 8] = [
        Self::Acl,
        Self::Sessions,
        Self::Maintenance,
        Self::Failover,
        Self::Mesh,
        Self::Import,
        Self::SessionChecks,
        Self::Confirmation,
    ];

    /// Returns the tag that servers have in the LAN pool if they know the group.
    pub fn tag(self) -> &'static str {
        match self {
            CommandGroup::Acl => "acl_commands",
            CommandGroup::Sessions => "session_commands",
            CommandGroup::Maintenance => "maintenance_commands",
            CommandGroup::Failover => "failover_commands",
            CommandGroup::Mesh => "mesh_commands",
            CommandGroup::Import => "import_commands",
            CommandGroup::SessionChecks => "session_checks",
            CommandGroup::Confirmation => "confirmation",
        }
    }

    /// Returns the tag with its value. The value increases when a group gets a further command, because a server has no
    /// room for further tags.
    pub fn announcement(self) -> (String, String) {
        let revision = if self == CommandGroup::Confirmation { SYNC_FAILURES_REVISION } else { 1 };
        (self.tag().to_owned(), revision.to_string())
    }

    /// Returns whether there was a command of the group. Then all servers knew it.
    pub fn is_in_use(self, state: &ReplicatedState) -> bool {
        match self {
            CommandGroup::Acl => state.acl().index() > 0,
            CommandGroup::Sessions => state.sessions().index() > 0,
            CommandGroup::Maintenance => {
                state.gossip_keys().index() > 0
                    || state.autopilot().modify_index() > 0
                    || state.staged().is_some()
            }
            CommandGroup::Failover => {
                state.drains().index() > 0 || state.failovers().all().next().is_some()
            }
            CommandGroup::Mesh => state.mesh_ca().index() > 0,
            CommandGroup::Import => state.import().is_some(),
            CommandGroup::SessionChecks => state.sessions().all().any(|it| it.sets_checks),
            // Earlier versions skip its command, so that proves nothing.
            CommandGroup::Confirmation => false,
        }
    }

    /// Describes what is not possible before all servers know the group.
    pub fn limitation(self) -> &'static str {
        match self {
            CommandGroup::Acl => "ACLs cannot be changed yet",
            CommandGroup::Sessions => "sessions and locks cannot be used yet",
            CommandGroup::Maintenance => "this cannot be changed yet",
            CommandGroup::Failover => "datacenters cannot be drained yet",
            CommandGroup::Mesh => "the service mesh cannot be used yet",
            CommandGroup::Import => "nothing can be imported yet",
            CommandGroup::SessionChecks => "checks of the type session cannot be used yet",
            CommandGroup::Confirmation => "leases cannot be used yet",
        }
    }
}
