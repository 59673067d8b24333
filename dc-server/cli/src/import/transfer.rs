//! Copies the records of one kind: reads both clusters, decides, writes, and remembers what it has written.

use std::collections::BTreeMap;

use super::{
    cluster::Cluster,
    decision::{ConflictPolicy, Difference},
    journal::{Clusters, Journal, JournalEntry},
    key_tree::{KeyTree, forget_values},
    plan::{History, Plan},
    preflight,
    record::{Record, RecordContent, RecordKind, Unsupported},
    writer::{self, Change, ChangeVerb, Outcome},
};

/// Changes that are recorded together. After an interruption, at most so many writes have no confirmation.
const GROUP_LEN: usize = 4096;

pub(super) struct Transfer {
    pub(super) consul: Cluster,
    pub(super) causeway: Cluster,
    pub(super) clusters: Clusters,
    pub(super) journal: Journal,
    pub(super) conflicts: ConflictPolicy,
    pub(super) mode: TransferMode,
    /// The keys of Consul and of Causeway after the last copy; `None` unless it succeeded completely.
    pub(super) keys: Option<(KeyTree, BTreeMap<String, Record>)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransferMode {
    Write,
    /// Only plans the changes.
    DryRun,
}

/// What a transfer has done, or would do.
#[derive(Debug, Default)]
pub(super) struct KindReport {
    /// Records in Consul that Causeway can have.
    pub(super) total: usize,
    pub(super) written: Vec<String>,
    pub(super) deleted: Vec<String>,
    pub(super) kept: Vec<(Difference, String)>,
    pub(super) failed: Vec<Unsupported>,
    pub(super) unsupported: Vec<Unsupported>,
    /// Whether the indexes of all written keys are known.
    has_all_indexes: bool,
}

impl Transfer {
    /// `now_ms` is the Unix time.
    pub(super) async fn copy(
        &mut self,
        kind: RecordKind,
        now_ms: u64,
    ) -> anyhow::Result<KindReport> {
        if kind == RecordKind::Key {
            return self.copy_keys().await;
        }
        let consul = self.consul.read(kind, now_ms).await?;
        let mut causeway = self.causeway.read(kind, now_ms).await?;
        if kind == RecordKind::Token {
            causeway.align_tokens(&consul);
        }
        let plan = Plan::new(&consul.records, &causeway.records, self.history(kind));
        let report = self.apply(kind, plan, &mut causeway.records).await?;
        Ok(KindReport { total: consul.records.len(), unsupported: consul.unsupported, ..report })
    }

    fn history(&self, kind: RecordKind) -> History<'_> {
        History { kind, journal: &self.journal, conflicts: self.conflicts }
    }

    /// Lists everything in Consul that cannot be copied.
    pub(super) async fn without_equivalent(&mut self) -> anyhow::Result<Vec<Unsupported>> {
        preflight::without_equivalent(&mut self.consul, &mut self.causeway).await
    }

    /// The indexes from the last copy may be outdated: the end of a restored session changes those of its keys.
    async fn copy_keys(&mut self) -> anyhow::Result<KindReport> {
        let has_cached_indexes = self.keys.is_some();
        let first = self.copy_keys_once().await?;
        if first.failed.is_empty() || !has_cached_indexes {
            return Ok(first);
        }
        let mut second = self.copy_keys_once().await?;
        second.written.extend(first.written);
        second.deleted.extend(first.deleted);
        Ok(second)
    }

    async fn copy_keys_once(&mut self) -> anyhow::Result<KindReport> {
        // Only returned if everything succeeds.
        let (mut consul, known) = self.keys.take().unwrap_or_default();
        let mut causeway = match known.is_empty() {
            true => self.causeway.read(RecordKind::Key, 0).await?.records,
            false => known,
        };
        consul.update(&mut self.consul).await?;
        let mut plan = Plan::new(&consul.records, &causeway, self.history(RecordKind::Key));
        let is_forgotten = |change: &Change| {
            change.verb == ChangeVerb::Write && change.record.content == RecordContent::Forgotten
        };
        if plan.changes.iter().any(is_forgotten) {
            consul = KeyTree::default();
            consul.update(&mut self.consul).await?;
            plan = Plan::new(&consul.records, &causeway, self.history(RecordKind::Key));
        }
        let report = self.apply(RecordKind::Key, plan, &mut causeway).await?;
        let total = consul.records.len();
        if report.has_all_indexes && self.mode == TransferMode::Write {
            consul.forget_values();
            forget_values(&mut causeway);
            self.keys = Some((consul, causeway));
        }
        Ok(KindReport { total, ..report })
    }

    /// Carries out a plan, and updates the records of Causeway.
    async fn apply(
        &mut self,
        kind: RecordKind,
        Plan { changes, equal, kept }: Plan,
        causeway: &mut BTreeMap<String, Record>,
    ) -> anyhow::Result<KindReport> {
        if changes.iter().any(|change| change.verb == ChangeVerb::Delete) {
            preflight::check_source(&mut self.consul, &self.clusters).await?;
        }
        let mut report = KindReport { kept, has_all_indexes: true, ..Default::default() };
        let equal = equal.iter().map(|(id, content)| (kind, id.as_str(), Some(*content)));
        self.journal.record(equal, true)?;
        for group in changes.chunks(GROUP_LEN) {
            let outcomes = match self.mode {
                TransferMode::DryRun => vec![Outcome::Done(0); group.len()],
                TransferMode::Write => self.write(kind, group).await?,
            };
            for (change, outcome) in group.iter().zip(outcomes) {
                let Change { verb, record, .. } = change;
                let name = record.name().to_owned();
                match (outcome, verb) {
                    (Outcome::Failed(reason), _) => {
                        report.has_all_indexes = false;
                        report.failed.push(Unsupported { name, reason });
                    }
                    (Outcome::Done(index), ChangeVerb::Write) => {
                        report.has_all_indexes &= index > 0;
                        let mut written = record.clone();
                        written.index = index;
                        causeway.insert(record.id.clone(), written);
                        report.written.push(name);
                    }
                    (Outcome::Done(_), ChangeVerb::Delete) => {
                        causeway.remove(&record.id);
                        report.deleted.push(name);
                    }
                }
            }
        }
        Ok(report)
    }

    async fn write(&mut self, kind: RecordKind, group: &[Change]) -> anyhow::Result<Vec<Outcome>> {
        let entry = |change| journal_entry(kind, change);
        self.journal.record(group.iter().map(entry), false)?;
        let outcomes = writer::apply(&mut self.causeway, kind, group).await?;
        let done = group.iter().zip(&outcomes).filter(|(_, it)| matches!(it, Outcome::Done(_)));
        self.journal.record(done.map(|(change, _)| entry(change)), true)?;
        Ok(outcomes)
    }
}

fn journal_entry(kind: RecordKind, change: &Change) -> JournalEntry<'_> {
    let Change { verb, record, .. } = change;
    (kind, &record.id, (*verb == ChangeVerb::Write).then_some(record.fingerprint))
}
