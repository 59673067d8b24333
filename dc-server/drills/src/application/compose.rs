//! Injects faults into a running Compose project of the user, with nothing but the command `docker`.
//!
//! ```text
//!   container, discovery, members    what runs where
//!   actions                          what a fault means for these containers
//!   journal, lock                    how to undo it, also after a crash
//!   injection                        doing and undoing it
//! ```
//!
//! The containers of the project are only stopped, paused and started, and never removed or created.

mod actions;
mod container;
mod discovery;
mod injection;
mod journal;
mod lock;
mod members;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::{join_all, try_join_all};
use tokio::time::Instant;

use self::{
    actions::Action,
    injection::ActiveFault,
    journal::JournalEntry,
    lock::LockedProject,
    members::{DATACENTER_LABEL, Member},
};
use super::{
    ApplicationError,
    companion::{
        connection::{CompanionConnection, CompanionRole},
        image::CompanionImage,
    },
    origin::Origin,
    prober::PlacedProbe,
    target::{ApplicationLayout, FaultTarget, TargetEvent},
};
use crate::{drill::script::DrillFault, processes::progress::ProgressReporter};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

pub struct ComposeConfig<'a> {
    /// The Compose file or its directory; `None`: only the name selects the project.
    pub file: Option<&'a Path>,
    pub project: Option<&'a str>,
    /// This program.
    pub executable: &'a Path,
    pub token: Option<String>,
    /// Whether the project is only looked at.
    pub is_dry_run: bool,
    pub progress: &'a dyn ProgressReporter,
}

impl ComposeConfig<'_> {
    async fn project(&self) -> Result<String, ApplicationError> {
        match self.file {
            Some(file) => container::find_project(file, self.project).await,
            None => Ok(self.project.unwrap_or_default().to_owned()),
        }
    }
}

#[derive(Debug)]
pub struct ComposeTarget {
    project: String,
    image: CompanionImage,
    lock: Option<CompanionConnection>,
    members: Vec<Member>,
    layout: ApplicationLayout,
    active: BTreeMap<usize, ActiveFault>,
}

impl ComposeTarget {
    /// Locks the project, clears the faults of a crashed drill, and finds the datacenters.
    pub async fn open(config: &ComposeConfig<'_>) -> Result<Self, ApplicationError> {
        let project = config.project().await?;
        if container::of_project(&project).await?.is_empty() {
            let text = format!(
                "Docker has no container of the project {project:?}: run docker-compose up -d"
            );
            return Err(ApplicationError::Project(text));
        }
        let locked = LockedProject::open(project, config).await?;
        Self::discover(locked, config).await
    }

    /// Only clears the faults of a crashed drill. Returns whether there were any.
    pub async fn clear_leftovers(config: &ComposeConfig<'_>) -> Result<bool, ApplicationError> {
        let locked = LockedProject::open(config.project().await?, config).await?;
        let had_faults = locked.had_faults;
        if !locked.entries.is_empty() {
            Self::discover(locked, config).await?.close().await;
        } else if let Some(lock) = locked.lock {
            lock.stop().await;
        }
        Ok(had_faults)
    }

    /// Finds the members, and lets their agents undo the remaining entries.
    async fn discover(
        locked: LockedProject,
        config: &ComposeConfig<'_>,
    ) -> Result<Self, ApplicationError> {
        let LockedProject { project, image, lock, entries, had_faults } = locked;
        let remains = |entry: &JournalEntry, reason: String| ApplicationError::Clear {
            fault: format!("\"{}\" of an earlier drill", entry.fault),
            reason,
        };
        let started_by =
            Instant::now() + if had_faults { discovery::START_TIME } else { Duration::ZERO };
        let found =
            discovery::discover(&project, &image, config.token.as_deref(), started_by).await;
        let found = match (found, entries.first()) {
            (Err(error), Some(entry)) => return Err(remains(entry, error.to_string())),
            (found, _) => found?,
        };
        let layout = found.layout(&project);
        let target =
            Self { project, image, lock, members: found.members, layout, active: BTreeMap::new() };
        for entry in entries {
            target.undo(&entry).await.map_err(|reason| remains(&entry, reason))?;
            config.progress.step(&entry.cleared_message());
        }
        Ok(target)
    }

