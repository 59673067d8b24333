//! Starts stopped containers again as Compose would: each one after its dependencies are ready.
//!
//! `docker-compose up` cannot do this for the drill. It would create containers anew if a file or a variable has changed.
//! Version 2 of Compose writes `depends_on` into a label, which is empty after `up --no-deps`. For services with an empty label
//! or none, `docker-compose config` resolves the files.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use tokio::time::{Instant, sleep};
use yaml_rust2::{Yaml, YamlLoader};

use super::{
    container::{self, Container},
    health::PassedChecks,
};
use crate::processes::containers::{compose_command, docker, run_command};

const DEPENDS_ON_LABEL: &str = "com.docker.compose.depends_on";

/// After this time, the containers that still wait are started anyway.
const DEPENDENCY_TIMEOUT: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a container must have run to count as back.
const EXIT_TIME: Duration = Duration::from_secs(3);

/// For each service, the services that it needs.
type Dependencies = BTreeMap<String, Vec<(String, Condition)>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Started,
    Healthy,
    Completed,
}

/// Starts the given containers if they still exist and are stopped. Returns how long Docker and Compose took for that,
/// without the time spent waiting for dependencies.
pub(super) async fn start(
    project: &str,
    ids: &[&str],
    report: &dyn Fn(&str),
) -> io::Result<Duration> {
    let began = Instant::now();
    let all = container::of_project(project).await?;
    let dependencies = read_dependencies(&all).await.unwrap_or_else(|reason| {
        report(&format!("cannot read depends_on of {project}, so its containers start in their former order: {reason}"));
        Dependencies::new()
    });

    let mut state = StartupState { ids, all, dependencies, ..StartupState::default() };
    let mut announced = BTreeSet::new();
    let mut waited = Duration::ZERO;
    // A container that cannot start must not keep the others down.
    let mut result = Ok(());
    loop {
        let mut ready = Vec::new();
        let mut blocked = Vec::new();
        for container in state.all.iter().filter(|container| state.is_pending(container)) {
            match state.blocker(container).filter(|_| waited < DEPENDENCY_TIMEOUT) {
                Some(blocker) => blocked.push((container.service(), blocker.to_owned())),
                None => ready.push(container),
            }
        }
        if ready.is_empty() && blocked.is_empty() {
            return result.map(|()| began.elapsed().saturating_sub(waited));
        }

        if ready.is_empty() {
            let mut awaited = BTreeSet::new();
            for (waiting, blocker) in blocked {
                let line = format!("{waiting} waits for {blocker}");
                if announced.insert(line.clone()) {
                    report(&line);
                }
                awaited.insert(blocker);
            }

            let since = Instant::now();
            sleep(POLL_INTERVAL).await;
            state.all = container::of_project(project).await?;
            let blockers = state.all.iter().filter(|other| awaited.contains(other.service()));
            state.passed_checks.check(blockers).await;
            waited += since.elapsed();
        } else {
            // Compose has started each container after its dependencies.
            ready.sort_by_key(|it| (it.network_owner().is_some(), it.started_at()));
            let ids = || ready.iter().map(|container| container.id.as_str());
            result = result.and(docker(["start"].into_iter().chain(ids())).await.map(drop));
            state.started.extend(ids().map(str::to_owned));
            state.all = container::of_project(project).await?;
        }
    }
}

/// Waits briefly, and says which of these containers do not run.
pub(super) async fn not_returned(projects: &[String], ids: &[&str]) -> Vec<String> {
    if ids.is_empty() {
        return Vec::new();
    }
    sleep(EXIT_TIME).await;
    let all = match container::of_projects(projects).await {
        Ok(all) => all,
        Err(error) => {
            return vec![format!("cannot check whether the containers came back: {error}")];
        }
    };
    let expected = all.iter().filter(|it| ids.contains(&it.id.as_str()));
    let stopped = expected.filter(|container| !container.is_running() && !container.has_finished());
    let describe = |it: &Container| {
        format!(
            "{} did not come back: it exited with code {}. Start it with docker-compose up -d in the project {}",
            it.service(),
            it.state.exit_code,
            it.project()
        )
    };
    stopped.map(describe).collect()
}

#[derive(Default)]
struct StartupState<'a> {
    /// The containers to start.
    ids: &'a [&'a str],
    all: Vec<Container>,
    dependencies: Dependencies,
    /// The containers that the drill has started so far.
    started: BTreeSet<String>,
    passed_checks: PassedChecks,
}

