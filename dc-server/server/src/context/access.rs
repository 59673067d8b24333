//! Authorization: the only place that checks whether a token permits a request.
//!
//! The datacenter that answers a request checks it, on the server that answers: from its state, as
//! the leader, or from the mirror of another datacenter. Servers that only forward a request do not.
//! Answers are filtered while they are encoded ([`crate::query`]), and requests whose permission
//! depends on stored records are checked against these (`dispatch::record_access`).

pub mod engine;

use std::{borrow::Cow, sync::Arc, time::Duration};

use api::{
    acl::{ANONYMOUS_HINT, Access, AclSettings, Authorizer, Permission, Resource, Secret},
    error_text::{REBUILT_WITHOUT_TOKENS, UNKNOWN_TOKEN, UNREPLICATED_TOKENS},
    rpc::{
        Answer, AnswerOutcome, Operation, RecordRead, Requirement, RpcError, RpcRequest,
        rebuild::KnownCluster,
    },
};
use state::primary::ReplicatedRecords;
use tokio::time::sleep;
use topology::Datacenter;

use self::engine::RequestAccess;
use super::Context;

/// Replaces a name or a text that a token may not read.
pub(crate) const HIDDEN: &str = "(hidden)";

pub(crate) enum PermittedAnswer {
    Current(Answer),
    /// What the token permits now.
    Outdated(Arc<Authorizer>),
}

/// Minimum time between two checks of a waiting query's token.
const TTL_MIN: Duration = Duration::from_secs(1);

impl Context {
    /// Returns what a token permits in this datacenter. Fails if it does not exist.
    pub fn authorizer(&self, secret: &Secret) -> Result<Arc<Authorizer>, RpcError> {
        self.authorizer_in(secret, &self.home, None)
    }

    /// `known` is the cluster that the sender of the request knows.
    pub(crate) fn authorizer_in(
        &self,
        secret: &Secret,
        dc: &Datacenter,
        known: Option<KnownCluster>,
    ) -> Result<Arc<Authorizer>, RpcError> {
        let found = self.acl.authorizer(secret, dc);
        // The anonymous token always exists, and a local token from a snapshot may lack its policies.
        let is_global = |it: &Arc<Authorizer>| !it.token().is_anonymous() && !it.token().is_local;
        let home = || self.home.clone();
        if self.acl.settings().enabled
            && !found.as_ref().is_some_and(is_global)
            && self.awaits_global_records(known)
        {
            let reason = format!("{} {REBUILT_WITHOUT_TOKENS}", self.home);
            return Err(RpcError::NoServer { dc: home(), reason });
        }

        found.ok_or_else(|| {
            if let Some(lost) = self.lost_records(known) {
                RpcError::Rebuilt { dc: home(), lost }
            } else if self.is_unaccepted() {
                RpcError::Denied(format!("{UNKNOWN_TOKEN}: {}", self.explain_unaccepted()))
            } else if self.raft.ever_contacted() {
                let replicated = self.require_replicated(ReplicatedRecords::Acl);
                replicated.err().unwrap_or_else(RpcError::token_not_found)
            } else {
                // A server that has just started may not have all records yet.
                RpcError::NoLeader
            }
        })
    }

    /// Returns whether the tokens of this datacenter are only valid here ([`crate::replication::joining`]).
    pub(crate) fn is_unaccepted(&self) -> bool {
        self.raft.view().load().primary().is_unaccepted()
    }

    pub(crate) fn explain_unaccepted(&self) -> String {
        let home = &self.home;
        format!(
            "{home} has joined with tokens or configuration entries of its own, and shares no ACLs with the federation \
             until an operator of {} runs: causeway operator accept -datacenter={home} joined-records",
            self.primary.current().dc
        )
    }

    /// Fails for a change that this datacenter permits itself, although it affects all datacenters.
    pub(crate) fn require_accepted(&self) -> Result<(), RpcError> {
        if self.is_unaccepted() {
            return Err(RpcError::Denied(format!(
                "Permission denied: {}",
                self.explain_unaccepted()
            )));
        }
        Ok(())
    }

    /// Fails in a secondary datacenter that has never had these records of the primary.
    pub(crate) fn require_replicated(&self, table: ReplicatedRecords) -> Result<(), RpcError> {
        if self.raft.view().load().has_replicated(table) {
            return Ok(());
        }
        let home = &self.home;
        let dc = self.primary.current().dc;
        let lack = match table {
            ReplicatedRecords::ConfigEntries => {
                "has not received the intentions of the primary datacenter"
            }
            ReplicatedRecords::Acl => UNREPLICATED_TOKENS,
        };
        let reason = format!("{home} {lack} {dc} yet");
        if dc == *home { Ok(()) } else { Err(RpcError::NoServer { dc, reason }) }
    }

