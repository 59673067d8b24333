//! A synchronous [`client`] for commands that call an agent.
//!
//! Address, token and TLS settings come from flags or from the same environment variables as in
//! Consul: `CONSUL_HTTP_ADDR`, `CONSUL_HTTP_TOKEN`, `CONSUL_HTTP_TOKEN_FILE`, `CONSUL_HTTP_AUTH`,
//! `CONSUL_HTTP_SSL`, `CONSUL_HTTP_SSL_VERIFY`, `CONSUL_CACERT`, `CONSUL_CAPATH`,
//! `CONSUL_CLIENT_CERT`, `CONSUL_CLIENT_KEY`, `CONSUL_TLS_SERVER_NAME`.
//!
//! All requests of a command share one connection, and each has a timeout.

pub mod token;

use std::{
    collections::BTreeMap,
    io::{self, Write},
    process, thread,
    time::Duration,
};

use anyhow::anyhow;
use api::json_record::namespace;
use bytes::Bytes;
use client::{
    AgentConnection, ApiRequest, ConnectionConfig,
    response::{ApiResponse, StreamingResponse},
};
use hyper::{Method, header::HeaderValue};
use tokio::runtime::{self, Runtime};

use super::{
    Api,
    flags::{Flag, ParsedArgs},
    interrupt::Interrupt,
};

/// Long enough for the longest blocking query.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);
/// Time to write pending output after an interrupt.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

const AGENT_FLAGS: fn() -> Vec<Flag> = flags! {
    "http-addr=address" =>
        "Address of the agent: host:port, http://host:port, https://host:port or unix:///path. Environment variable: CONSUL_HTTP_ADDR. The default is http://127.0.0.1:8500.",
    token::FLAGS[0],
    token::FLAGS[1],
    "ca-file=path" =>
        "CA file for HTTPS. Environment variable: CONSUL_CACERT. The default is the CA bundle of the system.",
    "ca-path=path" => "Directory of CA files for HTTPS. Environment variable: CONSUL_CAPATH.",
    "client-cert=path" => "Client certificate for HTTPS. Environment variable: CONSUL_CLIENT_CERT.",
    "client-key=path" => "Key of the client certificate. Environment variable: CONSUL_CLIENT_KEY.",
    "tls-server-name=name" =>
        "Expected name in the certificate of the agent. Environment variable: CONSUL_TLS_SERVER_NAME.",
    "namespace=name" => "Only default is accepted. Environment variable: CONSUL_NAMESPACE.",
    "partition=name" => "Only default is accepted. Environment variable: CONSUL_PARTITION.",
};

const DATACENTER_FLAGS: fn() -> Vec<Flag> = flags! {
    "datacenter=name" => "Datacenter to query. The default is that of the agent.",
    "stale" =>
        "Allow any server to answer, not only the leader. Faster, but the result may be outdated.",
};

/// Returns the common flags of commands that call the API.
pub fn flags(api: Api) -> Vec<Flag> {
    match api {
        Api::None => Vec::new(),
        Api::Agent => AGENT_FLAGS(),
        Api::Datacenter => [AGENT_FLAGS(), DATACENTER_FLAGS()].concat(),
    }
}

/// Synchronous client of one agent.
pub struct ApiClient {
    runtime: Runtime,
    connection: AgentConnection,
    /// See [`Self::catch_interrupts`].
    interrupt: Option<Interrupt>,
    /// See [`Self::is_filtered`].
    is_filtered: bool,
}

/// Why waiting ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Completion {
    /// The response ended, the connection was lost, or the time is over.
    Finished,
    /// Interrupted by Ctrl-C.
    Interrupted,
}

impl ApiClient {
    /// Reads flags and environment variables. Connects at the first request.
    pub fn new(args: &ParsedArgs, env: &BTreeMap<String, String>) -> anyhow::Result<Self> {
        let token = token::read(args, |name| env.get(name).cloned())?;
        Self::with_connection(connection(args, env, token)?)
    }

    /// Same without a token.
    pub fn anonymous(args: &ParsedArgs, env: &BTreeMap<String, String>) -> anyhow::Result<Self> {
        Self::with_connection(connection(args, env, None)?)
    }

