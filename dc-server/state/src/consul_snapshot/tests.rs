//! Snapshots of Consul 1.8 and of later versions, made by an encoder of their own.

use std::io::Write;

use api::{catalog::Text, rpc::acl::AclKind};
use flate2::{Compression, write::GzEncoder};
use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::{restore::RestoreScope, snapshot::SnapshotEncoder};

/// A time in 2026, as Go writes it.
const TIME: [u8; 15] = [1, 0, 0, 0, 0x0e, 0xe2, 0xbc, 0x51, 0x5c, 0x27, 0xc9, 0x5a, 0x60, 0, 0];

/// The records of a snapshot.
#[derive(Default)]
struct Records(Vec<u8>);

impl Records {
    fn new() -> Self {
        Self::default().value(&json!({ "LastIndex": 70 }))
    }

    fn value(mut self, value: &Value) -> Self {
        value::encode(&mut self.0, value, &[]).unwrap();
        self
    }

    fn with(mut self, kind: u8, value: &Value) -> Self {
        self.0.push(kind);
        value::encode(&mut self.0, value, RecordKind(kind).field_types()).unwrap();
        self
    }

    /// Adds a configuration entry in its two envelopes.
    fn with_entry(mut self, entry: &Value) -> Self {
        let mut inner = Vec::new();
        config_entries::encode(&mut inner, entry["Kind"].as_str().unwrap(), entry).unwrap();
        self.0.push(22);
        value::encode_bytes(&mut self.0, &inner).unwrap();
        self
    }

    /// Adds a record with one field that JSON does not have.
    fn with_bytes(mut self, kind: u8, fields: &[(&str, &[u8])]) -> Self {
        self.0.push(kind);
        rmp::encode::write_map_len(&mut self.0, fields.len() as u32).unwrap();
        for (name, bytes) in fields {
            value::encode_bytes(&mut self.0, name.as_bytes()).unwrap();
            value::encode_bytes(&mut self.0, bytes).unwrap();
        }
        self
    }

    fn import(self) -> ImportedSnapshot {
        read(&*self.archive()).unwrap()
    }

    fn archive(&self) -> Vec<u8> {
        let mut out = Vec::new();
        archive::write(&mut out, ArchiveMeta::new(70, 2), |out| out.write_all(&self.0)).unwrap();
        out
    }
}

fn export(state: &crate::ReplicatedState) -> Vec<u8> {
    let datacenter = topology::Datacenter::new("dc1").unwrap();
    let mut out = Vec::new();
    write(&ExportSource { state: state.clone(), datacenter, term: 3 }, &mut out).unwrap();
    out
}

