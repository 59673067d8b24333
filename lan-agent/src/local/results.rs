//! The last results of the checks that the agent runs. After its restart, they apply until the checks have
//! run again, so that callers keep the instances of its node.
//!
//! They share one file, which is written in the background: a slow disk must not delay checks. They do
//! not apply after a restart of the machine, whose services may not run yet, or to a changed probe.
//!
//! Consul and earlier versions leave no such file. After them, the results in the catalog apply.

use std::{collections::BTreeMap, path::Path, time::Duration};

use api::{
    catalog::{HealthCheck, NodeServices, Text},
    definition::{CheckDefinition, Probe},
};
use host::files::{self, saved_file::SavedFile};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    LocalServices,
    state::{NodeState, SavedResult},
};

/// Minimum time between two writes.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Characters that are saved of an output. The file has the outputs of thousands of checks.
const OUTPUT_LEN_MAX: usize = 256;

const FILE_LEN_MAX: u64 = 64 * 1024 * 1024;

/// Linux chooses a new boot ID at each start of the machine.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct LastResults {
    boot: String,
    /// By the ID of the check, with a hash of its probe.
    checks: BTreeMap<Text, (u64, SavedResult)>,
}

impl LastResults {
    pub(super) fn read(path: &Path) -> Self {
        let saved: Self = results_file(path).load();
        if saved.boot == boot_id() { saved } else { Self::default() }
    }

    pub(super) fn get(&self, check: &CheckDefinition) -> Option<SavedResult> {
        let (hash, result) = self.checks.get(&check.id)?;
        (*hash == probe_hash(&check.probe)).then(|| result.clone())
    }
}

impl LocalServices {
    /// Gives the checks that have not run yet their results in the catalog, at most once.
    pub(crate) fn inherit_results(&self, known: Option<&NodeServices>, checks: &[HealthCheck]) {
        let has_changed = self.with(|state| {
            // With another ID, it was another machine.
            let inherits = std::mem::take(&mut state.inherits_results)
                && known.is_some_and(|it| it.node.id == state.node.id);
            let mut has_changed = false;
            for HealthCheck { id, service_id, status, output, .. } in
                checks.iter().filter(|_| inherits)
            {
                let waits = state.check(id).is_some_and(|it| {
                    let is_run = !matches!(it.definition.probe, Probe::Ttl(_) | Probe::Maintenance);
                    is_run && !it.has_reported && it.check.service_id == *service_id
                });
                has_changed |= waits && state.report(id, *status, output, Instant::now()).is_ok();
            }
            has_changed
        });
        if has_changed {
            self.notify_changed();
        }
    }
}

fn results_file(path: &Path) -> SavedFile {
    SavedFile::new(Some(path.to_owned()), "the last results of checks", FILE_LEN_MAX)
}

/// Saves the results whenever a status has changed, and a last time after `stop`.
pub(crate) async fn run(local: &LocalServices, stop: &CancellationToken) {
    let Some(store) = &local.0.store else { return };
    let file = results_file(&store.results_path());
    let mut changes = local.changes();
    let mut saved = Default::default();
    let mut has_failed = false;
    loop {
        let is_last = stop.is_cancelled();
        // Outputs may change with every run, and are no reason to write.
        let changed = local.read(|state| {
            let version = (state.definitions_version, state.reported_checks().clone());
            (version != saved).then(|| (version, results(state)))
        });
        let is_needed =
            |(_, checks): &(_, BTreeMap<_, _>)| !checks.is_empty() || store.results_path().exists();
        if let Some((version, checks)) = changed.filter(is_needed) {
            has_failed = file.save(LastResults { boot: boot_id(), checks }).await.is_err();
            if !has_failed {
                saved = version;
            }
        }
        if is_last {
            return;
        }
        stop.run_until_cancelled(sleep(SAVE_INTERVAL)).await;
        if !has_failed {
            stop.run_until_cancelled(changes.changed()).await;
        }
    }
}

/// Leaves out TTL checks, whose results are saved before they are acknowledged.
fn results(state: &NodeState) -> BTreeMap<Text, (u64, SavedResult)> {
    let run = state
        .checks()
        .filter(|it| it.has_reported && !matches!(it.definition.probe, Probe::Ttl(_)));
    let results = run.map(|it| {
        let output = String::from_iter(it.check.output.chars().take(OUTPUT_LEN_MAX)).into();
        let result = SavedResult { status: it.check.status, output };
        (it.check.id.clone(), (probe_hash(&it.definition.probe), result))
    });
    results.collect()
}

fn probe_hash(probe: &Probe) -> u64 {
    let json = serde_json::to_vec(probe).expect("all maps of a probe have text keys");
    primitives::hash::hash(json)
}

/// Empty on systems without one.
fn boot_id() -> String {
    let content = files::read(Path::new(BOOT_ID), FILE_LEN_MAX).ok().flatten();
    String::from_utf8_lossy(&content.unwrap_or_default()).into_owned()
}
