//! Sends log lines to the syslog daemon of this machine (RFC 3164), which adds the time and the host name.
//!
//! Each line is one datagram, or ends with a line break if the socket is a stream. The daemon can start late or
//! restart.

use std::{
    io::{self, Write},
    os::unix::net::{UnixDatagram, UnixStream},
    path::PathBuf,
    process,
};

use rustix::io::Errno;
use serde::Serialize;
use tracing::Level;

/// Longer lines are truncated, as rsyslog does by default.
const LINE_LEN_MAX: usize = 8 << 10;

/// In the order of their numbers (RFC 3164, section 4.1.1).
const FACILITIES: &str = "KERN USER MAIL DAEMON AUTH SYSLOG LPR NEWS UUCP CRON AUTHPRIV FTP NTP AUDIT ALERT \
    CLOCK LOCAL0 LOCAL1 LOCAL2 LOCAL3 LOCAL4 LOCAL5 LOCAL6 LOCAL7";

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SyslogConfig {
    pub socket: PathBuf,
    pub facility: Facility,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Facility(usize);

#[derive(Debug)]
pub struct SyslogSender {
    config: SyslogConfig,
    /// Stays open, because daemons limit and log connections.
    stream: Option<UnixStream>,
}

impl Facility {
    pub fn from_name(name: &str) -> Option<Self> {
        FACILITIES.split(' ').position(|known| known.eq_ignore_ascii_case(name)).map(Self)
    }

    /// Returns the beginning of a line. The tag is Consul's, which existing rules of the daemon select.
    pub fn header(self, level: Level) -> String {
        let severity = match level {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 5,
            Level::DEBUG => 6,
            Level::TRACE => 7,
        };
        format!("<{}>consul[{}]: ", self.0 * 8 + severity, process::id())
    }
}

impl SyslogConfig {
    /// Returns an error if no daemon has the socket. Does not block.
    pub fn check(&self) -> io::Result<()> {
        self.connect_datagram().map(drop)
    }

    /// `None` if the socket is a stream.
    fn connect_datagram(&self) -> io::Result<Option<UnixDatagram>> {
        let socket = UnixDatagram::unbound()?;
        match socket.connect(&self.socket) {
            Ok(()) => Ok(Some(socket)),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::PROTOTYPE) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl SyslogSender {
    pub fn new(config: SyslogConfig) -> Self {
        Self { config, stream: None }
    }

    /// Sends lines that have their headers. Can block.
    pub(super) fn send(&mut self, text: &[u8]) -> io::Result<()> {
        let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let mut lines = lines.map(|line| &line[..line.len().min(LINE_LEN_MAX)]);
        match self.config.connect_datagram()? {
            Some(socket) => lines.try_for_each(|line| socket.send(line).map(drop)),
            None => lines.try_for_each(|line| self.write_stream(&[line, b"\n"].concat())),
        }
    }

    fn write_stream(&mut self, line: &[u8]) -> io::Result<()> {
        if self.stream.as_mut().is_some_and(|stream| stream.write_all(line).is_ok()) {
            return Ok(());
        }
        self.stream.insert(UnixStream::connect(&self.config.socket)?).write_all(line)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Read, net::Shutdown, os::unix::net::UnixListener};

    use super::*;

    #[test]
    fn stream_gets_lines_also_after_a_restart_of_the_daemon() {
        let dir = tempfile::tempdir().unwrap();
        let config = SyslogConfig { socket: dir.path().join("log"), facility: Facility(0) };
        let mut sender = SyslogSender::new(config.clone());
        for _start in 0..2 {
            assert!(config.check().is_err());
            let daemon = UnixListener::bind(&config.socket).unwrap();
            config.check().unwrap();
            sender.send(b"a\nb\n").unwrap();
            sender.send(b"c\n").unwrap();
            let (mut stream, _) = daemon.accept().unwrap();
            let mut received = [0; 6];
            stream.read_exact(&mut received).unwrap();
            assert_eq!(&received, b"a\nb\nc\n");
            stream.shutdown(Shutdown::Both).unwrap();
            fs::remove_file(&config.socket).unwrap();
        }
    }
}
