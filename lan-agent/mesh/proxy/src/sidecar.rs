//! A sidecar proxy: a public listener in front of one service, and a local one for each upstream.
//!
//! ```text
//! other proxies ══▶ Inbound ──▶ service ──▶ Upstream ══▶ other proxies
//! ```
//!
//! An upstream with a router, a splitter, a `RequestTimeout` or `OnErrors = "move"` gets HTTP requests; all others get connections.
//! The proxy follows its registration. Parts that have not changed keep their state.

pub mod plan;

use std::{collections::BTreeMap, convert::Infallible, net::IpAddr, sync::Arc, time::Duration};

use api::{catalog::CONNECT_PROXY, json_record::timeout::NO_TIMEOUT};
use bytes::Bytes;
use client::ApiRequest;
use discovery::{
    chain::ChainQuery,
    defaults::Defaults,
    instance::InstanceQuery,
    intentions::Rules,
    records::sidecars_of,
    registrar::OwnService,
    routing::{Routing, SubsetNames},
    upstream::UpstreamName,
    watch::{Watched, any_changed},
};
use hyper::Method;
use serde_json::json;
use tokio::time::sleep;
use tracing::warn;

use self::plan::{PublicListener, SidecarPlan};
use crate::{
    chain_upstream::{ChainUpstream, Reach, UpstreamPlan},
    context::Context,
    error::ProxyError,
    exposed::ExposedPort,
    frontend::Frontend,
    http_session,
    inbound::Inbound,
    listener::{Handler, handler},
    pool::CONNECT_TIMEOUT,
    registration,
    socket::Socket,
    source::Source,
    usage::{Flow, Reporter},
};

/// How often the agent is asked for the sidecar of a service, and how long it has to answer.
const FIND_INTERVAL: Duration = Duration::from_millis(250);
const FIND_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a sidecar proxy gets its plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SidecarConfig {
    /// From its registration with this ID.
    ProxyId(String),
    /// From the registration of the only proxy of the service with this ID.
    SidecarFor(String),
    Fixed {
        plan: SidecarPlan,
        /// The ID with which it registers itself, if it does.
        register_as: Option<String>,
    },
}

/// The parts that exist for one identity.
struct Sidecar {
    source: Arc<Source>,
    inbound: Option<(PublicListener, Arc<Inbound>)>,
    /// By their plan, and whether they are prepared queries.
    upstreams: BTreeMap<(UpstreamPlan, bool), Handler>,
}

pub(crate) async fn run(
    context: &Arc<Context>,
    config: SidecarConfig,
    frontend: &mut Frontend,
) -> Result<Infallible, ProxyError> {
    let mut own_services = Vec::new();
    let (id, mut plans) = match config {
        SidecarConfig::ProxyId(id) => watch_plan(context, id).await?,
        SidecarConfig::SidecarFor(service) => {
            watch_plan(context, find_sidecar(context, service).await?).await?
        }
        SidecarConfig::Fixed { plan, register_as } => {
            own_services.extend(register_as.as_ref().and_then(|id| own_service(&plan, id)));
            (register_as.unwrap_or_else(|| context.unique_id(&plan.service)), Watched::fixed(plan))
        }
    };
    let mut running: Option<Sidecar> = None;
    loop {
        let plan = plans.latest().await;
        let reporter = Reporter { proxy: id.clone(), service: plan.service.clone() };
        let mut sidecar = match running.filter(|sidecar| sidecar.source.reporter == reporter) {
            Some(sidecar) => sidecar,
            None => {
                let source = Source::load(context, reporter).await;
                Sidecar { source, inbound: None, upstreams: BTreeMap::new() }
            }
        };
        let mut defaults = sidecar.source.defaults.clone();
        let handlers = sidecar.update_upstreams(&plan, &*defaults.latest().await);
        frontend.local.update(plan.upstreams.iter().map(|it| it.addr).zip(handlers))?;
        sidecar.update_inbound(plan.public.as_ref()).await;
        let mut rules = sidecar.inbound.as_ref().map(|(_, inbound)| inbound.rules.clone());
        // Without a port, the health check of the proxy fails.
        let is_locked_out =
            rules.as_mut().and_then(Watched::observe).is_some_and(|it| it.is_locked_out);
        let inbound = sidecar.inbound.clone().filter(|_| !is_locked_out);
        let exposed = inbound.iter().flat_map(|(it, _)| &it.exposed).map(|(addr, paths)| {
            (*addr, handler(ExposedPort::new(&sidecar.source, paths), ExposedPort::serve))
        });
        let public =
            inbound.iter().map(|(it, inbound)| (it.addr, handler(inbound.clone(), Inbound::serve)));
        frontend.public.update(public.chain(exposed))?;
        let problem = is_locked_out.then_some("The token may not read the intentions.");
        let own = own_services.iter().map(|own| OwnService { problem, ..own.clone() });
        frontend.registrar.set(own.collect());
        if !is_locked_out {
            frontend.announce_ready();
        }
        running = Some(sidecar);
        tokio::select! {
            () = plans.changed() => {}
            () = defaults.changed() => {}
            () = any_changed(rules.iter_mut().collect()) => {}
        }
    }
}

