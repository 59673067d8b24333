//! Logging as text or JSON lines, to standard output, to a file, to syslog, and to clients of
//! `/v1/agent/monitor`. Text from requests stays on its line ([`lines`]). Logging never blocks the caller. Ended spans of requests take the same way to
//! the exporter of traces.

mod lines;
mod spans;
mod streams;
mod syslog;

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    fs, io,
    os::unix::fs::MetadataExt,
    panic,
    path::Path,
    process::ExitCode,
    thread,
    time::Duration,
};

use anyhow::Context;
use api::rpc::span::ENDED_SPANS;
use host::log::{
    file::LogFileConfig,
    output::{NonBlockingOutput, OutputTarget},
    syslog::{SyslogConfig, SyslogSender},
};
use serde::{Serialize, Serializer};
use tracing::{Level as Severity, level_filters::LevelFilter};
use tracing_subscriber::{
    Layer, Registry, filter::Targets, fmt, layer::SubscriberExt, reload, util::SubscriberInitExt,
};

pub use self::{spans::SpanExport, streams::LogStreams};

use self::{lines::EscapedLines, syslog::SyslogLines};
use crate::terminal::Terminal;

/// Where and how to log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LogOptions {
    /// Minimum level.
    #[serde(serialize_with = "display_string")]
    pub level: tracing::Level,
    /// JSON lines instead of text.
    pub json: bool,
    /// In addition to standard output.
    #[serde(serialize_with = "file_path")]
    pub file: Option<LogFileConfig>,
    /// Whether the file replaces standard output.
    pub file_only: bool,
}

impl LogOptions {
    /// Returns the options of a log on standard output.
    pub fn without_file(level: tracing::Level, json: bool) -> Self {
        Self { level, json, file: None, file_only: false }
    }
}

/// Parses the value of a flag such as `-log-level`.
pub fn parse_level(name: &str) -> anyhow::Result<Severity> {
    let unknown = || format!("unknown level {name:?}: use trace, debug, info, warn or err");
    host::log::parse_level(name).with_context(unknown)
}

/// Maximum time to flush each output at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Log targets of the crates of this project.
const OWN_CRATES: [&str; 15] = [
    "api",
    "causeway",
    "certs",
    "cli",
    "dc_server",
    "drills",
    "host",
    "lan_agent",
    "proxy",
    "raft",
    "server",
    "state",
    "topology",
    "transport",
    "wan_federation",
];

#[derive(Clone)]
pub struct LevelHandle(reload::Handle<Targets, Registry>);

impl LevelHandle {
    pub fn set(&self, level: Severity) {
        if let Err(error) = self.0.modify(|filter| *filter = filter_for(level)) {
            tracing::warn!(%error, "could not change the log level");
        }
    }
}

/// Log, standard output and standard error of a process. Writing to them never blocks.
pub struct Logging {
    pub level: LevelHandle,
    /// Live log streams.
    pub streams: LogStreams,
    /// Spans of requests.
    pub spans: SpanExport,
    file: Option<NonBlockingOutput>,
    stdout: NonBlockingOutput,
    stderr: NonBlockingOutput,
    syslog: Option<NonBlockingOutput>,
}

impl Logging {
    pub fn print(&self, text: &str) {
        self.stdout.enqueue(text.as_bytes());
    }

    /// Reopens the log file after it was rotated.
    pub fn reopen(&self) {
        if let Some(file) = &self.file {
            file.reopen();
        }
    }

    /// Prints the error, if there is one, and returns the exit code.
    pub fn finish(self, outcome: anyhow::Result<()>) -> ExitCode {
        match outcome {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                self.stderr.enqueue(format!("{error:#}\n").as_bytes());
                ExitCode::FAILURE
            }
        }
    }
}

impl Drop for Logging {
    fn drop(&mut self) {
        for output in self.file.iter().chain([&self.stdout, &self.stderr]).chain(&self.syslog) {
            output.flush_within(FLUSH_TIMEOUT);
        }
    }
}

/// Starts logging. Can be called only once in a process.
pub fn start(config: &LogOptions) -> anyhow::Result<Logging> {
    start_with_syslog(config, None)
}

