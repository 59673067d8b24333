//! Requests from and to other datacenters, and the envelopes that carry them.

use std::{sync::Arc, time::Duration};

use api::{
    acl::{Authorizer, Resource},
    catalog::{CatalogLookup, LookupSubject},
    rpc::{
        Answer, AnswerMeta, Operation, RpcError, RpcRequest,
        span::SpanContext,
        wire::{decode_request_until, sender_span},
    },
};
use lan_agent::servers::fallback::FallbackServers;
use tokio::time::{Instant, timeout_at};
use topology::Datacenter;
use tracing::debug;

use super::{Dispatcher, route::Origin};
use crate::{
    context::{access::PermittedAnswer, forward::deadline_error},
    failover::LookupCaller,
    federation::mirror::policy::{MIRROR_FALLBACK_TIMEOUT, MirrorUse, may_use_mirror},
};

impl Dispatcher {
    /// Forwards a request to another datacenter and falls back to its mirror if there is no timely
    /// answer.
    pub(super) async fn forward_or_mirror(
        &self,
        request: &RpcRequest,
        dc: Datacenter,
    ) -> Result<Answer, RpcError> {
        let now = Instant::now();
        let fallback_deadline = now
            + (request.deadline.saturating_duration_since(now) / 2).min(MIRROR_FALLBACK_TIMEOUT);
        let deadline =
            if request.blocking.is_some() { request.deadline } else { fallback_deadline };
        let limited = RpcRequest { deadline, ..request.clone() };

        // The timeout also cancels a transfer that is still making progress, because the mirror can answer sooner.
        let answered = timeout_at(deadline, self.context.forward(&limited, dc.clone())).await;
        let error = match answered.unwrap_or_else(|_| Err(deadline_error(request))) {
            Err(error) if may_use_mirror(&error) => error,
            answered => return answered,
        };

        debug!(%dc, %error, "no response from the datacenter, answering from its mirror");
        match self.mirror_use(request, &dc) {
            MirrorUse::Never => Err(error),
            MirrorUse::Preferred | MirrorUse::Fallback => {
                self.answer_from_mirror(request, dc).await
            }
        }
    }

    /// Answers stale reads of client agents from another datacenter that can't reach their own
    /// servers. `caller` is their datacenter.
    pub async fn answer_fallback_client(
        &self,
        caller: &Datacenter,
        payload: &[u8],
        deadline: Instant,
    ) -> Result<Answer, RpcError> {
        let request = decode_request_until(payload, deadline)?;
        let home = &self.context.home;
        if self.context.acl.authorizer(&request.token, home).is_none() {
            // The token may be a local token of the client's datacenter. This error makes the client answer
            // from its cache. If the request ran as anonymous instead, the client could get an empty list.
            let reason = format!("the token is unknown in the fallback datacenter {home}");
            return Err(RpcError::Disconnected(reason));
        }
        if !FallbackServers::can_answer(&request) {
            let reason = "only stale reads are allowed from other datacenters";
            return Err(RpcError::Bad(reason.to_owned()));
        }

        if let Operation::Lookup(lookup) = &request.operation
            && request.dc.as_ref() == Some(caller)
            && caller != home
            && self.lookups.applies_to(lookup)
            && match &lookup.subject {
                LookupSubject::Health { service, .. } => {
                    self.context.authorize(&request, caller)?.may_read(Resource::Service, service)
                }
                _ => lookup.selection.catalog_failover,
            }
        {
            return Box::pin(self.fail_over_for(caller, &request, lookup)).await;
        }

        SpanContext::scope(sender_span(payload), self.call(request, Origin::Federation)).await
    }

    /// Answers a lookup as the servers of the caller's datacenter would, from its mirror.
    async fn fail_over_for(
        &self,
        caller: &Datacenter,
        request: &RpcRequest,
        lookup: &CatalogLookup,
    ) -> Result<Answer, RpcError> {
        self.limiter.admit(request, Instant::now())?;
        let mirror = self.mirrors().get(caller);
        let Some(mirror) = mirror.filter(|_| self.mirror_use(request, caller) != MirrorUse::Never)
        else {
            let reason = format!("the fallback datacenter has no recent mirror of {caller}");
            return Err(RpcError::Disconnected(reason));
        };

        let failover = &self.lookups;
        let age = || mirror.age().unwrap_or(Duration::MAX);
        let read = async |authorizer: &Arc<Authorizer>, blocking| {
            let access = self.context.request_access(request, authorizer);
            let caller =
                LookupCaller { remote: Some(caller), agent: request.agent, access: &access };
            failover.answer(lookup, caller, blocking, age).await
        };

        let home = &self.context.home;
        let authorizer = self.context.authorize(request, &self.context.home)?;
        let waiting = read(&authorizer, self.context.timeouts.waits.apply(request));
        let answer = match self.context.while_permitted(request, home, &authorizer, waiting).await?
        {
            PermittedAnswer::Current(answer) => answer,
            PermittedAnswer::Outdated(current) => read(&current, None).await?,
        };

        Ok(Answer {
            meta: AnswerMeta { mirrored: true, ..mirror.mark_stale(answer.meta) },
            ..answer
        })
    }

    /// Answers a request that arrived over the WAN.
    pub async fn answer_remote(
        &self,
        payload: &[u8],
        deadline: Instant,
        origin: Origin,
    ) -> Result<Answer, RpcError> {
        let request = decode_request_until(payload, deadline)?;
        SpanContext::scope(sender_span(payload), self.call(request, origin)).await
    }
}
