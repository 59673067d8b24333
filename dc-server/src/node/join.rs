//! Joins the pools when a node starts, and stops the agent after `-retry-max` failed retries.
//!
//! The pools themselves keep trying to join forever. A node that reached the LAN pool but was not
//! admitted keeps running and retries.

use std::{net::SocketAddr, time::Duration};

use anyhow::bail;
use lan_agent::{
    pool::{LanPool, LanPoolError},
    sockets::address::resolve,
};
use tracing::{info, warn};
use wan_federation::{Federation, pool::seeds};

use crate::config::agent::cluster::JoinOptions;

/// How often to check whether the servers have admitted this node.
const ADMISSION_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct PoolJoiner {
    lan: (JoinOptions, LanPool),
    wan: Option<(JoinOptions, Federation)>,
}

enum JoinTarget {
    Lan(LanPool),
    Wan(Federation),
}

impl PoolJoiner {
    pub(super) fn new(lan: (JoinOptions, LanPool), wan: Option<(JoinOptions, Federation)>) -> Self {
        Self { lan, wan }
    }

    /// Joins the pools. Only returns if the agent must stop because a join failed.
    pub(super) async fn run_until_failure(self) -> anyhow::Error {
        let (join, pool) = self.lan;
        let lan = join_pool(join, JoinTarget::Lan(pool));
        let wan = async {
            match self.wan {
                Some((join, federation)) => join_pool(join, JoinTarget::Wan(federation)).await,
                None => Ok(()),
            }
        };
        match tokio::try_join!(lan, wan) {
            Ok(_) => std::future::pending().await,
            Err(error) => error,
        }
    }
}

async fn join_pool(join: JoinOptions, target: JoinTarget) -> anyhow::Result<()> {
    if join.retry.is_empty() || join.retries_max == 0 {
        return Ok(());
    }
    retry(&join, &target).await
}

async fn retry(join: &JoinOptions, target: &JoinTarget) -> anyhow::Result<()> {
    let pool = target.name();
    let mut failures = 0;
    loop {
        let error = match target.join(&join.retry).await {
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
        tokio::time::sleep(join.interval).await;
    }
}

impl JoinTarget {
    fn name(&self) -> &'static str {
        match self {
            JoinTarget::Lan(_) => "LAN",
            JoinTarget::Wan(_) => "WAN",
        }
    }

    /// Joins once and returns the number of members that responded.
    async fn join(&self, names: &[String]) -> anyhow::Result<usize> {
        match self {
            JoinTarget::Lan(pool) => loop {
                match pool.join(names.to_vec()).await {
                    // The agent keeps running to report the reason, and the pool retries.
                    Err(LanPoolError::NotAdmitted(_)) => {
                        tokio::time::sleep(ADMISSION_INTERVAL).await
                    }
                    joined => return Ok(joined?),
                }
            },
            JoinTarget::Wan(federation) => {
                let addrs = resolve_all(names).await?;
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
async fn resolve_all(names: &[String]) -> anyhow::Result<Vec<SocketAddr>> {
    let (mut addrs, mut reasons) = (Vec::new(), Vec::new());
    for name in names {
        match resolve(name, seeds::DEFAULT_PORT).await {
            Ok(found) => addrs.extend(found),
            Err(error) => reasons.push(format!("cannot resolve {name}: {error}")),
        }
    }
    if addrs.is_empty() {
        bail!("{}", reasons.join("; "));
    }
    Ok(addrs)
}
