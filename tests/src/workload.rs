//! Clients that continuously write, compare-and-set, delete and read a few keys, and record the
//! results.
//!
//! Reads with the consistency modes `default` and `consistent`, including blocking queries, must be
//! linearizable. Stale reads must be no older than they report ([`freshness`]). From the same
//! server, their index must not decrease unless the server restarts.
//!
//! Every write has a unique value. If a value appears with two modify indexes, the write was
//! applied twice. If a write was reported to have no effect, its value must never appear.
//!
//! Clients access a [`KvStore`]: real agents over HTTP, or simulated ones.
//!
//! [`freshness`]: crate::freshness

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use api::rpc::Consistency;
use bytes::Bytes;
use drills::drill::linearizable::{
    CallHistory, RegisterCall, RegisterOp, RegisterOutcome, RegisterValue,
};
use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{task::JoinSet, time::Instant};

use crate::{
    freshness::{Freshness, StaleRead},
    harness::{
        agent::AgentProcess,
        client::{Client, StoredValue},
    },
};

/// Request timeout. After it the result of a write is unknown.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// Maximum pause between two operations of a client. It keeps histories short enough to check.
const PAUSE_MAX: Duration = Duration::from_millis(80);

/// Wait time of blocking queries.
const BLOCKING_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadOptions {
    pub consistency: Consistency,
    /// For a blocking query: the index to wait for, and the maximum wait time.
    pub blocking: Option<(u64, Duration)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResult {
    /// `None` if the key does not exist.
    pub entry: Option<StoredValue>,
    pub index: u64,
    pub last_contact: Duration,
}

/// Why a request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestFailure {
    /// The request had and will have no effect.
    NotApplied,
    /// The request may have been applied.
    Unknown,
}

/// A key-value store.
pub trait KvStore: Send + Sync + 'static {
    fn read(
        &self,
        key: &str,
        options: ReadOptions,
    ) -> impl Future<Output = Result<ReadResult, RequestFailure>> + Send;

    /// Sets a key. With `cas`, only if its modify index is equal. Returns whether it was set.
    fn set(
        &self,
        key: &str,
        value: RegisterValue,
        cas: Option<u64>,
    ) -> impl Future<Output = Result<bool, RequestFailure>> + Send;

    fn delete(&self, key: &str) -> impl Future<Output = Result<bool, RequestFailure>> + Send;

    /// Returns the time on a clock that all clients share.
    fn now(&self) -> Duration;

    /// Tells whether the same server answers all stale reads.
    fn is_one_server(&self) -> bool;
}

/// The operations and results of all clients. Clones share the record.
#[derive(Clone)]
pub struct WorkloadRecord(Arc<RecordState>);

struct RecordState {
    history: CallHistory,
    prefix: String,
    keys: u64,
    stop: AtomicBool,
    last_value: AtomicU64,
    indexes: Mutex<BTreeMap<(String, RegisterValue), u64>>,
    /// Key, value and time of each acknowledged write.
    acknowledged: Mutex<Vec<(String, RegisterValue, Duration)>>,
    freshness: Mutex<Freshness>,
    stale_reads: AtomicU64,
    /// Errors other than violations of linearizability.
    violations: Mutex<Vec<String>>,
}

/// What a client knows about a key.
#[derive(Default)]
struct KeyView {
    /// The last result of a read that was not stale.
    last_read: Option<ReadResult>,
    /// The index of the last stale read.
    stale_index: u64,
}

impl WorkloadRecord {
    /// Creates a record for `keys` keys with a common prefix.
    pub fn new(prefix: &str, keys: u64) -> Self {
        Self(Arc::new(RecordState {
            history: CallHistory::default(),
            prefix: prefix.to_owned(),
            keys,
            stop: AtomicBool::new(false),
            last_value: AtomicU64::new(0),
            indexes: Mutex::default(),
            acknowledged: Mutex::default(),
            freshness: Mutex::default(),
            stale_reads: AtomicU64::new(0),
            violations: Mutex::default(),
        }))
    }

    /// Returns the number of operations with a known result.
    pub fn completed(&self) -> usize {
        self.0.history.completed()
    }

    /// Returns the number of successful stale reads.
    pub fn stale_reads(&self) -> u64 {
        self.0.stale_reads.load(Ordering::Relaxed)
    }

    /// Returns all operations by key.
    pub fn calls(&self) -> BTreeMap<String, Vec<RegisterCall>> {
        self.0.history.calls()
    }

    pub fn keys(&self) -> Vec<String> {
        (0..self.0.keys).map(|key| format!("{}{key}", self.0.prefix)).collect()
    }

    /// Stops all clients after their current operation.
    pub fn stop(&self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }

