//! Wraps foca, the SWIM implementation: inputs in, effects out. Nothing is sent or scheduled until
//! the caller takes the effects from `Swim::next_effect` and carries them out.
//!
//! foca's errors concern a single packet (malformed, from this node, too long) and don't affect its
//! state. Its assertions can't be triggered by received bytes, because packets are decoded
//! completely before they are applied.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use bytes::Bytes;
use foca::{AccumulatingRuntime, BroadcastHandler, Foca, OwnedNotification, PostcardCodec, State};
use rand::rngs::SmallRng;

use super::{config::GossipConfig, identity::SwimIdentity};

/// SWIM state of a member.
pub(crate) type SwimMember = foca::Member<SwimIdentity>;

pub(crate) type SwimTimer = foca::Timer<SwimIdentity>;

/// Action requested by SWIM.
#[derive(Debug)]
pub(crate) enum SwimEffect {
    Send(SocketAddr, Bytes),
    Schedule(Duration, SwimTimer),
    Notify(OwnedNotification<SwimIdentity>),
}

/// Largest number of addresses that `Swim::members_at` searches linearly. For so few, that is
/// faster than a binary search.
const FEW_ADDRS: usize = 16;

/// Disables foca's own broadcasts: profiles are sent next to SWIM messages, not inside them.
#[derive(Debug)]
struct NoBroadcasts;

impl BroadcastHandler<SwimIdentity> for NoBroadcasts {
    type Key = &'static [u8];
    type Error = std::convert::Infallible;

    fn receive_item(
        &mut self,
        _: &[u8],
        _: Option<&SwimIdentity>,
    ) -> Result<Option<Self::Key>, Self::Error> {
        Ok(None)
    }
}

/// SWIM state of this node.
pub(crate) struct Swim {
    foca: Foca<SwimIdentity, PostcardCodec, SmallRng, NoBroadcasts>,
    effects: AccumulatingRuntime<SwimIdentity>,
    /// The size of the pool at the last [`Swim::resize`].
    members: usize,
}

impl Swim {
    pub(crate) fn new(config: &GossipConfig, me: SwimIdentity, rng: SmallRng) -> Self {
        let foca =
            Foca::with_custom_broadcast(me, config.swim(1), rng, PostcardCodec, NoBroadcasts);
        Self { foca, effects: AccumulatingRuntime::new(), members: 1 }
    }

    pub(crate) fn me(&self) -> SwimIdentity {
        *self.foca.identity()
    }

    /// Tells whether no other member is alive. Suspected members count as alive.
    pub(crate) fn is_alone(&self) -> bool {
        self.foca.num_members() == 0
    }

    /// Returns the SWIM state of all other members, including those that are down.
    pub(crate) fn members(&self) -> BTreeMap<SocketAddr, SwimMember> {
        self.foca.iter_membership_state().map(|member| (member.id().addr, member.clone())).collect()
    }

    /// Returns the SWIM state of the other members at these addresses.
    pub(crate) fn members_at(
        &self,
        addrs: impl Iterator<Item = SocketAddr>,
    ) -> BTreeMap<SocketAddr, SwimMember> {
        let mut addrs = Vec::from_iter(addrs);
        addrs.sort_unstable();
        // foca has no index, so each admission of an agent visits all members. It asks for only a
        // few addresses, and comparing them for equality is much faster than for their order.
        let is_wanted = |addr: SocketAddr| {
            if addrs.len() <= FEW_ADDRS {
                addrs.contains(&addr)
            } else {
                addrs.binary_search(&addr).is_ok()
            }
        };
        let members =
            self.foca.iter_membership_state().filter(|member| is_wanted(member.id().addr));
        members.map(|member| (member.id().addr, member.clone())).collect()
    }

    pub(crate) fn member(&self, addr: SocketAddr) -> Option<&SwimMember> {
        self.foca.iter_membership_state().find(|member| member.id().addr == addr)
    }

