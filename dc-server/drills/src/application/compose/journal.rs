//! The journal of the faults that outlast a drill, such as killed containers.
//!
//! Before such a fault is injected, an entry says how to undo it. The entry is a label of a container that never runs, so
//! it is kept where the fault is, and any later run finds it, whatever its user or its directory. The normal end of a fault
//! and the clean-up after a crash carry out the same entry.

use std::io;

use serde::{Deserialize, Serialize};
use topology::Datacenter;

use super::container;
use crate::{application::companion::image::CompanionImage, processes::containers::docker};

const PROJECT_LABEL: &str = "causeway.drill.project";
const FAULT_LABEL: &str = "causeway.drill.fault";
const UNDO_LABEL: &str = "causeway.drill.undo";

/// Undoing twice does no harm. Containers are named by their IDs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Undo {
    Start(Vec<String>),
    Unpause(Vec<String>),
    EndMaintenance(Vec<String>),
    ReturnLookups(Datacenter),
}

#[derive(Debug, Clone)]
pub(super) struct JournalEntry {
    id: String,
    /// Such as `kill dc2`.
    pub(super) fault: String,
    pub(super) undo: Undo,
}

impl JournalEntry {
    pub(super) async fn write(
        project: &str,
        image: &CompanionImage,
        fault: String,
        undo: Undo,
    ) -> io::Result<Self> {
        let project = format!("--label={PROJECT_LABEL}={project}");
        let label = format!("--label={UNDO_LABEL}={}", serde_json::to_string(&undo)?);
        let name = format!("--label={FAULT_LABEL}={fault}");
        let options = ["create", "--pull=never", "--network=none", &project, &name, &label];
        let id = docker(options.into_iter().chain(image.arguments())).await?;
        Ok(Self { id: id.trim().to_owned(), fault, undo })
    }

    /// Returns the entries of a project, the newest first.
    pub(super) async fn read_all(project: &str) -> io::Result<Vec<Self>> {
        let ids = container::with_label(&format!("{PROJECT_LABEL}={project}")).await?;
        let entries = container::inspect(&ids).await?.into_iter().map(|marker| {
            let undo = serde_json::from_str(marker.label(UNDO_LABEL).unwrap_or_default())?;
            let fault = marker.label(FAULT_LABEL).unwrap_or_default().to_owned();
            Ok(Self { id: marker.id, fault, undo })
        });
        entries.collect()
    }

    pub(super) fn cleared_message(&self) -> String {
        format!("Cleared \"{}\".", self.fault)
    }

    pub(super) async fn remove(&self) -> io::Result<()> {
        docker(["rm", &self.id]).await.map(drop)
    }
}

impl Undo {
    /// Carries out the entry if Docker can do that, and tells whether it could. Containers that the user has removed or
    /// started in the meantime are left alone.
    pub(super) async fn restore_containers(&self, project: &str) -> io::Result<bool> {
        let (Self::Start(ids) | Self::Unpause(ids)) = self else { return Ok(false) };
        let mut containers = container::of_project(project).await?;
        containers.retain(|container| ids.contains(&container.id));
        containers.retain(|it| {
            if matches!(self, Self::Start(_)) { !it.is_running() } else { it.state.paused }
        });
        // Compose has started each container after its dependencies.
        containers.sort_by_key(|it| (it.network_owner().is_some(), it.started_at()));
        if !containers.is_empty() {
            let command = if matches!(self, Self::Start(_)) { "start" } else { "unpause" };
            docker([command].into_iter().chain(containers.iter().map(|it| it.id.as_str()))).await?;
        }
        Ok(true)
    }
}
