//! Writes a state as records of Consul 1.8, which later versions read as well.
//!
//! Records and fields that Consul 1.8 does not know are left out: it would reject the whole snapshot
//! because of an unknown type of record, and ignores unknown fields.
//!
//! The records that Consul replicates get an index above all that it had before the migration. Its other
//! datacenters wait for a higher one, and would miss the restore.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
};

use api::{
    catalog::{CONSUL_SERVICE, CheckView, SERF_HEALTH, Text, to_json},
    config_entry::{
        SERVICE_INTENTIONS, SERVICE_RESOLVER, SERVICE_ROUTER, SERVICE_SPLITTER, schema_of,
    },
    discovery_chain::{ChainRequest, DiscoveryChain, compile::compile},
    json_record::FieldType,
    rpc::{acl::AclKind, snapshot::ConversionReport},
};
use rmp::encode;
use serde_json::{Value, json};
use topology::Datacenter;

use super::{
    archive::{self, ArchiveMeta},
    config_entries, intentions, later_fields,
    letter_case::capitalized_names,
    record::RecordKind,
    value::{self, encode_bytes},
};
use crate::{
    ReplicatedState,
    catalog::CatalogHost,
    kv::{FENCE_GAP, KvEntry, KvKey},
    lock_delays::ALL_KEYS,
    sessions::Session,
};

/// The kinds of configuration entries in Consul 1.8, except for intentions.
const CONFIG_ENTRY_KINDS: [&str; 7] = [
    "ingress-gateway",
    "proxy-defaults",
    "service-defaults",
    "service-resolver",
    "service-router",
    "service-splitter",
    "terminating-gateway",
];

/// The kinds of access control records, in the order in which Consul writes them.
const ACL_KINDS: [(AclKind, RecordKind); 5] = [
    (AclKind::Token, RecordKind::TOKEN),
    (AclKind::Policy, RecordKind::POLICY),
    (AclKind::Role, RecordKind::ROLE),
    (AclKind::BindingRule, RecordKind::BINDING_RULE),
    (AclKind::AuthMethod, RecordKind::AUTH_METHOD),
];

/// What a snapshot for Consul is made of.
#[derive(Debug, Clone)]
pub struct ExportSource {
    pub state: ReplicatedState,
    pub datacenter: Datacenter,
    /// The term of Raft.
    pub term: u64,
}

impl ExportSource {
    fn last_index(&self) -> u64 {
        self.state.applied().saturating_add(self.state.kv.fence_offset()).saturating_add(FENCE_GAP)
    }

    /// Returns which records the snapshot lacks.
    pub fn report(&self) -> ConversionReport {
        let mut report = ConversionReport::default();
        let mut notes = Vec::new();
        for entry in self.state.config_entries.all() {
            let kind = &*entry.definition.kind;
            let name = &entry.definition.name;
            if kind == SERVICE_INTENTIONS {
                intentions::for_consul(&entry.definition, (0, 0), &mut notes);
            } else if !CONFIG_ENTRY_KINDS.contains(&kind) {
                report.add_skipped(
                    kind,
                    &format!("{name}: Consul 1.8 has no such configuration entries"),
                );
            } else {
                let fields = serde_json::from_str(&entry.definition.body).unwrap_or_default();
                let fields = config_entries::without_defaults(kind, fields).into();
                let schema = FieldType::Object(schema_of(kind).unwrap_or_default());
                for field in later_fields::find("", &fields, schema) {
                    report
                        .add_skipped("field", &format!("{kind} {name}: Consul 1.8 drops {field}"));
                }
            }
        }
        for (kind, record_kind) in ACL_KINDS {
            for record in self.state.acl.all(kind) {
                let fields: Value =
                    serde_json::from_str(record.definition.body()).unwrap_or_default();
                if !fields["TemplatedPolicies"][0].is_null() {
                    let id = record.definition.id();
                    report.add_skipped(
                        "field",
                        &format!("{record_kind} {id}: Consul 1.8 drops TemplatedPolicies"),
                    );
                }
            }
        }
        for (key, end_ms) in self.state.lock_delays.after(None) {
            let seconds = end_ms.saturating_sub(self.state.clock.now_ms()).div_ceil(1000);
            let key = if *key == *ALL_KEYS { "all keys" } else { &key };
            report.add_skipped(
                "lock-delay",
                &format!("{key}: wait {seconds} s before applications use Consul"),
            );
        }
        for note in notes {
            report.add_skipped("intention-permissions", &note.to_string());
        }
        if self.state.mesh_ca().get().is_some() {
            report.add_skipped(RecordKind::CA_ROOT, "Consul creates its own certificate authority");
        }
        self.report_letter_case(&mut report);
        self.report_invalid_chains(&mut report);
        report
    }

