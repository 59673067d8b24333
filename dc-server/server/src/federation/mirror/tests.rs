//! Mirrors compared with their source: after any sequence of changes, losses, delays and rebuilds,
//! a mirror equals the state of its datacenter at the versions that it claims.

use std::collections::BTreeMap;

use api::{catalog::Registration, rpc::FeedRequest};
use proptest::{prelude::*, sample::select};
use state::{
    ChangeSet, LogCommand, ReplicatedState, WriteOp,
    catalog::Catalog,
    failovers::{ReturnPhase, ServiceFailover, StoredCeiling},
    fixtures::catalog_commands,
    kv,
    view::StateView,
};

use super::{
    batch::{PAGE_LEN, ReplicationBatch},
    replica::{BatchOutcome, Replica, WakeScope},
};

const SERVERS: usize = 3;

#[derive(Debug, Clone)]
enum MirrorStep {
    /// A command is written.
    Write(WriteOp),
    /// A server applies a number of commands and publishes once.
    Apply(usize, usize),
    /// A server restarts and loses the versions that it has published.
    Restart(usize),
    /// The datacenter loses all servers and is rebuilt under the same name.
    Rebuild,
    /// A server sends changes in pages of about this many bytes.
    Pull(usize, usize),
    /// The same, but the response is lost.
    PullAndLose(usize),
}

fn steps() -> impl Strategy<Value = MirrorStep> {
    let server = 0..SERVERS;
    let key = || select(&["a/1", "a/2", "b", "a/3", "c/1"][..]).prop_map(kv::KvKey::from);
    let kv = prop_oneof![
        4 => (key(), 0..3u8).prop_map(|(key, value)| {
            WriteOp::KvSet { key, value: vec![value].into(), flags: 0, cas: None }
        }),
        1 => key().prop_map(|key| WriteOp::KvDelete { key, cas: None }),
        1 => key().prop_map(|prefix| WriteOp::KvDeleteTree { prefix }),
        1 => (0..60u64).prop_map(|upto| WriteOp::ReapTombstones { upto }),
    ];
    let pages = select(&[1, 400, PAGE_LEN][..]);
    prop_oneof![
        10 => catalog_commands::ops().prop_map(MirrorStep::Write),
        6 => kv.prop_map(MirrorStep::Write),
        10 => (server.clone(), 1..8usize).prop_map(|(server, count)| MirrorStep::Apply(server, count)),
        1 => server.clone().prop_map(MirrorStep::Restart),
        10 => (server.clone(), pages).prop_map(|(server, len)| MirrorStep::Pull(server, len)),
        2 => server.prop_map(MirrorStep::PullAndLose),
        1 => Just(MirrorStep::Rebuild),
    ]
}

/// A datacenter: a log, and servers that have applied a part of it.
#[derive(Default)]
struct SourceDatacenter {
    created_ms: u64,
    log: Vec<LogCommand>,
    servers: [SourceServer; SERVERS],
    /// The state after each command, whether a server has reached it or not.
    states: Vec<ReplicatedState>,
}

#[derive(Default)]
struct SourceServer {
    view: StateView,
    state: ReplicatedState,
    applied: usize,
}

impl SourceDatacenter {
    fn new(created_ms: u64) -> Self {
        let states = vec![ReplicatedState::default()];
        Self { created_ms, states, ..Self::default() }
    }

    fn write(&mut self, op: &WriteOp) {
        let index = self.log.len() as u64 + 1;
        let command =
            LogCommand { stamp_ms: Some(self.created_ms + index), ..LogCommand::new(None, op) };
        let mut state = self.states.last().cloned().unwrap_or_default();
        state.apply(index, &command, &mut ChangeSet::default()).unwrap();
        self.states.push(state);
        self.log.push(command);
    }

    fn apply(&mut self, server: usize, count: usize) {
        let server = &mut self.servers[server];
        let mut touched = ChangeSet::default();
        for command in self.log.iter().skip(server.applied).take(count) {
            server.applied += 1;
            server.state.apply(server.applied as u64, command, &mut touched).unwrap();
        }
        server.view.publish(server.state.clone());
        server.view.watches().wake(&touched);
    }

