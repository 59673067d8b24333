//! Queries the catalog for the DNS interface.
//!
//! Every question becomes a lookup, at any server if the settings allow stale data. If that server
//! has not heard from its leader for longer than allowed, the leader is asked. If no server
//! responds, the agent's cache is used, or before that if the settings say so.
//!
//! Questions about other datacenters have their own limit, so an unresponsive one does not block
//! questions about the local datacenter.

use std::{sync::Arc, time::Duration};

use api::{
    catalog::CatalogLookup,
    rpc::{Consistency, RpcError},
};
use certs::progress::without_extension;
use tokio::{sync::Semaphore, time::Instant};
use topology::Datacenter;

use super::{decode_cache::DecodeCache, records::LookupRecords, settings::DnsSettings};
use crate::{
    agent::{Agent, lookup::LookupRequest},
    cache::CacheKey,
};

/// Timeout for an answer. Most resolvers give up or try another server after 5 s and should get
/// SERVFAIL before that.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Most simultaneous questions about other datacenters.
const REMOTE_QUESTIONS_MAX: usize = 4096;

pub(super) struct RecordSource {
    agent: Arc<Agent>,
    remote: Semaphore,
    decoded: DecodeCache,
}

impl RecordSource {
    pub(super) fn new(agent: Arc<Agent>) -> Self {
        Self {
            agent,
            remote: Semaphore::new(REMOTE_QUESTIONS_MAX),
            decoded: DecodeCache::default(),
        }
    }

    /// Looks up records in a datacenter, or in the local one, that are no older than allowed.
    pub(super) async fn lookup(
        &self,
        dc: Option<&Datacenter>,
        lookup: CatalogLookup,
        settings: &DnsSettings,
    ) -> Result<Arc<LookupRecords>, RpcError> {
        let key = CacheKey {
            dc: dc.filter(|dc| **dc != self.agent.config.me.dc).cloned(),
            token: self.agent.config.tokens.current().for_dns().clone(),
            lookup: lookup.clone().into(),
        };
        let _permit = match &key.dc {
            None => None,
            Some(dc) => Some(self.remote.try_acquire().map_err(|_| {
                api::limits::exceeded("dns_remote");
                RpcError::Busy(format!(
                    "too many DNS questions wait for {dc} and other datacenters"
                ))
            })?),
        };
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let query = |consistency| {
            let request = LookupRequest {
                key: key.clone(),
                consistency,
                max_stale: None,
                blocking: None,
                cached: settings.cache_control(),
                trace_id: self.agent.new_trace_id(),
                deadline,
            };
            // Boxed, because it has some KiB.
            let found = Box::pin(without_extension(self.agent.look_up(request)));
            async { Ok::<_, RpcError>(found.await?.answer) }
        };
        let consistency =
            if settings.allow_stale { Consistency::Stale } else { Consistency::Default };
        let mut answer = query(consistency).await?;
        if settings.allow_stale && answer.meta.last_contact > settings.max_stale {
            answer = query(Consistency::Default).await?;
        }
        self.decoded.read(dc, &lookup, answer)
    }
}
