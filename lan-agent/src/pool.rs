//! The LAN gossip pool of a datacenter, as seen by this node.
//!
//! One task owns the gossip engine and the socket. All others use a [`LanPool`] handle, which
//! provides the current members and sends commands to the task. Packets use UDP and are encrypted
//! ([`encryption`]). Full states are exchanged over links to servers ([`StatePuller`]).
//!
//! ```text
//! socket -> decrypt -> engine -> encrypt -> socket
//!                        |-> published members     |-> StatePuller -> LanPool::admit of a server
//! ```
//!
//! A node becomes a member when a server admits it ([`LanPool::admit`]). Until then it knows no
//! other members, and [`LanPool::join_error`] returns the reason.
//!
//! A server can be a member of further LAN segments ([`segments`]). Its handle combines all of them.
//!
//! While a node has found no other member, it regularly resolves the configured addresses, and also
//! tries the members known before its restart ([`Config::roster`]). Packets that cannot be
//! decrypted are counted, and logged at a limited rate. If the send buffer is full, packets are
//! lost.

pub mod encryption;
pub mod event_log;
pub mod gossip_keys;
pub mod packets;
pub mod segments;

mod driver;
mod events;
mod known_addresses;
mod rejected_senders;
mod rtt;

use std::{
    collections::BTreeSet,
    future::Future,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use api::{
    ordered_watch::{self, OrderedReceiver, OrderedSender},
    rpc::{
        SendFuture,
        event::{EventError, UserEvent},
    },
};
use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use futures::{
    future::{join, join_all},
    stream::{FuturesUnordered, StreamExt},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use topology::{
    Coordinate, MemberProfile, NodeName, PoolMember,
    gossip::{self, NotJoined, PeerCredentials},
};

use self::{
    driver::LanPoolDriver,
    encryption::KeyRing,
    event_log::EventLog,
    events::EventRelay,
    packets::{BindError, PacketNetwork},
    segments::{MemberLists, SegmentConfig},
};

/// Interval between attempts to join while the node is alone, as in Consul.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Of each kind of request that all agents repeat; Consul's rate for coordinates.
const POLLS_PER_SECOND_MAX: f64 = 64.0;

/// How long an event waits for the first key. The members have it about a second after the first election.
const FIRST_KEY_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of queued commands. They come from operators and from state exchanges of servers.
const COMMANDS_MAX: usize = 64;

#[derive(Debug, Clone)]
pub struct Config {
    /// The profile of this node. Port 0 in its address is replaced by the actual port.
    pub me: MemberProfile,
    /// The address to listen on; port 0 selects a free port.
    pub bind: SocketAddr,
    /// Encryption keys of the pool.
    pub ring: KeyRing,
    /// Whether the servers generate a key if the pool has none.
    pub expects_key: bool,
    /// Addresses to join: `host`, `host:port`, IPv6 with or without brackets.
    pub join: Vec<String>,
    /// Interval between attempts to join.
    pub retry_interval: Duration,
    /// The file that preserves member addresses across restarts; `None` disables it.
    pub roster: Option<PathBuf>,
    /// Whether to keep that file on leave, so that the node rejoins after a restart.
    pub rejoin: bool,
    /// Seed for random choices and nonces. Must differ at each start.
    pub seed: u64,
    /// Must increase with every start, such as the time in milliseconds since 1970.
    pub boot: u64,
    /// Must be the same for all members.
    pub gossip: gossip::GossipConfig,
    pub rtt_measurement: RttMeasurement,
}

/// Whether the node measures round trips and answers the measurements of others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RttMeasurement {
    On,
    /// The node has no coordinate (`disable_coordinates`).
    Off,
}

impl RttMeasurement {
    pub fn unless_disabled(disabled: bool) -> Self {
        if disabled { RttMeasurement::Off } else { RttMeasurement::On }
    }
}

/// Exchanges full states with servers over links.
pub trait StatePuller: Send + Sync + 'static {
    /// Sends `mine` to a server (kind `LAN_STATE`) and returns its answer: its own state, or a
    /// rejection. Fails if the server's certificate is not valid. Must time out by itself.
    fn pull(&self, from: MemberProfile, mine: Bytes) -> SendFuture<Result<Bytes, String>>;
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LanPoolError {
    /// No address could be resolved, or none answered in time.
    #[error("{0}")]
    Join(String),
    /// A node answered, but no server has admitted this node yet. It continues to try.
    #[error("{0}")]
    NotAdmitted(String),
    #[error("agent: No node found with name '{name}'")]
    NoMember { name: String },
    /// This server cannot admit nodes yet.
    #[error(transparent)]
    NotReady(#[from] NotJoined),
    #[error(
        "this server is not in LAN segment {segment:?}: add the segment to the configuration of all servers, or correct that of the agent"
    )]
    NoSegment { segment: String },
    #[error("invalid request for the state of a LAN segment")]
    InvalidState,
    #[error(transparent)]
    Event(#[from] EventError),
    #[error(
        "gossip is not encrypted yet: retry when the datacenter has a leader, which generates the key"
    )]
    NoKey,
    #[error("the agent is stopping")]
    Stopped,
}

