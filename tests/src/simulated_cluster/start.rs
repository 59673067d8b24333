//! Assembles and starts a simulated node, as a process does.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use api::{
    acl::AclSettings,
    catalog::Text,
    failover_policy::FailoverPolicy,
    rpc::{acl::Confidential, keyring::IndexedKeys},
};
use certs::{identity::Identity, verify::AcceptPolicy};
use lan_agent::{
    pool::{
        self, LanPool,
        encryption::{KeyRing, generated_key},
        gossip_keys::{KeyUpdater, KeyUpdaterConfig, KeysInUse, ServerCluster, selection},
    },
    servers::{
        cluster_memory::ClusterMemory,
        link_client::{ClientLinkService, LinkRpcClient, LinkStatePuller},
    },
};
use raft::{
    Raft, StartError,
    disk::{Disk, DiskError, MemoryDisk},
    recovery::{self, RecoveryError},
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use server::{
    cluster::{
        autopilot::health::AutopilotHandle,
        bootstrap::{
            agreement::BootstrapAgreement,
            cluster_search::{ClusterSearch, SearchConfig},
        },
        confirmation,
        id::{self, ClusterId},
        keyring::{KeySetting, RaftCluster},
        raft_transport::RaftLinkTransport,
        sessions::task,
        task::{LeaderConfig, LeaderTasks},
    },
    context::{
        Context, RequestTimeouts,
        access::engine::AclEngine,
        actions::ActionLog,
        primary::{PrimaryHandle, PromotionRequest},
    },
    dispatch::{
        Dispatcher, Features,
        link_service::LinkService,
        server_agent::{FederationService, ServerAgent, watch_leader},
    },
    failover::{
        Failover, LocalState, drain::task::DrainCoordinator, returns::survey::Surveyor,
        signals::task::SignalRecorder, task::FailoverRecorder,
    },
    federation::{
        known_clusters,
        mirror::{self, MIRRORS_TAG, Mirrors, task::MirrorPuller},
        primary::task::PromotionTask,
        removal::RemovalStore,
    },
    query::{QueryEngine, blocking::WaitLimits, link_replies::LinkReplies},
    rebuild::RebuildTask,
    replication::{RecordReplicator, status::ReplicationStatus},
};
use simulated_network::SimulatedNetwork;
use state::autopilot::AutopilotSettings;
use tempfile::TempDir;
use time::OffsetDateTime;
use tokio::sync::mpsc;
use topology::{Datacenter, MemberProfile, NodeRole, gossip};
use transport::{LinkEndpoint, LinkLimits, Listener};
use wan_federation::{Detours, Federation, Randomness, Runner};

use crate::credentials::Credentials;

/// How long requests wait for a leader; the default of real servers.
const LEADER_TIMEOUT: Duration = Duration::from_secs(7);

/// Time until a server is started again that could not use its disk, as by systemd.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Sizes and timeouts of servers, small enough to matter in short simulations.
#[derive(Debug, Clone, Copy)]
pub struct ServerSettings {
    pub raft_multiplier: u8,
    /// Log entries between snapshots.
    pub snapshot_entries: u64,
    /// How long a server must be alive before it votes, or failed before it is removed from Raft.
    pub stabilization: Duration,
}

impl Default for ServerSettings {
    fn default() -> Self {
        Self { raft_multiplier: 1, snapshot_entries: 100, stabilization: Duration::from_secs(4) }
    }
}

impl ServerSettings {
    pub fn random(rng: &mut SmallRng) -> Self {
        let settings = Self {
            raft_multiplier: [1, 1, 2, 3][rng.random_range(0..4)],
            snapshot_entries: rng.random_range(20..200),
            stabilization: Duration::from_millis(rng.random_range(2_000..6_000)),
        };
        println!("{settings:?}");
        settings
    }
}

pub(super) struct NodeStart {
    pub me: MemberProfile,
    /// The configured primary datacenter.
    pub primary: Datacenter,
    pub credentials: Arc<Credentials>,
    pub network: SimulatedNetwork,
    pub disk: MemoryDisk,
    pub memory: Option<ClusterMemory>,
    /// LAN addresses of the datacenter's servers.
    pub join: Vec<String>,
    /// WAN addresses of all servers.
    pub join_wan: Vec<String>,
    pub bootstrap_expect: usize,
    /// The failover policy; `None` without a federation.
    pub failover: Option<FailoverPolicy>,
    /// The setting `encrypt`.
    pub gossip_key: Option<Text>,
    pub generates_gossip_key: bool,
    pub settings: ServerSettings,
    pub acl: AclSettings,
    /// The directory that may have a `peers.json`.
    pub recovery: Option<Arc<TempDir>>,
    pub wall_time: OffsetDateTime,
    pub seed: u64,
}

impl NodeStart {
    fn failover(&self, raft: &Raft, mirrors: &Mirrors, wan: Option<Federation>) -> Arc<Failover> {
        let queries = Arc::new(QueryEngine::new(self.me.dc.clone()));
        let local = LocalState { view: raft.view().clone(), queries };
        Failover::new(local, self.failover.clone(), false, mirrors.clone(), wan, self.seed)
    }

    /// Assembles and starts a server.
    pub(super) async fn server(self) -> ServerAgent {
        let (link, listener) = self.link();
        let pool = self.pool(&link);
        let raft = self.raft(&link, &pool).await;
        let status = spawned(watch_leader(raft.clone()));
        let (primary, promotions) = PrimaryHandle::new(self.primary.clone(), raft.view().clone());
        let (federation, runner) = self.federation(&link, &raft).unzip();
        let mirrors = Mirrors::new(mirror::MirrorSettings::default());
        let failover = self.failover(&raft, &mirrors, federation.clone());
        let autopilot = autopilot(self.settings.stabilization);
        let view = raft.view().clone();
        let context = Context {
            home: self.me.dc.clone(),
            primary,
            raft: raft.clone(),
            link: link.clone(),
            pool: pool.clone(),
            federation: federation.clone(),
            server_status: status,
            acl: AclEngine::new(self.acl.clone(), self.me.dc.clone(), view, link.clock()),
            queries: failover.local().queries.clone(),
            actions: ActionLog::open(None),
            remote_bodies: Default::default(),
            history: Default::default(),
            timeouts: timeouts(),
            seeds: self.seed.into(),
        };
        let features = Features {
            confirmation: spawned(confirmation::task::start(raft.clone(), pool.clone())),
            failover: failover.clone(),
            mirrors,
            removals: RemovalStore::open(None).0,
            coordinates: spawned(raft::coordinates::writer(raft.clone())),
            sessions: spawned(task::start(raft.clone())),
            autopilot: autopilot.clone(),
            acl_replication: ReplicationStatus::new(self.acl.enabled),
            bootstrap_sha256: None,
            mesh: Default::default(),
            gossip_key: Confidential(self.gossip_key.clone()),
            data_dir: None,
            joins_wan: federation.is_some(),
            proxies: Default::default(),
            path_prober: None,
        };
        let dispatch = Dispatcher::new(context, features);
        let search = self.cluster_search(&link, &pool, federation.as_ref());
        let agreement = BootstrapAgreement::new(search);
        let tasks = self.leader_config(autopilot);
        let tasks = LeaderTasks::new(tasks, &raft, (&pool, federation.as_ref()), &link, &agreement);
        tokio::spawn(tasks.run());
        self.maintain_gossip_keys(&dispatch);
        let service = LinkService {
            dispatch: dispatch.clone(),
            raft: raft.clone(),
            pool: pool.clone(),
            agreement,
            expect: Some(self.bootstrap_expect),
            federation: federation.clone(),
            replies: LinkReplies::default(),
        };
        tokio::spawn(listener.serve(Arc::new(service)));
        let server = ServerAgent::new(dispatch);
        self.replicate(&server, failover, promotions);
        if let Some(runner) = runner {
            let handler = FederationService { server: server.clone(), replies: Default::default() };
            tokio::spawn(runner.run(Arc::new(handler)));
        }
        server
    }

    fn cluster_search(
        &self,
        link: &LinkEndpoint,
        pool: &LanPool,
        federation: Option<&Federation>,
    ) -> ClusterSearch {
        ClusterSearch::new(SearchConfig {
            me: self.me.clone(),
            link: link.clone(),
            pool: pool.clone(),
            federation: federation.cloned(),
            join: self.join.iter().cloned().collect(),
            joins_wan: federation.is_some(),
        })
    }

    fn leader_config(&self, autopilot: AutopilotHandle) -> LeaderConfig {
        LeaderConfig {
            dc: self.me.dc.clone(),
            me: self.me.name.clone(),
            expect: Some(self.bootstrap_expect),
            autopilot,
            cluster: id::generate(self.seed, self.boot_ms()),
        }
    }

    /// Starts to copy data from other datacenters, and to record failovers and drains.
    fn replicate(
        &self,
        server: &ServerAgent,
        failover: Arc<Failover>,
        requests: mpsc::Receiver<PromotionRequest>,
    ) {
        let dispatch = &server.dispatch;
        let seed = self.seed;
        let parts = || (dispatch.context.clone(), Arc::new(server.clone()));
        let joins_wan = server.federation.is_some();
        tokio::spawn(RebuildTask { context: dispatch.context.clone(), joins_wan }.run());

        let Some(federation) = server.federation.clone() else { return };
        tokio::spawn(FailoverRecorder::new(failover, server.raft.clone()).run());
        let coordinator = DrainCoordinator {
            requests: dispatch.failover.drains.clone(),
            federation: federation.clone(),
            schedule: None,
        };
        tokio::spawn(coordinator.run());
        tokio::spawn(
            SignalRecorder::new(dispatch.failover.signals.clone(), api::acl::DefaultPolicy::Allow)
                .run(),
        );
        tokio::spawn(dispatch.failover.usage.clone().prune_usage());
        tokio::spawn(Surveyor::new(dispatch.failover.usage.clone()).run());
        tokio::spawn(dispatch.context.clone().exchange_actions());
        tokio::spawn(known_clusters::run(dispatch.context.clone(), federation.clone(), None));
        let (context, client) = parts();
        let mirrors = dispatch.mirrors().clone();
        tokio::spawn(
            MirrorPuller { mirrors, context, client, federation: federation.clone(), seed }.run(),
        );
        let (context, client) = parts();
        let status = ReplicationStatus::new(self.acl.enabled);
        tokio::spawn(RecordReplicator { context, client, bootstrap: Vec::new(), status }.run());
        let (context, client) = parts();
        tokio::spawn(PromotionTask { context, client, federation, requests }.run());
    }

    /// Joins the federation if the node has a WAN address.
    fn federation(&self, link: &LinkEndpoint, raft: &Raft) -> Option<(Federation, Runner)> {
        let addr = self.me.wan?;
        let identity =
            Identity::new(self.me.dc.clone(), NodeRole::Server, Some(self.me.name.clone()));
        let mut me = MemberProfile { addr, ..self.me.clone() };
        me.tags.insert(MIRRORS_TAG.to_owned(), String::new());
        let config = wan_federation::FederationConfig {
            me,
            bind: addr,
            lan: link.clone(),
            keys: self.credentials.issue(&identity, self.wall_time),
            join: self.join_wan.clone(),
            retry_interval: Duration::from_secs(1),
            gossip: gossip::GossipConfig::wan(),
            seed: self.seed,
            boot: self.boot_ms(),
            wall_ms: self.boot_ms(),
            removals: Vec::new(),
            randomness: Randomness::Seeded,
            detours: Detours::On,
            detection_time: wan_federation::health::DETECTION_TIME,
        };
        let bound = Federation::bind(config, &self.network);
        let (federation, runner) = bound.expect("the address is free");
        let (cluster_id, _) = ClusterId::open(None);
        tokio::spawn(cluster_id.run(raft.clone(), federation.clone()));
        Some((federation, runner))
    }

    /// Assembles and starts a client agent.
    pub(super) fn client(mut self) -> (LinkRpcClient, LanPool) {
        let dc = self.me.dc.clone();
        let memory = self.memory.take().unwrap_or_else(|| ClusterMemory::open(dc, None));
        self.me.tags.extend(memory.tag());
        let (link, listener) = self.link();
        tokio::spawn(listener.serve(Arc::new(ClientLinkService)));
        let pool = self.pool(&link);
        self.update_gossip_keys(&link, &pool, KeysInUse::new(self.initial_keys()), None);
        let client = spawned(LinkRpcClient::new(self.me.dc, link, pool.clone(), memory, self.seed));
        (client, pool)
    }

    /// Starts the tasks of a server for the gossip keys.
    fn maintain_gossip_keys(&self, dispatch: &Arc<Dispatcher>) {
        let Context { link, pool, raft, .. } = &*dispatch.context;
        let cluster = Arc::new(RaftCluster(raft.clone()));
        self.update_gossip_keys(link, pool, dispatch.keyring.in_use().clone(), Some(cluster));
        if !self.generates_gossip_key {
            return;
        }

        let dispatch = dispatch.clone();
        let configured = self.gossip_key.clone();
        let generated = generated_key(SmallRng::seed_from_u64(self.seed).random());
        tokio::spawn(async move {
            match configured {
                Some(key) => {
                    dispatch.keyring.introduce_gossip_key(key, KeySetting::Unchanged).await
                }
                None => dispatch.keyring.store_first_key(generated).await,
            }
        });
    }

    /// Keeps the gossip keys up to date. Nothing is saved, so that the node always starts with the
    /// configured key.
    fn update_gossip_keys(
        &self,
        link: &LinkEndpoint,
        pool: &LanPool,
        in_use: KeysInUse,
        cluster: Option<Arc<dyn ServerCluster>>,
    ) {
        let updater = KeyUpdater::new(KeyUpdaterConfig {
            me: self.me.clone(),
            link: link.clone(),
            pool: pool.clone(),
            cluster,
            servers: self.join.iter().map(|addr| addr.replace(":8301", ":8300")).collect(),
            setting: Confidential(self.gossip_key.clone()),
            in_use,
            files: None,
            seed: self.seed,
        });
        tokio::spawn(updater.run());
    }

    fn initial_keys(&self) -> IndexedKeys {
        selection::initial(&IndexedKeys::default(), None, self.gossip_key.as_ref())
    }

    fn link(&self) -> (LinkEndpoint, Listener) {
        let me = &self.me;
        let identity = Identity::new(me.dc.clone(), me.role, Some(me.name.clone()));
        let config = transport::LinkConfig {
            addr: me.link.unwrap_or(SocketAddr::new(me.addr.ip(), 0)),
            keys: self.credentials.issue(&identity, self.wall_time),
            me: identity,
            accept: AcceptPolicy::Datacenter(me.dc.clone()),
            profile: transport::NetworkProfile::Lan,
            seed: Some(self.seed),
            limits: LinkLimits::default(),
        };
        LinkEndpoint::bind(config, &self.network).expect("the address is free")
    }

    fn pool(&self, link: &LinkEndpoint) -> LanPool {
        let config = pool::Config {
            me: self.me.clone(),
            bind: self.me.addr,
            ring: KeyRing::parse(&self.initial_keys().keys).expect("a valid key"),
            join: self.join.clone(),
            retry_interval: Duration::from_secs(1),
            roster: None,
            rejoin: false,
            seed: self.seed,
            boot: self.boot_ms(),
            gossip: gossip::GossipConfig::lan(),
            expects_key: false,
            rtt_measurement: pool::RttMeasurement::On,
        };
        let puller = Arc::new(LinkStatePuller::new(link.clone()));
        let bound = LanPool::bind(config, Vec::new(), &self.network, puller);
        let (pool, _addr, run) = bound.expect("the address is free");
        tokio::spawn(run);
        pool
    }

    async fn raft(&self, link: &LinkEndpoint, pool: &LanPool) -> Raft {
        let config = raft::Config {
            id: self.me.id.raft_id(),
            name: self.me.name.clone(),
            addr: link.local_addr(),
            multiplier: self.settings.raft_multiplier,
            snapshot_entries: self.settings.snapshot_entries,
            seed: self.seed,
            boot_ms: self.boot_ms(),
        };
        let transport =
            Arc::new(RaftLinkTransport::new(link.clone(), self.me.dc.clone(), pool.clone()));
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let start = || async {
            if let Some(dir) = &self.recovery {
                recovery::recover(dir.path(), &self.me, &disk).await?;
            }
            Ok(Raft::start(config.clone(), disk.clone(), transport.clone()).await?)
        };
        loop {
            match start().await {
                Ok(raft) => return raft,
                Err(RecoveryError::Start(StartError::Disk(DiskError::Io { source, .. })))
                    if source.kind() == io::ErrorKind::StorageFull => {}
                Err(error) => panic!("{} does not start: {error}", self.me.name),
            }
            tokio::time::sleep(RESTART_DELAY).await;
        }
    }

    fn boot_ms(&self) -> u64 {
        u64::try_from(self.wall_time.unix_timestamp()).expect("a time after 1970") * 1_000
    }
}

/// Runs the task of a handle.
fn spawned<T>((handle, run): (T, impl Future<Output = ()> + Send + 'static)) -> T {
    tokio::spawn(run);
    handle
}

fn timeouts() -> RequestTimeouts {
    let waits = WaitLimits { default: Duration::from_secs(300), max: Duration::from_secs(600) };
    RequestTimeouts { leader: LEADER_TIMEOUT, waits }
}

fn autopilot(server_stabilization_time: Duration) -> AutopilotHandle {
    AutopilotHandle::new(AutopilotSettings {
        server_stabilization_time,
        ..AutopilotSettings::default()
    })
}
