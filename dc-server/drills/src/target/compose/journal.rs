//! The journal of the faults that outlast a drill, such as killed containers.
//!
//! Before such a fault is injected, an entry says how to undo it. The entry is a label of a container that never runs, so
//! it is kept where the fault is, and any later run finds it, whatever its user or its directory. The normal end of a fault
//! and the clean-up after a crash carry out the same entry. A fault has an entry in each project that it touches.

use std::{io, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use topology::Datacenter;

use super::{container, startup};
use crate::{processes::containers::docker, target::companion::image::CompanionImage};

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
    project: String,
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
        let owner = format!("--label={PROJECT_LABEL}={project}");
        let label = format!("--label={UNDO_LABEL}={}", serde_json::to_string(&undo)?);
        let name = format!("--label={FAULT_LABEL}={fault}");
        let options = ["create", "--pull=never", "--network=none", &owner, &name, &label];
        let id = docker(options.into_iter().chain(image.arguments())).await?;
        Ok(Self { id: id.trim().to_owned(), project: project.to_owned(), fault, undo })
    }

    /// Returns the entries of a project, the newest first.
    pub(super) async fn read_all(project: &str) -> io::Result<Vec<Self>> {
        let markers =
            container::list(&[&format!("--filter=label={PROJECT_LABEL}={project}")]).await?;
        let entries = markers.into_iter().map(|marker| {
            let undo = serde_json::from_str(marker.label(UNDO_LABEL).unwrap_or_default())?;
            let fault = marker.label(FAULT_LABEL).unwrap_or_default().to_owned();
            Ok(Self { id: marker.id, project: project.to_owned(), fault, undo })
        });
        entries.collect()
    }

    pub(super) fn cleared_message(&self) -> String {
        format!("Cleared \"{}\".", self.fault)
    }

    pub(super) async fn remove(&self) -> io::Result<()> {
        docker(["rm", &self.id]).await.map(drop)
    }

    /// Carries out the entry if Docker can do that, and returns how long Docker took. Containers that the user has removed
    /// or started in the meantime are left alone, and so are those that another fault `still_holds`.
    pub(super) async fn restore_containers(
        &self,
        still_holds: &dyn Fn(&str) -> bool,
        report: &dyn Fn(&str),
    ) -> io::Result<Option<Duration>> {
        let (Undo::Start(ids) | Undo::Unpause(ids)) = &self.undo else { return Ok(None) };
        let ids = Vec::from_iter(ids.iter().map(String::as_str).filter(|id| !still_holds(id)));
        if matches!(self.undo, Undo::Start(_)) {
            return startup::start(&self.project, &ids, report).await.map(Some);
        }

        let began = Instant::now();
        let mut paused = container::of_project(&self.project).await?;
        paused.retain(|container| container.state.paused && ids.contains(&container.id.as_str()));
        if !paused.is_empty() {
            docker(["unpause"].into_iter().chain(paused.iter().map(|it| it.id.as_str()))).await?;
        }
        Ok(Some(began.elapsed()))
    }
}
