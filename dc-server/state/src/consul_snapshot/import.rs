//! Converts the records of Consul to a state.
//!
//! The catalog is complete, also with the nodes of agents: services remain known, and sessions keep
//! their locks, until the agents join. Only the `consul` service of Consul's servers is left out.
//!
//! A record that cannot be converted is skipped, and the report says why.

mod acl;

use std::{io::Read, sync::Arc, time::Duration};

use api::{
    catalog::{CONSUL_SERVICE, Registration, Text},
    config_entry::SERVICE_INTENTIONS,
    definition,
    prepared_query::PreparedQueryDefinition,
    rpc::snapshot::ConversionReport,
};
use bytes::Bytes;
use primitives::msgpack;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use topology::Datacenter;

use self::acl::ImportedAcl;
use super::{
    ConsulSnapshotError, SessionRecord, config_entries,
    intentions::{self, IntentionNote},
    record::{ConsulRecord, RecordKind, read_all},
    value,
};
use crate::{
    ChangeSet, ReplicatedState,
    autopilot::AutopilotSettings,
    kv::{KeyLock, KeyRow, KvEntry, LockHolder},
    record_table::{Record, RecordDefinition, StoredRecord, changes::ChangeTime},
    sessions::Session,
};

/// The state in a snapshot of Consul.
#[derive(Debug)]
pub struct ImportedSnapshot {
    pub state: ReplicatedState,
    pub report: ConversionReport,
    /// The datacenter of its first node that names one.
    pub datacenter: Option<Datacenter>,
}

#[derive(Default)]
struct Importer {
    state: ReplicatedState,
    acl: ImportedAcl,
    /// Those of Consul 1.8.
    intentions: Vec<Value>,
    intention_notes: Vec<IntentionNote>,
    report: ConversionReport,
    datacenter: Option<Datacenter>,
}

/// What happened to a record.
enum Conversion {
    Converted,
    /// Causeway creates this data on its own.
    NotNeeded,
}

/// Why a record is skipped.
type SkipReason = String;

const UNSUPPORTED: &str = "Causeway has no such records";

const OWN_AUTHORITY: &str = "not carried over; Causeway has its own certificate authority, and proxies get new certificates";

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct KeyRecord {
    key: Text,
    /// `None` for an empty value.
    value: Option<Bytes>,
    flags: u64,
    session: Text,
    lock_index: u64,
    create_index: u64,
    modify_index: u64,
    namespace: Text,
    partition: Text,
}

/// Durations are in nanoseconds.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AutopilotRecord {
    cleanup_dead_servers: bool,
    last_contact_threshold: u64,
    max_trailing_logs: u64,
    #[serde(default)]
    min_quorum: u32,
    server_stabilization_time: u64,
}

/// Reads the content of `state.bin`.
pub fn read_state(input: impl Read) -> Result<ImportedSnapshot, ConsulSnapshotError> {
    let mut importer = Importer::default();
    let last_index = read_all(input, |record| importer.add(record))?;
    Ok(importer.finish(last_index))
}

impl Importer {
    fn add(&mut self, record: ConsulRecord<'_>) {
        match self.convert(record) {
            Ok(Conversion::Converted) => self.report.add_converted(record.kind),
            Ok(Conversion::NotNeeded) => {}
            Err(reason) => match name_of(record) {
                Some(name) => self.report.add_skipped(record.kind, &format!("{name}: {reason}")),
                None => self.report.add_skipped(record.kind, &reason),
            },
        }
    }

    fn convert(&mut self, record: ConsulRecord<'_>) -> Result<Conversion, SkipReason> {
        match record.kind {
            RecordKind::KEY => self.add_key(record.value)?,
            RecordKind::CONFIG_ENTRY => self.add_config_entry(record.value)?,
            RecordKind::TOMBSTONE
            | RecordKind::COORDINATES
            | RecordKind::CHUNKING_STATE
            | RecordKind::SYSTEM_METADATA => return Ok(Conversion::NotNeeded),
            RecordKind::REGISTER
            | RecordKind::SESSION
            | RecordKind::PREPARED_QUERY
            | RecordKind::AUTOPILOT
            | RecordKind::INTENTION
            | RecordKind::INDEX
            | RecordKind::TOKEN
            | RecordKind::POLICY
            | RecordKind::ROLE
            | RecordKind::BINDING_RULE
            | RecordKind::AUTH_METHOD => return self.convert_value(record),
            kind if kind.is_authority() => return Err(OWN_AUTHORITY.to_owned()),
            _ => return Err(UNSUPPORTED.to_owned()),
        }
        Ok(Conversion::Converted)
    }

