//! Heartbeats without a network: a peer that responds, loses packets, is silent or hangs.

use super::*;

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

fn heartbeat(seq: u64) -> HeartbeatFrame {
    HeartbeatFrame { instance: 1, seq, payload: Bytes::new() }
}

fn wan(side: Initiator, rate: HeartbeatRate) -> HeartbeatSchedule {
    HeartbeatSchedule::new(NetworkProfile::Wan, side, rate, true)
}

fn lan(side: Initiator) -> HeartbeatSchedule {
    HeartbeatSchedule::new(NetworkProfile::Lan, side, HeartbeatRate::Off, true)
}

/// One side of a connection with its own clock. The peer answers each ping if `answered` is set.
struct TestPath {
    monitor: HeartbeatMonitor,
    schedule: HeartbeatSchedule,
    rtt: Duration,
    begin: Instant,
    now: Instant,
    packets: u64,
}

impl TestPath {
    fn new(schedule: HeartbeatSchedule, rtt: Duration) -> Self {
        let now = Instant::now();
        Self { monitor: HeartbeatMonitor::new(now), schedule, rtt, begin: now, now, packets: 0 }
    }

    /// Runs the checks until `end`. Returns the times of all pings in milliseconds.
    fn run(&mut self, end: Duration, answered: bool) -> Result<Vec<u64>, PathFailure> {
        let mut pings = Vec::new();
        while self.now < self.begin + end {
            let actions = self.monitor.check(self.now, self.packets, self.schedule, self.rtt)?;
            let mut next = actions.next_check;
            if let Some(seq) = actions.ping {
                pings.push(self.now.duration_since(self.begin).as_millis() as u64);
                if answered {
                    self.monitor.receive_pong(self.now + self.rtt, &heartbeat(seq));
                    next = self.now + self.rtt;
                }
            }
            assert!(next > self.now || actions.ping.is_some(), "the next check must be later");
            self.now = next.max(self.now + MILLI);
        }
        Ok(pings)
    }
}

#[test]
fn a_path_is_pinged_at_the_configured_rate() {
    for (rate, count) in
        [(HeartbeatRate::Off, 0), (HeartbeatRate::Normal, 10), (HeartbeatRate::Fast, 34)]
    {
        let mut path = TestPath::new(wan(Initiator::Local, rate), MILLI * 20);
        assert_eq!(path.run(SECOND * 10, true).unwrap().len(), count, "{rate:?}");
        assert_eq!(path.monitor.pings.counts(), (count as u32, 0));
        assert_eq!(path.monitor.unanswered_since, None);
    }
}

#[test]
fn unanswered_pings_are_retried_until_the_path_fails() {
    for (rtt, retries, repeated_from) in [
        (MILLI * 80, [0, 260, 510, 760, 1010].as_slice(), 1080),
        (MILLI * 300, [0, 600, 850, 1100].as_slice(), 1300),
    ] {
        let mut path = TestPath::new(wan(Initiator::Local, HeartbeatRate::Normal), rtt);
        let repetitions = (repeated_from..1899).step_by(40);
        let pings: Vec<u64> = retries.iter().copied().chain(repetitions).collect();
        assert_eq!(path.run(ANSWER_TIMEOUT - MILLI, false).unwrap(), pings);
        assert_eq!(path.monitor.pings_sent, retries.len() as u64);
        assert!(path.run(SECOND * 3, false).is_err());
        assert_eq!(path.now.duration_since(path.begin), ANSWER_TIMEOUT);
    }
}

#[test]
fn an_answer_before_the_timeout_keeps_the_path() {
    let mut path = TestPath::new(wan(Initiator::Local, HeartbeatRate::Normal), MILLI * 20);
    path.run(ANSWER_TIMEOUT - MILLI, false).unwrap();
    path.monitor.receive_pong(path.now, &heartbeat(3));
    path.run(SECOND * 10, true).unwrap();
    // The first two were lost, and later ones may be lost, too.
    let (count, lost) = path.monitor.pings.counts();
    assert!(count > 8 && (2..8).contains(&lost), "{count} {lost}");
}

#[test]
fn packets_without_heartbeats_only_extend_the_timeout() {
    let mut path = TestPath::new(wan(Initiator::Local, HeartbeatRate::Fast), MILLI * 20);
    for step in 1.. {
        path.packets += 1;
        if let Err(failure) = path.run(SECOND / 10 * step, false) {
            let elapsed = path.now.duration_since(path.begin);
            assert_eq!(failure, PathFailure::Unanswered(elapsed));
            assert!(elapsed >= HANG_TIMEOUT && elapsed < HANG_TIMEOUT + SECOND / 2, "{elapsed:?}");
            return;
        }
    }
}

#[test]
fn an_unmonitored_path_never_fails() {
    let mut path = TestPath::new(wan(Initiator::Remote, HeartbeatRate::Off), MILLI * 20);
    assert_eq!(path.run(SECOND * 600, false), Ok(Vec::new()));
}

