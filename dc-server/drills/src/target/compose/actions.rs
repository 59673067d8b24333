//! What a fault means for the containers of a project. The preview and the injection both use this translation.

use std::collections::{BTreeMap, BTreeSet};

use topology::{Datacenter, link::LinkQuality};

use super::members::{self, Member};
use crate::{
    drill::script::{DrillFault, NodeSelector},
    processes::faults::FaultName,
    target::{application::Obstacle, companion::shaper::ImpairedRoute},
};

/// Containers are indexes of members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    Kill(BTreeSet<usize>),
    Stop(BTreeSet<usize>),
    Pause(BTreeSet<usize>),
    Impair(Impairment),
    Maintenance(BTreeSet<usize>),
    /// With the parameters of the request.
    Drain(BTreeSet<Datacenter>, &'static str),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Impairment {
    /// Owners of network namespaces.
    from: BTreeSet<usize>,
    to: BTreeSet<usize>,
    both: bool,
    quality: LinkQuality,
    /// Whether the UDP packets among agents and WAN gateways pass.
    spares_causeway: bool,
}

impl Action {
    /// Translates a fault, or says why it cannot be injected.
    pub(super) fn of(
        fault: &DrillFault,
        members: &[Member],
        leaders: &BTreeMap<Datacenter, String>,
    ) -> Result<Self, Obstacle> {
        let select = |selectors: &[NodeSelector]| {
            members::select(members, selectors, leaders).map_err(Obstacle::DoesNotApply)
        };
        let nodes = match fault {
            DrillFault::Nodes { nodes, .. } => nodes,
            DrillFault::Link { from, to, both, quality, .. } => {
                let impairment = Impairment::new(members, &select(from)?, &select(to)?, *quality)?;
                return Ok(Self::Impair(Impairment { both: *both, ..impairment }));
            }
        };
        let drain = |parameters| {
            let datacenters: BTreeSet<_> =
                nodes.iter().map(|selector| selector.dc.clone()).collect();
            let own = members.iter().filter_map(|it| Some(&it.agent.as_ref()?.endpoint.dc));
            let own: BTreeSet<_> = own.cloned().collect();
            if datacenters.is_subset(&own) && own.len() > datacenters.len() {
                Ok(Self::Drain(datacenters, parameters))
            } else {
                does_not_apply("it needs agents in that datacenter and in another one")
            }
        };

        match fault.kind().name {
            FaultName::Kill => Ok(Self::Kill(members::with_dependents(members, &select(nodes)?))),
            FaultName::End | FaultName::Restart => {
                Ok(Self::Stop(members::with_dependents(members, &select(nodes)?)))
            }
            FaultName::Freeze => Ok(Self::Pause(select(nodes)?)),
            FaultName::BlockApplications => {
                let is_remote = |dc: &Datacenter| nodes.iter().all(|selector| selector.dc != *dc);
                let remote = (0..members.len()).filter(|it| {
                    members[*it].has_run && members[*it].place.as_ref().is_some_and(is_remote)
                });
                let cut =
                    Impairment::new(members, &select(nodes)?, &remote.collect(), LinkQuality::CUT)?;
                Ok(Self::Impair(Impairment { spares_causeway: true, ..cut }))
            }
            FaultName::Drain => {
                let mut agents = select(nodes)?;
                agents.retain(|index| members[*index].agent.is_some());
                if agents.is_empty() {
                    does_not_apply("it selects no agent")
                } else {
                    Ok(Self::Maintenance(agents))
                }
            }
            FaultName::DrainLookups => drain("over=20s"),
            FaultName::PractiseLoss => drain("practice&expires=10s"),
            // `Link` only occurs in a `DrillFault::Link`, which is translated above.
            FaultName::Upgrade
            | FaultName::Link
            | FaultName::FillDisk
            | FaultName::StallDisk
            | FaultName::ExhaustDescriptors
            | FaultName::Erase
            | FaultName::ChangeAddresses
            | FaultName::ExpireCertificates
            | FaultName::RotateCa
            | FaultName::FailRequests
            | FaultName::LimitCapacity
            | FaultName::BreakCaller => does_not_apply("it only exists in a test federation"),
        }
    }

    pub(super) fn describe(&self, members: &[Member]) -> String {
        let names = |indexes| members::names(members, indexes);
        match self {
            Self::Kill(all) => format!("kill and later start {}", names(all)),
            Self::Stop(all) => format!("stop and later start {}", names(all)),
            Self::Pause(all) => format!("pause and later resume {}", names(all)),
            Self::Maintenance(all) => {
                format!("turn maintenance mode on and later off at {}", names(all))
            }
            Self::Drain(..) => {
                "move the lookups away and later back; no container stops".to_owned()
            }
            Self::Impair(Impairment { from, to, both, quality, spares_causeway }) => {
                let verb = if quality.cut { "drop" } else { "impair" };
                let back = if *both { ", and back" } else { "" };
                let except =
                    if *spares_causeway { ", except the packets among agents" } else { "" };
                format!(
                    "{verb} the packets from [{}] to [{}]{back}{except}",
                    names(from),
                    names(to)
                )
            }
        }
    }

