//! When a replica may take the Lease, by the rules of Kubernetes' own controllers.
//!
//! A candidate measures on its own clock how long the Lease has not changed, so the clocks of the nodes
//! may differ. A leader that cannot renew stops before any candidate begins.

use std::time::Duration;

pub const RETRY_INTERVAL: Duration = Duration::from_secs(2);
pub const RENEW_DEADLINE: Duration = Duration::from_secs(9);

/// Shorter than the usual 15 s. After a crash, the other replica has to take over, list the objects and
/// renew the lease on the exports within the 20 s for which that lease lasts.
pub const LEASE_DURATION: Duration = Duration::from_secs(11);

#[derive(Debug, Clone, Default, PartialEq)]
pub struct LeaseState {
    /// Empty if the Lease is free.
    pub holder: String,
    pub version: String,
    pub duration: Duration,
}

#[derive(Debug, Default)]
pub struct Candidate {
    observed: LeaseState,
    observed_at: Duration,
}

impl Candidate {
    /// `now` is the time since any fixed moment.
    pub fn may_acquire(&mut self, identity: &str, lease: LeaseState, now: Duration) -> bool {
        if lease != self.observed {
            *self = Self { observed: lease, observed_at: now };
        }
        let LeaseState { holder, duration, .. } = &self.observed;
        holder.is_empty() || holder == identity || now >= self.observed_at + *duration
    }
}
