//! Registrations from the API, saved in the data directory and restored after a restart.
//!
//! ```text
//! services/<hash of the ID>.json     a service
//! checks/<hash of the ID>.json       a check, or the maintenance mode of a service or of the node
//! words/<hash of the ID>.json        the last result of a TTL check
//! check-results.json                 the last results of all other checks
//! ```
//!
//! File names are the SHA-256 of the ID, which may be any text. Unreadable files are logged and
//! kept; all others are restored.

use std::{
    fs, io,
    marker::PhantomData,
    path::{Path, PathBuf},
};

use api::{
    acl::Secret,
    catalog::{CatalogService, Text},
    definition::CheckDefinition,
};
use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use host::files;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::state::SavedResult;

/// Maximum file size. The largest accepted registration has 4 MiB, and grows when it is saved with indentation.
const FILE_LEN_MAX: u64 = 256 * 1024 * 1024;

/// A directory for registrations of one type.
pub struct RecordKind<T>(&'static str, PhantomData<T>);

pub const SERVICES: RecordKind<StoredService> = RecordKind("services", PhantomData);
pub const CHECKS: RecordKind<CheckDefinition> = RecordKind("checks", PhantomData);
/// By the ID of the check.
pub const TTL_STATUSES: RecordKind<SavedResult> = RecordKind("words", PhantomData);

/// A registration could not be saved or removed.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {}: {source}", path.display())]
pub struct StoreError {
    pub path: PathBuf,
    pub source: io::Error,
}

#[derive(Debug, Clone)]
pub struct RegistrationStore {
    dir: PathBuf,
}

/// A service from the API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredService {
    #[serde(flatten)]
    pub service: CatalogService,
    /// Whether it was registered as the sidecar of another service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sidecar: bool,
    /// The token that it was registered with.
    #[serde(default, skip_serializing_if = "Secret::is_empty")]
    pub token: Secret,
}

/// `id` is only for people who inspect the file.
#[derive(Serialize, Deserialize)]
struct StoredRecord<T> {
    version: u32,
    id: Text,
    value: T,
}

/// File format version.
const VERSION: u32 = 1;

impl RegistrationStore {
    /// Creates the directories below a data directory if necessary.
    pub fn open(data_dir: &Path) -> Result<Self, StoreError> {
        for kind in [SERVICES.0, CHECKS.0, TTL_STATUSES.0] {
            let path = data_dir.join(kind);
            files::create_dir(&path).map_err(|source| StoreError { path, source })?;
        }
        Ok(Self { dir: data_dir.to_owned() })
    }

    pub(super) fn results_path(&self) -> PathBuf {
        self.dir.join("check-results.json")
    }

    fn path<T>(&self, kind: &RecordKind<T>, id: &Text) -> PathBuf {
        let hash = digest(&SHA256, id.as_bytes());
        let name = HEXLOWER.encode(hash.as_ref());
        self.dir.join(kind.0).join(name + ".json")
    }

    pub fn contains<T>(&self, kind: &RecordKind<T>, id: &Text) -> bool {
        self.path(kind, id).exists()
    }

    pub fn save<T: Serialize>(
        &self,
        kind: &RecordKind<T>,
        id: &Text,
        value: &T,
    ) -> Result<(), StoreError> {
        let path = self.path(kind, id);
        let record = StoredRecord { version: VERSION, id: id.clone(), value };
        serde_json::to_vec_pretty(&record)
            .map_err(io::Error::from)
            .and_then(|content| files::replace(&path, &content))
            .map_err(|source| StoreError { path, source })
    }

    pub fn remove<T>(&self, kind: &RecordKind<T>, id: &Text) -> Result<(), StoreError> {
        let path = self.path(kind, id);
        files::remove(&path).map_err(|source| StoreError { path, source })
    }

    pub fn get<T: DeserializeOwned>(&self, kind: &RecordKind<T>, id: &Text) -> Option<T> {
        self.contains(kind, id).then(|| read(&self.path(kind, id))).flatten()
    }

    pub fn all<T: DeserializeOwned>(&self, kind: &RecordKind<T>) -> Vec<T> {
        let dir = self.dir.join(kind.0);
        let mut paths: Vec<PathBuf> = match fs::read_dir(&dir) {
            Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
            Err(error) => {
                tracing::error!(dir = %dir.display(), %error, "could not read registrations");
                return Vec::new();
            }
        };
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
        paths.sort();
        paths.iter().filter_map(|path| read(path)).collect()
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let record = files::read(path, FILE_LEN_MAX).and_then(|content| {
        Ok(serde_json::from_slice::<StoredRecord<T>>(&content.unwrap_or_default())?)
    });
    if let Err(error) = &record {
        let path = path.display();
        tracing::error!(%path, %error, "could not read a registration; register it again");
    }
    Some(record.ok()?.value)
}

#[cfg(test)]
mod tests {
    use api::catalog::CheckStatus;

    use super::*;

    #[test]
    fn the_largest_accepted_registration_is_restored() {
        let dir = tempfile::tempdir().unwrap();
        let store = RegistrationStore::open(dir.path()).unwrap();
        let tags = vec!["t".repeat(4 * 1024 * 1024).into()];
        let service = CatalogService { id: "web".into(), tags, ..CatalogService::default() };
        let stored = StoredService { service, is_sidecar: false, token: Secret::new("t") };
        store.save(&SERVICES, &"web".into(), &stored).unwrap();
        assert_eq!(store.all(&SERVICES).len(), 1);
    }