    fn batch_for(&self, server: usize, feed: &FeedRequest, len: usize) -> ReplicationBatch {
        let batch = ReplicationBatch::build(&self.servers[server].view, feed, len);
        let decoded = ReplicationBatch::decode(&batch.encode()).unwrap();
        assert_eq!(batch, decoded);
        decoded
    }

    /// Returns all past catalogs by version, and all past keys below the prefixes by index.
    fn history(
        &self,
        prefixes: &[String],
    ) -> (BTreeMap<u64, &Catalog>, BTreeMap<u64, Vec<String>>) {
        let catalogs = self.states.iter().map(|it| (it.catalog().version(), it.catalog()));
        let keys = self.states.iter().map(|it| (it.kv().index(), kv_lines(it.kv(), prefixes)));
        (catalogs.collect(), keys.collect())
    }
}

fn kv_lines(table: &kv::KvTable, prefixes: &[String]) -> Vec<String> {
    let entries = prefixes.iter().flat_map(|prefix| table.entries_below(prefix));
    entries.map(|(key, entry)| format!("{key} {entry:?}")).collect()
}

fn prefixes() -> Vec<String> {
    vec!["a/".to_owned(), "b".to_owned()]
}

/// Checks that a state is a past state of its datacenter.
fn check_matches_history(
    state: &ReplicatedState,
    source: &SourceDatacenter,
) -> Result<(), TestCaseError> {
    prop_assert_eq!(state.clock().created_ms() / 1_000_000, source.created_ms / 1_000_000);
    let (catalogs, keys) = source.history(&prefixes());
    let version = state.catalog().version();
    prop_assert_eq!(Some(&state.catalog()), catalogs.get(&version), "version {}", version);
    let index = state.kv().index();
    prop_assert_eq!(Some(&kv_lines(state.kv(), &prefixes())), keys.get(&index), "index {}", index);
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..ProptestConfig::default() })]
    #[test]
    fn a_mirror_matches_a_past_state_of_its_datacenter(steps in prop::collection::vec(steps(), 1..120)) {
        let mut source = SourceDatacenter::new(1_000_000);
        let mut replica = Replica::new(prefixes());
        let mut last = ReplicatedState::default();
        for step in steps {
            match step {
                MirrorStep::Write(op) => source.write(&op),
                MirrorStep::Apply(server, count) => source.apply(server, count),
                MirrorStep::Restart(server) => {
                    let server = &mut source.servers[server];
                    server.view = StateView::default();
                    server.view.replace(server.state.clone());
                }
                MirrorStep::Rebuild => source = SourceDatacenter::new(source.created_ms + 1_000_000),
                MirrorStep::PullAndLose(server) => drop(source.batch_for(server, &replica.next_request(), PAGE_LEN)),
                MirrorStep::Pull(server, len) => {
                    let batch = source.batch_for(server, &replica.next_request(), len);
                    let taken = replica.apply(batch, Default::default());
                    prop_assert!(taken.is_ok(), "{:?}", taken);
                    let wake = match taken {
                        Ok(BatchOutcome::Complete { wake, .. }) => Some(wake),
                        Ok(BatchOutcome::NewCatalog) => Some(WakeScope::All),
                        _ => None,
                    };
                    if let Some(wake) = wake {
                        let state = replica.state();
                        // A server that has applied nothing belongs to no datacenter.
                        if state.clock().created_ms() == 0 {
                            continue;
                        }
                        check_matches_history(&state, &source)?;
                        let other = state.clock().created_ms() != last.clock().created_ms();
                        prop_assert!(!other || !matches!(wake, WakeScope::Affected(_)));
                        if let WakeScope::Affected(touched) = wake {
                            let version = |state: &ReplicatedState| state.catalog().version();
                            prop_assert!(version(&state) >= version(&last), "the version decreased");
                            prop_assert!(version(&state) == version(&last) || !touched.catalog_parts.is_empty());
                        }
                        last = state;
                    }
                }
            }
        }
        // Without further changes, the mirror catches up.
        source.write(&WriteOp::Register(Registration::default().into()));
        for server in 0..SERVERS {
            source.apply(server, usize::MAX);
        }
        for round in 0..1000 {
            let batch = source.batch_for(round % SERVERS, &replica.next_request(), 400);
            match replica.apply(batch, Default::default()).unwrap() {
                BatchOutcome::Complete { .. } => last = replica.state(),
                BatchOutcome::Unchanged { .. } => break,
                BatchOutcome::NewCatalog | BatchOutcome::More | BatchOutcome::Behind => {}
            }
        }
        prop_assert!(replica.is_complete());
        prop_assert_eq!(last.catalog(), source.states.last().unwrap().catalog());
        check_matches_history(&last, &source)?;
    }
}

