//! Clients that change a tree of keys with transactions and watch it with blocking queries, and the
//! check of what they saw.
//!
//! ```text
//! tree/head      the version: each transaction sets it by check-and-set, as its last operation
//! tree/items/..  set and deleted by the same transaction; watchers see only these
//! ```
//!
//! A writer reads the whole tree first, so the items of every version are known.
//!
//! - The versions are a linearizable register: no transaction is lost, applied twice, or applied
//!   after it was rejected.
//! - Every read of the tree has the items of its version: transactions are atomic.
//! - Every answer to a watcher has the items at its index. So the index rises with each change, also
//!   with a deletion. Unless it is stale, it includes what was known before its request.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::rpc::{
    Answer, AnswerOutcome, Blocking, Consistency, KvOp, KvVerb, Operation, RecordRead, TxnOp,
};
use drills::drill::linearizable::{CallHistory, RegisterOp, RegisterOutcome};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde_json::Value;
use tokio::time::sleep;

use crate::{
    harness::client::StoredValue,
    machine::TIME_SLICE,
    rpc_store::{RpcStore, request_failure},
    workload::{KvStore, RequestFailure},
};

const TREE: &str = "tree/";
const HEAD: &str = "tree/head";
const ITEMS: &str = "tree/items/";
const ITEM_NAMES: [&str; 4] = ["a/1", "a/2", "b/1", "c"];

/// Wait time of the blocking queries. A missed change stays unseen this long.
const WATCH_WAIT: Duration = Duration::from_secs(300);

/// Maximum pause between two requests of a client.
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// Identifies a transaction, and is the value of all keys that it sets.
type Version = u64;

type Items = BTreeMap<String, Version>;