/// Everything that Consul 1.8 stores for users, with Go's zero values.
fn records() -> Records {
    let node = json!({
        "Datacenter": "dc1", "ID": "", "Node": "ext", "Address": "10.0.0.9", "NodeMeta": { "a": "b" },
        "TaggedAddresses": null, "Service": null, "Check": null, "Checks": null, "ModifyIndex": 23,
    });
    let mut service = node.clone();
    service["Service"] = json!({
        "ID": "db1", "Service": "db", "Port": 5432, "Tags": ["v1"], "Kind": "", "Meta": null,
        "Weights": { "Passing": 5, "Warning": 2 }, "Connect": { "Native": false, "SidecarService": null },
        "Proxy": { "Config": null, "Upstreams": null, "Expose": { "Checks": false, "Paths": null } },
    });
    let mut check = node.clone();
    check["Check"] = json!({
        "Node": "ext", "CheckID": "db:tcp", "Name": "tcp", "Status": "passing", "ServiceID": "db1",
        "ServiceTags": ["v1"], "Type": "tcp", "Definition": { "TCP": "10.0.0.9:1", "Interval": "10s", "HTTP": "" },
    });
    Records::new()
        .with(0, &node)
        .with(0, &service)
        .with(0, &check)
        .with(3, &json!({
            "ID": "s1", "Name": "lock", "Node": "ext", "LockDelay": 5_000_000_000_u64, "TTL": "1h",
            "Behavior": "delete", "NodeChecks": ["db:tcp"], "ServiceChecks": null, "Checks": null,
        }))
        .with(17, &json!({
            "AccessorID": "t1", "SecretID": "secret", "Description": "d", "Policies": [{ "ID": "p1", "Name": "old" }],
            "Roles": null, "ServiceIdentities": null, "Local": false, "AuthMethod": "", "Type": "", "Rules": "",
            "ExpirationTime": null, "CreateTime": "2026-12-22T11:09:16Z", "CreateIndex": 5, "ModifyIndex": 6,
        }))
        .with(19, &json!({ "ID": "p1", "Name": "config", "Rules": "operator = \"read\"", "Syntax": 0, "Datacenters": null }))
        .with(23, &json!({ "ID": "r1", "Name": "reader", "Policies": [{ "ID": "p1", "Name": "config" }], "NodeIdentities": null }))
        .with(27, &json!({ "Name": "jwt1", "Type": "jwt", "MaxTokenTTL": "5m0s", "Config": { "Interval": "5s", "BoundAudiences": ["a"] } }))
        .with(25, &json!({ "ID": "b1", "AuthMethod": "jwt1", "BindType": "service", "BindName": "x", "Selector": "" }))
        .with_bytes(2, &[("Key", b"binary"), ("Value", &[0, 0xff, 1]), ("Session", b"")])
        .with(2, &json!({ "Key": "locked", "Value": "v", "Flags": u64::MAX, "Session": "s1", "LockIndex": 3, "ModifyIndex": 41 }))
        .with(2, &json!({ "Key": "empty", "Value": null, "Flags": 0, "Session": "" }))
        .with(7, &json!({
            "ID": "q1", "Name": "near", "Session": "", "Token": "", "DNS": { "TTL": "10s" },
            "Service": { "Service": "db", "Tags": null, "Failover": { "NearestN": 2, "Datacenters": null } },
            "Template": { "Type": "", "Regexp": "", "RemoveEmptyTags": false },
        }))
        .with(9, &json!({
            "CleanupDeadServers": false, "LastContactThreshold": 300_000_000, "MaxTrailingLogs": 333, "MinQuorum": 1,
            "ServerStabilizationTime": 12_000_000_000_u64,
        }))
        .with(12, &json!({
            "ID": "i1", "SourceName": "*", "DestinationName": "db", "SourceType": "consul", "Action": "deny",
            "Precedence": 8, "Meta": {}, "DestinationNS": "default",
        }))
        .with(12, &json!({
            "ID": "i2", "SourceName": "web", "DestinationName": "db", "SourceType": "consul", "Action": "allow",
            "Precedence": 9, "Description": "d", "Meta": { "k": "" }, "CreatedAt": "2026-12-22T11:09:16Z",
        }))
        .with_entry(&json!({
            "Kind": "service-resolver", "Name": "db", "ConnectTimeout": "7s", "DefaultSubset": "v1", "Redirect": null,
            "Subsets": { "v1": { "Filter": "", "OnlyPassing": false } }, "Meta": null, "CreateIndex": 3, "ModifyIndex": 4,
            "Failover": { "*": { "Service": "", "ServiceSubset": "", "Namespace": "", "Datacenters": ["dc2"] } },
        }))
        .with_entry(&json!({
            "Kind": "proxy-defaults", "Name": "global", "Config": { "protocol": "http", "Interval": "5s", "off": false },
            "MeshGateway": { "Mode": "" }, "Expose": { "Checks": false, "Paths": null }, "Meta": null,
        }))
        .with_entry(&json!({
            "Kind": "service-splitter", "Name": "db", "Meta": null,
            "Splits": [{ "Weight": 90.5, "Service": "", "ServiceSubset": "v1" }, { "Weight": 9.5, "Service": "web" }],
        }))
        .with(5, &json!({ "Key": "gone", "ModifyIndex": 34 }))
        .with(16, &json!({ "Key": "acl-token-bootstrap", "Value": 5 }))
        .with(29, &json!({ "ChunkMap": {} }))
}

