//! Runs the handlers of an agent's watches.
//!
//! A program gets the value on standard input and the index in `CONSUL_INDEX`. Unlike the program
//! of a check, it may leave processes running, such as a server that it restarted. If it exceeds
//! its timeout, it is killed with its descendants.
//!
//! Errors are logged, so they contain neither arguments, nor the path of a URL, nor any output. The path of a webhook
//! is its secret, and an output can repeat it or the value of a key.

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
    io::AsyncWriteExt,
    process::Command,
    time::{Instant, sleep_until, timeout_at},
};

use crate::checks::{JsonClient, kill_tree, run_on_new_thread};

#[derive(Debug, thiserror::Error)]
pub(super) enum HandlerError {
    #[error("no program to run")]
    NoProgram,
    #[error("cannot run the program: {0}")]
    Start(#[from] io::Error),
    #[error("{0}: run the program with `causeway watch` to see its output")]
    Failed(ExitStatus),
    #[error("killed: it did not end within {}, the timeout of the watch", duration::format(*.0))]
    TimedOut(Duration),
    #[error("{0}")]
    HttpFailed(String),
}

/// The change that a handler is notified of.
pub(super) struct WatchEvent<'a> {
    pub(super) index: u64,
    /// The value as a line of JSON.
    pub(super) line: &'a str,
}

pub(super) async fn notify_handler(
    watch: &WatchConfig,
    client: &JsonClient,
    event: WatchEvent<'_>,
) -> Result<(), HandlerError> {
    match &watch.handler {
        WatchHandler::Program(args) => run(args, event, watch.timeout).await,
        WatchHandler::Shell(line) => {
            let args = ["/bin/sh", "-c", line].map(str::to_owned);
            run(&args, event, watch.timeout).await
        }
        WatchHandler::Http(http) => {
            let sent = client.deliver(&request(http, &event), watch.timeout).await;
            sent.map_err(HandlerError::HttpFailed)
        }
    }
}

async fn run(
    args: &[String],
    event: WatchEvent<'_>,
    timeout: Duration,
) -> Result<(), HandlerError> {
    let deadline = Instant::now() + timeout;
    let (program, args) = args.split_first().ok_or(HandlerError::NoProgram)?;
    let mut command: Command = programs::command(program);
    command
        .args(args)
        .env("CONSUL_INDEX", event.index.to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let started = timeout_at(deadline, run_on_new_thread(move || command.spawn())).await;
    let started = started.map_err(|_| HandlerError::TimedOut(timeout))?;
    let mut child = started.unwrap_or_else(|_| Err(io::Error::other("cannot create a thread")))?;
    let id = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    id.into_iter().for_each(process_limits::limit_open_files_of_child);

    let stdin = child.stdin.take();
    let write_input_until_deadline = async {
        if let Some(mut stdin) = stdin {
            // Programs do not have to read their input.
            let _ = timeout_at(deadline, stdin.write_all(event.line.as_bytes())).await;
        }
        sleep_until(deadline).await;
    };
    let status = tokio::select! {
        biased;
        status = child.wait() => status?,
        () = write_input_until_deadline => {
            id.into_iter().for_each(kill_tree);
            return Err(HandlerError::TimedOut(timeout));
        }
    };
    if status.success() { Ok(()) } else { Err(HandlerError::Failed(status)) }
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

    async fn notify_within(timeout: Duration, script: &str) -> Result<(), HandlerError> {
        let watch = watch(WatchHandler::Shell(script.to_owned()), timeout);
        let event = WatchEvent { index: 7, line: "{\"a\":1}\n" };
        notify_handler(&watch, &JsonClient::new("", Default::default()), event).await
    }

    async fn notify_script(script: &str) -> Result<(), HandlerError> {
        notify_within(LONG, script).await
    }

    #[tokio::test]
    async fn timeout_kills_the_handler_and_its_descendants() {
        let mut tracker = ProcessTracker::new();
        let line = tracker.script(
            "trap '' TERM; exec 9>$PIPE; echo here >&9
             sh -c 'echo here >&9; exec sleep 1000' & while true; do sleep 1000; done",
        );
        let (result, ()) =
            tokio::join!(notify_within(Duration::from_secs(3), &line), tracker.wait_for(2));
        let error = result.unwrap_err().to_string();
        assert!(error.starts_with("killed: it did not end within 3s"), "{error}");
        tracker.wait_until_gone().await;
    }

    #[tokio::test]
    async fn program_receives_value_and_index() {
        notify_script(r#"test "$CONSUL_INDEX $(cat)" = '7 {"a":1}'"#).await.unwrap();
    }

    #[tokio::test]
    async fn background_processes_do_not_delay_the_watch() {
        let notified = notify_script("sleep 30 & echo started");
        tokio::time::timeout(std::time::Duration::from_secs(20), notified).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn failure_reports_the_exit_status_but_no_output() {
        let error = notify_script("echo oh no >&2; exit 3").await.unwrap_err().to_string();
        assert!(error.contains("exit status: 3") && !error.contains("oh no"), "{error}");
        let missing = WatchHandler::Program(vec!["/nowhere/at-all".to_owned()]);
        let event = WatchEvent { index: 7, line: "" };
        let error =
            notify_handler(&watch(missing, LONG), &JsonClient::new("", Default::default()), event)
                .await
                .unwrap_err()
                .to_string();
        assert!(error.contains("No such file"), "{error}");
    }
}