impl Sidecar {
    /// Returns the handler of each upstream of the plan.
    fn update_upstreams(&mut self, plan: &SidecarPlan, defaults: &Defaults) -> Vec<Handler> {
        let mut former = std::mem::take(&mut self.upstreams);
        let mut handlers = Vec::new();
        for listener in &plan.upstreams {
            let UpstreamName { name, is_query, dc } = listener.name.clone();
            let own_mode = listener.gateway_mode.or(plan.gateway_mode);
            let settings = defaults.upstream(&name, &listener.options, own_mode);
            // The chain of a service includes the mode of `proxy-defaults`, but a prepared query has no chain.
            let global_mode = defaults.global.gateway_mode.filter(|_| is_query);
            let plan = UpstreamPlan {
                chain: ChainQuery { service: name, dc, protocol: settings.protocol },
                gateway_mode: settings.gateway_mode.or(global_mode),
                connect_timeout: settings.connect_timeout,
                reach: Reach::Mesh,
            };
            let create = |(plan, is_query): &(UpstreamPlan, bool)| {
                if *is_query {
                    query_handler(&self.source, plan)
                } else {
                    handler(ChainUpstream::new(&self.source, plan.clone()), serve_upstream)
                }
            };
            let entry = self.upstreams.entry((plan, is_query));
            let handler =
                entry.or_insert_with_key(|key| former.remove(key).unwrap_or_else(|| create(key)));
            handlers.push(handler.clone());
        }
        handlers
    }

    /// Waits for the intentions, so that health checks only find a port that works.
    async fn update_inbound(&mut self, wanted: Option<&PublicListener>) {
        self.inbound.take_if(|(listener, _)| Some(&*listener) != wanted);
        let (Some(listener), None) = (wanted, &self.inbound) else { return };
        let Source { context, reporter, credentials, .. } = &*self.source;
        let inbound = Inbound {
            context: context.clone(),
            service: reporter.service.clone(),
            credentials: credentials.clone(),
            rules: Rules::watch_own(&context.agent, &reporter.service),
            pool: self.source.local_pool(Flow::Inbound(reporter.clone()), listener.target.clone()),
            connector: None,
            handshake_timeout: listener.handshake_timeout,
            connect_timeout: listener.connect_timeout,
        };
        inbound.ready().await;
        self.inbound = Some((listener.clone(), Arc::new(inbound)));
    }
}

async fn serve_upstream(upstream: Arc<ChainUpstream>, socket: Socket, client: IpAddr) {
    let chain = upstream.targets().await.chain.clone();
    let is_timed = chain
        .routes
        .iter()
        .any(|route| route.request_timeout().is_some_and(|timeout| timeout != NO_TIMEOUT));
    // Otherwise, the requests on an open connection would stay with an instance that answers with errors.
    let mut splits = chain.routes.iter().flat_map(|route| &route.splits);
    let moves_on_errors = splits.any(|split| split.target.moves_on_errors);
    if chain.is_routed || (chain.protocol.is_http() && (is_timed || moves_on_errors)) {
        // Boxed, so that TCP connections do not have room for it.
        Box::pin(http_session::serve(upstream, socket, client)).await;
    } else {
        upstream.serve_tcp(socket, client).await;
    }
}

/// Prepared queries have no chain.
fn query_handler(source: &Source, plan: &UpstreamPlan) -> Handler {
    let agent = &source.context.agent;
    let ChainQuery { service, dc, .. } = &plan.chain;
    let mode = plan.gateway_mode.unwrap_or_default();
    let own_dc = source.dc.to_string();
    let instances = InstanceQuery::prepared(service, dc.as_ref(), mode).watch(agent);
    let endpoints =
        Routing { mode, own_dc, subsets: SubsetNames::default() }.watch(agent, instances);
    let timeout = plan.connect_timeout.unwrap_or(CONNECT_TIMEOUT);
    let state = Arc::new((source.upstream(service, endpoints), timeout));
    handler(state, |state, socket, client| async move {
        let (upstream, timeout) = &*state;
        upstream.serve(socket, client, *timeout).await;
    })
}

async fn watch_plan(
    context: &Context,
    id: String,
) -> Result<(String, Watched<SidecarPlan>), ProxyError> {
    let settings = registration::watch(context, &id, CONNECT_PROXY).await?;
    Ok((id, settings.map(SidecarPlan::from_settings)))
}

/// Waits until the agent has a proxy for the service with this ID, and returns the ID of the proxy.
async fn find_sidecar(context: &Context, service: String) -> Result<String, ProxyError> {
    let mut agent = context.connection.another();
    let mut logged = None;
    loop {
        let path = "/v1/agent/services";
        let request = ApiRequest { method: Method::GET, path, query: &[], body: Bytes::new() };
        let response = agent.send(request, FIND_TIMEOUT).await;
        match response.and_then(|response| sidecars_of(response.json()?, &service)) {
            Ok(mut proxies) if proxies.len() == 1 => return Ok(proxies.remove(0)),
            Ok(proxies) => return Err(ProxyError::AmbiguousSidecar { service, proxies }),
            Err(error) => {
                let error = format!("{error:#}");
                if logged.replace(error.clone()).as_ref() != Some(&error) {
                    warn!(error, "query to the agent failed; retrying");
                }
            }
        }
        sleep(FIND_INTERVAL).await;
    }
}

fn own_service(plan: &SidecarPlan, id: &str) -> Option<OwnService> {
    let name = format!("{}-proxy", plan.service);
    let service = OwnService::new(CONNECT_PROXY, &name, id, plan.public.as_ref()?.addr);
    Some(service.with("Proxy", json!({ "DestinationServiceName": plan.service })))
}
