//! Runs the handlers of an agent's watches.
//!
//! A program gets the value on standard input and the index in `CONSUL_INDEX`. Unlike the program
//! of a check, it may leave processes running, such as a server that it restarted. If it exceeds
//! its timeout, it is killed with its descendants. The end of its output is logged.

use std::{
    io,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use api::{
    definition::HttpProbe,
    watch::{WatchConfig, WatchHandler},
};
use host::{process_limits, programs};
use primitives::duration;
use rustix::process::Pid;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::unix::pipe::Receiver,
    process::Command,
    time::{Instant, sleep_until, timeout_at},
};

use crate::checks::{CallbackClient, OutputTail, drain, kill_tree, run_on_new_thread};

/// Length of the output that is logged, as in Consul.
const OUTPUT_LEN_MAX: usize = 4 * 1024;

/// Bytes per read.
const READ_LEN: usize = 8 * 1024;

#[derive(Debug, thiserror::Error)]
pub(super) enum HandlerError {
    #[error("no program to run")]
    NoProgram,
    #[error("cannot run {program:?}: {source}")]
    Start { program: String, source: io::Error },
    #[error("{status}, output: {output:?}")]
    Failed { status: ExitStatus, output: String },
    #[error(
        "killed: it did not end within {}, the timeout of the watch. Output: {output:?}",
        duration::format(*.timeout)
    )]
    TimedOut { timeout: Duration, output: String },
    #[error("{0}")]
    HttpFailed(String),
}

/// The change that a handler is notified of.
pub(super) struct WatchEvent<'a> {
    pub(super) index: u64,
    /// The value as a line of JSON.
    pub(super) line: &'a str,
}

/// Runs the handler; returns its output.
pub(super) async fn notify_handler(
    watch: &WatchConfig,
    client: &CallbackClient,
    event: WatchEvent<'_>,
) -> Result<String, HandlerError> {
    match &watch.handler {
        WatchHandler::Program(args) => run(args, event, watch.timeout).await,
        WatchHandler::Shell(line) => {
            let args = ["/bin/sh", "-c", line].map(str::to_owned);
            run(&args, event, watch.timeout).await
        }
        WatchHandler::Http(http) => {
            let request = request(http, &event);
            let sent = client.send(&request, watch.timeout, OUTPUT_LEN_MAX).await;
            sent.map_err(HandlerError::HttpFailed)
        }
    }
}

async fn run(
    args: &[String],
    event: WatchEvent<'_>,
    timeout: Duration,
) -> Result<String, HandlerError> {
    let deadline = Instant::now() + timeout;
    let (program, args) = args.split_first().ok_or(HandlerError::NoProgram)?;
    let failed = |source| HandlerError::Start { program: program.clone(), source };
    let (reader, writer) = io::pipe().map_err(failed)?;
    let mut pipe = Receiver::from_owned_fd(reader.into()).map_err(failed)?;
    let mut command: Command = programs::command(program);
    command
        .args(args)
        .env("CONSUL_INDEX", event.index.to_string())
        .stdin(Stdio::piped())
        .stdout(writer.try_clone().map_err(failed)?)
        .stderr(writer);
    let started = timeout_at(deadline, run_on_new_thread(move || command.spawn())).await;
    let Ok(started) = started else {
        return Err(HandlerError::TimedOut { timeout, output: String::new() });
    };
    let started = started.unwrap_or_else(|_| Err(io::Error::other("cannot create a thread")));
    let mut child = started.map_err(failed)?;
    let id = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    id.into_iter().for_each(process_limits::limit_open_files_of_child);
    let stdin = child.stdin.take();
    let write_input = async {
        if let Some(mut stdin) = stdin {
            // Programs do not have to read their input.
            let _ = stdin.write_all(event.line.as_bytes()).await;
        }
        std::future::pending::<()>().await;
    };
    let mut output = OutputTail::new(OUTPUT_LEN_MAX);
    let mut buffer = [0; READ_LEN];
    let mut open = true;
    let mut write_input = std::pin::pin!(write_input);
    let status = loop {
        tokio::select! {
            biased;
            status = child.wait() => break status.map_err(failed)?,
            () = &mut write_input => {}
            () = sleep_until(deadline) => {
                id.into_iter().for_each(kill_tree);
                return Err(HandlerError::TimedOut { timeout, output: output.text() });
            }
            read = pipe.read(&mut buffer), if open => match read {
                Ok(0) | Err(_) => open = false,
                Ok(len) => output.push(&buffer[..len]),
            },
        }
    };
    // Do not wait for the end of the pipe: remaining processes may keep it open.
    drain(&pipe, &mut output);
    if status.success() {
        Ok(output.text())
    } else {
        Err(HandlerError::Failed { status, output: output.text() })
    }
}

