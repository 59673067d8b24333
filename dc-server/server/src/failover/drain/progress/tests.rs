//! The life of a drain, and of a practice.

use super::*;

const MINUTE: u64 = 60_000;

fn dc() -> Datacenter {
    "dc2".parse().unwrap()
}

fn apply(
    dc: &Datacenter,
    known: Option<&DatacenterDrain>,
    change: &DrainChange,
    by: &str,
    now_ms: u64,
) -> Result<DatacenterDrain, String> {
    super::apply(dc, known, change, by, 0, now_ms)
}

fn healthy() -> DrainFacts {
    DrainFacts { is_healthy: true, has_instances: true, ..DrainFacts::default() }
}

fn shortage(is_collapse: bool) -> DrainFacts {
    let shortage =
        Shortage { service: "web".to_owned(), text: "web fails".to_owned(), is_collapse };
    DrainFacts { shortages: vec![shortage], ..healthy() }
}

fn started(options: DrainOptions) -> DatacenterDrain {
    apply(&dc(), None, &DrainChange::Start(options), "a1.dc1", 0).unwrap()
}

fn drain() -> DatacenterDrain {
    let over = Duration::from_secs(600);
    let expires = Some(Duration::from_secs(3600));
    started(DrainOptions { over, expires, ..DrainOptions::default() })
}

/// Takes all steps that are due until a time.
fn run(mut drain: DatacenterDrain, facts: &DrainFacts, until: u64) -> DatacenterDrain {
    for now in (drain.stepped_ms..=until).step_by(500) {
        if let Some(later) = next(&drain, facts, now) {
            assert!(later.supersedes(&drain), "{later:?}");
            drain = later;
        }
    }
    drain
}

#[test]
fn a_drain_moves_all_lookups_and_returns_them_when_it_expires() {
    let halfway = run(drain(), &healthy(), 5 * MINUTE - 1);
    assert_eq!((halfway.state, halfway.share), (DrainState::Draining, 50));
    let drained = run(halfway, &healthy(), 10 * MINUTE);
    assert_eq!((drained.state, drained.share), (DrainState::Drained, 100));
    let waiting = run(drained.clone(), &DrainFacts::default(), 70 * MINUTE);
    assert_eq!(waiting, drained, "lookups do not return to an unhealthy datacenter");
    let incomplete = DrainFacts { has_instances: false, ..healthy() };
    assert_eq!(run(drained.clone(), &incomplete, 70 * MINUTE), drained);
    let returning = run(drained, &healthy(), 65 * MINUTE);
    assert_eq!((returning.state, returning.share), (DrainState::Returning, 50));
    assert_eq!(run(returning.clone(), &incomplete, 80 * MINUTE), returning);
    assert_eq!(run(returning, &healthy(), 80 * MINUTE).state, DrainState::Returned);
}

#[test]
fn a_return_waits_for_instances_also_after_a_drain_without_steps() {
    let at_once = started(DrainOptions { over: Duration::ZERO, ..DrainOptions::default() });
    let drained = run(at_once, &healthy(), 1000);
    let change = DrainChange::Return { over: None };
    let returning = apply(&dc(), Some(&drained), &change, "a1.dc1", 2000).unwrap();
    let incomplete = DrainFacts { has_instances: false, ..healthy() };
    assert_eq!(run(returning.clone(), &incomplete, MINUTE).share, 100);
    assert_eq!(run(returning, &healthy(), MINUTE).state, DrainState::Returned);
}

#[test]
fn a_return_waits_for_a_datacenter_that_has_left_but_a_drain_expires() {
    let drained = run(drain(), &healthy(), 10 * MINUTE);
    let gone = DrainFacts { is_gone: true, ..DrainFacts::default() };
    let change = DrainChange::Return { over: None };
    let returning = apply(&dc(), Some(&drained), &change, "a1.dc1", 11 * MINUTE).unwrap();
    assert_eq!(run(returning.clone(), &gone, 70 * MINUTE), returning);
    assert_eq!(run(drained, &gone, 70 * MINUTE).state, DrainState::Returned);
}

