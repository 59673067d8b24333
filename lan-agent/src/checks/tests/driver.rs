//! When checks run, how many run simultaneously, and how their results are processed.

use std::{collections::BTreeMap, future::Future, pin::Pin, sync::Arc, time::Duration};

use api::{
    catalog::{CheckStatus, Text},
    definition::{CheckDefinition, Probe, TargetProbe, Thresholds},
};
use parking_lot::Mutex;
use tokio::time::{Instant, advance, sleep, timeout};

use super::{
    CheckFixture, LIMITS, TEST_TIMEOUT, UnansweringCatalog, definition, net::serve,
    process_tracker::ProcessTracker,
};
use crate::checks::{
    CheckResult,
    prober::{PreparedCheck, ProbeRunner},
};

const INTERVAL: Duration = Duration::from_secs(10);

/// Duration of a run that hangs.
const HANGING_RUN: Duration = Duration::from_secs(30);

/// What runs do, and a record of them.
#[derive(Default)]
struct ScriptedRuns {
    /// Start times of the runs of each check.
    runs: BTreeMap<Text, Vec<Instant>>,
    active: usize,
    active_max: usize,
    run_time: Duration,
    health: Option<CheckStatus>,
}

type SharedScript = Arc<Mutex<ScriptedRuns>>;

/// A probe that behaves as [`ScriptedRuns`] says.
struct ScriptedProbe {
    check: Text,
    script: SharedScript,
}

/// Counts a run while it is active.
struct ActiveGuard(SharedScript);

impl ActiveGuard {
    fn new(player: &ScriptedProbe) -> Self {
        let mut script = player.script.lock();
        script.runs.entry(player.check.clone()).or_default().push(Instant::now());
        script.active += 1;
        script.active_max = script.active_max.max(script.active);
        Self(player.script.clone())
    }
}

impl Drop for ActiveGuard {
    fn drop(&mut self) {
        self.0.lock().active -= 1;
    }
}

impl ProbeRunner for ScriptedProbe {
    fn run_once(&mut self) -> Pin<Box<dyn Future<Output = CheckResult> + Send + '_>> {
        Box::pin(async {
            let _present = ActiveGuard::new(self);
            let run_time = if self.check.starts_with("hangs") {
                HANGING_RUN
            } else {
                self.script.lock().run_time
            };
            sleep(run_time).await;
            let result = self.script.lock().health;
            let health = result.expect("the run panics if the script has no result");
            CheckResult { health, output: "played".to_owned() }
        })
    }
}

/// A fixture whose checks are scripted.
fn scripted_fixture() -> (CheckFixture, SharedScript) {
    let script: SharedScript = Arc::default();
    script.lock().health = Some(CheckStatus::Passing);
    let shared = script.clone();
    let fixture = CheckFixture::with_prepare(Box::new(move |definition| match definition.probe {
        Probe::Ttl(_) => PreparedCheck::Reported,
        _ => PreparedCheck::Probe(Box::new(ScriptedProbe {
            check: definition.id.clone(),
            script: shared.clone(),
        })),
    }));
    (fixture, script)
}

fn check(id: &str) -> CheckDefinition {
    definition(id, Probe::Udp("nowhere:1".into()))
}

fn program(id: &str) -> CheckDefinition {
    definition(id, Probe::Script { args: vec!["check".into()] })
}

/// Returns the start times of a check's runs, in seconds since `from`.
fn run_times(script: &SharedScript, id: &str, from: Instant) -> Vec<f64> {
    let script = script.lock();
    let runs = script.runs.get(id).into_iter().flatten();
    runs.map(|run| run.duration_since(from).as_secs_f64()).collect()
}

/// Returns whether a scripted run has finished for a check.
fn has_run(fixture: &CheckFixture, id: &str) -> bool {
    fixture.result(id).output == "played"
}

