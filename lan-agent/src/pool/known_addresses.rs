//! Saves the addresses of live members in the data directory, so that a restarted node finds its
//! pool even if none of its configured addresses answers.
//!
//! The file has a header line and one address per line. It is replaced atomically. An unreadable
//! file is ignored.

use std::{io, net::SocketAddr, path::PathBuf};

use host::files::saved_file::SavedFile;
use topology::{NodeRole, PoolMember};

/// Maximum number of saved addresses. A single one that answers is enough.
const ADDRS_MAX: usize = 64;

/// Maximum file size.
const FILE_LEN_MAX: u64 = 64 * 1024;

const FIRST_LINE: &str = "causeway lan roster 1";

#[derive(Debug, Clone)]
pub(super) struct KnownAddressesFile(SavedFile);

impl KnownAddressesFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self(SavedFile::new(
            Some(path),
            "the addresses of the members of the LAN pool",
            FILE_LEN_MAX,
        ))
    }

    /// Returns no addresses if the file is missing or damaged.
    pub(super) fn load(&self) -> Vec<SocketAddr> {
        let invalid =
            || io::Error::new(io::ErrorKind::InvalidData, "not a file of member addresses");
        self.0.load_with(|content| parse(&content).ok_or_else(invalid)).unwrap_or_default()
    }

    /// A failure is logged. The configured addresses remain for the next start.
    pub(super) fn save(&self, addrs: &[SocketAddr]) {
        let mut text = format!("{FIRST_LINE}\n");
        for addr in addrs {
            text.push_str(&format!("{addr}\n"));
        }
        let _ = self.0.write(Some(text.as_bytes()));
    }

    /// Removes the file, because a node that has left must not rejoin by itself. A failure is logged.
    pub(super) fn remove(&self) {
        let _ = self.0.write(None);
    }
}

fn parse(content: &[u8]) -> Option<Vec<SocketAddr>> {
    let mut lines = str::from_utf8(content).ok()?.lines();
    if lines.next()? != FIRST_LINE {
        return None;
    }
    lines.take(ADDRS_MAX).map(|line| line.parse().ok()).collect()
}

/// Selects the addresses to save: servers first, without the own one.
pub(super) fn addresses_to_save(members: &[PoolMember], own: SocketAddr) -> Vec<SocketAddr> {
    let alive = |role| {
        members
            .iter()
            .filter(move |member| member.is_alive() && member.profile.role == role)
            .map(|member| member.profile.addr)
    };
    let all = alive(NodeRole::Server).chain(alive(NodeRole::Client));
    all.filter(|addr| *addr != own).take(ADDRS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_saved_until_removed() {
        let dir = tempfile::tempdir().unwrap();
        let file = KnownAddressesFile::new(dir.path().join("lan.roster"));
        assert_eq!(file.load(), []);
        let addrs: Vec<SocketAddr> =
            vec!["10.0.0.1:8301".parse().unwrap(), "[::1]:9".parse().unwrap()];
        file.save(&addrs);
        file.save(&addrs);
        assert_eq!(file.load(), addrs);
        file.remove();
        file.remove();
        assert_eq!(file.load(), []);
    }

    #[test]
    fn other_formats_are_rejected() {
        for text in ["", "hello", "causeway lan roster 1\nhello\n", "\u{fffd}\n1.2.3.4:5"] {
            assert_eq!(parse(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(parse(&[0xff, 0xfe]), None);
    }
}
