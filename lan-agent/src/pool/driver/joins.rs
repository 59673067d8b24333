//! Resolution of addresses to join, join commands, configured addresses that do not answer, and the reason why this node is not a
//! member yet. Each cause is logged once, and `info` shows it.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use tokio::{sync::oneshot, time::Instant};
use topology::{MemberProfile, NodeRole, PoolMember, gossip::GossipInput};
use tracing::{debug, info, warn};

use super::{DriverTimer, LanPoolDriver};
use crate::{
    pool::{JoinError, LanPoolError},
    sockets::address::resolve,
};

/// Default port of the LAN pool.
const LAN_PORT: u16 = 8301;

/// How long a join command waits for membership.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long a configured address may take to answer. It is asked several times within this time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of pending join commands.
const COMMANDS_MAX: usize = 16;

/// Maximum number of causes remembered for logging. Beyond that, causes may be logged again.
const CAUSES_MAX: usize = 64;

/// Interval of the search for the servers of a further segment until the first other member is found.
const SEARCH_INTERVAL_ALONE: Duration = Duration::from_secs(1);

/// Interval afterwards, for servers that were not reachable before. Each call carries the full state.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct PendingJoins {
    commands: Vec<JoinCommand>,
    /// Causes logged since this node was last a member.
    causes: BTreeSet<String>,
    /// Configured addresses that have not answered yet; `None` if no answer is expected.
    unanswered: Option<BTreeSet<SocketAddr>>,
}

impl PendingJoins {
    /// Records a packet from an address, even if it is unreadable.
    pub(super) fn record_answer(&mut self, from: SocketAddr) {
        if let Some(unanswered) = &mut self.unanswered {
            unanswered.remove(&from);
        }
    }
}

struct JoinCommand {
    addrs: Vec<SocketAddr>,
    until: Instant,
    done: oneshot::Sender<Result<usize, LanPoolError>>,
}

impl JoinCommand {
    fn fail(self, error: Option<&JoinError>) {
        let text = |reason: &str| {
            let texts: BTreeSet<String> =
                self.addrs.iter().map(|addr| format!("Failed to join {addr}: {reason}")).collect();
            texts.into_iter().collect::<Vec<_>>().join("; ")
        };
        let error = match error {
            Some(error) => LanPoolError::NotAdmitted(text(&error.to_string())),
            None => LanPoolError::Join(text("no answer")),
        };
        // The caller may have stopped waiting.
        let _ignored = self.done.send(Err(error));
    }
}

impl LanPoolDriver {
    pub(super) fn start_join(
        &mut self,
        addrs: Vec<SocketAddr>,
        failures: &[String],
        done: oneshot::Sender<Result<usize, LanPoolError>>,
    ) {
        if addrs.is_empty() || self.joins.commands.len() >= COMMANDS_MAX {
            let text = if addrs.is_empty() { failures.join("; ") } else { "too busy".to_owned() };
            let _ignored = done.send(Err(LanPoolError::Join(text)));
            return;
        }
        self.schedule_clear_text_join(&addrs);
        // Nodes are often configured with the addresses of all nodes, including their own. It
        // counts as answered.
        if addrs.contains(&self.me.addr) {
            let _ignored = done.send(Ok(1));
            return self.handle_input(GossipInput::Join(addrs));
        }
        let until = Instant::now() + TIMEOUT;
        self.joins.commands.push(JoinCommand { addrs: addrs.clone(), until, done });
        self.schedule(TIMEOUT, DriverTimer::JoinTimeout);
        self.handle_input(GossipInput::Join(addrs));
    }

    /// Completes join commands when one of their addresses answers as a member.
    pub(super) fn complete_joins(&mut self, addr: SocketAddr) {
        self.joins.record_answer(addr);
        let has_addr = |command: &mut JoinCommand| command.addrs.contains(&addr);
        let completed: Vec<_> = self.joins.commands.extract_if(.., has_addr).collect();
        if !completed.is_empty() {
            // The next request of the caller must see the members.
            self.publish();
        }
        for command in completed {
            let _ignored = command.done.send(Ok(1));
        }
    }

    pub(super) fn expire_joins(&mut self) {
        let now = Instant::now();
        let error = self.publisher.state.join_error.load_full();
        let error = error.filter(|error| !matches!(**error, JoinError::NoAnswer(_)));
        for command in self.joins.commands.extract_if(.., |command| command.until <= now) {
            command.fail(error.as_deref());
        }
    }

