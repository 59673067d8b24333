//! Carries out the action of a fault, undoes it, and says what it has done.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::atomic::Ordering,
    time::Duration,
};

use answers::{agent::AgentSelf, catalog::Check, drain::DrainAnswer};
use api::catalog::NODE_MAINTENANCE;
use futures::future::{join_all, try_join_all};
use topology::{Datacenter, drain::DrainState};

use super::{
    ComposeTarget, RETRY_INTERVAL,
    actions::{self, Action, Impairment},
    inspection::attach_companions,
    journal::{JournalEntry, Undo},
    members::{self, CompanionNeed},
};
use crate::{
    drill::script::DrillFault,
    poll::retry,
    processes::{containers::docker, control},
    target::{
        agent::{Agent, AgentApi},
        evidence::{FaultEvidence, ObservedEffect, PacketCounts},
    },
};

/// How long agents that have just started may take to accept a change.
const AGENT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct ActiveFault {
    pub(super) fault: DrillFault,
    /// The containers of the leaders at the time of the injection.
    pub(super) leaders: BTreeMap<Datacenter, String>,
    pub(super) action: Action,
    pub(super) packets: PacketCounts,
    /// The addresses of the containers that no longer respond. Docker forgets the address of a stopped container.
    addresses: Vec<IpAddr>,
    entries: Vec<JournalEntry>,
}

impl ComposeTarget {
    /// Returns the labels of the containers that no longer respond.
    pub(super) async fn apply(
        &mut self,
        number: usize,
        fault: &DrillFault,
    ) -> Result<BTreeSet<String>, String> {
        let leaders = self.leaders(fault).await?;
        let mut action =
            Action::of(fault, &self.members, &leaders).map_err(|obstacle| obstacle.to_string())?;
        for member in &mut self.members {
            member.should_run |= member.container.is_running();
        }
        let undos = self.narrow(&mut action).await?;

        let mut entries = Vec::new();
        let mut written = Ok(());
        for (project, undo) in undos {
            let entry = JournalEntry::write(&project, &self.image, fault.to_string(), undo).await;
            written = written.and(entry.map(|entry| entries.push(entry)));
        }
        // The packets so far belong to earlier faults.
        self.count_packets().await;
        let packets = PacketCounts::default();
        let addresses =
            action.silences().flat_map(|index| self.members[index].container.addresses()).collect();
        let fault = fault.clone();
        let active =
            ActiveFault { fault, leaders, action: action.clone(), packets, addresses, entries };
        self.active.insert(number, active);
        written.map_err(|error| error.to_string())?;
        self.mark_silenced();
        self.publish_down_addresses();

        match &action {
            Action::Kill(all) => self.silence("kill", all).await?,
            Action::Stop(all) => self.silence("stop", all).await?,
            Action::Pause(all) => self.silence("pause", all).await?,
            Action::Impair(impairment) => {
                impairment
                    .senders()
                    .for_each(|index| self.members[index].require(CompanionNeed::Links));
                attach_companions(&mut self.members, &self.image).await?;
                self.set_routes().await?;
            }
            Action::Maintenance(all) => {
                let agents = all.iter().filter_map(|index| self.members[*index].agent.as_ref());
                try_join_all(agents.map(|agent| set_maintenance(&agent.api, true))).await?;
            }
            Action::Drain(datacenters, parameters) => {
                for dc in datacenters {
                    let api = &self.remote_agent(dc)?.api;
                    let change = async |path: &str| change_drain(api, path).await;
                    control::drain_anyway(dc, parameters, change).await?;
                }
            }
        }
        Ok(action.silences().map(|index| self.members[index].label()).collect())
    }

    /// Runs a Docker command on the selected containers, except stopped ones.
    async fn silence(&mut self, command: &str, selected: &BTreeSet<usize>) -> Result<(), String> {
        let alive =
            selected.iter().map(|index| &self.members[*index]).filter(|it| it.container.is_alive());
        let ids = Vec::from_iter(alive.map(|member| member.id()));
        if ids.is_empty() {
            return Ok(());
        }
        let Err(error) = docker([command].into_iter().chain(ids)).await else { return Ok(()) };

        // Docker also fails for a container that has just exited by itself.
        let is_in_place = self.refresh().await.is_ok() && self.check_faults().is_ok();
        if is_in_place { Ok(()) } else { Err(error.to_string()) }
    }

    /// Tells whether an active fault has stopped a member.
    fn is_stopped(&self, index: usize) -> bool {
        let stops = |it: &ActiveFault| matches!(&it.action, Action::Kill(all) | Action::Stop(all) if all.contains(&index));
        self.active.values().any(stops)
    }

