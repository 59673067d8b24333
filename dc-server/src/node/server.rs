//! Starts a server: Raft, the federation, the dispatcher and the leader's tasks.

use std::sync::Arc;

use api::ordered_watch::OrderedReceiver;
use lan_agent::{
    path_checks::prober::PathProber,
    pool::LanPool,
    servers::{link_client::LinkStatePuller, server_status::ServerStatus},
};
use raft::Raft;
use server::{
    acl::maintenance::AclMaintenance,
    cluster::{
        autopilot::health::AutopilotHandle, bootstrap::agreement::BootstrapAgreement, confirmation,
        leader_loss, sessions::task,
    },
    context::{
        Context, access::engine::AclEngine, actions::ActionLog, primary::PrimaryHandle,
        stretched::site_violation,
    },
    dispatch::{
        Dispatcher, Features,
        link_service::LinkService,
        server_agent::{FederationService, ServerAgent, watch_leader},
    },
    failover::{Failover, LocalState, task::FailoverRecorder, usage},
    federation::{mirror::Mirrors, removal::RemovalStore},
    mesh::task::CaRenewal,
    metrics::RaftMetrics,
    query::{QueryEngine, link_replies::LinkReplies},
    replication::status::ReplicationStatus,
};
use transport::{LinkEndpoint, Listener};
use wan_federation::{Federation, Runner};

use super::{
    BackgroundTask, Environment, LocalNode, NodeBase, NodeCore,
    core::{bind_link, start_raft, timeouts},
    enrolment, finish, gossip_keys,
    join::PoolJoiner,
    lan_pool::{bind_pool, segment_link_addresses},
    leader_tasks, wan,
};
use crate::{config::AgentConfig, data_dir::DataDir};

/// Connections and state of a server.
struct ServerCore {
    link: LinkEndpoint,
    pool: LanPool,
    raft: Raft,
    /// `None` if the WAN is disabled.
    federation: Option<Federation>,
    removals: RemovalStore,
    server_status: OrderedReceiver<ServerStatus>,
    autopilot: AutopilotHandle,
}

pub(super) async fn start(
    config: &AgentConfig,
    environment: Environment,
    base: NodeBase,
) -> anyhow::Result<LocalNode> {
    let NodeBase { me, keys, data_dir, .. } = &base;
    let data_dir = data_dir.as_ref();
    let mut tasks: Vec<BackgroundTask> = Vec::new();
    let (link, listener) = bind_link(config.addresses.link.bind, &environment, me, keys)?;
    let puller = Arc::new(LinkStatePuller::new(link.clone()));
    let (pool, run) = bind_pool(config, &environment, me, data_dir, puller)?;
    tasks.push(Box::pin(run));
    let raft = start_raft(config, &environment, data_dir, me, (&link, &pool)).await?;
    let (removals, wan) =
        wan::start_federation(config, &environment, &base, &link, &raft, &mut tasks)?;
    let (federation, runner) = wan.unzip();
    let (server_status, run) = watch_leader(raft.clone());
    tasks.push(Box::pin(run));
    let autopilot = leader_tasks::autopilot(config);
    let core = ServerCore { link, pool, raft, federation, removals, server_status, autopilot };
    let server = start_features(config, &environment, (&core, data_dir), &mut tasks);
    let ServerCore { link, pool, raft, federation, autopilot, .. } = core;
    let mesh = server.dispatch.mesh.clone();
    let client = Arc::new(server.clone());
    tasks.push(Box::pin(CaRenewal { mesh, client }.run()));
    let gossip_keys = gossip_keys::task(
        config,
        me,
        (&link, &pool),
        Some((&raft, &server.dispatch)),
        &environment,
    )?;
    tasks.push(Box::pin(gossip_keys));
    let peers = (&pool, federation.as_ref());
    let leading = (&raft, &autopilot);
    let bootstrap =
        leader_tasks::start(config, me, &environment, leading, peers, &link, &mut tasks);
    tasks.push(Box::pin(keys.clone().watch()));
    let port = config.addresses.link.advertise.port();
    tasks.extend(observe_raft(&server, bootstrap.1, port));
    tasks.extend(
        federation.clone().map(|wan| -> BackgroundTask { Box::pin(wan::flood(wan, pool.clone())) }),
    );
    let wan = federation.clone().map(|wan| (config.join_wan.clone(), wan));
    let joiner = PoolJoiner::new((config.join.clone(), pool.clone()), wan, &environment.join);
    let mut listeners = vec![listener];
    for addr in segment_link_addresses(config) {
        listeners.push(bind_link(addr, &environment, me, keys)?.1);
    }
    if let Some(issuance) = &config.issuance {
        let enrol = |listener: Listener| -> anyhow::Result<Listener> {
            let service =
                enrolment::server(config, issuance, server.clone(), &environment.proxies)?;
            Ok(listener.with_enrolment(service)?)
        };
        listeners = listeners.into_iter().map(enrol).collect::<anyhow::Result<_>>()?;
    }
    serve(&server, (listeners, runner), bootstrap, &mut tasks);
    let rpc_client = Arc::new(server.clone());
    let limiter = server.dispatch.limiter().clone();
    let core = NodeCore { link, limiter, server: Some(server), joiner, tasks };
    finish(config, &environment, base, pool, rpc_client, core)
}

