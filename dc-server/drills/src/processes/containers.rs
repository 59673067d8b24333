//! Runs a plan in containers, with Docker Compose and the files rendered by `compose`.
//!
//! Docker has no commands for full disks and for a lack of descriptors. These faults are injected from the host through
//! process limits ([`super::process`]), which needs root.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use tokio::{process::Command, time::timeout};

use crate::processes::{error::ProcessesError, layout::FederationLayout, run_dir};

pub(crate) const ENGINE: &str = "docker";

/// The data directory of a node in its container.
pub(crate) const DATA_DIR: &str = "/data";

/// Environment variable with the image name, which is unique per run.
pub(crate) const IMAGE: &str = "CAUSEWAY_IMAGE";

/// The label that tells a drill in which datacenter a container runs.
pub(crate) const DATACENTER_LABEL: &str = "causeway.datacenter";

/// Timeout of a command. Building the image and creating a dozen containers takes long.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// Number of error output lines shown. The reason is usually at the end.
const ERROR_LINES_MAX: usize = 4;

/// Commands to list and remove the leftovers of a project.
const CLEANUP_COMMANDS: [(&[&str], &[&str]); 3] = [
    (&["ps", "--all"], &["rm", "--force"]),
    (&["network", "ls"], &["network", "rm"]),
    (&["volume", "ls"], &["volume", "rm"]),
];

/// A container ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeContainer(pub(crate) String);

impl NodeContainer {
    /// Returns the command that starts the container and exits with it.
    pub(super) fn start(&self) -> Command {
        let mut command = Command::new(ENGINE);
        command.args(["start", "--attach", &self.0]).stdin(Stdio::null());
        command
    }

