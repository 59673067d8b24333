//! Answers a lookup for several datacenters, which are queried in parallel.
//!
//! ```text
//! contacted server --+--> its own datacenter
//!                    +--> each other one, within GATHER_TIMEOUT ──▶ its mirror, if no answer
//! ```
//!
//! If a datacenter fails, its part of the answer contains the error. A blocking query returns when
//! the index of any part differs from the one the client has seen, or when the health of a
//! datacenter changes.

pub(crate) mod merge;

use std::{collections::BTreeMap, pin::pin, sync::Arc};

use api::{
    acl::Authorizer,
    rpc::{
        Answer, AnswerMeta, AnswerOutcome, Blocking, Consistency, Operation, RpcError, RpcRequest,
        UnionLookup, UnionPart, union::index_sum,
    },
};
use bytes::Bytes;
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::{Duration, Instant, sleep, sleep_until, timeout_at};
use topology::Datacenter;
use wan_federation::{DatacenterHealth, Federation};

use super::{Dispatcher, route::Origin};
use crate::{
    context::forward::GATHER_TIMEOUT,
    federation::mirror::policy::{MirrorUse, may_use_mirror},
    query::{self, QueryEngine},
};

/// Delay before a failed blocking query to a datacenter is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The parts of the answer in order, each with the datacenter's response.
struct UnionParts(Vec<(UnionPart, Option<Answer>)>);

impl Dispatcher {
    pub(super) async fn answer_union(
        &self,
        request: &RpcRequest,
        union: &UnionLookup,
    ) -> Result<Answer, RpcError> {
        query::check_lookup(&union.lookup)?;
        if !UnionLookup::can_merge(&union.lookup.subject) {
            return Err(RpcError::Bad("only lists can be merged from several datacenters".into()));
        }

        let mut changes = self.context.federation.as_ref().map(Federation::changes);
        let parts = self.ask_parts(request, union).await;
        let queries = &self.context.queries;
        let client = self.client(request);
        let Some((index, until)) = self.context.wait_deadline(request) else {
            return parts.merge(queries, &client, union, request).await;
        };

        let has_changed = if union.seen.is_empty() {
            index_sum(&parts.all()) != index
        } else {
            parts.indexes() != union.seen
        };
        if has_changed {
            return parts.merge(queries, &client, union, request).await;
        }

        let health = parts.health_by_datacenter();
        let mut changed = pin!(self.wait_for_change(request, union, &parts, until));
        loop {
            let health_changed = async {
                match &mut changes {
                    Some(changes) => drop(changes.changed().await),
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = &mut changed => break,
                () = health_changed => {
                    let current = self.health_by_datacenter();
                    if health.iter().any(|(dc, before)| current.get(dc).is_some_and(|now| now != before))
                        || (union.datacenters.is_empty() && current.len() != health.len())
                    {
                        break;
                    }
                }
                () = sleep_until(until) => break,
            }
        }

        self.ask_parts(request, union).await.merge(queries, &client, union, request).await
    }

    /// Queries all datacenters, or those that the request names.
    async fn ask_parts(&self, request: &RpcRequest, union: &UnionLookup) -> UnionParts {
        let health = self.health_by_datacenter();
        let datacenters = if union.datacenters.is_empty() {
            self.datacenters_by_distance()
        } else {
            union.datacenters.clone()
        };

        let client = self.client(request);
        let ask = async |dc: &Datacenter| {
            let status = health.get(dc).map_or_else(|| "unknown".to_owned(), Clone::clone);
            let response = self.ask_part(request, union, dc).await;
            let response = match response {
                Ok(answer) => {
                    self.count_records(&client, union, &answer).await.map(|rows| (answer, rows))
                }
                Err(error) => Err(error),
            };

            let part = UnionPart {
                dc: dc.clone(),
                index: response.as_ref().map_or(0, |(answer, _)| answer.meta.index),
                age: response
                    .as_ref()
                    .map_or(Duration::ZERO, |(answer, _)| answer.meta.last_contact),
                rows: response.as_ref().map_or(0, |(_, rows)| *rows),
                mirrored: response.as_ref().is_ok_and(|(answer, _)| answer.meta.mirrored),
                error: response.as_ref().err().map(ToString::to_string),
                status,
            };
            (part, response.ok().map(|(answer, _)| answer))
        };

        UnionParts(join_all(datacenters.iter().map(ask)).await)
    }

    /// Returns the client for which the query engine schedules the work on long answers. It grants
    /// no access: each datacenter checks the token itself.
    fn client(&self, request: &RpcRequest) -> Arc<Authorizer> {
        let unrestricted = self.context.acl.unrestricted();
        self.context.authorizer(&request.token).unwrap_or_else(|_| unrestricted.clone())
    }

    async fn count_records(
        &self,
        client: &Authorizer,
        union: &UnionLookup,
        answer: &Answer,
    ) -> Result<usize, RpcError> {
        let lookup = union.lookup.clone();
        let body = answer.body.clone();
        let count = move || Ok(merge::count_records(&lookup, &body));
        self.context.queries.run(client, answer.body.len(), count).await
    }

    /// Queries one datacenter, or its mirror if it does not respond.
    async fn ask_part(
        &self,
        request: &RpcRequest,
        union: &UnionLookup,
        dc: &Datacenter,
    ) -> Result<Answer, RpcError> {
        let deadline = request.deadline.min(Instant::now() + GATHER_TIMEOUT);
        let request = self.part_request(request, union, dc, None, deadline);
        let late = || RpcError::Deadline("no answer in time".to_owned());
        let answered = timeout_at(deadline, self.answer(&request, Origin::Agent)).await;
        let answered = answered.unwrap_or_else(|_| Err(late()));
        let Err(error) = answered else { return answered };
        let stale = RpcRequest {
            consistency: Consistency::Stale,
            deadline: deadline + GATHER_TIMEOUT,
            ..request
        };
        let has_fallback = request.consistency == Consistency::Default
            && may_use_mirror(&error)
            && *dc != self.context.home
            && self.mirror_use(&stale, dc) != MirrorUse::Never;
        if has_fallback { self.answer_from_mirror(&stale, dc.clone()).await } else { Err(error) }
    }

    fn part_request(
        &self,
        request: &RpcRequest,
        union: &UnionLookup,
        dc: &Datacenter,
        blocking: Option<Blocking>,
        deadline: Instant,
    ) -> RpcRequest {
        let mut lookup = union.lookup.clone();
        lookup.selection.wan &= *dc != self.context.home;
        // Always name the datacenter, even the local one, because a lookup that names a datacenter does not fail over.
        let dc = Some(dc.clone());
        let operation = Operation::Lookup(lookup);
        RpcRequest { dc, blocking, deadline, operation, ..request.clone() }
    }

    async fn wait_for_change(
        &self,
        request: &RpcRequest,
        union: &UnionLookup,
        parts: &UnionParts,
        until: Instant,
    ) {
        let wait = until.saturating_duration_since(Instant::now());
        let wait_for_part = async |part: &UnionPart| {
            let blocking = Some(Blocking { index: part.index, wait });
            loop {
                let request =
                    self.part_request(request, union, &part.dc, blocking, until + GATHER_TIMEOUT);
                match self.answer(&request, Origin::Agent).await {
                    Ok(answer) if answer.meta.index != part.index => return,
                    // The wait time is over.
                    Ok(_) if Instant::now() >= until => return,
                    Ok(_) | Err(_) => sleep(RETRY_INTERVAL).await,
                }
            }
        };

        let available = parts.0.iter().map(|(part, _)| part).filter(|part| part.index > 0);
        let mut changes: FuturesUnordered<_> = available.map(wait_for_part).collect();
        if changes.next().await.is_none() {
            sleep_until(until).await;
        }
    }

    /// Returns the datacenters, without those that left: the local one first, then by distance.
    fn datacenters_by_distance(&self) -> Vec<Datacenter> {
        match &self.context.federation {
            Some(federation) => federation.datacenters().into_iter().map(|(dc, _)| dc).collect(),
            None => vec![self.context.home.clone()],
        }
    }

    fn health_by_datacenter(&self) -> BTreeMap<Datacenter, String> {
        let all = self.context.federation.iter().flat_map(Federation::datacenters);
        let mut all: BTreeMap<_, _> =
            all.map(|(dc, verdict)| (dc, verdict.health.to_string())).collect();
        all.entry(self.context.home.clone())
            .or_insert_with(|| DatacenterHealth::Healthy.to_string());
        all
    }
}

impl UnionParts {
    fn all(&self) -> Vec<UnionPart> {
        self.0.iter().map(|(part, _)| part.clone()).collect()
    }

