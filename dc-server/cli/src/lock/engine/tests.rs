//! Tests of single decisions, and simulations of several contenders.

mod simulation;

use super::*;
use crate::lock::lease::TTL;

const EXCLUSIVE: u64 = 0x2ddc_cbc0_58a5_0c18;

/// An engine with the session `own` that waits for the lock `job/.lock`.
struct Contender {
    engine: LockEngine,
    start: Instant,
}

impl Contender {
    fn new(timeout: Option<u64>) -> Self {
        let start = Instant::now();
        let give_up_at = timeout.map(|seconds| start + Duration::from_secs(seconds));
        let settings = Settings { give_up_at, monitor_retries: 1 };
        let session = Session { id: "own".to_owned(), lease: Lease::new(start) };
        let (engine, first) = LockEngine::start(LockKeys::new("job", 1), settings, session);
        assert_eq!(first, Output::Read { after: None });
        Self { engine, start }
    }

    /// An engine that has acquired the lock at once.
    fn holder() -> Self {
        let mut contender = Self::new(None);
        let outputs = contender.read(0, Some("own"));
        assert_eq!(
            outputs,
            [
                Output::StartChild { fence: Some(7) },
                Output::KillAt(contender.at(14)),
                Output::Read { after: Some(20) }
            ]
        );
        contender
    }

    fn at(&self, seconds: u64) -> Instant {
        self.start + Duration::from_secs(seconds)
    }

    /// Returns the key as locked by a session, or unlocked, or missing (`None`).
    fn read(&mut self, seconds: u64, holder: Option<&str>) -> Vec<Output> {
        let entries = holder.map(|session| KvEntry {
            key: "job/.lock".to_owned(),
            value: None,
            flags: EXCLUSIVE,
            session: Some(session.to_owned()).filter(|session| !session.is_empty()),
            modify_index: 20,
            lock_fence: Some(7),
            ..KvEntry::default()
        });
        let entries = entries.into_iter().collect();
        self.engine.on_keys(self.at(seconds), Ok(KeysAnswer::Read { index: 20, entries }))
    }

    fn fail(&mut self, seconds: u64) -> Vec<Output> {
        let error = RequestError::Temporary("no leader".to_owned());
        self.engine.on_keys(self.at(seconds), Err(error))
    }

    fn renew(&mut self, seconds: u64, answer: SessionAnswer) -> Vec<Output> {
        self.engine.on_session(self.at(seconds), self.at(seconds), Ok(answer))
    }
}

fn lost(reason: &str) -> Output {
    Output::StopChild(StopReason::Lost(reason.to_owned()))
}

#[test]
fn contender_waits_for_a_change_and_acquires_the_free_lock() {
    let mut contender = Contender::new(None);
    assert_eq!(contender.read(0, Some("other")), [Output::Read { after: Some(20) }]);
    let write = KvWrite::Acquire { key: "job/.lock".to_owned(), flags: EXCLUSIVE };
    let session = "own".to_owned();
    assert_eq!(contender.read(1, Some("")), [Output::Write { write, session }]);
    let written = contender.engine.on_keys(contender.at(1), Ok(KeysAnswer::Written));
    assert_eq!(written, [Output::Read { after: None }]);
    let outputs = contender.read(1, Some("own"));
    assert_eq!(outputs[0], Output::StartChild { fence: Some(7) });
}

#[test]
fn refused_acquisitions_are_repeated_with_increasing_pauses() {
    let mut contender = Contender::new(None);
    let mut pauses = Vec::new();
    for _ in 0..7 {
        contender.read(0, Some(""));
        assert_eq!(contender.engine.on_keys(contender.start, Ok(KeysAnswer::Refused)), []);
        let next = contender.engine.read_at.unwrap();
        pauses.push((next - contender.start).as_millis());
    }
    assert_eq!(pauses, [50, 100, 200, 400, 800, 1000, 1000]);
}