    /// Checks whether a request is permitted in a datacenter: this one, or one that is mirrored here.
    /// Returns what its token permits there.
    pub(crate) fn authorize(
        &self,
        request: &RpcRequest,
        dc: &Datacenter,
    ) -> Result<Arc<Authorizer>, RpcError> {
        let engine = &self.acl;
        let requirement = request.operation.requirement();
        if let Requirement::Public | Requirement::Server = requirement {
            return Ok(engine.unrestricted().clone());
        }
        // A server that has just started may not have all records yet.
        if engine.settings().enabled && !self.raft.ever_contacted() {
            return Err(RpcError::NoLeader);
        }
        let authorizer = self.authorizer_in(&request.token, dc, request.known_cluster);
        let authorizer =
            authorizer.map_err(|error| explain_lost_token(&request.operation, error))?;
        if let Requirement::Permission(permission) = requirement {
            authorizer.require(&permission)?;
        }
        if let Operation::FederationPromote { .. }
        | Operation::FederationRemove { .. }
        | Operation::Drain(_) = &request.operation
        {
            self.require_accepted()?;
        }
        if let Operation::Read(RecordRead::KvList { prefix })
        | Operation::Read(RecordRead::KvKeys { prefix, .. }) = &request.operation
        {
            check_key_list(&authorizer, engine.settings(), prefix)?;
        }
        Ok(authorizer)
    }

    /// Waits for the answer to a read, which may take minutes. If its token permits less or more in
    /// the meantime, the wait ends. The answer must then be read again.
    pub(crate) async fn while_permitted(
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
                sleep(self.acl.settings().token_ttl.max(TTL_MIN)).await;
                match self.authorize(request, dc) {
                    Ok(current) if current.sees_the_same(authorizer) => {}
                    changed => return changed,
                }
            }
        };
        tokio::select! {
            biased;
            answer = read => {
                let answer = answer?;
                let current = self.authorize(request, dc)?;
                Ok(if current.sees_the_same(authorizer) {
                    PermittedAnswer::Current(answer)
                } else {
                    PermittedAnswer::Outdated(current)
                })
            }
            changed = changed => changed.map(PermittedAnswer::Outdated),
        }
    }

    /// Adds what the token permits in other datacenters.
    pub(crate) fn request_access(
        &self,
        request: &RpcRequest,
        here: &Arc<Authorizer>,
    ) -> RequestAccess {
        let engine = self.acl.clone();
        RequestAccess::new(request.token.clone(), here.clone(), engine)
    }

    /// Returns a request as other datacenters may see it: a local token, which they do not know, is
    /// replaced by the anonymous one.
    pub(crate) fn without_local_token<'a>(&self, request: &'a RpcRequest) -> Cow<'a, RpcRequest> {
        if self.has_local_token(request) {
            Cow::Owned(RpcRequest { token: Secret::default(), ..request.clone() })
        } else {
            Cow::Borrowed(request)
        }
    }

    /// Corrects the denial of a request whose local token counted as the anonymous one. The datacenter
    /// that has denied it cannot know that.
    pub(crate) fn explain_local_token(
        &self,
        request: &RpcRequest,
        answer: &mut Result<Answer, RpcError>,
    ) {
        let explained = |text: &str| {
            let hint = format!(
                "The token of the request is local to {}, so it counts as anonymous in other \
                 datacenters: use a global token",
                self.home
            );
            text.replace(ANONYMOUS_HINT, &hint)
        };
        match answer {
            Err(RpcError::Denied(text)) if self.has_local_token(request) => *text = explained(text),
            // A transaction lists the denials of its operations.
            Ok(Answer { outcome: AnswerOutcome::Conflict, body, .. })
                if self.has_local_token(request) =>
            {
                *body = explained(&String::from_utf8_lossy(body)).into();
            }
            Ok(_) | Err(_) => {}
        }
    }

    fn has_local_token(&self, request: &RpcRequest) -> bool {
        let authorizer = self.acl.authorizer(&request.token, &self.home);
        authorizer.is_some_and(|authorizer| authorizer.token().is_local)
    }
}

/// Checks the permission to read all keys below a prefix. Whether it needs a rule of its own depends on
/// `acl.enable_key_list_policy`; the result contains only readable keys in any case.
pub(crate) fn check_key_list(
    authorizer: &Authorizer,
    settings: &AclSettings,
    prefix: &str,
) -> Result<(), RpcError> {
    if settings.enable_key_list_policy {
        authorizer.require(&Permission::exact(Resource::Key, Access::List, prefix))
    } else {
        Ok(())
    }
}

pub(crate) fn sees_all_services(authorizer: &Authorizer) -> bool {
    authorizer.allows_all(Resource::Service, Access::Read)
}

/// The usual error of a rebuilt datacenter would advise the very command that has failed.
fn explain_lost_token(operation: &Operation, error: RpcError) -> RpcError {
    match (operation, error) {
        (
            Operation::Snapshot(_) | Operation::AcceptWarning { .. },
            RpcError::Rebuilt { dc, .. },
        ) => RpcError::Denied(format!(
            "{UNKNOWN_TOKEN}: {dc} was rebuilt, and does not know this token. Use a global token of the federation. \
                 In a single datacenter, create a token with 'causeway acl bootstrap'"
        )),
        (_, error) => error,
    }
}