    #[test]
    fn registrations_are_restored_except_corrupt_files() {
        let dir = tempfile::tempdir().unwrap();
        let store = RegistrationStore::open(dir.path()).unwrap();
        let service = |id: &str| {
            let id = id.into();
            let name = "web".into();
            let service = CatalogService { id, name, ..CatalogService::default() };
            StoredService { service, is_sidecar: false, token: Secret::new("t") }
        };
        for id in ["../a", "b", "c\0"] {
            store.save(&SERVICES, &id.into(), &service(id)).unwrap();
        }
        fs::write(store.path(&SERVICES, &"b".into()), b"{").unwrap();
        let store = RegistrationStore::open(dir.path()).unwrap();
        let mut ids: Vec<Text> = store.all(&SERVICES).into_iter().map(|it| it.service.id).collect();
        ids.sort();
        assert_eq!(ids, ["../a".into(), Text::from("c\0")]);
        assert!(
            store.path(&SERVICES, &"b".into()).exists(),
            "unreadable files are kept for inspection"
        );
        store.remove(&SERVICES, &"../a".into()).unwrap();
        assert_eq!(store.all(&SERVICES).len(), 1);
    }

    #[test]
    fn check_result_is_saved_separately() {
        let dir = tempfile::tempdir().unwrap();
        let store = RegistrationStore::open(dir.path()).unwrap();
        let status = SavedResult { status: CheckStatus::Warning, output: "hm".into() };
        assert_eq!(store.get(&TTL_STATUSES, &"c".into()), None);
        store.save(&TTL_STATUSES, &"c".into(), &status).unwrap();
        store.remove(&CHECKS, &"c".into()).unwrap();
        assert_eq!(store.get(&TTL_STATUSES, &"c".into()), Some(status));
        store.remove(&TTL_STATUSES, &"c".into()).unwrap();
        assert_eq!(store.get(&TTL_STATUSES, &"c".into()), None);
    }

    /// Files written by version 0.1.0.
    const OLD_FILES: [(&str, &str, &str); 5] = [
        (
            SERVICES.0,
            "web1",
            r#"{"version": 1, "id": "web1", "value": {"id": "web1", "n": "web", "a": "10.0.0.7",
                "ta": {"wan": {"a": "1.2.3.4", "p": 81}}, "p": 80, "t": ["v1"], "m": {"rack": "7"},
                "w": {"p": 3, "w": 2}, "o": true}}"#,
        ),
        (
            CHECKS.0,
            "script",
            r#"{"version": 1, "id": "script", "value": {"id": "script", "name": "script", "notes":
                "n", "service_id": "", "status": "critical", "probe": {"script": {"args":
                ["/bin/true"]}}, "interval": {"secs": 60, "nanos": 0}, "timeout": {"secs": 0,
                "nanos": 0}, "thresholds": {"passing": 0, "warning": 0, "critical": 0},
                "deregister_after": {"secs": 0, "nanos": 0}, "output_len_max": 0}}"#,
        ),
        (
            CHECKS.0,
            "up",
            r#"{"version": 1, "id": "up", "value": {"id": "up", "name": "Service 'web' check",
                "notes": "", "service_id": "web1", "status": "critical", "probe": {"ttl": {"secs":
                60, "nanos": 0}}, "interval": {"secs": 0, "nanos": 0}, "timeout": {"secs": 0,
                "nanos": 0}, "thresholds": {"passing": 0, "warning": 0, "critical": 0},
                "deregister_after": {"secs": 7200, "nanos": 0}, "output_len_max": 0}}"#,
        ),
        (
            CHECKS.0,
            "service:web1:2",
            r#"{"version": 1, "id": "service:web1:2", "value": {"id": "service:web1:2", "name":
                "Service 'web' check", "notes": "", "service_id": "web1", "status": "critical",
                "probe": {"http": {"url": "https://a/b", "method": "PUT", "headers": {"x-a": ["1",
                "2"]}, "body": "", "disable_redirects": false, "tls": {"server_name": "",
                "skip_verify": true}}}, "interval": {"secs": 10, "nanos": 0}, "timeout": {"secs": 0,
                "nanos": 0}, "thresholds": {"passing": 2, "warning": 0, "critical": 0},
                "deregister_after": {"secs": 0, "nanos": 0}, "output_len_max": 0}}"#,
        ),
        (
            TTL_STATUSES.0,
            "up",
            r#"{"version": 1, "id": "up", "value": {"status": "passing", "output": "fine"}}"#,
        ),
    ];

    #[test]
    fn files_of_earlier_versions_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let store = RegistrationStore::open(dir.path()).unwrap();
        for (kind, id, content) in OLD_FILES {
            let kind: RecordKind<()> = RecordKind(kind, PhantomData);
            fs::write(store.path(&kind, &id.into()), content).unwrap();
        }
        let services = store.all(&SERVICES);
        let service = &services[0].service;
        assert_eq!((services.len(), &*service.tags[0], service.weights.passing), (1, "v1", 3));
        assert_eq!((service.tagged_addresses["wan"].port, service.enable_tag_override), (81, true));
        let mut checks = store.all(&CHECKS);
        checks.sort_by(|a, b| a.id.cmp(&b.id));
        let checks: Vec<_> = checks.iter().map(|it| (&*it.id, it.probe.kind())).collect();
        assert_eq!(checks, [("script", "script"), ("service:web1:2", "http"), ("up", "ttl")]);
        let status = SavedResult { status: CheckStatus::Passing, output: "fine".into() };
        assert_eq!(store.get(&TTL_STATUSES, &"up".into()), Some(status));
    }
}
