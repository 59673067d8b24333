//! Tracks the health of one datacenter over time: a problem or a recovery has to last before the
//! health changes.

use std::time::Duration;

use super::{
    BAD_LINE_AFTER, DETECTION_TIME, DatacenterHealth, DatacenterObservations, Degradation,
    HealthVerdict, LAGGING_AFTER, LEADERLESS_MIN, MIRROR_LAG_MIN, PARTIAL_MIN, RECOVERY_MIN,
    outages::{FLAPPING_OUTAGES, FLAPPING_PERIOD, RecentOutages},
    round_trip::UsualRoundTrip,
    tally::ObserverTally,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HealthEvaluator {
    verdict: HealthVerdict,
    /// How much longer than by default all servers must be unreachable before their datacenter counts as unreachable.
    tolerance: Duration,
    /// Since when no server has been reachable.
    unreachable_since: Option<Duration>,
    /// Since when no server that is up knows a leader.
    leaderless_since: Option<Duration>,
    /// Since when some servers have been down.
    partial_since: Option<Duration>,
    /// Since when the heartbeat loss has been too high.
    lossy_since: Option<Duration>,
    /// Since when the round trip has been too long.
    slow_since: Option<Duration>,
    /// When all servers were last silent. Their connections may survive that, so the age of a
    /// connection does not show for how long the datacenter has been back.
    last_silent: Option<Duration>,
    usual_rtt: UsualRoundTrip,
    outages: RecentOutages,
    /// Since when the mirror has been behind, although it could be updated.
    lagging_since: Option<Duration>,
    /// Since when there has been no problem.
    healthy_since: Option<Duration>,
}

impl HealthEvaluator {
    pub(crate) fn new(now: Duration) -> Self {
        let verdict = HealthVerdict {
            health: DatacenterHealth::Degraded(Degradation::Unseen),
            since: now,
            evidence: "not connected yet".to_owned(),
        };
        Self {
            verdict,
            tolerance: Duration::ZERO,
            unreachable_since: None,
            leaderless_since: None,
            partial_since: None,
            lossy_since: None,
            slow_since: None,
            last_silent: None,
            usual_rtt: UsualRoundTrip::new(now),
            outages: RecentOutages::default(),
            lagging_since: None,
            healthy_since: None,
        }
    }

    pub(crate) fn with_detection_time(self, detection_time: Duration) -> Self {
        Self { tolerance: detection_time.saturating_sub(DETECTION_TIME), ..self }
    }

    pub(crate) fn verdict(&self) -> &HealthVerdict {
        &self.verdict
    }

    /// Evaluates the current observations; returns the previous verdict if the health changed.
    pub(crate) fn evaluate(
        &mut self,
        now: Duration,
        observations: &DatacenterObservations,
    ) -> Option<HealthVerdict> {
        let tally = ObserverTally::of(observations);
        let health = self.next_health(now, &tally);
        let evidence = self.evidence(now, health, &tally);
        if health == self.verdict.health {
            self.verdict.evidence = evidence;
            return None;
        }
        let verdict = HealthVerdict { health, since: now, evidence };
        Some(std::mem::replace(&mut self.verdict, verdict))
    }

    fn evidence(
        &self,
        now: Duration,
        health: DatacenterHealth,
        tally: &ObserverTally<'_>,
    ) -> String {
        match health {
            DatacenterHealth::Degraded(
                Degradation::Lossy | Degradation::Slow | Degradation::Lagging,
            ) if self.healthy_since.is_some() => tally.describe_recovery(),
            DatacenterHealth::Degraded(Degradation::Lossy)
                if self.outages.is_flapping(now) && !tally.is_lossy(true) =>
            {
                format!(
                    "reachable now, but unreachable {FLAPPING_OUTAGES} times within {} s",
                    FLAPPING_PERIOD.as_secs()
                )
            }
            _ => tally.evidence(health, self.usual_rtt.get()),
        }
    }

    fn next_health(&mut self, now: Duration, tally: &ObserverTally<'_>) -> DatacenterHealth {
        let seen = tally.health();
        let is_leaderless = tally.leader_known == Some(false);
        let leaderless = duration_while(&mut self.leaderless_since, now, is_leaderless);
        let partial = duration_while(
            &mut self.partial_since,
            now,
            seen == DatacenterHealth::Degraded(Degradation::Partial),
        );
        let bad_line = self.bad_line(now, tally);

        // The mirror's time to catch up starts when there is a leader to copy from. Once started,
        // it keeps running through further outages.
        let could_catch_up = tally.leader_known == Some(true) || self.lagging_since.is_some();
        let is_behind = tally.mirror_lag >= MIRROR_LAG_MIN && could_catch_up;
        let is_lagging =
            duration_while(&mut self.lagging_since, now, is_behind) >= Some(LAGGING_AFTER);

        let is_healthy = seen == DatacenterHealth::Healthy
            && !is_leaderless
            && self.lossy_since.or(self.slow_since).is_none()
            && !is_lagging;
        let healthy = duration_while(&mut self.healthy_since, now, is_healthy);

        if tally.is_silent {
            self.last_silent = Some(now);
        }
        let is_recovered =
            tally.is_recovered() && self.last_silent.is_none_or(|at| now >= at + RECOVERY_MIN);
        let is_down = !seen.accepts_requests() && seen != DatacenterHealth::Left;
        let down = duration_while(&mut self.unreachable_since, now, is_down);

        match (seen, bad_line) {
            _ if down.is_some_and(|down| down < self.tolerance) && !self.is_unreachable() => {
                self.verdict.health
            }
            _ if !seen.accepts_requests() => seen,
            // A connection that has only just failed counts as up, unless it has never worked.
            _ if self.verdict.health == DatacenterHealth::Degraded(Degradation::Unseen)
                && !tally.is_any_up =>
            {
                self.verdict.health
            }
            _ if self.is_unreachable() && !is_recovered => self.verdict.health,
            _ if leaderless > Some(LEADERLESS_MIN) => {
                DatacenterHealth::Degraded(Degradation::Leaderless)
            }
            // A bad line takes precedence over `Partial`, because it also loses some of its
            // connections.
            (_, Some(degradation)) => DatacenterHealth::Degraded(degradation),
            (DatacenterHealth::Degraded(Degradation::Partial), None) => {
                self.with_servers_down(partial)
            }
            _ if is_lagging => DatacenterHealth::Degraded(Degradation::Lagging),
            (DatacenterHealth::Healthy, None) => {
                self.with_all_servers_up(healthy.unwrap_or_default())
            }
            (other, None) => other,
        }
    }

    fn is_unreachable(&self) -> bool {
        matches!(
            self.verdict.health,
            DatacenterHealth::Lost | DatacenterHealth::Degraded(Degradation::OneWay)
        )
    }

    /// Returns `Lossy` or `Slow` if the line has had that problem for [`BAD_LINE_AFTER`].
    ///
    /// The problem counts at once if the datacenter was unreachable until now. Otherwise, a line
    /// that keeps losing its connections would be healthy after each reconnect.
    fn bad_line(&mut self, now: Duration, tally: &ObserverTally<'_>) -> Option<Degradation> {
        let health = self.verdict.health;
        let was_unreachable = self.is_unreachable();
        let was = |degradation| health == DatacenterHealth::Degraded(degradation);

        if let Some(rtt) = tally.shortest_rtt {
            self.usual_rtt.record(now, rtt);
        }
        let is_slow = tally
            .shortest_rtt
            .is_some_and(|rtt| self.usual_rtt.is_slow(rtt, was(Degradation::Slow)));

        self.outages.record(now, was_unreachable);
        let is_lossy = tally.is_lossy(was(Degradation::Lossy)) || self.outages.is_flapping(now);

        let problems = [
            (Degradation::Lossy, duration_while(&mut self.lossy_since, now, is_lossy)),
            (Degradation::Slow, duration_while(&mut self.slow_since, now, is_slow)),
        ];
        problems.into_iter().find_map(|(degradation, lasted)| {
            (lasted? >= BAD_LINE_AFTER || was_unreachable || was(degradation))
                .then_some(degradation)
        })
    }

    /// Returns the health while some servers are down. A reachable datacenter keeps its health for
    /// [`PARTIAL_MIN`], because the other servers may be about to fail, too.
    fn with_servers_down(&self, down_for: Option<Duration>) -> DatacenterHealth {
        let partial = DatacenterHealth::Degraded(Degradation::Partial);
        match self.verdict.health {
            DatacenterHealth::Lost
            | DatacenterHealth::Left
            | DatacenterHealth::Degraded(Degradation::OneWay) => partial,
            current if down_for < Some(PARTIAL_MIN) => current,
            _ => partial,
        }
    }

    /// Returns the health while there is no problem. A degraded datacenter only becomes healthy
    /// after [`RECOVERY_MIN`] without a problem.
    fn with_all_servers_up(&self, healthy_for: Duration) -> DatacenterHealth {
        match self.verdict.health {
            DatacenterHealth::Degraded(
                Degradation::Partial
                | Degradation::Leaderless
                | Degradation::Lossy
                | Degradation::Slow
                | Degradation::Lagging,
            ) if healthy_for < RECOVERY_MIN => self.verdict.health,
            _ => DatacenterHealth::Healthy,
        }
    }
}

/// Updates the start time of a condition; returns how long it has lasted if it is true now.
fn duration_while(since: &mut Option<Duration>, now: Duration, is_so: bool) -> Option<Duration> {
    if !is_so {
        *since = None;
        return None;
    }
    Some(now.saturating_sub(*since.get_or_insert(now)))
}