/// Returns the request for an event: that of the configuration, with the value as its body.
fn request(http: &HttpProbe, event: &WatchEvent<'_>) -> HttpProbe {
    let mut request = HttpProbe { body: event.line.into(), ..http.clone() };
    let mut default = |name: &str, value: String| {
        if !request.headers.keys().any(|given| given.eq_ignore_ascii_case(name)) {
            request.headers.insert(name.into(), vec![value.into()]);
        }
    };
    default("Content-Type", "application/json".to_owned());
    default("User-Agent", "Causeway watch".to_owned());
    default("X-Consul-Index", event.index.to_string());
    request
}

#[cfg(test)]
mod tests {
    use api::{acl::Secret, watch::WatchTarget};

    use super::*;
    use crate::checks::tests::process_tracker::ProcessTracker;

    /// Longer than any program in these tests.
    const LONG: Duration = Duration::from_secs(60);

    fn watch(handler: WatchHandler, timeout: Duration) -> WatchConfig {
        WatchConfig {
            target: WatchTarget::Services,
            filter: String::new(),
            datacenter: String::new(),
            stale: false,
            token: Secret::default(),
            handler,
            timeout,
        }
    }

    async fn notify_within(timeout: Duration, script: &str) -> Result<String, HandlerError> {
        let watch = watch(WatchHandler::Shell(script.to_owned()), timeout);
        let event = WatchEvent { index: 7, line: "{\"a\":1}\n" };
        notify_handler(&watch, &CallbackClient::new(Default::default()), event).await
    }

    async fn notify_script(script: &str) -> Result<String, HandlerError> {
        notify_within(LONG, script).await
    }

    #[tokio::test]
    async fn timeout_kills_the_handler_and_its_descendants() {
        let mut tracker = ProcessTracker::new();
        let line = tracker.script(
            "trap '' TERM; exec 9>$PIPE; echo here >&9
             sh -c 'echo here >&9; exec sleep 1000' & echo begun; while true; do sleep 1000; done",
        );
        let (result, ()) =
            tokio::join!(notify_within(Duration::from_secs(3), &line), tracker.wait_for(2));
        let error = result.unwrap_err().to_string();
        assert!(error.starts_with("killed: it did not end within 3s"), "{error}");
        assert!(error.contains("begun"), "{error}");
        tracker.wait_until_gone().await;
    }

    #[tokio::test]
    async fn program_receives_value_and_index() {
        assert_eq!(notify_script("echo $CONSUL_INDEX; cat").await.unwrap(), "7\n{\"a\":1}\n");
    }

    #[tokio::test]
    async fn background_processes_do_not_delay_the_watch() {
        let notified = notify_script("sleep 30 & echo started");
        tokio::time::timeout(std::time::Duration::from_secs(20), notified).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn failure_reports_exit_status_and_output() {
        let error = notify_script("echo oh no >&2; exit 3").await.unwrap_err().to_string();
        assert!(error.contains("exit status: 3") && error.contains("oh no"), "{error}");
        let missing = WatchHandler::Program(vec!["/nowhere/at-all".to_owned()]);
        let event = WatchEvent { index: 7, line: "" };
        let error =
            notify_handler(&watch(missing, LONG), &CallbackClient::new(Default::default()), event)
                .await
                .unwrap_err()
                .to_string();
        assert!(error.contains("/nowhere/at-all"), "{error}");
    }
}