    /// Fails if no fault could do anything.
    pub fn require_datacenters(&self) -> Result<(), ApplicationError> {
        if !self.layout.datacenters.is_empty() {
            return Ok(());
        }
        Err(ApplicationError::Project(format!(
            "no container of {} has a datacenter: give your services the label {DATACENTER_LABEL}, \
             and apply it with docker-compose up -d",
            self.project
        )))
    }

    /// Removes the companions and the lock.
    pub async fn close(self) {
        let companions = self.members.iter().filter_map(|it| it.origin.companion.swap(None));
        join_all(companions.map(async |companion| companion.stop().await)).await;
        if let Some(lock) = self.lock {
            lock.stop().await;
        }
    }

    /// Reads the state of the containers. A restarted one gets a new companion, and all get their routes.
    async fn refresh(&mut self) -> Result<Vec<TargetEvent>, ApplicationError> {
        let ids = Vec::from_iter(self.members.iter().map(|member| member.id().to_owned()));
        let mut events = Vec::new();
        let mut restarted = Vec::new();
        for (index, now) in container::inspect(&ids).await?.into_iter().enumerate() {
            let member = &mut self.members[index];
            let before = std::mem::replace(&mut member.container, now);
            let now = &member.container;
            member.was_healthy |= now.health() == Some("healthy");
            let what = if now.is_running() && now.state.started_at != before.state.started_at {
                restarted.push(index);
                "restarted".to_owned()
            } else if before.is_running() && !now.is_running() {
                format!("exited with code {}", now.state.exit_code)
            } else {
                continue;
            };
            if !member.origin.is_down.load(Ordering::Relaxed) {
                events.push(TargetEvent { who: member.name.clone(), what });
            }
        }
        let attached = restarted.iter().map(|index| &self.members[*index]).map(async |member| {
            let Some(old) = member.origin.companion.load_full() else { return Ok(()) };
            let role = if old.can_impair {
                member.link_role()
            } else {
                CompanionRole::Requests(member.id())
            };
            attach(member, &self.image, role).await.map_err(|reason| (member, reason))
        });
        for (member, reason) in join_all(attached).await.into_iter().filter_map(Result::err) {
            // A container that has exited again gets its companion after the next start.
            let now = container::inspect(&[member.id().to_owned()]).await?;
            let is_same = |it: &container::Container| {
                it.state.started_at == member.container.state.started_at
            };
            if now.iter().any(|it| it.is_running() && is_same(it)) {
                return Err(ApplicationError::FaultEnded(reason));
            }
        }
        if !restarted.is_empty() {
            self.set_routes().await.map_err(ApplicationError::FaultEnded)?;
        }
        Ok(events)
    }
}

impl FaultTarget for ComposeTarget {
    fn layout(&self) -> &ApplicationLayout {
        &self.layout
    }

