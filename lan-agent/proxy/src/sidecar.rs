//! A sidecar proxy: a public listener in front of one service, and a local one for each upstream.
//!
//! ```text
//! other proxies ══▶ Inbound ──▶ service ──▶ Upstream ══▶ other proxies
//! ```
//!
//! It follows its registration. Parts that have not changed keep their state.

pub mod plan;

use std::{collections::BTreeMap, convert::Infallible, sync::Arc};

use api::catalog::CONNECT_PROXY;
use serde_json::{Value, json};

use self::plan::{PublicListener, SidecarPlan, UpstreamListener};
use crate::{
    context::Context,
    defaults::Defaults,
    dialer::Upstream,
    error::ProxyError,
    frontend::Frontend,
    inbound::Inbound,
    instance::{self, InstanceKind},
    intentions::Rules,
    listener::handler,
    pool::Pool,
    records::{text, watch_registration},
    registrar::OwnService,
    routing::{Endpoint, Endpoints},
    source::Source,
    usage::{Flow, Reporter},
    watch::{Query, Watched},
};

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
    source: Source,
    inbound: Option<(PublicListener, Arc<Inbound>)>,
    upstreams: BTreeMap<UpstreamListener, Arc<Upstream>>,
}

pub(crate) async fn run(
    context: &Arc<Context>,
    config: SidecarConfig,
    frontend: &mut Frontend,
) -> Result<Infallible, ProxyError> {
    let mut defaults = Defaults::watch(&context.agent);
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
        sidecar.update_upstreams(&plan, &*defaults.latest().await);
        let upstreams = sidecar.upstreams.iter();
        frontend.local.update(
            upstreams.map(|(it, upstream)| (it.addr, handler(upstream.clone(), Upstream::serve))),
        )?;
        sidecar.update_inbound(plan.public.as_ref()).await;
        let inbound = sidecar.inbound.clone();
        frontend
            .public
            .update(inbound.map(|(it, inbound)| (it.addr, handler(inbound, Inbound::serve))))?;
        frontend.registrar.set(own_services.clone());
        frontend.announce_ready();
        running = Some(sidecar);
        tokio::select! {
            () = plans.changed() => {}
            () = defaults.changed() => {}
        }
    }
}

impl Sidecar {
    fn update_upstreams(&mut self, plan: &SidecarPlan, defaults: &Defaults) {
        let mut former = std::mem::take(&mut self.upstreams);
        for listener in &plan.upstreams {
            let UpstreamListener { name, subject, scope, connect_timeout, .. } = listener;
            let mode = listener.gateway_mode.or(plan.gateway_mode);
            let mode = mode.unwrap_or_else(|| defaults.gateway_mode(&plan.service, name));
            let key = UpstreamListener { gateway_mode: Some(mode), ..listener.clone() };
            let upstream = former.remove(&key).unwrap_or_else(|| {
                let instances = instance::watch(&self.source.context.agent, *subject, name, scope);
                Arc::new(self.source.upstream(name, instances, mode, *connect_timeout))
            });
            self.upstreams.insert(key, upstream);
        }
    }

    /// Waits for the intentions, so that health checks only find a port that works.
    async fn update_inbound(&mut self, wanted: Option<&PublicListener>) {
        self.inbound.take_if(|(listener, _)| Some(&*listener) != wanted);
        let (Some(listener), None) = (wanted, &self.inbound) else { return };
        let Source { context, reporter, credentials, dc, .. } = &self.source;
        let endpoint = Endpoint {
            addr: listener.service_addr.clone(),
            service: reporter.service.clone(),
            dc: dc.clone(),
            kind: InstanceKind::Plain,
            is_gateway: false,
        };
        let endpoints = Watched::fixed(Endpoints::from([(endpoint, 1)]));
        let inbound = Inbound {
            context: context.clone(),
            service: reporter.service.clone(),
            credentials: credentials.clone(),
            rules: Rules::watch(&context.agent, &reporter.service),
            pool: Pool::new(context, Flow::Inbound(reporter.clone()), endpoints),
            connector: None,
            handshake_timeout: listener.handshake_timeout,
            connect_timeout: listener.connect_timeout,
        };
        inbound.ready().await;
        self.inbound = Some((listener.clone(), Arc::new(inbound)));
    }
}

async fn watch_plan(
    context: &Context,
    id: String,
) -> Result<(String, Watched<SidecarPlan>), ProxyError> {
    let registration = watch_registration(&context.agent, &id, CONNECT_PROXY).await?;
    Ok((id, registration.map(SidecarPlan::from_registration)))
}

/// Waits until the agent has a proxy for the service with this ID, and returns the ID of the proxy.
async fn find_sidecar(context: &Context, service: String) -> Result<String, ProxyError> {
    let wanted = service.clone();
    let found = Query::new("/v1/agent/services").watch(&context.agent, move |response| {
        let is_sidecar = |it: &Value| {
            let destination = text(&it["Proxy"]["DestinationServiceID"]).unwrap_or_default();
            it["Kind"] == CONNECT_PROXY && destination.eq_ignore_ascii_case(&wanted)
        };
        let services = response.json::<BTreeMap<String, Value>>()?.into_iter();
        let ids: Vec<String> =
            services.filter(|(_, it)| is_sidecar(it)).map(|(id, _)| id).collect();
        anyhow::ensure!(
            !ids.is_empty(),
            "no sidecar proxy is registered for the service ID {wanted}, or the token may not read \
             it: add connect.sidecar_service to the definition of the service"
        );
        Ok(ids)
    });
    match found.get().await.as_slice() {
        [id] => Ok(id.clone()),
        proxies => Err(ProxyError::AmbiguousSidecar { service, proxies: proxies.to_vec() }),
    }
}

fn own_service(plan: &SidecarPlan, id: &str) -> Option<OwnService> {
    let name = format!("{}-proxy", plan.service);
    let service = OwnService::new(CONNECT_PROXY, &name, id, plan.public.as_ref()?.addr);
    Some(service.with("Proxy", json!({ "DestinationServiceName": plan.service })))
}
