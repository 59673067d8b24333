//! Alias checks with a catalog that is answered by the test.

use std::time::Duration;

use api::{
    catalog::{AnswerFormat, CatalogNode, CatalogService},
    definition::{self, Probe},
    rpc::{AnswerMeta, AnswerOutcome},
};
use bytes::Bytes;
use primitives::msgpack;
use serde::Serialize;
use serde_json::json;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};

use super::*;
use crate::{
    checks::tests::{CheckFixture, TEST_TIMEOUT, UnansweringCatalog, definition},
    local::state::DefinitionSource,
};

fn alias(node: &str, service: &str) -> Probe {
    Probe::Alias { node: node.into(), service: service.into() }
}

fn check(id: &str, service_id: &str, status: CheckStatus) -> HealthCheck {
    let id: Text = id.into();
    let service_id: Text = service_id.into();
    HealthCheck {
        name: id.clone(),
        id,
        service_id,
        status,
        output: "why".into(),
        ..HealthCheck::default()
    }
}

fn evaluate_checks(checks: &[HealthCheck]) -> CheckResult {
    let alias = AliasCheck {
        check: "me".into(),
        generation: 1,
        node: Text::default(),
        service: "web".into(),
        token: Secret::default(),
        seed: 1,
    };
    alias.evaluate(Some(checks))
}

#[test]
fn alias_reports_the_first_of_the_worst_checks() {
    use CheckStatus::{Critical, Passing, Warning};
    let failing = |name: &str| format!("Aliased check {name:?} failing: why");
    for (statuses, health, output) in [
        (&[][..], Passing, "No checks found.".to_owned()),
        (&[Passing, Passing], Passing, "All checks passing.".to_owned()),
        (&[Passing, Warning, Warning], Warning, failing("1")),
        (&[Warning, Critical, Critical], Critical, failing("1")),
    ] {
        let checks = statuses.iter().enumerate();
        let checks: Vec<HealthCheck> =
            checks.map(|(n, status)| check(&n.to_string(), "web", *status)).collect();
        assert_eq!(evaluate_checks(&checks), CheckResult { health, output }, "{statuses:?}");
    }
}

#[test]
fn alias_ignores_its_own_status() {
    let checks =
        [check("me", "web", CheckStatus::Critical), check("c", "web", CheckStatus::Passing)];
    assert_eq!(evaluate_checks(&checks).health, CheckStatus::Passing);
}

#[tokio::test(start_paused = true)]
async fn alias_follows_a_service_of_this_node() {
    let fixture = CheckFixture::new(Arc::new(UnansweringCatalog));
    fixture.start(definition("a", alias("", "web")));
    let missing = fixture.wait_for("a", |result| !result.output.is_empty()).await;
    let sentence = "Service web could not be found on this node".to_owned();
    assert_eq!(missing, CheckResult::critical(sentence));
    let web = json!({ "Name": "web", "Check": { "TTL": "1h", "Status": "passing" } });
    let web = definition::service(&web).unwrap();
    fixture.local.register(web, DefinitionSource::Api, true).unwrap();
    let passing = fixture.wait_for("a", |result| result.health == CheckStatus::Passing).await;
    assert_eq!(passing.output, "All checks passing.");
    fixture.local.report(&"service:web".into(), CheckStatus::Warning, "slow").unwrap();
    let warning = fixture.wait_for("a", |result| result.health == CheckStatus::Warning).await;
    assert_eq!(warning.output, "Aliased check \"Service 'web' check\" failing: slow");
    fixture.local.set_maintenance(None, true, "", Secret::default()).unwrap();
    fixture.wait_for("a", |result| result.health == CheckStatus::Critical).await;
    fixture.local.set_maintenance(None, false, "", Secret::default()).unwrap();
    fixture.wait_for("a", |result| result.health == CheckStatus::Warning).await;
    fixture.local.deregister(&"web".into()).unwrap();
    fixture.wait_for("a", |result| result.output.contains("could not be found")).await;
}

/// A lookup that waits for its answer.
type PendingLookup = (CatalogLookup, Option<Blocking>, oneshot::Sender<Result<Answer, RpcError>>);

/// A catalog that is answered by the test.
struct ManualCatalog(mpsc::UnboundedSender<PendingLookup>);

impl CatalogReader for ManualCatalog {
    fn look_up(
        &self,
        lookup: CatalogLookup,
        _: &Secret,
        blocking: Option<Blocking>,
    ) -> SendFuture<Result<Answer, RpcError>> {
        let (respond, answer) = oneshot::channel();
        self.0.send((lookup, blocking, respond)).unwrap();
        Box::pin(async move { answer.await.unwrap() })
    }
}

fn answer(index: u64, records: &impl Serialize) -> Result<Answer, RpcError> {
    let body = Bytes::from(msgpack::encode(records).unwrap());
    let meta = AnswerMeta { index, ..AnswerMeta::default() };
    Ok(Answer { outcome: AnswerOutcome::Found, meta, body })
}

