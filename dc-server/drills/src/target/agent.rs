//! The HTTP API of a Causeway agent that belongs to the application.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use answers::{OpenEnum, agent::AgentSelf, drain::DrainStatus};
use bytes::Bytes;
use hyper::Method;
use serde::de::DeserializeOwned;
use topology::{Datacenter, drain::DrainState, site::SITE_TAG};

use super::{
    origin::Origin,
    request::{HttpRequest, NetworkRequest, Reply, quote},
};
use crate::{
    drill::{blast_radius::datacenter_of, history::AgentEndpoint},
    http_client::HttpClient,
};

/// Longer than the deadline of the agent itself, whose error says more.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(12);

/// How to reach an agent.
#[derive(Debug, Clone)]
pub(crate) struct AgentApi {
    pub(crate) origin: Origin,
    /// As seen from the origin.
    pub(crate) address: SocketAddr,
    pub(crate) access: AgentAccess,
}

#[derive(Debug, Clone)]
pub(crate) enum AgentAccess {
    /// From this machine, with the user's token and certificates.
    Direct(HttpClient),
    /// From within the agent's own container. The agent's certificate is not verified there.
    Companion { is_tls: bool, token: Option<String> },
}

#[derive(Debug, Clone)]
pub struct Agent {
    pub(crate) api: AgentApi,
    /// The label ends with the datacenter in which the agent runs, and `dc` is the datacenter to which the agent belongs. The
    /// two differ for a server with a site.
    pub(crate) endpoint: Arc<AgentEndpoint>,
    pub(crate) site: Option<Datacenter>,
    pub(crate) primary: Option<Datacenter>,
}

#[derive(Debug, derive_more::Display, derive_more::From)]
pub(crate) enum AgentError {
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

impl Agent {
    /// Describes agents that this machine reaches.
    pub(crate) fn all_direct(http: &HttpClient, endpoints: &[Arc<AgentEndpoint>]) -> Vec<Self> {
        let agents = endpoints.iter().map(|endpoint| {
            let api = AgentApi::direct(http, endpoint.http);
            Self { api, endpoint: endpoint.clone(), site: None, primary: None }
        });
        agents.collect()
    }

    /// Tells whether the agent belongs to a datacenter, or stands in it.
    pub(crate) fn is_in(&self, dc: &Datacenter) -> bool {
        self.endpoint.dc == *dc || datacenter_of(&self.endpoint.label) == dc.as_str()
    }
}

impl AgentApi {
    pub(crate) fn direct(http: &HttpClient, address: SocketAddr) -> Self {
        Self { origin: Origin::Host, address, access: AgentAccess::Direct(http.clone()) }
    }

    /// Asks the agent who it is.
    pub(crate) async fn identify(self) -> Result<Agent, AgentError> {
        let text = self.call(Method::GET, "/v1/agent/self", ANSWER_TIMEOUT).await?.text;
        let answer = serde_json::from_str(&text)
            .ok()
            .filter(|it: &AgentSelf| it.config.causeway_version.is_some());
        let AgentSelf { config, member, .. } =
            answer.ok_or("it is not an agent of Causeway".to_owned())?;
        Ok(Agent {
            endpoint: Arc::new(AgentEndpoint::of(&config, self.address)),
            api: self,
            site: Datacenter::new(member.tag(SITE_TAG)).ok(),
            primary: Datacenter::new(config.primary_datacenter).ok(),
        })
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, String> {
        Ok(self.get_with_index(path, ANSWER_TIMEOUT).await?.0)
    }

    pub(crate) async fn get_with_index<T: DeserializeOwned>(
        &self,
        path: &str,
        within: Duration,
    ) -> Result<(T, Option<u64>), String> {
        let Reply { text, index, .. } = self.call(Method::GET, path, within).await?;
        let body = serde_json::from_str(&text)
            .map_err(|error| format!("invalid response to {path}: {error}"))?;
        Ok((body, index))
    }

    /// Returns the body of the response.
    pub(crate) async fn put(&self, path: &str) -> Result<String, String> {
        Ok(self.call(Method::PUT, path, ANSWER_TIMEOUT).await?.text)
    }

    /// Returns the state of the last drain of a datacenter; `returned` if it never had one.
    pub(crate) async fn drain_state(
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
    ) -> Result<Reply, AgentError> {
        let reply = match &self.access {
            AgentAccess::Direct(http) => {
                let answer = http.send(self.address, method, path, Bytes::new(), within).await;
                let answer = answer.map_err(|error| error.to_string())?;
                Reply {
                    status: Some(answer.status.as_u16()),
                    text: answer.text(),
                    index: answer.number("x-consul-index"),
                }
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
            Some(200..=299) => Ok(reply),
            Some(403) => Err(AgentError::Denied(quote(&reply.text))),
            status => Err(format!("{} {}", status.unwrap_or_default(), quote(&reply.text)).into()),
        }
    }
}
