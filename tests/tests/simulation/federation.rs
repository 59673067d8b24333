//! Whole federations on a simulated network: detection times and the effect on requests.

use std::{collections::BTreeSet, time::Duration};

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use simulated_network::{Link, simulate};
use tests::simulated_federation::{ServerId, SimulatedFederation, datacenter};
use tokio::{task::JoinSet, time::Instant};
use topology::MemberStatus;
use wan_federation::{
    DatacenterHealth, Degradation, ForwardError,
    health::timeline::{TimelineEvent, TimelineEventKind, merge},
    pool::removal::RemovalRequest,
};

/// Guarantee P2: all servers detect a lost datacenter within this time.
const DETECTION_MAX: Duration = Duration::from_secs(5);

/// Guarantee P3: requests for a lost datacenter end within this time, even if the loss is not
/// detected yet.
const REQUEST_MAX: Duration = Duration::from_secs(2);

/// Guarantee P3: the same after the loss is detected.
const FAIL_FAST_MAX: Duration = Duration::from_millis(50);

/// Maximum time until other datacenters know the view of a datacenter: a heartbeat and a request.
const EXCHANGE_MAX: Duration = Duration::from_secs(3);

/// Maximum time until a federation without faults has converged.
const CONVERGENCE_MAX: Duration = Duration::from_secs(60);

const SLOW_LINK: Link = Link {
    latency: Duration::from_millis(150),
    jitter: Duration::from_millis(5),
    loss: 0.02,
    ..Link::WAN
};

async fn start_federation(seed: u64, dcs: u8, wan: Link) -> SimulatedFederation {
    println!("seed {seed}");
    let mut federation = SimulatedFederation::new(seed, 3, wan);
    federation.start_all(dcs);
    let took = wait_until_healthy(&federation).await;
    println!("all servers knew each other after {took:?}");
    federation
}

async fn wait_until_healthy(federation: &SimulatedFederation) -> Duration {
    let what = "all datacenters are healthy";
    federation.wait_until(CONVERGENCE_MAX, what, SimulatedFederation::is_healthy).await
}

