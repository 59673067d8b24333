//! Saves the addresses of live members in the data directory, so that a restarted node finds its
//! pool even if none of its configured addresses answers.
//!
//! The file has a header line and one address per line. It is replaced atomically. An unreadable
//! file is ignored.

use std::{io, net::SocketAddr, path::PathBuf};

use host::files;
use topology::{NodeRole, PoolMember};

/// Maximum number of saved addresses. A single one that answers is enough.
const ADDRS_MAX: usize = 64;

/// Maximum file size.
const FILE_LEN_MAX: u64 = 64 * 1024;

const FIRST_LINE: &str = "causeway lan roster 1";

#[derive(Debug, Clone)]
pub(super) struct KnownAddressesFile {
    path: PathBuf,
}

impl KnownAddressesFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path }
    }

    /// Returns the saved addresses; empty if there is no file.
    ///
    /// Returns an error if the file is unreadable or has another format.
    pub(super) fn load(&self) -> io::Result<Vec<SocketAddr>> {
        let Some(text) = files::read(&self.path, FILE_LEN_MAX)? else { return Ok(Vec::new()) };
        let invalid =
            || io::Error::new(io::ErrorKind::InvalidData, "not a file of member addresses");
        let text = String::from_utf8(text).map_err(|_| invalid())?;
        let mut lines = text.lines();
        if lines.next() != Some(FIRST_LINE) {
            return Err(invalid());
        }
        lines.take(ADDRS_MAX).map(|line| line.parse().map_err(|_| invalid())).collect()
    }

    pub(super) fn save(&self, addrs: &[SocketAddr]) -> io::Result<()> {
        let mut text = format!("{FIRST_LINE}\n");
        for addr in addrs {
            text.push_str(&format!("{addr}\n"));
        }
        files::replace(&self.path, text.as_bytes())
    }

    /// Removes the file, because a node that has left must not rejoin by itself.
    pub(super) fn remove(&self) -> io::Result<()> {
        files::remove(&self.path)
    }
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
    use std::fs;

    use super::*;

    #[test]
    fn addresses_are_saved_until_removed() {
        let dir = tempfile::tempdir().unwrap();
        let file = KnownAddressesFile::new(dir.path().join("lan.roster"));
        assert_eq!(file.load().unwrap(), []);
        let addrs: Vec<SocketAddr> =
            vec!["10.0.0.1:8301".parse().unwrap(), "[::1]:9".parse().unwrap()];
        file.save(&addrs).unwrap();
        file.save(&addrs).unwrap();
        assert_eq!(file.load().unwrap(), addrs);
        file.remove().unwrap();
        file.remove().unwrap();
        assert_eq!(file.load().unwrap(), []);
    }

    #[test]
    fn invalid_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let file = KnownAddressesFile::new(dir.path().join("lan.roster"));
        for text in ["", "hello", "causeway lan roster 1\nhello\n", "\u{fffd}\n1.2.3.4:5"] {
            fs::write(&file.path, text).unwrap();
            assert!(file.load().is_err(), "{text:?}");
        }
        fs::write(&file.path, [0xff, 0xfe]).unwrap();
        assert!(file.load().is_err());
    }
}
