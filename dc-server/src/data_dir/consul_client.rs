//! Takes over the state of a Consul client from its data directory.
//!
//! ```text
//! DATA-DIR/                   written by Consul, and never changed: Consul can start again
//!   node-id                   ─┐
//!   serf/local.keyring         │ copied
//!   acl-tokens.json           ─┘
//!   services/, checks/        registrations from the API, converted
//!   checks/state/             last results of TTL checks, converted
//!   serf/local.snapshot       changes whenever Consul runs
//!   causeway/                 data directory of the agent
//!     consul-snapshot         copy of `serf/local.snapshot` when the state was taken over
//! ```
//!
//! The agent needs a directory of its own, because Consul does not start if it finds other files among its
//! services and checks. If Consul has run since the last time, its state is taken over again and replaces the
//! registrations of the agent. Unreadable files are logged and skipped.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use api::{
    acl::Secret,
    catalog::{CheckStatus, Text},
    definition::{self, CheckDefinition, DefinitionError},
    json_record::FieldError,
};
use host::files::{self, DATA_DIR_LOCK};
use lan_agent::{
    local::{
        state::SavedResult,
        store::{CHECKS, RegistrationStore, SERVICES, StoreError, StoredService, TTL_STATUSES},
    },
    tokens::TOKENS_FILE,
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};
use topology::NodeRole;
use tracing::{error, info};

use super::{CONSUL_LOGS, DataDirError, FORMAT_FILE, NODE_ID_FILE, io_error};

/// Directory of the agent within that of Consul.
const OWN_DIRECTORY: &str = "causeway";

/// Members that a Consul client remembers. It writes the file whenever it runs.
const SNAPSHOT: &str = "serf/local.snapshot";

/// Copy of [`SNAPSHOT`] in the directory of the agent.
const KNOWN_SNAPSHOT: &str = "consul-snapshot";

const KEYRING: &str = "serf/local.keyring";

/// What the agent derives from the copied files and the registrations.
const DERIVED: [&str; 5] = ["services", "checks", "words", "gossip-keys.json", KNOWN_SNAPSHOT];

/// Registrations are much smaller, and so is the list of members.
const FILE_LEN_MAX: u64 = 16 * 1024 * 1024;

/// Seconds between the last moment of Consul and the first one of the agent. Meanwhile, services cannot report that they
/// are healthy.
const SWITCH_TIME: i64 = 60;

/// Returns the directory that an agent uses if `data_dir` is configured.
pub fn agent_directory(data_dir: PathBuf, role: NodeRole) -> PathBuf {
    let exists = |file: &str| data_dir.join(file).exists();
    let is_of_agent = exists(DATA_DIR_LOCK) || exists(FORMAT_FILE);
    // Servers reject it: see [`super::check`].
    let is_rejected = role == NodeRole::Server && CONSUL_LOGS.into_iter().any(exists);
    if exists(SNAPSHOT) && !is_of_agent && !is_rejected {
        data_dir.join(OWN_DIRECTORY)
    } else {
        data_dir
    }
}

/// Returns the configured directory if the agent only uses a subdirectory of it.
pub(super) fn directory_of_consul(agent_dir: &Path) -> Option<&Path> {
    let is_for_agent =
        |dir: &&Path| agent_directory(dir.to_path_buf(), NodeRole::Client) == agent_dir;
    agent_dir.parent().filter(is_for_agent)
}

/// Copies the state of Consul to the directory of the agent, if there is any that it does not have yet. `now` is
/// the Unix time in seconds.
pub fn take_over(agent_dir: &Path, now: i64) -> Result<(), DataDirError> {
    let Some(consul) = directory_of_consul(agent_dir) else { return Ok(()) };
    let read = |path: PathBuf| {
        files::read(&path, FILE_LEN_MAX).map_err(|source| io_error("read", &path, source))
    };
    let snapshot = read(consul.join(SNAPSHOT))?.unwrap_or_default();
    let known = agent_dir.join(KNOWN_SNAPSHOT);
    if read(known.clone())?.is_some_and(|known| known == snapshot) {
        return Ok(());
    }
    for name in DERIVED {
        let path = agent_dir.join(name);
        let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { files::remove(&path) };
        removed.map_err(|source| io_error("remove", &path, source))?;
    }
    for name in [NODE_ID_FILE, KEYRING, TOKENS_FILE] {
        if let Some(content) = read(consul.join(name))? {
            write(&agent_dir.join(name), &content)?;
        }
    }
    let registrations = Registrations::read(consul, now);
    registrations.save(agent_dir).map_err(|error| io_error("write", &error.path, error.source))?;
    info!(
        from = %consul.display(),
        services = registrations.services.len(),
        checks = registrations.checks.len(),
        "took over the node ID, gossip keys, services and checks of Consul"
    );
    // Last, so that an interrupted start repeats everything.
    write(&known, &snapshot)
}

fn write(path: &Path, content: &[u8]) -> Result<(), DataDirError> {
    let directory = path.parent().unwrap_or(path);
    files::create_dir(directory)
        .and_then(|()| files::replace(path, content))
        .map_err(|source| io_error("write", path, source))
}

/// Services and checks that were registered through the API.
#[derive(Debug, Default, PartialEq)]
struct Registrations {
    services: Vec<StoredService>,
    checks: Vec<CheckDefinition>,
    ttl_statuses: Vec<(Text, SavedResult)>,
}

