//! Runs the probe of a check. Errors become results.

use std::{sync::Arc, time::Duration};

use api::{
    catalog::Text,
    definition::{CheckDefinition, HttpProbe, Probe, TargetProbe},
};
use certs::resolver::HostResolver;
use client::{
    exchange::IoStream,
    forward_proxy::{Destination, ForwardProxies, RoutedStream, Traffic},
};
use futures::future::BoxFuture;
use primitives::duration;
use tokio::{net::TcpStream, time::timeout};

use super::{
    CheckResult,
    connect::{CheckConnectError, CheckTarget},
    docker::{DockerClient, DockerHost, DockerRunner},
    grpc, h2ping, http, os_service,
    process::CheckProgram,
    schedule::DELAY_MAX,
    script, tcp,
    tls::{AlpnOffer, CheckCredentials, ProbeTls},
    udp,
};
use crate::sockets::own_connections::OwnConnections;

/// Default timeout of programs, as in Consul.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(30);

/// Default timeout of requests, as in Consul.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// What all probes of an agent share.
pub(super) struct ProbeContext {
    pub(super) tls: ProbeTls,
    pub(super) resolver: HostResolver,
    docker: DockerHost,
    proxies: ForwardProxies,
    connections: OwnConnections,
}

/// A probe that can run repeatedly, one run at a time.
pub(super) trait ProbeRunner: Send {
    /// Runs the probe once. Dropping the future stops the run.
    fn run_once(&mut self) -> BoxFuture<'_, CheckResult>;
}

/// What has to be done for a check.
pub(super) enum PreparedCheck {
    /// Run it at an interval.
    Probe(Box<dyn ProbeRunner>),
    /// Nothing: its status is reported through the API.
    Reported,
    /// Follow other checks.
    Alias {
        /// Empty for this node.
        node: Text,
        /// ID of the service; empty for the node itself.
        service: Text,
    },
}

struct ConfiguredProbe {
    kind: ProbeKind,
    context: Arc<ProbeContext>,
    time_limit: Duration,
    output_len_max: usize,
}

/// The type of a probe, with its state between runs.
enum ProbeKind {
    Script(CheckProgram),
    Http(HttpProbe),
    Tcp(TargetProbe),
    Udp(Text),
    Grpc(TargetProbe),
    H2Ping(TargetProbe),
    Docker(DockerRunner),
    OsService(Text, CheckProgram),
}

impl ProbeContext {
    pub(super) fn new(
        credentials: CheckCredentials,
        docker: DockerHost,
        proxies: ForwardProxies,
        connections: OwnConnections,
    ) -> Arc<Self> {
        Arc::new(Self {
            tls: ProbeTls::new(credentials),
            resolver: HostResolver::default(),
            docker,
            proxies,
            connections,
        })
    }

    /// Connects through the forward proxy of the target, if it has one. The caller enforces the deadline.
    pub(super) async fn route(
        &self,
        target: &CheckTarget,
        traffic: Traffic,
    ) -> Result<RoutedStream, String> {
        let destination = Destination { traffic, host: &target.host, port: target.port };
        self.proxies.connect(destination, self.open(target)).await
    }

    /// Connects directly to `host:port`, with TLS if the check uses it. The caller sets the deadline.
    pub(super) async fn connect(
        &self,
        check: &TargetProbe,
        address: &str,
        offer: AlpnOffer,
    ) -> Result<Box<dyn IoStream>, String> {
        let target = CheckTarget::parse(address).map_err(|error| error.to_string())?;
        let stream = self.open(&target).await.map_err(|error| error.to_string())?;
        self.secure(check, &target, offer, stream).await
    }

    async fn open(&self, target: &CheckTarget) -> Result<TcpStream, CheckConnectError> {
        target.connect(&self.resolver).await.inspect(|stream| self.connections.record(stream))
    }

