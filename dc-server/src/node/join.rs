//! Joins the pools when a node starts, and stops the agent after `-retry-max` failed retries.
//!
//! The pools themselves keep trying to join forever. A node that reached the LAN pool but was not
//! admitted keeps running and retries.
//!
//! The addresses of names and of auto-join change when containers or machines are replaced. Servers look them up
//! regularly, client agents while they have no server.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use anyhow::{bail, ensure};
use futures::future::try_join_all;
use lan_agent::{
    pool::{LanPool, LanPoolError},
    sockets::address::{AddressList, resolve, split},
};
use primitives::{backoff::Backoff, hash::hash};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::time::{Instant, sleep};
use topology::{NodeRole, PoolMember};
use tracing::{debug, info, warn};
use wan_federation::{Federation, pool::seeds};

use crate::{
    auto_join,
    config::agent::{
        AgentConfig,
        cluster::{JoinOptions, with_port},
        enrolment::server_addresses,
    },
};

/// How often to check whether the servers have admitted this node.
const ADMISSION_INTERVAL: Duration = Duration::from_secs(5);

/// First pause between searches while servers are missing. It doubles up to the configured interval.
const SEARCH_PAUSE_MIN: Duration = Duration::from_secs(1);

/// All client agents lose their servers at the same time. They spread their requests to a cloud over this time for each member
/// of the pool.
const SPREAD_PER_MEMBER: Duration = Duration::from_millis(20);

/// Maximum number of addresses to join in one search. The next search takes the next ones.
const JOINS_MAX: usize = 16;

/// The addresses of `retry_join`, for the tasks that contact servers without the LAN pool.
#[derive(Clone)]
pub struct JoinAddresses {
    /// With the port of the LAN pool.
    pub(super) lan: AddressList,
    /// With the port of the server link.
    pub(super) links: AddressList,
    own: SocketAddr,
    server_port: u16,
}

/// The LAN pool, and on servers also the WAN pool.
pub(super) struct PoolJoiner(Vec<(JoinOptions, JoinTarget)>);

enum JoinTarget {
    Lan(LanPool, Box<JoinAddresses>),
    Wan(Federation),
}

impl JoinAddresses {
    pub fn new(config: &AgentConfig) -> Self {
        let server_port = config.addresses.server_port;
        let links = match &config.enrolment {
            Some(enrolment) => enrolment.servers.clone(),
            None => server_addresses(&config.join.retry, server_port),
        };
        let list = if config.join.sources.is_empty() {
            AddressList::from_iter
        } else {
            AddressList::incomplete
        };
        Self {
            lan: list(config.join.retry.clone()),
            links: list(links),
            own: config.addresses.lan.advertise,
            server_port,
        }
    }
}

impl PoolJoiner {
    pub(super) fn new(
        config: &AgentConfig,
        addresses: &JoinAddresses,
        pool: LanPool,
        federation: Option<Federation>,
    ) -> Self {
        let lan = (config.join.clone(), JoinTarget::Lan(pool, Box::new(addresses.clone())));
        let wan =
            federation.map(|federation| (config.join_wan.clone(), JoinTarget::Wan(federation)));
        Self([lan].into_iter().chain(wan).collect())
    }

    /// Joins the pools. Only returns if the agent must stop because a join failed.
    pub(super) async fn run_until_failure(self) -> anyhow::Error {
        let joins = self.0.into_iter().map(|(join, target)| join_pool(join, target));
        match try_join_all(joins).await {
            Ok(_) => std::future::pending().await,
            Err(error) => error,
        }
    }
}

async fn join_pool(join: JoinOptions, target: JoinTarget) -> anyhow::Result<()> {
    if !join.is_empty() && join.retries_max > 0 {
        retry(&join, &target).await?;
    }
    let is_name =
        |entry: &&String| split(entry, 0).is_some_and(|(host, _)| host.parse::<IpAddr>().is_err());
    let names: Vec<String> = join.retry.iter().filter(is_name).cloned().collect();
    if !names.is_empty() || !join.sources.is_empty() {
        follow_addresses(&join, &names, &target).await;
    }
    Ok(())
}

/// Runs forever: joins the current addresses of names and sources that are not members.
async fn follow_addresses(join: &JoinOptions, names: &[String], target: &JoinTarget) {
    let backoff = Backoff::new(SEARCH_PAUSE_MIN, Duration::MAX);
    let mut urgent_searches = 0_u32;
    let mut last: Option<Instant> = None;
    let mut offset = 0;
    loop {
        let need = target.search_need();
        let wait = match need {
            SearchNeed::None => Duration::MAX,
            SearchNeed::Regular => join.interval,
            SearchNeed::Urgent => {
                backoff.delay(urgent_searches.saturating_add(1)).min(join.interval)
            }
        };
        if last.is_none_or(|last| last.elapsed() >= wait) {
            if !join.sources.is_empty() && target.is_client() {
                sleep(search_delay(target.own(), target.members().len(), join.interval)).await;
            }
            let entries = [names, &target.discover(join).await].concat();
            // The pools log names without an address.
            let mut addrs = resolve_all(&entries, target.own().port()).await.unwrap_or_default();
            let members = target.members();
            addrs.retain(|addr| {
                *addr != target.own()
                    && !members.iter().any(|it| it.is_alive() && it.profile.addr == *addr)
            });
            if !addrs.is_empty() {
                offset %= addrs.len();
                addrs.rotate_left(offset);
                addrs.truncate(JOINS_MAX);
                offset += JOINS_MAX;
                target.contact(addrs).await;
            }
            last = Some(Instant::now());
            urgent_searches = urgent_searches.saturating_add(1);
        }
        if need != SearchNeed::Urgent {
            urgent_searches = 0;
        }
        sleep(SEARCH_PAUSE_MIN).await;
    }
}

