//! The kinds of faults that can be injected into a running plan: one description for each.
//!
//! Faults in links have further parameters, so the target of a drill applies them itself.

use std::collections::BTreeSet;

use futures::future::{LocalBoxFuture, ready};

use crate::{
    demo_service::faults::FaultChange,
    processes::{
        LaunchConfig, LocalFederation, RelayScope, certificates::EXPIRING_VALIDITY,
        credentials::VALIDITY, disk_stall, error::ProcessesError, mesh_authority,
        process::ChildProcess,
    },
    wording::join,
};

/// Describes a kind of fault.
#[derive(derive_more::Debug, derive_more::Display)]
#[debug("{name}")]
#[display("{name}")]
pub struct FaultKind {
    pub name: FaultName,
    pub scope: FaultScope,
    pub effect: FaultEffect,
    pub lookups: LookupEffect,
    /// Whether it works only with local processes. Docker manages the addresses and volumes of
    /// containers, and all of them have the same image.
    pub needs_processes: bool,
    /// Returns why it cannot be injected into a federation that is started like this.
    pub check: fn(&LaunchConfig) -> Result<(), String>,
    pub inject: FaultAction,
    /// `None`: the fault ends by itself.
    pub clear: Option<FaultAction>,
}

/// Identifies a kind of fault, and is displayed as its name in drill files. Match it without a wildcard, so that the
/// compiler finds the code that must handle a new fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "kebab-case")]
pub enum FaultName {
    Kill,
    End,
    Freeze,
    Restart,
    Upgrade,
    Link,
    FillDisk,
    StallDisk,
    ExhaustDescriptors,
    Erase,
    ChangeAddresses,
    ExpireCertificates,
    RotateCa,
    DrainLookups,
    PractiseLoss,
    BlockApplications,
    FailRequests,
    LimitCapacity,
    BreakCaller,
    Drain,
}

/// Changes the nodes with these labels.
pub type FaultAction = for<'a> fn(
    &'a mut LocalFederation,
    &'a BTreeSet<String>,
) -> LocalBoxFuture<'a, Result<(), ProcessesError>>;

/// What a fault is injected into.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultScope {
    /// All nodes, without a selection.
    Federation,
    /// The selected nodes, all at once.
    Nodes,
    /// The selected nodes one by one, each after the previous one is ready.
    EachNode,
    /// Like `EachNode`, but only those that run the earlier version.
    EachOutdatedNode,
    /// Links between nodes.
    Links,
}

impl FaultScope {
    pub fn is_one_by_one(self) -> bool {
        matches!(self, Self::EachNode | Self::EachOutdatedNode)
    }
}

/// What may happen to requests to the affected nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultEffect {
    None,
    /// They may fail.
    Failures,
    /// There is no response.
    Unresponsive,
    /// Like `Unresponsive`, and the data of the nodes is lost.
    Erased,
}

/// How a fault in a whole datacenter moves lookups away from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LookupEffect {
    /// The others mark it as lost.
    Loss,
    /// Its instances become critical.
    Maintenance,
    Drain,
    /// Lookups may stay where they are, or move only for a short time.
    Brief,
}

const NO_ACTION: FaultAction = |_, _| Box::pin(ready(Ok(())));

/// What most kinds have in common. Each kind replaces the name.
const NODE_FAULT: FaultKind = FaultKind {
    name: FaultName::Kill,
    scope: FaultScope::Nodes,
    effect: FaultEffect::Unresponsive,
    lookups: LookupEffect::Loss,
    needs_processes: false,
    check: |_| Ok(()),
    inject: NO_ACTION,
    clear: None,
};

/// What the faults of applications have in common. The agents and their checks are not affected.
const APPLICATION_FAULT: FaultKind = FaultKind {
    effect: FaultEffect::None,
    lookups: LookupEffect::Brief,
    needs_processes: true,
    check: |config| {
        if config.plan.has_callers {
            Ok(())
        } else {
            Err("faults of applications need callers: set callers = true in the drill".to_owned())
        }
    },
    ..NODE_FAULT
};

/// Changes the responses of instances.
macro_rules! responses {
    ($change:expr) => {
        |federation, labels| Box::pin(federation.change_responses(labels, $change))
    };
}