    /// Returns how the action is carried out and undone, for the report.
    pub(super) fn commands(&self, members: &[Member]) -> [String; 2] {
        let on = |all, commands: [&str; 2]| {
            commands.map(|command| format!("{command} {}", members::names(members, all)))
        };
        match self {
            Self::Kill(all) => on(all, ["docker kill", "docker start"]),
            Self::Stop(all) => on(all, ["docker stop", "docker start"]),
            Self::Pause(all) => on(all, ["docker pause", "docker unpause"]),
            Self::Maintenance(all) => {
                on(all, ["causeway maint -enable at", "causeway maint -disable at"])
            }
            Self::Impair(_) => [
                format!("routes that {}", self.describe(members)),
                "removal of these routes".to_owned(),
            ],
            Self::Drain(datacenters, parameters) => {
                let names = Vec::from_iter(datacenters.iter().map(Datacenter::as_str)).join(", ");
                [
                    format!("PUT /v1/federation/drain/{names}?{parameters}"),
                    format!("PUT /v1/federation/return/{names}"),
                ]
            }
        }
    }

    /// Returns the members that do not respond while it lasts.
    pub(super) fn silences(&self) -> impl Iterator<Item = usize> {
        let members = match self {
            Self::Kill(all) | Self::Stop(all) | Self::Pause(all) => Some(all),
            Self::Impair(_) | Self::Maintenance(_) | Self::Drain(..) => None,
        };
        members.into_iter().flatten().copied()
    }
}

impl Impairment {
    fn new(
        members: &[Member],
        from: &BTreeSet<usize>,
        to: &BTreeSet<usize>,
        quality: LinkQuality,
    ) -> Result<Self, Obstacle> {
        let owners = |selected: &BTreeSet<usize>| {
            let owner = |index: &usize| {
                let member = &members[*index];
                let owner = members.iter().position(|owner| owner.id() == member.network());
                let owner = owner.filter(|owner| !members[*owner].container.uses_host_network());
                owner.ok_or_else(|| {
                    Obstacle::CannotInject(format!(
                        "{} has no network of its own in the project",
                        member.name
                    ))
                })
            };
            selected.iter().map(owner).collect::<Result<BTreeSet<usize>, Obstacle>>()
        };
        let from = owners(from)?;
        let to = &owners(to)? - &from;
        if to.is_empty() {
            return does_not_apply("no container is on the other side");
        }
        Ok(Self { from, to, both: true, quality, spares_causeway: false })
    }

    pub(super) fn covers(&self, sender: usize, receiver: usize) -> bool {
        let leads = |from, to| self.from.contains(&from) && self.to.contains(&to);
        leads(sender, receiver) || (self.both && leads(receiver, sender))
    }

    /// Returns the owners of the networks on both sides.
    pub(super) fn ends(&self) -> BTreeSet<usize> {
        &self.from | &self.to
    }

    /// Returns the members whose packets it impairs.
    pub(super) fn senders(&self) -> impl Iterator<Item = usize> {
        self.from.iter().chain(self.to.iter().filter(|_| self.both)).copied()
    }
}

fn does_not_apply<T>(reason: &str) -> Result<T, Obstacle> {
    Err(Obstacle::DoesNotApply(reason.to_owned()))
}

/// Returns the impaired routes of one member. Where faults overlap, a cut wins, and otherwise the later one.
pub(super) fn routes(
    members: &[Member],
    sender: usize,
    active: &[&Impairment],
) -> Vec<ImpairedRoute> {
    let has_causeway = |owner: usize| {
        members.iter().any(|it| it.network() == members[owner].id() && it.process.is_some())
    };
    let mut routes = Vec::new();
    for (receiver, member) in members.iter().enumerate() {
        let covering = || active.iter().filter(|it| it.covers(sender, receiver));
        let Some(other) = covering().max_by_key(|it| it.quality.cut).map(|it| it.quality) else {
            continue;
        };
        let is_causeway = has_causeway(sender) && has_causeway(receiver);
        let udp = covering()
            .filter(|it| !(it.spares_causeway && is_causeway))
            .max_by_key(|it| it.quality.cut);
        let udp = udp.map(|it| it.quality).unwrap_or_default();
        routes.extend(member.container.addresses().map(|to| ImpairedRoute { to, udp, other }));
    }
    routes
}

#[cfg(test)]
mod tests;
