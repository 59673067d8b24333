//! `causeway health-check`: the health check of the container image.
//!
//! The agent answers on a Unix socket, so the check needs no address, certificate or token. It does not require a
//! leader: orchestrators hide or restart unhealthy containers, and servers could then never elect one.
//!
//! The check waits for a slow start itself. A start period in the image would also apply to the checks of users.

use std::{
    env, fs,
    io::{self, Read},
    os::unix::net::UnixStream,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Context, ensure};
use cli::{CliCommand, Invocation};
use primitives::duration;
use tokio::{io::AsyncWriteExt, net::UnixListener, time::sleep};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

/// Path of the socket. Set by the image.
const SOCKET: &str = "CAUSEWAY_HEALTH_SOCKET";

const TIMEOUT: Duration = Duration::from_secs(3);

/// Pause between questions, and after a failed accept, usually caused by missing file descriptors.
const PAUSE: Duration = Duration::from_millis(100);

/// The answers of the agent.
const STARTING: [u8; 1] = *b"s";
const RUNNING: [u8; 1] = *b"r";

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "health-check",
    about: "Check the agent in this container",
    usage: "[options]",
    help: "Fails if the agent in this container is still starting or does not respond. Passes\n\
           in containers that run another command.",
    flags: cli::flags! {
        "wait=duration" => "Wait this long for an agent that is still starting. The default is 0s.",
    },
    ..CliCommand::local(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let path = call
        .env
        .get(SOCKET)
        .with_context(|| format!("{SOCKET} is not set: this command is for the container image"))?;
    let mut rest = call.args.text("wait").map(duration::parse).transpose().context("-wait")?;
    loop {
        let mut stream = match UnixStream::connect(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return call.print("No agent runs in this container");
            }
            connected => connected.context("cannot connect to the agent")?,
        };
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut answer = [0];
        stream.read_exact(&mut answer).ok().context("the agent does not respond: see its log")?;
        if answer == RUNNING {
            return call.print("The agent is running");
        }
        rest = rest.and_then(|rest| rest.checked_sub(PAUSE));
        ensure!(rest.is_some(), "the agent is starting: see its log");
        thread::sleep(PAUSE);
    }
}

/// Answers the checks until it is dropped.
pub(super) struct HealthResponder {
    has_started: Arc<AtomicBool>,
    _task: Option<AbortOnDropHandle<()>>,
}

impl HealthResponder {
    /// Binds the socket in the image.
    pub(super) fn start() -> Self {
        let listener = env::var_os(SOCKET).and_then(|path| {
            let _absent = fs::remove_file(&path);
            UnixListener::bind(&path)
                .inspect_err(
                    |error| warn!(?path, %error, "cannot bind the socket of the health check"),
                )
                .ok()
        });
        let has_started = Arc::new(AtomicBool::new(false));
        let task = listener.map(|listener| tokio::spawn(respond(listener, has_started.clone())));
        Self { has_started, _task: task.map(AbortOnDropHandle::new) }
    }

    pub(super) fn report_started(&self) {
        self.has_started.store(true, Ordering::Relaxed);
    }
}

async fn respond(listener: UnixListener, has_started: Arc<AtomicBool>) {
    loop {
        match listener.accept().await {
            Ok((mut stream, _)) => {
                let answer = if has_started.load(Ordering::Relaxed) { RUNNING } else { STARTING };
                let _disconnected = stream.write_all(&answer).await;
            }
            Err(_) => sleep(PAUSE).await,
        }
    }
}
