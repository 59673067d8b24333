//! `exec=`: runs a program without a shell. As in Nomad, it prints IP addresses separated by white space, or fails
//! with a message on standard error.

use std::{
    net::{IpAddr, SocketAddr},
    process::Stdio,
};

use anyhow::{Context, bail, ensure};
use host::programs;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    process::{Child, Command},
};

/// Enough for tens of thousands of addresses.
const OUTPUT_LEN_MAX: u64 = 1 << 20;

/// Characters of standard error that are logged.
const MESSAGE_LEN_MAX: usize = 1024;

/// Kills a program that has not ended, together with its children.
struct RunningProgram(Child);

impl Drop for RunningProgram {
    fn drop(&mut self) {
        if let Some(group) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _already_ended = kill_process_group(group, Signal::KILL);
        }
    }
}

pub(super) async fn addresses(path: &str, args: &[String]) -> anyhow::Result<Vec<String>> {
    let mut command: Command = programs::command(path);
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut program =
        RunningProgram(command.process_group(0).spawn().context("cannot start the program")?);
    let (output, message) =
        tokio::try_join!(read(program.0.stdout.take()), read(program.0.stderr.take()))?;
    let status = program.0.wait().await?;
    ensure!(status.success(), "{status}: {:.MESSAGE_LEN_MAX$}", message.trim());
    let is_address =
        |word: &str| word.parse::<IpAddr>().is_ok() || word.parse::<SocketAddr>().is_ok();
    if let Some(index) = output.split_whitespace().position(|word| !is_address(word)) {
        bail!("word {} of the output is not an IP address", index + 1);
    }
    Ok(output.split_whitespace().map(str::to_owned).collect())
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    pipe.context("the program has no output")?
        .take(OUTPUT_LEN_MAX + 1)
        .read_to_end(&mut bytes)
        .await?;
    ensure!(
        bytes.len() as u64 <= OUTPUT_LEN_MAX,
        "the output is longer than {OUTPUT_LEN_MAX} bytes"
    );
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