impl Registrations {
    fn read(consul: &Path, now: i64) -> Self {
        let statuses: Vec<(_, ConsulTtlStatus)> = read_all(&consul.join("checks/state"));
        Self {
            services: convert_all(&consul.join("services"), ConsulService::convert),
            checks: convert_all(&consul.join("checks"), ConsulCheck::convert),
            ttl_statuses: statuses.into_iter().map(|(_, status)| status.convert(now)).collect(),
        }
    }

    fn save(&self, agent_dir: &Path) -> Result<(), StoreError> {
        let store = RegistrationStore::open(agent_dir)?;
        for service in &self.services {
            store.save(&SERVICES, &service.service.id, service)?;
        }
        for check in &self.checks {
            store.save(&CHECKS, &check.id, check)?;
        }
        self.ttl_statuses.iter().try_for_each(|(id, status)| store.save(&TTL_STATUSES, id, status))
    }
}

/// File in `services`. Its `Service` has the fields of a registration in the catalog.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConsulService {
    #[serde(default)]
    token: Secret,
    service: Value,
    #[serde(default)]
    locally_registered_as_sidecar: bool,
}

/// File in `checks`. `check` is its entry in the catalog, and `definition` what the client sent: nothing for
/// maintenance modes.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConsulCheck {
    #[serde(default)]
    token: Secret,
    check: HealthCheckFields,
    #[serde(rename = "ChkType")]
    definition: Option<Map<String, Value>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HealthCheckFields {
    #[serde(rename = "CheckID")]
    check_id: Text,
    name: Text,
    #[serde(default)]
    notes: Text,
    #[serde(rename = "ServiceID", default)]
    service_id: Text,
}

/// File in `checks/state`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConsulTtlStatus {
    #[serde(rename = "CheckID")]
    check_id: Text,
    #[serde(default)]
    output: Text,
    status: CheckStatus,
    /// Unix time in seconds.
    expires: i64,
}

impl ConsulService {
    fn convert(self) -> Result<StoredService, DefinitionError> {
        let registration = json!({ "Node": "n", "Address": "a", "Service": self.service });
        let (_, registration) = definition::registration(&registration)?;
        let service = registration.service.ok_or_else(|| FieldError::new("Service: required"))?;
        let is_sidecar = self.locally_registered_as_sidecar;
        Ok(StoredService { service, is_sidecar, token: self.token })
    }
}

impl ConsulTtlStatus {
    /// Consul does not record that a TTL has passed.
    fn convert(self, now: i64) -> (Text, SavedResult) {
        let status =
            if self.expires + SWITCH_TIME > now { self.status } else { CheckStatus::Critical };
        (self.check_id, SavedResult { status, output: self.output })
    }
}

impl ConsulCheck {
    fn convert(self) -> Result<CheckDefinition, DefinitionError> {
        let HealthCheckFields { check_id, name, notes, service_id } = self.check;
        let Some(mut fields) = self.definition else {
            let service = Some(&service_id).filter(|id| !id.is_empty());
            let maintenance = CheckDefinition::maintenance(service, &notes);
            return if maintenance.id == check_id {
                Ok(CheckDefinition { token: self.token, ..maintenance })
            } else {
                Err(FieldError::new("ChkType: required").into())
            };
        };
        // The client may have omitted them.
        let assigned =
            [("CheckID", check_id), ("Name", name), ("Notes", notes), ("ServiceID", service_id)];
        fields.extend(assigned.map(|(field, value)| (field.to_owned(), Value::from(&*value))));
        let check = definition::check(&Value::Object(fields))?;
        Ok(CheckDefinition { token: self.token, ..check })
    }
}

fn convert_all<T: DeserializeOwned, U>(
    directory: &Path,
    convert: impl Fn(T) -> Result<U, DefinitionError>,
) -> Vec<U> {
    let converted = read_all(directory).into_iter().filter_map(|(path, record)| {
        convert(record).map_err(|error| log_skipped(&path, &error.message())).ok()
    });
    converted.collect()
}

/// Reads the records in a directory. Subdirectories contain something else.
fn read_all<T: DeserializeOwned>(directory: &Path) -> Vec<(PathBuf, T)> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Vec::new(),
        Err(error) => {
            log_skipped(directory, &error.to_string());
            return Vec::new();
        }
        Ok(entries) => entries.flatten().map(|entry| entry.path()),
    };
    // Consul writes a new file under another name first.
    let is_temporary = |path: &Path| path.extension().is_some_and(|extension| extension == "tmp");
    let mut paths: Vec<_> = entries.filter(|path| path.is_file() && !is_temporary(path)).collect();
    paths.sort();
    let records = paths.into_iter().filter_map(|path| {
        let content = files::read(&path, FILE_LEN_MAX);
        let record = content.and_then(|content| {
            serde_json::from_slice(&content.unwrap_or_default()).map_err(io::Error::from)
        });
        let record = record.map_err(|error| log_skipped(&path, &error.to_string())).ok()?;
        Some((path, record))
    });
    records.collect()
}

fn log_skipped(path: &Path, reason: &str) {
    let path = path.display();
    error!(%path, reason, "could not take over a registration of Consul; register it again");
}

#[cfg(test)]
mod tests;
