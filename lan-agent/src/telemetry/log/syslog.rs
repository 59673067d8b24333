//! Sends log lines to the syslog daemon of this machine (RFC 3164), which adds the time and the host name.
//!
//! Each line is one datagram to the path of the socket, so the daemon can start late or restart.

use std::{io, os::unix::net::UnixDatagram, path::PathBuf, process};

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
    pub fn connect(&self) -> io::Result<UnixDatagram> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(&self.socket)?;
        Ok(socket)
    }

    /// Sends lines that have their headers. Can block.
    pub(super) fn send(&self, text: &[u8]) -> io::Result<()> {
        let socket = self.connect()?;
        for line in text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            socket.send(&line[..line.len().min(LINE_LEN_MAX)])?;
        }
        Ok(())
    }
}
