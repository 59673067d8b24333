//! Short calls over a distant path that loses packets.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::time::{Instant, sleep};

use super::{
    channels::open,
    nodes::{ECHO, network_with_latency, wan_pair},
};
use crate::connections::heartbeat::HeartbeatRate;

const RTT: Duration = Duration::from_millis(80);

/// How long a direction drops all packets.
const GAP: Duration = Duration::from_millis(4);

#[tokio::test(start_paused = true)]
async fn after_the_first_loss_another_one_costs_no_round_trip_and_each_request_runs_once() {
    let network = network_with_latency(RTT / 2);
    let (a, b) = wan_pair(&network);
    a.endpoint.monitor(&b.target(), HeartbeatRate::Normal);
    open(&a, &b).await;
    let here = a.endpoint.local_addr();
    let there = b.endpoint.local_addr();
    // The request, or the reply.
    for (from, to, sent) in [(here, there, Duration::ZERO), (there, here, RTT / 2 - GAP / 2)] {
        for number in 0..10_u8 {
            sleep(Duration::from_secs(2)).await;
            let answered = b.service.answered.load(Ordering::SeqCst);
            let began = Instant::now();
            let lose = async {
                if !sent.is_zero() {
                    sleep(sent).await;
                }
                network.links().cut_one_way(&[from.ip()], &[to.ip()]);
                sleep(GAP).await;
                network.links().heal_all();
            };
            let body = [number];
            let ((), reply) = tokio::join!(biased; lose, a.call(&b, ECHO, &body));
            let round_trips = began.elapsed().div_duration_f64(RTT);
            assert_eq!(reply.unwrap(), body.as_slice());
            assert_eq!(round_trips < 1.3, number > 0, "call {number} took {round_trips}");
            sleep(RTT * 10).await;
            assert_eq!(b.service.answered.load(Ordering::SeqCst), answered + 1);
        }
    }
}