#[test]
fn a_semaphore_gives_up_during_a_lock_delay() {
    let mut contender = Contender::new(Some(2));
    contender.engine.keys = LockKeys::new("job", 2);
    for attempt in 0..=CONFLICTS_MAX {
        assert!(matches!(contender.read(0, None)[..], [Output::Write { .. }]));
        let outputs = contender.engine.on_keys(contender.start, Ok(KeysAnswer::Refused));
        assert_eq!(outputs.is_empty(), attempt == CONFLICTS_MAX);
    }
    contender.engine.on_time(contender.at(2));
    assert!(matches!(contender.engine.phase, Phase::Releasing(Err(LockError::Canceled))));
}

#[test]
fn lock_is_not_used_without_a_current_renewal() {
    let mut contender = Contender::new(None);
    assert_eq!(contender.read(9, Some("own")), []);
    let renewal = contender.engine.on_time(contender.at(10));
    assert!(renewal.contains(&Output::RenewSession("own".to_owned())), "{renewal:?}");
    contender.renew(10, SessionAnswer::Confirmed);
    let outputs = contender.read(10, Some("own"));
    assert_eq!(outputs[1], Output::KillAt(contender.at(24)));
}

#[test]
fn each_renewal_postpones_the_end_of_the_child() {
    let mut holder = Contender::holder();
    assert_eq!(holder.engine.wake_at(), Some(holder.at(3)));
    assert_eq!(holder.engine.on_time(holder.at(3)), [Output::RenewSession("own".to_owned())]);
    assert_eq!(holder.renew(3, SessionAnswer::Confirmed), [Output::KillAt(holder.at(17))]);
}

#[test]
fn child_is_stopped_if_renewals_fail() {
    let mut holder = Contender::holder();
    let mut renewals = 0;
    let outputs = loop {
        let now = holder.engine.wake_at().unwrap();
        match holder.engine.on_time(now).as_slice() {
            [Output::RenewSession(_)] => renewals += 1,
            outputs => break outputs.to_vec(),
        }
        let error = RequestError::Temporary("no leader".to_owned());
        assert_eq!(holder.engine.on_session(now, now, Err(error)), []);
    };
    assert_eq!(renewals, 6);
    let expected = [lost("the session could not be renewed"), Output::KillAt(holder.at(14))];
    assert_eq!(outputs, expected);
    assert!(holder.at(14) < holder.start + TTL);
}

#[test]
fn child_is_stopped_if_the_session_ends_or_another_one_holds_the_lock() {
    let mut holder = Contender::holder();
    let outputs = holder.renew(3, SessionAnswer::Missing);
    assert_eq!(outputs, [lost("the session has ended"), Output::KillAt(holder.at(8))]);
    for other in [None, Some(""), Some("other")] {
        let mut holder = Contender::holder();
        let outputs = holder.read(1, other);
        let expected =
            [lost("the session does not hold it any more"), Output::KillAt(holder.at(6))];
        assert_eq!(outputs, expected);
    }
}

#[test]
fn monitoring_may_fail_as_often_as_the_settings_permit() {
    let mut holder = Contender::holder();
    for seconds in [1, 3] {
        assert_eq!(holder.fail(seconds), []);
        let now = holder.at(seconds + 1);
        assert_eq!(holder.engine.on_time(now).last(), Some(&Output::Read { after: None }));
        assert_eq!(holder.read(seconds + 1, Some("own")), [Output::Read { after: Some(20) }]);
    }
    assert_eq!(holder.fail(5), []);
    assert_eq!(holder.fail(6), [lost("no leader"), Output::KillAt(holder.at(11))]);
}

