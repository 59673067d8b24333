//! Assembles and starts a simulated node, as a process does.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use api::{
    acl::AclSettings,
    catalog::Text,
    failover_policy::FailoverPolicy,
    rpc::{acl::Confidential, keyring::IndexedKeys},
};
use certs::{
    identity::Identity,
    link::{self, AcceptPolicy, LinkEndpoint, LinkLimits, Listener},
};
use dc_server::{
    acl::{engine::AclEngine, login::KeySets, replication_status::ReplicationStatus},
    blocking::WaitLimits,
    catalog_replication::MirrorPuller,
    cluster_id::{self, ClusterId},
    config_replication::RecordReplicator,
    dispatch::{self, Dispatcher, RequestTimeouts, acl::AclContext, route::DatacenterNames},
    failover::{
        Failover, LocalState, drain::coordinator::DrainCoordinator, recorder::FailoverRecorder,
    },
    gossip_keys::RaftCluster,
    leader::{
        BootstrapAgreement, LeaderConfig, LeaderTasks,
        cluster_search::{ClusterSearch, SearchConfig},
        health::AutopilotHandle,
        session_expiry,
    },
    link_service::LinkService,
    mirror::{self, MIRRORS_TAG, Mirrors},
    primary::PrimaryHandle,
    promotion::PromotionTask,
    query::{QueryEngine, link_replies::LinkReplies},
    removals::RemovalStore,
    server::{FederationService, ServerAgent, watch_leader},
};
use lan_agent::{
    gossip_keys::{KeyUpdater, KeyUpdaterConfig, KeysInUse, ServerCluster, selection},
    link_client::{ClientLinkService, LinkRpcClient, LinkStatePuller},
    pool::{self, LanPool, encryption::KeyRing},
};
use raft::{
    Raft, StartError,
    disk::{Disk, DiskError, MemoryDisk},
    network::link::RaftLinkTransport,
    recovery::{self, RecoveryError},
};
use rand::{RngExt, rngs::SmallRng};
use state::autopilot::AutopilotSettings;
use tempfile::TempDir;
use time::OffsetDateTime;
use topology::{Datacenter, MemberProfile, NodeRole, gossip};
use wan_federation::{Detours, Federation, Randomness, Runner};