/// Applies an operation to each of the processes.
macro_rules! each {
    ($action:expr) => {
        |federation, labels| Box::pin(federation.for_each(labels, $action))
    };
}

const START_STOPPED: Option<FaultAction> =
    Some(|federation, labels| Box::pin(ready(federation.start_stopped(labels))));

const FAULT_KINDS: &[FaultKind] = &[
    // Kill processes (SIGKILL).
    FaultKind {
        name: FaultName::Kill,
        inject: |federation, labels| Box::pin(federation.kill(labels)),
        clear: START_STOPPED,
        ..NODE_FAULT
    },
    // Stop processes (SIGTERM).
    FaultKind {
        name: FaultName::End,
        inject: |federation, labels| Box::pin(federation.terminate(labels)),
        clear: START_STOPPED,
        ..NODE_FAULT
    },
    // Suspend processes (SIGSTOP).
    FaultKind {
        name: FaultName::Freeze,
        inject: each!(ChildProcess::freeze),
        clear: Some(each!(ChildProcess::resume)),
        ..NODE_FAULT
    },
    FaultKind {
        name: FaultName::Restart,
        scope: FaultScope::EachNode,
        inject: |federation, labels| Box::pin(federation.terminate(labels)),
        clear: START_STOPPED,
        ..NODE_FAULT
    },
    // Restart processes of an earlier version with the current one.
    FaultKind {
        name: FaultName::Upgrade,
        scope: FaultScope::EachOutdatedNode,
        needs_processes: true,
        check: |config| match config.earlier {
            Some(_) => Ok(()),
            None => Err("add -from=PATH, the binary of the earlier version".to_owned()),
        },
        inject: |federation, labels| Box::pin(federation.stop_for_upgrade(labels)),
        clear: START_STOPPED,
        ..NODE_FAULT
    },
    // Degrade or cut links between nodes.
    FaultKind {
        name: FaultName::Link,
        scope: FaultScope::Links,
        clear: Some(NO_ACTION),
        ..NODE_FAULT
    },
    // Let all disk writes fail, including logs.
    FaultKind {
        name: FaultName::FillDisk,
        lookups: LookupEffect::Brief,
        effect: FaultEffect::Failures,
        inject: each!(ChildProcess::fill_disk),
        clear: Some(each!(ChildProcess::restore_disk)),
        ..NODE_FAULT
    },
    // Block the writes of servers to the Raft log.
    FaultKind {
        name: FaultName::StallDisk,
        lookups: LookupEffect::Brief,
        effect: FaultEffect::Failures,
        check: |_| disk_stall::check_strace().map_err(|error| error.to_string()),
        inject: each!(ChildProcess::stall_disk),
        clear: Some(each!(async |process| {
            process.resume_disk();
            Ok(())
        })),
        ..NODE_FAULT
    },
    // Prevent nodes from opening files and connections.
    FaultKind {
        name: FaultName::ExhaustDescriptors,
        lookups: LookupEffect::Brief,
        effect: FaultEffect::Failures,
        inject: each!(ChildProcess::exhaust_descriptors),
        clear: Some(each!(ChildProcess::restore_descriptors)),
        ..NODE_FAULT
    },
    // Kill nodes and delete their data. They start empty.
    FaultKind {
        name: FaultName::Erase,
        effect: FaultEffect::Erased,
        needs_processes: true,
        inject: |federation, labels| Box::pin(federation.erase(labels)),
        clear: START_STOPPED,
        ..NODE_FAULT
    },
    // Restart nodes at once, each with a new address.
    FaultKind {
        name: FaultName::ChangeAddresses,
        lookups: LookupEffect::Brief,
        needs_processes: true,
        check: |config| match config.relayed {
            RelayScope::Off => Ok(()),
            _ => Err("addresses cannot change if packets are relayed: use a plan without links"
                .to_owned()),
        },
        inject: |federation, labels| Box::pin(federation.change_addresses(labels)),
        ..NODE_FAULT
    },
    // Replace certificates by ones that expire soon.
    FaultKind {
        name: FaultName::ExpireCertificates,
        lookups: LookupEffect::Brief,
        effect: FaultEffect::Failures,
        inject: |federation, labels| Box::pin(federation.reissue(labels, EXPIRING_VALIDITY)),
        clear: Some(|federation, labels| Box::pin(federation.reissue(labels, VALIDITY))),
        ..NODE_FAULT
    },
    // Replace the certificate authority of the nodes, then that of the service mesh.
    FaultKind {
        name: FaultName::RotateCa,
        scope: FaultScope::Federation,
        effect: FaultEffect::None,
        inject: |federation, _| {
            Box::pin(async move {
                federation.rotate_authority().await?;
                mesh_authority::rotate(&federation.http, &federation.layout).await
            })
        },
        ..NODE_FAULT
    },
    // Let other datacenters answer the lookups, in steps.
    FaultKind {
        name: FaultName::DrainLookups,
        lookups: LookupEffect::Drain,
        effect: FaultEffect::None,
        inject: |federation, labels| Box::pin(federation.drain_lookups(labels, "over=20s")),
        clear: Some(|federation, labels| Box::pin(federation.return_lookups(labels))),
        ..NODE_FAULT
    },
    // Let other datacenters answer all lookups at once, for some seconds.
    FaultKind {
        name: FaultName::PractiseLoss,
        lookups: LookupEffect::Drain,
        effect: FaultEffect::None,
        inject: |federation, labels| {
            Box::pin(federation.drain_lookups(labels, "practice&expires=10s"))
        },
        ..NODE_FAULT
    },
    // Refuse the applications' connections from other datacenters.
    FaultKind {
        name: FaultName::BlockApplications,
        inject: |federation, labels| Box::pin(federation.block_applications(labels)),
        clear: Some(|federation, labels| Box::pin(ready(federation.unblock_applications(labels)))),
        ..APPLICATION_FAULT
    },
    // Let instances answer 30 % of the requests with an error.
    FaultKind {
        name: FaultName::FailRequests,
        effect: FaultEffect::Failures,
        inject: responses!(FaultChange::ErrorPercent(30)),
        clear: Some(responses!(FaultChange::ErrorPercent(0))),
        ..APPLICATION_FAULT
    },
    // Let instances fail half of the requests while they have more than 140 % of their present load.
    FaultKind {
        name: FaultName::LimitCapacity,
        effect: FaultEffect::Failures,
        inject: responses!(FaultChange::CapacityPercent(Some(140))),
        clear: Some(responses!(FaultChange::CapacityPercent(None))),
        ..APPLICATION_FAULT
    },
    // Let all requests of one caller fail.
    FaultKind {
        name: FaultName::BreakCaller,
        inject: |federation, labels| Box::pin(federation.break_callers(labels)),
        clear: Some(|federation, _| {
            Box::pin(async move { federation.break_callers(&BTreeSet::new()).await })
        }),
        ..APPLICATION_FAULT
    },
    // Turn on maintenance mode.
    FaultKind {
        name: FaultName::Drain,
        lookups: LookupEffect::Maintenance,
        effect: FaultEffect::None,
        inject: |federation, labels| Box::pin(federation.set_maintenance(labels, true)),
        clear: Some(|federation, labels| Box::pin(federation.set_maintenance(labels, false))),
        ..NODE_FAULT
    },
];

impl FaultKind {
    /// Returns the kind with a name, or the names of all kinds.
    pub fn named(name: &str) -> Result<&'static Self, String> {
        let all_names = || join(FAULT_KINDS, ", ");
        FAULT_KINDS.iter().find(|kind| kind.name.to_string() == name).ok_or_else(all_names)
    }

    /// Tells whether the fault moves the lookups of a datacenter away gradually.
    pub fn drains_in_steps(&self) -> bool {
        self.name == FaultName::DrainLookups
    }

    /// Tells whether the fault is still in place after its injection. A practice stays in place until the servers end it.
    pub fn lasts(&self) -> bool {
        self.clear.is_some() || self.name == FaultName::PractiseLoss
    }
}

/// Names are unique.
impl PartialEq for FaultKind {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for FaultKind {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_its_own_name_in_drill_files() {
        let names = FaultKind::named("unknown").unwrap_err();
        assert_eq!(
            names,
            "kill, end, freeze, restart, upgrade, link, fill-disk, stall-disk, exhaust-descriptors, \
             erase, change-addresses, expire-certificates, rotate-ca, drain-lookups, practise-loss, \
             block-applications, fail-requests, limit-capacity, break-caller, drain"
        );
    }
}