    /// Starts TLS if the check uses it.
    pub(super) async fn secure(
        &self,
        check: &TargetProbe,
        target: &CheckTarget,
        offer: AlpnOffer,
        stream: TcpStream,
    ) -> Result<Box<dyn IoStream>, String> {
        if !check.use_tls {
            return Ok(Box::new(stream));
        }
        let connected = self.tls.connect(&check.tls, offer, &target.host, stream).await;
        Ok(Box::new(connected.map_err(|error| error.to_string())?))
    }
}

/// Prepares a check; `output_len_max` is the length of the output to keep.
pub(super) fn prepare(
    definition: &CheckDefinition,
    output_len_max: usize,
    context: &Arc<ProbeContext>,
) -> PreparedCheck {
    let default = if is_program(&definition.probe) { PROGRAM_TIMEOUT } else { REQUEST_TIMEOUT };
    let time_limit = if definition.timeout.is_zero() { default } else { definition.timeout };
    let time_limit = time_limit.min(DELAY_MAX);

    let kind = match definition.probe.clone() {
        Probe::Ttl(_) | Probe::Maintenance => return PreparedCheck::Reported,
        Probe::Alias { node, service } => return PreparedCheck::Alias { node, service },
        Probe::Script { args } => {
            ProbeKind::Script(CheckProgram::new(args, time_limit, output_len_max))
        }
        Probe::Http(http) => ProbeKind::Http(http),
        Probe::Tcp(tcp) => ProbeKind::Tcp(tcp),
        Probe::Udp(target) => ProbeKind::Udp(target),
        Probe::Grpc(grpc) => ProbeKind::Grpc(grpc),
        Probe::H2Ping(ping) => ProbeKind::H2Ping(ping),
        Probe::Docker(docker) => {
            let client =
                DockerClient { host: context.docker.clone(), resolver: context.resolver.clone() };
            ProbeKind::Docker(DockerRunner::new(docker, client, time_limit))
        }
        Probe::OsService(name) => {
            let program = os_service::program(&name, time_limit);
            ProbeKind::OsService(name, program)
        }
    };

    let context = context.clone();
    PreparedCheck::Probe(Box::new(ConfiguredProbe { kind, context, time_limit, output_len_max }))
}

impl ProbeRunner for ConfiguredProbe {
    fn run_once(&mut self) -> BoxFuture<'_, CheckResult> {
        Box::pin(self.run())
    }
}

impl ConfiguredProbe {
    async fn run(&mut self) -> CheckResult {
        let time_limit = self.time_limit;
        let context = &*self.context;
        match &mut self.kind {
            ProbeKind::Script(program) => script::check(program).await,
            ProbeKind::OsService(name, program) => os_service::check(name, program).await,
            ProbeKind::Docker(runs) => runs.check(self.output_len_max).await,
            ProbeKind::Http(http) => {
                http::check(http, context, time_limit, self.output_len_max).await
            }
            ProbeKind::Udp(target) => udp::check(target, &context.resolver, time_limit).await,
            ProbeKind::Tcp(tcp) => {
                with_timeout(time_limit, &tcp.target, tcp::check(tcp, context)).await
            }
            ProbeKind::Grpc(grpc) => {
                with_timeout(time_limit, &grpc.target, grpc::check(grpc, context)).await
            }
            ProbeKind::H2Ping(ping) => {
                with_timeout(time_limit, &ping.target, h2ping::check(ping, context)).await
            }
        }
    }
}

/// Returns whether a probe runs a program, locally or in a container.
pub(super) fn is_program(probe: &Probe) -> bool {
    matches!(probe, Probe::Script { .. } | Probe::Docker(_) | Probe::OsService(_))
}

async fn with_timeout(
    time_limit: Duration,
    target: &str,
    result: impl Future<Output = CheckResult>,
) -> CheckResult {
    timeout(time_limit, result).await.unwrap_or_else(|_| {
        let time_limit = duration::format(time_limit);
        CheckResult::critical(format!("no response from {target} within {time_limit}"))
    })
}
