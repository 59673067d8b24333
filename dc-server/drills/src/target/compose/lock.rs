//! Takes projects over: one drill at a time, and without the faults that a crashed one has left in their containers.

use std::time::Duration;

use super::{
    ComposeConfig, RETRY_INTERVAL,
    journal::{JournalEntry, Undo},
    project_flags, startup,
};
use crate::{
    drill::DrillError,
    poll::retry,
    processes::containers::docker,
    target::companion::{
        connection::{CompanionConnection, CompanionRole},
        image::CompanionImage,
    },
};

/// How long the lock of a drill that has just crashed may take to disappear.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct LockedProjects {
    pub(super) projects: Vec<String>,
    pub(super) image: CompanionImage,
    /// Companions with fixed names, which end with the drill; none in a dry run.
    pub(super) locks: Vec<CompanionConnection>,
    /// Faults of an earlier drill that only agents can undo.
    pub(super) entries: Vec<JournalEntry>,
    pub(super) had_faults: bool,
    /// The containers that an earlier drill has stopped, and that do not run although they were started. In sentences.
    pub(super) not_returned: Vec<String>,
}

impl LockedProjects {
    pub(super) async fn open(
        projects: Vec<String>,
        config: &ComposeConfig<'_>,
    ) -> Result<Self, DrillError> {
        let image = CompanionImage::provide(config.executable).await?;
        let mut locks = Vec::new();
        let mut all = Vec::new();
        for project in &projects {
            if !config.is_dry_run {
                locks.push(lock(project, &image).await?);
            }
            all.extend(JournalEntry::read_all(project).await?);
        }
        if let Some(JournalEntry { fault, .. }) = all.first().filter(|_| config.is_dry_run) {
            return Err(DrillError::Project(format!(
                "\"{fault}\" of another drill is in place: wait for that drill, or run causeway drill clear {}",
                project_flags(&projects)
            )));
        }

        let report = |line: &str| config.progress.step(line);
        let mut entries = Vec::new();
        let mut started = Vec::new();
        let mut first_error = None;
        for entry in &all {
            report(&format!("An earlier drill has left \"{}\".", entry.fault));
            match entry.restore_containers(&|_| false, &report).await {
                Ok(Some(_)) => {
                    entry.remove().await?;
                    report(&entry.cleared_message());
                }
                Ok(None) => entries.push(entry.clone()),
                Err(error) => first_error = first_error.or(Some(error)),
            }
            if let Undo::Start(ids) = &entry.undo {
                started.extend(ids.iter().map(String::as_str));
            }
        }
        if let Some(error) = first_error {
            return Err(error.into());
        }
        let not_returned = startup::not_returned(&projects, &started).await;
        Ok(Self { projects, image, locks, entries, had_faults: !all.is_empty(), not_returned })
    }
}

async fn lock(project: &str, image: &CompanionImage) -> Result<CompanionConnection, DrillError> {
    let name = format!("causeway-drill-{project}");
    let start = async || CompanionConnection::start(image, CompanionRole::Lock(&name)).await;
    match retry(LOCK_TIMEOUT, RETRY_INTERVAL, start).await {
        Err(_) if docker(["container", "inspect", &name]).await.is_ok() => {
            Err(DrillError::Project(format!(
                "another drill is running on {project}: wait until it ends. If there is none, run docker rm -f {name}"
            )))
        }
        started => Ok(started?),
    }
}