#[test]
fn all_records_of_consul_1_8_are_converted() {
    let ImportedSnapshot { state, report, .. } = records().import();
    assert_eq!(report.skipped.len(), 0, "{report:?}");
    assert_eq!(state.applied(), 70);
    assert_eq!(&*state.kv().get("binary").unwrap().value, [0, 0xff, 1]);
    assert_eq!(&*state.kv().get("empty").unwrap().value, b"");
    let locked = state.kv().get("locked").unwrap();
    assert_eq!((locked.flags, locked.modify_index), (u64::MAX, 41));
    assert_eq!(&*locked.holder().unwrap().session, "s1");
    let session = state.sessions().get("s1").unwrap();
    assert_eq!(
        (session.definition.ttl_ms, session.definition.lock_delay_ms),
        (Some(3_600_000), 5_000)
    );
    let host = state.catalog().host(&"ext".into()).unwrap();
    assert_eq!(host.instance(&"db1".into()).unwrap().service().value.weights.passing, 5);
    assert_eq!(
        &*host.check("db:tcp").unwrap().value.definition,
        r#"{"Interval":"10s","TCP":"10.0.0.9:1"}"#
    );
    let token = state.acl().token(&api::acl::Secret::new("secret")).unwrap();
    let token = token.definition.as_token().unwrap();
    assert_eq!((&*token.grants.policies[0].id, &*token.grants.policies[0].name), ("p1", ""));
    assert_eq!(token.create_time.0, 1_797_937_756_000);
    assert_eq!(state.acl().reset_index(), Some(5));
    let method = state.acl().get(AclKind::AuthMethod, "jwt1").unwrap();
    assert_eq!(method.definition.as_login_record().unwrap().0["MaxTokenTTL"], "5m0s");
    assert!(state.queries().find(&Text::from("near")).is_some());
    assert_eq!(state.autopilot().settings().unwrap().max_trailing_logs, 333);
    let resolver = state.config_entries().get("service-resolver", "db").unwrap();
    let expected = r#"{"Kind":"service-resolver","Name":"db","DefaultSubset":"v1","Subsets":{"v1":{}},"Failover":{"*":{"Datacenters":["dc2"]}},"ConnectTimeout":"7s"}"#;
    assert_eq!(&*resolver.definition.body, expected);
    let intentions = state.config_entries().get("service-intentions", "db").unwrap();
    let entry: Value = serde_json::from_str(&intentions.definition.body).unwrap();
    assert_eq!(entry["Sources"][0]["Name"], "web");
    assert_eq!(entry["Sources"][0]["LegacyMeta"], json!({ "k": "" }));
    assert_eq!(entry["Sources"][1]["Action"], "deny");
}

#[test]
fn an_exported_state_is_the_same_after_an_import() {
    let imported = records().import().state;
    let again = read(&*export(&imported)).unwrap();
    assert_eq!(again.report.skipped.len(), 0, "{:?}", again.report);
    let without_builtin = |state: &crate::ReplicatedState| {
        let records: Vec<_> = state.acl().global().all().cloned().collect();
        records
            .into_iter()
            .filter(|record| !record.definition.id().starts_with("0000"))
            .map(|record| (record.definition.clone(), record.create_index))
            .collect::<Vec<_>>()
    };
    assert_eq!(without_builtin(&again.state), without_builtin(&imported));
    let local = |state: &crate::ReplicatedState| {
        state.acl().local().all().map(|record| record.definition.clone()).collect::<Vec<_>>()
    };
    assert_eq!(local(&again.state), local(&imported));
    assert!(again.state.acl().global().all().all(|record| record.modify_index > 1 << 32));
    assert!(again.state.kv().entries_from("").eq(imported.kv().entries_from("")));
    assert!(again.state.sessions().all().eq(imported.sessions().all()));
    assert_eq!(again.state.queries(), imported.queries());
    assert!(again.state.catalog().hosts().eq(imported.catalog().hosts()));
    let bodies = |state: &crate::ReplicatedState| {
        state.config_entries().all().map(|entry| entry.definition.body.clone()).collect::<Vec<_>>()
    };
    assert_eq!(bodies(&again.state), bodies(&imported));
}