fn register(node: &str) -> WriteOp {
    let node = api::catalog::CatalogNode { name: node.into(), ..Default::default() };
    WriteOp::Register(Registration { node, ..Registration::default() }.into())
}

#[test]
fn a_server_without_the_older_version_sends_everything() {
    let mut source = SourceDatacenter::new(1_000_000);
    let mut replica = Replica::new(Vec::new());
    source.write(&register("a"));
    source.apply(0, 1);
    replica
        .apply(source.batch_for(0, &replica.next_request(), PAGE_LEN), Default::default())
        .unwrap();
    source.write(&register("b"));
    source.apply(0, 1);
    // Server 1 applies both commands at once and never publishes the first version.
    source.apply(1, 2);
    let difference = source.batch_for(0, &replica.next_request(), PAGE_LEN);
    let everything = source.batch_for(1, &replica.next_request(), PAGE_LEN);
    assert_eq!((difference.since, difference.version), (1, 2));
    assert_eq!((everything.since, everything.version), (0, 2));
    assert!(difference.encode().len() < everything.encode().len());
}

#[test]
fn changes_of_the_catalog_do_not_wait_for_keys() {
    let mut source = SourceDatacenter::new(1_000_000);
    let mut replica = Replica::new(prefixes());
    let mut pull = |source: &mut SourceDatacenter| {
        source.apply(0, usize::MAX);
        let batch = source.batch_for(0, &replica.next_request(), PAGE_LEN);
        (replica.apply(batch, Default::default()).unwrap(), replica.state())
    };
    source.write(&register("a"));
    pull(&mut source);
    for number in 0..6 {
        source.write(&state::fixtures::set_key(
            format!("a/{number}"),
            bytes::Bytes::from(vec![7; 500_000]),
        ));
    }
    assert!(matches!(pull(&mut source).0, BatchOutcome::More));
    source.write(&register("b"));
    let (outcome, state) = pull(&mut source);
    assert!(matches!(outcome, BatchOutcome::NewCatalog), "{outcome:?}");
    assert_eq!(state.catalog(), source.servers[0].state.catalog());
    assert_eq!(kv_lines(state.kv(), &prefixes()).len(), 0);
}

#[test]
fn a_mismatching_batch_is_rejected_and_causes_a_full_copy() {
    let mut source = SourceDatacenter::new(1_000_000);
    let mut replica = Replica::new(Vec::new());
    source.write(&register("a"));
    source.apply(0, 1);
    let first = source.batch_for(0, &replica.next_request(), PAGE_LEN);
    replica.apply(first.clone(), Default::default()).unwrap();
    let wrong = ReplicationBatch { since: 7, version: 9, ..first };
    assert!(replica.apply(wrong, Default::default()).is_err());
    let full = FeedRequest { gateways: Some(0), failovers: Some(0), ..FeedRequest::default() };
    assert_eq!(replica.next_request(), full);
    let outcome =
        replica.apply(source.batch_for(0, &replica.next_request(), PAGE_LEN), Default::default());
    assert!(
        matches!(outcome, Ok(BatchOutcome::Complete { wake: WakeScope::All, .. })),
        "{outcome:?}"
    );
}

#[test]
fn a_datacenter_restored_to_an_earlier_state_is_copied_again() {
    let mut before = SourceDatacenter::new(1_000_000);
    let mut after = SourceDatacenter::new(1_000_000);
    let mut replica = Replica::new(Vec::new());
    ["a", "b", "c"].into_iter().for_each(|node| before.write(&register(node)));
    before.apply(0, 3);
    replica
        .apply(before.batch_for(0, &replica.next_request(), PAGE_LEN), Default::default())
        .unwrap();
    after.write(&register("a"));
    after.apply(0, 1);
    assert!(after.batch_for(0, &replica.next_request(), PAGE_LEN).behind);
    replica.roll_back();
    let outcome = replica
        .apply(after.batch_for(0, &replica.next_request(), PAGE_LEN), Default::default())
        .unwrap();
    let BatchOutcome::Complete { wake, .. } = outcome else { panic!("{outcome:?}") };
    assert_eq!(wake, WakeScope::Replaced);
    check_matches_history(&replica.state(), &after).unwrap();
}