    /// Removes the containers from an action that are already in the state that it causes, because the drill must not undo
    /// what the user has done. Returns how to undo the rest, for each project.
    async fn narrow(&self, action: &mut Action) -> Result<Vec<(String, Undo)>, String> {
        let by_project = |all: &BTreeSet<usize>, undo: fn(Vec<String>) -> Undo| {
            let mut ids: BTreeMap<String, Vec<String>> = BTreeMap::new();
            for container in all.iter().map(|index| &self.members[*index].container) {
                ids.entry(container.project().to_owned()).or_default().push(container.id.clone());
            }
            ids.into_iter().map(|(project, ids)| (project, undo(ids))).collect()
        };
        let responds = |index: &usize| {
            let member = &self.members[*index];
            member.container.is_running() && !member.origin.is_down.load(Ordering::Relaxed)
        };
        Ok(match action {
            Action::Kill(all) | Action::Stop(all) => {
                // A container that another fault has stopped stays down until both faults are cleared.
                all.retain(|index| {
                    self.members[*index].container.is_alive() || self.is_stopped(*index)
                });
                by_project(all, Undo::Start)
            }
            Action::Pause(all) => {
                all.retain(|index| responds(index) || self.is_stopped(*index));
                by_project(all, Undo::Unpause)
            }
            Action::Impair(_) => Vec::new(),
            Action::Maintenance(all) => {
                all.retain(responds);
                for index in all.clone() {
                    let Some(agent) = &self.members[index].agent else { continue };
                    if is_in_maintenance(&agent.api).await? {
                        all.remove(&index);
                    }
                }
                by_project(all, Undo::EndMaintenance)
            }
            Action::Drain(datacenters, _) => {
                for dc in datacenters.iter() {
                    let state = self.remote_agent(dc)?.api.drain_state(dc).await?;
                    if state != DrainState::Returned {
                        return Err(format!(
                            "{dc} is already {state}: end that with causeway federation return {dc}"
                        ));
                    }
                }
                let project = &self.projects[0];
                datacenters
                    .iter()
                    .map(|dc| (project.clone(), Undo::ReturnLookups(dc.clone())))
                    .collect()
            }
        })
    }

    /// Says what a fault has done so far.
    pub(super) fn evidence(&self, active: &ActiveFault) -> FaultEvidence {
        let commands = active.action.commands(&self.members);
        let (hit, effect) = match &active.action {
            Action::Kill(all) => (all.clone(), ObservedEffect::Containers("killed")),
            Action::Stop(all) => (all.clone(), ObservedEffect::Containers("stopped")),
            Action::Pause(all) => (all.clone(), ObservedEffect::Containers("paused")),
            Action::Maintenance(all) => {
                (all.clone(), ObservedEffect::Containers("turned maintenance mode on in"))
            }
            Action::Impair(impairment) => (
                members::with_dependents(&self.members, &impairment.ends()),
                ObservedEffect::Packets(active.packets),
            ),
            Action::Drain(..) => {
                let effect = ObservedEffect::Drain;
                return FaultEvidence { hit: Vec::new(), spared: Vec::new(), effect, commands };
            }
        };

        let is_target =
            |dc: &Datacenter| active.fault.selectors().any(|selector| selector.dc == *dc);
        let spared = (0..self.members.len()).filter(|index| !hit.contains(index)).map(|index| {
            let member = &self.members[index];
            let reason = match &member.place {
                Some(dc) if !is_target(dc) => dc.as_str(),
                _ if !member.container.is_running() => "not running",
                Some(_) => "not selected",
                None => "no datacenter",
            };
            format!("{} ({reason})", members::title(&self.members, index))
        });
        let spared = spared.collect();
        let hit = hit.iter().map(|index| members::title(&self.members, *index)).collect();
        FaultEvidence { hit, spared, effect, commands }
    }

    /// Undoes a fault that is no longer in the list of active ones. Returns how long Docker took.
    pub(super) async fn revert(
        &mut self,
        fault: &ActiveFault,
        report: &dyn Fn(&str),
    ) -> Result<Duration, String> {
        // A container that starts may get any of these addresses.
        self.publish_down_addresses();
        let undone = join_all(fault.entries.iter().map(|entry| self.undo(entry, report))).await;
        let overhead =
            undone.into_iter().try_fold(Duration::ZERO, |max, time| time.map(|it| max.max(it)))?;
        match fault.action {
            Action::Impair(_) => self.set_routes().await?,
            _ => self.refresh().await.map_err(|error| error.to_string())?,
        }
        // A container that was killed while it was frozen returns frozen.
        let frozen = self.active.values().filter(|it| matches!(it.action, Action::Pause(_)));
        let frozen = frozen
            .flat_map(|it| it.action.silences())
            .filter(|it| !self.members[*it].container.state.paused);
        self.silence("pause", &frozen.collect()).await?;
        self.mark_silenced();
        Ok(overhead)
    }

    pub(super) async fn undo(
        &self,
        entry: &JournalEntry,
        report: &dyn Fn(&str),
    ) -> Result<Duration, String> {
        let index_of = |id: &str| self.members.iter().position(|member| member.id() == id);
        let still_holds = |id: &str| index_of(id).is_some_and(|index| self.is_stopped(index));
        let restored = entry.restore_containers(&still_holds, report).await;
        let overhead = restored.map_err(|error| error.to_string())?;

        retry(AGENT_TIMEOUT, RETRY_INTERVAL, async || self.restore_agents(&entry.undo).await)
            .await?;
        entry.remove().await.map_err(|error| error.to_string())?;
        Ok(overhead.unwrap_or_default())
    }