    fn report_letter_case(&self, report: &mut ConversionReport) {
        let policies =
            self.state.acl.all(AclKind::Policy).map(|it| ("policy", it.definition.body().clone()));
        let entries = self.state.config_entries.of_kind(SERVICE_INTENTIONS);
        let intentions = entries.map(|it| ("intentions to", it.definition.body.clone()));
        for (kind, body) in policies.chain(intentions) {
            let record: Value = serde_json::from_str(&body).unwrap_or_default();
            if let Some(names) = capitalized_names(&record) {
                let name = record["Name"].as_str().unwrap_or_default();
                let reason = format!("{kind} {name}: Consul only matches the spelling {names}");
                report.add_skipped("letter-case", &reason);
            }
        }
        let has_rules = self.state.config_entries.of_kind(SERVICE_INTENTIONS).next().is_some()
            || self.state.acl.all(AclKind::Token).next().is_some();
        let mut names = BTreeSet::new();
        for host in self.state.catalog.hosts().filter(|_| has_rules) {
            names.insert(("node", &host.node().value.name));
            names.extend(host.instances().map(|it| ("service", &it.service().value.name)));
        }
        for (kind, name) in names.into_iter().filter(|it| it.1.chars().any(char::is_uppercase)) {
            let reason = format!("{kind} {name}: Consul only applies rules with this spelling");
            report.add_skipped("letter-case", &reason);
        }
    }

    /// Causeway ignores a rule that cannot apply, and permits targets with other protocols. In Consul, the whole
    /// discovery chain fails then.
    fn report_invalid_chains(&self, report: &mut ConversionReport) {
        let entries = &self.state.config_entries;
        let chain = |service: &Text| {
            let request = ChainRequest { service: service.clone(), ..ChainRequest::default() };
            compile(entries, &request, &self.datacenter, "")
        };
        let kinds = [SERVICE_RESOLVER, SERVICE_ROUTER, SERVICE_SPLITTER];
        let routed = kinds.into_iter().flat_map(|kind| entries.of_kind(kind));
        let services: BTreeSet<_> = routed.map(|it| it.definition.name.clone()).collect();
        let mut protocols = BTreeMap::new();
        for service in services {
            let DiscoveryChain { protocol, targets, mut problems, .. } = chain(&service);
            for target in targets.into_values().map(|it| it.service).collect::<BTreeSet<_>>() {
                if *protocols.entry(target.clone()).or_insert_with(|| chain(&target).protocol)
                    != protocol
                {
                    problems.push(format!("Consul requires the same protocol for {target}"));
                }
            }
            for problem in problems {
                let reason = format!("{service}: correct them before the restore: {problem}");
                report.add_skipped("routes", &reason);
            }
        }
    }
}

/// Writes a snapshot that Consul can restore.
pub fn write(source: &ExportSource, out: impl Write) -> io::Result<()> {
    let meta = ArchiveMeta::new(source.last_index(), source.term);
    archive::write(out, meta, |out| {
        let records = RecordWriter { out, buffer: Vec::new(), last_index: source.last_index() };
        records.write_all(source)
    })
}

struct RecordWriter<'a> {
    out: &'a mut dyn Write,
    /// The current record.
    buffer: Vec<u8>,
    last_index: u64,
}

