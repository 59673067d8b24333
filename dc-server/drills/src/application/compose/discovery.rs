//! Finds out what runs in a project, and in which datacenter.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use time::OffsetDateTime;
use tokio::time::{Instant, sleep};
use topology::Datacenter;

use super::{
    attach,
    container::{self, Container},
    members::{self, DATACENTER_LABEL, Member},
};
use crate::application::{
    ApplicationError,
    agent::AgentError,
    companion::{connection::CompanionRole, image::CompanionImage},
    target::ApplicationLayout,
};

/// How long an application may need after the start of its last container.
pub(super) const START_TIME: Duration = Duration::from_secs(60);

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct DiscoveredProject {
    pub(super) members: Vec<Member>,
    stopped: Vec<String>,
    /// Agents that have a label, but cannot be asked.
    notes: Vec<String>,
    started_by: Instant,
}

/// Only reads. `started_by` is extended if containers have just started.
pub(super) async fn discover(
    project: &str,
    image: &CompanionImage,
    token: Option<&str>,
    started_by: Instant,
) -> Result<DiscoveredProject, ApplicationError> {
    let containers = container::of_project(project).await?;
    let last_start = containers.iter().filter_map(Container::started_at).max();
    let age = last_start.map(|at| (OffsetDateTime::now_utc() - at).try_into().unwrap_or_default());
    let started_by =
        started_by.max(Instant::now() + START_TIME.saturating_sub(age.unwrap_or(START_TIME)));
    let is_active = |it: &Member| it.container.is_running() && !it.container.state.paused;
    let (mut members, stopped): (Vec<_>, Vec<_>) =
        Member::from_containers(containers)?.into_iter().partition(is_active);
    if members.is_empty() {
        let text =
            format!("no container of the project {project} is running: run docker-compose up -d");
        return Err(ApplicationError::Project(text));
    }
    let processes = try_join_all(members.iter().map(|it| it.container.causeway_process())).await?;
    for (member, process) in members.iter_mut().zip(processes) {
        member.process = process;
    }
    let answers = join_all(members.iter().map(async |member| {
        if !member.has_agent_process() {
            return Ok(None);
        }
        attach(member, image, CompanionRole::Requests(member.id())).await?;
        let owner = members.iter().find(|owner| owner.id() == member.network()).unwrap_or(member);
        loop {
            match member.identify(owner.container.addresses().collect(), token).await {
                Err(AgentError::Other(_)) if Instant::now() < started_by => {
                    sleep(RETRY_INTERVAL).await
                }
                answer => return answer.map(Some),
            }
        }
    }));
    let answers = answers.await;
    let mut notes = Vec::new();
    for (member, answer) in members.iter_mut().zip(answers) {
        match answer {
            Ok(agent) => member.agent = agent,
            Err(reason) if member.place.is_some() => {
                notes.push(format!("The agent {} is not observed: {reason}", member.name));
            }
            Err(error @ AgentError::Denied(_)) => {
                return Err(ApplicationError::Agent {
                    agent: member.name.clone(),
                    reason: error.to_string(),
                });
            }
            Err(reason) => {
                let reason = format!(
                    "{reason}. If its HTTP API has another port, set CONSUL_HTTP_ADDR in its container. \
                     With the label {DATACENTER_LABEL}, the drill runs without asking it"
                );
                return Err(ApplicationError::Agent { agent: member.name.clone(), reason });
            }
        }
    }
    members::place_agents(&mut members);
    members::check_shared_networks(&members)?;
    let stopped = stopped.into_iter().map(|member| member.name).collect();
    Ok(DiscoveredProject { members, stopped, notes, started_by })
}

impl DiscoveredProject {
    pub(super) fn layout(&self, project: &str) -> ApplicationLayout {
        let inventory = members::inventory(&self.members);
        let names_in = |place: Option<&Datacenter>| {
            let there = self.members.iter().filter(|member| member.place.as_ref() == place);
            let names = there.map(|member| match &member.agent {
                Some(_) => format!("{} (agent)", member.name),
                None => member.name.clone(),
            });
            Vec::from_iter(names).join(", ")
        };
        let placed = inventory.keys().map(|dc| (dc.as_str(), names_in(Some(dc))));
        let others = [
            ("without a datacenter, left alone", names_in(None)),
            ("not running, left alone", self.stopped.join(", ")),
        ];
        let rows = placed.chain(others).filter(|(_, names)| !names.is_empty());
        let overview = rows.map(|(place, names)| format!("{place}: {names}"));
        let count = self.members.iter().filter(|member| member.place.is_some()).count();
        let datacenters = Vec::from_iter(inventory.keys().map(Datacenter::as_str)).join(", ");
        ApplicationLayout {
            name: project.to_owned(),
            description: format!(
                "The Compose project {project}, with {count} containers in {datacenters}."
            ),
            overview: overview.chain(self.notes.clone()).collect(),
            datacenters: inventory.keys().cloned().collect(),
            agents: self.members.iter().filter_map(|member| member.agent.clone()).collect(),
            members: Some(inventory),
            notes: self.notes.clone(),
            started_by: self.started_by,
        }
    }
}
