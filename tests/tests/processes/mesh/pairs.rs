//! Runs a scenario with all four pairs of built-in proxy and Envoy: one kind as the source of connections
//! (sidecar, ingress gateway), and one as their destination (sidecar, terminating gateway).

use std::{
    net::SocketAddr,
    ops::Deref,
    sync::atomic::{AtomicU16, Ordering::Relaxed},
};

use serde_json::json;
use tests::harness::{agent::AgentProcess, client::Client, timeouts, until};

use crate::mesh::{
    envoy::fixture::{Envoy, EnvoyProcess, expect},
    proxies::fixture::{EchoClient, ProxyProcess, at, metric, register},
};

/// Defines four tests for an `async fn(Pair)`.
macro_rules! test_all_pairs {
    ($scenario:ident) => {
        mod $scenario {
            use $crate::mesh::pairs::test_all_pairs;

            test_all_pairs!($scenario, built_in_to_built_in, "built-in", "built-in");
            test_all_pairs!($scenario, built_in_to_envoy, "built-in", "newest");
            test_all_pairs!($scenario, envoy_to_built_in, "oldest", "built-in");
            test_all_pairs!($scenario, envoy_to_envoy, "newest", "oldest");
        }
    };
    ($scenario:ident, $name:ident, $source:literal, $destination:literal) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            if let Some(pair) = $crate::mesh::pairs::Pair::find($source, $destination) {
                super::$scenario(pair).await;
            }
        }
    };
}
pub(crate) use test_all_pairs;

pub(crate) struct Pair {
    pub(crate) source: Program,
    pub(crate) destination: Program,
}

pub(crate) struct Program {
    /// `None` for the built-in proxy.
    envoy: Option<Envoy>,
    /// For the statistics of its next process.
    next_port: AtomicU16,
}

pub(crate) enum Proxy {
    /// With the address of its metrics.
    BuiltIn(ProxyProcess, SocketAddr),
    Envoy(Box<EnvoyProcess>),
}

impl Pair {
    /// The names are versions of Envoy, or `built-in`. Returns `None` if the test is skipped.
    pub(crate) fn find(source: &str, destination: &str) -> Option<Self> {
        let find = |name, first_port: u16| {
            let envoy = if name == "built-in" { None } else { Some(Envoy::find(name)?) };
            Some(Program { envoy, next_port: first_port.into() })
        };
        Some(Self { source: find(source, 19000)?, destination: find(destination, 19100)? })
    }
}

impl Program {
    pub(crate) fn is_envoy(&self) -> bool {
        self.envoy.is_some()
    }

    /// `flags` are an ID, and further flags that both kinds have.
    pub(crate) async fn sidecar(&self, agent: &AgentProcess, flags: &str) -> Proxy {
        let flags = format!("-sidecar-for={flags}");
        let envoy_flags = format!("{flags} -grpc-addr={}", at(agent, 8502));
        self.start(agent, &format!("proxy {flags} -threads=2"), &envoy_flags).await
    }

    pub(crate) async fn ingress(&self, agent: &AgentProcess) -> Proxy {
        let envoy_flags = format!("-gateway=ingress -register -address={}", at(agent, 8888));
        let proxy =
            self.start(agent, &format!("ingress -address={}", agent.host), &envoy_flags).await;
        if self.is_envoy() {
            expect(&Client::new(at(agent, 8888)), "GET /ready", "200 LIVE").await;
        }
        proxy
    }

    pub(crate) async fn terminating(&self, agent: &AgentProcess) -> Proxy {
        let id = "terminating-gateway";
        self.register_envoy(agent, id, id, 8444).await;
        let built_in = format!("terminating -address={}", at(agent, 8444));
        self.start(agent, &built_in, "-gateway=terminating").await
    }

    /// Its ID is `g` and the port.
    pub(crate) async fn mesh_gateway(&self, agent: &AgentProcess, port: u16) -> Proxy {
        let id = format!("g{port}");
        self.register_envoy(agent, "mesh-gateway", &id, port).await;
        let built_in = format!("gateway -register -proxy-id={id} -address={}", at(agent, port));
        self.start(agent, &built_in, &format!("-gateway=mesh -proxy-id={id}")).await
    }

    /// With `-register`, the first check of a gateway could fail before Envoy listens.
    async fn register_envoy(&self, agent: &AgentProcess, kind: &str, id: &str, port: u16) {
        if self.is_envoy() {
            let gateway = json!({ "Kind": kind, "Name": kind, "ID": id, "Address": agent.host, "Port": port });
            register(agent, gateway).await;
        }
    }

    async fn start(&self, agent: &AgentProcess, built_in: &str, envoy_flags: &str) -> Proxy {
        let port = self.next_port.fetch_add(1, Relaxed);
        match &self.envoy {
            Some(envoy) => Proxy::Envoy(Box::new(envoy.start(agent, port, envoy_flags).await)),
            None => {
                let args = format!("{built_in} -metrics-addr={}", at(agent, port));
                Proxy::BuiltIn(ProxyProcess::start(agent, &args).await, at(agent, port))
            }
        }
    }
}

impl Proxy {
    pub(crate) fn envoy(&self) -> Option<&EnvoyProcess> {
        match self {
            Self::BuiltIn(..) => None,
            Self::Envoy(envoy) => Some(envoy),
        }
    }

    /// Returns the number of connections that a mesh gateway has passed on.
    pub(crate) async fn forwarded(&self) -> u64 {
        match self {
            Self::BuiltIn(_, addr) => metric(*addr, "causeway_proxy_forwarded{").await,
            Self::Envoy(envoy) => envoy.stat("tcp.*downstream_cx_total").await,
        }
    }

    /// Connects to the port of an upstream until this sidecar denies a connection. None may succeed.
    pub(crate) async fn wait_for_denial(&self, service: &str, upstream: SocketAddr) {
        let series = format!("causeway_proxy_failures{{service=\"{service}\",reason=\"denied\"}}");
        let count = async || match self {
            Self::BuiltIn(_, addr) => metric(*addr, &series).await,
            Self::Envoy(envoy) => envoy.stat("listener.*ssl.fail_verify_san").await,
        };
        let before = count().await;
        until(timeouts::CHANGE, "a connection is denied", async || {
            assert!(EchoClient::connect(upstream).await.is_err());
            (count().await > before).then_some(()).ok_or("none".to_owned())
        })
        .await;
    }

    /// Waits until the proxy has noticed that its agent is gone.
    pub(crate) async fn wait_for_disconnection(&self) {
        let Self::Envoy(envoy) = self else {
            return self.wait_for_log("query to the agent failed", 1).await;
        };
        until(timeouts::CHANGE, "Envoy has lost its agent", async || {
            let state = envoy.stat("control_plane.connected_state").await;
            (state == 0).then_some(()).ok_or("connected".to_owned())
        })
        .await;
    }

    pub(crate) async fn assert_nothing_rejected(&self) {
        if let Self::Envoy(envoy) = self {
            envoy.assert_nothing_rejected().await;
        }
    }
}

impl Deref for Proxy {
    type Target = ProxyProcess;

    fn deref(&self) -> &ProxyProcess {
        match self {
            Self::BuiltIn(process, _) => process,
            Self::Envoy(envoy) => &envoy.process,
        }
    }
}