    /// Waits for answers of the configured addresses, except the own one. The addresses may be asked
    /// again in the meantime.
    pub(super) fn expect_answers(&mut self, addrs: &[SocketAddr]) {
        if self.joins.unanswered.is_some() {
            return;
        }
        let own = self.me.addr;
        // A host name often resolves to a loopback address on its own machine.
        let is_own = |addr: &SocketAddr| {
            *addr == own || (addr.ip().is_loopback() && !own.ip().is_loopback())
        };
        let others = addrs.iter().copied().filter(|addr| !is_own(addr));
        self.joins.unanswered = Some(others.collect());
        self.schedule(ANSWER_TIMEOUT, DriverTimer::AnswerTimeout);
    }

    /// Logs the configured addresses that have not answered in time.
    pub(super) fn report_unanswered(&mut self) {
        let members = self.gossip.engine().members().filter(|member| member.is_alive());
        let members: BTreeSet<SocketAddr> = members.map(|member| member.profile.addr).collect();
        let mut silent = self.joins.unanswered.take().unwrap_or_default();
        silent.retain(|addr| !members.contains(addr));
        for addr in &silent {
            if self.is_new_cause(&format!("no answer from {addr}")) {
                warn!(
                    %addr,
                    "no answer from an address in retry_join: check the address, and whether UDP \
                     packets reach it"
                );
            }
        }
        let is_alone = members.len() <= 1 && self.publisher.state.join_error.load().is_none();
        if is_alone && !silent.is_empty() {
            let error = JoinError::NoAnswer(silent.into_iter().collect());
            self.publisher.state.join_error.store(Some(Arc::new(error)));
            self.publish_soon();
        }
    }

    /// Handles a rejection by a server.
    pub(super) fn handle_rejection(&mut self, reason: &str) {
        let error = JoinError::Rejected(reason.to_owned());
        for command in self.joins.commands.drain(..) {
            command.fail(Some(&error));
        }
        if self.is_new_cause(reason) {
            warn!(reason, "rejected by the servers; retrying until the cause is resolved");
        }
        self.publisher.state.join_error.store(Some(Arc::new(error)));
    }

    /// Handles a server that could not be called for its full state.
    pub(super) fn handle_unreachable_server(&mut self, server: &MemberProfile, reason: String) {
        let MemberProfile { name, addr, .. } = server;
        let matches = |it: &PoolMember| it.is_alive() && it.profile.addr == *addr;
        if self.gossip.engine().members().any(matches) {
            return debug!(server = %name, reason, "LAN pool: could not fetch the full state");
        }
        self.handle_input(GossipInput::PathDown(*addr));
        if self.is_new_cause(&format!("{addr} {reason}")) {
            warn!(server = %name, %addr, reason, "cannot join the LAN pool through this server");
        }
        // A rejection remains the reported reason until a server admits this node.
        let known = self.publisher.state.join_error.load_full();
        let is_rejected = matches!(known.as_deref(), Some(JoinError::Rejected(_)));
        if self.gossip.engine().alive() <= 1 && !is_rejected {
            let error = JoinError::ServerUnreachable { server: name.clone(), addr: *addr, reason };
            self.publisher.state.join_error.store(Some(Arc::new(error)));
        }
    }

    /// Handles the admission of this node.
    pub(super) fn handle_admission(&mut self) {
        if self.publisher.state.join_error.swap(None).is_some() {
            info!("the servers admitted this node");
            self.joins.causes.clear();
        }
    }

    fn is_new_cause(&mut self, cause: &str) -> bool {
        if self.joins.causes.len() >= CAUSES_MAX {
            self.joins.causes.clear();
        }
        self.joins.causes.insert(cause.to_owned())
    }

    /// Finds the other servers of a further LAN segment: all servers are members of the default one.
    pub(super) fn find_servers(&mut self) {
        let members = self.publisher.members();
        let others = members.iter().filter(|it| it.is_alive() && it.profile.id != self.me.id);
        let servers = others.map(|it| &it.profile).filter(|it| it.role == NodeRole::Server);
        let servers: Vec<MemberProfile> = servers.cloned().collect();
        self.handle_input(GossipInput::ServersOfOtherSegment(servers));
        let is_alone = self.gossip.engine().alive() <= 1;
        self.schedule(
            if is_alone { SEARCH_INTERVAL_ALONE } else { SEARCH_INTERVAL },
            DriverTimer::FindServers,
        );
    }
}

/// Resolves several names. Returns the addresses, and an error text for each name that failed.
pub(super) async fn resolve_all(names: &[String]) -> (Vec<SocketAddr>, Vec<String>) {
    let mut found = Vec::new();
    let mut failures = Vec::new();
    for name in names {
        match resolve(name, LAN_PORT).await {
            Ok(addrs) => found.extend(addrs),
            Err(error) => failures.push(format!("Failed to resolve {name}: {error}")),
        }
    }
    for failure in &failures {
        warn!("LAN pool: {failure}");
    }
    (found, failures)
}
