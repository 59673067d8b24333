//! Restored states, fencing numbers, and what other datacenters see.

use api::{
    acl::Secret, catalog::Text, config_entry::ConfigEntryDefinition, rpc::session::LockVerb,
};
use primitives::msgpack;
use proptest::prelude::*;

use super::*;
use crate::{
    ChangeSet, LogCommand, WriteOp,
    catalog::CatalogPart,
    failovers::{ServiceFailover, StoredCeiling},
    fixtures::{self, catalog_commands, create_session as session, create_token, lock_commands},
    record_table::{RecordKey, changes::ChangeKind},
    sizes::{ServiceSizes, TargetSize},
    snapshot::{END, FrameTotals, MAGIC, SnapshotEncoder, checksum},
};

const ID: Uuid = Uuid::from_u128(7);

/// Applies commands one after the other, with a stamp per command.
#[derive(Debug, Clone, PartialEq)]
struct Cluster {
    state: ReplicatedState,
    now_ms: u64,
}

impl Cluster {
    /// `created_ms` identifies the cluster.
    fn new(created_ms: u64) -> Self {
        Self { state: ReplicatedState::default(), now_ms: created_ms }
    }

    fn apply(&mut self, op: &WriteOp) -> ApplyResult {
        self.now_ms += 10;
        let stamp_ms = Some(self.now_ms);
        let written_ms = Some(self.now_ms);
        let command = LogCommand { stamp_ms, written_ms, ..LogCommand::new(None, op) };
        let index = self.state.applied() + 1;
        self.state.apply(index, &command, &mut ChangeSet::default()).unwrap()
    }

    fn with(mut self, ops: &[WriteOp]) -> Self {
        ops.iter().for_each(|op| drop(self.apply(op)));
        self
    }

    fn save(&self) -> Vec<u8> {
        let mut encoder = SnapshotEncoder::new(self.state.archived(), ());
        std::iter::from_fn(|| encoder.next_chunk().unwrap()).flatten().collect()
    }

    fn stage(&mut self, snapshot: &[u8], part_len: usize) -> u32 {
        let parts = snapshot.chunks(part_len).map(Bytes::copy_from_slice);
        let mut count = 0;
        for data in parts {
            let op = WriteOp::StageSnapshot { id: ID, part: count, data: data.into() };
            assert_eq!(self.apply(&op), ApplyResult::Done(true));
            count += 1;
        }
        count
    }

    fn restore(&mut self, snapshot: &[u8], scope: RestoreScope) -> u64 {
        let parts = self.stage(snapshot, 1000);
        assert_eq!(self.state.staged().unwrap().state().map(drop), Ok(()));
        let restored = self.apply(&WriteOp::RestoreSnapshot {
            id: ID,
            parts,
            scope,
            now_ms: None,
            marks_nodes: false,
            notes_sizes: true,
        });
        assert_eq!(restored, ApplyResult::Done(true));
        assert_eq!(self.state.staged(), None);
        self.state.applied()
    }
}

fn set(key: &str, value: &'static str) -> WriteOp {
    WriteOp::KvSet { key: key.into(), value: value.into(), flags: 1, cas: None }
}

fn entry(name: &str, subset: &str) -> WriteOp {
    let json = format!(
        r#"{{"Kind":"service-resolver","Name":"{name}","DefaultSubset":"{subset}","Subsets":{{"{subset}":{{}}}}}}"#
    );
    let definition = ConfigEntryDefinition::parse(&json).unwrap();
    WriteOp::ConfigSet { definition, cas: None }
}

fn token(id: &str, local: bool) -> WriteOp {
    create_token(id, &format!("secret-{id}"), local)
}

fn lock(verb: LockVerb, key: &str, session: &str) -> WriteOp {
    WriteOp::KvLock(fixtures::lock(verb, key, session))
}