/// Returns the tasks that report the state of Raft in metrics and in the log.
fn observe_raft(server: &ServerAgent, expect: Option<usize>, port: u16) -> [BackgroundTask; 2] {
    let ServerAgent { raft, pool, server_status, leaving, .. } = server.clone();
    let metrics = RaftMetrics::resolve().run(raft.clone(), site_violation);
    let loss_log = leader_loss::run(raft, pool, server_status, leaving, expect, port);
    [Box::pin(metrics), Box::pin(loss_log)]
}

/// Creates the dispatcher, and starts the tasks that use it or maintain replicated records.
fn start_features(
    config: &AgentConfig,
    environment: &Environment,
    (core, data_dir): (&ServerCore, Option<&DataDir>),
    tasks: &mut Vec<BackgroundTask>,
) -> ServerAgent {
    let ServerCore { link, pool, raft, federation, removals, server_status, autopilot } = core;
    let home = config.datacenter.clone();
    let mirrors = wan::mirrors(config);
    let (primary, promotions) = PrimaryHandle::new(config.primary().clone(), raft.view().clone());
    let (coordinates, run) = raft::coordinates::writer(raft.clone());
    tasks.push(Box::pin(run));
    let (sessions, run) = task::start(raft.clone());
    tasks.push(Box::pin(run));
    let (confirmation, run) = confirmation::task::start(raft.clone(), pool.clone());
    tasks.push(Box::pin(run));
    let failover = start_failover(config, environment, (core, data_dir), &mirrors, tasks);
    let settings = config.acl.settings.clone();
    let view = raft.view().clone();
    let replication = ReplicationStatus::new(settings.enabled);
    let context = Context {
        home: home.clone(),
        primary,
        raft: raft.clone(),
        link: link.clone(),
        pool: pool.clone(),
        federation: federation.clone(),
        server_status: server_status.clone(),
        acl: AclEngine::new(settings, home, view, link.clock()),
        queries: failover.local().queries.clone(),
        remote_bodies: Default::default(),
        history: Default::default(),
        actions: ActionLog::open(data_dir.map(DataDir::path)),
        timeouts: timeouts(config),
        seeds: environment.seed.into(),
    };
    let features = Features {
        failover,
        mirrors,
        removals: removals.clone(),
        coordinates,
        sessions,
        confirmation,
        autopilot: autopilot.clone(),
        acl_replication: replication.clone(),
        bootstrap_sha256: config.acl.bootstrap_sha256.clone(),
        mesh: config.mesh.server.clone(),
        gossip_key: gossip_keys::configured(config),
        data_dir: config.data_dir.clone(),
        joins_wan: !config.join_wan.is_empty(),
        proxies: environment.proxies.clone(),
        path_prober: config.path_checks.clone().map(|checks| PathProber::new(checks.networks)),
    };
    let server = ServerAgent::new(Dispatcher::new(context, features));
    tasks.extend(wan::tasks(config, environment.seed, &server, promotions, replication));
    if config.acl.settings.enabled {
        let context = server.dispatch.context.clone();
        let initial_management = config.acl.initial_management.clone();
        tasks.push(Box::pin(AclMaintenance { context, initial_management }.run()));
    }
    server
}

/// Creates the failover, and starts the tasks that record what has moved and what callers use.
fn start_failover(
    config: &AgentConfig,
    environment: &Environment,
    (ServerCore { raft, federation, .. }, data_dir): (&ServerCore, Option<&DataDir>),
    mirrors: &Mirrors,
    tasks: &mut Vec<BackgroundTask>,
) -> Arc<Failover> {
    let queries = Arc::new(QueryEngine::new(config.datacenter.clone()));
    let local = LocalState { view: raft.view().clone(), queries };
    let policy = config.failover.clone();
    let mirrors = mirrors.clone();
    let wan = federation.clone();
    let failover =
        Failover::new(local, policy, config.translate_wan, mirrors, wan, environment.seed);
    tasks.push(Box::pin(FailoverRecorder::new(failover.clone(), raft.clone()).run()));
    if let Some(dir) = data_dir {
        tasks.push(Box::pin(usage::store::open(
            dir.path().join(usage::store::FILE),
            failover.clone(),
        )));
    }
    failover
}

/// Answers the requests of agents and other servers, and those of other datacenters.
fn serve(
    server: &ServerAgent,
    (listeners, runner): (Vec<Listener>, Option<Runner>),
    (agreement, expect): (BootstrapAgreement, Option<usize>),
    tasks: &mut Vec<BackgroundTask>,
) {
    if let Some(runner) = runner {
        let service = FederationService { server: server.clone(), replies: LinkReplies::default() };
        tasks.push(Box::pin(runner.run(Arc::new(service))));
    }
    let ServerAgent { dispatch, raft, federation, pool, .. } = server.clone();
    let replies = LinkReplies::default();
    let service = LinkService { dispatch, raft, pool, agreement, expect, federation, replies };
    let service = Arc::new(service);
    for listener in listeners {
        tasks.push(Box::pin(listener.serve(service.clone())));
    }
}