    /// Sends a signal to the main process, if it runs.
    pub(super) async fn signal(&self, name: &str) -> io::Result<()> {
        match docker(["kill", "--signal", name, &self.0]).await {
            Err(error) if self.process().await.is_some() => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns whether the container has a file. It needs no shell.
    pub(super) async fn has_file(&self, path: &Path) -> bool {
        let source = format!("{}:{}", self.0, path.display());
        docker(["cp", &source, "-"]).await.is_ok()
    }

    /// Returns the PID of the main process on this machine, while it runs.
    pub(crate) async fn process(&self) -> Option<u32> {
        let id = docker(["inspect", "--format", "{{.State.Pid}}", &self.0]).await.ok()?;
        id.trim().parse().ok().filter(|id| *id != 0)
    }
}

/// The containers of a plan.
#[derive(Debug)]
pub(crate) struct ComposeProject {
    name: String,
    dir: PathBuf,
    /// By the name of their service, such as `dc1-server-1`.
    containers: BTreeMap<String, NodeContainer>,
}

impl ComposeProject {
    /// Builds the image and creates the containers, without starting them.
    pub(crate) async fn create(
        name: &str,
        layout: &FederationLayout,
        dir: &Path,
    ) -> Result<Self, ProcessesError> {
        remove_stale().await.map_err(engine_error)?;
        let name = name.to_lowercase();
        let mut project = Self { name, dir: dir.to_owned(), containers: BTreeMap::new() };
        if let Err(error) = project.create_containers(layout).await {
            // Leftovers would conflict with the next attempt.
            let _none = project.remove().await;
            return Err(error);
        }
        Ok(project)
    }

    async fn create_containers(&mut self, layout: &FederationLayout) -> Result<(), ProcessesError> {
        self.compose(&["up", "--no-start", "--build"]).await?;
        let project = format!("label=com.docker.compose.project={}", self.name);
        let format = "{{.ID}} {{.Label \"com.docker.compose.service\"}}";
        let listed =
            docker(["ps", "--all", "--no-trunc", "--filter", &project, "--format", format]).await;
        let listed = listed.map_err(engine_error)?;
        for (id, service) in listed.lines().filter_map(|line| line.split_once(' ')) {
            self.containers.insert(service.to_owned(), NodeContainer(id.to_owned()));
        }
        self.connect_wan(layout).await
    }

    /// Connects servers and gateways to the WAN. Compose version 1 does this only for containers
    /// that it starts itself.
    async fn connect_wan(&self, layout: &FederationLayout) -> Result<(), ProcessesError> {
        let servers = layout.servers().map(|it| (it.label(), it.wan));
        let gateways = layout.gateways.iter().map(|it| (it.label(), it.wan));
        let proxies = layout.proxies.iter().filter_map(|it| Some((it.label(), it.wan()?)));
        let network = format!("{}_wan", self.name);
        for (label, wan) in servers.chain(gateways).chain(proxies) {
            let NodeContainer(id) = self.container(&label)?;
            match docker(["network", "connect", "--ip", &wan.to_string(), &network, id]).await {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(engine_error(error));
                }
                _ => (),
            }
        }
        Ok(())
    }

    /// Returns the container of a label such as `server-1.dc1`.
    pub(super) fn container(&self, label: &str) -> Result<&NodeContainer, ProcessesError> {
        let unknown = || ProcessesError::UnknownNode { node: label.to_owned() };
        let service = label.rsplit_once('.').map(|(name, dc)| format!("{dc}-{name}"));
        service.and_then(|service| self.containers.get(&service)).ok_or_else(unknown)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = String> {
        self.containers.values().map(|container| container.0.clone())
    }

    /// Removes containers, volumes, networks and the image.
    pub(super) async fn remove(&self) -> Result<(), ProcessesError> {
        self.compose(&["down", "--volumes", "--rmi", "all"]).await
    }

    async fn compose(&self, args: &[&str]) -> Result<(), ProcessesError> {
        let mut command = compose_command().await;
        command.args(["--project-name", &self.name]).args(args).current_dir(&self.dir);
        command.env(IMAGE, &self.name);
        run_command(&mut command).await.map(drop).map_err(engine_error)
    }
}

/// Removes the leftovers of killed runs, whose directories no longer exist.
async fn remove_stale() -> io::Result<()> {
    let format = "{{.Label \"com.docker.compose.project\"}} \
                 {{.Label \"com.docker.compose.project.working_dir\"}}";
    let listed = docker(["ps", "--all", "--format", format]).await?;
    let stale: BTreeSet<&str> = listed
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter(|(name, dir)| name.starts_with(run_dir::PREFIX) && is_gone(Path::new(dir)))
        .map(|(name, _)| name)
        .collect();
    for name in stale {
        let label = format!("label=com.docker.compose.project={name}");
        for (list, remove) in CLEANUP_COMMANDS {
            let ids = docker([list, &["--quiet", "--filter", &label]].concat()).await?;
            if !ids.is_empty() {
                docker(remove.iter().copied().chain(ids.lines())).await?;
            }
        }
    }
    Ok(())
}

fn engine_error(source: io::Error) -> ProcessesError {
    ProcessesError::Engine { source }
}

/// Whether a directory certainly does not exist. Directories of other users may be inaccessible.
fn is_gone(dir: &Path) -> bool {
    dir.try_exists().is_ok_and(|there| !there)
}

/// With `DOCKER_HOST=ssh://…`, each command is a new SSH connection, and sshd drops them above ten.
pub(crate) const CONCURRENT_COMMANDS_MAX: usize = 4;

/// Returns the command that runs Compose, as a Docker plugin or as a separate program.
pub(crate) async fn compose_command() -> Command {
    if docker(["compose", "version"]).await.is_err() {
        return Command::new("docker-compose");
    }
    let mut command = Command::new(ENGINE);
    command.arg("compose");
    command
}

/// Runs `docker` and returns its output.
pub(crate) async fn docker<'a>(args: impl IntoIterator<Item = &'a str>) -> io::Result<String> {
    run_command(Command::new(ENGINE).args(args)).await
}

/// Runs a command and returns its output, or an error with its last error messages. Ctrl-C in the terminal does not interrupt it.
pub(crate) async fn run_command(command: &mut Command) -> io::Result<String> {
    let name = command.as_std().get_program().to_string_lossy().into_owned();
    command.stdin(Stdio::null()).process_group(0).kill_on_drop(true);
    let output = timeout(COMMAND_TIMEOUT, command.output()).await.unwrap_or_else(|_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {COMMAND_TIMEOUT:?}")))
    });
    let output =
        output.map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = errors.lines().filter(|line| !line.trim().is_empty()).collect();
    let last = lines[lines.len().saturating_sub(ERROR_LINES_MAX)..].join("\n");
    // Container engines exit with 1 for every failure, so only their message tells that an object exists.
    let kind = if last.contains("already exists") {
        io::ErrorKind::AlreadyExists
    } else {
        io::ErrorKind::Other
    };
    Err(io::Error::new(kind, format!("{name}: {last}")))
}