/// Lists what users have written, without indexes.
fn content(state: &ReplicatedState) -> Vec<String> {
    let keys = state.kv().entries_below("").map(|(key, entry)| {
        let session = entry.holder().map(|holder| &holder.session);
        format!("{key} {:?} {} {session:?}", entry.value, entry.flags)
    });
    let hosts = state.catalog().hosts().flat_map(|host| {
        let services = host.instances().map(|it| format!("{:?}", it.service().value));
        let checks = host.checks().map(|check| format!("{:?}", check.value));
        [format!("{:?}", host.node().value)].into_iter().chain(services).chain(checks)
    });
    let sessions = state.sessions().all().map(|it| format!("{} {:?}", it.id, it.definition));
    let entries = state.config_entries().all().map(|it| format!("{:?}", it.definition));
    let tokens = state.acl().global().all().chain(state.acl().local().all());
    let tokens = tokens.map(|it| it.definition.body().to_string());
    let queries = state.queries().all().map(|it| format!("{} {:?}", it.id, it.definition));
    keys.chain(hosts).chain(sessions).chain(entries).chain(tokens).chain(queries).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_restored_state_has_the_content_of_the_snapshot(
        saved in prop::collection::vec(catalog_commands::ops(), 0..30),
        locks in prop::collection::vec(lock_commands::steps(), 0..30),
        later in prop::collection::vec(catalog_commands::ops(), 0..30),
    ) {
        let locks: Vec<WriteOp> = locks.into_iter().map(|(_, op)| op).collect();
        let mut cluster = Cluster::new(1_000).with(&saved).with(&locks);
        let snapshot = cluster.save();
        let expected = content(&cluster.state);
        cluster = cluster.with(&later).with(&[set("later", "x")]);
        let index = cluster.restore(&snapshot, RestoreScope::Primary);
        prop_assert_eq!(content(&cluster.state), expected.clone());
        let state = &cluster.state;
        for (key, entry) in state.kv().entries_below("") {
            prop_assert_eq!((entry.create_index, entry.modify_index), (index, index), "{}", key);
        }
        for host in state.catalog().hosts() {
            let name = host.node().value.name.clone();
            let key = api::catalog::fold(&name);
            for part in [CatalogPart::Node(key.clone()), CatalogPart::NodeChecks(key)] {
                prop_assert_eq!(state.catalog().index_of(&part), index);
            }
        }
        // Records that are gone count as changed, too.
        prop_assert_eq!(state.kv().index_of("later"), index);
        prop_assert_eq!(state.kv().index_below("later"), index);
        let gone = [CatalogPart::Service("gone".into()), CatalogPart::Node("gone".into())];
        for part in gone.into_iter().chain([CatalogPart::Nodes, CatalogPart::Checks(None)]) {
            prop_assert_eq!(state.catalog().index_of(&part), index);
        }
        // The same snapshot can be saved and restored again.
        let again = cluster.save();
        cluster.restore(&again, RestoreScope::Primary);
        prop_assert_eq!(content(&cluster.state), expected);
    }
}

#[test]
fn damaged_snapshots_are_rejected_and_change_nothing() {
    let ops = [set("a", "1"), set("b", "2"), entry("web", "v1"), token("t", false)];
    let original = Cluster::new(1_000).with(&ops);
    let snapshot = original.save();
    let reject = |damaged: &[u8]| {
        let mut cluster = original.clone();
        cluster.stage(damaged, 200);
        assert!(cluster.state.staged().unwrap().state().map(drop).is_err());
        cluster.apply(&WriteOp::CancelRestore { id: ID });
        assert_eq!(cluster.state.staged(), None);
        assert_eq!(cluster.state.kv(), original.state.kv());
        assert_eq!(cluster.state.acl(), original.state.acl());
    };
    for at in 0..snapshot.len() {
        let mut damaged = snapshot.clone();
        damaged[at] ^= 0x10;
        reject(&damaged);
    }
    reject(&snapshot[..snapshot.len() - 1]);
    reject(&[&snapshot[..], b"x"].concat());
}

#[test]
fn a_snapshot_without_a_header_is_rejected() {
    let snapshot = Cluster::new(1_000).with(&[set("a", "1")]).save();
    let mut decoder = SnapshotDecoder::<IgnoredAny>::default();
    decoder.feed(&snapshot).unwrap();
    assert_eq!(decoder.finish().map(drop), Ok(()));
    let magic = &snapshot[..MAGIC.len()];
    let totals = msgpack::encode(&FrameTotals::default()).unwrap();
    let len = totals.len() as u32;
    let crc = checksum(END, &totals);
    let head = [&[END][..], &len.to_be_bytes(), &crc.to_be_bytes()].concat();
    let mut cluster = Cluster::new(1_000);
    cluster.stage(&[magic, &head, &totals].concat(), 100);
    let error = cluster.state.staged().unwrap().state().map(drop).unwrap_err();
    assert!(error.to_string().contains("no header"), "{error}");
}

