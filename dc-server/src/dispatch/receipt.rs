//! Tells whether a read would get the same answer again.
//!
//! It would if this server may still answer it, the token is still valid, and nothing was written
//! since. Tokens and policies are part of the replicated state, so its version covers them.

use std::{sync::Arc, time::Duration};

use api::rpc::{Consistency, Operation, RecordRead, RpcRequest, SendFuture};
use lan_agent::servers::rpc_client::ReadReceipt;
use raft::ReadConsistency;
use state::view::CurrentState;
use topology::drain::DatacenterDrain;

use super::{Dispatcher, route::Route};
use crate::{context::Context, query::StateVersion};

pub(super) struct Receipt {
    dispatch: Arc<Dispatcher>,
    request: RpcRequest,
    version: StateVersion,
}

impl Dispatcher {
    /// Returns `None` unless the answer only depends on the replicated state of this server.
    pub(super) fn receipt(self: &Arc<Self>, request: RpcRequest) -> Option<Receipt> {
        let RpcRequest { dc: None, max_stale: None, blocking: None, .. } = request else {
            return None;
        };
        let Context { home, raft, .. } = &*self.context;
        // Before all checks, so that a later change voids them.
        let state = raft.view().load();
        let authorizer = self.context.authorize(&request, home).ok()?;
        let is_plain = match &request.operation {
            Operation::Read(RecordRead::KvGet { .. })
            | Operation::Read(RecordRead::KvList { .. })
            | Operation::Read(RecordRead::KvKeys { .. }) => true,
            // A drain counts each lookup.
            Operation::Lookup(lookup) => {
                !self.failover.may_fail_over(&request, lookup, &authorizer)
                    && !state.drains().all().any(DatacenterDrain::is_active)
            }
            _ => false,
        };
        let receipt = Receipt { dispatch: self.clone(), request, version: version(&state) };
        (is_plain && receipt.check().is_some()).then_some(receipt)
    }
}

impl ReadReceipt for Receipt {
    fn check(&self) -> Option<Duration> {
        let Dispatcher { context, limiter, .. } = &*self.dispatch;
        let Context { home, raft, .. } = &**context;
        let last_contact = match self.request.is_stale_read() {
            true => (raft.leader().is_some() && raft.ever_contacted()).then(|| raft.last_contact()),
            false => raft.holds_lease().then_some(Duration::ZERO),
        };
        // Tokens expire without a write.
        let is_permitted = || context.acl.authorizer(&self.request.token, home).is_some();
        let is_current = || version(&raft.view().load()) == self.version;
        last_contact.filter(|_| !limiter.limits_reads() && is_permitted() && is_current())
    }

    fn confirmation(&self) -> Option<SendFuture<bool>> {
        if self.request.consistency != Consistency::Consistent {
            return None;
        }
        let (context, limit) = (self.dispatch.context.clone(), self.dispatch.context.raft.timing());
        Some(Box::pin(async move {
            let confirmed = context.raft.confirm_leadership(ReadConsistency::Index);
            // The dispatcher deals with a leader that has lost its quorum.
            matches!(tokio::time::timeout(limit.heartbeat, confirmed).await, Ok(Ok(())))
        }))
    }

    fn count(&self) {
        let route = if self.request.is_stale_read() { Route::Local } else { Route::AsLeader };
        self.dispatch.metrics.count(&route);
    }
}

fn version(state: &CurrentState) -> StateVersion {
    StateVersion { lineage: state.lineage(), index: state.applied() }
}
