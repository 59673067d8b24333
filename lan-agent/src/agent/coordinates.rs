//! Sends the network coordinate of this node to the servers, which sort by distance (`near`,
//! `rtt`).
//!
//! The LAN pool computes the coordinate. It is sent only after a significant change
//! ([`needs_update`]), at an interval that grows with the datacenter: all agents
//! together send at most about 64 updates per second, and almost none while the network is stable.
//! Failed updates are retried at the next interval.

use std::{sync::Arc, time::Duration};

use api::rpc::{Operation, coordinate::CoordinateUpdate};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::time::{Instant, sleep};
use topology::Coordinate;
use tracing::debug;

use crate::agent::Agent;

/// Interval in a small datacenter, as in Consul.
const INTERVAL_MIN: Duration = Duration::from_secs(15);

/// Time for a new agent to meet other nodes before its first update.
const START_DELAY: Duration = Duration::from_secs(2);

/// Interval in a small datacenter until the first successful update. The node may not be in the
/// catalog yet.
const INITIAL_INTERVAL_MIN: Duration = Duration::from_secs(3);

/// Smaller changes, in seconds, are not sent. Round trips within a network vary by more.
const CHANGE_MIN: f64 = 25e-6;

/// An unchanged coordinate is sent again after this time, in case the node was removed from the
/// catalog and registered again.
const RESEND_AFTER: Duration = Duration::from_secs(600);

/// Sends updates until the agent stops. Returns immediately if the node does not measure round
/// trips.
pub async fn run(agent: Arc<Agent>, seed: u64) {
    agent.stopping().run_until_cancelled(send_updates(&agent, SmallRng::seed_from_u64(seed))).await;
}

async fn send_updates(agent: &Agent, mut random: SmallRng) {
    sleep(START_DELAY).await;
    sleep(agent.pool.poll_interval(INITIAL_INTERVAL_MIN).mul_f64(random.random_range(0.0..1.0)))
        .await;
    let mut last_sent: Option<(Coordinate, Instant)> = None;
    while let Some(now) = agent.pool.coordinate() {
        let before = last_sent.as_ref().map(|(coordinate, when)| (coordinate, when.elapsed()));
        if needs_update(before, &now) && send_update(agent, now).await {
            last_sent = Some((now, Instant::now()));
        }
        let least = last_sent.as_ref().map_or(INITIAL_INTERVAL_MIN, |_| INTERVAL_MIN);
        let interval = agent.pool.poll_interval(least);
        sleep(interval + interval.mul_f64(random.random_range(0.0..1.0))).await;
    }
}

async fn send_update(agent: &Agent, coordinate: Coordinate) -> bool {
    let node = agent.config.me.name.as_str().into();
    let operation = Operation::CoordinateUpdate(CoordinateUpdate { node, coordinate });
    match agent.call_as_agent(operation).await {
        Ok(answer) => &*answer.body == b"true",
        Err(error) => {
            debug!(%error, "coordinate update failed");
            false
        }
    }
}

/// Decides whether to send a coordinate, given the last sent one and its age.
fn needs_update(last_sent: Option<(&Coordinate, Duration)>, now: &Coordinate) -> bool {
    last_sent
        .is_none_or(|(before, age)| age >= RESEND_AFTER || now.change_from(before) > CHANGE_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_coordinate_is_resent_after_ten_minutes() {
        let here = Coordinate::ORIGIN;
        let near = Coordinate { height: here.height + 20e-6, ..here };
        let far = Coordinate { height: here.height + 30e-6, ..here };
        let soon = Duration::from_secs(15);
        assert!(needs_update(None, &here));
        assert!(!needs_update(Some((&here, soon)), &here));
        assert!(!needs_update(Some((&here, soon)), &near));
        assert!(needs_update(Some((&here, soon)), &far));
        assert!(needs_update(Some((&here, RESEND_AFTER)), &here));
    }
}