/// Returns how long the agent at an address waits before it asks the sources of auto-join.
fn search_delay(own: SocketAddr, members: usize, interval: Duration) -> Duration {
    let spread = SPREAD_PER_MEMBER.saturating_mul(members.try_into().unwrap_or(u32::MAX));
    let position = SmallRng::seed_from_u64(hash(own.to_string().bytes())).random();
    spread.min(interval).mul_f64(position)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SearchNeed {
    /// A client agent has a server. Thousands of them would exceed the rate limits of a cloud.
    None,
    Regular,
    /// Servers are missing.
    Urgent,
}

async fn retry(join: &JoinOptions, target: &JoinTarget) -> anyhow::Result<()> {
    let pool = target.name();
    let mut failures = 0;
    loop {
        let entries = [join.retry.clone(), target.discover(join).await].concat();
        let error = match target.join(&entries).await {
            Ok(contacted) => {
                info!(pool, contacted, "joined");
                return Ok(());
            }
            Err(error) => error,
        };
        failures += 1;
        if failures > join.retries_max {
            bail!("could not join the {pool} pool in {failures} attempts, giving up: {error}");
        }
        warn!(pool, failures, retries_max = join.retries_max, %error, "join failed, retrying");
        sleep(join.interval).await;
    }
}

impl JoinTarget {
    fn name(&self) -> &'static str {
        match self {
            JoinTarget::Lan(..) => "LAN",
            JoinTarget::Wan(_) => "WAN",
        }
    }

    fn own(&self) -> SocketAddr {
        match self {
            JoinTarget::Lan(_, addresses) => addresses.own,
            JoinTarget::Wan(federation) => federation.me().wan.unwrap_or(federation.me().addr),
        }
    }

    fn members(&self) -> Arc<Vec<PoolMember>> {
        match self {
            JoinTarget::Lan(pool, _) => pool.members(),
            JoinTarget::Wan(federation) => federation.members(),
        }
    }

    fn is_client(&self) -> bool {
        let is_own_server = |it: &PoolMember| {
            it.profile.role == NodeRole::Server && it.is_alive() && it.profile.addr == self.own()
        };
        matches!(self, JoinTarget::Lan(..)) && !self.members().iter().any(is_own_server)
    }

    fn search_need(&self) -> SearchNeed {
        let members = self.members();
        let servers = members.iter().filter(|it| it.profile.role == NodeRole::Server);
        let (alive, gone): (Vec<_>, Vec<_>) = servers.partition(|it| it.is_alive());
        if self.is_client() && !alive.is_empty() {
            SearchNeed::None
        } else if alive.len() > 1 && gone.is_empty() {
            SearchNeed::Regular
        } else {
            SearchNeed::Urgent
        }
    }

    /// Returns the addresses of auto-join, and passes them to the other tasks.
    async fn discover(&self, join: &JoinOptions) -> Vec<String> {
        let found = auto_join::discover(&join.sources).await;
        let found: Vec<_> = found.iter().map(|it| with_port(it, self.own().port())).collect();
        if let JoinTarget::Lan(_, addresses) = self {
            addresses.links.set_discovered(server_addresses(&found, addresses.server_port));
            addresses.lan.set_discovered(found.clone());
        }
        found
    }

    /// Makes one attempt to join.
    async fn contact(&self, addrs: Vec<SocketAddr>) {
        let result = match self {
            JoinTarget::Lan(pool, _) => pool
                .join(addrs.iter().map(ToString::to_string).collect())
                .await
                .map_err(|it| it.to_string()),
            JoinTarget::Wan(federation) => {
                federation.join(addrs).await.map_err(|it| it.to_string())
            }
        };
        let Err(error) = result else { return };
        if self.search_need() == SearchNeed::Urgent {
            warn!(pool = self.name(), error, "join failed, retrying");
        } else {
            debug!(pool = self.name(), error, "addresses to join do not answer");
        }
    }

    /// Joins once and returns the number of members that responded.
    async fn join(&self, names: &[String]) -> anyhow::Result<usize> {
        ensure!(!names.is_empty(), "auto-join found no address");
        match self {
            JoinTarget::Lan(pool, _) => loop {
                match pool.join(names.to_vec()).await {
                    // The agent keeps running to report the reason, and the pool retries.
                    Err(LanPoolError::NotAdmitted(_)) => sleep(ADMISSION_INTERVAL).await,
                    joined => return Ok(joined?),
                }
            },
            JoinTarget::Wan(federation) => {
                let addrs = resolve_all(names, seeds::DEFAULT_PORT).await?;
                // A server's join list often includes the server itself.
                if addrs.contains(&federation.me().addr) {
                    return Ok(1);
                }
                Ok(federation.join(addrs).await?)
            }
        }
    }
}

/// Resolves names. Fails only if none of them has an address.
async fn resolve_all(names: &[String], port: u16) -> anyhow::Result<Vec<SocketAddr>> {
    let mut addrs = Vec::new();
    let mut reasons = Vec::new();
    for name in names {
        match resolve(name, port).await {
            Ok(found) => addrs.extend(found),
            Err(error) => reasons.push(format!("cannot resolve {name}: {error}")),
        }
    }
    if addrs.is_empty() {
        bail!("{}", reasons.join("; "));
    }
    Ok(addrs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousand_agents_ask_a_cloud_at_different_times() {
        let mut per_second = [0; 20];
        for host in 0..1000_u16 {
            let own = SocketAddr::from(([10, 0, (host / 250) as u8, (host % 250) as u8], 8301));
            per_second[search_delay(own, 1000, Duration::from_secs(30)).as_secs() as usize] += 1;
        }
        assert!(per_second.iter().all(|requests| *requests < 100), "{per_second:?}");
    }
}
