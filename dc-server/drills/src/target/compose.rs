//! Injects faults into the running Compose projects of the user, with the command `docker`.
//!
//! ```text
//!   container, discovery, members    what runs where
//!   warnings                         what real datacenters would not share, and misspelled labels
//!   actions                          what a fault means for these containers
//!   journal, lock                    how to undo it, also after a crash
//!   injection, startup               doing and undoing it
//!   inspection                       checking that it stays in place, and counting its packets
//!   health                           whether a container is healthy again
//! ```
//!
//! The containers of the projects are only stopped, paused and started, and never removed or created.

mod actions;
mod container;
mod discovery;
mod health;
mod injection;
mod inspection;
mod journal;
mod lock;
mod members;
#[cfg(test)]
pub(crate) mod sample;
mod startup;
mod warnings;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use tokio::time::Instant;

use self::{
    actions::Action,
    health::PassedChecks,
    injection::ActiveFault,
    inspection::attach_companions,
    journal::JournalEntry,
    lock::LockedProjects,
    members::{CompanionNeed, Member},
};
use super::{
    ClearedFault, FaultTarget, TargetEvent,
    agent::Agent,
    application::{ApplicationLayout, ApplicationTarget, Obstacle},
    companion::{connection::CompanionConnection, image::CompanionImage},
    origin::{Origin, Place},
};
use crate::{
    drill::{DrillError, blast_radius::FederationInventory, script::DrillFault},
    processes::{containers::DATACENTER_LABEL, progress::ProgressReporter},
};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

pub struct ComposeConfig<'a> {
    /// Compose files or their directories.
    pub files: Vec<&'a Path>,
    /// If there are any, each file must have one of them.
    pub projects: Vec<&'a str>,
    /// This program.
    pub executable: &'a Path,
    pub token: Option<String>,
    /// Whether the projects are only looked at.
    pub is_dry_run: bool,
    pub progress: &'a dyn ProgressReporter,
}

impl ComposeConfig<'_> {
    /// Returns the names of all projects, sorted. There is at least one.
    async fn find_projects(&self) -> Result<Vec<String>, DrillError> {
        let mut all = BTreeSet::from_iter(self.projects.iter().map(|name| (*name).to_owned()));
        for file in &self.files {
            match container::find_projects(file).await?.as_slice() {
                found if found.iter().any(|name| self.projects.contains(&name.as_str())) => {}
                [only] if self.projects.is_empty() => _ = all.insert(only.clone()),
                found => {
                    return Err(DrillError::Project(format!(
                        "{}: choose among its projects with -project, which can be repeated: {}",
                        file.display(),
                        found.join(", ")
                    )));
                }
            }
        }
        if all.is_empty() {
            return Err(DrillError::Project("-compose or -project needs a value".to_owned()));
        }
        Ok(all.into_iter().collect())
    }
}

/// Returns the flags that select these projects.
fn project_flags(projects: &[String]) -> String {
    Vec::from_iter(projects.iter().map(|name| format!("-project={name}"))).join(" ")
}

#[derive(Debug)]
pub struct ComposeTarget {
    projects: Vec<String>,
    image: CompanionImage,
    token: Option<String>,
    locks: Vec<CompanionConnection>,
    members: Vec<Member>,
    layout: ApplicationLayout,
    active: BTreeMap<usize, ActiveFault>,
    /// What the containers have done since the last call of `inspect`.
    events: Vec<TargetEvent>,
    /// Since the end of the last fault.
    passed_checks: PassedChecks,
}

impl ComposeTarget {
    /// Locks the projects, clears the faults of a crashed drill, and finds the datacenters.
    pub async fn open(config: &ComposeConfig<'_>) -> Result<Self, DrillError> {
        let projects = config.find_projects().await?;
        for project in &projects {
            if container::of_project(project).await?.is_empty() {
                let text = format!(
                    "Docker has no container of the project {project:?}: run docker-compose up -d"
                );
                return Err(DrillError::Project(text));
            }
        }
        let locked = LockedProjects::open(projects, config).await?;
        locked.not_returned.iter().for_each(|line| config.progress.step(line));
        Self::discover(locked, config).await
    }