    fn indexes(&self) -> BTreeMap<Datacenter, u64> {
        self.0.iter().map(|(part, _)| (part.dc.clone(), part.index)).collect()
    }

    fn health_by_datacenter(&self) -> BTreeMap<Datacenter, String> {
        self.0.iter().map(|(part, _)| (part.dc.clone(), part.status.clone())).collect()
    }

    /// Merges the parts into one answer. Fails if no datacenter answered.
    async fn merge(
        self,
        encoder: &QueryEngine,
        client: &Authorizer,
        union: &UnionLookup,
        request: &RpcRequest,
    ) -> Result<Answer, RpcError> {
        let parts = self.all();
        let answers: Vec<Answer> = self.0.into_iter().filter_map(|(_, answer)| answer).collect();
        if answers.is_empty() {
            let errors = parts.iter().filter_map(|part| Some((&part.dc, part.error.as_ref()?)));
            let errors: Vec<String> = errors.map(|(dc, error)| format!("{dc}: {error}")).collect();
            return Err(RpcError::Failed(format!("no datacenter answered: {}", errors.join("; "))));
        }

        let mirrored = answers.iter().any(|answer| answer.meta.mirrored);
        let meta = AnswerMeta {
            index: index_sum(&parts),
            known_leader: Some(answers.iter().all(|it| it.meta.known_leader == Some(true))),
            last_contact: answers.iter().map(|it| it.meta.last_contact).max().unwrap_or_default(),
            consistency: if mirrored { Consistency::Stale } else { request.consistency },
            mirrored,
            filtered: answers.iter().any(|it| it.meta.filtered),
            parts,
            ..AnswerMeta::default()
        };

        let bodies: Vec<Bytes> = answers.into_iter().map(|answer| answer.body).collect();
        let lookup = union.lookup.clone();
        let len = bodies.iter().map(Bytes::len).sum();
        let body = encoder.run(client, len, move || merge::merge_bodies(&lookup, bodies)).await?;
        Ok(Answer { outcome: AnswerOutcome::Found, meta, body })
    }
}