/// After an election, the former leader asks the mirror of the new leader.
#[test]
fn a_current_mirror_is_not_behind_another_one_after_writes_of_other_keys() {
    let mut source = SourceDatacenter::new(1_000_000);
    let mut former_leader = Replica::new(Vec::new());
    let mut new_leader = Replica::new(Vec::new());
    let published = StateView::default();
    for key in ["a", "b"] {
        source.write(&WriteOp::KvSet {
            key: key.into(),
            value: vec![1].into(),
            flags: 0,
            cas: None,
        });
        source.apply(0, 1);
        let batch = source.batch_for(0, &former_leader.next_request(), PAGE_LEN);
        former_leader.apply(batch.clone(), Default::default()).unwrap();
        if let Ok(BatchOutcome::Complete { .. }) = new_leader.apply(batch, Default::default()) {
            published.publish(new_leader.state());
        }
    }
    assert!(!ReplicationBatch::build(&published, &former_leader.next_request(), PAGE_LEN).behind);
}

#[test]
fn invalid_batches_are_rejected() {
    for bytes in [&b""[..], b"\x00", b"\x01abc", b"\x02", &[1, 0xff, 0xff, 0xff]] {
        assert!(ReplicationBatch::decode(bytes).is_err(), "{bytes:?}");
    }
    let bomb = {
        use std::io::Write;
        let level = flate2::Compression::best();
        let mut encoder = flate2::write::DeflateEncoder::new(vec![1], level);
        for _ in 0..300 {
            encoder.write_all(&[0; 1 << 20]).unwrap();
        }
        encoder.finish().unwrap()
    };
    assert!(ReplicationBatch::decode(&bomb).is_err());
}

#[test]
fn a_mirror_follows_the_links_of_gateways() {
    let mut source = SourceDatacenter::new(1_000_000);
    let mut replica = Replica::new(prefixes());
    for services in [r#"[{"Name":"db"}]"#, r#"[{"Name":"*"}]"#, "[]"] {
        let entry = format!(r#"{{"Kind":"terminating-gateway","Name":"g","Services":{services}}}"#);
        source.write(&state::fixtures::set_entry(&entry));
        source.apply(0, 1);
        let of_earlier_version = FeedRequest { gateways: None, ..replica.next_request() };
        assert_eq!(source.batch_for(0, &of_earlier_version, PAGE_LEN).gateways, None);
        let batch = source.batch_for(0, &replica.next_request(), PAGE_LEN);
        replica.apply(batch, Default::default()).unwrap();
        assert_eq!(replica.state().catalog(), source.servers[0].state.catalog());
        assert_eq!(source.batch_for(0, &replica.next_request(), PAGE_LEN).gateways, None);
    }
}

#[test]
fn a_mirror_follows_the_failovers_until_their_steps_begin() {
    let mut source = SourceDatacenter::new(1_000_000);
    let mut replica = Replica::new(prefixes());
    for phase in [ReturnPhase::Waiting, ReturnPhase::Permitted, ReturnPhase::Rising] {
        let ceilings = vec![StoredCeiling { phase, ..Default::default() }];
        let record = ServiceFailover { ceilings, ..Default::default() };
        source.write(&WriteOp::SetFailovers { services: vec![("web".into(), record.clone())] });
        source.apply(0, 1);
        let batch = source.batch_for(0, &replica.next_request(), PAGE_LEN);
        replica.apply(batch, Default::default()).unwrap();

        let expected = Some(&record).filter(|_| phase != ReturnPhase::Rising);
        assert_eq!(replica.state().failovers().get(&"web".into()), expected);
        assert_eq!(source.batch_for(0, &replica.next_request(), PAGE_LEN).failovers, None);
    }
}
