//! HTTPS requests to the machines of the inventory.
//!
//! The `CONSUL_` variables have no effect, because the shell may be connected to another federation.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

use client::{AgentConnection, ApiRequest, ConnectionConfig, response::ApiResponse, token};
use hyper::Method;
use serde_json::Value;

/// Short, so that a machine that is down leaves time to try the others.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A change of the gossip keys waits for the agents.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct MachineConnector<'a> {
    pub ca_file: PathBuf,
    /// Names the forward proxies.
    pub env: &'a BTreeMap<String, String>,
}

pub(super) struct MachineConnection(AgentConnection);

impl MachineConnector<'_> {
    /// Connects at the first request. An empty `secret` stands for the anonymous token.
    pub(super) fn open(
        &self,
        address: SocketAddr,
        secret: &str,
    ) -> anyhow::Result<MachineConnection> {
        let url = format!("https://{address}");
        let ca_file = self.ca_file.to_string_lossy();
        let setting = |flag: &str, variable: &str| match flag {
            "http-addr" => Some(url.as_str()),
            "ca-file" => Some(ca_file.as_ref()),
            _ if variable.starts_with("CONSUL_") => None,
            _ => self.env.get(variable).map(String::as_str).filter(|value| !value.is_empty()),
        };
        let token = token::header_value(secret)?;
        let config =
            ConnectionConfig { setting: &setting, token, token_file: None, query: Vec::new() };
        AgentConnection::new(config).map(MachineConnection)
    }
}

impl MachineConnection {
    pub(super) async fn get(
        &mut self,
        path: &str,
        query: &[(&str, &str)],
    ) -> anyhow::Result<ApiResponse> {
        self.0.send(ApiRequest::get(path, query), READ_TIMEOUT).await
    }

    pub(super) async fn write(
        &mut self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: Option<&Value>,
    ) -> anyhow::Result<ApiResponse> {
        let body = body.map(Value::to_string).unwrap_or_default().into();
        self.0.send(ApiRequest { method, path, query, body }, WRITE_TIMEOUT).await
    }
}
