//! Tests of forwarding on a paused clock. The transport answers, hangs or fails as scripted.

mod detours;
mod topologies;

use std::{collections::BTreeMap, time::Duration};

use tokio::sync::watch;
use topology::NodeName;
use uuid::Uuid;

use super::{
    attempt::{CONNECT_TIMEOUT, EnvelopeSendError, ForwardAction, RetryTarget},
    request::ATTEMPTS_MAX,
    *,
};
use crate::{
    health::{Degradation, HealthVerdict, silence::DELAYED_AFTER},
    monitor::SILENT_AFTER,
    protocol::{
        envelope::{EnvelopeConsistency, EnvelopeError},
        heartbeat::Heartbeat,
    },
    routing::{
        activity::RequestActivity, detour, limiter::DatacenterLimiters, ranking::ServerReachability,
    },
};

/// How a server behaves.
#[derive(Clone)]
enum ServerScript {
    Answer,
    Slow(Duration),
    /// A long response that begins after this time, and then takes a minute.
    Long(Duration),
    Hang,
    Fail(EnvelopeSendError),
    FailLate(Duration, EnvelopeSendError),
}

struct ForwardHarness {
    forwarder: Forwarder,
    transport: Arc<ScriptedTransport>,
    reachability: BTreeMap<&'static str, watch::Sender<ServerReachability>>,
}

#[derive(Default)]
struct ScriptedTransport {
    scripts: Mutex<BTreeMap<String, ServerScript>>,
    requests: Mutex<Vec<String>>,
}

impl EnvelopeTransport for ScriptedTransport {
    fn send(
        &self,
        to: &RemoteServer,
        action: ForwardAction,
        body: Bytes,
        deadline: Instant,
    ) -> crate::BoxedFuture<Result<Bytes, EnvelopeSendError>> {
        let returns_to_origin = Envelope::decode(&body, deadline).unwrap().returns_to_origin();
        assert_eq!(
            action == ForwardAction::Relay,
            returns_to_origin || to.dc.as_str() == "dc3",
            "the target is dc2"
        );
        self.requests.lock().push(to.name.to_string());
        let script = self.scripts.lock().get(to.name.as_str()).cloned();
        let name = Bytes::from(to.name.to_string());
        Box::pin(async move {
            match script.unwrap_or(ServerScript::Answer) {
                ServerScript::Answer => Ok(name),
                ServerScript::Slow(time) => {
                    tokio::time::sleep(time).await;
                    Ok(name)
                }
                ServerScript::Long(time) => {
                    tokio::time::sleep(time).await;
                    for _ in 0..60 {
                        transport::progress::Progress::current().record();
                        tokio::time::sleep(Duration::from_secs(1)).await;
                    }
                    Ok(name)
                }
                ServerScript::Fail(error) => Err(error),
                ServerScript::FailLate(time, error) => {
                    tokio::time::sleep(time).await;
                    Err(error)
                }
                ServerScript::Hang => {
                    tokio::time::sleep_until(deadline).await;
                    Err(EnvelopeSendError::Deadline)
                }
            }
        })
    }
}

impl ForwardHarness {
    /// Datacenter dc2 with servers b1, b2 (its leader) and b3.
    fn new(health: DatacenterHealth) -> Self {
        Self::with(health, Detours::On, &[])
    }

    /// The same, and a server c1 in dc3.
    fn with_dc3(health: DatacenterHealth, detours: Detours) -> Self {
        Self::with(health, detours, &["c1"])
    }

