//! Short calls beside long ones on a distant line with limited bandwidth.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{
    channels::open,
    nodes::{ECHO, LENGTH, wan_pair},
};
use crate::{link::HeartbeatRate, memory_network::InMemoryNetwork};

const RTT: Duration = Duration::from_millis(80);

/// 50 Mbit/s.
const BYTES_PER_SECOND: f64 = 6.25e6;

#[tokio::test(start_paused = true)]
async fn long_messages_use_the_line_and_hardly_delay_short_ones() {
    let network = InMemoryNetwork::new(RTT / 2);
    network.limit(BYTES_PER_SECOND);
    let (a, b) = wan_pair(&network);
    a.endpoint.monitor(&b.target(), HeartbeatRate::Normal);
    open(&a, &b).await;
    let long = vec![7; 1 << 20];
    let send_long = async |times: u32| {
        let began = Instant::now();
        for _ in 0..times {
            a.call(&b, LENGTH, &long).await.unwrap();
        }
        began.elapsed() / times
    };
    send_long(4).await;
    let mut slowest = Duration::ZERO;
    let send_short = async {
        loop {
            let began = Instant::now();
            a.call(&b, ECHO, b"short").await.unwrap();
            slowest = slowest.max(began.elapsed());
            sleep(RTT / 7).await;
        }
    };
    let each = tokio::select! {
        biased;
        each = send_long(8) => each,
        () = send_short => unreachable!("it does not end"),
    };
    let ideal = RTT + Duration::from_secs_f64(long.len() as f64 / BYTES_PER_SECOND);
    assert!(each < ideal.mul_f64(1.2), "{each:?} instead of {ideal:?}");
    assert!(slowest < RTT.mul_f64(1.4), "{slowest:?}");
}
