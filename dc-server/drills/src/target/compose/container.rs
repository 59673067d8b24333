//! The containers of a Compose project, as Docker describes them.
//!
//! Compose labels each container with its project and its files, so profiles, variables and overrides are already applied.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::Deserialize;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::{drill::DrillError, processes::containers::docker};

const PROJECT_LABEL: &str = "com.docker.compose.project";

/// Selects the containers of services. Compose also writes the label of the project into the images that it builds, and
/// so into every container that someone starts from them. Killing one of `docker-compose run --rm` would remove its volumes.
const SERVICE_FILTER: &str = "--filter=label=com.docker.compose.oneoff=False";

/// A container may be removed between the two commands that list containers.
const LIST_TRIES: usize = 3;

/// The exit code after `SIGKILL`.
const KILLED: i64 = 137;

/// Names of the program in containers.
const PROGRAMS: [&str; 2] = ["causeway", "consul"];

/// The output of `docker inspect`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Container {
    pub(super) id: String,
    /// The program that it was started with, and its arguments.
    #[serde(default)]
    path: String,
    #[serde(default)]
    args: Vec<String>,
    /// The ID of its image.
    #[serde(default)]
    pub(super) image: String,
    pub(super) state: ContainerState,
    #[serde(default)]
    pub(super) mounts: Vec<Mount>,
    config: Config,
    host_config: HostConfig,
    network_settings: NetworkSettings,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ContainerState {
    /// Also while it is paused or restarting.
    running: bool,
    restarting: bool,
    pub(super) paused: bool,
    pub(super) exit_code: i64,
    /// Changes with each start.
    pub(super) started_at: String,
    health: Option<Health>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Health {
    status: String,
    /// The last checks, the oldest first.
    log: Option<Vec<HealthResult>>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HealthResult {
    end: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Mount {
    #[serde(rename = "Type")]
    kind: String,
    /// The name of a volume.
    #[serde(default)]
    name: String,
    /// The path on the host.
    #[serde(default)]
    source: String,
    #[serde(rename = "RW")]
    pub(super) is_writable: bool,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    labels: BTreeMap<String, String>,
    env: Option<Vec<String>>,
    healthcheck: Option<HealthCheck>,
    /// The command that runs scripts, if the image has set one.
    shell: Option<Vec<String>>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HealthCheck {
    /// `CMD` and a command, `CMD-SHELL` and a script, or `NONE`.
    test: Option<Vec<String>>,
    /// In nanoseconds; 0 stands for Docker's default.
    #[serde(default)]
    timeout: u64,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HostConfig {
    network_mode: String,
    #[serde(default)]
    restart_policy: RestartPolicy,
    /// By the port in the container.
    port_bindings: Option<BTreeMap<String, Option<Vec<PortBinding>>>>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PortBinding {
    /// Empty if Docker chooses it.
    #[serde(default)]
    host_port: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RestartPolicy {
    name: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NetworkSettings {
    networks: Option<BTreeMap<String, Endpoint>>,
}

#[derive(Debug, Clone, Deserialize)]
struct Endpoint {
    #[serde(rename = "IPAddress", default)]
    v4: String,
    #[serde(rename = "GlobalIPv6Address", default)]
    v6: String,
    #[serde(rename = "Aliases", default)]
    aliases: Option<Vec<String>>,
}

/// A process of Causeway in a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CausewayProcess {
    /// With the value of `-http-port`.
    Agent(Option<u16>),
    WanGateway,
}

impl Container {
    pub(super) fn label(&self, name: &str) -> Option<&str> {
        self.config.labels.get(name).map(String::as_str)
    }

    pub(super) fn label_names(&self) -> impl Iterator<Item = &str> {
        self.config.labels.keys().map(String::as_str)
    }

    pub(super) fn service(&self) -> &str {
        self.label("com.docker.compose.service").unwrap_or(&self.id)
    }

    pub(super) fn project(&self) -> &str {
        self.label(PROJECT_LABEL).unwrap_or_default()
    }

    /// Returns the directory of its project, and the files from which it was created.
    pub(super) fn compose_files(&self) -> Option<(&Path, Vec<PathBuf>)> {
        let dir = Path::new(self.label(&format!("{PROJECT_LABEL}.working_dir"))?);
        let names = self.label(&format!("{PROJECT_LABEL}.config_files"))?.split(',');
        let files = names.map(|name| locations(dir, name).find(|file| file.exists()));
        Some((dir, files.collect::<Option<_>>()?))
    }

    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.config.env.iter().flatten().find_map(|it| it.strip_prefix(name)?.strip_prefix('='))
    }

    /// Tells whether it has processes, which may be paused.
    pub(super) fn is_running(&self) -> bool {
        self.state.running && !self.state.restarting
    }

    /// Tells whether it has processes that are not paused.
    pub(super) fn is_active(&self) -> bool {
        self.is_running() && !self.state.paused
    }

    /// Tells whether it runs, or Docker is about to restart it.
    pub(super) fn is_alive(&self) -> bool {
        self.state.running
    }

    /// Tells whether it is a job that has done its work: it publishes no port, and has exited with 0. With a restart policy
    /// for permanent services, Docker must be about to run it again.
    pub(super) fn has_finished(&self) -> bool {
        let policy = self.host_config.restart_policy.name.as_str();
        let is_permanent = matches!(policy, "always" | "unless-stopped");
        let has_succeeded = !self.is_running() && self.state.exit_code == 0;
        has_succeeded
            && self.port_bindings().next().is_none()
            && (!is_permanent || self.state.restarting)
    }

    /// Returns the fixed ports of the host that lead to it.
    pub(super) fn published_ports(&self) -> impl Iterator<Item = u16> {
        self.port_bindings().filter_map(|binding| binding.host_port.parse().ok())
    }

    fn port_bindings(&self) -> impl Iterator<Item = &PortBinding> {
        self.host_config.port_bindings.iter().flat_map(BTreeMap::values).flatten().flatten()
    }

    /// Returns its description after it has been removed.
    pub(super) fn removed(&self) -> Self {
        // A container that was removed while it ran has not finished its work.
        let exit_code = if self.is_running() { KILLED } else { self.state.exit_code };
        let state = ContainerState {
            running: false,
            restarting: false,
            paused: false,
            exit_code,
            ..self.state.clone()
        };
        Self { state, network_settings: NetworkSettings::default(), ..self.clone() }
    }

    /// `None` without a health check.
    pub(super) fn health(&self) -> Option<&str> {
        self.state.health.as_ref().map(|health| health.status.as_str())
    }

    /// Returns when Docker last ran its health check.
    pub(super) fn checked_at(&self) -> Option<&str> {
        Some(&self.state.health.as_ref()?.log.as_ref()?.last()?.end)
    }

    /// Returns the command of its health check, and the timeout if the check has set one.
    pub(super) fn health_check(&self) -> Option<(Vec<&str>, Option<Duration>)> {
        let HealthCheck { test, timeout } = self.config.healthcheck.as_ref()?;
        let (kind, words) = test.as_ref()?.split_first()?;
        let mut command = match (kind.as_str(), &self.config.shell) {
            ("CMD", _) => Vec::new(),
            ("CMD-SHELL", Some(shell)) => shell.iter().map(String::as_str).collect(),
            ("CMD-SHELL", None) => vec!["/bin/sh", "-c"],
            _ => return None,
        };
        command.extend(words.iter().map(String::as_str));
        Some((command, (*timeout > 0).then(|| Duration::from_nanos(*timeout))))
    }

    pub(super) fn started_at(&self) -> Option<OffsetDateTime> {
        OffsetDateTime::parse(&self.state.started_at, &Rfc3339).ok()
    }

    pub(super) fn uses_host_network(&self) -> bool {
        self.host_config.network_mode == "host"
    }

    /// Returns the ID of the container whose network it shares.
    pub(super) fn network_owner(&self) -> Option<&str> {
        self.host_config.network_mode.strip_prefix("container:")
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let endpoints = self.network_settings.networks.iter().flat_map(BTreeMap::values);
        endpoints.flat_map(|it| [&it.v4, &it.v6]).filter_map(|text| text.parse().ok())
    }

    /// Returns the names for which Docker's DNS answers with its address, each with the network.
    pub(super) fn aliases(&self) -> impl Iterator<Item = (&str, &str)> {
        self.network_settings.networks.iter().flatten().flat_map(|(network, endpoint)| {
            endpoint.aliases.iter().flatten().map(move |alias| (network.as_str(), alias.as_str()))
        })
    }

    /// Looks at the processes, because an entry point may be a script. Rootless Docker without cgroups cannot list them,
    /// and then the command of the container decides.
    pub(super) async fn causeway_process(&self) -> Option<CausewayProcess> {
        match docker(["top", &self.id, "-o", "pid,args"]).await {
            Ok(processes) => processes.lines().find_map(causeway_process),
            Err(_) => causeway_process(&format!("1 {} {}", self.path, self.args.join(" "))),
        }
    }
}

impl Mount {
    /// Returns the volume or the path whose files both mounts show.
    pub(super) fn overlap<'a>(&'a self, other: &'a Self) -> Option<&'a str> {
        let contains =
            |outer: &Self, inner: &Self| Path::new(&inner.source).starts_with(&outer.source);
        match (self.kind.as_str(), other.kind.as_str()) {
            ("volume", "volume") if self.name == other.name => Some(&self.name),
            ("bind", "bind") if contains(self, other) => Some(&other.source),
            ("bind", "bind") if contains(other, self) => Some(&self.source),
            _ => None,
        }
    }
}

/// Reads a line with a PID and a command.
fn causeway_process(line: &str) -> Option<CausewayProcess> {
    let is_program = |word: &&str| PROGRAMS.contains(&word.rsplit('/').next().unwrap_or_default());
    let mut words = line.split_whitespace().skip(1).peekable();
    words.next_if(is_program)?;
    words.next_if(is_program);
    match words.next()? {
        "agent" => {
            let mut parts = words.flat_map(|word| word.split('='));
            parts.find(|part| part.trim_start_matches('-') == "http-port");
            Some(CausewayProcess::Agent(parts.next().and_then(|port| port.parse().ok())))
        }
        "gateway" => Some(CausewayProcess::WanGateway),
        _ => None,
    }
}

/// Returns the containers that match these options of `docker ps`, whether they run or not.
pub(super) async fn list(filters: &[&str]) -> io::Result<Vec<Container>> {
    let mut tries = 0;
    loop {
        let ids = docker([&["ps", "--all", "--quiet", "--no-trunc"], filters].concat()).await?;
        if ids.trim().is_empty() {
            return Ok(Vec::new());
        }
        tries += 1;
        match docker(["container", "inspect"].into_iter().chain(ids.lines())).await {
            Ok(described) => return Ok(serde_json::from_str(&described)?),
            Err(error) if tries == LIST_TRIES => return Err(error),
            Err(_) => {}
        }
    }
}

/// Returns the containers of the services of a project.
pub(super) async fn of_project(project: &str) -> io::Result<Vec<Container>> {
    list(&[&format!("--filter=label={PROJECT_LABEL}={project}"), SERVICE_FILTER]).await
}

pub(super) async fn of_projects(projects: &[String]) -> io::Result<Vec<Container>> {
    let mut all = Vec::new();
    for project in projects {
        all.extend(of_project(project).await?);
    }
    Ok(all)
}

/// Returns the names of the projects that were started from a file, or in a directory. There is at least one.
pub(super) async fn find_projects(path: &Path) -> Result<Vec<String>, DrillError> {
    let error = |text: String| DrillError::Project(format!("{}: {text}", path.display()));
    let path = fs::canonicalize(path).map_err(|source| error(source.to_string()))?;
    let labels = ["", ".working_dir", ".config_files"]
        .map(|it| format!("{{{{.Label \"{PROJECT_LABEL}{it}\"}}}}"));
    let format = labels.join("\t");
    let listed = docker(["ps", "--all", SERVICE_FILTER, "--format", &format]).await?;
    let names: BTreeSet<&str> = listed.lines().filter_map(|line| project_of(line, &path)).collect();
    if names.is_empty() {
        return Err(error(
            "no container was started from it: run docker-compose up -d, or name the project with -project and without -compose".to_owned(),
        ));
    }
    Ok(names.into_iter().map(str::to_owned).collect())
}

/// Returns where a file of a project may be. Version 1 of Compose keeps the names as they were typed, relative to the shell.
fn locations(dir: &Path, name: &str) -> impl Iterator<Item = PathBuf> {
    let file = Path::new(name);
    let beside = file.file_name().filter(|_| file.is_relative()).map(|name| dir.join(name));
    [dir.join(file)].into_iter().chain(beside)
}

/// Returns the project of a line with name, directory and files, if it belongs to a path.
fn project_of<'a>(line: &'a str, path: &Path) -> Option<&'a str> {
    let mut parts = line.split('\t');
    let name = parts.next()?;
    let dir = Path::new(parts.next()?);
    let files = parts.next()?.split(',').flat_map(|name| locations(dir, name));
    let mut candidates = files.chain([dir.to_owned()]);
    candidates.any(|it| fs::canonicalize(it).is_ok_and(|it| it == path)).then_some(name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::target::compose::sample;

    #[test]
    fn only_a_container_that_need_not_keep_running_can_finish() {
        let has_finished = |policy: &str, code: u8, is_restarting: bool| {
            let state =
                json!({ "Running": is_restarting, "Restarting": is_restarting, "ExitCode": code });
            let host_config = json!({ "RestartPolicy": { "Name": policy } });
            sample::container(json!({ "State": state, "HostConfig": host_config })).has_finished()
        };
        for policy in ["", "no", "on-failure"] {
            assert!(has_finished(policy, 0, false) && !has_finished(policy, 1, false), "{policy}");
        }
        assert!(has_finished("always", 0, true));
        assert!(!has_finished("always", 1, true) && !has_finished("unless-stopped", 0, false));
    }

    #[test]
    fn agents_are_recognised_by_their_process() {
        let agent = |port| Some(CausewayProcess::Agent(port));
        assert_eq!(causeway_process("17 /causeway agent -server"), agent(None));
        assert_eq!(causeway_process("17 /causeway consul agent -http-port 80"), agent(Some(80)));
        assert_eq!(causeway_process("17 consul agent --http-port=81 -ui"), agent(Some(81)));
        assert_eq!(causeway_process("17 /causeway gateway"), Some(CausewayProcess::WanGateway));
        for other in ["PID COMMAND", "17 nomad agent", "17 /causeway snapshot agent", "17 consul"] {
            assert_eq!(causeway_process(other), None, "{other}");
        }
    }

    #[test]
    fn a_project_is_found_by_its_file_or_its_directory() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().canonicalize().unwrap();
        let file = dir.join("a.yml");
        let other = dir.join("b.yml");
        for path in [&file, &other] {
            fs::write(path, "").unwrap();
        }
        for files in ["a.yml", "typed/from/above/a.yml", &format!("x.yml,{}", file.display())] {
            let line = format!("shop\t{}\t{files}", dir.display());
            assert_eq!(project_of(&line, &file), Some("shop"), "{files}");
            assert_eq!(project_of(&line, &dir), Some("shop"));
            assert_eq!(project_of(&line, &other), None);
        }
    }
}
