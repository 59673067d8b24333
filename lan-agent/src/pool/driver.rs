//! The task that owns the gossip engine: applies its outputs and handles commands.

mod clear_text;
mod joins;

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::Instant,
};
use topology::{
    MemberProfile, PoolMember,
    gossip::{
        self, Actions, GossipEngine, GossipEvent, GossipInput, JoinRejection, PoolScope, Timers,
    },
};
use tracing::{debug, warn};

use self::{
    clear_text::ClearText,
    joins::{PendingJoins, resolve_all},
};
use super::{
    Config, LanPoolError, PoolCommand, PoolPublisher, StatePuller,
    encryption::{PacketCipher, read_clear_text, write_clear_text},
    events::{EventRelay, PoolEvents},
    known_addresses::{KnownAddressesFile, addresses_to_save},
    packets::{PacketSocket, recv},
    rejected_senders::{self, RejectedSenders},
    rtt::RttMeter,
    segments,
};
use crate::metrics::PoolMetrics;

/// Maximum size of a UDP packet.
const PACKET_LEN_MAX: usize = 65_536;

/// Minimum time between two publications of the members. Each copies the list, and mass joins cause
/// thousands of changes.
const PUBLISH_PAUSE: Duration = Duration::from_millis(50);

/// The same for each member of a large pool: all who watch the list go through it.
const PUBLISH_PAUSE_PER_MEMBER: Duration = Duration::from_micros(100);

/// Maximum number of concurrent state exchanges.
const PULLS_MAX: usize = 4;

/// How long the engine announces a leave.
const LEAVE_DURATION: Duration = Duration::from_millis(1200);

/// Maximum time for sending events before a leave. Each takes up to six rounds of 100 ms.
const EVENTS_DURATION: Duration = Duration::from_secs(1);

/// Interval for saving changed addresses.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// How often a node without the member list checks whether it can measure round trips.
const WAITING_PING_PAUSE: Duration = Duration::from_secs(10);

/// Results of background tasks.
enum TaskResult {
    /// The configured names are resolved.
    Resolved(Vec<SocketAddr>),
    /// The names of a join command are resolved.
    JoinResolved(Vec<SocketAddr>, Vec<String>, oneshot::Sender<Result<usize, LanPoolError>>),
    /// A server returned its full state, or could not be called.
    Pulled(MemberProfile, Result<Bytes, String>),
    AddressesSaved,
}

enum DriverTimer {
    RetryJoin,
    Publish,
    SaveAddresses,
    JoinTimeout,
    JoinInClearText(Vec<SocketAddr>),
    AnswerTimeout,
    Measure,
    FindServers,
}

pub(super) struct LanPoolDriver {
    me: MemberProfile,
    socket: Box<dyn PacketSocket>,
    gossip: gossip::Driver,
    events: PoolEvents,
    cipher: PacketCipher,
    clear_text: ClearText,
    join: Vec<String>,
    retry_interval: Duration,
    address_file: Option<KnownAddressesFile>,
    rejoin: bool,
    saved_addresses: Vec<SocketAddr>,
    puller: Arc<dyn StatePuller>,
    meter: Option<RttMeter>,
    publisher: PoolPublisher,
    metrics: PoolMetrics,
    started: Instant,
    timers: Timers<DriverTimer>,
    tasks: JoinSet<TaskResult>,
    pulls: usize,
    joins: PendingJoins,
    /// Whether a change of the members waits to be published.
    is_publish_pending: bool,
    last_publish: Option<Instant>,
    rejected: RejectedSenders,
    send_buffer: Vec<u8>,
}

impl LanPoolDriver {
    /// Creates the task of one segment.
    pub(super) fn new(
        config: Config,
        socket: Box<dyn PacketSocket>,
        puller: Arc<dyn StatePuller>,
        publisher: PoolPublisher,
        relay: Option<EventRelay>,
    ) -> Self {
        let Config { me, seed, .. } = config;
        let engine = GossipEngine::new(config.gossip, me.clone(), config.boot, seed);
        publisher.state.expects_key.store(config.expects_key, Relaxed);
        publisher.state.is_encrypted.store(config.ring.is_encrypting(), Relaxed);
        Self {
            gossip: gossip::Driver::new(engine, PoolScope::Lan),
            events: PoolEvents::new(me.addr, seed, publisher.event_log(), relay),
            cipher: PacketCipher::new(&me.dc, config.ring, seed),
            clear_text: ClearText::default(),
            meter: RttMeter::new(config.rtt_measurement, seed, &publisher),
            me,
            socket,
            join: config.join,
            retry_interval: config.retry_interval,
            address_file: config.roster.map(KnownAddressesFile::new),
            rejoin: config.rejoin,
            saved_addresses: Vec::new(),
            puller,
            publisher,
            metrics: PoolMetrics::resolve(),
            started: Instant::now(),
            timers: Timers::default(),
            tasks: JoinSet::new(),
            pulls: 0,
            joins: PendingJoins::default(),
            is_publish_pending: false,
            last_publish: None,
            rejected: RejectedSenders::default(),
            send_buffer: Vec::new(),
        }
    }