impl StartupState<'_> {
    fn is_pending(&self, container: &Container) -> bool {
        let id = container.id.as_str();
        self.ids.contains(&id) && !container.is_alive() && !self.started.contains(id)
    }

    /// Returns a service for which a container has to wait.
    fn blocker(&self, container: &Container) -> Option<&str> {
        let needed = self.dependencies.get(container.service()).map_or(&[][..], Vec::as_slice);
        let blocks = |other: &&Container| {
            let owns_network = container.network_owner() == Some(other.id.as_str());
            let mut conditions = needed.iter().filter(|(service, _)| service == other.service());
            (owns_network && self.is_pending(other))
                || conditions.any(|(_, it)| !self.is_ready(other, *it))
        };
        self.all.iter().find(blocks).map(Container::service)
    }

    /// Waiting does not help if a dependency is down for another reason, so that counts as ready.
    fn is_ready(&self, dependency: &Container, condition: Condition) -> bool {
        let is_restarted = self.started.contains(&dependency.id);
        match (condition, self.passed_checks.problem(dependency)) {
            _ if self.is_pending(dependency) => false,
            _ if !dependency.is_alive() || dependency.state.paused => true,
            (Condition::Started, _) | (Condition::Healthy, None) => true,
            (Condition::Healthy, Some(health)) => health != "starting" && !is_restarted,
            (Condition::Completed, _) => false,
        }
    }
}

async fn read_dependencies(all: &[Container]) -> Result<Dependencies, String> {
    let labelled = all
        .iter()
        .filter_map(|it| Some((it.service().to_owned(), parse_label(it.label(DEPENDS_ON_LABEL)?))));
    let mut dependencies = Dependencies::from_iter(labelled);
    // Without a health check, the former order of the containers satisfies their dependencies.
    if all.iter().all(|container| container.health().is_none()) {
        return Ok(dependencies);
    }

    let configured = match read_files(all).await {
        Ok(configured) => configured,
        Err(reason) if dependencies.is_empty() => return Err(reason),
        // The labels are complete, unless services were started with `--no-deps`.
        Err(_) => return Ok(dependencies),
    };
    dependencies.retain(|_, needed| !needed.is_empty());
    Ok(configured.into_iter().chain(dependencies).collect())
}

async fn read_files(all: &[Container]) -> Result<Dependencies, String> {
    let files =
        all.iter().filter_map(Container::compose_files).max_by_key(|(_, files)| files.len());
    let (dir, files) = files.ok_or("its files are not on this machine")?;
    let resolve = async |options: &[&str]| {
        let mut command = compose_command().await;
        command.arg("--project-directory").arg(dir).current_dir(dir);
        files.iter().for_each(|file| _ = command.arg("--file").arg(file));
        run_command(command.arg("config").args(options)).await
    };
    // The variables with which the project was started may not be set now.
    let config = match resolve(&[]).await {
        Ok(config) => config,
        Err(_) => resolve(&["--no-interpolate"]).await.map_err(|error| error.to_string())?,
    };
    parse_config(&config)
}

/// Parses `SERVICE:CONDITION:RESTART,…`. Early versions of Compose 2 only write the services.
fn parse_label(label: &str) -> Vec<(String, Condition)> {
    let entries = label.split(',').filter(|entry| !entry.is_empty()).map(|entry| {
        let mut parts = entry.split(':');
        (parts.next().unwrap_or_default().to_owned(), Condition::named(parts.next()))
    });
    entries.collect()
}

/// Parses the output of `docker-compose config`, in which `depends_on` is a list or a map.
fn parse_config(config: &str) -> Result<Dependencies, String> {
    let documents = YamlLoader::load_from_str(config).map_err(|error| error.to_string())?;
    let services = documents.first().and_then(|root| root["services"].as_hash());
    let needed_by = |service: &Yaml| {
        let depends_on = &service["depends_on"];
        let listed = depends_on.as_vec().into_iter().flatten().map(|name| (name, None));
        let mapped = depends_on.as_hash().into_iter().flatten();
        let mapped = mapped.map(|(name, options)| (name, options["condition"].as_str()));
        let parse = |(name, condition): (&Yaml, _)| {
            Some((name.as_str()?.to_owned(), Condition::named(condition)))
        };
        listed.chain(mapped).filter_map(parse).collect()
    };
    let services = services.ok_or("docker-compose config has printed no services")?.iter();
    Ok(services
        .filter_map(|(name, service)| Some((name.as_str()?.to_owned(), needed_by(service))))
        .collect())
}

impl Condition {
    fn named(name: Option<&str>) -> Self {
        match name {
            Some("service_healthy") => Self::Healthy,
            Some("service_completed_successfully") => Self::Completed,
            _ => Self::Started,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_of_compose_give_the_same_dependencies() {
        let config = "services:\n  web:\n    depends_on:\n      db:\n        condition: service_healthy\n      \
                      cache:\n        condition: service_started\n  db:\n    depends_on:\n    - disk\n  cache: {}\n";
        let parsed = parse_config(config).unwrap();
        assert_eq!(
            parsed["web"],
            parse_label("db:service_healthy:false,cache:service_started:true")
        );
        assert_eq!(parsed["web"][0], ("db".to_owned(), Condition::Healthy));
        assert_eq!((&parsed["db"], &parsed["cache"]), (&parse_label("disk"), &parse_label("")));
    }
}