    async fn restore_agents(&self, undo: &Undo) -> Result<(), String> {
        match undo {
            Undo::Start(_) | Undo::Unpause(_) => {}
            Undo::EndMaintenance(ids) => {
                for member in self.members.iter().filter(|it| ids.contains(&it.container.id)) {
                    let agent = member.agent.as_ref().ok_or("an agent cannot be asked")?;
                    // The injection may have been refused, and then this would be refused, too.
                    if let Err(reason) = set_maintenance(&agent.api, false).await
                        && is_in_maintenance(&agent.api).await?
                    {
                        return Err(reason);
                    }
                }
            }
            Undo::ReturnLookups(dc) => {
                let api = &self.remote_agent(dc)?.api;
                let state = api.drain_state(dc).await?;
                if state != DrainState::Returning && state != DrainState::Returned {
                    change_drain(api, &control::return_path(dc)).await?;
                }
            }
        }
        Ok(())
    }

    /// Tells the probes and the observers which containers the faults have stopped or frozen.
    fn mark_silenced(&self) {
        let silenced: BTreeSet<usize> =
            self.active.values().flat_map(|it| it.action.silences()).collect();
        for (index, member) in self.members.iter().enumerate() {
            member.origin.is_down.store(silenced.contains(&index), Ordering::Relaxed);
        }
    }

    fn publish_down_addresses(&self) {
        let addresses = self.active.values().flat_map(|fault| &fault.addresses);
        self.layout.down_addresses.replace(addresses.copied().collect());
    }

    pub(super) fn impairments(&self) -> Vec<&Impairment> {
        let impairments = self.active.values().filter_map(|fault| match &fault.action {
            Action::Impair(impairment) => Some(impairment),
            _ => None,
        });
        impairments.collect()
    }

    /// Gives all companions the routes of the active faults, at the same time.
    pub(super) async fn set_routes(&self) -> Result<(), String> {
        let impairments = self.impairments();
        let running = self.members.iter().enumerate();
        // A member that lacks its companion has just exited again.
        let running =
            running.filter(|(_, it)| it.container.is_running() && it.missing_companion().is_none());
        let orders = running.map(async |(index, member)| {
            let routes = actions::routes(&self.members, index, &impairments);
            match member.origin.companion.load_full().filter(|it| it.can_impair && !it.has_exited())
            {
                Some(companion) => {
                    companion.impair(routes).await.map_err(|it| format!("{}: {it}", member.name))
                }
                None if routes.is_empty() => Ok(()),
                None => Err(format!("the companion of {} has exited", member.name)),
            }
        });
        try_join_all(orders).await.map(drop)
    }

    fn remote_agent(&self, dc: &Datacenter) -> Result<&Agent, String> {
        let remote = self.members.iter().filter(|member| member.place.as_ref() != Some(dc));
        let mut agents = remote.filter_map(|member| member.agent.as_ref());
        let agent = agents.find(|agent| agent.endpoint.dc != *dc && !agent.api.origin.is_down());
        agent.ok_or_else(|| format!("no agent outside {dc} is running"))
    }

    /// Returns the containers of the leaders on which the selectors of a fault depend.
    async fn leaders(&self, fault: &DrillFault) -> Result<BTreeMap<Datacenter, String>, String> {
        let mut leaders = BTreeMap::new();
        for dc in fault.selectors().filter(|it| it.selection.depends_on_leader()).map(|it| &it.dc) {
            if !leaders.contains_key(dc) {
                let find =
                    async || self.leader(dc).await.ok_or_else(|| format!("{dc} has no leader"));
                leaders.insert(dc.clone(), retry(AGENT_TIMEOUT, RETRY_INTERVAL, find).await?);
            }
        }
        Ok(leaders)
    }

    async fn leader(&self, dc: &Datacenter) -> Option<String> {
        for member in self.members.iter().filter(|member| member.place.as_ref() == Some(dc)) {
            let Some(Agent { api, endpoint, .. }) = &member.agent else { continue };
            if endpoint.dc == *dc
                && !api.origin.is_down()
                && let Ok(own) = api.get::<AgentSelf>("/v1/agent/self").await
                && own.is_leader() == Some(true)
            {
                return Some(member.name.clone());
            }
        }
        None
    }
}

async fn is_in_maintenance(api: &AgentApi) -> Result<bool, String> {
    let checks: BTreeMap<String, Check> = api.get("/v1/agent/checks").await?;
    Ok(checks.contains_key(NODE_MAINTENANCE))
}

async fn set_maintenance(api: &AgentApi, enable: bool) -> Result<(), String> {
    api.put(&control::maintenance_path(enable)).await.map(drop)
}

async fn change_drain(api: &AgentApi, path: &str) -> Result<DrainAnswer, String> {
    control::accepted_drain(&api.put(path).await?)
}