    /// Runs a client until [`Self::stop`] is called. The seed determines its operations.
    pub async fn run_client(self, client: usize, seed: u64, store: impl KvStore) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut views: BTreeMap<String, KeyView> = BTreeMap::new();
        while !self.0.stop.load(Ordering::Relaxed) {
            let key = format!("{}{}", self.0.prefix, rng.random_range(0..self.0.keys));
            let view = views.entry(key.clone()).or_default();
            match rng.random_range(0..20) {
                0..2 => self.read_stale(client, &store, &key, view).await,
                2..10 => {
                    let consistency =
                        if rng.random() { Consistency::Default } else { Consistency::Consistent };
                    let index = view.last_read.as_ref().map(|result| result.index);
                    let is_blocking = rng.random_bool(0.1);
                    let blocking =
                        index.filter(|_| is_blocking).map(|index| (index.max(1), BLOCKING_WAIT));
                    let options = ReadOptions { consistency, blocking };
                    view.last_read =
                        self.read(client, &store, &key, options).await.or(view.last_read.take());
                }
                10..15 => drop(self.set(client, &store, &key).await),
                15 => self.delete(client, &store, &key).await,
                _ => {
                    let expected = view.last_read.as_ref().and_then(|result| result.entry.clone());
                    self.compare_and_set(client, &store, &key, expected).await;
                }
            }
            tokio::time::sleep(rng.random_range(Duration::ZERO..PAUSE_MAX)).await;
        }
    }

    /// Reads a key; `None` if the request failed.
    pub async fn read(
        &self,
        client: usize,
        store: &impl KvStore,
        key: &str,
        options: ReadOptions,
    ) -> Option<ReadResult> {
        let call = self.0.history.begin(client, key, RegisterOp::Read);
        let result = store.read(key, options).await.ok()?;
        call.complete(RegisterOutcome::Saw(self.record_value(key, result.entry.as_ref())));
        self.0.freshness.lock().record_index(key, store.now(), result.index);
        Some(result)
    }

    /// Sets a key to a new value and returns whether the write was acknowledged.
    pub async fn set(&self, client: usize, store: &impl KvStore, key: &str) -> bool {
        let value = self.next_value();
        let call = self.0.history.begin(client, key, RegisterOp::Write(value));
        let outcome = store.set(key, value, None).await;
        match outcome {
            Ok(true) => {
                call.complete(RegisterOutcome::Done);
                self.acknowledge(key, value, store.now());
            }
            Ok(false) => self.record_violation(format!(
                "{key}: a plain write of {value} was rejected like a check-and-set"
            )),
            Err(RequestFailure::NotApplied) => call.discard(),
            Err(RequestFailure::Unknown) => {}
        }
        outcome == Ok(true)
    }

    async fn delete(&self, client: usize, store: &impl KvStore, key: &str) {
        let call = self.0.history.begin(client, key, RegisterOp::Delete);
        match store.delete(key).await {
            Ok(_) => call.complete(RegisterOutcome::Done),
            Err(RequestFailure::NotApplied) => call.discard(),
            Err(RequestFailure::Unknown) => {}
        }
    }

    /// Sets a key if it still has the value that the client last read.
    async fn compare_and_set(
        &self,
        client: usize,
        store: &impl KvStore,
        key: &str,
        expected: Option<StoredValue>,
    ) {
        let value = self.next_value();
        let old = expected.as_ref().map(number_of);
        let index = expected.map_or(0, |entry| entry.modify_index);
        let call = self.0.history.begin(client, key, RegisterOp::Cas(old, value));
        match store.set(key, value, Some(index)).await {
            Ok(true) => {
                call.complete(RegisterOutcome::Done);
                self.acknowledge(key, value, store.now());
            }
            Ok(false) => call.complete(RegisterOutcome::Mismatch),
            Err(RequestFailure::NotApplied) => call.discard(),
            Err(RequestFailure::Unknown) => {}
        }
    }

    async fn read_stale(&self, client: usize, store: &impl KvStore, key: &str, view: &mut KeyView) {
        let options = ReadOptions { consistency: Consistency::Stale, blocking: None };
        let begin = store.now();
        let Ok(result) = store.read(key, options).await else {
            // The server may have been restarted.
            view.stale_index = 0;
            return;
        };
        self.0.stale_reads.fetch_add(1, Ordering::Relaxed);
        self.record_value(key, result.entry.as_ref());
        let ReadResult { index, last_contact, .. } = result;
        let stale_read = StaleRead { client, key: key.to_owned(), begin, last_contact, index };
        self.0.freshness.lock().record_stale_read(stale_read);
        if store.is_one_server() && result.index < view.stale_index {
            let before = view.stale_index;
            let index = result.index;
            self.record_violation(format!(
                "{key}: client {client} read index {index} after index {before}"
            ));
        }
        view.stale_index = result.index;
    }

    fn acknowledge(&self, key: &str, value: RegisterValue, at: Duration) {
        self.0.acknowledged.lock().push((key.to_owned(), value, at));
    }

    fn next_value(&self) -> RegisterValue {
        1 + self.0.last_value.fetch_add(1, Ordering::Relaxed)
    }

    fn record_value(&self, key: &str, entry: Option<&StoredValue>) -> Option<RegisterValue> {
        let entry = entry?;
        let value = number_of(entry);
        let index = entry.modify_index;
        let mut indexes = self.0.indexes.lock();
        let first = *indexes.entry((key.to_owned(), value)).or_insert(index);
        if first != index {
            self.record_violation(format!(
                "{key}: the write of {value} was applied at index {first} and {index}"
            ));
        }
        Some(value)
    }

    fn record_violation(&self, what: String) {
        self.0.violations.lock().push(what);
    }

    /// Adds stale reads that were too old to the violations. The index of an acknowledged write is
    /// known if any client has read its value.
    fn check_freshness(&self) {
        let mut freshness = self.0.freshness.lock();
        let indexes = self.0.indexes.lock();
        for (key, value, at) in self.0.acknowledged.lock().drain(..) {
            if let Some(index) = indexes.get(&(key.clone(), value)) {
                freshness.record_index(&key, at, *index);
            }
        }
        freshness.violations().for_each(|violation| self.record_violation(violation));
    }

    /// Checks all recorded operations.
    ///
    /// # Panics
    ///
    /// If there is a violation.
    pub fn check(&self) {
        self.check_freshness();
        let violations = self.0.violations.lock().join("\n");
        assert!(violations.is_empty(), "{violations}");
        if let Err(violation) = self.0.history.check() {
            panic!("{violation}");
        }
    }
}