/// Why this node is not a member. `info` shows it, and errors of requests that need a server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// None of the configured addresses answered.
    #[error("no answer from {} (retry_join)", list(.0))]
    NoAnswer(Vec<SocketAddr>),
    #[error("rejected by the servers: {0}")]
    Rejected(String),
    /// A server could not be called, or one side did not accept the certificate of the other.
    #[error("cannot call server {server} at {addr}: {reason}")]
    ServerUnreachable {
        server: NodeName,
        /// Its address in the pool.
        addr: SocketAddr,
        reason: String,
    },
}

fn list(addrs: &[SocketAddr]) -> String {
    addrs.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(", ")
}

/// A handle to the pool, including the further segments of a server.
#[derive(Clone)]
pub struct LanPool {
    /// The segment of this node; empty for the default one.
    segment: Arc<str>,
    state: PoolState,
    changed: OrderedReceiver<u64>,
    commands: mpsc::Sender<PoolCommand>,
    /// The further segments.
    further: Arc<[SegmentHandle]>,
}

/// What the pool shows to all handles.
#[derive(Clone, Default)]
struct PoolState {
    members: Arc<ArcSwap<MemberLists>>,
    coordinate: Arc<ArcSwapOption<Coordinate>>,
    join_error: Arc<ArcSwapOption<JoinError>>,
    events: EventLog,
    monitors_servers: Arc<AtomicBool>,
    is_queued: Arc<AtomicBool>,
    is_encrypted: Arc<AtomicBool>,
    expects_key: Arc<AtomicBool>,
    /// The size of the pool, also while most members are not known yet.
    size: Arc<AtomicUsize>,
}

struct SegmentHandle {
    config: SegmentConfig,
    commands: mpsc::Sender<PoolCommand>,
}

