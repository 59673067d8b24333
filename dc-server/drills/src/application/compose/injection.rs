//! Carries out the action of a fault, watches that it stays in place, and undoes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
    time::Duration,
};

use answers::{agent::AgentSelf, catalog::Check, drain::DrainAnswer};
use api::catalog::NODE_MAINTENANCE;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};
use topology::{Datacenter, drain::DrainState};

use super::{
    ComposeTarget, RETRY_INTERVAL,
    actions::{self, Action, Impairment},
    journal::{JournalEntry, Undo},
    members::Member,
};
use crate::{
    application::agent::{Agent, AgentApi},
    drill::script::DrillFault,
    processes::{containers::docker, control},
};

/// How long agents that have just started may take to accept a change.
const AGENT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct ActiveFault {
    pub(super) what: String,
    action: Action,
    entries: Vec<JournalEntry>,
}

impl ComposeTarget {
    /// Returns the labels of the containers that no longer respond.
    pub(super) async fn apply(
        &mut self,
        number: usize,
        fault: &DrillFault,
    ) -> Result<BTreeSet<String>, String> {
        let mut action = Action::of(fault, &self.members, &self.leaders(fault).await?)?;
        for member in &mut self.members {
            member.should_run |= member.container.is_running();
        }
        let undos = self.narrow(&mut action).await?;
        let what = fault.to_string();
        let entries = Vec::new();
        let mut active = ActiveFault { what, action: action.clone(), entries };
        let mut written = Ok(());
        for undo in undos {
            let entry =
                JournalEntry::write(&self.project, &self.image, fault.to_string(), undo).await;
            written = written.and(entry.map(|entry| active.entries.push(entry)));
        }
        self.active.insert(number, active);
        written.map_err(|error| error.to_string())?;
        self.mark_silenced();
        let command = async |name: &str, all: &BTreeSet<usize>| {
            let ids = all.iter().map(|index| self.members[*index].id());
            let done = if all.is_empty() {
                Ok(String::new())
            } else {
                docker([name].into_iter().chain(ids)).await
            };
            done.map(drop).map_err(|error| error.to_string())
        };
        match &action {
            Action::Kill(all) => command("kill", all).await?,
            Action::Stop(all) => command("stop", all).await?,
            Action::Pause(all) => command("pause", all).await?,
            Action::Impair(_) => self.set_routes().await?,
            Action::Maintenance(all) => {
                let agents = all.iter().filter_map(|index| self.members[*index].agent.as_ref());
                try_join_all(agents.map(|agent| set_maintenance(&agent.api, true))).await?;
            }
            Action::Drain(datacenters, parameters) => {
                for dc in datacenters {
                    let api = &self.remote_agent(dc)?.api;
                    control::drain_anyway(dc, parameters, async |path| {
                        change_drain(api, path).await
                    })
                    .await?;
                }
            }
        }
        Ok(action.silences().map(|index| self.members[index].label()).collect())
    }

    /// Takes from an action what is already so, because the drill must not undo that. Returns how to undo the rest.
    async fn narrow(&self, action: &mut Action) -> Result<Vec<Undo>, String> {
        let ids = |all: &BTreeSet<usize>| {
            all.iter().map(|it| self.members[*it].id().to_owned()).collect()
        };
        let is_running = |index: &usize| {
            let stops = |it: &ActiveFault| matches!(&it.action, Action::Kill(all) | Action::Stop(all) if all.contains(index));
            self.members[*index].container.is_running() && !self.active.values().any(stops)
        };
        let responds = |index: &usize| {
            is_running(index) && !self.members[*index].origin.is_down.load(Ordering::Relaxed)
        };
        Ok(match action {
            Action::Kill(all) | Action::Stop(all) => {
                all.retain(is_running);
                vec![Undo::Start(ids(all))]
            }
            Action::Pause(all) => {
                all.retain(responds);
                vec![Undo::Unpause(ids(all))]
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
                vec![Undo::EndMaintenance(ids(all))]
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
                datacenters.iter().cloned().map(Undo::ReturnLookups).collect()
            }
        })
    }

    /// Undoes a fault that is no longer in the list of active ones.
    pub(super) async fn revert(&mut self, fault: &ActiveFault) -> Result<(), String> {
        for entry in &fault.entries {
            self.undo(entry).await?;
        }
        match fault.action {
            Action::Impair(_) => self.set_routes().await?,
            _ => drop(self.refresh().await.map_err(|error| error.to_string())?),
        }
        self.mark_silenced();
        Ok(())
    }

    pub(super) async fn undo(&self, entry: &JournalEntry) -> Result<(), String> {
        entry.undo.restore_containers(&self.project).await.map_err(|error| error.to_string())?;
        let deadline = Instant::now() + AGENT_TIMEOUT;
        while let Err(reason) = self.restore_agents(&entry.undo).await {
            if Instant::now() >= deadline {
                return Err(reason);
            }
            sleep(RETRY_INTERVAL).await;
        }
        entry.remove().await.map_err(|error| error.to_string())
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

    /// Tells the probes and the observers which containers the faults have taken.
    fn mark_silenced(&self) {
        let silenced: BTreeSet<usize> =
            self.active.values().flat_map(|it| it.action.silences()).collect();
        for (index, member) in self.members.iter().enumerate() {
            member.origin.is_down.store(silenced.contains(&index), Ordering::Relaxed);
        }
    }

    fn impairments(&self) -> Vec<&Impairment> {
        let actions = self.active.values().map(|fault| &fault.action);
        actions
            .filter_map(
                |it| if let Action::Impair(impairment) = it { Some(impairment) } else { None },
            )
            .collect()
    }

    /// Gives all companions the routes of the active faults, at the same time.
    pub(super) async fn set_routes(&self) -> Result<(), String> {
        let impairments = self.impairments();
        let running = self.members.iter().enumerate().filter(|(_, it)| it.container.is_running());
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

    /// Returns why a fault was no longer in place at the last inspection.
    pub(super) fn check_faults(&self) -> Result<(), String> {
        for ActiveFault { what, action, .. } in self.active.values() {
            for Member { name, container, .. } in
                action.silences().map(|index| &self.members[index])
            {
                if container.is_running() && !container.state.paused {
                    return Err(format!("{name} runs again during {what}"));
                }
            }
        }
        for member in self.members.iter().filter(|member| member.container.is_running()) {
            if member.origin.companion.load().as_ref().is_some_and(|it| it.has_exited()) {
                return Err(format!("the companion of {} has exited", member.name));
            }
        }
        Ok(())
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
            let deadline = Instant::now() + AGENT_TIMEOUT;
            while !leaders.contains_key(dc) {
                match self.leader(dc).await {
                    Some(name) => drop(leaders.insert(dc.clone(), name)),
                    None if Instant::now() >= deadline => {
                        return Err(format!("{dc} has no leader"));
                    }
                    None => sleep(RETRY_INTERVAL).await,
                }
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