#[test]
fn a_drain_pauses_when_other_instances_fail() {
    let halfway = run(drain(), &healthy(), 5 * MINUTE - 1);
    let failing = shortage(false);
    let paused = run(halfway, &failing, 6 * MINUTE);
    assert_eq!((&*paused.paused, paused.share), ("web fails", 50));
    assert_eq!(run(paused.clone(), &healthy(), 20 * MINUTE), paused, "a person has to resume it");
    let resumed = apply(&dc(), Some(&paused), &DrainChange::Resume, "a1.dc1", 20 * MINUTE).unwrap();
    assert_eq!(run(resumed, &healthy(), 31 * MINUTE).share, 100);
}

#[test]
fn requests_must_match_the_state() {
    let change =
        |known: &DatacenterDrain, change| apply(&dc(), Some(known), &change, "a1.dc1", MINUTE);
    let practice = DrainOptions { practice: Some(Vec::new()), ..DrainOptions::default() };
    let again = change(&drain(), DrainChange::Start(practice)).unwrap_err();
    assert!(again.contains("already planned"), "{again}");
    let extended = change(&drain(), DrainChange::Extend { by: Duration::from_secs(60) }).unwrap();
    assert_eq!(extended.expires_ms, Some(61 * MINUTE));
    let returned = change(&drain(), DrainChange::Return { over: None }).unwrap();
    assert_eq!(returned.state, DrainState::Returned, "nothing has moved yet");
    assert!(change(&returned, DrainChange::Resume).is_err());
    assert!(apply(&dc(), None, &DrainChange::Resume, "a1.dc1", 0).is_err());
}

#[test]
fn drains_must_end() {
    assert!(check_expiry(None).is_err());
    assert!(check_expiry(Some(Duration::from_secs(73 * 3600))).is_err());
    assert_eq!(check_expiry(Some(Duration::from_secs(72 * 3600))), Ok(()));
}

#[test]
fn a_practice_moves_everything_at_once_and_ends_when_a_check_fails() {
    let expires = Some(Duration::from_secs(1800));
    let practice = Some(vec!["orders".to_owned()]);
    let practising =
        || started(DrainOptions { expires, practice: practice.clone(), ..DrainOptions::default() });
    let begun = run(practising(), &healthy(), 1000);
    assert_eq!((begun.state, begun.share), (DrainState::Drained, 100));
    let outcome = |facts: &DrainFacts, until| {
        let ended = run(begun.clone(), facts, until);
        let result = ended.practised.unwrap();
        (ended.state, result.outcome, result.reason)
    };
    let failed = DrainFacts { failed_check: Some("orders".to_owned()), ..healthy() };
    let expected = (DrainState::Returned, PracticeOutcome::Failed, "orders".to_owned());
    assert_eq!(outcome(&failed, 2000), expected);
    let lost = DrainFacts { emergency: Some("dc3 is lost".to_owned()), ..failed };
    assert_eq!(outcome(&lost, 2000).1, PracticeOutcome::Interrupted);
    let really_lost = DrainFacts { is_lost: true, ..DrainFacts::default() };
    assert_eq!(outcome(&really_lost, 2000).1, PracticeOutcome::Interrupted);
    let stranded = DrainFacts { stranded_lookup: Some("db".to_owned()), ..healthy() };
    assert_eq!(outcome(&stranded, 2000).2, "db would have no instances");
    let passed = outcome(&healthy(), 30 * MINUTE);
    assert_eq!(passed, (DrainState::Returning, PracticeOutcome::Passed, String::new()));
    let ended = run(begun.clone(), &healthy(), 32 * MINUTE);
    assert_eq!(
        (ended.state, ended.practised.unwrap().lasted_ms),
        (DrainState::Returned, 30 * MINUTE)
    );
    let stopped = apply(&dc(), Some(&begun), &DrainChange::Return { over: None }, "a1.dc1", 3000);
    let stopped = stopped.unwrap();
    assert_eq!(stopped.practised.unwrap().outcome, PracticeOutcome::Interrupted);
}

