//! Sessions and locks of a simulated datacenter.

use std::time::Duration;

use api::{
    catalog::SERF_HEALTH,
    rpc::{
        AnswerOutcome, Consistency, Operation, RecordRead, RecordWrite, RpcError, TxnOp,
        session::{KvLock, LockVerb, SessionDefinition},
    },
};
use bytes::Bytes;

use super::{Acquisition, LockStore, LockedBy, SESSION_ENDED, SessionRequest, created_id};
use crate::{
    rpc_store::{RpcStore, request_failure},
    workload::{KvStore, RequestFailure},
};

fn lock(verb: LockVerb, key: &str, session: &str) -> KvLock {
    KvLock { verb, key: key.to_owned(), session: session.into(), value: Bytes::new(), flags: 0 }
}

impl LockStore for RpcStore {
    async fn create_session(&self, request: &SessionRequest) -> Result<String, RequestFailure> {
        let millis = |time: Duration| time.as_millis() as u64;
        let node_checks = request.checks_node.then(|| SERF_HEALTH.into());
        let operation = Operation::SessionCreate(SessionDefinition {
            node: request.node.as_deref().expect("a node").into(),
            remote: self.remote.is_some(),
            lock_delay_ms: millis(request.lock_delay),
            behavior: request.behavior,
            ttl_ms: Some(millis(request.ttl)),
            ttl_text: format!("{:?}", request.ttl).into(),
            node_checks: node_checks.into_iter().collect(),
            ..SessionDefinition::default()
        });
        let answer = self.call(operation, Consistency::Default, None).await;
        Ok(created_id(&answer.map_err(|error| request_failure(&error))?.body))
    }

    async fn renew_session(&self, id: &str) -> Result<bool, RequestFailure> {
        let operation = Operation::SessionRenew { id: id.into() };
        let answer = self.call(operation, Consistency::Default, None).await;
        answer
            .map(|answer| answer.outcome == AnswerOutcome::Found)
            .map_err(|error| request_failure(&error))
    }

    async fn destroy_session(&self, id: &str) -> Result<(), RequestFailure> {
        self.write(Operation::Write(RecordWrite::SessionDestroy { id: id.into() })).await.map(drop)
    }

    async fn acquire(&self, key: &str, session: &str) -> Result<Acquisition, RequestFailure> {
        let operation =
            Operation::Write(RecordWrite::KvLock(lock(LockVerb::Acquire, key, session)));
        match self.call(operation, Consistency::Default, None).await {
            Ok(answer) if answer.body == "true" => {
                let fence = answer.meta.lock_fence.expect("an acquisition has a fencing number");
                Ok(Acquisition::Acquired { fence })
            }
            Ok(_) => Ok(Acquisition::Refused),
            Err(error) if is_session_ended(&error) => Ok(Acquisition::SessionEnded),
            Err(error) => Err(request_failure(&error)),
        }
    }

    async fn release(&self, key: &str, session: &str) -> Result<bool, RequestFailure> {
        self.write(Operation::Write(RecordWrite::KvLock(lock(LockVerb::Release, key, session))))
            .await
    }

    async fn holds(&self, key: &str, session: &str) -> Result<bool, RequestFailure> {
        let ops = vec![TxnOp::Lock(lock(LockVerb::Check, key, session))];
        let answer = self.call(Operation::Txn { ops }, Consistency::Default, None).await;
        answer
            .map(|answer| answer.outcome == AnswerOutcome::Found)
            .map_err(|error| request_failure(&error))
    }

    async fn holder(&self, key: &str) -> Result<Option<LockedBy>, RequestFailure> {
        let operation = Operation::Read(RecordRead::KvGet { key: key.to_owned(), raw: false });
        let answer = self.call(operation, Consistency::Default, None).await;
        let answer = answer.map_err(|error| request_failure(&error))?;
        Ok(match answer.outcome {
            AnswerOutcome::Found => LockedBy::parse(&answer.body),
            AnswerOutcome::Absent | AnswerOutcome::Conflict => None,
        })
    }

    async fn delete_key(&self, key: &str) -> Result<(), RequestFailure> {
        self.delete(key).await.map(drop)
    }

    fn now(&self) -> Duration {
        KvStore::now(self)
    }
}

fn is_session_ended(error: &RpcError) -> bool {
    error.to_string().contains(SESSION_ENDED)
}
