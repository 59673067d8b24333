//! What the leader has replicated from the primary datacenter: the answer of
//! `/v1/acl/replication`, and the lasting failures of all tables for `causeway status`.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::json;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use topology::Datacenter;

/// Go's zero time, which Consul returns for events that never happened.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// Shared between the replicator, which updates it, and the requests that read it.
#[derive(Debug, Clone)]
pub struct ReplicationStatus {
    includes_acl: bool,
    progress: Arc<Mutex<AclProgress>>,
    /// The last error of each table whose replication keeps failing, by the name of the table.
    lasting_failures: Arc<Mutex<BTreeMap<&'static str, String>>>,
}

#[derive(Debug, Clone, Default)]
struct AclProgress {
    is_running: bool,
    /// The primary's indexes of policies, roles and tokens up to which everything is replicated.
    indexes: [u64; 3],
    /// Unix time in milliseconds.
    last_success: Option<u64>,
    last_error: Option<(u64, String)>,
}

impl ReplicationStatus {
    /// `includes_acl`: whether access control is enabled.
    pub fn new(includes_acl: bool) -> Self {
        Self { includes_acl, progress: Arc::default(), lasting_failures: Arc::default() }
    }

    /// Tells whether the records of access control are replicated.
    pub fn includes_acl(&self) -> bool {
        self.includes_acl
    }

    /// Records that all changes up to these indexes are replicated.
    pub fn succeed(&self, indexes: [u64; 3], now_ms: u64) {
        let mut progress = self.progress.lock();
        (progress.is_running, progress.indexes) = (true, indexes);
        progress.last_success = Some(now_ms);
    }

    pub fn fail(&self, error: String, now_ms: u64) {
        let mut progress = self.progress.lock();
        progress.is_running = true;
        progress.last_error = Some((now_ms, error));
    }

    /// Records that this server is no longer the leader.
    pub fn stop(&self) {
        self.progress.lock().is_running = false;
        self.lasting_failures.lock().clear();
    }

    /// Records that the replication of a table keeps failing, or with `None` that it works.
    pub fn set_lasting_failure(&self, table: &'static str, error: Option<String>) {
        let mut failures = self.lasting_failures.lock();
        failures.remove(table);
        failures.extend(error.map(|error| (table, error)));
    }

    pub fn lasting_failures(&self) -> BTreeMap<&'static str, String> {
        self.lasting_failures.lock().clone()
    }

    /// Returns the status as JSON, in Consul's format. `primary` is `None` in the primary
    /// datacenter, which replicates nothing.
    pub fn to_json(&self, primary: Option<&Datacenter>) -> Bytes {
        let progress = self.progress.lock().clone();
        let is_enabled = primary.is_some() && self.includes_acl;
        let [policies, roles, tokens] = progress.indexes;
        let (failed, error) = progress.last_error.unzip();
        let status = json!({
            "Enabled": is_enabled,
            "Running": is_enabled && progress.is_running,
            "SourceDatacenter": primary.map_or("", Datacenter::as_str),
            "ReplicationType": if is_enabled { "tokens" } else { "" },
            "ReplicatedIndex": policies,
            "ReplicatedRoleIndex": roles,
            "ReplicatedTokenIndex": tokens,
            "LastSuccess": format_seconds(progress.last_success),
            "LastError": format_seconds(failed),
            "LastErrorMessage": error.unwrap_or_default(),
        });
        status.to_string().into()
    }
}

/// Formats a Unix time in milliseconds without its fraction.
fn format_seconds(unix_ms: Option<u64>) -> String {
    let seconds = unix_ms.and_then(|ms| i64::try_from(ms / 1000).ok());
    let time = seconds.and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_else(|| NEVER.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_has_consuls_format() {
        let status = ReplicationStatus::new(true);
        let dc1 = "dc1".parse().unwrap();
        let json = |primary| String::from_utf8(status.to_json(primary).into()).unwrap();
        expect_test::expect![[r#"{"Enabled":false,"Running":false,"SourceDatacenter":"","ReplicationType":"","ReplicatedIndex":0,"ReplicatedRoleIndex":0,"ReplicatedTokenIndex":0,"LastSuccess":"0001-01-01T00:00:00Z","LastError":"0001-01-01T00:00:00Z","LastErrorMessage":""}"#]]
            .assert_eq(&json(None));
        status.fail("No cluster leader".to_owned(), 1_700_000_000_999);
        status.succeed([7, 8, 9], 1_700_000_060_000);
        expect_test::expect![[r#"{"Enabled":true,"Running":true,"SourceDatacenter":"dc1","ReplicationType":"tokens","ReplicatedIndex":7,"ReplicatedRoleIndex":8,"ReplicatedTokenIndex":9,"LastSuccess":"2023-11-14T22:14:20Z","LastError":"2023-11-14T22:13:20Z","LastErrorMessage":"No cluster leader"}"#]]
            .assert_eq(&json(Some(&dc1)));
        status.stop();
        assert!(json(Some(&dc1)).contains(r#""Running":false"#));
    }
}