/// Same, with a copy of each line for syslog.
pub fn start_with_syslog(
    config: &LogOptions,
    daemon: Option<&SyslogConfig>,
) -> anyhow::Result<Logging> {
    let stdout = NonBlockingOutput::start(OutputTarget::Stdout)?;
    let stderr = NonBlockingOutput::start(OutputTarget::Stderr)?;
    let file = config.file.as_ref().map(open_file).transpose()?;
    let (filter, handle) = reload::Layer::new(filter_for(config.level));
    let mut outputs = Vec::new();
    if !config.file.as_ref().is_some_and(|file| config.file_only || is_stdout(&file.path)) {
        let writer = stdout.clone();
        let colours = Terminal::of(io::stdout()).is_some_and(|terminal| terminal.has_colours);
        outputs.push(format_layer(config.json, colours, move || writer.clone()));
    }
    if let Some(writer) = file.clone() {
        outputs.push(format_layer(config.json, false, move || writer.clone()));
    }
    let syslog = daemon.cloned().map(SyslogSender::new).map(OutputTarget::Syslog);
    let syslog = syslog.map(NonBlockingOutput::start).transpose()?;
    if let Some((output, daemon)) = syslog.clone().zip(daemon) {
        let lines = SyslogLines { output, facility: daemon.facility };
        outputs.push(format_layer(config.json, false, lines));
    }
    let (streams, mut layers) = LogStreams::new();
    let (spans, span_layer) = SpanExport::new();
    layers.extend([Box::new(outputs.with_filter(filter)), span_layer]);
    tracing_subscriber::registry().with(layers).try_init()?;
    log_panics(stderr.clone());
    if let Some(daemon) = daemon
        && let Err(error) = daemon.check()
    {
        let socket = daemon.socket.display();
        tracing::warn!(%socket, %error, "cannot reach syslog: start its daemon, or set syslog_socket");
    }
    Ok(Logging { level: LevelHandle(handle), streams, spans, file, stdout, stderr, syslog })
}

fn open_file(config: &LogFileConfig) -> anyhow::Result<NonBlockingOutput> {
    let failed = || format!("cannot open the log file {}", config.path.display());
    let file = OutputTarget::file(config.clone()).with_context(failed)?;
    Ok(NonBlockingOutput::start(file)?)
}

/// Returns whether a file receives standard output, and so would get each line twice.
fn is_stdout(path: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    identity(path).is_some_and(|file| Some(file) == identity(Path::new("/proc/self/fd/1")))
}

/// Logs panics, and writes them to standard error without blocking.
fn log_panics(stderr: NonBlockingOutput) {
    panic::set_hook(Box::new(move |panic| {
        let thread = thread::current();
        let thread = thread.name().unwrap_or("unnamed");
        let backtrace = Backtrace::capture();
        let trace = match backtrace.status() {
            BacktraceStatus::Captured => format!("\n{backtrace}"),
            _ => String::new(),
        };
        stderr.enqueue(format!("thread '{thread}' {panic}{trace}\n").as_bytes());
        tracing::error!(thread, "{panic}{trace}");
    }));
}

fn format_layer<W>(json: bool, colours: bool, writer: W) -> Box<dyn Layer<Registry> + Send + Sync>
where
    W: for<'a> fmt::MakeWriter<'a> + Send + Sync + 'static,
{
    let output = EscapedLines { output: writer, colours: colours && !json };
    let layer = fmt::layer().with_ansi(false).with_target(true).with_writer(output);
    // They would be written to standard error, which may block.
    let layer = layer.log_internal_errors(false);
    if json { Box::new(layer.json()) } else { Box::new(layer) }
}

/// Libraries log details at `info` that only their developers need.
fn filter_for(level: Severity) -> Targets {
    let libraries = match level {
        Severity::TRACE => LevelFilter::TRACE,
        Severity::DEBUG => LevelFilter::INFO,
        Severity::INFO | Severity::WARN => LevelFilter::WARN,
        Severity::ERROR => LevelFilter::ERROR,
    };
    // It reports normal restarts as warnings and errors. `raft` logs what matters.
    let openraft = match level {
        Severity::TRACE | Severity::DEBUG => libraries,
        Severity::INFO | Severity::WARN | Severity::ERROR => LevelFilter::OFF,
    };
    Targets::new()
        .with_default(libraries)
        .with_target("openraft", openraft)
        // Otherwise the level of the crate `raft` would apply.
        .with_target("raft_log", libraries)
        .with_target(ENDED_SPANS, LevelFilter::OFF)
        .with_targets(OWN_CRATES.map(|target| (target, LevelFilter::from_level(level))))
}

fn file_path<S: Serializer>(
    value: &Option<LogFileConfig>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    value.as_ref().map(|file| &file.path).serialize(serializer)
}

fn display_string<S: Serializer>(
    value: &impl std::fmt::Display,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_only_log_warnings() {
        let filter = filter_for(Severity::INFO);
        for target in ["raft_log::raft_log", "quinn::connection"] {
            assert!(!filter.would_enable(target, &Severity::INFO), "{target}");
            assert!(filter.would_enable(target, &Severity::WARN), "{target}");
        }
    }

    #[test]
    fn openraft_is_silent_unless_details_are_requested() {
        let is_logged =
            |level| filter_for(level).would_enable("openraft::core::raft_core", &Severity::WARN);
        assert!(!is_logged(Severity::INFO));
        assert!(is_logged(Severity::TRACE));
        assert!(filter_for(Severity::INFO).would_enable("dc_server::raft", &Severity::INFO));
    }
}
