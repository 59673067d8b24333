//! Starts a server: Raft, the federation, the dispatcher and the leader's tasks.

use std::sync::Arc;

use lan_agent::{path_checks::prober::PathProber, pool::LanPool};
use raft::{Raft, disk};
use server::{
    acl::maintenance::AclMaintenance,
    cluster::{
        autopilot::health::AutopilotHandle,
        bootstrap::{
            agreement::BootstrapAgreement,
            cluster_search::{ClusterSearch, SearchConfig},
        },
        confirmation, id, leader_loss,
        raft_transport::RaftLinkTransport,
        sessions,
        task::{LeaderConfig, LeaderTasks},
    },
    context::{
        Context, RequestTimeouts, access::engine::AclEngine, actions::ActionLog,
        primary::PrimaryHandle, stretched::site_violation,
    },
    dispatch::{
        Dispatcher, Features,
        link_service::LinkService,
        server_agent::{FederationService, ServerAgent, watch_leader},
    },
    failover::{Failover, LocalState, task::FailoverRecorder, usage},
    federation::{
        mirror::{MirrorSettings, Mirrors, policy::StalenessLimits},
        removal::RemovalStore,
    },
    mesh::task::CaRenewal,
    metrics::RaftMetrics,
    query::{QueryEngine, blocking::WaitLimits, link_replies::LinkReplies},
    replication::status::ReplicationStatus,
};
use state::autopilot::AutopilotSettings;
use transport::{LinkEndpoint, Listener};
use wan_federation::Federation;

use super::{
    LocalNode, NodeBuilder, NodeCore, enrolment, gossip_keys, lan_pool::segment_link_addresses, wan,
};
use crate::config::AgentConfig;

/// Connections and state of a server.
struct ServerCore {
    link: LinkEndpoint,
    pool: LanPool,
    raft: Raft,
    /// `None` if the WAN is disabled.
    federation: Option<Federation>,
    removals: RemovalStore,
    /// Shared by the leader's tasks and the requests about autopilot.
    autopilot: AutopilotHandle,
}

