//! `causeway health-check`: the health check of the container image.
//!
//! The agent answers on a Unix socket, so the check needs no address, certificate or token. It does not require a
//! leader: orchestrators hide or restart unhealthy containers, and servers could then never elect one.

use std::{
    env, fs,
    io::{self, Read},
    os::unix::net::UnixStream,
    time::Duration,
};

use anyhow::Context;
use cli::{CliCommand, Invocation};
use tokio::{io::AsyncWriteExt, net::UnixListener, time::sleep};
use tracing::warn;

/// Path of the socket. Set by the image.
const SOCKET: &str = "CAUSEWAY_HEALTH_SOCKET";

const TIMEOUT: Duration = Duration::from_secs(3);

/// Pause after a failed accept, usually caused by missing file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "health-check",
    about: "Check the agent in this container",
    usage: "",
    help: "Fails if the agent in this container is still starting or does not respond. Passes\n\
           in containers that run another command.",
    ..CliCommand::local(run)
};

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let path = call
        .env
        .get(SOCKET)
        .with_context(|| format!("{SOCKET} is not set: this command is for the container image"))?;
    let mut stream = match UnixStream::connect(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return call.print("No agent runs in this container");
        }
        connected => connected.context("cannot connect to the agent")?,
    };
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream
        .read_exact(&mut [0])
        .ok()
        .context("the agent is starting or does not respond: see its log")?;
    call.print("The agent is running")
}

/// Binds the socket in the image. Checks fail until the returned future runs.
pub(super) fn bind() -> impl Future<Output = ()> {
    let listener = env::var_os(SOCKET).and_then(|path| {
        let _absent = fs::remove_file(&path);
        UnixListener::bind(&path)
            .inspect_err(|error| warn!(?path, %error, "cannot bind the socket of the health check"))
            .ok()
    });
    async move {
        let Some(listener) = listener else { return };
        loop {
            match listener.accept().await {
                Ok((mut stream, _)) => drop(stream.write_all(b"\n").await),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    }
}