/// An alias of `web` on `n2`, and its lookups.
struct OtherNodeAlias {
    fixture: CheckFixture,
    lookups: mpsc::UnboundedReceiver<PendingLookup>,
}

impl OtherNodeAlias {
    fn new() -> Self {
        let (sender, pending) = mpsc::unbounded_channel();
        let fixture = CheckFixture::new(Arc::new(ManualCatalog(sender)));
        fixture.start(definition("a", alias("n2", "web")));
        Self { fixture, lookups: pending }
    }

    /// Answers the next lookup; returns its subject and index.
    async fn answer(&mut self, answer: Result<Answer, RpcError>) -> (LookupSubject, Option<u64>) {
        let pending = timeout(Duration::from_secs(600), self.lookups.recv()).await;
        let (lookup, blocking, respond) = pending.expect("a lookup").unwrap();
        assert_eq!(lookup.format, AnswerFormat::Records);
        respond.send(answer).unwrap();
        (lookup.subject, blocking.map(|blocking| blocking.index))
    }
}

#[tokio::test(start_paused = true)]
async fn alias_follows_another_node_with_blocking_queries() {
    let mut other = OtherNodeAlias::new();
    let checks = LookupSubject::NodeChecks("n2".into());
    let result = [
        check("serfHealth", "", CheckStatus::Passing),
        check("c", "web", CheckStatus::Passing),
        check("d", "db", CheckStatus::Critical),
    ];
    assert_eq!(other.answer(answer(5, &result)).await, (checks.clone(), None));
    other.fixture.wait_for("a", |result| result.output == "All checks passing.").await;
    let result =
        [check("serfHealth", "", CheckStatus::Critical), check("c", "web", CheckStatus::Passing)];
    assert_eq!(other.answer(answer(9, &result)).await, (checks.clone(), Some(5)));
    let result = other.fixture.wait_for("a", |result| result.health == CheckStatus::Critical).await;
    assert_eq!(result.output, "Aliased check \"serfHealth\" failing: why");
    // Restored servers begin with low indexes.
    assert_eq!(other.answer(answer(2, &[passing_check()])).await, (checks.clone(), Some(9)));
    assert_eq!(other.answer(answer(2, &[passing_check()])).await, (checks, None));
}

fn passing_check() -> HealthCheck {
    check("c", "web", CheckStatus::Passing)
}

#[tokio::test(start_paused = true)]
async fn alias_distinguishes_missing_service_from_service_without_checks() {
    let mut other = OtherNodeAlias::new();
    let none: [HealthCheck; 0] = [];
    other.answer(answer(5, &none)).await;
    let service = CatalogService { id: "web".into(), ..CatalogService::default() };
    let services = vec![Arc::new(service)];
    let node = Arc::new(CatalogNode::default());
    let inventory = NodeServices { node: node.clone(), services };
    let services = LookupSubject::NodeServices("n2".into());
    assert_eq!(other.answer(answer(5, &inventory)).await.0, services);
    other.fixture.wait_for("a", |result| result.output == "No checks found.").await;
    for unknown in [answer(6, &NodeServices { node, services: Vec::new() }), answer(6, &())] {
        other.answer(answer(6, &none)).await;
        other.answer(unknown).await;
        let result =
            other.fixture.wait_for("a", |result| result.health == CheckStatus::Critical).await;
        assert_eq!(result.output, "Service web could not be found on node n2");
    }
}

#[tokio::test(start_paused = true)]
async fn alias_is_critical_after_the_second_failed_query() {
    let mut other = OtherNodeAlias::new();
    other.answer(answer(5, &[passing_check()])).await;
    other.fixture.wait_for("a", |result| result.health == CheckStatus::Passing).await;
    let started = Instant::now();
    other.answer(Err(RpcError::NoLeader)).await;
    sleep(Duration::from_millis(1)).await;
    assert_eq!(other.fixture.result("a").health, CheckStatus::Passing);
    other.answer(Err(RpcError::NoLeader)).await;
    let result = other.fixture.wait_for("a", |result| result.health == CheckStatus::Critical).await;
    assert_eq!(result.output, "Failure checking aliased node or service: No cluster leader");
    for _ in 0..8 {
        other.answer(Err(RpcError::NoLeader)).await;
    }
    // Increasing delays: 1, 2, 4 ... 60 seconds, of which up to half is random.
    let passed = started.elapsed();
    assert!(passed > Duration::from_secs(90) && passed < RETRY_BACKOFF.max() * 5, "{passed:?}");
    other.answer(answer(7, &[passing_check()])).await;
    other.fixture.wait_for("a", |result| result.health == CheckStatus::Passing).await;
}

#[tokio::test(start_paused = true)]
async fn stopped_alias_sends_no_queries() {
    let mut other = OtherNodeAlias::new();
    let (_, _, respond) = other.lookups.recv().await.unwrap();
    other.fixture.local.deregister_check(&"a".into()).unwrap();
    let mut respond = respond;
    timeout(TEST_TIMEOUT, respond.closed()).await.unwrap();
    assert!(timeout(Duration::from_secs(600), other.lookups.recv()).await.is_err());
}
