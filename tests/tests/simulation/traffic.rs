//! WAN traffic of an idle federation.
//!
//! `DATACENTERS=100 SERVERS=1 cargo nextest run --test simulation idle_federation --no-capture` measures
//! another size.

use std::time::Duration;

use simulated_network::{Link, simulate};
use tests::simulated_federation::SimulatedFederation;

const WAN: u16 = 8302;

/// Maximum time until all servers know each other.
const CONVERGENCE_MAX: Duration = Duration::from_secs(120);

/// Time until connections that were only needed for joining have closed. Idle connections close
/// after half a minute.
const SETTLE_TIME: Duration = Duration::from_secs(45);

/// Long enough for several rounds of all periodic messages.
const MEASUREMENT_MIN: Duration = Duration::from_secs(30);

/// Time of all servers together. In a small federation, a single burst would otherwise decide the result.
const SERVER_TIME: Duration = Duration::from_secs(900);

/// Maximum packets and bytes per second that a server sends for each server it monitors.
const PACKETS_MAX: f64 = 3.0;
const BYTES_MAX: f64 = 300.0;

/// Traffic sent by one server per second.
#[derive(Debug, Clone, Copy)]
struct Rate {
    packets: f64,
    bytes: f64,
}

fn measure_idle(seed: u64, dcs: u8, servers: u8) -> Rate {
    simulate(async {
        let mut federation = SimulatedFederation::new(seed, servers, Link::WAN);
        federation.start_all(dcs);
        federation
            .wait_until(
                CONVERGENCE_MAX,
                "all servers know each other",
                SimulatedFederation::is_healthy,
            )
            .await;
        tokio::time::sleep(SETTLE_TIME).await;
        let before = federation.network.links().traffic(WAN);
        let count = u32::from(dcs) * u32::from(servers);
        let measurement = MEASUREMENT_MIN.max(SERVER_TIME / count);
        tokio::time::sleep(measurement).await;
        let after = federation.network.links().traffic(WAN);
        assert!(federation.is_healthy(), "the federation is not healthy");
        let server_seconds = measurement.as_secs_f64() * f64::from(count);
        let rate = Rate {
            packets: (after.packets - before.packets) as f64 / server_seconds,
            bytes: (after.bytes - before.bytes) as f64 / server_seconds,
        };
        let Rate { packets, bytes } = rate;
        println!("{dcs} datacenters of {servers}: {packets:.1} packets/s, {bytes:.0} bytes/s");
        rate
    })
}

#[allow(clippy::disallowed_methods, reason = "the size is passed through the environment")]
fn number_from_env(name: &str) -> Option<u8> {
    std::env::var(name).ok().map(|value| value.parse().expect("a number below 256"))
}

/// Each server monitors two thirds of the servers in other datacenters, with one ping and response
/// per second.
#[test]
fn idle_federation_sends_little_traffic() {
    if let Some(dcs) = number_from_env("DATACENTERS") {
        measure_idle(1, dcs, number_from_env("SERVERS").unwrap_or(3));
        return;
    }
    let sizes = |seed| [(seed, 2), (seed, seeds::size(seed, 5, 10))];
    for (seed, dcs) in seeds::of(1..2).flat_map(sizes) {
        let rate = measure_idle(seed, dcs, 3);
        let watched = f64::from(dcs - 1) * 2.0;
        assert!(
            rate.packets > watched,
            "too few packets for a ping per monitored server: {rate:?}"
        );
        assert!(rate.packets < PACKETS_MAX * watched, "{dcs} datacenters: {rate:?}");
        assert!(rate.bytes < BYTES_MAX * watched, "{dcs} datacenters: {rate:?}");
    }
}
