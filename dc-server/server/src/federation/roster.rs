//! Saves the addresses of servers in other datacenters, so that a server can join them again after
//! a restart.
//!
//! `retry_join_wan` may be empty, because the others joined this datacenter, or may contain
//! outdated addresses. If all servers of a datacenter restart with new addresses, the others can't
//! find them, so they have to find the others.
//!
//! While no server of another datacenter is known, the saved addresses are used for joining. As
//! soon as some are alive, their addresses are saved. A file that can't be read is ignored.

use std::{collections::BTreeMap, net::SocketAddr, path::Path};

use host::files::saved_file::SavedFile;
use tokio::time::{Duration, sleep};
use topology::{Datacenter, MemberStatus, PoolMember};
use tracing::{debug, info};
use wan_federation::{Federation, WanPoolError};

use super::lost_members::is_missing;

/// Relative to the data directory.
pub const FILE: &str = "wan-roster.json";

/// Maximum number of addresses per datacenter: a second one in case the first server is gone, too.
const ADDRS_OF_DATACENTER_MAX: usize = 2;

/// Maximum number of addresses in total. One that responds is sufficient.
const ADDRS_MAX: usize = 32;

/// Maximum length of the file. An IPv6 address with a port takes 50 bytes.
const LEN_MAX: u64 = 8 * 1024;

/// Delay between join attempts, and between writes.
const PAUSE: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct WanRoster {
    file: SavedFile,
    saved: Vec<SocketAddr>,
    /// Whether the addresses are still used after this server left (`rejoin_after_leave`).
    rejoins: bool,
}

impl WanRoster {
    /// Reads the saved addresses below the data directory, if there is one.
    pub fn open(dir: Option<&Path>, rejoins: bool) -> Self {
        let path = dir.map(|dir| dir.join(FILE));
        let file = SavedFile::new(path, "the addresses of other datacenters", LEN_MAX);
        let mut saved: Vec<SocketAddr> = file.load();
        saved.truncate(ADDRS_MAX);
        Self { file, saved, rejoins }
    }

    /// Returns whether the server has known another datacenter before its start.
    pub fn has_addresses(&self) -> bool {
        !self.saved.is_empty()
    }

    /// Joins with the saved addresses if necessary, and keeps the file up to date.
    pub async fn run(mut self, federation: Federation) {
        let mut changes = federation.changes();
        let mut has_joined = false;
        loop {
            changes.mark_unchanged();
            let me = federation.me();
            let members = federation.members();
            let is_me = |it: &&PoolMember| (&it.profile.dc, &it.profile.name) == (&me.dc, &me.name);
            let leaves =
                members.iter().find(is_me).is_some_and(|it| it.status == MemberStatus::Leaving);
            if leaves && !self.rejoins {
                return self.save(Vec::new()).await;
            }
            let remote = || members.iter().filter(|member| member.profile.dc != me.dc);
            // The members of lost datacenters may have been restored from the disk.
            has_joined |= remote().any(|member| !is_missing(&federation, &member.profile.dc));
            let is_alone = !has_joined || remote().next().is_none();
            let retries = is_alone && !self.saved.is_empty();
            if retries {
                match federation.join(self.saved.clone()).await {
                    Ok(_) => info!("joined the WAN pool by a saved address"),
                    Err(WanPoolError::Stopped) => return,
                    Err(error) => debug!(%error, "no saved WAN address responded, retrying"),
                }
            }
            let alive = worth_saving(&members, &me.dc, |addr| federation.gateways_of(addr));
            if !alive.is_empty() {
                self.save(alive).await;
            }
            sleep(PAUSE).await;
            if !retries && changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn save(&mut self, addrs: Vec<SocketAddr>) {
        if addrs != self.saved && self.file.save(addrs.clone()).await.is_ok() {
            self.saved = addrs;
        }
    }
}

/// Returns addresses for joining other datacenters. `gateways` returns the gateways of a server
/// behind some.
fn worth_saving(
    members: &[PoolMember],
    home: &Datacenter,
    gateways: impl Fn(SocketAddr) -> Vec<SocketAddr>,
) -> Vec<SocketAddr> {
    let mut by_dc: BTreeMap<&Datacenter, Vec<SocketAddr>> = BTreeMap::new();
    let remote = members.iter().filter(|it| it.is_alive() && it.profile.dc != *home);
    for PoolMember { profile, .. } in remote {
        let addrs = by_dc.entry(&profile.dc).or_default();
        let reachable_by = gateways(profile.addr);
        let reachable_by = if reachable_by.is_empty() { vec![profile.addr] } else { reachable_by };
        addrs.extend(
            reachable_by.into_iter().filter(|addr| !addrs.contains(addr)).collect::<Vec<_>>(),
        );
        addrs.truncate(ADDRS_OF_DATACENTER_MAX);
    }
    by_dc.into_values().flatten().take(ADDRS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use topology::{MemberProfile, NodeId, NodeRole};
    use uuid::Uuid;

    use super::*;

    fn addr(host: u8) -> SocketAddr {
        ([10, 0, 0, host], 8302).into()
    }

    fn member(dc: &str, host: u8, status: MemberStatus) -> PoolMember {
        let profile = MemberProfile {
            name: format!("s{host}").parse().unwrap(),
            id: NodeId(Uuid::from_u128(host.into())),
            dc: dc.parse().unwrap(),
            role: NodeRole::Server,
            addr: addr(host),
            link: None,
            wan: None,
            version: String::new(),
            tags: BTreeMap::new(),
        };
        PoolMember { profile, status }
    }

    #[test]
    fn two_live_servers_per_remote_datacenter_are_saved() {
        let alive = MemberStatus::Alive;
        let members = [
            member("dc1", 1, alive),
            member("dc2", 2, MemberStatus::Failed),
            member("dc2", 3, alive),
            member("dc2", 4, alive),
            member("dc2", 5, alive),
            member("dc3", 6, alive),
            member("dc3", 7, alive),
        ];
        // The servers of dc3 are behind one gateway.
        let gateways =
            |at| if at == addr(6) || at == addr(7) { vec![addr(99)] } else { Vec::new() };
        let saved = worth_saving(&members, &"dc1".parse().unwrap(), gateways);
        assert_eq!(saved, [addr(3), addr(4), addr(99)]);
    }

    #[tokio::test]
    async fn saved_addresses_are_restored_and_invalid_files_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let mut roster = WanRoster::open(Some(dir.path()), false);
        assert_eq!(roster.saved, []);
        roster.save(vec![addr(1), addr(2)]).await;
        assert_eq!(WanRoster::open(Some(dir.path()), false).saved, [addr(1), addr(2)]);
        for text in ["", "hello", "{}", r#"["10.0.0.1"]"#] {
            std::fs::write(dir.path().join(FILE), text).unwrap();
            assert_eq!(WanRoster::open(Some(dir.path()), false).saved, [], "{text:?}");
        }
    }
}