/// Sends requests from all servers ten times per second. Checks their results and returns the
/// detection time.
async fn measure_detection(
    federation: &SimulatedFederation,
    lost: u8,
    within: Duration,
) -> Duration {
    let begin = Instant::now();
    let mut requests = JoinSet::new();
    let mut detected = None;
    while begin.elapsed() < within + REQUEST_MAX {
        for from in federation.servers_outside(lost) {
            let detected = federation.health(from, lost) == Some(DatacenterHealth::Lost);
            let request = federation.request(from, lost);
            requests.spawn(async move {
                let at = Instant::now();
                let result = request.await;
                let error = result.expect_err("a lost datacenter cannot answer");
                let took = at.elapsed();
                let bound = if detected { FAIL_FAST_MAX } else { REQUEST_MAX };
                assert!(
                    took <= bound,
                    "{from:?} waited {took:?}, loss detected: {detected}: {error}"
                );
                assert!(!matches!(error, ForwardError::UnknownDatacenter { .. }), "{error}");
            });
            let other = (1..).find(|dc| *dc != lost && *dc != from.dc).unwrap();
            let request = federation.request(from, other);
            requests.spawn(async move {
                request.await.expect("a healthy datacenter must answer");
            });
        }
        if detected.is_none() && federation.all_report(lost, DatacenterHealth::Lost) {
            detected = Some(begin.elapsed());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    while let Some(done) = requests.join_next().await {
        done.unwrap();
    }
    detected.expect("the loss was not detected in time")
}

#[test]
fn lost_datacenter_is_detected_in_time_and_fails_only_its_own_requests() {
    for seed in seeds::of(1..3) {
        simulate(async move {
            let mut federation = start_federation(seed, 3, Link::WAN).await;
            tokio::time::sleep(Duration::from_millis(seed * 137 % 1_000)).await;
            federation.kill_datacenter(2);
            let detected = measure_detection(&federation, 2, DETECTION_MAX).await;
            println!("loss detected after {detected:?}");
            assert!(detected <= DETECTION_MAX, "{detected:?}");
            federation.start_datacenter(2);
            let recovered = wait_until_healthy(&federation).await;
            println!("recovered after {recovered:?}");
        });
    }
}

#[test]
fn packet_loss_and_latency_cause_no_false_detection() {
    for seed in seeds::of(1..2) {
        simulate(async {
            let mut federation = start_federation(seed, 5, SLOW_LINK).await;
            let begin = Instant::now();
            while begin.elapsed() < Duration::from_secs(60) {
                for from in federation.servers_outside(0) {
                    for dc in 1..=5 {
                        assert_ne!(
                            federation.health(from, dc),
                            Some(DatacenterHealth::Lost),
                            "{from:?} marked dc{dc} as lost"
                        );
                    }
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            federation.kill_datacenter(3);
            let lost =
                |federation: &SimulatedFederation| federation.all_report(3, DatacenterHealth::Lost);
            let detected = federation.wait_until(DETECTION_MAX, "dc3 is lost", lost).await;
            println!("loss detected after {detected:?}");
        });
    }
}

#[test]
fn broken_links_of_one_server_do_not_mark_a_datacenter_as_lost() {
    for seed in seeds::of(1..2) {
        simulate(async {
            let federation = start_federation(seed, 3, Link::WAN).await;
            let one = ServerId { dc: 1, number: 1 };
            federation.network.links().cut(&[one.addr().ip()], &federation.hosts(2));
            let begin = Instant::now();
            let mut partial = false;
            while begin.elapsed() < Duration::from_secs(30) {
                for from in federation.servers_outside(0) {
                    for dc in 1..=3 {
                        assert_ne!(
                            federation.health(from, dc),
                            Some(DatacenterHealth::Lost),
                            "{from:?} marked dc{dc} as lost"
                        );
                    }
                }
                partial |= federation.health(one, 2)
                    == Some(DatacenterHealth::Degraded(Degradation::Partial));
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            assert!(partial, "a1 must report dc2 as partial");
            federation.network.links().heal_all();
            wait_until_healthy(&federation).await;
        });
    }
}

/// Checks that the WAN pool of every server shows exactly the running servers as alive.
fn check_membership(federation: &SimulatedFederation) -> Result<(), String> {
    let running = federation.servers_outside(0);
    let expected: BTreeSet<_> = running.iter().map(|server| server.addr()).collect();
    for server in running {
        let members = federation.server(server).members();
        let alive = members.iter().filter(|member| member.status == MemberStatus::Alive);
        let shown: BTreeSet<_> = alive.map(|member| member.profile.addr).collect();
        if shown != expected {
            return Err(format!("{server:?} shows {shown:?} as alive"));
        }
    }
    Ok(())
}

#[test]
fn five_datacenters_agree_on_membership_after_faults_stop() {
    for seed in seeds::of(1..5) {
        simulate(async move {
            let link = Link::WAN.with_latency(Duration::from_millis(40)).with_loss(0.02);
            let mut federation = start_federation(seed, 5, link).await;
            let mut rng = SmallRng::seed_from_u64(seed);
            for _ in 0..4 {
                let server =
                    ServerId { dc: rng.random_range(1..=5), number: rng.random_range(2..=3) };
                let one = rng.random_range(1..=5);
                let other = rng.random_range(1..=5);
                federation.kill(server);
                if rng.random_bool(0.5) {
                    federation.network.links().cut(&federation.hosts(one), &federation.hosts(other))
                } else {
                    federation
                        .network
                        .links()
                        .cut_one_way(&federation.hosts(one), &federation.hosts(other))
                }
                tokio::time::sleep(Duration::from_secs(rng.random_range(2..12))).await;
                federation.start(server);
            }
            federation.network.links().heal_all();
            let took = federation
                .wait_until(CONVERGENCE_MAX, "all servers agree", |federation| {
                    check_membership(federation).is_ok()
                })
                .await;
            println!("seed {seed}: all servers agreed {took:?} after the faults stopped");
            federation
                .wait_until(CONVERGENCE_MAX, "all are healthy", SimulatedFederation::is_healthy)
                .await;
            tokio::time::sleep(Duration::from_secs(30)).await;
            assert_eq!(check_membership(&federation), Ok(()), "a running server stays failed");
        });
    }
}

#[test]
fn datacenter_with_one_dead_server_still_answers() {
    for seed in seeds::of(1..2) {
        simulate(async {
            let mut federation = start_federation(seed, 2, Link::WAN).await;
            federation.kill(ServerId { dc: 2, number: 1 });
            let begin = Instant::now();
            while begin.elapsed() < Duration::from_secs(10) {
                let from = ServerId { dc: 1, number: 2 };
                let at = Instant::now();
                federation.request(from, 2).await.expect("dc2 still has two servers");
                assert!(at.elapsed() <= REQUEST_MAX, "{:?}", at.elapsed());
                assert_ne!(federation.health(from, 2), Some(DatacenterHealth::Lost));
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
    }
}

#[test]
fn force_left_server_does_not_degrade_its_datacenter() {
    for seed in seeds::of(1..2) {
        simulate(async {
            let mut federation = start_federation(seed, 3, Link::WAN).await;
            let gone = ServerId { dc: 2, number: 3 };
            federation.kill(gone);
            let partial = DatacenterHealth::Degraded(Degradation::Partial);
            federation
                .wait_until(CONVERGENCE_MAX, "dc2 is partial", |federation| {
                    federation.all_report(2, partial)
                })
                .await;
            let failed = |federation: &SimulatedFederation| {
                let members = federation.server(ServerId { dc: 2, number: 1 }).members();
                members
                    .iter()
                    .any(|it| it.profile.name == gone.name() && it.status == MemberStatus::Failed)
            };
            federation
                .wait_until(CONVERGENCE_MAX, "the local servers have detected the failure", failed)
                .await;
            let peer = federation.server(ServerId { dc: 2, number: 1 });
            peer.force_leave(gone.name().as_str(), false).await.expect("the server has failed");
            federation
                .wait_until(CONVERGENCE_MAX, "dc2 is healthy", |federation| {
                    federation.all_report(2, DatacenterHealth::Healthy)
                })
                .await;
            federation.start(gone);
            federation
                .wait_until(CONVERGENCE_MAX, "the server is back", |federation| {
                    check_membership(federation).is_ok()
                })
                .await;
            assert!(federation.all_report(2, DatacenterHealth::Healthy));
        });
    }
}

/// Response times of dc2 are known when its leader fails, and the failure is not detected yet.
#[test]
fn read_fails_over_before_a_dead_server_is_detected() {
    for seed in seeds::of(1..2) {
        simulate(async {
            let mut federation = start_federation(seed, 2, Link::WAN).await;
            let from = ServerId { dc: 1, number: 2 };
            for _ in 0..600 {
                federation.request(from, 2).await.expect("dc2 is healthy");
            }
            federation.kill(ServerId { dc: 2, number: 1 });
            for _ in 0..5 {
                let at = Instant::now();
                federation.request(from, 2).await.expect("dc2 still has two servers");
                let took = at.elapsed();
                assert!(
                    took <= Link::WAN.latency * 6,
                    "expected little more than two round trips, not {took:?}"
                );
            }
        });
    }
}

#[test]
fn both_sides_detect_a_partition_and_recover() {
    simulate(async {
        let federation = start_federation(3, 3, Link::WAN).await;
        federation.network.links().cut(&federation.hosts(1), &federation.hosts(2));
        let split = |federation: &SimulatedFederation| {
            let holds = |dc, other| {
                (1..=3).all(|server| {
                    federation.health(ServerId { dc, number: server }, other)
                        == Some(DatacenterHealth::Lost)
                })
            };
            holds(1, 2) && holds(2, 1)
        };
        federation.wait_until(DETECTION_MAX, "both sides detect the partition", split).await;
        assert_eq!(
            federation.health(ServerId { dc: 3, number: 1 }, 1),
            Some(DatacenterHealth::Healthy)
        );
        let knows_partition = |federation: &SimulatedFederation| {
            (1..=3).all(|server| {
                let matrix = federation.server(ServerId { dc: 3, number: server }).matrix();
                let reaches = |from, to| matrix.reachable_rtt(&datacenter(from), &datacenter(to));
                reaches(1, 2).is_none() && reaches(2, 1).is_none() && reaches(1, 3).is_some()
            })
        };
        federation.wait_until(EXCHANGE_MAX, "dc3 knows about the partition", knows_partition).await;
        let matrix = federation.server(ServerId { dc: 1, number: 2 }).matrix();
        let by_way_of_three = matrix.reachable_rtt(&datacenter(3), &datacenter(2));
        assert!(by_way_of_three.is_some_and(|rtt| rtt < Duration::from_millis(60)));
        assert_eq!(
            matrix.reachable_rtt(&datacenter(2), &datacenter(3)),
            None,
            "the row of dc2 must be unknown"
        );
        federation.network.links().heal_all();
        wait_until_healthy(&federation).await;
    });
}

#[test]
fn partitioned_datacenters_communicate_through_a_third() {
    for seed in seeds::of(1..3) {
        simulate(async move {
            let federation = start_federation(seed, 4, Link::WAN).await;
            federation.network.links().cut(&federation.hosts(1), &federation.hosts(2));
            let begin = Instant::now();
            let mut requests = JoinSet::new();
            while begin.elapsed() < Duration::from_secs(20) {
                for (from, to) in [(1, 2), (2, 1)] {
                    for server in 1..=3 {
                        let request = federation.request(ServerId { dc: from, number: server }, to);
                        requests.spawn(async move {
                            let at = Instant::now();
                            let path = request.await.expect("a detour").path;
                            assert!(at.elapsed() <= REQUEST_MAX, "{:?}", at.elapsed());
                            let [one, third, other] = &path[..] else {
                                panic!("{path:?} is not a detour");
                            };
                            assert_eq!((one, other), (&datacenter(from), &datacenter(to)));
                            assert!([datacenter(3), datacenter(4)].contains(third));
                        });
                    }
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            while let Some(done) = requests.join_next().await {
                done.unwrap();
            }
            federation.network.links().heal_all();
            wait_until_healthy(&federation).await;
            let direct = federation.request(ServerId { dc: 1, number: 1 }, 2).await.unwrap();
            assert!(!direct.is_detour());
        });
    }
}

#[test]
fn isolated_server_reaches_its_leader_through_another_datacenter() {
    for seed in seeds::of(1..3) {
        simulate(async move {
            let federation = start_federation(seed, 3, Link::WAN).await;
            let isolated = ServerId { dc: 1, number: 3 };
            let peers = [1, 2].map(|server| ServerId { dc: 1, number: server }.addr().ip());
            federation.network.links().cut(&[isolated.addr().ip()], &peers);
            // An idle relay is connected to only some servers. Rather than dial the leader, it
            // uses a follower, which forwards the request.
            let first = federation.request(isolated, 1).await.unwrap();
            assert!(first.answer == "a1" || first.answer == "a2", "{first:?}");
            // The first request lets it connect to all of them.
            tokio::time::sleep(EXCHANGE_MAX).await;
            let next = federation.request(isolated, 1).await.unwrap();
            assert_eq!(next.answer, "a1", "the leader must answer");
            for path in [first.path, next.path] {
                assert_eq!((&path[0], &path[2]), (&datacenter(1), &datacenter(1)));
            }
        });
    }
}

#[test]
fn stopping_server_does_not_report_other_datacenters_as_unreachable() {
    for seed in seeds::of(1..2) {
        simulate(async {
            let federation = start_federation(seed, 2, Link::WAN).await;
            let stopping = ServerId { dc: 1, number: 1 };
            let in_progress = tokio::spawn(federation.request(stopping, 2));
            tokio::time::sleep(Link::WAN.latency / 2).await;
            federation.server(stopping).shutdown("the server is stopping").await;
            let later = tokio::spawn(federation.request(stopping, 2));
            // The server has exited long before that, and its clients have asked another one.
            tokio::time::sleep(DETECTION_MAX).await;
            for request in [in_progress, later] {
                assert!(!request.is_finished(), "{:?}", request.await);
                let error = request.await.unwrap().unwrap_err();
                assert!(matches!(error, ForwardError::Deadline { .. }), "{error}");
            }
        });
    }
}

#[test]
fn same_seed_gives_same_packets() {
    let run = |seed| {
        simulate(async move {
            let mut federation = start_federation(seed, 2, SLOW_LINK).await;
            federation.kill(ServerId { dc: 2, number: 2 });
            tokio::time::sleep(Duration::from_secs(10)).await;
            federation.start(ServerId { dc: 2, number: 2 });
            tokio::time::sleep(Duration::from_secs(10)).await;
            federation.network.links().trace()
        })
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7).hash, run(8).hash);
}

#[test]
fn timelines_of_all_servers_show_loss_and_recovery_in_order() {
    simulate(async {
        let mut federation = start_federation(3, 3, Link::WAN).await;
        let about = datacenter(2);
        let find_events = async |federation: &SimulatedFederation,
                                 kind: TimelineEventKind,
                                 text: &str| {
            let mut all = Vec::new();
            for server in federation.servers_outside(2) {
                all.extend(
                    federation.server(server).events().await.expect("the server is running"),
                );
            }
            let merged = merge(all);
            assert!(merged.is_sorted_by_key(|event| event.time_ms), "all servers share a clock");
            let says =
                |event: &&TimelineEvent| event.kind == kind.as_str() && event.text.contains(text);
            let of = merged.iter().filter(|event| event.about == about).filter(says);
            of.map(|event| (event.server.clone(), event.time_ms)).collect::<Vec<_>>()
        };
        let killed = federation.wall_ms();
        federation.kill_datacenter(2);
        federation
            .wait_until(DETECTION_MAX, "the loss is detected", |it| {
                it.all_report(2, DatacenterHealth::Lost)
            })
            .await;
        let outside: BTreeSet<_> =
            federation.servers_outside(2).into_iter().map(ServerId::name).collect();
        for (kind, text) in [
            (TimelineEventKind::Verdict, "-> lost: "),
            (TimelineEventKind::Effect, "requests are no longer sent"),
        ] {
            let events = find_events(&federation, kind, text).await;
            let by: BTreeSet<_> = events.iter().map(|(server, _)| server.clone()).collect();
            assert_eq!((by, events.len()), (outside.clone(), outside.len()), "{events:?}");
            let limit = u64::try_from(DETECTION_MAX.as_millis()).unwrap();
            assert!(
                events.iter().all(|(_, at)| (killed..=killed + limit).contains(at)),
                "{events:?}"
            );
        }
        federation.start_datacenter(2);
        wait_until_healthy(&federation).await;
        let events = find_events(&federation, TimelineEventKind::Recovery, "").await;
        let by: BTreeSet<_> = events.iter().map(|(server, _)| server.clone()).collect();
        assert_eq!(by, outside, "{events:?}");
    });
}

#[test]
fn removed_datacenter_disappears_everywhere_until_restored() {
    for seed in seeds::of(1..3) {
        simulate(async move {
            let mut federation = start_federation(seed, 5, SLOW_LINK).await;
            federation.kill_datacenter(2);
            federation
                .wait_until(CONVERGENCE_MAX, "the loss is detected", |it| {
                    it.all_report(2, DatacenterHealth::Lost)
                })
                .await;
            let from = federation.server(ServerId { dc: 1, number: 1 });
            from.remove(datacenter(2), RemovalRequest::Remove).await.expect("dc2 is lost");
            let gone = |federation: &SimulatedFederation| {
                federation
                    .servers_outside(2)
                    .into_iter()
                    .all(|server| federation.health(server, 2).is_none())
            };
            let took = federation.wait_until(EXCHANGE_MAX, "dc2 is removed everywhere", gone).await;
            println!("removed everywhere after {took:?}");
            federation.start_datacenter(2);
            let begin = Instant::now();
            while begin.elapsed() < 2 * CONVERGENCE_MAX {
                assert!(gone(&federation), "dc2 came back");
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            let from = federation.server(ServerId { dc: 5, number: 3 });
            from.remove(datacenter(2), RemovalRequest::Restore).await.expect("dc2 is removed");
            wait_until_healthy(&federation).await;
        });
    }
}