    /// Only clears the faults of a crashed drill. Returns whether there were any.
    pub async fn clear_leftovers(config: &ComposeConfig<'_>) -> Result<bool, DrillError> {
        let locked = LockedProjects::open(config.find_projects().await?, config).await?;
        let had_faults = locked.had_faults;
        let not_returned = locked.not_returned.join("\n");
        if locked.entries.is_empty() {
            join_all(locked.locks.iter().map(CompanionConnection::stop)).await;
        } else {
            Self::discover(locked, config).await?.close().await;
        }
        if not_returned.is_empty() {
            Ok(had_faults)
        } else {
            Err(DrillError::Project(not_returned))
        }
    }

    /// Finds the members, and lets their agents undo the remaining entries.
    async fn discover(
        locked: LockedProjects,
        config: &ComposeConfig<'_>,
    ) -> Result<Self, DrillError> {
        let LockedProjects { projects, image, locks, entries, had_faults, .. } = locked;
        let remains = |entry: &JournalEntry, reason: String| DrillError::Clear {
            fault: format!("\"{}\" of an earlier drill", entry.fault),
            reason,
        };
        let started_by =
            Instant::now() + if had_faults { discovery::START_TIME } else { Duration::ZERO };
        let found =
            discovery::discover(&projects, &image, config.token.as_deref(), started_by).await;
        let found = match (found, entries.first()) {
            (Err(error), Some(entry)) => return Err(remains(entry, error.to_string())),
            (found, _) => found?,
        };

        let target = Self {
            layout: found.layout(&projects),
            projects,
            image,
            token: config.token.clone(),
            locks,
            members: found.members,
            active: BTreeMap::new(),
            events: Vec::new(),
            passed_checks: PassedChecks::default(),
        };
        let report = |line: &str| config.progress.step(line);
        for entry in entries {
            target.undo(&entry, &report).await.map_err(|reason| remains(&entry, reason))?;
            report(&entry.cleared_message());
        }
        Ok(target)
    }

    /// Fails if no fault could do anything.
    pub fn require_datacenters(&self) -> Result<(), DrillError> {
        if !self.layout.datacenters.is_empty() {
            return Ok(());
        }
        Err(DrillError::Project(format!(
            "no container of {} has a datacenter: give your services the label {DATACENTER_LABEL}, \
             and apply it with docker-compose up -d",
            self.layout.name
        )))
    }

    /// Removes the companions and the locks.
    pub async fn close(self) {
        let companions = self.members.iter().filter_map(|it| it.origin.companion.swap(None));
        join_all(companions.map(async |companion| companion.stop().await)).await;
        join_all(self.locks.iter().map(CompanionConnection::stop)).await;
    }

    /// Returns the index of the member that is an origin.
    fn index_of(&self, origin: &Origin) -> Option<usize> {
        let Origin::Container(container) = origin else { return None };
        self.members.iter().position(|member| Arc::ptr_eq(container, &member.origin))
    }
}

impl ApplicationTarget for ComposeTarget {
    fn layout(&self) -> &ApplicationLayout {
        &self.layout
    }

    fn describe(&self, fault: &DrillFault) -> Result<String, Obstacle> {
        let text = Action::of(fault, &self.members, &BTreeMap::new())?.describe(&self.members);
        let inventory = members::inventory(&self.members);
        let has_choice = |dc| inventory.get(dc).is_some_and(|names| names.servers.len() > 1);
        let depends_on_leader =
            fault.selectors().any(|it| it.selection.depends_on_leader() && has_choice(&it.dc));
        Ok(if depends_on_leader {
            format!("{text}, or other servers, depending on the leader")
        } else {
            text
        })
    }

    fn place(&self, from: &str) -> Result<Place, String> {
        members::find(&self.members, from).map(Member::to_place)
    }

    fn stand_ins(&self, place: &Place) -> Vec<Place> {
        let Some(index) = self.index_of(&place.origin) else { return Vec::new() };
        let stand_ins = members::stand_ins(&self.members, &self.members[index]);
        stand_ins.into_iter().map(Member::to_place).collect()
    }

    async fn prepare(
        &mut self,
        faults: &[&DrillFault],
        origins: &[&Origin],
    ) -> Result<(), DrillError> {
        self.refresh().await?;
        self.events.clear();
        // An earlier drill of the same command may just have restarted containers.
        self.layout.started_by =
            self.layout.started_by.max(discovery::start_deadline(&self.members));

        for fault in faults {
            let Ok(Action::Impair(impairment)) = Action::of(fault, &self.members, &BTreeMap::new())
            else {
                continue;
            };
            // Any server may be the leader by then.
            let may_send = |member: &Member| {
                let mut selectors = fault.selectors().filter(|it| it.selection.depends_on_leader());
                selectors.any(|selector| member.place.as_ref() == Some(&selector.dc))
            };
            let possible = (0..self.members.len()).filter(|index| may_send(&self.members[*index]));
            for index in Vec::from_iter(impairment.senders().chain(possible)) {
                self.members[index].require(CompanionNeed::Links);
            }
        }
        for origin in origins {
            if let Some(index) = self.index_of(origin) {
                self.members[index].require(CompanionNeed::Requests);
            }
        }
        attach_companions(&mut self.members, &self.image).await.map_err(DrillError::Project)?;
        Ok(())
    }

