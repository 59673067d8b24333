//! The service mesh at an agent: the roots and intentions that proxies follow, and their leaf
//! certificates.
//!
//! Roots and intentions are in the agent's cache, so that it answers while no server does.
//! [`leaves`] requests and renews the certificates.

pub mod envoy_support;
pub mod leaf_table;
mod leaves;

use std::{sync::Arc, time::Duration};

use api::{
    acl::Secret,
    rpc::{
        Answer, AnswerOutcome, Blocking, Consistency, Operation, RpcError,
        mesh::{CaChange, MeshRead},
    },
};
use tokio::time::Instant;

use super::lookup::LookupRequest;
use crate::{
    agent::Agent,
    cache::{CacheKey, CachedRead, rules::CacheControl},
};

/// How long to wait for the intermediate of this datacenter, after the authority was created.
const CREATION_WAIT: Duration = Duration::from_secs(5);

impl Agent {
    /// Answers from the cache, which is kept up to date from now on.
    pub(crate) async fn read_mesh_cached(
        self: &Arc<Self>,
        read: impl Into<CachedRead>,
        token: Secret,
        blocking: Option<Blocking>,
    ) -> Result<Answer, RpcError> {
        let request = LookupRequest {
            key: CacheKey { dc: None, token, lookup: read.into() },
            consistency: Consistency::Stale,
            max_stale: None,
            blocking,
            cached: Some(CacheControl::default()),
            is_probe: false,
            trace_id: self.new_trace_id(),
            deadline: Instant::now() + self.timeout(blocking),
        };
        Ok(self.look_up(request).await?.answer)
    }

    /// Returns the roots, after waiting for a change if `blocking` is set.
    pub async fn watch_roots(
        self: &Arc<Self>,
        blocking: Option<Blocking>,
    ) -> Result<Answer, RpcError> {
        let answer = self.mesh_roots().await?;
        match blocking {
            Some(_) => self.read_mesh_cached(MeshRead::Roots, Secret::default(), blocking).await,
            None => Ok(answer),
        }
    }

    /// Returns the roots. The first request for them creates the authority.
    pub(crate) async fn mesh_roots(self: &Arc<Self>) -> Result<Answer, RpcError> {
        let read = |blocking| self.read_mesh_cached(MeshRead::Roots, Secret::default(), blocking);
        let mut answer = read(None).await?;
        if answer.outcome == AnswerOutcome::Absent {
            self.call_with_token(Operation::CaChange(CaChange::Create), Secret::default()).await?;
            answer = read(Some(Blocking { index: answer.meta.index, wait: CREATION_WAIT })).await?;
        }
        if answer.outcome == AnswerOutcome::Absent {
            return Err(RpcError::Failed(format!(
                "{} has no intermediate of the mesh CA yet: retry, or see the log of its leader",
                self.config.me.dc
            )));
        }
        Ok(answer)
    }
}