#[test]
fn other_files_are_named_in_the_error() {
    for (file, expected) in [
        (&b"\x1f\x8b\x08\0\0\0\0\0"[..], "decompress it first"),
        (b"{\"a\": 1}", "not a snapshot"),
        (b"CWSNAP\0\x02more", "written by a newer version"),
        (b"CW", "not a snapshot"),
    ] {
        let mut cluster = Cluster::new(1_000);
        cluster.stage(file, 3);
        let error = cluster.state.staged().unwrap().state().map(drop).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_second_restore_replaces_one_that_was_not_completed() {
    let mut cluster = Cluster::new(1_000).with(&[set("a", "1")]);
    let snapshot = cluster.save();
    let parts = cluster.stage(&snapshot, 100);
    let other = Uuid::from_u128(8);
    let stage = |id, part| WriteOp::StageSnapshot { id, part, data: Bytes::new().into() };
    assert_eq!(cluster.apply(&stage(ID, 0)), ApplyResult::Done(true), "a repeated part");
    assert_eq!(cluster.state.staged().unwrap().state().map(drop), Ok(()));
    assert!(matches!(cluster.apply(&stage(ID, parts + 1)), ApplyResult::Refused(_)));
    assert!(matches!(cluster.apply(&stage(other, 1)), ApplyResult::Refused(_)));
    cluster.apply(&WriteOp::CancelRestore { id: other });
    let restore = |parts| WriteOp::RestoreSnapshot {
        id: ID,
        parts,
        scope: RestoreScope::Primary,
        now_ms: None,
        marks_nodes: false,
        notes_sizes: false,
    };
    assert!(matches!(cluster.apply(&restore(parts + 1)), ApplyResult::Refused(_)));
    assert_eq!(cluster.state.staged().unwrap().id(), ID);
    assert_eq!(cluster.apply(&stage(other, 0)), ApplyResult::Done(true));
    assert!(matches!(cluster.apply(&restore(parts)), ApplyResult::Refused(_)));
    assert_eq!(cluster.state.staged().unwrap().id(), other);
}

#[test]
fn an_abandoned_snapshot_is_deleted() {
    let mut cluster = Cluster::new(1_000).with(&[set("a", "1")]);
    let snapshot = cluster.save();
    cluster.stage(&snapshot, 100);
    // One command advances the time by 10 seconds at most.
    for _ in 0..STAGED_TTL_MS / 10_000 {
        assert!(cluster.state.staged().is_some());
        cluster.now_ms += 10_000;
        cluster.apply(&set("tick", "1"));
    }
    assert_eq!(cluster.state.staged(), None);
}

#[test]
fn what_belongs_to_the_cluster_stays() {
    let keys = |key: &str| WriteOp::SetGossipKeys { keys: vec![Text::from(key)].into(), index: 0 };
    let cluster_id = |id| WriteOp::SetClusterId { cluster: Uuid::from_u128(id) };
    let other = Cluster::new(5_000_000).with(&[cluster_id(1), keys("a"), set("a", "1")]);
    let mut cluster = Cluster::new(1_000).with(&[cluster_id(2), keys("b")]);
    let before = cluster.state.clone();
    cluster.restore(&other.save(), RestoreScope::Primary);
    let state = &cluster.state;
    assert_eq!((state.cluster(), state.gossip_keys()), (before.cluster(), before.gossip_keys()));
    assert_eq!(state.clock().created_ms(), before.clock().created_ms());
    assert!(state.kv().get("a").is_some());
}

#[test]
fn only_another_cluster_takes_over_the_sizes_and_the_waits_in_a_snapshot() {
    let resize = |instances| {
        let size = TargetSize { instances, weight: instances, ..TargetSize::default() };
        let sizes = ServiceSizes { targets: vec![("dc1".into(), size)], scopes: Vec::new() };
        WriteOp::SetSizes { services: vec![("web".into(), sizes)] }
    };
    let waiting =
        ServiceFailover { ceilings: vec![StoredCeiling::default()], ..Default::default() };
    let wait = WriteOp::SetFailovers { services: vec![("web".into(), waiting)] };
    let snapshot = Cluster::new(1000).with(&[resize(4), wait]).save();

    for (created_ms, instances, waits) in [(1000, 1, false), (9000, 4, true)] {
        let mut cluster = Cluster::new(created_ms).with(&[resize(1)]);
        cluster.restore(&snapshot, RestoreScope::Secondary);
        let restored = cluster.state.sizes().get(&"web".into()).unwrap();
        assert_eq!(restored.get("dc1").unwrap().instances, instances);
        assert_eq!(cluster.state.failovers().get(&"web".into()).is_some(), waits);
    }
}

#[test]
fn fencing_numbers_increase_after_a_restore() {
    let acquire = |key, session| lock(LockVerb::Acquire, key, session);
    let fence = |cluster: &Cluster, key| cluster.state.kv().get(key).unwrap().fence().unwrap();
    let ops = [session("s"), acquire("kept", "s"), acquire("lost", "s"), set("x", "1")];
    let mut cluster = Cluster::new(1_000).with(&ops);
    let snapshot = cluster.save();
    let kept = fence(&cluster, "kept");
    cluster.apply(&lock(LockVerb::Release, "lost", "s"));
    cluster.apply(&session("t"));
    cluster.apply(&acquire("lost", "t"));
    let later = fence(&cluster, "lost");
    let index = cluster.restore(&snapshot, RestoreScope::Primary);
    assert_eq!(fence(&cluster, "kept"), kept, "its holder never lost it");
    assert!(fence(&cluster, "lost") > later);
    assert_eq!(cluster.state.sessions().get("s").unwrap().create_index, index);
    assert!(cluster.state.lock_delays().is_delayed("lost", cluster.state.clock().now_ms()));
    // A new cluster starts with lower indexes.
    let mut rebuilt = Cluster::new(9_000_000);
    rebuilt.restore(&snapshot, RestoreScope::Primary);
    assert!(fence(&rebuilt, "lost") > later + 1_000_000);
    rebuilt.apply(&acquire("x", "s"));
    assert!(fence(&rebuilt, "x") > fence(&rebuilt, "lost"));
}

#[test]
fn restored_records_are_later_than_those_of_other_datacenters() {
    let mut cluster = Cluster::new(1_000).with(&[entry("web", "v1"), entry("db", "v1")]);
    let snapshot = cluster.save();
    let removed =
        WriteOp::ConfigDelete { kind: "service-resolver".into(), name: "db".into(), cas: None };
    cluster = cluster.with(&[entry("web", "v2"), entry("new", "v1"), removed]);
    // Every other datacenter has a copy of this.
    let copy = cluster.state.config_entries().clone();
    cluster.restore(&snapshot, RestoreScope::Primary);
    let restored = cluster.state.config_entries();
    for (name, kind) in
        [("web", ChangeKind::Set), ("db", ChangeKind::Set), ("new", ChangeKind::Delete)]
    {
        let key = RecordKey::new(&"service-resolver".into(), name);
        let earlier = copy.latest_change(&key);
        let change = restored.latest_change(&key).unwrap();
        assert_eq!(change.kind, kind);
        assert!(earlier.unwrap().time < change.time, "{name}");
    }
    let [before, after] = [&copy, restored].map(|it| it.get("service-resolver", "web").unwrap());
    assert!(after.modify_index > before.modify_index);
    assert_eq!(after.create_index, before.create_index, "other datacenters recognize the record");
}

#[test]
fn a_secondary_datacenter_keeps_the_records_of_the_primary() {
    let saved =
        Cluster::new(1_000).with(&[entry("web", "v1"), token("g", false), token("l", true)]);
    let mut cluster = Cluster::new(2_000).with(&[entry("db", "v1"), token("h", false)]);
    let before = cluster.state.clone();
    cluster.restore(&saved.save(), RestoreScope::Secondary);
    let state = &cluster.state;
    let acl = cluster.state.acl();
    assert_eq!(state.config_entries(), before.config_entries());
    assert_eq!(acl.global(), before.acl().global());
    assert!(acl.token(&Secret::new("secret-l")).is_some());
    assert!(acl.token(&Secret::new("secret-h")).is_some());
    assert!(acl.token(&Secret::new("secret-g")).is_none());
}

#[test]
fn fencing_numbers_rise_above_those_of_recoveries_that_the_snapshot_lacks() {
    const NOW_MS: u64 = 1_800_000_000_000;
    let mut lost = Cluster::new(1_000).with(&[set("a", "1")]).state;
    let snapshot = lost.clone();
    for (index, ms) in [(10, NOW_MS), (20, NOW_MS + 1_000)] {
        lost.fence_locks(index, ChangeTime::at(ms), &mut ChangeSet::default());
    }
    let rebuilt = Cluster::new(2_000).with(&[set("b", "1")]).state;
    let offset = rebuilt.fence_offset_after(5, &snapshot, Some(NOW_MS + 2_000));
    assert!(offset > lost.kv.fence_offset() + 100_000);
}

#[test]
fn a_restore_neither_revives_dead_nodes_nor_outdates_running_ones() {
    use api::catalog::{
        CatalogService, CheckStatus, HealthCheck, Registration, SERF_HEALTH, Unconfirmed,
    };

    let register = |node: &str, service: &str, agent: Option<CheckStatus>| {
        let mut registration = Registration::default();
        registration.node.name = node.into();
        registration.node.tagged_addresses.insert("lan".into(), "10.0.0.1".into());
        registration.service =
            Some(CatalogService { id: service.into(), name: service.into(), ..Default::default() });
        registration.checks.extend(agent.map(|status| HealthCheck {
            id: SERF_HEALTH.into(),
            status,
            ..Default::default()
        }));
        WriteOp::Register(registration.into())
    };
    let alive = Some(CheckStatus::Passing);
    let saved = [
        register("dead", "old", alive),
        register("running", "old", alive),
        register("external", "old", None),
    ];
    let snapshot = Cluster::new(1000).with(&saved).save();
    let mut cluster = Cluster::new(9000).with(&[
        register("dead", "new", Some(CheckStatus::Critical)),
        register("running", "new", alive),
    ]);

    let parts = cluster.stage(&snapshot, 1000);
    let scope = RestoreScope::Secondary;
    cluster.apply(&WriteOp::RestoreSnapshot {
        id: ID,
        parts,
        scope,
        now_ms: None,
        marks_nodes: true,
        notes_sizes: false,
    });

    let instances = |service: &str| {
        let nodes =
            cluster.state.catalog().instances(&service.into()).map(|(host, _)| &host.node().value);
        Vec::from_iter(nodes.map(|node| (&*node.name, node.unconfirmed)))
    };
    assert_eq!(instances("old"), [("dead", Some(Unconfirmed::AgentMissing)), ("external", None)]);
    assert_eq!(instances("new"), [("running", None)]);

    let restored_at = cluster.state.applied();
    cluster.apply(&saved[0]);
    let node = cluster.state.catalog().host(&"dead".into()).unwrap().node();
    assert_eq!((node.value.unconfirmed, node.modify_index), (None, restored_at));
}

#[test]
fn an_instance_has_started_if_the_backup_or_the_present_catalog_knows_that() {
    use api::catalog::{
        CatalogService,
        CheckStatus::{self, Critical, Passing},
        HealthCheck, Registration, SERF_HEALTH,
    };

    let register = |status: &CheckStatus| {
        let mut registration = Registration::default();
        registration.node.name = "running".into();
        registration.node.tagged_addresses.insert("lan".into(), "10.0.0.1".into());
        registration.service =
            Some(CatalogService { id: "web".into(), name: "web".into(), ..Default::default() });
        registration.checks = vec![
            HealthCheck { id: SERF_HEALTH.into(), status: Passing, ..Default::default() },
            HealthCheck {
                id: "up".into(),
                service_id: "web".into(),
                status: *status,
                ..Default::default()
            },
        ];
        WriteOp::Register(registration.into())
    };
    let is_starting = |saved: &[CheckStatus], present: &[CheckStatus]| {
        let snapshot = Cluster::new(1000).with(&Vec::from_iter(saved.iter().map(register))).save();
        let mut cluster = Cluster::new(9000).with(&Vec::from_iter(present.iter().map(register)));
        let parts = cluster.stage(&snapshot, 1000);
        cluster.apply(&WriteOp::RestoreSnapshot {
            id: ID,
            parts,
            scope: RestoreScope::Secondary,
            now_ms: None,
            marks_nodes: true,
            notes_sizes: true,
        });
        cluster.state.catalog().host(&"running".into()).unwrap().check("up").unwrap().is_starting
    };
    assert!(is_starting(&[Critical], &[Critical]));
    assert!(!is_starting(&[Passing], &[Critical]));
    assert!(!is_starting(&[Critical], &[Passing, Critical]));
}