    fn container_ids(&self) -> Vec<String> {
        self.members.iter().map(|member| member.id().to_owned()).collect()
    }

    fn finished_jobs(&self) -> Vec<String> {
        let all = self.members.iter().enumerate();
        let finished = all.filter(|(_, it)| it.must_recover() && it.has_finished());
        finished.map(|(index, _)| members::title(&self.members, index)).collect()
    }
}

impl FaultTarget for ComposeTarget {
    fn agents(&self) -> &[Agent] {
        &self.layout.agents
    }

    fn members(&self) -> Option<&FederationInventory> {
        self.layout.members.as_ref()
    }

    async fn locate(&mut self) -> Result<(), DrillError> {
        self.refresh().await?;
        let deadline = discovery::start_deadline(&self.members);
        discovery::find_agents(&mut self.members, &self.image, self.token.as_deref(), deadline)
            .await?;
        self.layout.members = Some(members::inventory(&self.members));

        // A check that Docker has not run yet must also pass after the fault, if it passes now.
        if self.active.is_empty() {
            let unknown = self.members.iter().filter(|it| it.place.is_some() && !it.was_healthy);
            self.passed_checks.check(unknown.map(|member| &member.container)).await;
            for Member { container, was_healthy, .. } in &mut self.members {
                *was_healthy |= self.passed_checks.has_passed(container);
            }
        }
        Ok(())
    }

    async fn inject(
        &mut self,
        number: usize,
        fault: &DrillFault,
    ) -> Result<BTreeSet<String>, DrillError> {
        let result = self.apply(number, fault).await;
        result.map_err(|reason| DrillError::Inject { fault: fault.to_string(), reason })
    }

    async fn clear(
        &mut self,
        number: usize,
        report: &dyn Fn(&str),
    ) -> Result<ClearedFault, DrillError> {
        self.count_packets().await;
        self.passed_checks = PassedChecks::default();
        let Some(active) = self.active.remove(&number) else { return Ok(ClearedFault::default()) };
        let evidence = Some(self.evidence(&active));
        let overhead = self.revert(&active, report).await.map_err(|reason| DrillError::Clear {
            fault: active.fault.to_string(),
            reason: format!(
                "{reason}. Try again with causeway drill clear {}",
                project_flags(&self.projects)
            ),
        })?;
        Ok(ClearedFault { evidence, overhead })
    }

    async fn inspect(&mut self) -> Result<Vec<TargetEvent>, DrillError> {
        self.refresh().await?;
        // An agent without a label that has just started may belong to the datacenter of a fault.
        let is_unplaced =
            |member: &Member| member.has_run && !member.is_examined && member.place.is_none();
        if self.members.iter().any(|member| member.container.is_active() && is_unplaced(member)) {
            self.locate().await?;
        }
        self.check_faults().map_err(DrillError::FaultEnded)?;

        if self.active.is_empty() {
            let expected = self.members.iter().filter(|it| it.must_recover() && it.was_healthy);
            self.passed_checks.check(expected.map(|member| &member.container)).await;
        }
        Ok(std::mem::take(&mut self.events))
    }

    fn not_recovered(&self) -> Vec<String> {
        let expected = self.members.iter().enumerate().filter(|(_, it)| it.must_recover());
        let problems = expected.filter_map(|(index, member)| {
            let container = &member.container;
            let state = match self.passed_checks.problem(container) {
                _ if member.has_finished() => return None,
                _ if !container.is_running() => "not running",
                Some(health) if member.was_healthy => health,
                Some(_) | None => return None,
            };
            Some(format!("{} is {state}", members::title(&self.members, index)))
        });
        problems.collect()
    }

    async fn not_returned(&self) -> Vec<String> {
        let expected = self.members.iter().filter(|member| member.must_recover());
        startup::not_returned(&self.projects, &Vec::from_iter(expected.map(Member::id))).await
    }
}