#[tokio::test(start_paused = true)]
async fn check_runs_once_per_interval_with_a_random_offset() {
    let (fixture, script) = scripted_fixture();
    let started = Instant::now();
    fixture.start(check("c"));
    sleep(10 * INTERVAL).await;
    let runs = run_times(&script, "c", started);
    assert!((0.0..10.0).contains(&runs[0]), "{runs:?}");
    for (n, run) in runs.iter().enumerate() {
        assert!((run - runs[0] - 10.0 * n as f64).abs() < 0.01, "{runs:?}");
    }
    assert_eq!(runs.len(), 10);
    assert_eq!(fixture.result("c"), CheckResult::passing("played".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn runs_of_one_check_do_not_overlap() {
    let (fixture, script) = scripted_fixture();
    script.lock().run_time = Duration::from_secs(25);
    let started = Instant::now();
    fixture.start(check("c"));
    sleep(12 * INTERVAL).await;
    let runs = run_times(&script, "c", started);
    // Every third interval.
    assert_eq!(runs.len(), 4);
    assert!((runs[3] - runs[0] - 90.0).abs() < 0.01, "{runs:?}");
    assert_eq!(script.lock().active_max, 1);
}

#[tokio::test(start_paused = true)]
async fn check_runs_once_after_suspend_and_keeps_its_phase() {
    let (fixture, script) = scripted_fixture();
    let started = Instant::now();
    fixture.start(check("c"));
    sleep(INTERVAL).await;
    advance(20 * INTERVAL + INTERVAL / 2).await;
    sleep(3 * INTERVAL).await;
    let runs = run_times(&script, "c", started);
    assert!(runs[1] > 200.0 && runs.len() <= 5, "{runs:?}");
    let last = runs[runs.len() - 1];
    assert!(((last - runs[0]) % 10.0).abs() < 0.01, "{runs:?}");
}

#[tokio::test(start_paused = true)]
async fn simultaneous_runs_are_limited_and_waiting_checks_run_later() {
    for (slots, definition) in
        [(LIMITS.requests, check as fn(&str) -> _), (LIMITS.programs, program)]
    {
        let (fixture, script) = scripted_fixture();
        script.lock().run_time = INTERVAL;
        let ids: Vec<String> = (0..slots + 10).map(|n| n.to_string()).collect();
        ids.iter().for_each(|id| fixture.start(definition(id)));
        sleep(3 * INTERVAL).await;
        assert_eq!(script.lock().active_max, slots);
        assert!(ids.iter().all(|id| has_run(&fixture, id)));
    }
}

#[tokio::test(start_paused = true)]
async fn hanging_checks_do_not_delay_others_at_the_limit() {
    for (slots, definition) in
        [(LIMITS.requests, check as fn(&str) -> _), (LIMITS.programs, program)]
    {
        let (fixture, script) = scripted_fixture();
        (0..3 * slots).for_each(|n| fixture.start(definition(&format!("hangs{n}"))));
        sleep(10 * HANGING_RUN).await;
        fixture.start(definition("good"));
        let started = Instant::now();
        sleep(20 * INTERVAL).await;
        let runs = run_times(&script, "good", started);
        assert_eq!(runs.len(), 20);
        assert!(runs.windows(2).all(|two| (two[1] - two[0] - 10.0).abs() < 0.01), "{runs:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn programs_do_not_wait_for_requests() {
    let (fixture, script) = scripted_fixture();
    script.lock().run_time = 100 * INTERVAL;
    (0..=LIMITS.requests).for_each(|n| fixture.start(check(&n.to_string())));
    sleep(INTERVAL).await;
    script.lock().run_time = Duration::ZERO;
    fixture.start(program("p"));
    sleep(INTERVAL).await;
    assert!(has_run(&fixture, "p"));
}

#[tokio::test(start_paused = true)]
async fn status_changes_after_consecutive_results() {
    use CheckStatus::{Critical, Passing, Warning};
    let (fixture, script) = scripted_fixture();
    let thresholds = Thresholds { passing: 2, warning: 2, critical: 3 };
    fixture.start(CheckDefinition { thresholds, ..check("c") });
    let mut statuses = Vec::new();
    for result in [Passing, Critical, Critical, Critical, Passing, Passing] {
        script.lock().health = Some(result);
        sleep(INTERVAL).await;
        statuses.push(fixture.result("c").health);
    }
    assert_eq!(statuses, [Passing, Passing, Warning, Critical, Critical, Passing]);
}

#[tokio::test(start_paused = true)]
async fn registering_the_same_check_again_keeps_its_schedule() {
    let (fixture, script) = scripted_fixture();
    let started = Instant::now();
    for _ in 0..50 {
        fixture.start(check("c"));
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(run_times(&script, "c", started).len(), 5);
}

#[tokio::test(start_paused = true)]
async fn an_old_result_does_not_wait_for_a_long_interval() {
    let (fixture, script) = scripted_fixture();
    fixture.start(check("c"));
    sleep(INTERVAL).await;
    assert_eq!(fixture.result("c").health, CheckStatus::Passing);

    script.lock().health = Some(CheckStatus::Critical);
    fixture.start(CheckDefinition { interval: 1000 * INTERVAL, ..check("c") });
    sleep(Duration::from_millis(1100)).await;
    assert_eq!(fixture.result("c").health, CheckStatus::Critical);
}

#[tokio::test(start_paused = true)]
async fn changed_definition_replaces_the_old_one() {
    let (fixture, script) = scripted_fixture();
    let started = Instant::now();
    script.lock().run_time = 100 * INTERVAL;
    fixture.start(check("c"));
    sleep(INTERVAL).await;
    script.lock().run_time = Duration::ZERO;
    fixture.start(program("c"));
    sleep(INTERVAL).await;
    assert_eq!(run_times(&script, "c", started).len(), 2);
    assert_eq!(script.lock().active, 0, "the old run was stopped");
    // Also by a check that does not run.
    fixture.start(definition("c", Probe::Ttl(100 * INTERVAL)));
    sleep(5 * INTERVAL).await;
    assert_eq!(run_times(&script, "c", started).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn stopped_check_never_runs_again() {
    let (fixture, script) = scripted_fixture();
    let started = Instant::now();
    script.lock().run_time = 100 * INTERVAL;
    fixture.start(check("due"));
    fixture.local.deregister_check(&"due".into()).unwrap();
    // More checks than slots, so one of them waits.
    let ids: Vec<Text> = (0..=LIMITS.requests).map(|n| n.to_string().into()).collect();
    ids.iter().for_each(|id| fixture.start(check(id)));
    sleep(INTERVAL).await;
    assert_eq!(script.lock().active, LIMITS.requests);
    ids.iter().for_each(|id| fixture.local.deregister_check(id).unwrap());
    script.lock().run_time = Duration::ZERO;
    fixture.start(check("next"));
    sleep(INTERVAL).await;
    assert!(has_run(&fixture, "next"), "the slots were released");
    assert!(run_times(&script, "due", started).is_empty());
    assert_eq!(script.lock().runs.len(), LIMITS.requests + 1);
    assert_eq!(script.lock().active, 0);
}

#[tokio::test(start_paused = true)]
async fn panicking_run_is_critical_and_the_check_continues() {
    let (fixture, script) = scripted_fixture();
    script.lock().health = None;
    fixture.start(check("c"));
    // Only the run panics: the lock was released before.
    sleep(INTERVAL).await;
    let result = fixture.result("c");
    assert_eq!(result.health, CheckStatus::Critical);
    assert!(result.output.contains("internal error in this check"), "{}", result.output);
    script.lock().health = Some(CheckStatus::Passing);
    sleep(INTERVAL).await;
    assert_eq!(fixture.result("c").health, CheckStatus::Passing);
}

fn script(id: &str, line: &str) -> CheckDefinition {
    let args = ["/bin/sh", "-c", line].map(Into::into).to_vec();
    let check = definition(id, Probe::Script { args });
    CheckDefinition { interval: Duration::from_secs(1), ..check }
}

#[tokio::test]
async fn script_is_killed_when_its_check_is_stopped() {
    let fixture = CheckFixture::new(Arc::new(UnansweringCatalog));
    let mut tracker = ProcessTracker::new();
    let line = tracker.script("exec 9>$PIPE; echo here >&9; exec sleep 1000");
    fixture.start(script("c", &line));
    tracker.wait_for(1).await;
    fixture.local.deregister_check(&"c".into()).unwrap();
    tracker.wait_until_gone().await;
}

#[tokio::test]
async fn agent_shutdown_kills_running_scripts() {
    let fixture = CheckFixture::new(Arc::new(UnansweringCatalog));
    let mut tracker = ProcessTracker::new();
    let line = tracker.script(
        "exec 9>$PIPE; sh -c 'echo here >&9; exec sleep 1000' & trap '' TERM
         echo here >&9; while true; do sleep 1000; done",
    );
    fixture.start(script("c", &line));
    tracker.wait_for(2).await;
    fixture.stop.cancel();
    timeout(TEST_TIMEOUT, fixture.task).await.unwrap().unwrap();
    tracker.wait_until_gone().await;
}

#[tokio::test]
async fn check_status_follows_probe_results() {
    let fixture = CheckFixture::new(Arc::new(UnansweringCatalog));
    let server = serve(None, |_| async {}).await;
    let target = server.address().to_string().into();
    let tcp = definition("tcp", Probe::Tcp(TargetProbe { target, ..TargetProbe::default() }));
    fixture.start(CheckDefinition { interval: Duration::from_secs(1), ..tcp });
    fixture.start(script("script", "echo so-so; exit 1"));
    fixture.wait_for("tcp", |result| result.health == CheckStatus::Passing).await;
    let result = fixture.wait_for("script", |result| result.health == CheckStatus::Warning).await;
    assert_eq!(result.output, "so-so\n");
}
