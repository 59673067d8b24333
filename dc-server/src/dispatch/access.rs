//! Authorization: the only place that checks whether a token permits a request.
//!
//! The datacenter that answers a request checks it, on the server that answers: from its state, as
//! the leader, or from the mirror of another datacenter. Servers that only forward a request do not.
//! Answers are filtered while they are encoded ([`crate::query`]), and requests whose permission
//! depends on stored records are checked against these ([`super::record_access`]).

use std::{borrow::Cow, sync::Arc, time::Duration};

use api::{
    acl::{Authorizer, Secret},
    rpc::{Answer, Operation, Requirement, RpcError, RpcRequest},
};
use state::primary::ReplicatedRecords;
use tokio::time::sleep;
use topology::Datacenter;

use super::{Dispatcher, record_access, route::Origin};
use crate::acl::engine::RequestAccess;

pub(super) enum PermittedAnswer {
    Current(Answer),
    /// What the token permits now.
    Outdated(Arc<Authorizer>),
}

/// Minimum time between two checks of a waiting query's token.
const TTL_MIN: Duration = Duration::from_secs(1);

impl Dispatcher {
    /// Returns what a token permits in this datacenter. Fails if it does not exist.
    pub fn authorizer(&self, secret: &Secret) -> Result<Arc<Authorizer>, RpcError> {
        self.authorizer_in(secret, &self.context.datacenters.home)
    }

    fn authorizer_in(&self, secret: &Secret, dc: &Datacenter) -> Result<Arc<Authorizer>, RpcError> {
        self.context.acl.engine.authorizer(secret, dc).ok_or_else(|| {
            match self.context.raft.ever_contacted() {
                true => {
                    let replicated = self.require_replicated(ReplicatedRecords::Acl);
                    replicated.err().unwrap_or_else(RpcError::token_not_found)
                }
                // A server that has just started may not have all records yet.
                false => RpcError::NoLeader,
            }
        })
    }

    /// Fails in a secondary datacenter that has never had these records of the primary.
    pub(super) fn require_replicated(&self, table: ReplicatedRecords) -> Result<(), RpcError> {
        if self.context.raft.view().load().has_replicated(table) {
            return Ok(());
        }
        let (home, dc) = (self.home(), self.context.datacenters.primary.current().dc);
        let records = match table {
            ReplicatedRecords::ConfigEntries => "intentions",
            ReplicatedRecords::Acl => "tokens",
        };
        let reason =
            format!("{home} has not received the {records} of the primary datacenter {dc} yet");
        if dc == *home { Ok(()) } else { Err(RpcError::NoServer { dc, reason }) }
    }

    /// Answers a request of a client agent. Only servers may read and write replicated data.
    pub async fn call_for_client(&self, request: RpcRequest) -> Result<Answer, RpcError> {
        if request.operation.requirement() == Requirement::Server {
            let reason = "Permission denied: only servers may send this request";
            return Err(RpcError::Denied(reason.to_owned()));
        }
        self.call(request, Origin::Agent).await
    }

    /// Checks whether a request is permitted in a datacenter: this one, or one that is mirrored here.
    /// Returns what its token permits there.
    pub(super) fn authorize(
        &self,
        request: &RpcRequest,
        dc: &Datacenter,
    ) -> Result<Arc<Authorizer>, RpcError> {
        let engine = &self.context.acl.engine;
        let requirement = request.operation.requirement();
        if let Requirement::Public | Requirement::Server = requirement {
            return Ok(engine.unrestricted().clone());
        }
        // A server that has just started may not have all records yet.
        if engine.settings().enabled && !self.context.raft.ever_contacted() {
            return Err(RpcError::NoLeader);
        }
        let authorizer = self.authorizer_in(&request.token, dc)?;
        if let Requirement::Permission(permission) = requirement {
            authorizer.require(&permission)?;
        }
        if let Operation::KvList { prefix } | Operation::KvKeys { prefix, .. } = &request.operation
        {
            record_access::check_key_list(&authorizer, engine.settings(), prefix)?;
        }
        Ok(authorizer)
    }

    /// Waits for the answer to a read, which may take minutes. If its token permits less or more in
    /// the meantime, the wait ends. The answer must then be read again.
    pub(super) async fn while_permitted(
        &self,
        request: &RpcRequest,
        dc: &Datacenter,
        authorizer: &Arc<Authorizer>,
        read: impl Future<Output = Result<Answer, RpcError>>,
    ) -> Result<PermittedAnswer, RpcError> {
        if request.blocking.is_none() || authorizer.is_unrestricted() {
            return read.await.map(PermittedAnswer::Current);
        }
        let changed = async {
            loop {
                sleep(self.context.acl.engine.settings().token_ttl.max(TTL_MIN)).await;
                match self.authorize(request, dc) {
                    Ok(current) if current.sees_the_same(authorizer) => {}
                    changed => return changed,
                }
            }
        };
        tokio::select! {
            biased;
            answer = read => {
                let (answer, current) = (answer?, self.authorize(request, dc)?);
                Ok(match current.sees_the_same(authorizer) {
                    true => PermittedAnswer::Current(answer),
                    false => PermittedAnswer::Outdated(current),
                })
            }
            changed = changed => changed.map(PermittedAnswer::Outdated),
        }
    }

    /// Adds what the token permits in other datacenters.
    pub(super) fn request_access(
        &self,
        request: &RpcRequest,
        here: &Arc<Authorizer>,
    ) -> RequestAccess {
        let engine = self.context.acl.engine.clone();
        RequestAccess::new(request.token.clone(), here.clone(), engine)
    }

    /// Returns a request as other datacenters may see it: a local token, which they do not know, is
    /// replaced by the anonymous one.
    pub(super) fn without_local_token<'a>(&self, request: &'a RpcRequest) -> Cow<'a, RpcRequest> {
        let (engine, home) = (&self.context.acl.engine, &self.context.datacenters.home);
        let authorizer = engine.authorizer(&request.token, home);
        match authorizer.is_some_and(|authorizer| authorizer.token().is_local) {
            true => Cow::Owned(RpcRequest { token: Secret::default(), ..request.clone() }),
            false => Cow::Borrowed(request),
        }
    }
}