#[test]
fn end_of_the_child_releases_and_removes_the_lock() {
    let mut holder = Contender::holder();
    let key = "job/.lock".to_owned();
    let release = KvWrite::Release { key: key.clone(), flags: EXCLUSIVE };
    let session = "own".to_owned();
    let write = |write| [Output::Write { write, session: session.clone() }];
    assert_eq!(holder.engine.on_child_exit(holder.at(1)), write(release));
    let written = holder.engine.on_keys(holder.at(1), Ok(KeysAnswer::Written));
    assert_eq!(written, [Output::Read { after: None }]);
    let delete = KvWrite::Delete { key, index: Some(20) };
    assert_eq!(holder.read(1, Some("")), write(delete));
    holder.engine.on_keys(holder.at(1), Ok(KeysAnswer::Refused));
    assert_eq!(holder.read(1, Some("other")), [Output::DestroySession(session.clone())]);
    assert_eq!(holder.renew(1, SessionAnswer::Confirmed), [Output::Exit(Ok(()))]);
}

#[test]
fn release_is_repeated_until_the_session_has_expired() {
    let mut holder = Contender::holder();
    holder.engine.on_child_exit(holder.at(1));
    assert_eq!(holder.fail(2), []);
    assert_eq!(holder.engine.on_time(holder.at(3)), [Output::Read { after: None }]);
    assert_eq!(holder.fail(15), [Output::DestroySession("own".to_owned())]);
    let error = RequestError::Temporary("no leader".to_owned());
    let outputs = holder.engine.on_session(holder.at(18), holder.at(15), Err(error));
    assert_eq!(outputs, [Output::Exit(Err(LockError::NotReleased("no leader".to_owned())))]);
}

#[test]
fn timeout_applies_after_the_first_attempt() {
    let mut contender = Contender::new(Some(0));
    assert_eq!(contender.engine.wake_at(), Some(contender.at(3)));
    contender.read(1, Some("other"));
    assert_eq!(contender.engine.wake_at(), Some(contender.start));
    assert_eq!(contender.engine.on_time(contender.at(1)), [Output::Read { after: None }]);
    assert_eq!(contender.read(1, Some("other")), [Output::DestroySession("own".to_owned())]);
    let outputs = contender.renew(1, SessionAnswer::Confirmed);
    assert_eq!(outputs, [Output::Exit(Err(LockError::Canceled))]);
}

#[test]
fn canceled_contender_releases_the_lock_that_its_last_request_acquired() {
    let mut contender = Contender::new(None);
    contender.read(0, None);
    assert_eq!(contender.engine.on_shutdown(contender.at(1)), [], "the write has no answer yet");
    let outputs = contender.engine.on_keys(contender.at(1), Ok(KeysAnswer::Written));
    assert_eq!(outputs, [Output::Read { after: None }]);
    let outputs = contender.read(1, Some("own"));
    assert!(matches!(&*outputs, [Output::Write { write: KvWrite::Release { .. }, .. }]));
}

#[test]
fn contender_replaces_an_expired_session() {
    let mut contender = Contender::new(None);
    contender.read(0, Some("other"));
    assert_eq!(contender.renew(3, SessionAnswer::Missing), [Output::CreateSession]);
    let outputs = contender.renew(4, SessionAnswer::Created("next".to_owned()));
    assert_eq!(outputs, [Output::Read { after: None }]);
    let outputs = contender.read(4, None);
    assert!(matches!(&*outputs, [Output::Write { session, .. }] if session == "next"));
}

#[test]
fn foreign_key_is_never_overwritten() {
    let mut contender = Contender::new(None);
    let entry = KvEntry { key: "job/.lock".to_owned(), modify_index: 3, ..KvEntry::default() };
    let answer = KeysAnswer::Read { index: 3, entries: vec![entry] };
    let outputs = contender.engine.on_keys(contender.start, Ok(answer));
    assert_eq!(outputs, [Output::DestroySession("own".to_owned())]);
    let outputs = contender.renew(0, SessionAnswer::Confirmed);
    let error = "Existing key does not match lock use".to_owned();
    assert_eq!(outputs, [Output::Exit(Err(LockError::NotAcquired(error)))]);
}
