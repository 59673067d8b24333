//! What the streams of all proxies share, and who may open one.
//!
//! Envoy names its registration at this agent. Its token needs `service:write` for the service that it
//! represents. Both are checked again for each update, and regularly.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use api::{
    acl::{Access, Permission, Resource, Secret},
    catalog::{CONNECT_PROXY, MESH_GATEWAY, Text},
    config_entry::{INGRESS_GATEWAY, TERMINATING_GATEWAY},
    rpc::RpcError,
};
use certs::{resolver::HostResolver, warning_limiter::WarningLimiter};
use discovery::query::AgentApi;
use lan_agent::Agent;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

use crate::{
    agent_source::AgentSource, failure_table::FailureTable, gateway_probes::GatewayProbes,
    metrics::XdsMetrics,
};

pub(crate) struct Proxies {
    pub(crate) agent: Arc<Agent>,
    pub(crate) resolver: HostResolver,
    pub(crate) probes: GatewayProbes,
    pub(crate) metrics: XdsMetrics,
    pub(crate) failures: FailureTable,

    /// Proxies with the same token share their queries.
    by_token: Mutex<BTreeMap<Secret, AgentApi>>,
    warnings: Mutex<WarningLimiter>,
}

/// The client of a stream.
pub(crate) struct ProxyClient {
    /// The ID of its registration.
    pub(crate) id: String,
    pub(crate) token: Secret,
}

/// A registered proxy or gateway.
pub(crate) struct RegisteredProxy {
    pub(crate) kind: Text,
    /// The service that it represents.
    pub(crate) service: Text,
}

impl RegisteredProxy {
    /// The proxies at both ends report what passes the other kinds of gateways.
    pub(crate) fn reports_traffic(&self) -> bool {
        [CONNECT_PROXY, INGRESS_GATEWAY].contains(&&*self.kind)
    }
}

impl Proxies {
    pub(crate) fn new(agent: Arc<Agent>) -> Self {
        Self {
            agent,
            resolver: HostResolver::default(),
            probes: GatewayProbes::default(),
            metrics: XdsMetrics::resolve(),
            failures: FailureTable::default(),
            by_token: Mutex::default(),
            warnings: Mutex::default(),
        }
    }

    /// Fails with the code `Unavailable` if the token cannot be checked.
    pub(crate) async fn authorize(&self, client: &ProxyClient) -> Result<RegisteredProxy, Status> {
        let denied = |error: RpcError| match error {
            RpcError::Denied(reason) => Status::permission_denied(reason),
            error => Status::unavailable(error.to_string()),
        };
        let authorizer = self.agent.client_authorizer(&client.token).await.map_err(denied)?;
        let proxy = self.agent.local.read(|state| {
            let service = &state.service(&client.id)?.service;
            let name = match &*service.kind {
                CONNECT_PROXY => service.connect_service()?.into(),
                MESH_GATEWAY | INGRESS_GATEWAY | TERMINATING_GATEWAY => service.name.clone(),
                _ => return None,
            };
            Some(RegisteredProxy { kind: service.kind.clone(), service: name })
        });
        let unknown = || {
            format!("no proxy or gateway with the ID {:?} is registered at this agent", client.id)
        };
        let proxy = proxy.ok_or_else(|| Status::not_found(unknown()))?;
        let permission = Permission::exact(Resource::Service, Access::Write, &proxy.service);
        authorizer.require(&permission).map_err(|error| {
            if authorizer.is_checked() {
                denied(error)
            } else {
                Status::unavailable(error.to_string())
            }
        })?;
        Ok(proxy)
    }

    /// Returns the agent as a client with this token sees it.
    pub(crate) fn api(&self, token: &Secret) -> AgentApi {
        let mut by_token = self.by_token.lock();
        if let Some(api) = by_token.get(token) {
            return api.clone();
        }
        by_token.retain(|_, api| api.is_shared());
        let api = AgentApi::new(AgentSource { agent: self.agent.clone(), token: token.clone() });
        by_token.insert(token.clone(), api.clone());
        api
    }

    /// Tells whether a warning has not been logged recently. Envoy tries again every second.
    pub(crate) fn should_warn(&self, topic: &str) -> bool {
        self.warnings.lock().should_log(Instant::now(), Ipv4Addr::UNSPECIFIED.into(), topic)
    }
}