    fn with_connection(connection: AgentConnection) -> anyhow::Result<Self> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Self { runtime, connection, interrupt: None, is_filtered: false })
    }

    /// Returns whether an answer lacked records that the token may not read.
    pub fn is_filtered(&self) -> bool {
        self.is_filtered
    }

    /// Returns the parts, for commands with several requests at a time.
    pub fn into_parts(self) -> (Runtime, AgentConnection) {
        (self.runtime, self.connection)
    }

    /// Handles SIGINT, SIGTERM and SIGHUP from now on: [`Self::get_unless_interrupted`] and
    /// [`Self::pause`] return if one has arrived, also if it arrived earlier. Without this, they
    /// only notice a SIGINT that arrives while they wait.
    pub fn catch_interrupts(&mut self) -> io::Result<()> {
        let _entered = self.runtime.enter();
        self.interrupt = Some(Interrupt::listen()?);
        Ok(())
    }

    pub fn has_token(&self) -> bool {
        self.connection.has_token()
    }

    /// Sends a GET request. `query` is added to the parameters from the flags.
    pub fn get(&mut self, path: &str, query: &[(&str, &str)]) -> anyhow::Result<ApiResponse> {
        self.send(Method::GET, path, query, Bytes::new())
    }

    pub fn put(
        &mut self,
        path: &str,
        query: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> anyhow::Result<ApiResponse> {
        self.send(Method::PUT, path, query, body.into())
    }

    pub fn post(&mut self, path: &str, body: impl Into<Bytes>) -> anyhow::Result<ApiResponse> {
        self.send(Method::POST, path, &[], body.into())
    }

    pub fn delete(&mut self, path: &str, query: &[(&str, &str)]) -> anyhow::Result<ApiResponse> {
        self.send(Method::DELETE, path, query, Bytes::new())
    }

    /// Sends a GET request; `None` if interrupted.
    pub fn get_unless_interrupted(
        &mut self,
        path: &str,
        query: &[(&str, &str)],
    ) -> anyhow::Result<Option<ApiResponse>> {
        let request = ApiRequest::get(path, query);
        let Self { runtime, connection, interrupt, .. } = self;
        runtime.block_on(async {
            tokio::select! {
                biased;
                () = interrupted(interrupt) => Ok(None),
                response = connection.send(request, RESPONSE_TIMEOUT) => response.map(Some),
            }
        })
    }

    /// Waits, unless interrupted.
    pub fn pause(&mut self, pause: Duration) -> Completion {
        let Self { runtime, interrupt, .. } = self;
        runtime.block_on(async {
            tokio::select! {
                biased;
                () = interrupted(interrupt) => Completion::Interrupted,
                () = tokio::time::sleep(pause) => Completion::Finished,
            }
        })
    }

    /// Copies the body of a response to `out` as it arrives, until it ends or is interrupted. If there is no response, the
    /// error begins with `failed`.
    pub fn follow(
        &mut self,
        request: ApiRequest<'_>,
        out: &mut dyn Write,
        failed: &str,
    ) -> anyhow::Result<Completion> {
        let opened = self.runtime.block_on(self.connection.open(request, RESPONSE_TIMEOUT));
        let StreamingResponse(mut reply) =
            opened.map_err(|error| anyhow!("{failed}: {error:#}"))?;

        exit_when_interrupted()?;
        self.runtime.block_on(async {
            let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
            loop {
                let chunk = tokio::select! {
                    biased;
                    _ = &mut interrupted => return Ok(Completion::Interrupted),
                    chunk = reply.next_chunk() => chunk,
                };
                let Some(Ok(bytes)) = chunk else { return Ok(Completion::Finished) };
                out.write_all(&bytes)?;
                out.flush()?;
            }
        })
    }

    pub fn send(
        &mut self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: Bytes,
    ) -> anyhow::Result<ApiResponse> {
        let request = ApiRequest { method, path, query, body };
        let response = self.runtime.block_on(self.connection.send(request, RESPONSE_TIMEOUT))?;
        self.is_filtered |= response.is_filtered();
        Ok(response)
    }
}

/// Returns the flags for TLS, for commands that name their agents in another way.
pub fn tls_flags() -> Vec<Flag> {
    let names = ["ca-file", "ca-path", "client-cert", "client-key", "tls-server-name"];
    AGENT_FLAGS().into_iter().filter(|flag| names.contains(&flag.name)).collect()
}

/// Reads the address and the TLS settings from flags and environment variables. Connects at the first request.
pub fn connection(
    args: &ParsedArgs,
    env: &BTreeMap<String, String>,
    token: Option<HeaderValue>,
) -> anyhow::Result<AgentConnection> {
    let setting = |flag: &str, variable: &str| {
        let value = args.value(flag).or_else(|| env.get(variable).map(String::as_str));
        value.filter(|text| !text.is_empty())
    };
    for (flag, variable) in [("namespace", "CONSUL_NAMESPACE"), ("partition", "CONSUL_PARTITION")] {
        let source = if args.value(flag).is_some() { flag } else { variable };
        namespace::check(source, setting(flag, variable).unwrap_or_default())?;
    }

    let token_file = token::file(args, |name| env.get(name).cloned()).filter(|_| token.is_some());
    let dc = args.text("datacenter").map(|dc| ("dc", dc.to_owned()));
    let query =
        dc.into_iter().chain(args.is_set("stale").then(|| ("stale", String::new()))).collect();
    AgentConnection::new(ConnectionConfig { setting: &setting, token, token_file, query })
}

/// Waits for a signal that ends the command.
async fn interrupted(interrupt: &mut Option<Interrupt>) {
    match interrupt {
        Some(interrupt) => interrupt.wait().await,
        // Without a handler, the default action of the signal ends the process.
        None => drop(tokio::signal::ctrl_c().await),
    }
}

/// Exits shortly after Ctrl-C, even if writing the output blocks.
fn exit_when_interrupted() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let wait = async {
        let interrupted = tokio::signal::ctrl_c().await;
        tokio::time::sleep(OUTPUT_TIMEOUT).await;
        interrupted
    };
    let exit = move || {
        if runtime.block_on(wait).is_ok() {
            process::exit(0);
        }
    };
    thread::Builder::new().name("interrupt".to_owned()).spawn(exit).map(drop)
}
