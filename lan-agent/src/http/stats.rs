//! Agent statistics by section, for `agent/self` and `info`. All values are strings.
//!
//! Names match Consul where the same value exists. Values of Serf that Causeway does not have are
//! omitted.

use std::time::Duration;

use api::{catalog::CheckStatus, versions::CONSUL_VERSION};
use primitives::duration;
use serde_json::{Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::runtime::Handle;
use topology::{MemberStatus, NodeRole, PoolMember};

use crate::{agent::Agent, local::SyncStatus, metrics::CacheStats};

pub(super) fn stats(agent: &Agent, members: &[PoolMember]) -> Value {
    let me = &agent.config.me;
    let acl = if agent.config.acl.enabled { "enabled" } else { "disabled" };
    let mut stats = json!({
        "agent": agent_section(agent),
        "cache": cache_section(agent),
        "build": {
            "causeway_version": me.version,
            "prerelease": "",
            "revision": agent.config.revision,
            "version": CONSUL_VERSION,
        },
        "consul": { "acl": acl, "server": (me.role == NodeRole::Server).to_string() },
        "runtime": runtime_section(agent),
        "serf_lan": pool_section(agent, members),
        "servers": servers_section(agent),
    });
    if me.role == NodeRole::Client {
        let server = |it: &&PoolMember| {
            it.profile.role == NodeRole::Server && it.status == MemberStatus::Alive
        };
        let servers = members.iter().filter(server).count();
        stats["consul"]["known_servers"] = servers.to_string().into();
    }
    for (section, key, value) in agent.rpc_client.server().map(|s| s.stats()).unwrap_or_default() {
        stats[section][key] = Value::from(value);
    }
    stats
}

/// Services and checks of this node, and their sync state.
fn agent_section(agent: &Agent) -> Value {
    let SyncStatus { failures, pending, last, last_full } = agent.local.sync_status();
    agent.local.read(|state| {
        let count =
            |wanted: CheckStatus| state.checks().filter(|it| it.check.status == wanted).count();
        let checks = state.checks().count();
        let waiting = state.checks().filter(|it| &*it.check.kind == "ttl").count();
        json!({
            "check_monitors": (checks - waiting).to_string(),
            "check_ttls": waiting.to_string(),
            "checks": checks.to_string(),
            "checks_critical": count(CheckStatus::Critical).to_string(),
            "checks_passing": count(CheckStatus::Passing).to_string(),
            "checks_warning": count(CheckStatus::Warning).to_string(),
            "services": state.services().count().to_string(),
            "sync_failures": failures.to_string(),
            "sync_last": format_age(last),
            "sync_last_full": format_age(last_full),
            "sync_pending": pending.to_string(),
        })
    })
}

/// Reachability of the servers.
fn servers_section(agent: &Agent) -> Value {
    let status = agent.rpc_client.current_status();
    let age = status.since.elapsed();
    let began = OffsetDateTime::from_unix_timestamp((agent.now_ms() / 1000) as i64);
    let began = began.ok().and_then(|now| (now - age).replace_nanosecond(0).ok());
    let mut servers = json!({
        "standing": status.reachability.as_str(),
        "since": began.and_then(|began| began.format(&Rfc3339).ok()).unwrap_or_default(),
        "for": duration::format(Duration::from_secs(age.as_secs())),
    });
    if let Some(why) = status.disconnect_reason() {
        servers["reason"] = Value::from(&**why);
    }
    servers
}

fn cache_section(agent: &Agent) -> Value {
    let CacheStats { entries, fresh, bytes, age_max } = agent.cache.stats(agent.now_ms());
    json!({
        "bytes": bytes.to_string(),
        "entries": entries.to_string(),
        "kept_fresh": fresh.to_string(),
        "oldest": duration::format(Duration::from_secs(age_max.as_secs())),
    })
}

fn format_age(age: Option<Duration>) -> String {
    match age {
        None => "never".to_owned(),
        Some(age) => format!("{} ago", duration::format(Duration::from_secs(age.as_secs()))),
    }
}

fn runtime_section(agent: &Agent) -> Value {
    // Go's names, for comparison with Consul agents.
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let tokio = Handle::current().metrics();
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    json!({
        "arch": arch,
        "cpu_count": processors.to_string(),
        "max_procs": tokio.num_workers().to_string(),
        "os": std::env::consts::OS,
        "tasks": tokio.num_alive_tasks().to_string(),
        "uptime_seconds": agent.uptime().as_secs().to_string(),
    })
}

fn pool_section(agent: &Agent, members: &[PoolMember]) -> Value {
    let count = |status| members.iter().filter(|member| member.status == status).count();
    let mut pool = json!({
        "encrypted": agent.pool.is_encrypted().to_string(),
        "failed": count(MemberStatus::Failed).to_string(),
        "left": count(MemberStatus::Left).to_string(),
        "members": members.len().to_string(),
    });
    if let Some(error) = agent.pool.join_error() {
        pool["join_error"] = Value::from(error.to_string());
    }
    pool
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_whole_seconds() {
        assert_eq!(format_age(None), "never");
        assert_eq!(format_age(Some(Duration::from_millis(61_900))), "1m1s ago");
        assert_eq!(format_age(Some(Duration::ZERO)), "0s ago");
    }
}
