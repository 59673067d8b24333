//! Decides whether to accept a new connection, or an enrolment: an agent's request for a
//! certificate.
//!
//! A handshake takes about a millisecond of CPU time, before the peer is authenticated. With many
//! simultaneous handshakes, addresses are validated first (QUIC Retry), so that packets with forged
//! addresses cost nothing. One address can use at most half of the handshakes.
//!
//! The number of enrolments is limited at a time and per second. Each costs two signatures and a
//! check of the agent's credentials, and anyone who reaches the port can begin one. They are
//! counted after the handshake, so their addresses cannot be forged.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::config::LinkLimits;

/// Maximum number of enrolments at a time.
const ACTIVE_MAX: usize = 64;

/// Maximum number of enrolments per second: Consul's default for `csr_max_per_second`.
const PER_SECOND_MAX: usize = 50;

/// One IP address may use each limit of enrolments divided by this: 16 at a time, and 12 per
/// second. That is more than one agent needs, because many agents can share an address.
const SHARE_OF_ADDRESS: usize = 4;

/// Number of current handshakes, in total and by address.
#[derive(Debug, Default)]
pub(crate) struct HandshakeAdmission(AddressCounts);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AdmissionDecision {
    /// Start the handshake. Call [`HandshakeAdmission::handshake_ended`] afterwards.
    Admit,
    /// Validate the address first.
    ValidateAddress,
    Refuse,
}

impl HandshakeAdmission {
    /// Decides about a handshake, and counts it if it is admitted. `open` is the number of open
    /// connections, and `proven` tells whether the peer's address has been validated.
    pub(crate) fn decide(
        &mut self,
        limits: &LinkLimits,
        open: usize,
        from: IpAddr,
        proven: bool,
    ) -> AdmissionDecision {
        if open >= limits.connections
            || self.0.total >= limits.handshakes
            || self.0.from(from) >= limits.handshakes.div_ceil(2)
        {
            return AdmissionDecision::Refuse;
        }
        if !proven && self.0.total >= limits.handshakes / 8 {
            return AdmissionDecision::ValidateAddress;
        }
        self.0.add(from);
        AdmissionDecision::Admit
    }

    pub(crate) fn handshake_ended(&mut self, from: IpAddr) {
        self.0.remove(from);
    }
}

/// Keeps an enrolment counted as active until it is dropped.
pub(crate) struct AdmittedEnrolment<'a> {
    limits: &'a Mutex<EnrolmentLimits>,
    from: IpAddr,
}

impl Drop for AdmittedEnrolment<'_> {
    fn drop(&mut self) {
        self.limits.lock().ended(self.from);
    }
}

/// Limits enrolments. Agents that are refused try again later.
#[derive(Debug, Default)]
pub(crate) struct EnrolmentLimits {
    active: AddressCounts,
    /// The enrolments that were admitted since `second_began`, including those that have ended.
    recent: AddressCounts,
    second_began: Option<Instant>,
}

impl EnrolmentLimits {
    /// Admits an enrolment and counts it until the result is dropped; `None` if a limit is reached.
    pub(crate) fn admit(
        limits: &Mutex<Self>,
        now: Instant,
        from: IpAddr,
    ) -> Option<AdmittedEnrolment<'_>> {
        limits.lock().count(now, from).then(|| AdmittedEnrolment { limits, from })
    }

    fn count(&mut self, now: Instant, from: IpAddr) -> bool {
        if self.second_began.is_none_or(|began| now >= began + Duration::from_secs(1)) {
            self.second_began = Some(now);
            self.recent = AddressCounts::default();
        }
        let admitted = is_below(ACTIVE_MAX, &self.active, from)
            && is_below(PER_SECOND_MAX, &self.recent, from);
        if admitted {
            self.active.add(from);
            self.recent.add(from);
        }
        admitted
    }

    fn ended(&mut self, from: IpAddr) {
        self.active.remove(from);
    }
}

fn is_below(limit: usize, counts: &AddressCounts, from: IpAddr) -> bool {
    counts.total < limit && counts.from(from) < limit / SHARE_OF_ADDRESS
}