    /// Runs until the node has left or all handles are dropped.
    pub(super) async fn run(mut self, mut commands: mpsc::Receiver<PoolCommand>) {
        self.start();
        let mut buf = vec![0; PACKET_LEN_MAX];
        loop {
            let next = self.next_timer().unwrap_or_else(|| Instant::now() + PUBLISH_PAUSE);
            tokio::select! {
                biased;
                command = commands.recv() => match command {
                    None => return,
                    Some(PoolCommand::Leave { done }) => return self.leave(done).await,
                    Some(command) => self.handle_command(command),
                },
                () = tokio::time::sleep_until(next) => self.handle_timers(),
                Some(result) = self.tasks.join_next() => match result {
                    Ok(result) => self.handle_task_result(result),
                    Err(error) => warn!(%error, "LAN pool: background task failed"),
                },
                event = self.events.relayed() => {
                    self.events.handle_relayed(self.started.elapsed(), event);
                }
                packet = recv(self.socket.as_ref(), &mut buf) => self.packet(packet, &buf),
            }
        }
    }

    fn start(&mut self) {
        self.handle_input(GossipInput::Start);
        self.publish();
        if let Some(address_file) = &self.address_file {
            self.saved_addresses = address_file.load();
            self.handle_input(GossipInput::Join(self.saved_addresses.clone()));
            self.schedule(SAVE_INTERVAL, DriverTimer::SaveAddresses);
        }
        self.retry_join();
        self.schedule_ping();
        if self.publisher.is_further_segment() {
            self.find_servers();
        }
    }

    /// Passes an input to the gossip engine and applies the resulting actions.
    fn handle_input(&mut self, input: GossipInput) {
        let actions = self.gossip.handle(self.started.elapsed(), input);
        self.apply_outputs(actions);
    }

    fn apply_outputs(&mut self, actions: Actions) {
        if actions.members_changed {
            self.publish_soon();
        }
        for (to, packet) in actions.packets {
            self.send(to, &packet);
        }
        for server in actions.pulls {
            self.pull(server);
        }
        for event in actions.events {
            match event {
                GossipEvent::SeedAnswered(addr) => self.complete_joins(addr),
                GossipEvent::JoinedPool => self.publish_soon(),
                GossipEvent::Rejected { reason: JoinRejection::ByServer(reason), .. } => {
                    self.handle_rejection(&reason);
                    self.publish_soon();
                }
                _ => {}
            }
        }
    }

    fn send(&mut self, to: SocketAddr, packet: &[u8]) {
        if self.sends_clear_text(to) {
            write_clear_text(packet, &mut self.send_buffer);
        } else {
            self.cipher.encrypt_for(to, packet, &mut self.send_buffer);
        }
        match self.socket.send(to, &self.send_buffer) {
            Ok(()) => self.metrics.sent.increment(1),
            Err(error) => {
                self.metrics.send_failed.increment(1);
                debug!(%to, %error, "LAN pool: could not send a packet");
            }
        }
    }

    fn packet(&mut self, received: io::Result<(usize, SocketAddr)>, buf: &[u8]) {
        let (len, from) = match received {
            Ok(received) => received,
            // UDP sockets report ICMP errors of earlier packets. The socket remains usable.
            Err(error) => return debug!(%error, "LAN pool: receiving failed"),
        };
        self.metrics.received.increment(1);
        self.joins.record_answer(from);
        if self.cipher.ring().is_generated()
            && let Some(data) = read_clear_text(&buf[..len])
        {
            return self.handle_clear_text(from, data);
        }
        match self.cipher.decrypt_from(from, &buf[..len]) {
            Ok(data) => self.handle_packet(from, data.into()),
            Err(why) => {
                self.metrics.refused.increment(1);
                if let Some(packets) = self.rejected.count(from.ip(), self.started.elapsed()) {
                    warn!(packets, "LAN pool: {} {}", from.ip(), rejected_senders::explain(why));
                }
            }
        }
    }