    fn convert_value(&mut self, record: ConsulRecord<'_>) -> Result<Conversion, SkipReason> {
        // The error may contain a part of the value, which may be secret.
        let value = value::decode(record.value).map_err(|_| "invalid".to_owned())?;
        check_tenancy(&value)?;
        match record.kind {
            RecordKind::REGISTER => self.register(&value)?,
            RecordKind::SESSION => self.add_session(parse(value)?)?,
            RecordKind::PREPARED_QUERY => self.add_query(&value)?,
            RecordKind::AUTOPILOT => self.set_autopilot(&parse(value)?),
            RecordKind::INTENTION => self.intentions.push(value),
            RecordKind::INDEX => {
                if value["Key"] == "acl-token-bootstrap" {
                    self.acl.bootstrapped = value["Value"].as_u64().unwrap_or_default();
                }
                return Ok(Conversion::NotNeeded);
            }
            kind => {
                if let Some(note) = self.acl.add(kind, value)? {
                    self.report.add_note(note);
                }
            }
        }
        Ok(Conversion::Converted)
    }

    fn add_key(&mut self, value: &[u8]) -> Result<(), SkipReason> {
        let record: KeyRecord = msgpack::decode(value)
            .map_err(|_| "the key is not UTF-8, or the record is invalid".to_owned())?;
        [&record.namespace, &record.partition]
            .into_iter()
            .try_for_each(|name| check_default(name))?;
        let holder = Some(record.session).filter(|session| !session.is_empty());
        let holder = holder.map(|session| LockHolder { session, fence: record.modify_index });
        let lock = KeyLock { acquisitions: record.lock_index, holder };
        let entry = KvEntry {
            value: record.value.unwrap_or_default(),
            flags: record.flags,
            create_index: record.create_index,
            modify_index: record.modify_index,
            lock: (lock != KeyLock::default()).then(|| Arc::new(lock)),
        };
        self.state.kv.restore(KeyRow::of(&record.key, &entry));
        Ok(())
    }

    fn register(&mut self, value: &Value) -> Result<(), SkipReason> {
        if !value["PeerName"].as_str().unwrap_or_default().is_empty() {
            return Err("imported from a cluster peer".to_owned());
        }
        if self.datacenter.is_none() {
            self.datacenter = value["Datacenter"].as_str().and_then(|name| name.parse().ok());
        }
        let (_, registration) = definition::registration(value).map_err(|it| it.message())?;
        let Registration { node, service, checks, .. } = registration;
        let registration = Registration {
            node,
            service: service.filter(|service| *service.name != *CONSUL_SERVICE),
            checks: checks.into_iter().filter(|it| *it.service_id != *CONSUL_SERVICE).collect(),
            ..Registration::default()
        };
        let index = value["ModifyIndex"].as_u64().unwrap_or_default();
        let registered =
            self.state.catalog.register(index, &registration, &mut ChangeSet::default());
        registered.map_err(|rejection| rejection.sentence.to_string())
    }

    fn add_session(&mut self, record: SessionRecord) -> Result<(), SkipReason> {
        let definition = record.definition()?;
        let id = record.id;
        let create_index = record.create_index;
        let sets_checks = self.state.checks_following(&definition).next().is_some();
        self.state.sessions.restore(Session { id, definition, create_index, sets_checks });
        Ok(())
    }

    fn add_query(&mut self, value: &Value) -> Result<(), SkipReason> {
        let definition = PreparedQueryDefinition::parse(&value.to_string(), false);
        let definition = definition.map_err(|error| error.to_string())?;
        let id = value["ID"].as_str().unwrap_or_default().into();
        let index = value["ModifyIndex"].as_u64().unwrap_or_default();
        let added =
            self.state.queries.set(index, &id, &definition, true, &mut ChangeSet::default());
        added.map_err(|rejection| rejection.sentence.to_string())
    }

    fn set_autopilot(&mut self, record: &AutopilotRecord) {
        let settings = AutopilotSettings {
            cleanup_dead_servers: record.cleanup_dead_servers,
            last_contact_threshold: Duration::from_nanos(record.last_contact_threshold),
            max_trailing_logs: record.max_trailing_logs,
            min_quorum: record.min_quorum,
            server_stabilization_time: Duration::from_nanos(record.server_stabilization_time),
        };
        self.state.autopilot.set(0, settings, None);
    }