    fn describe(&self, fault: &DrillFault) -> Result<String, String> {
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

    /// A datacenter stands for its first container, preferably one without an agent.
    fn origin(&self, from: &str) -> Result<Origin, String> {
        let is_named =
            |it: &&Member| it.name == from || it.container.service() == from || it.label() == from;
        let is_there = |it: &&Member| it.place.as_ref().is_some_and(|place| place.as_str() == from);
        let first = self.members.iter().filter(is_there).min_by_key(|it| it.process.is_some());
        let member = first.or_else(|| self.members.iter().find(is_named)).ok_or_else(|| {
            let all = members::names(&self.members, &Vec::from_iter(0..self.members.len()));
            format!("{from:?} is neither a datacenter nor one of the running containers {all}")
        })?;
        Ok(Origin::Container(member.origin.clone()))
    }

    async fn prepare(
        &mut self,
        faults: &[&DrillFault],
        probes: &[PlacedProbe],
    ) -> Result<(), ApplicationError> {
        self.refresh().await?;
        let mut senders: BTreeMap<usize, &DrillFault> = BTreeMap::new();
        for fault in faults {
            let Ok(Action::Impair(impairment)) = Action::of(fault, &self.members, &BTreeMap::new())
            else {
                continue;
            };
            senders.extend(impairment.senders().map(|index| (index, *fault)));
            // Any server may be the leader by then.
            for selector in fault.selectors().filter(|it| it.selection.depends_on_leader()) {
                let is_there = |it: &usize| self.members[*it].place.as_ref() == Some(&selector.dc);
                senders
                    .extend((0..self.members.len()).filter(is_there).map(|index| (index, *fault)));
            }
        }
        let prepared = self.members.iter().enumerate().map(async |(index, member)| {
            let companion = member.origin.companion.load_full();
            let is_origin = |placed: &&PlacedProbe| {
                matches!(&placed.origin, Origin::Container(it) if Arc::ptr_eq(it, &member.origin))
            };
            let probe = probes.iter().filter(is_origin).find(|it| it.probe.uses_network());
            match (senders.get(&index), probe) {
                (Some(fault), _) if !companion.as_ref().is_some_and(|it| it.can_impair) => {
                    let attached = attach(member, &self.image, member.link_role()).await;
                    attached.map_err(|reason| ApplicationError::Inject {
                        fault: fault.to_string(),
                        reason: format!("{reason}. Faults in links need /dev/net/tun, NET_ADMIN and NET_RAW from Docker"),
                    })
                }
                (_, Some(placed)) if companion.is_none() => {
                    let attached = attach(member, &self.image, CompanionRole::Requests(member.id())).await;
                    attached.map_err(|reason| ApplicationError::Probe { probe: placed.probe.name.clone(), reason })
                }
                _ => Ok(()),
            }
        });
        try_join_all(prepared).await.map(drop)
    }

    async fn inject(
        &mut self,
        number: usize,
        fault: &DrillFault,
    ) -> Result<BTreeSet<String>, ApplicationError> {
        let result = self.apply(number, fault).await;
        result.map_err(|reason| ApplicationError::Inject { fault: fault.to_string(), reason })
    }

    async fn clear(&mut self, number: usize) -> Result<(), ApplicationError> {
        let Some(fault) = self.active.remove(&number) else { return Ok(()) };
        self.revert(&fault).await.map_err(|reason| ApplicationError::Clear {
            fault: fault.what,
            reason: format!(
                "{reason}. Try again with causeway drill clear -project={}",
                self.project
            ),
        })
    }

    async fn inspect(&mut self) -> Result<Vec<TargetEvent>, ApplicationError> {
        let events = self.refresh().await?;
        self.check_faults().map_err(ApplicationError::FaultEnded)?;
        Ok(events)
    }

    fn not_recovered(&self) -> Vec<String> {
        let problems =
            self.members.iter().filter(|it| it.place.is_some() && it.should_run).filter_map(
                |member| {
                    let Member { name, container, was_healthy, .. } = member;
                    match container.health() {
                        _ if !container.is_running() => Some(format!("{name} is not running")),
                        Some(health) if *was_healthy && health != "healthy" => {
                            Some(format!("{name} is {health}"))
                        }
                        Some(_) | None => None,
                    }
                },
            );
        problems.collect()
    }
}

/// Gives a member a new companion.
async fn attach(
    member: &Member,
    image: &CompanionImage,
    role: CompanionRole<'_>,
) -> Result<(), String> {
    let error = |reason: String| format!("cannot start a companion for {}: {reason}", member.name);
    let companion =
        CompanionConnection::start(image, role).await.map_err(|it| error(it.to_string()))?;
    if companion.can_impair {
        companion.impair(Vec::new()).await.map_err(error)?;
    }
    member.origin.companion.store(Some(Arc::new(companion)));
    Ok(())
}
