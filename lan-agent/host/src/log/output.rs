//! Writes to standard output, standard error, a file or syslog without blocking the caller.
//!
//! ```text
//! any thread ──▶ NonBlockingOutput ──▶ [ queue, QUEUE_LEN_MAX ] ──▶ writer thread ──▶ pipe, terminal, disk
//!                  `──▶ queue full: line dropped and counted
//! ```
//!
//! If nobody reads the pipe, the terminal is paused or the disk hangs, only the writer thread
//! blocks. When it can write again, it logs the number of dropped lines.

use std::{
    io::{self, Write},
    mem,
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use primitives::{series, series::Counter};
use tracing::error;

use super::{
    file::{LogFile, LogFileConfig},
    syslog::SyslogSender,
};

/// Maximum bytes in the queue: a few seconds of logging at level `debug`.
const QUEUE_LEN_MAX: usize = 4 << 20;

/// Minimum free space in the queue before the number of dropped lines is logged, so that this line
/// is not dropped as well.
const REPORT_LEN_MAX: usize = 4 << 10;

series! {
    struct LogMetrics {
        /// Log lines dropped because the output was blocked or failed.
        dropped: Counter = "causeway.log.dropped",
    }
}

#[derive(Debug)]
pub enum OutputTarget {
    Stdout,
    Stderr,
    File(LogFile),
    Syslog(SyslogSender),
}

/// Handle to a queue of text to write. Clones share the queue.
#[derive(Clone, derive_more::Debug)]
#[debug("NonBlockingOutput {{ .. }}")]
pub struct NonBlockingOutput(Arc<OutputState>);

struct OutputState {
    queue: Mutex<Queue>,
    /// Notified when text was queued or everything was written.
    changed: Condvar,
    dropped: Counter,
}

#[derive(Default)]
struct Queue {
    text: Vec<u8>,
    /// Lines dropped since the queue was last emptied.
    dropped: u64,
    /// Whether to reopen the file before the next write.
    reopen: bool,
    /// Whether all text taken from the queue has been written.
    idle: bool,
}

impl OutputTarget {
    /// Opens a file for appending, and creates it if needed.
    pub fn file(config: LogFileConfig) -> io::Result<Self> {
        LogFile::open(config).map(Self::File)
    }

    fn name(&self) -> String {
        match self {
            OutputTarget::Stdout => "standard output".to_owned(),
            OutputTarget::Stderr => "standard error".to_owned(),
            OutputTarget::File(file) => file.path().display().to_string(),
            OutputTarget::Syslog(_) => "syslog".to_owned(),
        }
    }

    fn write(&mut self, text: &[u8]) -> io::Result<()> {
        match self {
            OutputTarget::Stdout => {
                io::stdout().write_all(text).and_then(|()| io::stdout().flush())
            }
            OutputTarget::Stderr => io::stderr().write_all(text),
            OutputTarget::File(file) => file.write(text),
            OutputTarget::Syslog(syslog) => syslog.send(text),
        }
    }

    /// Reopens the file by its path, after the old file was renamed.
    fn reopen(&mut self) {
        let OutputTarget::File(file) = self else { return };
        if let Err(error) = file.reopen() {
            error!(path = %file.path().display(), %error, "could not reopen the log file");
        }
    }
}

impl NonBlockingOutput {
    /// Starts the writer thread.
    pub fn start(target: OutputTarget) -> io::Result<Self> {
        let dropped = LogMetrics::resolve().dropped;
        let shared =
            Arc::new(OutputState { queue: Mutex::default(), changed: Condvar::new(), dropped });
        let writer = shared.clone();
        thread::Builder::new().name("log".to_owned()).spawn(move || writer.run(target))?;
        Ok(Self(shared))
    }

    /// Queues complete lines, or drops them if the queue is full.
    pub fn enqueue(&self, text: &[u8]) {
        let mut queue = self.0.queue.lock();
        if queue.text.len() + text.len() > QUEUE_LEN_MAX {
            let lines = count_lines(text);
            queue.dropped += lines;
            self.0.dropped.increment(lines);
            return;
        }
        queue.text.extend_from_slice(text);
        if queue.idle {
            self.0.changed.notify_all();
        }
    }

    /// Reopens the file after it was rotated.
    pub fn reopen(&self) {
        self.0.queue.lock().reopen = true;
        self.0.changed.notify_all();
    }

    /// Waits until everything is written, or until the timeout. Returns whether everything is
    /// written.
    pub fn flush_within(&self, timeout: Duration) -> bool {
        let pending = |queue: &mut Queue| !queue.text.is_empty() || !queue.idle;
        let mut queue = self.0.queue.lock();
        !self.0.changed.wait_while_for(&mut queue, pending, timeout).timed_out()
    }
}

impl Write for NonBlockingOutput {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.enqueue(text);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl OutputState {
    fn run(&self, mut target: OutputTarget) {
        let mut unreported = 0;
        loop {
            let Queue { text, dropped, reopen, .. } = self.take();
            unreported += dropped;
            if reopen {
                target.reopen();
            }
            if target.write(&text).is_err() {
                let lines = count_lines(&text);
                self.dropped.increment(lines);
                unreported += lines;
            } else if unreported > 0
                && self.queue.lock().text.len() + REPORT_LEN_MAX < QUEUE_LEN_MAX
            {
                error!(
                    lines = unreported,
                    output = target.name(),
                    "log lines dropped: the output was blocked or failed"
                );
                unreported = 0;
            }
        }
    }

    /// Waits for text, and takes all of it.
    fn take(&self) -> Queue {
        let mut queue = self.queue.lock();
        queue.idle = true;
        self.changed.notify_all();
        let is_empty = |queue: &mut Queue| queue.text.is_empty() && !queue.reopen;
        self.changed.wait_while(&mut queue, is_empty);
        mem::take(&mut *queue)
    }
}

fn count_lines(text: &[u8]) -> u64 {
    text.iter().filter(|byte| **byte == b'\n').count() as u64
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        io::{BufRead, BufReader},
        os::fd::AsRawFd,
    };

    use super::*;

    const FLUSH_TIMEOUT: Duration = Duration::from_secs(20);

    #[test]
    fn blocked_output_does_not_block_writers() {
        let (reader, writer) = io::pipe().unwrap();
        let path = format!("/proc/self/fd/{}", writer.as_raw_fd()).into();
        let config = LogFileConfig { path, ..Default::default() };
        let output = NonBlockingOutput::start(OutputTarget::file(config).unwrap()).unwrap();
        let line = format!("{}\n", "x".repeat(1023));
        // More than the pipe buffer holds, so that the writer thread blocks.
        let first = 128;
        output.enqueue(line.repeat(first).as_bytes());
        while !output.0.queue.lock().text.is_empty() {
            thread::yield_now();
        }
        let count = 2 * QUEUE_LEN_MAX / line.len();
        (0..count).for_each(|_| output.enqueue(line.as_bytes()));
        assert!(!output.flush_within(Duration::ZERO), "the pipe is not read");
        let dropped = output.0.queue.lock().dropped as usize;
        assert_eq!(dropped, count - QUEUE_LEN_MAX / line.len());
        let written = BufReader::new(reader).lines().take(first + count - dropped);
        assert!(
            written.map(Result::unwrap).all(|read| read.len() == 1023),
            "lines must be complete"
        );
        assert!(output.flush_within(FLUSH_TIMEOUT));
    }

    #[test]
    fn rotated_log_file_is_reopened() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let moved = dir.path().join("log.1");
        let config = LogFileConfig { path: path.clone(), ..Default::default() };
        let output = NonBlockingOutput::start(OutputTarget::file(config).unwrap()).unwrap();
        output.enqueue(b"one\n");
        assert!(output.flush_within(FLUSH_TIMEOUT));
        fs::rename(&path, &moved).unwrap();
        output.reopen();
        output.enqueue(b"two\n");
        assert!(output.flush_within(FLUSH_TIMEOUT));
        assert_eq!(fs::read_to_string(moved).unwrap(), "one\n");
        assert_eq!(fs::read_to_string(path).unwrap(), "two\n");
    }
}
