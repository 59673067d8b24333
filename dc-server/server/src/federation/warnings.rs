//! What needs a repair, and only this server knows: its certificate, its disk, its settings, and what it sees as the leader.

use std::{path::PathBuf, time::Duration};

use answers::{
    OpenEnum,
    timeline::{ServerWarning, WarningKind},
};
use api::{
    acl::{Access, Authorizer, Permission, Resource},
    acl_record::TOKEN,
    catalog::{SYNC_FAILURE_TAG, Text},
};
use certs::expiry::ChainCertificate;
use state::{
    catalog::Catalog,
    primary::MERGED_TOKENS_MAX,
    rebuild::{GlobalRecords, Rebuild},
    record_table::RecordKey,
};
use time::OffsetDateTime;
use tokio::time::Instant;
use topology::{MemberProfile, NodeName, NodeRole, PoolMember};

use super::mirror::MIRRORS_TAG;
use crate::{
    cluster::autopilot::health::AutopilotHandle,
    context::{Context, rebuild::AgentOrigins},
    replication::status::ReplicationStatus,
};

/// How long a rejected certificate is reported. An agent that still has a connection only tries its new certificate once a minute.
const REJECTION_TIME: Duration = Duration::from_secs(90);

/// A disk is low with less than this number of free bytes, if that is also less than a tenth of its size.
const DISK_FREE_MIN: u64 = 1 << 30;

/// Elections are frequent if all that a server remembers were within this time.
const ELECTIONS_TIME: Duration = Duration::from_secs(10 * 60);

const FULL_PERCENT: usize = 90;

/// The most tokens or agents that a warning names.
const NAMES_MAX: usize = 10;

pub(crate) struct WarningSources {
    /// `None` for servers that store nothing.
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) replication: ReplicationStatus,
    pub(crate) autopilot: AutopilotHandle,
}

impl WarningSources {
    /// `me` is the profile of this server in the WAN pool.
    pub(crate) fn collect(
        &self,
        context: &Context,
        me: &MemberProfile,
        token: &Authorizer,
    ) -> Vec<ServerWarning> {
        let link = &context.link;
        let mut all = Vec::new();
        let mut warn = |kind, text| all.push(ServerWarning { kind: OpenEnum::Known(kind), text });

        if let Some(text) = describe_expiry(&link.earliest_expiry(), link.clock().now()) {
            warn(WarningKind::CertificateExpires, text);
        }
        if let Some(peer) =
            link.last_rejected_peer().filter(|peer| peer.at.elapsed() < REJECTION_TIME)
        {
            let text = format!("rejected the certificate of {}: {}", peer.addr.ip(), peer.reason);
            warn(WarningKind::CertificateRejected, text);
        }

        let disk = self.data_dir.as_ref().and_then(|dir| rustix::fs::statvfs(dir).ok());
        if let Some(disk) = disk {
            let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
            if let Some(text) = describe_disk(bytes(disk.f_bavail), bytes(disk.f_blocks)) {
                warn(WarningKind::DiskLow, text);
            }
        }

        let health = self.autopilot.health();
        for server in health.iter().flat_map(|health| health.stalled()) {
            warn(WarningKind::StalledServer, format!("{} makes no progress", server.name));
        }
        for (table, error) in self.replication.lasting_failures() {
            warn(WarningKind::ReplicationFails, format!("cannot replicate {table}: {error}"));
        }
        if !me.tags.contains_key(MIRRORS_TAG) {
            warn(WarningKind::NoMirrors, "federation.mirrors is false".to_owned());
        }

        if let Some(text) = describe_elections(&context.raft.leadership().borrow().elections) {
            warn(WarningKind::FrequentElections, text);
        }

        // All servers have the same state, so one report is enough.
        if context.raft.is_leader() {
            let state = context.raft.view().load();
            for (table, percent) in state.table_use().filter(|(_, it)| *it >= FULL_PERCENT) {
                warn(WarningKind::TableFull, format!("{table} use {percent} % of their limit"));
            }
            let members = context.pool.members();
            match state.rebuild() {
                Some(rebuild) if rebuild.awaits_restore => {
                    let late = unregistered_agents(&members, state.catalog());
                    warn(WarningKind::Rebuilt, describe_rebuild(rebuild, &late, token));
                }
                None if context.is_new_cluster(&state) => {
                    let moved = AgentOrigins::of(&members, &state).from_other_cluster;
                    if !moved.is_empty() {
                        let agents = count_agents(&moved, token);
                        let text =
                            format!("client agents that have known another cluster: {agents}");
                        warn(WarningKind::AgentsFromOtherCluster, text);
                    }
                }
                Some(_) | None => {}
            }
            // Tokens that were only announced are refused.
            let mut merged = state.primary().merged_tokens().to_vec();
            let acl = state.acl().global();
            merged.retain(|id| acl.latest_change(&RecordKey::new(&TOKEN.into(), id)).is_some());
            if let Some(text) = describe_merged_tokens(&merged, token) {
                warn(WarningKind::TokensMerged, text);
            }
        }
        all
    }
}

