//! The agent as the [`Source`] of an Envoy's configuration. It shows what the token of that Envoy may read.

use std::{sync::Arc, time::Duration};

use api::{
    acl::Secret,
    catalog::{
        AnswerFormat, CatalogLookup, LookupSubject, MESH_GATEWAY, PreparedQueryRun, Selection,
        TargetSelection,
    },
    rpc::{
        Answer, AnswerMeta, AnswerOutcome, Blocking, Consistency, Operation, RpcError,
        mesh::MeshRead,
    },
};
use discovery::{
    registration::Registration,
    source::{Body, HealthRead, Read, Refusal, Reply, Source, WAIT},
};
use futures::future::BoxFuture;
use lan_agent::{
    Agent,
    agent::lookup::LookupRequest,
    cache::{CacheKey, CachedRead, rules::CacheControl},
};
use tokio::time::Instant;
use topology::Datacenter;

#[derive(Clone)]
pub struct AgentSource {
    pub agent: Arc<Agent>,
    /// Empty for the default token of the agent.
    pub token: Secret,
}

type AgentAnswer = (Result<Body, Refusal>, AnswerMeta);

impl Source for AgentSource {
    fn another(&self) -> Box<dyn Source> {
        Box::new(self.clone())
    }

    fn read<'a>(
        &'a mut self,
        read: &'a Read,
        known: Option<u64>,
    ) -> BoxFuture<'a, anyhow::Result<Reply>> {
        Box::pin(async move {
            let (body, meta) = match self.answer(read, known).await {
                Ok(answer) => answer,
                Err(RpcError::Denied(reason)) => {
                    (Err(Refusal::Denied(reason)), AnswerMeta::default())
                }
                Err(error) => return Err(error.into()),
            };
            let version = Some(meta.index).filter(|index| *index > 0);
            let default_intention = self.agent.config.default_intention;
            Ok(Reply { body, version, is_filtered: meta.filtered, default_intention })
        })
    }
}

impl AgentSource {
    async fn answer(&self, read: &Read, known: Option<u64>) -> Result<AgentAnswer, RpcError> {
        let agent = &self.agent;
        let blocking = known.map(|index| Blocking { index, wait: WAIT });
        let token = agent.config.tokens.or_default(self.token.clone());
        let dc = match read {
            Read::Health(HealthRead { dc, .. }) | Read::PreparedQuery { dc, .. } => dc.as_ref(),
            Read::Gateways(dc) => Some(dc),
            _ => None,
        };
        let read: CachedRead = match read {
            Read::Registration(id) => return self.registration(id, known).await,
            Read::Roots => return agent.watch_roots(blocking).await.map(encoded),
            Read::Leaf(name) => {
                let (leaf, meta) =
                    agent.watch_leaf(&name.as_str().into(), &token, blocking).await?;
                return Ok((Ok(Body::Leaf(leaf)), meta));
            }
            Read::Datacenters => {
                return agent.call_with_token(Operation::Datacenters, token).await.map(encoded);
            }
            Read::Intentions(name) => MeshRead::IntentionsTo(name.as_str().into()).into(),
            Read::Chain(chain) => MeshRead::DiscoveryChain(chain.clone().into()).into(),
            Read::Entry { kind, name } => CachedRead::Config {
                kind: kind.as_str().into(),
                name: name.as_deref().map(Into::into),
            },
            Read::Health(read) => health_lookup(read)?,
            Read::PreparedQuery { name, gateway, .. } => {
                let run = PreparedQueryRun {
                    name: name.as_str().into(),
                    limit: 0,
                    agent: agent.config.me.name.as_str().into(),
                    connect: true,
                };
                let target = TargetSelection { gateway: *gateway, ..Default::default() };
                lookup(LookupSubject::Query(run), Selection { target, ..Default::default() })
            }
            Read::Gateways(_) => lookup(
                LookupSubject::Health { service: MESH_GATEWAY.into(), passing: false },
                Selection { by_kind: true, no_failover: true, ..Default::default() },
            ),
            Read::GatewayServices(name) => {
                lookup(LookupSubject::GatewayServices(name.as_str().into()), Selection::default())
            }
            Read::MeshServices => {
                lookup(LookupSubject::Services, Selection { connect: true, ..Default::default() })
            }
        };
        let request = LookupRequest {
            key: CacheKey {
                dc: datacenter(dc)?.filter(|dc| *dc != agent.config.me.dc),
                token,
                lookup: read,
            },
            consistency: Consistency::Default,
            max_stale: None,
            blocking,
            cached: Some(CacheControl::default()),
            is_probe: false,
            trace_id: agent.new_trace_id(),
            deadline: Instant::now() + agent.timeout(blocking),
        };
        Ok(encoded(agent.look_up(request).await?.answer))
    }

    /// The hash of the service takes the place of the index.
    async fn registration(&self, id: &str, known: Option<u64>) -> Result<AgentAnswer, RpcError> {
        let until = Instant::now() + known.map_or(Duration::ZERO, |_| WAIT);
        let found = self.agent.watch_service(id, &self.token, known, until).await?;
        let (service, index) =
            found.ok_or_else(|| RpcError::Failed(format!("unknown service ID: {id}")))?;
        let body = Body::Registration(Box::new(Registration::parse(&service)));
        Ok((Ok(body), AnswerMeta { index, ..AnswerMeta::default() }))
    }
}

fn encoded(answer: Answer) -> AgentAnswer {
    let body = match answer.outcome {
        AnswerOutcome::Absent => Err(Refusal::Absent("it does not exist".to_owned())),
        _ => Ok(Body::Json(answer.body)),
    };
    (body, answer.meta)
}

fn health_lookup(read: &HealthRead) -> Result<CachedRead, RpcError> {
    let target = TargetSelection {
        subset: read.subset.as_deref().map(Into::into),
        dc: datacenter(read.prefer_dc.as_ref())?,
        standby: read.standby,
        gateway: read.gateway,
    };
    let selection = Selection {
        connect: read.connect,
        no_failover: read.no_failover,
        filter: read.filter.as_deref().unwrap_or_default().into(),
        target,
        ..Selection::default()
    };
    let service = read.service.as_str().into();
    Ok(lookup(LookupSubject::Health { service, passing: read.passing }, selection))
}

fn lookup(subject: LookupSubject, selection: Selection) -> CachedRead {
    CatalogLookup { subject, selection, format: AnswerFormat::Json }.into()
}

fn datacenter(name: Option<&String>) -> Result<Option<Datacenter>, RpcError> {
    let dc = name.map(Datacenter::new).transpose();
    dc.map_err(|error| RpcError::Bad(error.to_string()))
}
