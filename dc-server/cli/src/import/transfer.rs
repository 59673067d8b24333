//! Copies records: reads both clusters, decides and writes, until a full comparison finds nothing to do.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use anyhow::ensure;
use api::rpc::import::ImportRequest;
use state::consul_snapshot::letter_case::capitalized_names;

use super::{
    authors::Authors,
    cluster::{Cluster, Inventory},
    decision::{ConflictPolicy, Difference},
    lease::Leases,
    locks::{Locks, SessionChanges},
    now_ms,
    plan::Plan,
    preflight::{self, ImportScope, Preflight},
    record::{Fingerprint, Record, RecordKind, Unsupported},
    writer::{self, Change, ChangeVerb},
};

/// Comparisons until an import concludes that Consul is still in use.
const PASSES_MAX: usize = 5;

pub(super) struct Transfer {
    pub(super) consul: Cluster,
    pub(super) causeway: Cluster,
    pub(super) preflight: Preflight,
    pub(super) conflicts: ConflictPolicy,
    pub(super) mode: TransferMode,
    pub(super) locks: Locks,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransferMode {
    Write,
    /// Only plans the changes.
    DryRun,
}

/// What a transfer has done with the records of a kind, or would do.
#[derive(Debug, Default)]
pub(super) struct KindReport {
    /// The compared records in Consul and in Causeway, before the changes.
    pub(super) counts: [usize; 2],
    /// Of the records that exist in Consul, in both clusters. Only in a dry run.
    pub(super) checksums: Option<[Fingerprint; 2]>,
    pub(super) written: Vec<String>,
    pub(super) deleted: Vec<String>,
    /// Keys that get another holder, or none.
    pub(super) locks: Vec<String>,
    pub(super) sessions: SessionChanges,
    pub(super) kept: Vec<(Difference, String)>,
    pub(super) failed: Vec<Unsupported>,
    pub(super) unsupported: Vec<Unsupported>,
    /// Records that are copied, but apply to more names than in Consul.
    pub(super) widened: Vec<Unsupported>,
}

#[derive(Debug, Default)]
pub(super) struct TransferResult {
    /// The changes of all passes, and the findings of the last one.
    pub(super) kinds: BTreeMap<RecordKind, KindReport>,
    /// Whether the last pass was a full comparison that found nothing to change.
    pub(super) is_settled: bool,
}

impl KindReport {
    pub(super) fn has_changes(&self) -> bool {
        !(self.written.is_empty() && self.deleted.is_empty() && self.locks.is_empty())
    }
}

impl TransferResult {
    pub(super) fn add(&mut self, kind: RecordKind, mut report: KindReport) {
        if let Some(earlier) = self.kinds.remove(&kind) {
            report.written.splice(..0, earlier.written);
            report.deleted.splice(..0, earlier.deleted);
            report.locks.splice(..0, earlier.locks);
            report.sessions.copied.splice(..0, earlier.sessions.copied);
            report.sessions.ended.splice(..0, earlier.sessions.ended);
        }
        self.kinds.insert(kind, report);
    }

    /// Returns whether records of Consul cannot be copied.
    pub(super) fn has_problems(&self) -> bool {
        self.kinds.values().any(|report| {
            let has_conflicts = report.kept.iter().any(|(it, _)| *it != Difference::OnlyHere);
            has_conflicts || !report.failed.is_empty() || !report.unsupported.is_empty()
        })
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_settled && !self.has_problems()
    }
}

impl Transfer {
    /// Tells the servers to record what their users write from now on.
    pub(super) async fn begin(&mut self) -> anyhow::Result<()> {
        if self.mode == TransferMode::DryRun {
            return Ok(());
        }
        let source = self.preflight.source.iter().map(|id| id.as_str().into()).collect();
        let force = self.conflicts == ConflictPolicy::Overwrite;
        ensure!(
            self.causeway.request(&ImportRequest::From { source, force }).await?,
            "this datacenter was imported from another Consul cluster. Use -overwrite to replace those records: \
             it deletes the ones that this cluster does not have"
        );
        Ok(())
    }

    /// Copies everything once, with what earlier passes have read.
    pub(super) async fn pass(&mut self, result: &mut TransferResult) -> anyhow::Result<bool> {
        let mut has_changes = false;
        for kind in self.preflight.kinds.clone() {
            let report = self.copy(kind).await?;
            has_changes |= report.has_changes();
            result.add(kind, report);
        }
        Ok(has_changes)
    }

    /// Repeats full comparisons until one finds nothing to change. A dry run has only one.
    pub(super) async fn settle(&mut self, result: &mut TransferResult) -> anyhow::Result<()> {
        for _ in 0..PASSES_MAX {
            self.consul.clear_cache();
            self.causeway.clear_cache();
            result.is_settled = !self.pass(result).await?;
            if result.is_settled || self.mode == TransferMode::DryRun {
                break;
            }
        }
        Ok(())
    }