use crate::{credentials::Credentials, simulated_network::SimulatedNetwork};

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
    /// LAN addresses of the datacenter's servers.
    pub join: Vec<String>,
    /// WAN addresses of all servers.
    pub join_wan: Vec<String>,
    pub bootstrap_expect: usize,
    /// The failover policy; `None` without a federation.
    pub failover: Option<FailoverPolicy>,
    /// The setting `encrypt`; `None` if gossip is not encrypted.
    pub gossip_key: Option<Text>,
    pub settings: ServerSettings,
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
        let names = DatacenterNames { home: self.me.dc.clone(), primary };
        let coordinates = spawned(raft::coordinates::writer(raft.clone()));
        let sessions = spawned(session_expiry::start(raft.clone()));
        let (federation, runner) = self.federation(&link, &raft).unzip();
        let mirrors = Mirrors::new(mirror::MirrorSettings::default());
        let failover = self.failover(&raft, &mirrors, federation.clone());
        let autopilot = autopilot(self.settings.stabilization);
        let context = dispatch::Context {
            mesh: Default::default(),
            datacenters: names.clone(),
            raft: raft.clone(),
            link: link.clone(),
            federation: federation.clone(),
            removals: RemovalStore::open(None).0,
            pool: pool.clone(),
            server_status: status.clone(),
            mirrors: mirrors.clone(),
            coordinates,
            sessions,
            failover: failover.clone(),
            acl: self.acl(&raft, &link),
            autopilot: autopilot.clone(),
            gossip_key: Confidential(self.gossip_key.clone()),
        };
        let dispatch = Dispatcher::new(context, timeouts(), self.seed);
        let search = self.cluster_search(&link, &pool, federation.as_ref());
        let (agreement, tasks) = (BootstrapAgreement::new(search), self.leader_config(autopilot));
        let expect = tasks.expect;
        let tasks = LeaderTasks::new(tasks, &raft, (&pool, federation.as_ref()), &link, &agreement);
        tokio::spawn(tasks.run());
        let gossip_keys = dispatch.gossip_keys_in_use().clone();
        let cluster = Arc::new(RaftCluster(raft.clone()));
        self.update_gossip_keys(&link, &pool, gossip_keys, Some(cluster));
        let service = LinkService {
            dispatch: dispatch.clone(),
            raft: raft.clone(),
            pool: pool.clone(),
            agreement,
            expect,
            federation: federation.clone(),
            replies: LinkReplies::default(),
        };
        tokio::spawn(listener.serve(Arc::new(service)));
        if let Some(federation) = federation.clone() {
            let (datacenters, requests) = (names, promotions);
            let (raft, dispatch) = (raft.clone(), dispatch.clone());
            let task = PromotionTask { datacenters, raft, dispatch, federation, requests };
            self.replicate(&task, mirrors, failover);
            tokio::spawn(task.run());
        }
        let server = ServerAgent { dispatch, raft, federation, pool, server_status: status };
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
            join: self.join.clone(),
            joins_wan: federation.is_some(),
        })
    }

    /// Access control is disabled.
    fn acl(&self, raft: &Raft, link: &LinkEndpoint) -> AclContext {
        let (settings, view) = (AclSettings::default(), raft.view().clone());
        AclContext {
            engine: AclEngine::new(settings, self.me.dc.clone(), view, link.clock()),
            replication: ReplicationStatus::new(false),
            key_sets: KeySets::default(),
            data_dir: None,
        }
    }

    fn leader_config(&self, autopilot: AutopilotHandle) -> LeaderConfig {
        LeaderConfig {
            dc: self.me.dc.clone(),
            me: self.me.name.clone(),
            expect: Some(self.bootstrap_expect),
            autopilot,
            cluster: cluster_id::generate(self.seed, self.boot_ms()),
        }
    }

    /// Starts to copy data from other datacenters, and to record failovers and drains.
    fn replicate(&self, task: &PromotionTask, mirrors: Mirrors, failover: Arc<Failover>) {
        tokio::spawn(FailoverRecorder::new(failover.clone(), task.raft.clone()).run());
        let coordinator = DrainCoordinator {
            failover,
            raft: task.raft.clone(),
            federation: task.federation.clone(),
            dispatch: task.dispatch.clone(),
            schedule: None,
        };
        tokio::spawn(coordinator.run());
        let (dispatch, seed) = (task.dispatch.clone(), self.seed);
        let federation = task.federation.clone();
        let puller = MirrorPuller { mirrors, dispatch: dispatch.clone(), federation, seed };
        tokio::spawn(puller.run());
        let replicator = RecordReplicator {
            datacenters: task.datacenters.clone(),
            raft: task.raft.clone(),
            dispatch,
            bootstrap: Vec::new(),
            status: ReplicationStatus::new(false),
            seed,
        };
        tokio::spawn(replicator.run());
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
        };
        let bound = Federation::bind(config, &self.network);
        let (federation, runner) = bound.expect("the address is free");
        let (cluster_id, _) = ClusterId::open(None);
        tokio::spawn(cluster_id.run(raft.clone(), federation.clone()));
        Some((federation, runner))
    }

    /// Assembles and starts a client agent.
    pub(super) fn client(self) -> (LinkRpcClient, LanPool) {
        let (link, listener) = self.link();
        tokio::spawn(listener.serve(Arc::new(ClientLinkService)));
        let pool = self.pool(&link);
        self.update_gossip_keys(&link, &pool, KeysInUse::new(self.initial_keys()), None);
        let (client, run) =
            LinkRpcClient::new(self.me.dc.clone(), link, pool.clone(), None, self.seed);
        tokio::spawn(run);
        (client, pool)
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
        let config = link::LinkConfig {
            addr: me.link.unwrap_or(SocketAddr::new(me.addr.ip(), 0)),
            keys: self.credentials.issue(&identity, self.wall_time),
            me: identity,
            accept: AcceptPolicy::Datacenter(me.dc.clone()),
            profile: link::NetworkProfile::Lan,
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