    pub(crate) fn suspects(&self) -> impl Iterator<Item = SocketAddr> {
        let suspects = self.foca.iter_members().filter(|member| member.state() == State::Suspect);
        suspects.map(|member| member.id().addr)
    }

    /// Sends a join request to an address.
    pub(crate) fn announce(&mut self, to: SocketAddr) -> Result<(), foca::Error> {
        // Boot number 0 matches any process.
        self.foca.announce(SwimIdentity { addr: to, boot: 0 }, &mut self.effects)
    }

    /// Handles a SWIM message. If `reached` is set, a join request is accepted even if it was sent
    /// to another address of this node than the advertised one.
    pub(crate) fn handle(&mut self, message: &[u8], reached: bool) -> Result<(), foca::Error> {
        let result = match self.with_own_destination(message).filter(|_| reached) {
            Some(message) => self.foca.handle_data(&message, &mut self.effects),
            None => self.foca.handle_data(message, &mut self.effects),
        };
        self.resume_probing();
        result
    }

    /// Returns a copy of a join request with this node's identity as its destination; `None` for
    /// any other message.
    fn with_own_destination(&self, message: &[u8]) -> Option<Vec<u8>> {
        let mut header: foca::Header<SwimIdentity> = postcard::from_bytes(message).ok()?;
        if header.message != foca::Message::Announce {
            return None;
        }
        header.dst = self.me();
        postcard::to_stdvec(&header).ok()
    }

    /// Returns the response to a probe without passing the probe to SWIM, so that a non-member can
    /// be answered without becoming a member; `None` for other messages, and for a probe of another
    /// address or boot number than this node's.
    pub(crate) fn acknowledge(&self, message: &[u8]) -> Option<Vec<u8>> {
        let (probe, _rest) =
            postcard::take_from_bytes::<foca::Header<SwimIdentity>>(message).ok()?;
        let foca::Message::Ping(number) = probe.message else { return None };
        let answer = foca::Header {
            src: self.me(),
            src_incarnation: 0,
            dst: probe.src,
            message: foca::Message::Ack(number),
        };
        postcard::to_stdvec(&answer).ok().filter(|_| probe.dst == self.me())
    }

    /// Tells whether a message is for this node's address with a lower boot number: for a previous
    /// process, or for this process before it rejoined.
    pub(crate) fn is_outdated(&self, message: &[u8]) -> bool {
        let header = postcard::take_from_bytes::<foca::Header<SwimIdentity>>(message);
        let me = self.me();
        header.is_ok_and(|(header, _rest)| header.dst.addr == me.addr && header.dst.boot < me.boot)
    }

    pub(crate) fn handle_timer(&mut self, timer: SwimTimer) -> Result<(), foca::Error> {
        let result = self.foca.handle_timer(timer, &mut self.effects);
        self.resume_probing();
        result
    }

    /// Applies member states that did not arrive in a SWIM message, such as states from a pulled
    /// member list or the engine's own suspicions. `rebroadcast` spreads those that change
    /// something.
    pub(crate) fn apply(
        &mut self,
        members: impl IntoIterator<Item = SwimMember>,
        rebroadcast: bool,
    ) {
        // Encoding an identity can't fail.
        let _applied = self.foca.apply_many(members.into_iter(), rebroadcast, &mut self.effects);
        self.resume_probing();
    }

    /// Gives this node the boot number `boot`, which must be higher than its current one, so that
    /// the new identity replaces the old one on other members. Fails if `boot` is unchanged.
    pub(crate) fn change_identity(&mut self, boot: u64) -> Result<(), foca::Error> {
        let me = SwimIdentity { boot, ..self.me() };
        let result = self.foca.change_identity(me, &mut self.effects);
        self.resume_probing();
        result
    }

    /// Removes a member that is down.
    pub(crate) fn forget(&mut self, identity: SwimIdentity) {
        // Has no effect on members that are not down.
        let _kept = self.foca.handle_timer(SwimTimer::RemoveDown(identity), &mut self.effects);
    }

