//! Tracks the outages of other datacenters, and how far their mirrors can be trusted. Pure
//! functions. Points in time count from the start of the server.
//!
//! A datacenter that is reachable again has not confirmed anything yet: its servers may have returned without the other
//! machines. So its mirror only counts again when it shows a state from after the outage.

use std::{collections::BTreeMap, time::Duration};

use topology::Datacenter;
use wan_federation::{DatacenterHealth, health::Degradation};

use crate::federation::mirror::policy::StalenessLimits;

/// An outage that ends within this time after its detection is a pause (`returns/pause.rs`). That includes the time to
/// connect again and to update the mirror.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A mirror lags when it is this many times as old as a fresh one may be.
const LAGGING_FACTOR: u32 = 3;

/// How far the instances in a mirror are confirmed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum MirrorState {
    #[default]
    Current,
    /// Older than `mirror_max_age`. Its instances keep their lookups, but no return continues.
    Behind,
    /// Much older. In addition, its instances only keep the lookups that other targets cannot carry.
    Lagging,
    /// From before an outage. Its instances are the last resort.
    Outdated,
    /// Older than `max_stale`. Its instances get no lookups.
    Expired,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outages(BTreeMap<Datacenter, Observed>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Observed {
    /// When the latest outage was first and last seen.
    outage: Option<(Duration, Duration)>,
    is_unreachable: bool,
    /// `None` without a mirror.
    mirror: Option<MirrorState>,
}

impl MirrorState {
    /// Returns the state of a mirror by its age alone.
    pub(crate) fn of(age: Duration, health: DatacenterHealth, limits: StalenessLimits) -> Self {
        // A setting below the default only sends more `?stale` reads to the datacenter itself. It must not affect failover.
        let fresh = limits.fresh.max(StalenessLimits::DEFAULT.fresh);
        let is_reachable = health.accepts_requests();
        if is_reachable && age <= fresh {
            Self::Current
        } else if age > limits.stale {
            Self::Expired
        } else if !is_reachable || health == DatacenterHealth::Degraded(Degradation::Unseen) {
            Self::Outdated
        } else if age > fresh.saturating_mul(LAGGING_FACTOR) {
            Self::Lagging
        } else {
            Self::Behind
        }
    }
}

impl Outages {
    /// Returns the observations at `now`. `datacenters` has the health of each one, and the age of its mirror.
    pub(crate) fn next(
        &self,
        datacenters: impl Iterator<Item = (Datacenter, DatacenterHealth, Option<Duration>)>,
        limits: StalenessLimits,
        now: Duration,
    ) -> Self {
        let observe = |(dc, health, age): (Datacenter, DatacenterHealth, Option<Duration>)| {
            let before = self.0.get(&dc).copied().unwrap_or_default();
            let is_unreachable = !health.accepts_requests();
            let outage = match before.outage {
                known if !is_unreachable => known,
                Some((first, _)) if before.is_unreachable => Some((first, now)),
                _ => Some((now, now)),
            };

            let mirror = age.map(|age| {
                let is_from_before = outage.is_some_and(|(_, last)| age > now - last);
                let least =
                    if is_from_before { MirrorState::Outdated } else { MirrorState::Current };
                MirrorState::of(age, health, limits).max(least)
            });
            (dc, Observed { outage, is_unreachable, mirror })
        };
        Self(datacenters.map(observe).collect())
    }

    /// Returns `None` if the datacenter had no mirror at the last observation.
    pub(crate) fn mirror(&self, dc: &Datacenter) -> Option<MirrorState> {
        self.0.get(dc)?.mirror
    }

    /// Returns whether a mirror has changed its state for another reason than the start of an outage, which decisions
    /// notice by themselves.
    pub(crate) fn changes_decisions(&self, before: &Self) -> bool {
        self.0.iter().any(|(dc, now)| {
            let has_begun = now.is_unreachable && now.mirror == Some(MirrorState::Outdated);
            now.mirror != before.mirror(dc) && !has_begun
        })
    }

    /// Returns until when the latest outage of a datacenter counts as a pause; `None` if that time is over.
    pub(crate) fn pause_end(
        &self,
        dc: &Datacenter,
        health: DatacenterHealth,
        now: Duration,
    ) -> Option<Duration> {
        let observed = self.0.get(dc)?;
        let is_new = !health.accepts_requests() && !observed.is_unreachable;
        let first = if is_new { now } else { observed.outage?.0 };
        Some(first + PAUSE_MAX).filter(|end| now < *end)
    }
}

#[cfg(test)]
mod tests {
    use DatacenterHealth::{Healthy, Lost};

    use super::*;
    use crate::failover::fixture::dc;

    /// Observes dc2 at each `(second, health, age of the mirror)`.
    fn observe(steps: &[(u64, DatacenterHealth, u64)]) -> Outages {
        steps.iter().fold(Outages::default(), |before, (now, health, age)| {
            let observed = [(dc(2), *health, Some(Duration::from_secs(*age)))].into_iter();
            before.next(observed, StalenessLimits::DEFAULT, Duration::from_secs(*now))
        })
    }

    #[test]
    fn a_mirror_from_before_an_outage_stays_outdated_until_it_is_updated() {
        let mut steps = vec![(100, Healthy, 1), (102, Lost, 3), (104, Healthy, 5)];
        assert_eq!(observe(&steps).mirror(&dc(2)), Some(MirrorState::Outdated));
        steps.push((105, Healthy, 0));
        assert_eq!(observe(&steps).mirror(&dc(2)), Some(MirrorState::Current));
    }

    #[test]
    fn a_mirror_is_worth_less_with_its_age() {
        let state = |health, age| observe(&[(1_000_000, health, age)]).mirror(&dc(2)).unwrap();
        assert_eq!(state(Healthy, 11), MirrorState::Behind);
        assert_eq!(state(Healthy, 31), MirrorState::Lagging);
        assert_eq!(
            state(DatacenterHealth::Degraded(Degradation::Unseen), 11),
            MirrorState::Outdated
        );
        assert_eq!(state(Lost, 73 * 3600), MirrorState::Expired);
    }

    #[test]
    fn an_outage_only_counts_as_a_pause_at_first() {
        let outages = observe(&[(100, Healthy, 1), (102, Lost, 3), (109, Lost, 10)]);
        let end = |now| outages.pause_end(&dc(2), Lost, Duration::from_secs(now));
        assert_eq!([end(109), end(112)], [Some(Duration::from_secs(112)), None]);
    }
}
