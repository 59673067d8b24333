//! Finds out what runs in the projects, and in which datacenter.

use std::time::Duration;

use futures::{StreamExt, future::join_all, stream};
use time::OffsetDateTime;
use tokio::time::{Instant, sleep};
use topology::Datacenter;

use super::{
    container::{self, Container},
    inspection::attach_companions,
    members::{self, CompanionNeed, Member},
    warnings,
};
use crate::{
    drill::DrillError,
    processes::containers::{CONCURRENT_COMMANDS_MAX, DATACENTER_LABEL},
    target::{agent::AgentError, application::ApplicationLayout, companion::image::CompanionImage},
};

/// How long an application may need after the start of its last container.
pub(super) const START_TIME: Duration = Duration::from_secs(60);

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct DiscoveredProject {
    pub(super) members: Vec<Member>,
    /// Agents that have a label, but cannot be asked.
    pub(super) notes: Vec<String>,
    pub(super) started_by: Instant,
}

/// Only reads. `started_by` is extended if containers have just started.
pub(super) async fn discover(
    projects: &[String],
    image: &CompanionImage,
    token: Option<&str>,
    started_by: Instant,
) -> Result<DiscoveredProject, DrillError> {
    let mut members = Member::from_containers(container::of_projects(projects).await?)?;
    let is_stopped = |project: &&String| {
        !members.iter().any(|it| it.has_run && it.container.project() == *project)
    };
    if let Some(project) = projects.iter().find(is_stopped) {
        let text =
            format!("no container of the project {project} is running: run docker-compose up -d");
        return Err(DrillError::Project(text));
    }

    let started_by = started_by.max(start_deadline(&members));
    let notes = find_agents(&mut members, image, token, started_by).await?;
    Ok(DiscoveredProject { members, notes, started_by })
}

/// Returns until when the containers may still be starting.
pub(super) fn start_deadline(members: &[Member]) -> Instant {
    let last_start =
        members.iter().map(|member| &member.container).filter_map(Container::started_at).max();
    let age = last_start.map(|at| (OffsetDateTime::now_utc() - at).try_into().unwrap_or_default());
    Instant::now() + START_TIME.saturating_sub(age.unwrap_or(START_TIME))
}

/// Looks for agents in the running containers that are new or have no datacenter, and asks the agents for theirs. Returns
/// notes about labelled agents that cannot be asked.
pub(super) async fn find_agents(
    members: &mut [Member],
    image: &CompanionImage,
    token: Option<&str>,
    deadline: Instant,
) -> Result<Vec<String>, DrillError> {
    // An entry point may start its agent late, so one look at a container without a datacenter is not enough.
    let may_have_new_agent =
        |it: &Member| it.container.is_active() && (!it.is_examined || it.place.is_none());
    let candidates =
        Vec::from_iter((0..members.len()).filter(|index| may_have_new_agent(&members[*index])));
    let processes =
        stream::iter(&candidates).map(|index| members[*index].container.causeway_process());
    let processes: Vec<_> = processes.buffered(CONCURRENT_COMMANDS_MAX).collect().await;
    for (index, process) in candidates.iter().zip(processes) {
        let member = &mut members[*index];
        (member.process, member.is_examined) = (process, true);
        if member.has_agent_process() {
            member.require(CompanionNeed::Requests);
        }
    }
    attach_companions(members, image).await.map_err(DrillError::Project)?;

    let agents =
        Vec::from_iter(candidates.into_iter().filter(|index| members[*index].has_agent_process()));
    let answers = join_all(agents.iter().map(async |index| {
        let member = &members[*index];
        let owner = members.iter().find(|owner| owner.id() == member.network()).unwrap_or(member);
        loop {
            match member.identify(owner.container.addresses().collect(), token).await {
                Err(AgentError::Other(_)) if Instant::now() < deadline => {
                    sleep(RETRY_INTERVAL).await
                }
                answer => return answer,
            }
        }
    }));
    let answers = answers.await;

    let mut notes = Vec::new();
    for (index, answer) in agents.into_iter().zip(answers) {
        let member = &mut members[index];
        match answer {
            Ok(agent) => member.agent = Some(agent),
            Err(reason) if member.place.is_some() => {
                notes.push(format!("The agent {} is not observed: {reason}", member.name));
            }
            Err(error) => return Err(unplaced_agent(member, &error)),
        }
    }
    members::place_agents(members);
    members::check_shared_networks(members)?;
    Ok(notes)
}

fn unplaced_agent(member: &Member, error: &AgentError) -> DrillError {
    let reason = match error {
        AgentError::Denied(_) => error.to_string(),
        AgentError::Other(_) => format!(
            "{error}. If its HTTP API has another port, set CONSUL_HTTP_ADDR in its container. \
             With the label {DATACENTER_LABEL}, the drill runs without asking it"
        ),
    };
    DrillError::Agent { agent: member.name.clone(), reason }
}

impl DiscoveredProject {
    pub(super) fn layout(&self, projects: &[String]) -> ApplicationLayout {
        let inventory = members::inventory(&self.members);
        let (running, stopped): (Vec<_>, Vec<_>) =
            (0..self.members.len()).partition(|index| self.members[*index].has_run);
        let running = || running.iter().map(|index| &self.members[*index]);
        let names_in = |place: Option<&Datacenter>| {
            let there = running().filter(|member| member.place.as_ref() == place);
            let names = there.map(|member| match &member.agent {
                Some(_) => format!("{} (agent)", member.name),
                None => member.name.clone(),
            });
            Vec::from_iter(names).join(", ")
        };
        let placed = inventory.keys().map(|dc| (dc.as_str(), names_in(Some(dc))));
        let others = [
            ("without a datacenter, left alone", names_in(None)),
            ("not running, left alone", members::names(&self.members, &stopped)),
        ];
        let rows = placed.chain(others).filter(|(_, names)| !names.is_empty());
        let overview = rows.map(|(place, names)| format!("{place}: {names}"));
        let count = running().filter(|member| member.place.is_some()).count();
        let datacenters = Vec::from_iter(inventory.keys().map(Datacenter::as_str)).join(", ");
        let noun = if projects.len() == 1 { "project" } else { "projects" };
        let name = projects.join(", ");
        let published = running().flat_map(|member| {
            let ports = member.container.published_ports();
            ports.filter_map(|port| Some((port, (member.name.clone(), member.place.clone()?))))
        });
        let notes = [self.notes.clone(), warnings::doubtful_labels(&self.members)].concat();
        ApplicationLayout {
            description: format!(
                "The Compose {noun} {name}, with {count} containers in {datacenters}."
            ),
            name,
            overview: overview.chain(notes.clone()).collect(),
            datacenters: inventory.keys().cloned().collect(),
            agents: self.members.iter().filter_map(|member| member.agent.clone()).collect(),
            members: Some(inventory),
            notes,
            warnings: warnings::shared_resources(&self.members),
            published: published.collect(),
            down_addresses: Default::default(),
            started_by: self.started_by,
        }
    }
}