#[test]
fn records_of_later_versions_are_named_or_stored() {
    let imported = Records::new()
        .with(2, &json!({ "Key": "a", "Value": "v", "Partition": "default", "Namespace": "default" }))
        .with(2, &json!({ "Key": "a", "Value": "other", "Partition": "default", "Namespace": "team" }))
        .with(0, &json!({ "Node": "peered", "Address": "10.0.0.1", "PeerName": "other", "Locality": null }))
        .with(32, &json!({ "Service": { "Name": "web" }, "IP": "240.0.0.1" }))
        .with(35, &json!({ "ID": "x", "Name": "other" }))
        .with(31, &json!({ "Key": "intention-format", "Value": "config-entry" }))
        .with(42, &json!(["any", 1]))
        .with(99, &Value::Null)
        .with_entry(&json!({ "Kind": "mesh", "TransparentProxy": { "MeshDestinationsOnly": true }, "Name": "mesh" }))
        .with_entry(&json!({
            "Kind": "service-intentions", "Name": "db", "Partition": "", "Namespace": "",
            "Sources": [{ "Name": "web", "Action": "", "Permissions": [{ "Action": "allow", "HTTP": { "PathExact": "/" } }] }],
        }))
        .import();
    let skipped: Vec<_> =
        imported.report.skipped.iter().map(|(kind, count)| (&**kind, *count)).collect();
    let expected = [
        ("KVS", 1),
        ("Peering", 1),
        ("Register", 1),
        ("Resource", 1),
        ("ServiceVirtualIP", 1),
        ("Unknown(99)", 1),
    ];
    assert_eq!(skipped, expected);
    assert_eq!(&*imported.state.kv().get("a").unwrap().value, b"v");
    assert!(imported.state.config_entries().get("mesh", "mesh").is_some());
    let exported = read(&*export(&imported.state)).unwrap();
    assert!(exported.state.config_entries().get("mesh", "mesh").is_none());
    // Without the intention, a wildcard or the default could allow all requests.
    let intentions = exported.state.config_entries().get("service-intentions", "db").unwrap();
    assert!(intentions.definition.body.contains(r#""Name":"web","Action":"deny""#));
}

#[test]
fn fields_are_converted_by_their_types_not_by_their_names() {
    let cookie =
        json!({ "Field": "cookie", "FieldValue": "s", "CookieConfig": { "TTL": "1h0m0s" } });
    let resolver = json!({
        "Kind": "service-resolver", "Name": "api", "LoadBalancer": { "Policy": "maglev", "HashPolicies": [cookie] },
    });
    let headers = json!({ "Set": { "Empty": "", "Timeout": "5s" } });
    let router = json!({ "Kind": "service-router", "Name": "api", "Routes": [{ "Destination": { "RequestHeaders": headers } }] });
    let records = Records::new().with_entry(&resolver).with_entry(&router);
    let mut stored = Vec::new();
    inspect(&*records.archive(), |record| stored.push(record.to_json())).unwrap();
    assert_eq!(
        stored[0]["LoadBalancer"]["HashPolicies"][0]["CookieConfig"]["TTL"],
        3_600_000_000_000_u64
    );
    let state = records.import().state;
    let bodies = state
        .config_entries()
        .all()
        .map(|it| serde_json::from_str::<Value>(&it.definition.body).unwrap());
    assert_eq!(bodies.collect::<Vec<_>>(), [resolver, router]);
}

#[test]
fn entries_of_current_versions_lack_fields_and_have_hidden_ones() {
    let mut mesh = Vec::new();
    config_entries::encode(
        &mut mesh,
        "mesh",
        &json!({ "HTTP": { "SanitizeXForwardedClientCert": true } }),
    )
    .unwrap();
    let mut records = Records::new()
        .with_entry(&json!({ "Kind": "proxy-defaults", "Name": "global", "Protocol": "http" }))
        .with_entry(&json!({ "Kind": "service-resolver", "Name": "api", "RequestTimeout": -1, "ConnectTimeout": -1 }));
    records.0.push(22);
    value::encode_bytes(&mut records.0, &mesh).unwrap();
    let ImportedSnapshot { state, report, .. } = records.import();
    assert!(state.config_entries().get("mesh", "mesh").is_some());
    let resolver = state.config_entries().get("service-resolver", "api").unwrap();
    assert!(resolver.definition.body.contains(r#""RequestTimeout":"-1ns""#));
    let expected = ["service-resolver api: ConnectTimeout is negative, and is left out"];
    assert!(report.notes.iter().eq(expected), "{report:?}");
}

#[test]
fn the_names_of_agents_are_exported_without_their_ids() {
    let node = json!({
        "ID": "11111111-2222-4333-8444-555555555555", "Node": "s1", "Address": "10.0.0.1",
        "Check": { "CheckID": "serfHealth", "Name": "Serf", "Status": "passing" },
    });
    let again = read(&*export(&Records::new().with(0, &node).import().state)).unwrap().state;
    assert_eq!(&*again.catalog().host(&"s1".into()).unwrap().node().value.id, "");
}

#[test]
fn the_certificate_authority_is_named_and_its_keys_are_not_shown() {
    let records = Records::new()
        .with(13, &json!({ "ID": "c7:bd", "RootCert": "public", "SigningKey": "secret" }))
        .with(14, &json!({ "ID": "p", "PrivateKey": "secret" }))
        .with(15, &json!({ "Provider": "vault", "Config": { "Token": "secret" } }));
    let mut shown = String::new();
    inspect(&*records.archive(), |record| shown += &record.to_json().to_string()).unwrap();
    assert_eq!(shown, r#"{"ID":"c7:bd","RootCert":"public"}{"ID":"p"}{"Provider":"vault"}"#);
    let notes = records.import().report.notes;
    assert_eq!(notes.iter().filter(|note| note.ends_with("get new certificates")).count(), 3);
}

#[test]
fn times_and_other_bytes_have_the_form_of_the_api() {
    let hash = [0xff; 32];
    let record = Records::default().with_bytes(17, &[("CreateTime", &TIME), ("Hash", &hash)]);
    let value = value::decode(&record.0[1..]).unwrap();
    assert_eq!(value["CreateTime"], "2026-12-22T11:09:16.667507296Z");
    assert_eq!(value["Hash"].as_str().unwrap().len(), 44);
    let mut encoded = Vec::new();
    let token = json!({ "CreateTime": value["CreateTime"] });
    value::encode(&mut encoded, &token, RecordKind::TOKEN.field_types()).unwrap();
    assert_eq!(encoded[encoded.len() - 15..][..13], TIME[..13]);
}

#[test]
fn locks_of_missing_sessions_are_released() {
    let record = json!({ "Key": "a", "Value": "v", "Session": "gone", "LockIndex": 2 });
    let state = Records::new().with(2, &record).import().state;
    let entry = state.kv().get("a").unwrap();
    assert_eq!((entry.holder(), entry.lock.as_ref().unwrap().acquisitions), (None, 2));
}

#[test]
fn a_converted_snapshot_is_restored_like_any_other() {
    let imported = records().import().state;
    let mut encoder = SnapshotEncoder::new(imported, ());
    let mut decoder = crate::snapshot::SnapshotDecoder::<serde::de::IgnoredAny>::default();
    while let Some(chunk) = encoder.next_chunk().unwrap() {
        decoder.feed(&chunk).unwrap();
    }
    let (decoded, _) = decoder.finish().unwrap();
    assert_eq!(decoded.kv().len(), 3);
    let replaced =
        decoded.acl().replaced(9, Default::default(), decoded.acl(), RestoreScope::Primary);
    assert!(replaced.token(&api::acl::Secret::new("secret")).is_some());
}

#[test]
fn damaged_archives_are_rejected() {
    let error = |data: &[u8]| read(data).unwrap_err().to_string();
    let archive = records().archive();
    for end in [3, archive.len() / 2, archive.len() - 1] {
        assert_eq!(error(&archive[..end]), "incomplete", "{end}");
    }
    let mut changed = archive.clone();
    changed[archive.len() / 2] ^= 1;
    assert!(read(&*changed).is_err());

    let compress = |data: &[u8]| {
        let mut out = GzEncoder::new(Vec::new(), Compression::fast());
        out.write_all(data).unwrap();
        out.finish().unwrap()
    };
    let tar = |name: &str, content: &[u8]| {
        let mut header = tar::Header::new_ustar();
        header.set_path(name).unwrap();
        header.set_size(content.len() as u64);
        header.set_cksum();
        let mut tar = header.as_bytes().to_vec();
        tar.extend(content);
        tar.resize(tar.len().next_multiple_of(512), 0);
        tar
    };
    assert!(
        error(&compress(crate::snapshot::MAGIC)).starts_with("a compressed snapshot of Causeway")
    );
    for text in [b"any text".to_vec(), b"any text\n".repeat(100)] {
        let expected = "not a snapshot of Causeway or Consul: it is a gzip file with other content";
        assert_eq!(error(&compress(&text)), expected);
    }
    assert!(error(&compress(&compress(crate::snapshot::MAGIC))).starts_with("compressed twice"));
    assert!(error(&compress(&tar("passwd", b"x"))).contains(r#"it contains "passwd""#));
    let state = tar("state.bin", &Records::new().0);
    assert!(error(&compress(&state)).contains("is missing"));
    let files = [
        tar("meta.json", b"{}"),
        state.clone(),
        tar("SHA256SUMS", b"00  state.bin\n"),
        vec![0; 1024],
    ];
    assert_eq!(error(&compress(&files.concat())), "damaged: the checksum of meta.json is wrong");
    let nested = [&Records::new().0[..], &[0], &[0x91; 100], &[0]].concat();
    assert!(error(&Records(nested).archive()).contains("more than 64 levels"));
    let many = [&Records::new().0[..], &[0, 0xdd, 0, 0x40, 0, 0]].concat();
    assert!(error(&Records(many).archive()).ends_with("values"));
    let large = [&Records::new().0[..], &[2, 0xdb, 0xff, 0xff, 0xff, 0xff]].concat();
    assert!(error(&Records(large).archive()).contains("a record has more than"));
}

proptest! {
    // Each case reads whole snapshots.
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn values_read_back(
        key in "[a-zé/]{1,20}",
        value: Vec<u8>,
        flags: u64,
        tags in prop::collection::vec("[a-z]{0,300}", 0..20),
    ) {
        let fields: [(&str, &[u8]); 2] = [("Key", key.as_bytes()), ("Value", &value)];
        let mut other = json!({ "Key": "other", "Flags": flags, "Value": "x" });
        other["Tags"] = json!(tags);
        let imported = Records::new().with_bytes(2, &fields).with(2, &other).import().state;
        prop_assert_eq!(&*imported.kv().get(&key).unwrap().value, &*value);
        prop_assert_eq!(imported.kv().get("other").unwrap().flags, flags);
        let again = read(&*export(&imported)).unwrap().state;
        prop_assert!(again.kv().entries_from("").eq(imported.kv().entries_from("")));
    }

    #[test]
    fn invalid_records_do_not_panic(data: Vec<u8>, at: prop::sample::Index, byte: u8) {
        let _read_or_not = (read(&*data), read_state(&*data));
        let mut changed = records().0;
        let at = at.index(changed.len());
        changed[at] = byte;
        let _read_or_not = read_state(&*changed);
    }
}

#[test]
fn an_export_names_the_fields_and_lock_delays_that_consul_drops() {
    let resolver = json!({
        "Kind": "service-resolver", "Name": "db", "ConnectTimeout": 1_000_000, "RequestTimeout": 1_000_000,
        "Failover": { "*": { "Targets": [{ "Datacenter": "dc2" }] } }, "Meta": { "a": "b" },
    });
    let mut state = Records::new().with_entry(&resolver).import().state;
    state.lock_delays.insert("leader".into(), state.clock.now_ms() + 15_000);
    let datacenter = topology::Datacenter::new("dc1").unwrap();
    let expected = [
        "field: service-resolver db: Consul 1.8 drops Failover.Targets",
        "field: service-resolver db: Consul 1.8 drops RequestTimeout",
        "lock-delay: leader: wait 15 s before applications use Consul",
    ];
    assert_eq!(
        Vec::from_iter(ExportSource { state, datacenter, term: 3 }.report().notes),
        expected
    );
}

#[test]
fn an_export_names_the_rules_that_mean_something_else_in_consul() {
    let sources = json!([{ "Name": "Web", "Action": "deny" }]);
    let intentions = json!({ "Kind": "service-intentions", "Name": "db", "Sources": sources });
    let splitter =
        json!({ "Kind": "service-splitter", "Name": "db", "Splits": [{ "Weight": 100 }] });
    let http = json!({ "Kind": "service-defaults", "Name": "web", "Protocol": "http" });
    let failover = json!({ "Kind": "service-resolver", "Name": "web", "Failover": { "*": { "Service": "old" } } });
    let entries = [intentions, splitter, http, failover];
    let state = entries.iter().fold(Records::new(), Records::with_entry).import().state;
    let datacenter = topology::Datacenter::new("dc1").unwrap();
    let notes = Vec::from_iter(ExportSource { state, datacenter, term: 3 }.report().notes);
    assert_eq!(notes[0], "letter-case: intentions to db: Consul only matches the spelling Web");
    assert!(notes[1].starts_with("routes: db: ") && notes[1].contains("tcp"), "{notes:?}");
    assert!(notes[2].ends_with("Consul requires the same protocol for old"), "{notes:?}");
}
