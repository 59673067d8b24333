//! Tells whether a read would get the same answer again.
//!
//! It would if this server may still answer it, the token is still valid, and nothing was written
//! since. Tokens and policies are part of the replicated state, so its version covers them. A read that
//! a mirror answers also needs the same state of that mirror.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use api::rpc::{Consistency, Operation, RecordRead, RpcRequest, SendFuture};
use lan_agent::servers::rpc_client::ReadReceipt;
use raft::ReadConsistency;
use state::view::CurrentState;
use topology::{Datacenter, drain::DatacenterDrain};

use super::{Dispatcher, route::Route};
use crate::{context::Context, federation::mirror::policy::MirrorUse, query::StateVersion};

pub(super) struct Receipt {
    dispatch: Arc<Dispatcher>,
    request: RpcRequest,
    version: StateVersion,
    /// The remote datacenter of the request, and the state of its mirror. The reference is weak, so
    /// that a receipt does not keep an outdated catalog in memory.
    mirrored: Option<(Datacenter, Weak<CurrentState>)>,
}

impl Dispatcher {
    /// Returns `None` unless the answer only depends on the replicated state of this server, and on
    /// one of its mirrors.
    pub(super) fn receipt(self: &Arc<Self>, request: RpcRequest) -> Option<Receipt> {
        let RpcRequest { max_stale: None, blocking: None, .. } = request else { return None };
        let Context { home, raft, .. } = &*self.context;

        // Before all checks, so that a later change voids them.
        let state = raft.view().load();
        let mirrored = match &request.dc {
            Some(dc) => Some((dc.clone(), Arc::downgrade(&self.mirrors().get(dc)?.view().load()))),
            None => None,
        };

        let authorizer =
            self.context.authorize(&request, request.dc.as_ref().unwrap_or(home)).ok()?;
        let is_plain = match &request.operation {
            Operation::Read(RecordRead::KvGet { .. })
            | Operation::Read(RecordRead::KvList { .. })
            | Operation::Read(RecordRead::KvKeys { .. }) => true,
            // Lookups that name a remote datacenter never fail over.
            Operation::Lookup(_) if mirrored.is_some() => true,
            // A drain counts each lookup.
            Operation::Lookup(lookup) => {
                !self.lookups.may_fail_over(&request, lookup, &authorizer)
                    && !state.drains().all().any(DatacenterDrain::is_active)
            }
            _ => false,
        };

        let receipt =
            Receipt { dispatch: self.clone(), request, version: version(&state), mirrored };
        (is_plain && receipt.check().is_some()).then_some(receipt)
    }
}

impl Receipt {
    /// Returns the age of the local state; `None` if this server may not answer from it.
    fn local_age(&self) -> Option<Duration> {
        let raft = &self.dispatch.context.raft;
        if self.request.is_stale_read() {
            (raft.leader().is_some() && raft.ever_contacted()).then(|| raft.last_contact())
        } else {
            raft.holds_lease().then_some(Duration::ZERO)
        }
    }

    /// Returns the age of the mirror; `None` if it has changed, or if the answer would no longer come
    /// from it or name a leader.
    fn mirror_age(&self, dc: &Datacenter, state: &Weak<CurrentState>) -> Option<Duration> {
        let mirror = self.dispatch.mirrors().get(dc)?;
        let age = mirror.age_of(&self.request.operation)?;
        let is_same = Arc::as_ptr(&mirror.view().load()) == state.as_ptr()
            && mirror.knows_leader(age)
            && self.dispatch.mirror_use(&self.request, dc) == MirrorUse::Preferred;
        is_same.then_some(age)
    }
}

impl ReadReceipt for Receipt {
    fn check(&self) -> Option<Duration> {
        let Dispatcher { context, limiter, .. } = &*self.dispatch;
        let Context { home, raft, .. } = &**context;
        let (dc, age) = match &self.mirrored {
            Some((dc, state)) => (dc, self.mirror_age(dc, state)),
            None => (home, self.local_age()),
        };
        // Tokens expire without a write.
        let is_permitted = || context.acl.authorizer(&self.request.token, dc).is_some();
        let is_current = || version(&raft.view().load()) == self.version;
        age.filter(|_| !limiter.limits_reads() && is_permitted() && is_current())
    }

    fn confirmation(&self) -> Option<SendFuture<bool>> {
        if self.request.consistency != Consistency::Consistent {
            return None;
        }
        let context = self.dispatch.context.clone();
        let limit = self.dispatch.context.raft.timing();
        Some(Box::pin(async move {
            let confirmed = context.raft.confirm_leadership(ReadConsistency::Index);
            // The dispatcher deals with a leader that has lost its quorum.
            matches!(tokio::time::timeout(limit.heartbeat, confirmed).await, Ok(Ok(())))
        }))
    }

    fn count(&self) {
        let route = match &self.mirrored {
            Some((dc, _)) => {
                let usage = self.dispatch.lookups.usage();
                usage.record_repetition(dc, &self.request.operation);
                Route::Mirror(dc.clone())
            }
            None if self.request.is_stale_read() => Route::Local,
            None => Route::AsLeader,
        };
        self.dispatch.metrics.count(&route);
    }
}

fn version(state: &CurrentState) -> StateVersion {
    StateVersion { lineage: state.lineage(), index: state.applied() }
}
