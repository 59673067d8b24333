//! Requests to a node's keys and values over its [`RpcClient`], as its HTTP interface makes them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::rpc::{
    Answer, AnswerMeta, AnswerOutcome, Blocking, Consistency, Operation, RecordRead, RecordWrite,
    RpcError, RpcRequest,
};
use drills::drill::linearizable::RegisterValue;
use lan_agent::servers::rpc_client::RpcClient;
use simulated_network::Clock;
use tokio::time::Instant;
use topology::Datacenter;
use uuid::Uuid;

use crate::{
    harness::client::StoredValue,
    workload::{KvStore, REQUEST_TIMEOUT, ReadOptions, ReadResult, RequestFailure},
};

/// Returns a request to the local datacenter with default consistency and without a token.
pub fn rpc_request(id: Uuid, timeout: Duration, operation: Operation) -> RpcRequest {
    RpcRequest::new(operation, id, Instant::now() + timeout)
}

/// The key-value store, accessed through one node.
pub struct RpcStore {
    client: Arc<dyn RpcClient>,
    /// Unique for each start of each node. Part of the request IDs.
    client_id: u64,
    request_count: AtomicU64,
    /// Shows the simulation's time to the node.
    clock: Clock,
    /// The datacenter of the keys; `None` for that of the node.
    pub(crate) remote: Option<Datacenter>,
}

impl RpcStore {
    /// `client_id` must be unique.
    pub fn new(client: Arc<dyn RpcClient>, client_id: u64, clock: Clock) -> Self {
        Self { client, client_id, request_count: AtomicU64::new(0), clock, remote: None }
    }

    /// Sends all requests to a remote datacenter.
    pub fn for_remote(self, dc: Datacenter) -> Self {
        Self { remote: Some(dc), ..self }
    }

    pub(crate) async fn call(
        &self,
        operation: Operation,
        consistency: Consistency,
        blocking: Option<Blocking>,
    ) -> Result<Answer, RpcError> {
        let number = self.request_count.fetch_add(1, Ordering::Relaxed);
        let id = Uuid::from_u64_pair(self.client_id, number);
        let wait = blocking.map_or(Duration::ZERO, |blocking| blocking.wait);
        let request = rpc_request(id, REQUEST_TIMEOUT + wait, operation);
        let dc = self.remote.clone();
        self.client.call(RpcRequest { dc, consistency, blocking, ..request }).await
    }

    pub(crate) async fn write(&self, operation: Operation) -> Result<bool, RequestFailure> {
        let answer = self.call(operation, Consistency::Default, None).await;
        answer.map(|answer| answer.body == "true").map_err(|error| request_failure(&error))
    }
}

pub(crate) fn request_failure(error: &RpcError) -> RequestFailure {
    if error.had_no_effect() { RequestFailure::NotApplied } else { RequestFailure::Unknown }
}

impl KvStore for RpcStore {
    async fn read(&self, key: &str, options: ReadOptions) -> Result<ReadResult, RequestFailure> {
        let operation = Operation::Read(RecordRead::KvGet { key: key.to_owned(), raw: false });
        let blocking = options.blocking.map(|(index, wait)| Blocking { index, wait });
        let answer = self.call(operation, options.consistency, blocking).await;
        let answer = answer.map_err(|error| request_failure(&error))?;
        let entry = match answer.outcome {
            AnswerOutcome::Found => Some(StoredValue::parse(&answer.body).expect("a valid entry")),
            AnswerOutcome::Absent | AnswerOutcome::Conflict => None,
        };
        let AnswerMeta { index, last_contact, .. } = answer.meta;
        Ok(ReadResult { entry, index, last_contact })
    }

    async fn set(
        &self,
        key: &str,
        value: RegisterValue,
        cas: Option<u64>,
    ) -> Result<bool, RequestFailure> {
        let value = value.to_string().into();
        self.write(Operation::Write(RecordWrite::KvPut {
            key: key.to_owned(),
            value,
            flags: 0,
            cas,
        }))
        .await
    }

    async fn delete(&self, key: &str) -> Result<bool, RequestFailure> {
        self.write(Operation::Write(RecordWrite::KvDelete { key: key.to_owned(), cas: None })).await
    }

    fn now(&self) -> Duration {
        self.clock.now()
    }

    fn is_one_server(&self) -> bool {
        self.client.server().is_some()
    }
}
