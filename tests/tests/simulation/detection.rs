//! How soon a lost datacenter is detected, and that a pause of a second is not taken for a loss.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use simulated_network::{Link, simulate};
use tests::simulated_federation::{ServerId, SimulatedFederation};
use tokio::time::sleep;
use wan_federation::DatacenterHealth;

const SECOND: Duration = Duration::from_secs(1);
const RECOVERY_MAX: Duration = Duration::from_secs(60);
const REPETITIONS: usize = 20;

const DETECTION_MEDIAN_MAX: Duration = Duration::from_millis(1500);
const DETECTION_MAX: Duration = Duration::from_millis(2500);

fn line(rtt_ms: u64, jitter_ms: u64, loss: f64) -> Link {
    let latency = Duration::from_millis(rtt_ms) / 2;
    Link { latency, jitter: Duration::from_millis(jitter_ms), loss, ..Link::WAN }
}

async fn two_datacenters(seed: u64, line: Link) -> SimulatedFederation {
    let mut federation = SimulatedFederation::new(seed, 3, line);
    federation.start_all(2);
    federation.wait_until(RECOVERY_MAX, "all are healthy", SimulatedFederation::is_healthy).await;
    federation
}

fn cut(federation: &SimulatedFederation) {
    federation.network.links().cut(&federation.hosts(1), &federation.hosts(2));
}

/// Returns how long dc1 takes to mark dc2 as lost, at a random moment of an idle federation.
async fn detection_time(seed: u64, line: Link) -> Duration {
    let federation = two_datacenters(seed, line).await;
    // Even then, the leader sends a request per second for its mirror.
    for _ in 0..8 {
        federation.request(ServerId { dc: 1, number: 1 }, 2).await.unwrap();
        sleep(SECOND).await;
    }
    sleep(SECOND.mul_f64(SmallRng::seed_from_u64(seed).random())).await;
    cut(&federation);
    let is_lost = |it: &SimulatedFederation| it.all_report(2, DatacenterHealth::Lost);
    federation.wait_until(RECOVERY_MAX, "dc2 is lost", is_lost).await
}

#[test]
fn a_loss_is_detected_in_one_and_a_half_seconds() {
    for seed in seeds::of(1..2) {
        for rtt_ms in [2, 80] {
            let seeds = (0..REPETITIONS as u64).map(|run| seed.wrapping_mul(100).wrapping_add(run));
            let mut times: Vec<_> =
                seeds.map(|seed| simulate(detection_time(seed, line(rtt_ms, 1, 0.0)))).collect();
            times.sort();
            let median = times[REPETITIONS / 2];
            println!("round trip of {rtt_ms} ms: {times:?}");
            assert!(median <= DETECTION_MEDIAN_MAX, "{rtt_ms} ms: {times:?}");
            assert!(times[REPETITIONS - 1] <= DETECTION_MAX, "{rtt_ms} ms: {times:?}");
        }
    }
}

/// Interrupts the line for a second at random moments. With `is_busy`, each interruption begins
/// with requests that fill the congestion windows.
async fn interrupt_repeatedly(seed: u64, line: Link, is_busy: bool) {
    let federation = two_datacenters(seed, line).await;
    let mut random = SmallRng::seed_from_u64(seed);
    for _ in 0..REPETITIONS {
        cut(&federation);
        if is_busy {
            for number in (1..=3).cycle().take(600) {
                tokio::spawn(federation.request(ServerId { dc: 1, number }, 2));
            }
        }
        sleep(SECOND).await;
        federation.network.links().heal_all();
        sleep(2 * SECOND + SECOND.mul_f64(random.random_range(0.0..3.0))).await;
    }
    for id in federation.servers_outside(0) {
        let events = federation.server(id).events().await.unwrap();
        let losses: Vec<_> = events.iter().filter(|event| event.text.contains("-> lost")).collect();
        assert!(losses.is_empty(), "{line:?}, busy: {is_busy}: {losses:?}");
    }
}

#[test]
fn an_interruption_of_a_second_is_not_a_loss() {
    for seed in seeds::of(1..2) {
        for line in [line(2, 1, 0.0), line(80, 5, 0.0), line(300, 50, 0.02)] {
            for is_busy in [false, true] {
                simulate(interrupt_repeatedly(seed, line, is_busy));
            }
        }
    }
}
