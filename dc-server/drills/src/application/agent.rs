//! The HTTP API of a Causeway agent that belongs to the application.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use answers::{OpenEnum, agent::AgentSelf, drain::DrainStatus};
use bytes::Bytes;
use hyper::Method;
use serde::de::DeserializeOwned;
use topology::{Datacenter, NodeRole, drain::DrainState, site::SITE_TAG};

use super::{
    origin::Origin,
    probe::quote,
    request::{HttpRequest, NetworkRequest, Reply},
};
use crate::{drill::history::AgentEndpoint, http_client::HttpClient};

/// Longer than the deadline of the agent itself, whose error says more.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(12);

/// How to reach an agent.
#[derive(Debug, Clone)]
pub(super) struct AgentApi {
    pub(super) origin: Origin,
    /// As seen from the origin.
    pub(super) address: SocketAddr,
    pub(super) access: AgentAccess,
}

#[derive(Debug, Clone)]
pub(super) enum AgentAccess {
    /// From this machine, with the user's token and certificates.
    Direct(HttpClient),
    /// From within the agent's own container, so its certificate is not verified.
    Companion { is_tls: bool, token: Option<String> },
}

#[derive(Debug, Clone)]
pub(super) struct Agent {
    pub(super) api: AgentApi,
    /// Its label ends with the datacenter in which it stands, and `dc` is the one to which it belongs. They differ for a
    /// server with a site.
    pub(super) endpoint: Arc<AgentEndpoint>,
    pub(super) site: Option<Datacenter>,
    pub(super) primary: Option<Datacenter>,
}

#[derive(Debug, derive_more::Display, derive_more::From)]
pub(super) enum AgentError {
    /// Asking again does not help.
    #[display("{_0}. Pass a token that has this permission with -token")]
    #[from(skip)]
    Denied(String),
    Other(String),
}

impl From<AgentError> for String {
    fn from(error: AgentError) -> Self {
        error.to_string()
    }
}

impl AgentApi {
    /// Asks the agent who it is.
    pub(super) async fn identify(self) -> Result<Agent, AgentError> {
        let text = self.call(Method::GET, "/v1/agent/self", ANSWER_TIMEOUT).await?;
        let answer = serde_json::from_str(&text)
            .ok()
            .filter(|it: &AgentSelf| it.config.causeway_version.is_some());
        let AgentSelf { config, member, .. } =
            answer.ok_or("it is not an agent of Causeway".to_owned())?;
        let endpoint = AgentEndpoint {
            label: format!("{}.{}", config.node_name, config.datacenter),
            dc: config.datacenter,
            role: if config.server { NodeRole::Server } else { NodeRole::Client },
            http: self.address,
            dns: None,
        };
        Ok(Agent {
            api: self,
            endpoint: Arc::new(endpoint),
            site: Datacenter::new(member.tag(SITE_TAG)).ok(),
            primary: Datacenter::new(config.primary_datacenter).ok(),
        })
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, String> {
        self.get_within(path, ANSWER_TIMEOUT).await
    }

    pub(super) async fn get_within<T: DeserializeOwned>(
        &self,
        path: &str,
        within: Duration,
    ) -> Result<T, String> {
        let text = self.call(Method::GET, path, within).await?;
        serde_json::from_str(&text).map_err(|error| format!("invalid response to {path}: {error}"))
    }

    /// Returns the body of the response.
    pub(super) async fn put(&self, path: &str) -> Result<String, String> {
        Ok(self.call(Method::PUT, path, ANSWER_TIMEOUT).await?)
    }

    /// Returns the state of the last drain of a datacenter; `returned` if it never had one.
    pub(super) async fn drain_state(
        &self,
        dc: &Datacenter,
    ) -> Result<OpenEnum<DrainState>, String> {
        let drains: Vec<DrainStatus> = self.get("/v1/federation/drain").await?;
        let drain = drains.into_iter().find(|drain| drain.datacenter == dc.as_str());
        Ok(drain.map_or(OpenEnum::Known(DrainState::Returned), |drain| drain.state))
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        within: Duration,
    ) -> Result<String, AgentError> {
        let reply = match &self.access {
            AgentAccess::Direct(http) => {
                let answer = http.send(self.address, method, path, Bytes::new(), within).await;
                let answer = answer.map_err(|error| error.to_string())?;
                Reply { status: Some(answer.status.as_u16()), text: answer.text() }
            }
            AgentAccess::Companion { is_tls, token } => {
                let scheme = if *is_tls { "https" } else { "http" };
                let token = token.iter().map(|token| ("x-consul-token".to_owned(), token.clone()));
                let request = HttpRequest {
                    method: method.to_string(),
                    url: format!("{scheme}://{}{path}", self.address),
                    headers: token.collect(),
                    body: String::new(),
                    skips_verification: true,
                };
                self.origin.send(&NetworkRequest::Http(request), within).await?
            }
        };
        match reply.status {
            Some(200..=299) => Ok(reply.text),
            Some(403) => Err(AgentError::Denied(quote(&reply.text))),
            status => Err(format!("{} {}", status.unwrap_or_default(), quote(&reply.text)).into()),
        }
    }
}
