//! Pings, pongs and invalid packets.

use proptest::prelude::*;

use super::*;

const MILLI: Duration = Duration::from_millis(1);

fn addr(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 8301))
}

/// Lets `a` ping `b` and receive the pong after `rtt`.
fn ping_once(a: &mut RttProber, b: &mut RttProber, now: Duration, rtt: Duration) -> ProbeOutcome {
    let (to, ping) = a.ping(now, &[addr(2)]).unwrap();
    assert_eq!(to, addr(2));
    let ProbeOutcome::Reply(pong) = b.handle_packet(now, addr(1), &ping, || true) else {
        panic!("no answer")
    };
    a.handle_packet(now + rtt, addr(2), &pong, || true)
}

#[test]
fn two_nodes_learn_their_round_trip_time() {
    let mut a = RttProber::new(1);
    let mut b = RttProber::new(2);
    for second in 0..60 {
        let now = Duration::from_secs(second);
        assert_eq!(ping_once(&mut a, &mut b, now, 3 * MILLI), ProbeOutcome::CoordinateUpdated);
    }
    let off = a.coordinate().distance(b.coordinate()).as_secs_f64() - 0.003;
    assert!(off.abs() < 0.0003, "off by {off}");
}

#[test]
fn a_pong_counts_once_and_only_from_the_pinged_peer() {
    let mut a = RttProber::new(1);
    let mut b = RttProber::new(2);
    let now = Duration::ZERO;
    let (_, ping) = a.ping(now, &[addr(2)]).unwrap();
    let ProbeOutcome::Reply(pong) = b.handle_packet(now, addr(1), &ping, || true) else {
        panic!("no answer")
    };
    let mut other = pong.to_vec();
    other[5] ^= 1;
    assert_eq!(
        a.handle_packet(MILLI, addr(2), &other, || true),
        ProbeOutcome::Ignored,
        "wrong nonce"
    );
    assert_eq!(
        a.handle_packet(MILLI, addr(3), &pong, || true),
        ProbeOutcome::Ignored,
        "wrong sender"
    );
    assert_eq!(a.handle_packet(MILLI, addr(2), &pong, || true), ProbeOutcome::CoordinateUpdated);
    assert_eq!(a.handle_packet(MILLI, addr(2), &pong, || true), ProbeOutcome::Ignored, "duplicate");
}

#[test]
fn invalid_coordinates_in_a_pong_are_ignored() {
    let mut a = RttProber::new(1);
    let mut b = RttProber::new(2);
    for invalid in [f64::NAN, f64::INFINITY, -1e300, 11.0] {
        let (_, ping) = a.ping(Duration::ZERO, &[addr(2)]).unwrap();
        let outcome = b.handle_packet(Duration::ZERO, addr(1), &ping, || true);
        let ProbeOutcome::Reply(pong) = outcome else { panic!("no answer") };
        let mut pong = pong.to_vec();
        pong[PING_LEN..PING_LEN + 8].copy_from_slice(&invalid.to_be_bytes());
        assert_eq!(a.handle_packet(MILLI, addr(2), &pong, || true), ProbeOutcome::Ignored);
        assert_eq!(*a.coordinate(), Coordinate::ORIGIN);
    }
}

#[test]
fn pings_from_non_members_are_ignored() {
    let mut a = RttProber::new(1);
    let mut b = RttProber::new(2);
    let (_, ping) = a.ping(Duration::ZERO, &[addr(2)]).unwrap();
    assert_eq!(b.handle_packet(Duration::ZERO, addr(9), &ping, || false), ProbeOutcome::Ignored);
}

#[test]
fn coordinate_of_another_pool_answers_pings() {
    let mut a = RttProber::new(1);
    let mut b = RttProber::new(2);
    for second in 0..20 {
        ping_once(&mut a, &mut b, Duration::from_secs(second), Duration::from_millis(5));
    }
    let (_, ping) = a.ping(Duration::ZERO, &[addr(2)]).unwrap();
    let answered = b.handle_packet(Duration::ZERO, addr(1), &ping, || true);
    let answer = RttProber::answer(&ping, b.coordinate()).unwrap();
    assert_eq!(answered, ProbeOutcome::Reply(answer.clone()));
    assert_eq!(RttProber::answer(&answer, b.coordinate()), None, "a pong is not answered");
}

#[test]
fn a_single_outlier_hardly_changes_the_coordinate() {
    let mut a = RttProber::new(1);
    let mut b = RttProber::new(2);
    for second in 0..60 {
        ping_once(&mut a, &mut b, Duration::from_secs(second), 3 * MILLI);
    }
    let before = *a.coordinate();
    ping_once(&mut a, &mut b, Duration::from_secs(60), 900 * MILLI);
    assert!(a.coordinate().change_from(&before) < 0.0005);
}

#[test]
fn the_neighbour_set_is_bounded_and_drops_departed_members() {
    let mut node = RttProber::new(1);
    let all = |from: u8, to: u8| (from..to).map(addr).collect::<Vec<_>>();
    assert_eq!(node.ping(Duration::ZERO, &[]), None);
    for _ in 0..500 {
        node.ping(Duration::ZERO, &all(1, 250)).unwrap();
        assert!(node.neighbours.len() <= NEIGHBOURS_MAX);
    }
    assert_eq!(node.neighbours.len(), NEIGHBOURS_MAX);
    for _ in 0..500 {
        let (to, _) = node.ping(Duration::ZERO, &all(1, 20)).unwrap();
        assert!(all(1, 20).contains(&to), "{to} is not a member");
    }
    assert_eq!(node.neighbours.len(), 19);
}

#[test]
fn the_ping_interval_grows_after_the_initial_pings() {
    let mut node = RttProber::new(1);
    assert!(node.next_interval() < 2 * INITIAL_PING_INTERVAL);
    for _ in 0..INITIAL_PINGS {
        node.ping(Duration::ZERO, &[addr(2)]).unwrap();
    }
    assert!(node.next_interval() >= PING_INTERVAL);
}

#[test]
fn the_packet_format_is_stable() {
    let mut node = RttProber::new(1);
    let (_, ping) = node.ping(Duration::ZERO, &[addr(2)]).unwrap();
    assert_eq!((ping.len(), &ping[..2]), (10, &[0xc0, 1][..]));
    let ProbeOutcome::Reply(pong) = node.handle_packet(Duration::ZERO, addr(2), &ping, || true)
    else {
        panic!("no answer")
    };
    assert_eq!((pong.len(), &pong[..2], &pong[2..10]), (98, &[0xc0, 2][..], &ping[2..]));
    let longer = [&ping[..], b"of a later version"].concat();
    assert!(matches!(
        node.handle_packet(Duration::ZERO, addr(2), &longer, || true),
        ProbeOutcome::Reply(_)
    ));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_do_not_change_the_coordinate(mut bytes: Vec<u8>, marked: bool) {
        let mut node = RttProber::new(1);
        node.ping(Duration::ZERO, &[addr(2)]).unwrap();
        if let Some(first) = bytes.first_mut().filter(|_| marked) {
            *first = MAGIC;
        }
        let outcome = node.handle_packet(MILLI, addr(2), &bytes, || true);
        prop_assert_ne!(outcome, ProbeOutcome::CoordinateUpdated);
    }
}