/// Counts handshakes or enrolments in total and by IP address, so that both numbers can be limited.
#[derive(Debug, Default, PartialEq)]
struct AddressCounts {
    total: usize,
    by_addr: BTreeMap<IpAddr, usize>,
}

impl AddressCounts {
    fn from(&self, addr: IpAddr) -> usize {
        self.by_addr.get(&addr).copied().unwrap_or(0)
    }

    fn add(&mut self, addr: IpAddr) {
        self.total += 1;
        *self.by_addr.entry(addr).or_default() += 1;
    }

    fn remove(&mut self, addr: IpAddr) {
        self.total = self.total.saturating_sub(1);
        match self.by_addr.get_mut(&addr) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                self.by_addr.remove(&addr);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: LinkLimits =
        LinkLimits { connections: 100, handshakes: 16, streams: 1, large_bodies: 1 };

    fn addr(n: u32) -> IpAddr {
        IpAddr::from(n.to_be_bytes())
    }

    #[test]
    fn addresses_are_validated_under_load_and_limited_to_half_the_handshakes() {
        let mut admission = HandshakeAdmission::default();
        for _ in 0..2 {
            assert_eq!(admission.decide(&LIMITS, 0, addr(1), false), AdmissionDecision::Admit);
        }
        assert_eq!(
            admission.decide(&LIMITS, 0, addr(1), false),
            AdmissionDecision::ValidateAddress
        );
        for _ in 2..8 {
            assert_eq!(admission.decide(&LIMITS, 0, addr(1), true), AdmissionDecision::Admit);
        }
        assert_eq!(admission.decide(&LIMITS, 0, addr(1), true), AdmissionDecision::Refuse);
        for _ in 8..16 {
            assert_eq!(admission.decide(&LIMITS, 0, addr(2), true), AdmissionDecision::Admit);
        }
        assert_eq!(admission.decide(&LIMITS, 0, addr(3), true), AdmissionDecision::Refuse);
        admission.handshake_ended(addr(1));
        assert_eq!(admission.decide(&LIMITS, 0, addr(3), true), AdmissionDecision::Admit);
    }

    #[test]
    fn a_full_endpoint_refuses_connections() {
        let mut admission = HandshakeAdmission::default();
        assert_eq!(admission.decide(&LIMITS, 100, addr(1), true), AdmissionDecision::Refuse);
        assert_eq!(admission.0, AddressCounts::default());
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_is_limited_in_total_and_by_address() {
        let mut limits = EnrolmentLimits::default();
        let now = Instant::now();
        let mut admitted = |now, n| {
            let admitted = limits.count(now, addr(n));
            if admitted {
                limits.ended(addr(n));
            }
            admitted
        };
        let from_one = (0..100).filter(|_| admitted(now, 1)).count();
        assert_eq!(from_one, PER_SECOND_MAX / SHARE_OF_ADDRESS);
        let from_others = (2..100).filter(|n| admitted(now, *n)).count();
        assert_eq!((from_one + from_others), PER_SECOND_MAX);
        assert!(admitted(now + Duration::from_secs(1), 1));
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_at_a_time_is_limited() {
        let mut limits = EnrolmentLimits::default();
        let start = Instant::now();
        let second = |n: u32| start + Duration::from_secs(n.into());
        let active = (0..200).filter(|n| limits.count(second(*n), addr(n % 20))).count();
        assert_eq!(active, ACTIVE_MAX);
        assert!(!limits.count(second(300), addr(99)));
        limits.ended(addr(1));
        assert!(limits.count(second(301), addr(99)));
        limits.ended(addr(99));
        for n in 0..20 {
            (0..4).for_each(|_| limits.ended(addr(n)));
        }
        assert_eq!(limits.active, AddressCounts::default());
    }

    #[tokio::test(start_paused = true)]
    async fn refused_enrolments_free_no_place() {
        let limits = Mutex::default();
        let second = |n| Instant::now() + Duration::from_secs(n);
        let from_one = ACTIVE_MAX / SHARE_OF_ADDRESS;
        let admitted: Vec<_> =
            (0..40).filter_map(|n| EnrolmentLimits::admit(&limits, second(n), addr(1))).collect();
        assert_eq!(admitted.len(), from_one);
        drop(admitted);
        assert_eq!(limits.lock().active, AddressCounts::default());
    }
}
