//! Live log streams for HTTP clients.
//!
//! ```text
//! log output ──▶ LogSource ──▶ LogSink ──▶ [ up to LINES_MAX lines ] ──▶ LogLines ──▶ client
//!                                 `──▶ if full: counted as lost
//! ```
//!
//! A client that reads too slowly loses lines and is told how many. Logging never waits for
//! clients.

pub mod escape;
pub mod file;
pub mod output;
pub mod syslog;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use tokio::sync::mpsc;
use tracing::Level;

/// Maximum number of queued lines per client, as in Consul.
pub const LINES_MAX: usize = 512;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogFormat {
    /// The minimum severity, independent of the agent's own log level.
    pub level: Level,
    /// Whether to format lines as JSON.
    pub json: bool,
}

pub trait LogSource: Send + Sync + 'static {
    /// Starts a log stream, which ends when it is dropped; `None` if there are too many streams.
    fn subscribe(&self, wanted: LogFormat) -> Option<LogLines>;
}

/// A process without a log.
pub struct NoLog;

impl LogSource for NoLog {
    fn subscribe(&self, _wanted: LogFormat) -> Option<LogLines> {
        Some(channel(|| ()).1)
    }
}

/// Parses Consul's name of a log level, ignoring case.
pub fn parse_level(name: &str) -> Option<Level> {
    match name.to_ascii_uppercase().as_str() {
        "TRACE" => Some(Level::TRACE),
        "DEBUG" => Some(Level::DEBUG),
        "INFO" => Some(Level::INFO),
        "WARN" | "WARNING" => Some(Level::WARN),
        "ERR" | "ERROR" => Some(Level::ERROR),
        _ => None,
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogLine {
    /// Includes the line break.
    Text(Bytes),
    /// The number of lines lost at this point.
    Lost(u64),
}

/// The sending side of a log stream. Clones share the queue.
#[derive(Clone)]
pub struct LogSink {
    /// Each line with the number of lines lost before it.
    queue: mpsc::Sender<(u64, Bytes)>,
    lost: Arc<AtomicU64>,
}

/// The receiving side of a log stream.
#[derive(derive_more::Debug)]
#[debug("Lines {{ waiting: {:?} }}", queue.len())]
pub struct LogLines {
    queue: mpsc::Receiver<(u64, Bytes)>,
    lost: Arc<AtomicU64>,
    /// A line to return after the notice about lost lines.
    next: Option<Bytes>,
    on_drop: Option<Box<dyn FnOnce() + Send + Sync>>,
}

/// Creates a log stream. `leave` is called when the receiving side is dropped.
pub fn channel(leave: impl FnOnce() + Send + Sync + 'static) -> (LogSink, LogLines) {
    let (sender, receiver) = mpsc::channel(LINES_MAX);
    let lost = Arc::new(AtomicU64::new(0));
    let sink = LogSink { queue: sender, lost: lost.clone() };
    (sink, LogLines { queue: receiver, lost, next: None, on_drop: Some(Box::new(leave)) })
}

impl LogSink {
    /// Queues a line, or counts it as lost if the queue is full.
    pub fn send(&self, line: Bytes) {
        let before = self.lost.swap(0, Ordering::Relaxed);
        if self.queue.try_send((before, line)).is_err() {
            self.lost.fetch_add(before + 1, Ordering::Relaxed);
        }
    }
}

impl LogLines {
    /// Returns the next line; `None` after the end of the stream.
    pub async fn next(&mut self) -> Option<LogLine> {
        if let Some(line) = self.next.take() {
            return Some(LogLine::Text(line));
        }
        let (lost, line) = match self.queue.try_recv() {
            Ok(received) => received,
            // Report lines lost at the end before waiting for more.
            Err(_) => match self.lost.swap(0, Ordering::Relaxed) {
                0 => self.queue.recv().await?,
                lost => return Some(LogLine::Lost(lost)),
            },
        };
        if lost == 0 {
            return Some(LogLine::Text(line));
        }
        self.next = Some(line);
        Some(LogLine::Lost(lost))
    }
}

impl Drop for LogLines {
    fn drop(&mut self) {
        if let Some(leave) = self.on_drop.take() {
            leave();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(number: usize) -> Bytes {
        format!("{number}\n").into()
    }

    #[tokio::test]
    async fn slow_reader_receives_the_number_of_lost_lines() {
        let (sink, mut lines) = channel(|| ());
        (0..LINES_MAX + 7).for_each(|number| sink.send(text(number)));
        assert_eq!(lines.next().await, Some(LogLine::Text(text(0))));
        sink.send(text(9999));
        for number in 1..LINES_MAX {
            assert_eq!(lines.next().await, Some(LogLine::Text(text(number))));
        }
        assert_eq!(lines.next().await, Some(LogLine::Lost(7)));
        assert_eq!(lines.next().await, Some(LogLine::Text(text(9999))));
        (0..LINES_MAX + 3).for_each(|number| sink.send(text(number)));
        for number in 0..LINES_MAX {
            assert_eq!(lines.next().await, Some(LogLine::Text(text(number))));
        }
        assert_eq!(lines.next().await, Some(LogLine::Lost(3)), "also at the end");
        drop(sink);
        assert_eq!(lines.next().await, None);
    }

    #[test]
    fn level_names_match_consul() {
        assert_eq!(parse_level("err"), Some(Level::ERROR));
        assert_eq!(parse_level("Warn"), Some(Level::WARN));
        assert_eq!(parse_level("bogus"), None);
    }
}