#[test]
fn a_new_connection_is_pinged_at_any_rate() {
    let schedule =
        HeartbeatSchedule::new(NetworkProfile::Wan, Initiator::Local, HeartbeatRate::Off, false);
    assert!(TestPath::new(schedule, MILLI).run(ANSWER_TIMEOUT * 2, false).is_err());
}

#[test]
fn the_accepting_side_pings_only_when_the_peer_does_not() {
    let mut path = TestPath::new(wan(Initiator::Remote, HeartbeatRate::Normal), MILLI * 20);
    for second in 1..=10_u64 {
        path.monitor.receive_ping(path.begin + SECOND * second as u32 - SECOND, &heartbeat(second));
        assert_eq!(path.run(SECOND * second as u32, false), Ok(Vec::new()));
    }
    let pings = path.run(SECOND * 12, false).unwrap();
    assert_eq!(pings.first(), Some(&10_500));
    assert!(path.run(SECOND * 20, false).is_err());
    let elapsed = path.now.duration_since(path.begin + SECOND * 9);
    assert_eq!(elapsed, SECOND * 3 / 2 + ANSWER_TIMEOUT, "since the last ping of the peer");
}

#[test]
fn at_the_fast_rate_a_one_way_failure_is_noticed() {
    let mut path = TestPath::new(wan(Initiator::Remote, HeartbeatRate::Fast), MILLI * 20);
    while path.now < path.begin + SECOND {
        path.monitor.receive_ping(path.now, &heartbeat(1));
        let end = path.now.duration_since(path.begin) + SECOND / 10;
        path.run(end, false).unwrap();
    }
    assert_eq!(path.monitor.unanswered_since, Some(path.begin));
}

#[test]
fn in_a_lan_only_the_initiator_pings() {
    let mut path = TestPath::new(lan(Initiator::Local), MILLI);
    assert_eq!(path.run(SECOND * 10, true).unwrap().len(), 20);
    let mut path = TestPath::new(lan(Initiator::Remote), MILLI);
    assert!(path.run(SECOND * 9, false).is_err());
    assert_eq!(path.now.duration_since(path.begin), SILENCE_TIMEOUT);
}

#[test]
fn a_local_delay_does_not_fail_the_path() {
    for schedule in [wan(Initiator::Local, HeartbeatRate::Normal), lan(Initiator::Remote)] {
        let mut path = TestPath::new(schedule, MILLI * 20);
        path.run(SECOND, false).unwrap();
        path.now += SECOND * 30;
        let resumed = path.now;
        while path.run(path.now.duration_since(path.begin) + MILLI, false).is_ok() {}
        let elapsed = path.now.duration_since(resumed);
        assert!(elapsed > SECOND / 2 && elapsed < SECOND * 3, "{elapsed:?}");
    }
}

#[test]
fn silence_begins_at_the_last_packet_and_excludes_local_delays() {
    let mut path = TestPath::new(wan(Initiator::Local, HeartbeatRate::Normal), MILLI * 20);
    path.run(MILLI * 500, false).unwrap();
    assert_eq!(path.monitor.silent_since(path.now), path.begin);
    // The check at 500 ms notices a packet, and the check before it was at 250 ms.
    path.packets += 1;
    path.run(MILLI * 750, false).unwrap();
    assert_eq!(path.monitor.silent_since(path.now), path.begin + MILLI * 250);
    let resumed = path.now + SECOND * 30;
    assert_eq!(resumed - path.monitor.silent_since(resumed), MILLI * 500);
}

#[test]
fn a_slow_transfer_is_recognised_between_frequent_checks() {
    let mut path = TestPath::new(wan(Initiator::Local, HeartbeatRate::Normal), MILLI * 20);
    path.run(MILLI, false).unwrap();
    for step in 1..=5 {
        let now = path.begin + REPEAT_INTERVAL * step;
        path.monitor.note_received_bytes(now, u64::from(step) * 1000);
    }
    assert_eq!(path.monitor.unanswered_since, Some(path.begin + REPEAT_INTERVAL * 5));
}

#[test]
fn unsolicited_pongs_are_ignored() {
    let mut path = TestPath::new(wan(Initiator::Local, HeartbeatRate::Normal), MILLI * 20);
    path.run(MILLI * 10, false).unwrap();
    path.monitor.receive_pong(path.now, &heartbeat(99));
    assert!(path.monitor.unanswered_since.is_some());
    assert_eq!(path.monitor.pings.counts(), (0, 0));
    path.monitor.receive_ping(path.now, &heartbeat(1_000_000));
    assert_eq!(path.monitor.pings.counts(), (0, 0));
}

#[test]
fn a_changed_payload_is_reported() {
    let mut monitor = HeartbeatMonitor::new(Instant::now());
    let with_payload = |payload: &'static str| HeartbeatFrame {
        payload: Bytes::from_static(payload.as_bytes()),
        ..heartbeat(1)
    };
    assert!(monitor.receive_ping(Instant::now(), &with_payload("leader")));
    assert!(!monitor.receive_ping(Instant::now(), &with_payload("leader")));
    assert!(monitor.receive_ping(Instant::now(), &with_payload("follower")));
}