#[test]
fn lookups_use_the_datacenter_again_when_their_receivers_collapse() {
    let drained = run(drain(), &healthy(), 10 * MINUTE);
    assert_eq!(run(drained.clone(), &shortage(false), 11 * MINUTE), drained);
    let suspended = run(drained, &shortage(true), 11 * MINUTE);
    assert_eq!(["web", "db"].map(|service| suspended.share_for(service, true)), [0, 100]);
    assert_eq!(suspended.paused, "web fails; its lookups use dc2 again");
    let resumed = apply(&dc(), Some(&suspended), &DrainChange::Resume, "a1.dc1", 12 * MINUTE);
    assert_eq!(resumed.unwrap().share_for("web", true), 100);
}

#[test]
fn a_return_can_be_turned_around_or_completed() {
    let returning = run(drain(), &healthy(), 65 * MINUTE);
    let change = |change| {
        let next = apply(&dc(), Some(&returning), &change, "a1.dc1", 65 * MINUTE).unwrap();
        (next.state, next.share)
    };
    let over = Duration::from_secs(60);
    let services = vec!["web".to_owned()];
    let other = DrainChange::Start(DrainOptions { over, services, ..DrainOptions::default() });
    assert!(apply(&dc(), Some(&returning), &other, "a1.dc1", 0).unwrap_err().contains("at once"));
    let turned = (DrainState::Draining, returning.share);
    assert_eq!(change(DrainChange::Start(DrainOptions::default())), turned);
    assert_eq!(change(DrainChange::Extend { by: Duration::from_secs(60) }), turned);
    assert_eq!(
        change(DrainChange::Return { over: Some(Duration::ZERO) }),
        (DrainState::Returned, 0)
    );
}

#[test]
fn accepted_findings_need_a_reason_and_outlast_drains() {
    let accept = |known: Option<&DatacenterDrain>, finding: &str, reason: Option<&str>| {
        let change =
            DrainChange::Accept { finding: finding.into(), reason: reason.map(Into::into) };
        apply(&dc(), known, &change, "a1.dc1", 0)
    };
    assert!(accept(None, "nowhere:batch", Some("")).is_err());
    assert!(accept(None, "nowhere", Some("all")).is_err());
    let accepted = accept(None, "nowhere:Batch", Some("runs at night")).unwrap();
    assert!(!accepted.is_active());
    let start = DrainChange::Start(DrainOptions::default());
    let started = apply(&dc(), Some(&accepted), &start, "a1.dc1", 0).unwrap();
    assert_eq!(started.accepted[0].finding, "nowhere:batch");
    assert_eq!(accept(Some(&started), "nowhere:batch", None).unwrap().accepted, []);
}

#[test]
fn unconfirmed_instances_of_a_service_can_be_accepted() {
    assert!(accept(drain(), "unconfirmed:web", Some("no callers"), 0).is_ok());
    assert!(accept(drain(), "unconfirmed", Some("no callers"), 0).is_err());
}

#[test]
fn the_egress_policies_of_a_namespace_can_be_accepted() {
    assert!(accept(drain(), "egress:dc2/shop", Some("tested"), 0).is_ok());
}

#[test]
fn the_numbers_of_a_drain_from_a_peer_do_not_overflow() {
    let received =
        DatacenterDrain { version: u64::MAX, share: u8::MAX, over_ms: u64::MAX, ..drain() };
    let after_step = next(&received, &healthy(), MINUTE).unwrap();
    assert_eq!((after_step.version, after_step.share), (u64::MAX, 100));
    assert!(apply(&dc(), Some(&received), &DrainChange::Resume, "a1.dc1", MINUTE).is_ok());
}
