//! Rolling upgrades, which only start from the previous release.
//!
//! Older members would stop at commands that they do not know. So the new server gives way: it ends its first start if
//! one of them is alive. Later starts are not checked, because a forgotten machine must not stop a datacenter.

use std::{fs, path::PathBuf, time::Duration};

use anyhow::ensure;
use cli::release::VERSION;
use host::files;
use lan_agent::pool::LanPool;
use server::dispatch::server_agent::ServerAgent;
use tokio::time::{Instant, sleep};
use topology::PoolMember;
use tracing::warn;
use wan_federation::Federation;

use crate::data_dir::DataDir;

/// The major and the minor version of the previous release.
const PREVIOUS_RELEASE: (u32, u32) = (0, 6);

/// Contains the version whose first start has passed the check.
const VERSION_FILE: &str = "version";

/// Long enough to rejoin both pools, and for running client agents to reconnect.
const CHECK_TIME: Duration = Duration::from_secs(15);

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of members in the error.
const NAMES_MAX: usize = 5;

pub(super) const CONFIRMATION_TAG: &str = "confirmation";

/// Returns the tags without which a leader of release 0.6 refuses leases, and the first use of each feature.
pub(super) fn command_tags() -> impl Iterator<Item = (String, String)> {
    let tags = [
        ("acl_commands", "1"),
        ("session_commands", "1"),
        ("maintenance_commands", "1"),
        ("failover_commands", "1"),
        ("mesh_commands", "1"),
        ("import_commands", "1"),
        ("session_checks", "1"),
        (CONFIRMATION_TAG, "2"),
    ];
    tags.into_iter().map(|(tag, revision)| (tag.to_owned(), revision.to_owned()))
}

/// A server that starts with this version for the first time.
pub(super) struct FirstStart {
    pool: LanPool,
    federation: Option<Federation>,
    version_file: Option<PathBuf>,
}

impl FirstStart {
    /// Returns `None` if the server has run this version before.
    pub(super) fn of(server: &ServerAgent, data_dir: Option<&DataDir>) -> Option<Self> {
        let version_file = data_dir.map(|dir| dir.path().join(VERSION_FILE));
        let checked = version_file.as_ref().and_then(|path| fs::read_to_string(path).ok());
        (checked.as_deref().map(str::trim) != Some(VERSION)).then(|| Self {
            pool: server.pool.clone(),
            federation: server.federation.clone(),
            version_file,
        })
    }

    /// Fails as soon as a pool has a live member that is older than the previous release.
    pub(super) async fn check(self) -> anyhow::Result<()> {
        let end = Instant::now() + CHECK_TIME;
        while Instant::now() < end {
            refuse_old_members(&self.pool.members())?;
            if let Some(federation) = &self.federation {
                refuse_old_members(&federation.members())?;
            }
            sleep(CHECK_INTERVAL).await;
        }

        if let Some(path) = &self.version_file
            && let Err(error) = files::replace(path, format!("{VERSION}\n").as_bytes())
        {
            warn!(path = %path.display(), %error, "could not record the version");
        }
        Ok(())
    }
}

fn refuse_old_members(members: &[PoolMember]) -> anyhow::Result<()> {
    let alive = members.iter().filter(|member| member.is_alive()).map(|member| &member.profile);
    let old = alive.filter(|member| is_too_old(&member.version)).take(NAMES_MAX);
    let names = Vec::from_iter(
        old.map(|member| format!("{}.{} ({})", member.name, member.dc, member.version)),
    );
    let (major, minor) = PREVIOUS_RELEASE;
    ensure!(
        names.is_empty(),
        "version {VERSION} cannot run beside {}: upgrade all agents to {major}.{minor} first, including this server, \
         or stop them all and start {VERSION} on the same data",
        names.join(", ")
    );
    Ok(())
}

fn is_too_old(version: &str) -> bool {
    let mut numbers = version.split('.').map_while(|number| number.parse::<u32>().ok());
    numbers.next().zip(numbers.next()).is_some_and(|release| release < PREVIOUS_RELEASE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_the_previous_one_are_too_old() {
        let versions = ["0.1.0", "0.5.9", "0.6.0", "0.10.0", "1.0.0", VERSION, ""];
        assert_eq!(versions.map(is_too_old), [true, true, false, false, false, false, false]);
    }
}
