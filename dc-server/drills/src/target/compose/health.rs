//! Runs the health check of a container without waiting for Docker.
//!
//! After a start or a pause, Docker reports a container as not healthy until its next check, which can be minutes away. That
//! time says nothing about the application. So the drill runs the same command with `docker exec`, and accepts its success
//! until Docker has a newer result.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream};
use tokio::time::timeout;

use super::container::Container;
use crate::processes::containers::{CONCURRENT_COMMANDS_MAX, docker};

/// A slower check counts as failed, and is repeated. The drill notices Ctrl-C only between checks.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// The containers whose check has passed for the drill, by their IDs.
#[derive(Debug, Default)]
pub(super) struct PassedChecks(BTreeMap<String, DockerResult>);

/// Identifies the start of a container, and Docker's last check of it.
#[derive(Debug, PartialEq, Eq)]
struct DockerResult {
    started_at: String,
    checked_at: Option<String>,
}

impl DockerResult {
    fn of(container: &Container) -> Self {
        Self {
            started_at: container.state.started_at.clone(),
            checked_at: container.checked_at().map(str::to_owned),
        }
    }
}

impl PassedChecks {
    /// Returns Docker's status if the container has a health check that is not known to pass.
    pub(super) fn problem<'a>(&self, container: &'a Container) -> Option<&'a str> {
        container.health().filter(|health| *health != "healthy" && !self.has_passed(container))
    }

    /// Tells whether the drill's own check is the last one, and has passed.
    pub(super) fn has_passed(&self, container: &Container) -> bool {
        self.0.get(&container.id) == Some(&DockerResult::of(container))
    }

    /// Runs the checks of the running containers that have a [problem](Self::problem).
    pub(super) async fn check(&mut self, containers: impl Iterator<Item = &Container>) {
        let due = containers
            .filter(|container| container.is_active() && self.problem(container).is_some());
        let checks =
            stream::iter(due).map(async |container| passes(container).await.then_some(container));
        let passed: Vec<_> = checks.buffered(CONCURRENT_COMMANDS_MAX).collect().await;
        for container in passed.into_iter().flatten() {
            self.0.insert(container.id.clone(), DockerResult::of(container));
        }
    }
}

async fn passes(container: &Container) -> bool {
    let Some((command, own_timeout)) = container.health_check() else { return false };
    let run = docker(["exec", &container.id].into_iter().chain(command));
    let limit = own_timeout.map_or(CHECK_TIMEOUT, |own| own.min(CHECK_TIMEOUT));
    timeout(limit, run).await.is_ok_and(|output| output.is_ok())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::target::compose::sample;

    fn starting(started_at: &str, checked_at: &[&str]) -> Container {
        let log = Vec::from_iter(checked_at.iter().map(|end| json!({ "End": end })));
        let health = json!({ "Status": "starting", "Log": log });
        sample::container(json!({ "State": { "StartedAt": started_at, "Health": health } }))
    }

    #[test]
    fn a_passed_check_counts_until_the_next_start_or_check_of_docker() {
        let container = starting("1", &["a"]);
        assert_eq!(PassedChecks::default().problem(&container), Some("starting"));

        let passed = PassedChecks([(container.id.clone(), DockerResult::of(&container))].into());
        assert_eq!(passed.problem(&container), None);
        assert_eq!(passed.problem(&starting("2", &["a"])), Some("starting"));
        assert_eq!(passed.problem(&starting("1", &["a", "b"])), Some("starting"));
    }
}