impl NodeBuilder<'_> {
    pub(super) async fn start_server(mut self) -> anyhow::Result<LocalNode> {
        let config = self.config;
        let (link, listener) = self.bind_link(config.addresses.link.bind)?;
        let pool = self.start_pool(self.me.clone(), &link)?;
        let raft = self.start_raft(&link, &pool).await?;
        let (removals, wan) = self.start_federation(&link, &raft)?;
        let (federation, runner) = wan.unzip();

        let autopilot = autopilot(config);
        let core = ServerCore { link, pool, raft, federation, removals, autopilot };
        let server = self.start_features(&core);
        let mesh = server.dispatch.mesh.clone();
        self.tasks.add(CaRenewal { mesh, client: Arc::new(server.clone()) }.run());
        self.start_key_updates(&core.link, &core.pool, Some(&server))?;

        // The number of first voters, if this server takes part in the bootstrap.
        let expect = usize::try_from(config.bootstrap_expect).ok();
        let expect = expect.filter(|expect| *expect > 0 && !config.read_replica);
        let agreement = self.start_leader_tasks(&core, expect);
        self.tasks.add(self.keys.clone().watch());
        self.observe_raft(&server, expect);

        let ServerCore { link, pool, raft, federation, .. } = core;
        if let Some(federation) = &federation {
            self.tasks.add(wan::flood(federation.clone(), pool.clone()));
        }

        // Answer the requests of other datacenters, and those of agents and other servers.
        let listeners = self.listeners(listener, &server)?;
        if let Some(runner) = runner {
            let service =
                FederationService { server: server.clone(), replies: LinkReplies::default() };
            self.tasks.add(runner.run(Arc::new(service)));
        }
        let service = Arc::new(LinkService {
            dispatch: server.dispatch.clone(),
            raft,
            pool: pool.clone(),
            agreement,
            expect,
            federation,
            replies: LinkReplies::default(),
        });
        for listener in listeners {
            self.tasks.add(listener.serve(service.clone()));
        }

        let rpc_client = Arc::new(server.clone());
        let limiter = server.dispatch.limiter().clone();
        self.finish(NodeCore { link, pool, rpc_client, limiter, server: Some(server) })
    }

    async fn start_raft(&self, link: &LinkEndpoint, pool: &LanPool) -> anyhow::Result<Raft> {
        let Self { config, environment, me, data_dir, .. } = self;
        let disk: Arc<dyn disk::Disk> = match data_dir {
            Some(dir) => Arc::new(disk::FileDisk::open(&dir.raft())?),
            None => Arc::new(disk::MemoryDisk::new(None)),
        };
        if let Some(dir) = data_dir {
            raft::recovery::recover(&dir.raft(), me, &disk).await?;
        }

        let settings = raft::Config {
            id: me.id.raft_id(),
            name: me.name.clone(),
            addr: config.addresses.link.advertise,
            multiplier: config.raft.multiplier,
            snapshot_entries: config.raft.snapshot_threshold.unwrap_or(raft::SNAPSHOT_ENTRIES),
            seed: environment.seed,
            boot_ms: environment.boot_ms,
        };
        let wire = Arc::new(RaftLinkTransport::new(link.clone(), me.dc.clone(), pool.clone()));
        Ok(Raft::start(settings, disk, wire).await?)
    }

    /// Creates the dispatcher, and starts the tasks that use it or maintain replicated records.
    fn start_features(&mut self, core: &ServerCore) -> ServerAgent {
        let config = self.config;
        let ServerCore { link, pool, raft, federation, removals, autopilot } = core;
        let home = config.datacenter.clone();
        let mirrors = mirrors(config);
        let (primary, promotions) =
            PrimaryHandle::new(config.primary().clone(), raft.view().clone());

        let (server_status, run) = watch_leader(raft.clone());
        self.tasks.add(run);
        let (coordinates, run) = raft::coordinates::writer(raft.clone());
        self.tasks.add(run);
        let (sessions, run) = sessions::task::start(raft.clone());
        self.tasks.add(run);
        let (confirmation, run) = confirmation::task::start(raft.clone(), pool.clone());
        self.tasks.add(run);
        let failover = self.start_failover(core, mirrors.clone());

        let settings = config.acl.settings.clone();
        let replication = ReplicationStatus::new(settings.enabled);
        let waits = WaitLimits {
            default: config.limits.default_query_time,
            max: config.limits.max_query_time,
        };
        let context = Context {
            home: home.clone(),
            primary,
            raft: raft.clone(),
            link: link.clone(),
            pool: pool.clone(),
            federation: federation.clone(),
            server_status,
            acl: AclEngine::new(settings, home, raft.view().clone(), link.clock()),
            queries: failover.local().queries.clone(),
            remote_bodies: Default::default(),
            history: Default::default(),
            actions: ActionLog::open(config.data_dir.as_deref()),
            timeouts: RequestTimeouts { leader: config.rpc_hold_timeout, waits },
            seeds: self.environment.seed.into(),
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
            proxies: self.environment.proxies.clone(),
            path_prober: config.path_checks.clone().map(|checks| PathProber::new(checks.networks)),
        };
        let server = ServerAgent::new(Dispatcher::new(context, features));

        self.add_wan_tasks(&server, promotions, replication);
        if config.acl.settings.enabled {
            let context = server.dispatch.context.clone();
            let initial_management = config.acl.initial_management.clone();
            self.tasks.add(AclMaintenance { context, initial_management }.run());
        }
        server
    }

    /// Creates the failover, and starts the tasks that record what has moved and what callers use.
    fn start_failover(&mut self, core: &ServerCore, mirrors: Mirrors) -> Arc<Failover> {
        let Self { config, environment, tasks, .. } = self;
        let queries = Arc::new(QueryEngine::new(config.datacenter.clone()));
        let local = LocalState { view: core.raft.view().clone(), queries };
        let policy = config.failover.clone();
        let wan = core.federation.clone();
        let failover =
            Failover::new(local, policy, config.translate_wan, mirrors, wan, environment.seed);

        tasks.add(FailoverRecorder::new(failover.clone(), core.raft.clone()).run());
        if let Some(file) = config.data_file(usage::store::FILE) {
            tasks.add(usage::store::open(file, failover.clone()));
        }
        failover
    }

    /// Starts the tasks that a server has while it is the leader. Returns what it needs to agree with the other servers on
    /// the first voters.
    fn start_leader_tasks(
        &mut self,
        core: &ServerCore,
        expect: Option<usize>,
    ) -> BootstrapAgreement {
        let Self { config, environment, me, tasks, .. } = self;
        let ServerCore { link, pool, raft, federation, .. } = core;
        let agreement = BootstrapAgreement::new(ClusterSearch::new(SearchConfig {
            me: me.clone(),
            link: link.clone(),
            pool: pool.clone(),
            federation: federation.clone(),
            join: environment.join.lan.clone(),
            joins_wan: !config.join_wan.is_empty(),
        }));

        let cluster = id::generate(environment.seed, environment.boot_ms);
        let autopilot = core.autopilot.clone();
        let leader =
            LeaderConfig { dc: me.dc.clone(), me: me.name.clone(), expect, autopilot, cluster };
        let peers = (pool, federation.as_ref());
        tasks.add(LeaderTasks::new(leader, raft, peers, link, &agreement).run());
        agreement
    }

    /// Adds the tasks that report the state of Raft in metrics and in the log.
    fn observe_raft(&mut self, server: &ServerAgent, expect: Option<usize>) {
        let ServerAgent { raft, pool, server_status, leaving, .. } = server.clone();
        let port = self.config.addresses.link.advertise.port();
        self.tasks.add(RaftMetrics::resolve().run(raft.clone(), site_violation));
        self.tasks.add(leader_loss::run(raft, pool, server_status, leaving, expect, port));
    }

    /// Returns the main listener and those of the segments. They issue certificates if that is configured.
    fn listeners(&self, main: Listener, server: &ServerAgent) -> anyhow::Result<Vec<Listener>> {
        let Self { config, environment, .. } = self;
        let mut listeners = vec![main];
        for addr in segment_link_addresses(config) {
            listeners.push(self.bind_link(addr)?.1);
        }

        let Some(issuance) = &config.issuance else { return Ok(listeners) };
        let enrol = |listener: Listener| {
            let service =
                enrolment::server(config, issuance, server.clone(), &environment.proxies)?;
            Ok(listener.with_enrolment(service)?)
        };
        listeners.into_iter().map(enrol).collect()
    }
}

fn autopilot(config: &AgentConfig) -> AutopilotHandle {
    let options = &config.autopilot;
    AutopilotHandle::new(AutopilotSettings {
        cleanup_dead_servers: options.cleanup_dead_servers,
        last_contact_threshold: options.last_contact_threshold,
        max_trailing_logs: options.max_trailing_logs,
        min_quorum: options.min_quorum,
        server_stabilization_time: options.server_stabilization_time,
    })
}

fn mirrors(config: &AgentConfig) -> Mirrors {
    let options = &config.federation;
    let limits = StalenessLimits { fresh: options.mirror_max_age, stale: options.max_stale };
    Mirrors::new(MirrorSettings { prefixes: options.mirror_kv.clone(), limits })
}
