//! Short calls beside long ones on a distant line with limited bandwidth.

use std::time::Duration;

use simulated_network::{Link, SimulatedNetwork};
use tokio::time::{Instant, sleep};

use super::{
    channels::open,
    nodes::{ECHO, FORWARD, LENGTH, LONG_REPLY, network, pair, wan_pair},
};
use crate::{connections::heartbeat::HeartbeatRate, error::CallError, progress::STALL_TIMEOUT};

const RTT: Duration = Duration::from_millis(80);

/// 50 Mbit/s.
const BYTES_PER_SECOND: f64 = 6.25e6;

/// Returns a network whose queues never drop a packet.
fn thin_network(bytes_per_second: f64) -> SimulatedNetwork {
    let bandwidth = Some(bytes_per_second as u64);
    let queue = Duration::MAX;
    SimulatedNetwork::new(1, Link { bandwidth, queue, ..Link::LOOPBACK.with_latency(RTT / 2) })
}

#[tokio::test(start_paused = true)]
async fn long_messages_use_the_line_and_hardly_delay_short_ones() {
    let network = thin_network(BYTES_PER_SECOND);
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

/// Test calls have a deadline of 20 s, and these transfers take 43 s. The queue of the line is unlimited.
#[tokio::test(start_paused = true)]
async fn long_messages_outlast_their_deadline_on_a_thin_line() {
    const LEN: usize = 8 << 20;
    for has_channel in [false, true] {
        let network = thin_network(200e3);
        let (a, b) = wan_pair(&network);
        a.endpoint.monitor(&b.target(), HeartbeatRate::Fast);
        b.endpoint.monitor(&a.target(), HeartbeatRate::Fast);
        if has_channel {
            open(&a, &b).await;
        }
        let reply = a.call(&b, LONG_REPLY, LEN.to_string().as_bytes()).await;
        assert_eq!(reply.unwrap().len(), LEN);
        assert_eq!(a.call(&b, LENGTH, &vec![7; LEN]).await.unwrap(), LEN.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_waits_while_the_peer_reports_that_a_transfer_advances() {
    for has_channel in [false, true] {
        let (a, b) = pair(&network());
        if has_channel {
            open(&a, &b).await;
        }
        let began = Instant::now();
        let (complete, stalled) =
            tokio::join!(a.call(&b, FORWARD, b""), a.call(&b, FORWARD, b"stall"));
        assert_eq!(complete.unwrap(), "");
        assert!(matches!(stalled, Err(CallError::Deadline { sent: true })), "{stalled:?}");
        assert!(began.elapsed() < Duration::from_secs(60) + STALL_TIMEOUT, "{:?}", began.elapsed());
    }
}

/// The long reply would take 40 s.
#[tokio::test(start_paused = true)]
async fn a_long_reply_delays_no_short_one_and_stops_when_it_is_cancelled() {
    const SECOND: Duration = Duration::from_secs(1);
    for has_channel in [false, true] {
        let network = thin_network(25e3);
        let (a, b) = wan_pair(&network);
        a.endpoint.monitor(&b.target(), HeartbeatRate::Normal);
        if has_channel {
            open(&a, &b).await;
        }
        let short_calls = async {
            sleep(3 * SECOND).await;
            for _ in 0..8 {
                let began = Instant::now();
                a.call(&b, ECHO, b"short").await.unwrap();
                assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
            }
        };
        tokio::select! {
            biased;
            _ = a.call(&b, LONG_REPLY, b"1000000") => panic!("the long reply has ended"),
            () = short_calls => {}
        }
        sleep(2 * SECOND).await;
        let began = Instant::now();
        a.call(&b, LONG_REPLY, b"100000").await.unwrap();
        assert!(began.elapsed() < 5 * SECOND, "{:?}", began.elapsed());
    }
}