    pub(super) async fn copy(&mut self, kind: RecordKind) -> anyhow::Result<KindReport> {
        let (mut consul, mut causeway) = self.read(kind).await?;
        let has_leases = self.preflight.scope == ImportScope::Catalog;
        let leases = has_leases.then(|| Leases::of(&causeway));
        if let Some(leases) = &leases {
            leases.add_to(&mut consul)?;
        }
        let mut outdated_nodes = BTreeSet::new();
        if kind == RecordKind::Catalog {
            outdated_nodes = consul.remove_incomplete(&mut causeway);
        }

        // After the records: it knows the author of all that were read.
        let authors = Authors::read(&mut self.causeway).await?;
        let source = &*consul.records;
        let target = &*causeway.records;
        let Plan { changes, obstacles, locks, kept } =
            Plan::new(kind, [source, target], &authors, self.conflicts);
        let mut report = KindReport {
            counts: [source, target].map(BTreeMap::len),
            locks: locks.iter().map(|key| key.name().to_owned()).collect(),
            kept: kept.iter().map(|(why, record)| (*why, record.name().to_owned())).collect(),
            unsupported: consul.unsupported,
            widened: source.values().filter_map(widened).collect(),
            ..KindReport::default()
        };
        if changes.iter().any(|change| change.verb == ChangeVerb::Delete) {
            preflight::check_source(&mut self.consul, &mut self.preflight).await?;
        }
        let outcomes = if self.mode == TransferMode::DryRun {
            let copies = source.keys().filter_map(|id| target.get(id));
            report.checksums = Some([checksum(source.values()), checksum(copies)]);
            vec![Ok(()); changes.len()]
        } else {
            let overwrites = self.conflicts == ConflictPolicy::Overwrite;
            let first =
                obstacles.iter().map(|(verb, record)| Change { verb: *verb, record, overwrites });
            // If one of them is rejected, so is the change that needs it.
            writer::apply(&mut self.causeway, kind, &Vec::from_iter(first)).await?;
            writer::apply(&mut self.causeway, kind, &changes).await?
        };

        if let Some(leases) = leases.filter(|_| self.mode == TransferMode::Write) {
            let rejected = changes.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_err());
            outdated_nodes.extend(rejected.map(|(change, _)| change.record.node_key()));
            outdated_nodes.extend(kept.iter().map(|(_, record)| record.node_key()));
            leases.update(&mut self.causeway, &outdated_nodes).await?;
        }

        for (change, outcome) in changes.iter().zip(outcomes) {
            let name = change.record.name().to_owned();
            match (outcome, change.verb) {
                (Err(reason), _) => report.failed.push(Unsupported { name, reason }),
                (Ok(()), ChangeVerb::Write) => report.written.push(name),
                (Ok(()), ChangeVerb::Delete) => {
                    self.locks.record_deletion(change.record);
                    report.deleted.push(name);
                }
            }
        }
        if kind == RecordKind::Key && self.mode == TransferMode::Write {
            report.sessions = self.renew_locks().await?;
        }
        Ok(report)
    }

    /// Copies the sessions, with the keys that they held at the last read.
    pub(super) async fn renew_locks(&mut self) -> anyhow::Result<SessionChanges> {
        let Some(keys) = self.consul.keys.last_read().map(Arc::clone) else {
            return Ok(SessionChanges::default());
        };
        self.locks.copy(&mut self.consul, &mut self.causeway, &keys).await
    }

    /// Returns the records of Consul and of Causeway that can be compared.
    async fn read(&mut self, kind: RecordKind) -> anyhow::Result<(Inventory, Inventory)> {
        let now_ms = now_ms();
        let (mut consul, mut causeway) =
            tokio::try_join!(self.consul.read(kind, now_ms), self.causeway.read(kind, now_ms))?;
        causeway.add_outdated(&consul);
        if !self.preflight.is_primary {
            consul.remove(|record| record.is_global(kind));
            causeway.remove(|record| record.is_global(kind));
        }
        let mut leave_out = Vec::new();
        match kind {
            RecordKind::Token => causeway.align_tokens(&consul),
            RecordKind::ConfigEntry if self.preflight.is_primary => {
                leave_out = preflight::unused_entries(&mut self.consul, &mut self.causeway).await?;
            }
            RecordKind::Catalog => {
                let nodes = self.preflight.own_nodes(&mut self.consul, &mut self.causeway).await?;
                let is_own = |record: &Record| nodes.contains(&record.node_key());
                let is_missing =
                    |it: &&Record| it.is_application() && !causeway.records.contains_key(&it.id);
                let reason = "register it at the agent of Causeway on this machine";
                leave_out = named(consul.remove(is_own).iter().filter(is_missing), reason);
                causeway.remove(is_own);
                if self.preflight.scope == ImportScope::Catalog {
                    // In Causeway, the service `consul` stands for its own servers.
                    consul.remove(Record::is_of_servers);
                }
                let unreadable = &consul.unreadable_nodes | &causeway.unreadable_nodes;
                for side in [&mut consul, &mut causeway] {
                    side.remove(|record| unreadable.contains(&record.node_key()));
                }
            }
            RecordKind::Key => {
                // Consul lists every invalid byte as this character.
                let is_invalid = |key: &Record| key.id.contains(char::REPLACEMENT_CHARACTER);
                let reason = "its name is not valid UTF-8: rename it in Consul";
                leave_out = named(consul.remove(is_invalid).iter(), reason);
            }
            _ => {}
        }
        consul.unsupported.extend(leave_out);
        Ok((consul, causeway))
    }
}

fn widened(record: &Record) -> Option<Unsupported> {
    let reason = format!("applies to {} in any letter case", capitalized_names(record.json())?);
    Some(Unsupported { name: record.name().to_owned(), reason })
}

fn named<'a>(records: impl Iterator<Item = &'a Record>, reason: &str) -> Vec<Unsupported> {
    records
        .map(|it| Unsupported { name: it.name().to_owned(), reason: reason.to_owned() })
        .collect()
}

/// Returns the checksum of records in the order of their IDs.
fn checksum<'a>(records: impl Iterator<Item = &'a Record>) -> Fingerprint {
    let parts: Vec<&[u8]> =
        records.flat_map(|record| [record.id.as_bytes(), record.fingerprint.as_bytes()]).collect();
    Fingerprint::of(&parts)
}