impl RecordWriter<'_> {
    fn write_all(mut self, source: &ExportSource) -> io::Result<()> {
        let state = &source.state;
        value::encode(&mut self.buffer, &json!({ "LastIndex": self.last_index }), &[])?;
        self.out.write_all(&self.buffer)?;
        state.catalog.hosts().try_for_each(|host| self.node(&source.datacenter, host))?;
        for session in state.sessions.all() {
            self.record(RecordKind::SESSION, &session_value(session))?;
        }
        self.acl(state)?;
        state.kv.entries_from("").try_for_each(|(key, entry)| self.key(key, entry))?;
        for (_, query) in state.queries.after(None) {
            self.record(RecordKind::PREPARED_QUERY, &query.value()?)?;
        }
        self.autopilot(state)?;
        self.config_entries(state)
    }

    fn record(&mut self, kind: RecordKind, value: &Value) -> io::Result<()> {
        self.buffer.clear();
        self.buffer.push(kind.0);
        value::encode(&mut self.buffer, value, kind.field_types())?;
        self.out.write_all(&self.buffer)
    }

    /// Writes a node, its services and its checks, each as a registration with the node.
    fn node(&mut self, datacenter: &Datacenter, host: &CatalogHost) -> io::Result<()> {
        let node = host.node();
        // The ID of another agent would reserve the name against the agent of Consul.
        let id = if host.check(SERF_HEALTH).is_some() { "" } else { &node.value.id };
        let mut registration = json!({
            "Datacenter": datacenter.as_str(),
            "ID": id,
            "Node": node.value.name,
            "Address": node.value.address,
            "TaggedAddresses": node.value.tagged_addresses,
            "NodeMeta": node.value.meta,
            "CreateIndex": node.create_index,
            "ModifyIndex": node.modify_index,
        });
        self.record(RecordKind::REGISTER, &registration)?;
        // The servers of Consul register their own service.
        let instances = host.instances().map(|instance| instance.service());
        for service in instances.filter(|service| *service.value.name != *CONSUL_SERVICE) {
            let fields = to_json(&service.value.fields());
            registration["Service"] =
                with_indexes(fields, service.create_index, service.modify_index);
            self.record(RecordKind::REGISTER, &registration)?;
        }
        registration["Service"] = Value::Null;
        for check in host.checks().filter(|check| *check.value.service_id != *CONSUL_SERVICE) {
            let service = host.instance(&check.value.service_id);
            let tags = service.map_or(&[][..], |service| &service.service().value.tags);
            let view = CheckView { node: &node.value.name, check: &check.value, tags };
            registration["Check"] =
                with_indexes(to_json(&view.fields()), check.create_index, check.modify_index);
            self.record(RecordKind::REGISTER, &registration)?;
        }
        Ok(())
    }

    fn acl(&mut self, state: &ReplicatedState) -> io::Result<()> {
        for (kind, record_kind) in ACL_KINDS {
            for record in state.acl.all(kind) {
                let fields = serde_json::from_str(record.definition.body())?;
                let value = with_indexes(fields, record.create_index, self.last_index);
                self.record(record_kind, &value)?;
            }
        }
        // Without it, everybody could create a management token.
        if let Some(index) = state.acl.reset_index() {
            let index = json!({ "Key": "acl-token-bootstrap", "Value": index });
            self.record(RecordKind::INDEX, &index)?;
        }
        Ok(())
    }

    /// Values are bytes, which JSON does not have.
    fn key(&mut self, key: &KvKey, entry: &KvEntry) -> io::Result<()> {
        self.buffer.clear();
        let out = &mut self.buffer;
        out.push(RecordKind::KEY.0);
        let session = entry.holder().map_or("", |holder| &holder.session);
        let acquisitions = entry.lock.as_ref().map_or(0, |lock| lock.acquisitions);
        encode::write_map_len(out, 7)?;
        for (name, bytes) in
            [("Key", key.as_bytes()), ("Value", &entry.value), ("Session", session.as_bytes())]
        {
            encode_bytes(out, name.as_bytes())?;
            encode_bytes(out, bytes)?;
        }
        for (name, number) in [
            ("Flags", entry.flags),
            ("LockIndex", acquisitions),
            ("CreateIndex", entry.create_index),
            ("ModifyIndex", entry.modify_index),
        ] {
            encode_bytes(out, name.as_bytes())?;
            encode::write_uint(out, number)?;
        }
        self.out.write_all(&self.buffer)
    }

    fn autopilot(&mut self, state: &ReplicatedState) -> io::Result<()> {
        let Some(settings) = state.autopilot.settings() else { return Ok(()) };
        let value = json!({
            "CleanupDeadServers": settings.cleanup_dead_servers,
            "LastContactThreshold": settings.last_contact_threshold.as_nanos() as u64,
            "MaxTrailingLogs": settings.max_trailing_logs,
            "MinQuorum": settings.min_quorum,
            "ServerStabilizationTime": settings.server_stabilization_time.as_nanos() as u64,
        });
        let create_index = state.autopilot.create_index();
        let modify_index = state.autopilot.modify_index();
        self.record(RecordKind::AUTOPILOT, &with_indexes(value, create_index, modify_index))
    }

    fn config_entries(&mut self, state: &ReplicatedState) -> io::Result<()> {
        for entry in state.config_entries.all() {
            let indexes @ (create_index, modify_index) = (entry.create_index, self.last_index);
            if &*entry.definition.kind == SERVICE_INTENTIONS {
                for intention in intentions::for_consul(&entry.definition, indexes, &mut Vec::new())
                {
                    self.record(RecordKind::INTENTION, &intention)?;
                }
            } else if CONFIG_ENTRY_KINDS.contains(&&*entry.definition.kind) {
                let fields = serde_json::from_str(&entry.definition.body)?;
                let value = with_indexes(fields, create_index, modify_index);
                self.config_entry(&entry.definition.kind, value)?;
            }
        }
        Ok(())
    }

    /// The content of the record is one value.
    fn config_entry(&mut self, kind: &Text, entry: Value) -> io::Result<()> {
        let mut inner = Vec::new();
        config_entries::encode(&mut inner, kind, &entry)?;
        self.buffer.clear();
        self.buffer.push(RecordKind::CONFIG_ENTRY.0);
        encode_bytes(&mut self.buffer, &inner)?;
        self.out.write_all(&self.buffer)
    }
}

fn session_value(session: &Session) -> Value {
    let definition = &session.definition;
    let service_checks: Vec<Value> =
        definition.service_checks.iter().map(|id| json!({ "ID": id })).collect();
    let value = json!({
        "ID": session.id,
        "Name": definition.name,
        "Node": definition.node,
        "LockDelay": definition.lock_delay_ms.saturating_mul(1_000_000),
        "Behavior": definition.behavior,
        "TTL": definition.ttl_text,
        "NodeChecks": definition.node_checks,
        "ServiceChecks": service_checks,
    });
    with_indexes(value, session.create_index, session.create_index)
}

fn with_indexes(mut value: Value, create_index: u64, modify_index: u64) -> Value {
    value["CreateIndex"] = create_index.into();
    value["ModifyIndex"] = modify_index.into();
    value
}
