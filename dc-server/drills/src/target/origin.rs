//! The place from which a probe or an observer acts: this machine, or a container.

use std::{
    collections::BTreeSet,
    fmt,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use tokio::{process::Command, time::timeout};
use topology::Datacenter;

use super::{
    companion::connection::CompanionConnection,
    request::{NetworkRequest, Reply, quote, timed_out},
    secrets,
};
use crate::processes::containers::ENGINE;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeAction {
    Network(NetworkRequest),
    /// A program and its arguments.
    Command(Vec<String>),
}

#[derive(Debug, Clone)]
pub enum Origin {
    Host,
    Container(Arc<ContainerOrigin>),
}

/// An origin, and the datacenter in which it stands.
#[derive(Debug, Clone)]
pub struct Place {
    pub(crate) origin: Origin,
    pub(crate) dc: Option<Datacenter>,
}

/// What the active faults have taken away, beside stopped containers.
#[derive(Debug, Default)]
pub(crate) struct Loss {
    pub(crate) datacenters: BTreeSet<Datacenter>,
    /// Whether links between containers are cut. A place without a datacenter still reaches both sides, so it cannot show
    /// what the surviving side has.
    pub(crate) is_cut: bool,
}

impl Place {
    pub(crate) const HOST: Self = Self { origin: Origin::Host, dc: None };

    pub(crate) fn survives(&self, loss: &Loss) -> bool {
        let is_left = self.dc.as_ref().map_or(!loss.is_cut, |dc| !loss.datacenters.contains(dc));
        is_left && !self.origin.is_down()
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.origin, &self.dc) {
            (Origin::Host, _) => write!(f, "the host"),
            (Origin::Container(container), None) => write!(f, "{}", container.name),
            (Origin::Container(container), Some(dc)) => write!(f, "{}.{dc}", container.name),
        }
    }
}

#[derive(Debug, Default)]
pub struct ContainerOrigin {
    pub(crate) id: String,
    pub(crate) name: String,
    /// Whether the drill has stopped or frozen the container.
    pub(crate) is_down: AtomicBool,
    /// Replaced when the container restarts, because it then has a new network namespace.
    pub(crate) companion: ArcSwapOption<CompanionConnection>,
}

impl Origin {
    /// Tells whether a fault has taken the place itself. Failures there say nothing about the application.
    pub(crate) fn is_down(&self) -> bool {
        matches!(self, Self::Container(container) if container.is_down.load(Ordering::Relaxed))
    }

    pub(crate) async fn send(
        &self,
        request: &NetworkRequest,
        within: Duration,
    ) -> Result<Reply, String> {
        let Self::Container(container) = self else { return request.send(within).await };
        match container.companion.load_full() {
            Some(companion) => companion.send(request, within).await,
            None => Err(format!("the container {} is not running", container.name)),
        }
    }

    pub(crate) async fn perform(
        &self,
        action: &ProbeAction,
        within: Duration,
    ) -> Result<Reply, String> {
        let words = match (action, self) {
            (ProbeAction::Network(request), _) => return self.send(request, within).await,
            (ProbeAction::Command(words), Self::Host) => words.clone(),
            (ProbeAction::Command(words), Self::Container(container)) => {
                [&[ENGINE, "exec", &container.id].map(str::to_owned)[..], words].concat()
            }
        };
        let (program, arguments) = words.split_first().ok_or("the command is empty")?;
        let text = run(Command::new(program).args(arguments), within).await?;
        Ok(Reply { text, ..Reply::default() })
    }
}

/// Runs a program of the user, and returns its output. Ctrl-C in the terminal does not reach it. After the timeout, it is
/// killed together with its children.
pub(crate) async fn run(command: &mut Command, within: Duration) -> Result<String, String> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    let child = command.spawn().map_err(|error| format!("cannot run {program}: {error}"))?;
    let mut group = ProcessGroup(child.id());
    let output = timeout(within, child.wait_with_output()).await.map_err(|_| timed_out(within))?;
    group.0 = None;
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    if output.status.success() {
        return Ok(out.into_owned());
    }
    let message = quote(&secrets::hide(if err.trim().is_empty() { &out } else { &err }));
    Err(if message.is_empty() {
        output.status.to_string()
    } else {
        format!("{message} ({})", output.status)
    })
}

/// Kills the group of a process that is still running.
struct ProcessGroup(Option<u32>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        use rustix::process::{Pid, Signal, kill_process_group};
        if let Some(pid) = self.0.and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            // It may just have ended.
            let _ = kill_process_group(pid, Signal::KILL);
        }
    }
}