/// The name of a tag with its new value; `None` removes the tag.
pub type TagChange = (&'static str, Option<String>);

pub(crate) enum PoolCommand {
    Join { addrs: Vec<String>, done: oneshot::Sender<Result<usize, LanPoolError>> },
    Leave { done: oneshot::Sender<()> },
    ForceLeave { name: String, prune: bool, done: oneshot::Sender<Result<(), LanPoolError>> },
    Export { done: oneshot::Sender<Bytes> },
    Admit { peer: PeerCredentials, theirs: Bytes, done: oneshot::Sender<Result<Bytes, NotJoined>> },
    SetTags(Vec<TagChange>),
    LinkDown(SocketAddr),
    LinkUp(SocketAddr),
    Fire { event: Box<UserEvent>, done: oneshot::Sender<Result<(), EventError>> },
    SetKeys(KeyRing),
}

/// Publishes the state of one segment to all [`LanPool`] handles.
pub(crate) struct PoolPublisher {
    /// 0: the node's own segment or the default one; otherwise a further segment.
    index: usize,
    state: PoolState,
    changed: OrderedSender<u64>,
}

pub(crate) fn channel() -> (LanPool, PoolPublisher, mpsc::Receiver<PoolCommand>) {
    let (changed, changes) = ordered_watch::channel(0);
    let (commands, inbox) = mpsc::channel(COMMANDS_MAX);
    let state = PoolState::default();
    let pool = LanPool {
        segment: "".into(),
        state: state.clone(),
        changed: changes,
        commands,
        further: Arc::default(),
    };
    (pool, PoolPublisher { index: 0, state, changed }, inbox)
}

impl PoolPublisher {
    /// Returns the publisher of the further segment number `index`.
    fn for_segment(&self, index: usize) -> Self {
        let state = PoolState { join_error: Arc::default(), ..self.state.clone() };
        Self { index, state, changed: self.changed.clone() }
    }

    /// Returns the log to which the segment adds events. The first one receives those of all.
    fn event_log(&self) -> Option<EventLog> {
        (!self.is_further_segment()).then(|| self.state.events.clone())
    }

    /// Publishes the members, sorted by name.
    pub(crate) fn publish(&self, members: Vec<PoolMember>) {
        let members = Arc::new(members);
        self.state.members.rcu(|lists| lists.replace(self.index, members.clone()));
        self.changed.send_if_modified(|version| {
            *version += 1;
            true
        });
    }

    /// Returns the members of all segments.
    fn members(&self) -> Arc<Vec<PoolMember>> {
        self.state.members.load().all.clone()
    }

    /// Returns the members of this segment.
    fn own_members(&self) -> Arc<Vec<PoolMember>> {
        self.state.members.load().segments.get(self.index).cloned().unwrap_or_default()
    }

    /// Returns the members of all segments if there are several.
    fn members_of_several(&self) -> Arc<Vec<PoolMember>> {
        let lists = self.state.members.load();
        if lists.segments.len() > 1 { lists.all.clone() } else { Arc::default() }
    }

    fn is_further_segment(&self) -> bool {
        self.index > 0
    }

    fn coordinate(&self) -> Option<Coordinate> {
        self.state.coordinate.load().as_deref().copied()
    }

    fn publish_state(&self, engine: &gossip::GossipEngine) {
        self.state.monitors_servers.store(engine.monitors_servers(), Relaxed);
        self.state.is_queued.store(engine.is_queued(), Relaxed);
        self.state.size.store(engine.size(), Relaxed);
    }

    /// Publishes the network coordinate of this node.
    pub(crate) fn set_coordinate(&self, coordinate: Coordinate) {
        self.state.coordinate.store(Some(Arc::new(coordinate)));
    }
}

impl LanPool {
    /// Opens the sockets, also those of the further `segments` that a server is a member of. Returns a
    /// handle, the advertised address, and a future that runs the pool until the node has left or all
    /// handles are dropped.
    pub fn bind(
        mut config: Config,
        segments: Vec<SegmentConfig>,
        packets: &dyn PacketNetwork,
        puller: Arc<dyn StatePuller>,
    ) -> Result<(LanPool, SocketAddr, impl Future<Output = ()> + Send + use<>), BindError> {
        let socket = packets::bind(packets, config.bind, "")?;
        if let (0, Ok(bound)) = (config.me.addr.port(), socket.local_addr()) {
            config.me.addr.set_port(bound.port());
        }
        let addr = config.me.addr;
        let (mut pool, publisher, commands) = channel();
        pool.segment = config.me.segment().into();
        let relay = (!segments.is_empty()).then(EventRelay::new);
        let mut further = Vec::new();
        let tasks = FuturesUnordered::new();
        for (segment, index) in segments.into_iter().zip(1..) {
            let socket = packets::bind(packets, segment.bind, &segment.name)?;
            let (sender, inbox) = mpsc::channel(COMMANDS_MAX);
            let config = segment.pool_config(&config, index);
            let publisher = publisher.for_segment(index);
            let driver =
                LanPoolDriver::new(config, socket, puller.clone(), publisher, relay.clone());
            tasks.push(driver.run(inbox));
            further.push(SegmentHandle { config: segment, commands: sender });
        }
        pool.further = further.into();
        let own = LanPoolDriver::new(config, socket, puller, publisher, relay);
        let run = async move {
            join(own.run(commands), tasks.collect::<()>()).await;
        };
        Ok((pool, addr, run))
    }

    /// Returns all members including this node, sorted by name.
    pub fn members(&self) -> Arc<Vec<PoolMember>> {
        self.state.members.load().all.clone()
    }

    /// Returns the number of members. A new agent in a large pool knows it before their list.
    pub fn size(&self) -> usize {
        self.members().len().max(self.state.size.load(Relaxed))
    }

    /// Returns the interval of a request that all agents repeat: `least`, or longer in a large pool.
    pub fn poll_interval(&self, least: Duration) -> Duration {
        Duration::from_secs_f64(self.size() as f64 / POLLS_PER_SECOND_MAX).max(least)
    }

    /// Tells whether the servers have asked this node to wait for its admission.
    fn is_queued(&self) -> bool {
        self.state.is_queued.load(Relaxed)
    }

    /// Tells whether this node has a gossip key.
    pub fn is_encrypted(&self) -> bool {
        self.state.is_encrypted.load(Relaxed)
    }

    /// Tells whether a client agent can leave the monitoring of its servers to gossip.
    pub(crate) fn monitors_servers(&self) -> bool {
        self.state.monitors_servers.load(Relaxed)
    }

    /// Returns the members of a LAN segment with their addresses there; `None` if this node is not in
    /// it.
    pub fn segment_members(&self, segment: &str) -> Option<Arc<Vec<PoolMember>>> {
        let index = self.segment_names().position(|it| it == segment)?;
        Some(self.state.members.load().segments.get(index).cloned().unwrap_or_default())
    }

    /// Returns the segment of this node; empty for the default one.
    pub fn segment(&self) -> &str {
        &self.segment
    }

    /// Returns the names of all segments that this node is in. For a server, the first one is the
    /// default segment, whose name is empty.
    pub fn segments(&self) -> BTreeSet<&str> {
        self.segment_names().collect()
    }

    fn segment_names(&self) -> impl Iterator<Item = &str> {
        let further = self.further.iter().map(|further| further.config.name.as_str());
        std::iter::once(self.segment()).chain(further)
    }

    /// Changes whenever the members do.
    pub fn changes(&self) -> OrderedReceiver<u64> {
        self.changed.clone()
    }

    /// Returns the network coordinate of this node; `None` if it does not measure round trips.
    pub fn coordinate(&self) -> Option<Coordinate> {
        self.state.coordinate.load().as_deref().copied()
    }

    /// Returns why this node is not a member; `None` if it is, or if the reason is not known yet.
    pub fn join_error(&self) -> Option<Arc<JoinError>> {
        self.state.join_error.load_full()
    }

    /// Joins the pool through the given addresses (`host`, `host:port`, IPv6 with or without
    /// brackets). Returns how many answered.
    pub async fn join(&self, addrs: Vec<String>) -> Result<usize, LanPoolError> {
        request(&self.commands, |done| PoolCommand::Join { addrs, done }).await?
    }

    /// Leaves the pool. Returns when the other members have been informed.
    pub async fn leave(&self) {
        // An error means that the task has ended already.
        join_all(self.tasks().map(|task| request(task, |done| PoolCommand::Leave { done }))).await;
    }

    /// Marks a failed member as left; `prune` also removes it from the list.
    pub async fn force_leave(&self, name: &str, prune: bool) -> Result<(), LanPoolError> {
        let segments = self.state.members.load().segments_to_leave(name);
        let mut left = Err(LanPoolError::NoMember { name: name.to_owned() });
        for task in segments.into_iter().filter_map(|index| self.tasks().nth(index)) {
            let command = |done| PoolCommand::ForceLeave { name: name.to_owned(), prune, done };
            left = left.or(request(task, command).await?);
        }
        left
    }

    /// Returns the complete state of the pool, for transfer to another node.
    pub async fn export(&self) -> Result<Bytes, LanPoolError> {
        request(&self.commands, |done| PoolCommand::Export { done }).await
    }

    /// Handles a `LAN_STATE` call: merges the state of the calling node and returns this server's
    /// state, or rejects the node. `peer` is the identity from its certificate.
    pub async fn admit(&self, peer: PeerCredentials, theirs: Bytes) -> Result<Bytes, LanPoolError> {
        Ok(request(&self.commands, |done| PoolCommand::Admit { peer, theirs, done }).await??)
    }

    /// The same for a [`segments::LAN_SEGMENT_STATE`] call.
    pub async fn admit_to_segment(
        &self,
        peer: PeerCredentials,
        body: Bytes,
    ) -> Result<Bytes, LanPoolError> {
        let (segment, theirs) = segments::decode_state(&body)?;
        let handle = self.further.iter().find(|further| further.config.name == segment);
        let handle =
            handle.ok_or_else(|| LanPoolError::NoSegment { segment: segment.to_owned() })?;
        Ok(request(&handle.commands, |done| PoolCommand::Admit { peer, theirs, done }).await??)
    }

    /// Changes tags of this node in all its segments.
    pub async fn set_tags(&self, changes: Vec<TagChange>) -> Result<(), LanPoolError> {
        for task in self.tasks() {
            send(task, PoolCommand::SetTags(changes.clone())).await?;
        }
        Ok(())
    }

    /// Marks the member with this LAN address as suspect, because the link to it was closed.
    pub async fn link_down(&self, addr: SocketAddr) -> Result<(), LanPoolError> {
        for (further, index) in self.further.iter().zip(1..) {
            let addr = self.state.members.load().addr_in(index, addr);
            if let Some(addr) = addr {
                send(&further.commands, PoolCommand::LinkDown(addr)).await?;
            }
        }
        send(&self.commands, PoolCommand::LinkDown(addr)).await
    }

    /// Contacts the server with this LAN address, because a link to it has opened after a failure.
    pub(crate) async fn link_up(&self, addr: SocketAddr) -> Result<(), LanPoolError> {
        send(&self.commands, PoolCommand::LinkUp(addr)).await
    }

    /// Fires an event in this datacenter. This node receives it, too.
    pub async fn fire(&self, event: UserEvent) -> Result<(), LanPoolError> {
        event.validate()?;
        self.wait_for_first_key().await?;
        let event = Box::new(event);
        Ok(request(&self.commands, |done| PoolCommand::Fire { event, done }).await??)
    }

    /// Keeps the payload of an event off the network while the members are about to get their first key.
    async fn wait_for_first_key(&self) -> Result<(), LanPoolError> {
        let mut changes = self.changes();
        let switched = async {
            while self.state.expects_key.load(Relaxed) && gossip_keys::is_switching(&self.members())
            {
                changes.changed().await.map_err(|_| LanPoolError::Stopped)?;
            }
            Ok(())
        };
        timeout(FIRST_KEY_TIMEOUT, switched).await.unwrap_or(Err(LanPoolError::NoKey))
    }

    /// The events of the pool, including those for other nodes. [`crate::Agent::events`] has those
    /// for this node.
    pub fn events(&self) -> &EventLog {
        &self.state.events
    }

    pub async fn set_keys(&self, ring: KeyRing) -> Result<(), LanPoolError> {
        for task in self.tasks() {
            send(task, PoolCommand::SetKeys(ring.clone())).await?;
        }
        Ok(())
    }

    /// The tasks of all segments, the own one first.
    fn tasks(&self) -> impl Iterator<Item = &mpsc::Sender<PoolCommand>> {
        std::iter::once(&self.commands).chain(self.further.iter().map(|it| &it.commands))
    }
}

async fn send(task: &mpsc::Sender<PoolCommand>, command: PoolCommand) -> Result<(), LanPoolError> {
    task.send(command).await.map_err(|_| LanPoolError::Stopped)
}

async fn request<T>(
    task: &mpsc::Sender<PoolCommand>,
    command: impl FnOnce(oneshot::Sender<T>) -> PoolCommand,
) -> Result<T, LanPoolError> {
    let (done, outcome) = oneshot::channel();
    send(task, command(done)).await?;
    outcome.await.map_err(|_| LanPoolError::Stopped)
}

#[cfg(test)]
mod tests;