    /// Resumes probing after a change of identity. Otherwise SWIM waits for the next message, which
    /// may never arrive.
    fn resume_probing(&mut self) {
        // Applying nothing can't fail.
        let _nothing = self.foca.apply_many(std::iter::empty(), false, &mut self.effects);
    }

    /// Adapts how many times SWIM sends each update to the size of the pool. Call this whenever
    /// `members`, the number of live members, changes.
    pub(crate) fn resize(&mut self, config: &GossipConfig, members: usize) {
        if members.checked_ilog10() != self.members.checked_ilog10() {
            // foca only rejects a configuration that changes its periods, and these do not depend
            // on the size.
            let _same_periods = self.foca.set_config(config.swim(members));
        }
        self.members = members;
    }

    pub(crate) fn next_effect(&mut self) -> Option<SwimEffect> {
        let sent = self.effects.to_send().map(|(to, message)| SwimEffect::Send(to.addr, message));
        sent.or_else(|| {
            self.effects.to_schedule().map(|(after, timer)| SwimEffect::Schedule(after, timer))
        })
        .or_else(|| self.effects.to_notify().map(SwimEffect::Notify))
    }
}

/// Returns the sender that a SWIM message names; `None` if the message is empty or its header is
/// invalid.
pub(crate) fn sender(message: &[u8]) -> Option<SwimIdentity> {
    let (header, _rest) = postcard::take_from_bytes::<foca::Header<SwimIdentity>>(message).ok()?;
    Some(header.src)
}

/// Removes the updates for which `is_taken` is true from a message. Returns the rest of the message and these updates;
/// `None` if there are none, or if the message is invalid.
pub(crate) fn take_updates(
    message: &[u8],
    mut is_taken: impl FnMut(&SwimMember) -> bool,
) -> Option<(Vec<u8>, Vec<SwimMember>)> {
    // foca's format: the header, the number of updates as a big-endian u16, and the updates.
    let (_, after_header) =
        postcard::take_from_bytes::<foca::Header<SwimIdentity>>(message).ok()?;
    let (count, mut rest) = after_header.split_first_chunk()?;

    let mut kept = Vec::new();
    let mut taken = Vec::new();
    for _ in 0..u16::from_be_bytes(*count) {
        let (update, after) = postcard::take_from_bytes::<SwimMember>(rest).ok()?;
        if is_taken(&update) {
            taken.push(update);
        } else {
            kept.push(&rest[..rest.len() - after.len()]);
        }
        rest = after;
    }
    if taken.is_empty() {
        return None;
    }

    let header = &message[..message.len() - after_header.len()];
    let count = u16::try_from(kept.len()).ok()?.to_be_bytes();
    Some(([header, &count, &kept.concat(), rest].concat(), taken))
}

/// Returns the message that tells a member that it was marked as failed.
pub(crate) fn failure_notice(from: SwimIdentity, to: SwimIdentity) -> Vec<u8> {
    let header =
        foca::Header { src: from, src_incarnation: 0, dst: to, message: foca::Message::TurnUndead };
    postcard::to_stdvec(&header).expect("plain values can be encoded in memory")
}

/// Returns the message that tells a member that it is suspected.
pub(crate) fn suspicion_notice(from: SwimIdentity, to: SwimIdentity, incarnation: u16) -> Vec<u8> {
    let header =
        foca::Header { src: from, src_incarnation: 0, dst: to, message: foca::Message::Gossip };
    let update = new_member(to.addr, to.boot, incarnation, State::Suspect);
    let update_count = 1_u16.to_be_bytes();
    postcard::to_stdvec(&(header, update_count, update))
        .expect("plain values can be encoded in memory")
}

pub(crate) fn new_member(
    addr: SocketAddr,
    boot: u64,
    incarnation: u16,
    state: State,
) -> SwimMember {
    foca::Member::new(SwimIdentity { addr, boot }, incarnation, state)
}
