//! Takes a project over: one drill at a time, and without the faults that a crashed one has left in its containers.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{ComposeConfig, RETRY_INTERVAL, journal::JournalEntry};
use crate::{
    application::{
        ApplicationError,
        companion::{
            connection::{CompanionConnection, CompanionRole},
            image::CompanionImage,
        },
    },
    processes::containers::docker,
};

/// How long the lock of a drill that has just crashed may take to disappear.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct LockedProject {
    pub(super) project: String,
    pub(super) image: CompanionImage,
    /// A companion with a fixed name, which ends with the drill; `None` in a dry run.
    pub(super) lock: Option<CompanionConnection>,
    /// Faults of an earlier drill that only agents can undo.
    pub(super) entries: Vec<JournalEntry>,
    pub(super) had_faults: bool,
}

impl LockedProject {
    pub(super) async fn open(
        project: String,
        config: &ComposeConfig<'_>,
    ) -> Result<Self, ApplicationError> {
        let image = CompanionImage::provide(config.executable).await?;
        let lock = if config.is_dry_run { None } else { Some(lock(&project, &image).await?) };
        let all = JournalEntry::read_all(&project).await?;
        let mut entries = Vec::new();
        if let Some(JournalEntry { fault, .. }) = all.first().filter(|_| config.is_dry_run) {
            return Err(ApplicationError::Project(format!(
                "\"{fault}\" of another drill is in place: wait for that drill, or run causeway drill clear -project={project}"
            )));
        }
        let had_faults = !all.is_empty();
        for entry in all {
            config.progress.step(&format!("An earlier drill has left \"{}\".", entry.fault));
            if entry.undo.restore_containers(&project).await? {
                entry.remove().await?;
                config.progress.step(&entry.cleared_message());
            } else {
                entries.push(entry);
            }
        }
        Ok(Self { project, image, lock, entries, had_faults })
    }
}

async fn lock(
    project: &str,
    image: &CompanionImage,
) -> Result<CompanionConnection, ApplicationError> {
    let name = format!("causeway-drill-{project}");
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        let error = match CompanionConnection::start(image, CompanionRole::Lock(&name)).await {
            Ok(lock) => return Ok(lock),
            Err(error) => error,
        };
        if Instant::now() < deadline {
            sleep(RETRY_INTERVAL).await;
        } else if docker(["container", "inspect", &name]).await.is_ok() {
            return Err(ApplicationError::Project(format!(
                "another drill is running on {project}: wait until it ends. If there is none, run docker rm -f {name}"
            )));
        } else {
            return Err(error.into());
        }
    }
}