fn number_of(entry: &StoredValue) -> RegisterValue {
    entry.value.parse().expect("a number written by a client")
}

/// Clients of real agents.
pub struct Workload {
    record: WorkloadRecord,
    begin: Instant,
    tasks: JoinSet<()>,
}

impl Workload {
    /// Starts one client per agent, which use `keys` keys with a common prefix.
    pub fn start<'a>(
        agents: impl Iterator<Item = &'a AgentProcess>,
        prefix: &str,
        keys: u64,
    ) -> Self {
        let record = WorkloadRecord::new(prefix, keys);
        let mut tasks = JoinSet::new();
        let begin = Instant::now();
        for (number, agent) in agents.enumerate() {
            let is_server = agent.config["server"] == true;
            let store = HttpStore {
                client: agent.client().with_timeout(REQUEST_TIMEOUT),
                is_server,
                begin,
            };
            tasks.spawn(record.clone().run_client(number, number as u64, store));
        }
        Self { record, begin, tasks }
    }

    /// Returns the number of operations with a known result.
    pub fn completed(&self) -> usize {
        self.record.completed()
    }

    /// Stops the clients, reads every key again through `last`, and checks all operations.
    pub async fn finish(mut self, last: &AgentProcess) {
        let last = HttpStore { client: last.client(), is_server: false, begin: self.begin };
        self.record.stop();
        while let Some(result) = self.tasks.join_next().await {
            result.expect("a client panicked");
        }
        let options = ReadOptions { consistency: Consistency::Consistent, blocking: None };
        for key in self.record.keys() {
            let result = self.record.read(usize::MAX, &last, &key, options).await;
            result.expect("the final read failed");
        }
        self.record.check();
    }
}

/// The HTTP API of an agent.
struct HttpStore {
    client: Client,
    is_server: bool,
    begin: Instant,
}

impl KvStore for HttpStore {
    async fn read(&self, key: &str, options: ReadOptions) -> Result<ReadResult, RequestFailure> {
        let mut path = format!("/v1/kv/{key}?");
        path += match options.consistency {
            Consistency::Default => "",
            Consistency::Consistent => "consistent",
            Consistency::Stale => "stale",
        };
        if let Some((index, wait)) = options.blocking {
            path += &format!("&index={index}&wait={}s", wait.as_secs());
        }
        let response = self.client.get(&path).await.map_err(|_| RequestFailure::Unknown)?;
        let entry = match response.status {
            StatusCode::OK => Some(StoredValue::parse(&response.body).expect("a valid entry")),
            StatusCode::NOT_FOUND => None,
            _ => return Err(RequestFailure::Unknown),
        };
        Ok(ReadResult { entry, index: response.index(), last_contact: response.last_contact() })
    }

    async fn set(
        &self,
        key: &str,
        value: RegisterValue,
        cas: Option<u64>,
    ) -> Result<bool, RequestFailure> {
        let cas = cas.map_or(String::new(), |index| format!("?cas={index}"));
        let set = self.client.kv_put(&format!("{key}{cas}"), &value.to_string()).await;
        set.map_err(|_| RequestFailure::Unknown)
    }

    async fn delete(&self, key: &str) -> Result<bool, RequestFailure> {
        let path = format!("/v1/kv/{key}");
        let response = self.client.send(Method::DELETE, &path, Bytes::new()).await;
        let answered = response.ok().filter(|response| response.status == StatusCode::OK);
        answered.map(|_| true).ok_or(RequestFailure::Unknown)
    }

    fn now(&self) -> Duration {
        self.begin.elapsed()
    }

    fn is_one_server(&self) -> bool {
        self.is_server
    }
}