    fn add_config_entry(&mut self, value: &[u8]) -> Result<(), SkipReason> {
        let entry = config_entries::decode(value).ok_or("invalid")?;
        let index = |name: &str| entry.get(name).and_then(Value::as_u64).unwrap_or_default();
        let indexes = (index("CreateIndex"), index("ModifyIndex"));
        check_tenancy(&Value::Object(entry.clone()))?;
        self.store_entry(entry, indexes)
    }

    fn store_entry(
        &mut self,
        mut entry: Map<String, Value>,
        indexes: (u64, u64),
    ) -> Result<(), SkipReason> {
        if entry.get("Kind").is_some_and(|kind| kind == SERVICE_INTENTIONS) {
            let restricted = intentions::restrict(entry, &mut self.intention_notes);
            entry = restricted.ok_or("the intentions have no source in this cluster")?;
        }
        let (definition, note) = config_entries::import(entry).ok_or("invalid")?;
        if let Some(note) = note {
            self.report.add_note(format!("{} {}: {note}", definition.kind, definition.name));
        }
        self.state.config_entries.restore(stored(definition, indexes));
        Ok(())
    }

    fn finish(mut self, last_index: u64) -> ImportedSnapshot {
        for entry in intentions::group(&self.intentions, &mut self.intention_notes) {
            let destination = entry.get("Name").and_then(Value::as_str).unwrap_or_default();
            if self.state.config_entries.get(SERVICE_INTENTIONS, destination).is_none()
                && let Err(reason) = self.store_entry(entry, (last_index, last_index))
            {
                self.report.add_note(format!("{}: {reason}", RecordKind::INTENTION));
            }
        }
        self.intention_notes.iter().for_each(|note| self.report.add_note(note.to_string()));
        self.release_lost_locks();
        let Self { mut state, acl, report, datacenter, .. } = self;
        state.acl = acl.finish();
        state.skip_to(last_index);
        state.kv.restore_indexes(last_index, 0);
        state.sessions.restore_index(last_index);
        ImportedSnapshot { state, report, datacenter }
    }

    /// Releases keys whose session is missing: nobody else could.
    fn release_lost_locks(&mut self) {
        let state = &mut self.state;
        let is_lost = |(session, _): &(&Text, &Arc<str>)| state.sessions.get(session).is_none();
        let lost: Vec<_> = state.kv.locked().filter(is_lost).map(|(_, key)| key.clone()).collect();
        for key in lost {
            let Some(entry) = state.kv.get(&key).map(|entry| KvEntry::clone(entry)) else {
                continue;
            };
            let acquisitions = entry.lock.map_or(0, |lock| lock.acquisitions);
            let lock = Some(Arc::new(KeyLock { acquisitions, holder: None }));
            state.kv.restore(KeyRow::of(&key, &KvEntry { lock, ..entry }));
        }
    }
}

/// Returns what tells a record from others, without its secrets.
fn name_of(record: ConsulRecord<'_>) -> Option<String> {
    let json = (!record.kind.is_authority()).then(|| record.to_json())?;
    let fields =
        ["/Kind", "/Name", "/Node", "/Service/ID", "/Check/CheckID", "/AccessorID", "/Description"];
    let names: Vec<_> = fields
        .iter()
        .filter_map(|it| json.pointer(it)?.as_str())
        .filter(|it| !it.is_empty())
        .collect();
    record.key().or_else(|| (!names.is_empty()).then(|| names.join("/")))
}

/// Returns a definition as a record of a table.
fn stored<D: RecordDefinition>(
    definition: D,
    (create_index, modify_index): (u64, u64),
) -> StoredRecord {
    StoredRecord::of(&Record {
        definition,
        create_index,
        modify_index,
        changed_index: modify_index,
        created: ChangeTime::UNKNOWN,
        modified: ChangeTime::UNKNOWN,
    })
}

/// Converts a value to its type. The error does not contain the value, which may be secret.
fn parse<T: DeserializeOwned>(value: Value) -> Result<T, SkipReason> {
    serde_json::from_value(value).map_err(|_| "a field has an unexpected type".to_owned())
}

/// Rejects records of other namespaces and partitions, which only Consul Enterprise has.
fn check_tenancy(value: &Value) -> Result<(), SkipReason> {
    let names = ["Namespace", "Partition"].into_iter();
    names.filter_map(|field| value[field].as_str()).try_for_each(check_default)
}

fn check_default(name: &str) -> Result<(), SkipReason> {
    match name {
        "" | "default" => Ok(()),
        _ => Err("it belongs to a namespace or partition, which are not supported".to_owned()),
    }
}