fn describe_rebuild(rebuild: Rebuild, late: &[&NodeName], token: &Authorizer) -> String {
    let global_records = match rebuild.global_records {
        GlobalRecords::Unknown => {
            "No other datacenter has sent the configuration entries and global ACLs yet"
        }
        GlobalRecords::Lost => {
            "No other datacenter had a copy of the configuration entries, policies and global tokens"
        }
        GlobalRecords::Copied => "Configuration entries and global ACLs were copied back",
    };

    let agents = if late.is_empty() {
        "The agents that have joined the new servers have registered their services again"
            .to_owned()
    } else {
        let late = count_agents(late, token);
        format!(
            "Running agents that have not registered their services again: {late}. Check their tokens"
        )
    };
    format!(
        "the datacenter has lost its keys, prepared queries, sessions, local tokens and nodes without an agent. \
         {global_records}. {agents}"
    )
}

/// Returns the live agents that have not registered, or not all of their services.
fn unregistered_agents<'a>(members: &'a [PoolMember], catalog: &Catalog) -> Vec<&'a NodeName> {
    let is_late = |agent: &&MemberProfile| {
        agent.tags.contains_key(SYNC_FAILURE_TAG)
            || (agent.role == NodeRole::Client && catalog.lacks_node(&agent.name.as_str().into()))
    };
    let alive = members.iter().filter(|member| member.is_alive()).map(|member| &member.profile);
    alive.filter(is_late).map(|agent| &agent.name).collect()
}

/// Returns the number of the agents, and the first names that the token may read.
fn count_agents(agents: &[&NodeName], token: &Authorizer) -> String {
    let names = agents.iter().map(|name| name.as_str());
    let readable = names.filter(|name| token.may_read(Resource::Node, name));
    format!("{} ({})", agents.len(), Vec::from_iter(readable.take(NAMES_MAX)).join(", "))
}

fn describe_merged_tokens(accessors: &[Text], token: &Authorizer) -> Option<String> {
    let count = match accessors.len() {
        0 => return None,
        1 => "1 token".to_owned(),
        MERGED_TOKENS_MAX => format!("at least {MERGED_TOKENS_MAX} tokens"),
        count => format!("{count} tokens"),
    };
    let text = format!("{count} from another cluster became valid in all datacenters");
    if !token.allows(&Permission::new(Resource::Acl, Access::Read)) {
        return Some(text);
    }

    let named = Vec::from_iter(accessors.iter().take(NAMES_MAX).map(|id| &**id)).join(", ");
    let more = if accessors.len() > NAMES_MAX { " and others" } else { "" };
    Some(format!("{text}. Accessor IDs: {named}{more}"))
}

fn describe_expiry(certificate: &ChainCertificate, now: OffsetDateTime) -> Option<String> {
    let end = certificate.validity.not_after;
    let verb = if end < now { "has expired" } else { "expires" };
    let (hour, minute, _) = end.to_hms();
    certificate
        .expires_soon(now)
        .then(|| format!("{certificate} {verb} on {} at {hour:02}:{minute:02} UTC", end.date()))
}

fn describe_elections(elections: &[Option<Instant>]) -> Option<String> {
    let minutes = ELECTIONS_TIME.as_secs() / 60;
    let are_recent = elections.iter().all(|at| at.is_some_and(|at| at.elapsed() < ELECTIONS_TIME));
    are_recent.then(|| {
        format!("at least {} leaders were elected in the last {minutes} minutes", elections.len())
    })
}

fn describe_disk(free_bytes: u64, size_bytes: u64) -> Option<String> {
    (free_bytes < DISK_FREE_MIN.min(size_bytes / 10))
        .then(|| format!("{} of {} MiB are free", free_bytes >> 20, size_bytes >> 20))
}

#[cfg(test)]
mod tests {
    use certs::{ca::CertificateValidity, expiry::ChainPosition};

    use super::*;

    #[test]
    fn a_short_lived_certificate_is_only_reported_in_its_last_third() {
        let day = |number| OffsetDateTime::UNIX_EPOCH + time::Duration::days(number);
        let validity = CertificateValidity {
            not_before: day(0),
            not_after: day(9),
            serial: String::new(),
            common_name: String::new(),
        };
        let certificate = ChainCertificate { position: ChainPosition::Leaf, validity };
        assert_eq!(describe_expiry(&certificate, day(5)), None);
        assert_eq!(
            describe_expiry(&certificate, day(7)).unwrap(),
            "the certificate expires on 1970-01-10 at 00:00 UTC"
        );
    }

    #[test]
    fn a_disk_is_low_if_little_is_free_in_bytes_and_in_proportion() {
        assert_eq!(describe_disk(2 << 20, 24 << 20).unwrap(), "2 of 24 MiB are free");
        assert_eq!(describe_disk(12 << 20, 24 << 20), None);
        assert_eq!(describe_disk(5 << 30, 500 << 30), None);
    }
}
