//! Tests which requests go through another datacenter.

use super::*;
use crate::health::matrix::{MatrixCell, MatrixRow, ReportedRow};

/// Makes the servers of dc2 unresponsive, as if all failed just after a request was sent.
async fn silence_dc2(harness: &ForwardHarness) {
    tokio::time::sleep(DELAYED_AFTER).await;
    harness.set_dc2_reachability(ServerReachability::Delayed);
    tokio::time::sleep(SILENT_AFTER - DELAYED_AFTER).await;
    harness.set_dc2_reachability(ServerReachability::Silent);
}

#[tokio::test(start_paused = true)]
async fn detour_starts_after_missed_heartbeat() {
    let harness = ForwardHarness::with_dc3(DatacenterHealth::Healthy, Detours::On);
    harness.script("b1", ServerScript::Hang);
    let start = Instant::now();
    let (forwarded, ()) = tokio::join!(
        async {
            let forwarded =
                harness.forwarder.forward(envelope(EnvelopeConsistency::Any, 300)).await;
            (forwarded.unwrap(), start.elapsed())
        },
        silence_dc2(&harness),
    );
    assert_eq!((forwarded.0.answer, forwarded.1), (Bytes::from_static(b"c1"), DELAYED_AFTER));
    assert_eq!(forwarded.0.path.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn direct_response_wins_if_it_arrives_first() {
    let harness = ForwardHarness::with_dc3(DatacenterHealth::Healthy, Detours::On);
    harness.script("b1", ServerScript::Slow(DELAYED_AFTER * 3 / 2));
    harness.script("c1", ServerScript::Hang);
    let ask = harness.forward(envelope(EnvelopeConsistency::Any, 300));
    let (answer, ()) = tokio::join!(ask, silence_dc2(&harness));
    assert_eq!(answer.unwrap(), "b1");
    assert_eq!(harness.requests(), ["b1", "c1"]);
}

#[tokio::test(start_paused = true)]
async fn request_fails_within_two_seconds_if_relays_miss_heartbeats_too() {
    let relays = ["c1", "c2", "c3", "c4", "c5", "c6", "c7", "c8"];
    let harness = ForwardHarness::with(DatacenterHealth::Healthy, Detours::On, &relays);
    ["b1", "b2"].into_iter().for_each(|it| harness.script(it, ServerScript::Hang));
    // A relaying server notices the failure as late as the sender.
    let lost = EnvelopeSendError::Lost("missed a heartbeat".to_owned());
    let delay = |it| harness.script(it, ServerScript::FailLate(DELAYED_AFTER, lost.clone()));
    relays.into_iter().for_each(delay);
    let start = Instant::now();
    let (answer, ()) = tokio::join!(
        async {
            let answer = harness.forward(envelope(EnvelopeConsistency::Any, 300)).await;
            (answer, start.elapsed())
        },
        silence_dc2(&harness),
    );
    let (answer, duration) = answer;
    assert_eq!(answer.unwrap_err().effect(), CallEffect::Unknown);
    assert!(duration < Duration::from_secs(2), "{duration:?}");
    assert_eq!(harness.requests().len(), 1 + relays.len());
}

#[tokio::test(start_paused = true)]
async fn blocking_query_takes_detour_only_after_silence() {
    let harness = ForwardHarness::with_dc3(DatacenterHealth::Healthy, Detours::On);
    harness.script("b1", ServerScript::Hang);
    let envelope = Envelope { blocking: true, ..envelope(EnvelopeConsistency::Any, 300) };
    let start = Instant::now();
    let (answer, ()) = tokio::join!(
        async { (harness.forward(envelope).await.unwrap(), start.elapsed()) },
        silence_dc2(&harness),
    );
    assert_eq!(answer, (Bytes::from_static(b"c1"), SILENT_AFTER));
}

#[tokio::test(start_paused = true)]
async fn blocking_query_uses_a_relay_that_has_missed_a_heartbeat() {
    let harness = ForwardHarness::with_dc3(DatacenterHealth::Lost, Detours::On);
    harness.set_dc2_reachability(ServerReachability::Down);
    for server in &harness.forwarder.table.load().remotes["dc3"].servers {
        harness.set_reachability(server.name.as_str(), ServerReachability::Delayed);
    }
    let envelope = Envelope { blocking: true, ..envelope(EnvelopeConsistency::Any, 300) };
    assert_eq!(harness.forward(envelope).await.unwrap(), "c1");
}

fn names(dcs: &[Datacenter]) -> Vec<&str> {
    dcs.iter().map(Datacenter::as_str).collect()
}

#[tokio::test(start_paused = true)]
async fn request_without_direct_path_takes_detour_immediately() {
    for health in [
        DatacenterHealth::Lost,
        DatacenterHealth::Healthy,
        DatacenterHealth::Degraded(Degradation::Unseen),
    ] {
        let harness = ForwardHarness::with_dc3(health, Detours::On);
        harness.set_dc2_reachability(ServerReachability::Silent);
        let start = Instant::now();
        let forwarded =
            harness.forwarder.forward(envelope(EnvelopeConsistency::Leader, 9)).await.unwrap();
        assert_eq!(forwarded.answer, "c1");
        assert_eq!(names(&forwarded.path), ["dc1", "dc3", "dc2"]);
        assert!(forwarded.is_detour());
        assert_eq!(start.elapsed(), Duration::ZERO, "does not wait for unresponsive servers");
    }
}

#[tokio::test(start_paused = true)]
async fn direct_path_is_preferred() {
    let harness =
        ForwardHarness::with_dc3(DatacenterHealth::Degraded(Degradation::Partial), Detours::On);
    harness.set_reachability("b2", ServerReachability::Down);
    let forwarded =
        harness.forwarder.forward(envelope(EnvelopeConsistency::Leader, 9)).await.unwrap();
    assert_eq!((forwarded.answer.as_ref(), forwarded.is_detour()), (&b"b1"[..], false));
    assert_eq!(names(&forwarded.path), ["dc1", "dc2"]);
}

#[tokio::test(start_paused = true)]
async fn write_with_lost_response_is_retried_through_detour() {
    let harness = ForwardHarness::with_dc3(DatacenterHealth::Healthy, Detours::On);
    for name in ["b1", "b2", "b3"] {
        harness.script(name, ServerScript::Fail(EnvelopeSendError::Lost("reset".into())));
    }
    let write = Envelope { read_only: false, ..envelope(EnvelopeConsistency::Leader, 9) };
    assert_eq!(harness.forward(write).await.unwrap(), "c1");
    assert_eq!(harness.requests(), ["b2", "b1", "b3", "c1"]);
}

#[tokio::test(start_paused = true)]
async fn servers_without_leader_are_skipped_if_datacenter_is_leaderless() {
    for (health, answers) in [
        (DatacenterHealth::Healthy, "b1"),
        (DatacenterHealth::Degraded(Degradation::Leaderless), "c1"),
    ] {
        let harness = ForwardHarness::with_dc3(health, Detours::On);
        let mut table = RoutingTable::clone(&harness.forwarder.table.load());
        for server in &mut table.remotes.get_mut("dc2").unwrap().servers {
            server.heartbeat = Some(Heartbeat::default());
        }
        harness.forwarder.table.store(Arc::new(table));
        assert_eq!(
            harness.forward(envelope(EnvelopeConsistency::Leader, 9)).await.unwrap(),
            answers
        );
        assert_eq!(harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap(), "b1");
    }
}

#[tokio::test(start_paused = true)]
async fn disabled_detours_are_not_used() {
    let harness = ForwardHarness::with_dc3(DatacenterHealth::Lost, Detours::Off);
    let error = harness.forward(envelope(EnvelopeConsistency::Leader, 9)).await.unwrap_err();
    assert!(matches!(error, ForwardError::Lost { .. }), "{error}");
    let harness = ForwardHarness::with_dc3(DatacenterHealth::Healthy, Detours::Off);
    harness.set_dc2_reachability(ServerReachability::Down);
    for name in ["b1", "b2", "b3"] {
        harness.script(name, ServerScript::Hang);
    }
    let error = harness.forward(envelope(EnvelopeConsistency::Leader, 9)).await.unwrap_err();
    assert!(matches!(error, ForwardError::Unreachable { .. }), "{error}");
    assert!(!harness.forwarder.can_detour_to_leader());
    assert!(!harness.requests().contains(&"c1".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn detours_overlap_just_after_datacenter_is_lost() {
    let harness = ForwardHarness::with(DatacenterHealth::Lost, Detours::On, &["c1", "c2"]);
    let delay = Duration::from_millis(400);
    harness.script(
        "c1",
        ServerScript::FailLate(delay, refused("lost from here as well", RetryTarget::Server)),
    );
    for (after, within) in [(Duration::ZERO, delay / 4), (HEALTH_PROPAGATION_TIME, delay * 2)] {
        tokio::time::advance(after).await;
        let started = Instant::now();
        assert_eq!(harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap(), "c2");
        assert!(
            started.elapsed() < within && started.elapsed() > within / 4,
            "{:?}",
            started.elapsed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_for_datacenter_skips_its_other_servers() {
    let harness = ForwardHarness::with(DatacenterHealth::Lost, Detours::On, &["c1", "c2", "c3"]);
    harness.script(
        "c1",
        ServerScript::Fail(refused("lost from here as well", RetryTarget::Datacenter)),
    );
    for _ in 0..2 {
        let error = harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap_err();
        assert!(matches!(error, ForwardError::Lost { .. }), "{error}");
        assert_eq!(harness.requests(), ["c1"]);
    }
    harness.script("c1", ServerScript::Fail(refused("unreachable from here", RetryTarget::Server)));
    tokio::time::advance(Duration::from_secs(5)).await;
    assert_eq!(harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap(), "c2");
}

#[tokio::test(start_paused = true)]
async fn refusal_is_remembered_for_later_requests() {
    let harness = ForwardHarness::with_dc3(DatacenterHealth::Lost, Detours::On);
    let refused = refused("lost from here as well", RetryTarget::Server);
    harness.script("c1", ServerScript::Fail(refused));
    let error = harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap_err();
    let sentence = error.to_string();
    assert!(sentence.contains("evidence; via c1 in dc3: lost from here as well"), "{sentence}");
    for _ in 0..100 {
        let error = harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap_err();
        assert!(matches!(error, ForwardError::Lost { .. }), "{error}");
    }
    assert_eq!(harness.requests(), ["c1"]);
    tokio::time::advance(Duration::from_secs(5)).await;
    harness.script("c1", ServerScript::Answer);
    assert_eq!(harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap(), "c1");
}

#[tokio::test(start_paused = true)]
async fn refusal_ends_when_its_datacenter_begins_to_report_a_path() {
    let harness = ForwardHarness::with_dc3(DatacenterHealth::Lost, Detours::On);
    let report_path = |received_at| {
        let cell = MatrixCell { health: Some(DatacenterHealth::Healthy), rtt: None };
        let row = MatrixRow([("dc2".parse().unwrap(), cell)].into());
        let reported_by = "c1".parse().unwrap();
        let report = ReportedRow { row, reported_by, received_at, current: true };
        let mut table = RoutingTable::clone(&harness.forwarder.table.load());
        Arc::make_mut(&mut table.matrix).rows.insert("dc3".parse().unwrap(), report);
        harness.forwarder.table.store(Arc::new(table));
    };
    let read = || harness.forward(envelope(EnvelopeConsistency::Any, 9));
    let refuse = ServerScript::Fail(refused("no path", RetryTarget::Datacenter));
    harness.script("c1", refuse.clone());
    read().await.unwrap_err();
    harness.script("c1", ServerScript::Answer);
    report_path(Duration::ZERO);
    assert_eq!(read().await.unwrap(), "c1");

    harness.script("c1", refuse);
    read().await.unwrap_err();
    harness.script("c1", ServerScript::Answer);
    report_path(Duration::from_secs(1));
    read().await.expect_err("it reported the path before it refused, too");
}

#[tokio::test(start_paused = true)]
async fn failed_detours_open_breaker() {
    let harness = ForwardHarness::with_dc3(DatacenterHealth::Lost, Detours::On);
    harness.script("c1", ServerScript::Fail(EnvelopeSendError::NotSent("reset".into())));
    for _ in 0..10 * crate::routing::breaker::FAILURES_MAX {
        let error = harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap_err();
        assert!(matches!(error, ForwardError::Lost { .. }), "{error}");
    }
    assert_eq!(harness.requests().len(), crate::routing::breaker::FAILURES_MAX as usize);
    let error = harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap_err();
    let sentence = error.to_string();
    assert!(sentence.contains("evidence; no detour: circuit breaker open"), "{sentence}");
}

#[tokio::test(start_paused = true)]
async fn request_for_own_datacenter_uses_detours_only() {
    let home = || Envelope {
        dc: Datacenter::new("dc1").unwrap(),
        ..envelope(EnvelopeConsistency::Leader, 9)
    };
    let alone = ForwardHarness::with_dc3(DatacenterHealth::Healthy, Detours::Off);
    let error = alone.forward(home()).await.unwrap_err();
    assert!(matches!(error, ForwardError::Unreachable { .. }), "{error}");
    assert!(alone.requests().is_empty());
    let harness = ForwardHarness::with(DatacenterHealth::Healthy, Detours::On, &[]);
    assert!(harness.forwarder.can_detour_to_leader());
    let forwarded = harness.forwarder.forward(home()).await.unwrap();
    assert_eq!(names(&forwarded.path), ["dc1", "dc2", "dc1"]);
    let refused = refused("no leader", RetryTarget::Server);
    for name in ["b1", "b2", "b3"] {
        harness.script(name, ServerScript::Fail(refused.clone()));
    }
    let error = harness.forwarder.forward(home()).await.unwrap_err();
    assert_eq!(error.effect(), CallEffect::None);
    assert!(!harness.forwarder.can_detour_to_leader(), "no server left");
}

#[tokio::test(start_paused = true)]
async fn lost_response_behind_relay_has_unknown_effect() {
    let harness = ForwardHarness::with_dc3(DatacenterHealth::Lost, Detours::On);
    harness
        .script("c1", ServerScript::Fail(EnvelopeSendError::Lost("b1: stopped responding".into())));
    let error = harness.forward(envelope(EnvelopeConsistency::Leader, 9)).await.unwrap_err();
    assert_eq!(error.effect(), CallEffect::Unknown);
    let sentence = error.to_string();
    assert!(sentence.contains("via c1 in dc3: b1: stopped responding"), "{sentence}");
}