    fn handle_packet(&mut self, from: SocketAddr, data: Bytes) {
        if RttMeter::is_rtt_packet(&data) {
            self.handle_rtt_packet(from, &data);
        } else if PoolEvents::is_event_packet(&data) {
            let now = self.started.elapsed();
            for answer in self.events.handle_packet(now, &data, self.gossip.engine()) {
                self.send(from, &answer);
            }
        } else {
            self.handle_input(GossipInput::Packet { from, data });
        }
    }

    fn publish_soon(&mut self) {
        if !self.is_publish_pending {
            self.is_publish_pending = true;
            let members = self.gossip.engine().alive() as f64;
            let pause = PUBLISH_PAUSE.max(PUBLISH_PAUSE_PER_MEMBER.mul_f64(members));
            let pause = self.last_publish.map_or(Duration::ZERO, |last| {
                (last + pause).saturating_duration_since(Instant::now())
            });
            self.schedule(pause, DriverTimer::Publish);
        }
    }

    fn publish(&mut self) {
        self.is_publish_pending = false;
        self.last_publish = Some(Instant::now());
        if self.gossip.engine().alive() > 1 {
            self.handle_admission();
        }
        self.end_completed_switch();
        self.publisher.publish_state(self.gossip.engine());
        self.publisher.publish(self.gossip.engine().members().cloned().collect());
        let members = self.publisher.members();
        self.metrics.alive.set(members.iter().filter(|it| it.is_alive()).count() as f64);
    }

    fn schedule(&mut self, after: Duration, timer: DriverTimer) {
        self.timers.schedule(self.started.elapsed() + after, timer);
    }

    /// Returns when the next timer of this task or of the gossip engine expires.
    fn next_timer(&self) -> Option<Instant> {
        let timers = [self.timers.next(), self.gossip.next_timer(), self.events.next_timer()];
        timers.into_iter().flatten().min().map(|at| self.started + at)
    }

    fn handle_timers(&mut self) {
        let now = self.started.elapsed();
        let actions = self.gossip.expire(now);
        self.apply_outputs(actions);
        self.publisher.publish_state(self.gossip.engine());
        for (to, packet) in self.events.expire(now, self.gossip.engine(), self.me.addr) {
            self.send(to, &packet);
        }
        while let Some(timer) = self.timers.pop(now) {
            match timer {
                DriverTimer::RetryJoin => self.retry_join(),
                DriverTimer::Publish => self.publish(),
                DriverTimer::SaveAddresses => self.save_addresses(),
                DriverTimer::JoinTimeout => self.expire_joins(),
                DriverTimer::JoinInClearText(addrs) => self.join_in_clear_text(addrs),
                DriverTimer::AnswerTimeout => self.report_unanswered(),
                DriverTimer::Measure => self.measure(),
                DriverTimer::FindServers => self.find_servers(),
            }
        }
    }

    fn measure(&mut self) {
        let Some(meter) = &mut self.meter else { return };
        let ping = meter.ping(self.started.elapsed(), self.gossip.engine(), self.me.addr);
        self.schedule_ping();
        if let Some((to, ping)) = ping {
            self.send(to, &ping);
        }
    }

    fn schedule_ping(&mut self) {
        if let Some(pause) = self.meter.as_mut().and_then(RttMeter::pause) {
            let engine = self.gossip.engine();
            let is_waiting = engine.is_queued() || engine.awaits_list();
            self.schedule(
                if is_waiting { WAITING_PING_PAUSE } else { pause },
                DriverTimer::Measure,
            );
        }
    }

    fn handle_rtt_packet(&mut self, from: SocketAddr, data: &[u8]) {
        let Some(meter) = &mut self.meter else { return };
        let now = self.started.elapsed();
        if let Some(pong) = meter.packet(now, from, data, self.gossip.engine(), &self.publisher) {
            self.send(from, &pong);
        }
    }

    /// Resolves the configured names regularly while this node is alone.
    fn retry_join(&mut self) {
        if self.join.is_empty() {
            return;
        }
        if self.gossip.engine().alive() <= 1 {
            let names = self.join.clone();
            self.tasks.spawn(async move { TaskResult::Resolved(resolve_all(&names).await.0) });
        }
        self.schedule(self.retry_interval, DriverTimer::RetryJoin);
    }

    fn pull(&mut self, from: MemberProfile) {
        if self.pulls >= PULLS_MAX {
            return;
        }
        self.pulls += 1;
        let mut request = self.gossip.engine().admission_request();
        if !self.me.segment().is_empty() {
            request = segments::encode_state(self.me.segment(), &request);
        }
        let pulling = self.puller.pull(from.clone(), request);
        self.tasks.spawn(async move { TaskResult::Pulled(from, pulling.await) });
    }