    fn with(health: DatacenterHealth, detours: Detours, relays: &[&'static str]) -> Self {
        let dc1 = Datacenter::new("dc1").unwrap();
        let dc2 = Datacenter::new("dc2").unwrap();
        let mut reachability = BTreeMap::new();
        let mut limiters =
            DatacenterLimiters { direct: RequestLimiter::new(4), ..DatacenterLimiters::default() };
        let mut remotes = BTreeMap::new();
        let all = [(dc2, &["b1", "b2", "b3"][..]), (Datacenter::new("dc3").unwrap(), relays)];
        for (dc, names) in all {
            let server = |(index, name): (usize, &&'static str)| {
                let (sender, receiver) = watch::channel(ServerReachability::Live);
                reachability.insert(*name, sender);
                let is_leader = *name == "b2";
                RemoteServer {
                    dc: dc.clone(),
                    name: NodeName::new(*name).unwrap(),
                    addr: "127.0.0.1:8302".parse().unwrap(),
                    rtt: Some(Duration::from_millis(10 * (index as u64 + 1))),
                    heartbeat: Some(Heartbeat {
                        leader_known: true,
                        is_leader,
                        ..Heartbeat::default()
                    }),
                    reachability: receiver,
                    reason: String::new(),
                    activity: RequestActivity::new(Arc::default()),
                }
            };
            let servers = names.iter().enumerate().map(server).collect();
            let health = if dc.as_str() == "dc2" { health } else { DatacenterHealth::Healthy };
            let evidence = "evidence".to_owned();
            let verdict = HealthVerdict { health, since: Duration::ZERO, evidence };
            let limiters = std::mem::take(&mut limiters);
            remotes.insert(dc, RemoteDatacenter { verdict, servers, limiters });
        }
        let transport = Arc::new(ScriptedTransport::default());
        let table = RoutingTable { remotes, ..RoutingTable::default() };
        let table = Arc::new(ArcSwap::from_pointee(table));
        let forwarder = Forwarder::new(dc1, detours, Instant::now(), table, transport.clone());
        Self { forwarder, transport, reachability }
    }

    fn script(&self, name: &str, script: ServerScript) {
        self.transport.scripts.lock().insert(name.to_owned(), script);
    }

    fn requests(&self) -> Vec<String> {
        self.transport.requests.lock().clone()
    }

    fn set_reachability(&self, name: &str, reachability: ServerReachability) {
        self.reachability[name].send_replace(reachability);
    }

    async fn forward(&self, envelope: Envelope) -> Result<Bytes, ForwardError> {
        self.forwarder.forward(envelope).await.map(|forwarded| forwarded.answer)
    }

    fn set_dc2_reachability(&self, reachability: ServerReachability) {
        ["b1", "b2", "b3"].into_iter().for_each(|name| self.set_reachability(name, reachability));
    }
}

fn envelope(consistency: EnvelopeConsistency, seconds: u64) -> Envelope {
    Envelope {
        dc: Datacenter::new("dc2").unwrap(),
        path: Vec::new(),
        deadline: Instant::now() + Duration::from_secs(seconds),
        request_id: Uuid::nil(),
        read_only: true,
        blocking: false,
        consistency,
        trace_id: Uuid::nil(),
        payload: Bytes::from_static(b"opaque"),
    }
}

fn refused(message: &str, retry_on: RetryTarget) -> EnvelopeSendError {
    EnvelopeSendError::Refused { code: 20, message: message.to_owned(), retry_on }
}

#[tokio::test(start_paused = true)]
async fn leader_requests_use_leader_and_others_nearest_server() {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    assert_eq!(harness.forward(envelope(EnvelopeConsistency::Leader, 9)).await.unwrap(), "b2");
    assert_eq!(harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap(), "b1");
}

#[tokio::test(start_paused = true)]
async fn unknown_datacenter_is_reported() {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    let mut envelope = envelope(EnvelopeConsistency::Any, 9);
    envelope.dc = Datacenter::new("dc9").unwrap();
    let error = harness.forward(envelope).await.unwrap_err();
    assert!(matches!(error, ForwardError::UnknownDatacenter { .. }));
}

#[tokio::test(start_paused = true)]
async fn lost_datacenter_fails_immediately_with_evidence() {
    let harness = ForwardHarness::new(DatacenterHealth::Lost);
    let start = Instant::now();
    let error = harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap_err();
    assert!(error.to_string().contains("evidence"), "{error}");
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert!(harness.requests().is_empty());
}

#[tokio::test(start_paused = true)]
async fn second_server_is_tried_after_first_fails() {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    harness.script("b2", ServerScript::Fail(EnvelopeSendError::Lost("reset".into())));
    assert_eq!(harness.forward(envelope(EnvelopeConsistency::Leader, 9)).await.unwrap(), "b1");
    assert_eq!(harness.requests(), ["b2", "b1"]);
}

#[tokio::test(start_paused = true)]
async fn request_fails_after_two_refusals() {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    for name in ["b1", "b2", "b3"] {
        harness.script(name, ServerScript::Fail(refused("no leader", RetryTarget::Server)));
    }
    let error = harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap_err();
    assert_eq!(harness.requests().len(), ATTEMPTS_MAX);
    assert_eq!(error.effect(), CallEffect::None);
}

#[tokio::test(start_paused = true)]
async fn last_server_answers_when_others_fail_during_request() {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    ["b1", "b2"].into_iter().for_each(|it| harness.script(it, ServerScript::Hang));
    let ask = harness.forward(envelope(EnvelopeConsistency::Any, 300));
    let silence = async {
        tokio::time::sleep(SILENT_AFTER).await;
        harness.set_reachability("b1", ServerReachability::Silent);
        tokio::time::sleep(SILENT_AFTER / 10).await;
        harness.set_reachability("b2", ServerReachability::Silent);
    };
    let (answer, ()) = tokio::join!(ask, silence);
    assert_eq!(answer.unwrap(), "b3");
    assert_eq!(harness.requests(), ["b1", "b2", "b3"]);
}

#[tokio::test(start_paused = true)]
async fn long_query_runs_until_deadline_while_server_responds() {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    harness.script("b1", ServerScript::Hang);
    let start = Instant::now();
    let error = harness.forward(envelope(EnvelopeConsistency::Any, 300)).await.unwrap_err();
    assert!(matches!(error, ForwardError::Deadline { .. }), "{error}");
    assert_eq!(start.elapsed(), Duration::from_secs(300));
}

#[tokio::test(start_paused = true)]
async fn query_moves_to_next_server_after_silence() {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    harness.script("b1", ServerScript::Hang);
    let ask = harness.forward(envelope(EnvelopeConsistency::Any, 300));
    let silence = async {
        tokio::time::sleep(Duration::from_secs(10)).await;
        harness.set_reachability("b1", ServerReachability::Silent);
    };
    let (answer, ()) = tokio::join!(ask, silence);
    assert_eq!(answer.unwrap(), "b2");
}

#[tokio::test(start_paused = true)]
async fn silent_datacenter_fails_without_second_attempt() {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    harness.script("b1", ServerScript::Hang);
    let start = Instant::now();
    let ask = harness.forward(envelope(EnvelopeConsistency::Any, 300));
    let silence = async {
        tokio::time::sleep(Duration::from_millis(1500)).await;
        harness.set_reachability("b2", ServerReachability::Delayed);
        harness.set_reachability("b3", ServerReachability::Delayed);
        harness.set_reachability("b1", ServerReachability::Silent);
    };
    let (answer, ()) = tokio::join!(ask, silence);
    let error = answer.unwrap_err();
    assert!(error.to_string().contains("stopped responding"), "{error}");
    assert_eq!(error.effect(), CallEffect::Unknown);
    assert_eq!(start.elapsed(), Duration::from_millis(1500));
}

#[tokio::test(start_paused = true)]
async fn unresponsive_servers_fail_within_two_seconds() {
    let harness =
        ForwardHarness::new(DatacenterHealth::Degraded(crate::health::Degradation::Unseen));
    for name in ["b1", "b2", "b3"] {
        harness.set_reachability(name, ServerReachability::Dialing);
        harness.script(name, ServerScript::Hang);
    }
    let start = Instant::now();
    let error = harness.forward(envelope(EnvelopeConsistency::Any, 300)).await.unwrap_err();
    assert!(matches!(error, ForwardError::Unreachable { .. }), "{error}");
    assert!(start.elapsed() <= CONNECT_TIMEOUT * ATTEMPTS_MAX as u32);
}

#[tokio::test(start_paused = true)]
async fn leaderless_survivor_is_not_called_unreachable() {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    harness.script("b1", ServerScript::Fail(refused("No cluster leader", RetryTarget::Server)));
    for name in ["b2", "b3"] {
        harness.script(name, ServerScript::Fail(EnvelopeSendError::Lost("silent".to_owned())));
    }
    let error = harness.forward(envelope(EnvelopeConsistency::Leader, 9)).await.unwrap_err();
    let text = error.to_string();
    assert!(text.contains("No cluster leader") && !text.contains("reachable"), "{text}");
    assert_eq!(error.effect(), CallEffect::Unknown);
}

#[tokio::test(start_paused = true)]
async fn refusal_is_returned_unchanged() {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    let refused = EnvelopeSendError::Refused {
        code: 7,
        message: "no such thing".into(),
        retry_on: RetryTarget::None,
    };
    harness.script("b1", ServerScript::Fail(refused));
    let error = harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap_err();
    assert_eq!(error.to_string(), "b1.dc2 rejected the request: no such thing");
    assert_eq!(harness.requests(), ["b1"]);
}

#[tokio::test(start_paused = true)]
async fn breaker_rejects_requests_after_consecutive_failures() {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    for name in ["b1", "b2", "b3"] {
        harness.script(name, ServerScript::Fail(EnvelopeSendError::NotSent("refused".into())));
    }
    for _ in 0..crate::routing::breaker::FAILURES_MAX {
        harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap_err();
    }
    let requests = harness.requests().len();
    let error = harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap_err();
    assert!(error.to_string().contains("next attempt"), "{error}");
    assert_eq!(harness.requests().len(), requests);
}

#[tokio::test(start_paused = true)]
async fn requests_over_limit_are_rejected() {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    harness.script("b1", ServerScript::Hang);
    let ask = || harness.forward(envelope(EnvelopeConsistency::Any, 5));
    let results = tokio::join!(ask(), ask(), ask(), ask(), ask());
    let error = results.4.unwrap_err();
    assert!(matches!(error, ForwardError::Busy { under_way: 4, .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn envelope_with_loop_is_not_sent() {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    let mut envelope = envelope(EnvelopeConsistency::Any, 9);
    envelope.path = vec![Datacenter::new("dc1").unwrap()];
    let error = harness.forward(envelope).await.unwrap_err();
    assert!(matches!(error, ForwardError::Envelope(EnvelopeError::Loop { .. })), "{error}");
}

const USUAL: Duration = Duration::from_millis(30);

/// Returns a harness in which dc2 has answered 100 reads in the usual time, and b1 is slow from now
/// on.
async fn slow_harness(by: Duration) -> ForwardHarness {
    let harness = ForwardHarness::new(DatacenterHealth::Healthy);
    ["b1", "b2", "b3"].into_iter().for_each(|name| harness.script(name, ServerScript::Slow(USUAL)));
    for _ in 0..100 {
        harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap();
    }
    harness.transport.requests.lock().clear();
    harness.script("b1", ServerScript::Slow(by));
    harness
}

#[tokio::test(start_paused = true)]
async fn late_read_is_hedged_and_first_response_wins() {
    let harness = slow_harness(Duration::from_secs(5)).await;
    let start = Instant::now();
    assert_eq!(harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap(), "b2");
    assert!(start.elapsed() <= USUAL * 2 + Duration::from_millis(2), "twice the usual time");
    assert_eq!(harness.requests(), ["b1", "b2"]);
    let barely = slow_harness(USUAL + Duration::from_millis(5)).await;
    assert_eq!(barely.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap(), "b1");
    assert_eq!(barely.requests(), ["b1", "b2"]);
}

#[tokio::test(start_paused = true)]
async fn long_response_that_arrives_is_not_requested_twice() {
    for (begin, asked) in [(Duration::ZERO, 1), (USUAL * 3, 2)] {
        let harness = slow_harness(USUAL).await;
        harness.script("b1", ServerScript::Long(begin));
        // It would win if it were not cancelled.
        harness.script("b2", ServerScript::Slow(Duration::from_secs(5)));
        assert_eq!(harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap(), "b1");
        assert_eq!(harness.requests().len(), asked);
    }
}

#[tokio::test(start_paused = true)]
async fn late_read_waits_for_first_server_if_second_fails() {
    let harness = slow_harness(USUAL * 3).await;
    harness.script("b2", ServerScript::Fail(EnvelopeSendError::NotSent("refused".into())));
    assert_eq!(harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap(), "b1");
    assert_eq!(harness.requests(), ["b1", "b2"]);
}

#[tokio::test(start_paused = true)]
async fn writes_and_blocking_queries_are_not_hedged() {
    let harness = slow_harness(Duration::from_secs(5)).await;
    let read = envelope(EnvelopeConsistency::Any, 60);
    let write = Envelope { read_only: false, ..read.clone() };
    let waiting = Envelope { blocking: true, ..read };
    for envelope in [write, waiting] {
        let start = Instant::now();
        assert_eq!(harness.forward(envelope).await.unwrap(), "b1");
        assert_eq!(start.elapsed(), Duration::from_secs(5));
    }
    assert_eq!(harness.requests(), ["b1", "b1"]);
}

#[tokio::test(start_paused = true)]
async fn slow_datacenter_gets_few_hedged_requests() {
    let harness = slow_harness(Duration::from_secs(1)).await;
    ["b2", "b3"].into_iter().for_each(|name| harness.script(name, ServerScript::Slow(USUAL * 40)));
    for _ in 0..200 {
        harness.forward(envelope(EnvelopeConsistency::Any, 9)).await.unwrap();
    }
    let requests = harness.requests().len();
    assert!((201..=240).contains(&requests), "{requests} requests for 200");
}