/// A change of the items. Names are relative to [`ITEMS`].
#[derive(Debug, Clone, Copy)]
pub enum ItemChange {
    Set(&'static str),
    Delete(&'static str),
    DeleteTree(&'static str),
}

/// The transactions and observations of all clients. Clones share the record.
#[derive(Clone, Default)]
pub struct TreeRecord {
    versions: CallHistory,
    state: Arc<Mutex<TreeState>>,
}

#[derive(Default)]
struct TreeState {
    is_stopped: bool,
    /// The items after each transaction that was sent.
    proposed: BTreeMap<Version, Items>,
    /// The versions that were read, by their modify index.
    committed: BTreeMap<u64, Version>,
    /// When a version was read or acknowledged.
    known: Vec<(Duration, Version)>,
    observations: Vec<Observation>,
    violations: Vec<String>,
}

/// An answer to a watcher.
#[derive(Debug)]
struct Observation {
    client: usize,
    consistency: Consistency,
    begin: Duration,
    index: u64,
    items: Items,
}

impl TreeRecord {
    /// Stops the writers after their current transaction. Watchers continue.
    pub fn stop(&self) {
        self.state.lock().is_stopped = true;
    }

    pub async fn run_writer(self, client: usize, seed: u64, store: RpcStore) {
        let mut rng = SmallRng::seed_from_u64(seed);
        while !self.state.lock().is_stopped {
            let changes: Vec<_> =
                (0..rng.random_range(0..4)).map(|_| random_change(&mut rng)).collect();
            let read = if rng.random() {
                Operation::Read(RecordRead::KvList { prefix: TREE.to_owned() })
            } else {
                Operation::Txn { ops: vec![operation(KvVerb::GetTree, TREE, 0, 0)] }
            };
            self.read_and_change(client, &store, read, &changes).await;
            sleep(rng.random_range(Duration::ZERO..PAUSE_MAX)).await;
        }
    }

    pub async fn run_watcher(self, client: usize, seed: u64, store: RpcStore) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let modes = [Consistency::Default, Consistency::Consistent, Consistency::Stale];
        let consistency = modes[rng.random_range(0..modes.len())];
        let mut blocking = None;
        loop {
            let begin = store.now();
            let list = Operation::Read(RecordRead::KvList { prefix: ITEMS.to_owned() });
            if let Ok(answer) = store.call(list, consistency, blocking).await {
                let index = answer.meta.index;
                let items = entries(&answer).into_iter().map(|(key, it)| (key, version(&it)));
                let items = items.collect();
                let observation = Observation { client, consistency, begin, index, items };
                self.state.lock().observations.push(observation);
                blocking = Some(Blocking { index: index.max(1), wait: WATCH_WAIT });
            }
            sleep(rng.random_range(Duration::ZERO..PAUSE_MAX)).await;
        }
    }

    /// Repeats a transaction until it succeeds and its version has been read.
    pub async fn change(&self, client: usize, store: &RpcStore, change: ItemChange) {
        let list = || Operation::Read(RecordRead::KvList { prefix: TREE.to_owned() });
        while !self.read_and_change(client, store, list(), &[change]).await {
            sleep(PAUSE_MAX).await;
        }
        while self.read(client, store, list()).await.is_none() {
            sleep(PAUSE_MAX).await;
        }
    }

    /// Returns whether the last answer to a watcher has the newest items.
    pub fn is_current(&self, client: usize) -> bool {
        let state = self.state.lock();
        let last = state.observations.iter().rfind(|it| it.client == client);
        last.is_some_and(|last| last.items == state.items_at(u64::MAX))
    }

    /// Checks the history. The last version must have been read.
    ///
    /// # Panics
    ///
    /// If there is a violation.
    pub fn check(&self) {
        let state = self.state.lock();
        assert!(state.violations.is_empty(), "{}", state.violations.join("\n"));
        if let Err(violation) = self.versions.check() {
            panic!("{violation}");
        }
        let indexes: BTreeMap<Version, u64> =
            state.committed.iter().map(|(index, version)| (*version, *index)).collect();
        assert_eq!(indexes.len(), state.committed.len(), "applied twice: {:?}", state.committed);
        for seen in &state.observations {
            assert_eq!(seen.items, state.items_at(seen.index), "wrong index: {seen:?}");
            // Machines take turns, so their clocks differ by a slice or two.
            let before = state.known.iter().filter(|(at, _)| *at + 2 * TIME_SLICE < seen.begin);
            let known = before.map(|(_, version)| indexes[version]).max().unwrap_or_default();
            let is_current = seen.index >= known || seen.items == state.items_at(known);
            let may_be_stale = seen.consistency == Consistency::Stale;
            assert!(is_current || may_be_stale, "index {known} was known before {seen:?}");
        }
    }

    /// Returns the head and the items; `None` if the request failed.
    async fn read(
        &self,
        client: usize,
        store: &RpcStore,
        read: Operation,
    ) -> Option<(Option<StoredValue>, Items)> {
        let call = self.versions.begin(client, HEAD, RegisterOp::Read);
        let mut entries = entries(&store.call(read, Consistency::Default, None).await.ok()?);
        let head = entries.remove(HEAD);
        call.complete(RegisterOutcome::Saw(head.as_ref().map(version)));
        let items: Items = entries.into_iter().map(|(key, it)| (key, version(&it))).collect();
        let mut state = self.state.lock();
        let mut expected = Items::new();
        if let Some(head) = &head {
            state.committed.insert(head.modify_index, version(head));
            state.known.push((store.now(), version(head)));
            expected = state.proposed[&version(head)].clone();
        }
        if items != expected {
            state.violations.push(format!("{head:?} has {items:?} instead of {expected:?}"));
        }
        Some((head, items))
    }

    /// Returns whether the transaction was acknowledged.
    async fn read_and_change(
        &self,
        client: usize,
        store: &RpcStore,
        read: Operation,
        changes: &[ItemChange],
    ) -> bool {
        let Some((head, mut items)) = self.read(client, store, read).await else { return false };
        let new = self.state.lock().proposed.len() as u64 + 1;
        let mut ops: Vec<TxnOp> = changes.iter().map(|it| it.apply(&mut items, new)).collect();
        self.state.lock().proposed.insert(new, items);
        ops.push(operation(KvVerb::Cas, HEAD, new, head.as_ref().map_or(0, |it| it.modify_index)));
        let call =
            self.versions.begin(client, HEAD, RegisterOp::Cas(head.as_ref().map(version), new));
        match store.call(Operation::Txn { ops }, Consistency::Default, None).await {
            Ok(answer) if answer.outcome == AnswerOutcome::Conflict => {
                call.complete(RegisterOutcome::Mismatch);
            }
            Ok(_) => {
                call.complete(RegisterOutcome::Done);
                self.state.lock().known.push((store.now(), new));
                return true;
            }
            Err(error) if request_failure(&error) == RequestFailure::NotApplied => call.discard(),
            Err(_) => {}
        }
        false
    }
}

impl TreeState {
    fn items_at(&self, index: u64) -> Items {
        let version = self.committed.range(..=index).next_back();
        version.map(|(_, version)| self.proposed[version].clone()).unwrap_or_default()
    }
}

impl ItemChange {
    /// Changes the items, and returns the operation that does the same.
    fn apply(self, items: &mut Items, version: Version) -> TxnOp {
        let (Self::Set(name) | Self::Delete(name) | Self::DeleteTree(name)) = self;
        let key = format!("{ITEMS}{name}");
        let verb = match self {
            Self::Set(_) => {
                items.insert(key.clone(), version);
                KvVerb::Set
            }
            Self::Delete(_) => {
                items.remove(&key);
                KvVerb::Delete
            }
            Self::DeleteTree(_) => {
                items.retain(|other, _| !other.starts_with(&key));
                KvVerb::DeleteTree
            }
        };
        operation(verb, &key, version, 0)
    }
}

fn random_change(rng: &mut SmallRng) -> ItemChange {
    let name = ITEM_NAMES.choose(rng).expect("there are names");
    match rng.random_range(0..10) {
        0 => ItemChange::DeleteTree(if rng.random() { "a/" } else { "" }),
        1..5 => ItemChange::Delete(name),
        _ => ItemChange::Set(name),
    }
}

fn operation(verb: KvVerb, key: &str, version: Version, index: u64) -> TxnOp {
    let value = version.to_string().into();
    TxnOp::Kv(KvOp { verb, key: key.to_owned(), value, flags: 0, index })
}

/// Returns the entries in the answer to a list or a transaction.
fn entries(answer: &Answer) -> BTreeMap<String, StoredValue> {
    if answer.outcome == AnswerOutcome::Absent {
        return BTreeMap::new();
    }
    let body: Value = serde_json::from_slice(&answer.body).expect("JSON");
    let rows = body.as_array().or(body["Results"].as_array()).into_iter().flatten();
    let entry = |row: &Value| {
        let entry = row.get("KV").unwrap_or(row);
        let key = entry["Key"].as_str().expect("a key").to_owned();
        (key, StoredValue::from_entry(entry).expect("a valid entry"))
    };
    rows.map(entry).collect()
}

fn version(entry: &StoredValue) -> Version {
    entry.value.parse().expect("a version")
}