    fn handle_task_result(&mut self, result: TaskResult) {
        match result {
            TaskResult::Resolved(addrs) => {
                self.expect_answers(&addrs);
                self.handle_input(GossipInput::Join(addrs));
            }
            TaskResult::JoinResolved(addrs, failures, done) => {
                self.start_join(addrs, &failures, done)
            }
            TaskResult::Pulled(server, answer) => {
                self.pulls -= 1;
                match answer {
                    Ok(answer) => self.handle_input(GossipInput::Sync(answer)),
                    Err(reason) => self.handle_unreachable_server(&server, reason),
                }
            }
            TaskResult::AddressesSaved => {}
        }
    }

    fn handle_command(&mut self, command: PoolCommand) {
        // The result of `send` is ignored, because the caller may have stopped waiting.
        match command {
            PoolCommand::Join { addrs, done } => {
                self.tasks.spawn(async move {
                    let (found, failures) = resolve_all(&addrs).await;
                    TaskResult::JoinResolved(found, failures, done)
                });
            }
            PoolCommand::Leave { done } => drop(done),
            PoolCommand::ForceLeave { name, prune, done } => {
                let matches =
                    |it: &PoolMember| it.profile.name.as_str().eq_ignore_ascii_case(&name);
                let known = self.gossip.engine().members().any(matches);
                let _ignored = done.send(if known {
                    self.handle_input(GossipInput::ForceLeave { name, prune });
                    // The next request of the caller must see the change.
                    self.publish();
                    Ok(())
                } else {
                    Err(LanPoolError::NoMember { name })
                });
            }
            PoolCommand::Export { done } => {
                let _ignored = done.send(self.gossip.engine().export());
            }
            PoolCommand::Admit { peer, theirs, done } => {
                let now = self.started.elapsed();
                let members = self.publisher.members_of_several();
                let (answer, actions) = self.gossip.admit(now, &peer, &theirs, &members);
                self.apply_outputs(actions);
                let _ignored = done.send(answer);
            }
            PoolCommand::SetTags(changes) => {
                let mut me = self.gossip.engine().me().clone();
                for (tag, value) in changes {
                    match value {
                        Some(value) => me.tags.insert(tag.to_owned(), value),
                        None => me.tags.remove(tag),
                    };
                }
                self.handle_input(GossipInput::Update(me));
            }
            PoolCommand::LinkDown(addr) => self.handle_input(GossipInput::PathDown(addr)),
            PoolCommand::LinkUp(addr) => self.handle_input(GossipInput::PathUp(addr)),
            PoolCommand::Fire { event, done } => {
                let _ignored = done.send(self.events.fire(self.started.elapsed(), *event));
            }
            PoolCommand::SetKeys(ring) => self.set_keys(ring),
        }
    }

    /// Saves the addresses of the members if they changed.
    fn save_addresses(&mut self) {
        self.schedule(SAVE_INTERVAL, DriverTimer::SaveAddresses);
        let Some(address_file) = self.address_file.clone() else { return };
        let addrs = addresses_to_save(&self.publisher.own_members(), self.me.addr);
        // Keep the old addresses while no member is alive.
        if addrs.is_empty() || addrs == self.saved_addresses {
            return;
        }
        self.saved_addresses = addrs.clone();
        self.tasks.spawn_blocking(move || {
            address_file.save(&addrs);
            TaskResult::AddressesSaved
        });
    }

    /// Announces the leave for as long as the engine needs.
    async fn leave(mut self, done: oneshot::Sender<()>) {
        if !self.rejoin
            && let Some(address_file) = &self.address_file
        {
            address_file.remove();
        }
        // Members ignore the events of nodes that have left.
        self.run_timers(EVENTS_DURATION, |it| it.events.is_pushing()).await;
        self.handle_input(GossipInput::Leave);
        self.run_timers(LEAVE_DURATION, |_| true).await;
        self.publish();
        let _ignored = done.send(());
    }

    /// Handles timers, but no packets, while a condition holds and for a limited time.
    async fn run_timers(&mut self, duration: Duration, condition: impl Fn(&Self) -> bool) {
        let end = Instant::now() + duration;
        while condition(self)
            && let Some(next) = self.next_timer().filter(|next| *next < end)
        {
            tokio::time::sleep_until(next).await;
            self.handle_timers();
        }
    }
}
