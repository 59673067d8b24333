//! What counts as used, and for how long.

use api::rpc::{
    AnswerMeta, KvOp, KvVerb, RecordRead, RecordWrite,
    session::{KvLock, LockVerb},
};
use bytes::Bytes;
use tokio::time::advance;

use super::{
    remote_uses::{LOCK_SESSIONS_MAX, RARE_MEMORY, USES_MAX},
    *,
};
use crate::failover::fixture::tagged;

fn dc2() -> Datacenter {
    "dc2".parse().unwrap()
}

fn found() -> Answer {
    Answer::plain("true")
}

fn get(key: &str) -> Operation {
    Operation::Read(RecordRead::KvGet { key: key.into(), raw: false })
}

fn repeat(usage: &Usage, operation: &Operation) {
    (0..REQUESTS_MIN).for_each(|_| usage.record_request(&dc2(), operation, &found()));
}

fn names(usage: &Usage) -> Vec<String> {
    usage.report().uses.iter().map(|used| used.name.to_string()).collect()
}

#[tokio::test(start_paused = true)]
async fn repeated_requests_are_dependencies_for_an_hour() {
    let usage = Usage::default();
    repeat(&usage, &get("a"));
    usage.record_request(&dc2(), &get("b"), &found());
    assert_eq!(names(&usage), ["a"]);
    usage.record_request(
        &dc2(),
        &Operation::Write(RecordWrite::KvDelete { key: "b".to_owned(), cas: None }),
        &found(),
    );
    assert_eq!(names(&usage), ["a"]);
    advance(MEMORY).await;
    assert_eq!(usage.report().uses, []);
    repeat(&usage, &get("a"));
    usage.record_request(
        &dc2(),
        &Operation::Write(RecordWrite::KvDeleteTree { prefix: String::new() }),
        &found(),
    );
    assert_eq!(usage.report().uses, []);
}

#[tokio::test(start_paused = true)]
async fn requests_that_are_hours_apart_are_no_dependency() {
    let usage = Usage::default();
    for _ in 0..REQUESTS_MIN {
        advance(MEMORY * 2).await;
        usage.record_request(&dc2(), &get("a"), &found());
    }
    assert_eq!(usage.report().uses, []);
}

#[tokio::test]
async fn a_failed_deletion_leaves_the_dependency() {
    let usage = Usage::default();
    repeat(&usage, &get("a"));
    let delete = Operation::Write(RecordWrite::KvDelete { key: "a".to_owned(), cas: Some(7) });
    usage.record_request(&dc2(), &delete, &Answer::plain("false"));
    assert_eq!(names(&usage), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn keys_count_in_every_form_except_those_of_drills() {
    let usage = Usage::default();
    let op = KvOp { verb: KvVerb::Get, key: "txn".into(), value: Bytes::new(), flags: 0, index: 0 };
    repeat(&usage, &Operation::Txn { ops: vec![TxnOp::Kv(op)] });
    repeat(&usage, &Operation::Read(RecordRead::KvList { prefix: "tree/".into() }));
    repeat(&usage, &get(&format!("{KEY_PREFIX}a")));
    let hidden = Operation::Read(RecordRead::KvList { prefix: "hidden/".into() });
    (0..REQUESTS_MIN).for_each(|_| usage.record_request(&dc2(), &hidden, &Answer::plain("[]")));
    assert_eq!(names(&usage), ["tree/*", "txn"]);
}

#[tokio::test(start_paused = true)]
async fn a_lock_counts_while_it_is_held() {
    let usage = Usage::default();
    let key = "leader".to_owned();
    let session = Text::from("s1");
    let lock = KvLock { verb: LockVerb::Acquire, key, session, value: Bytes::new(), flags: 0 };
    let answered = |answer: &Answer| {
        usage.record_request(&dc2(), &Operation::Write(RecordWrite::KvLock(lock.clone())), answer);
        usage.report().uses.len()
    };
    let done = Answer::plain("true");
    let refused = Answer::plain("false");
    let meta = AnswerMeta { lock_fence: Some(1), ..AnswerMeta::default() };
    let acquired = Answer { meta, ..done.clone() };
    let counts = [&refused, &acquired, &refused, &done].map(answered);
    assert_eq!(counts, [0, 1, 1, 0], "not held, acquired, held by somebody else, released");
    answered(&acquired);
    usage.record_request(
        &dc2(),
        &Operation::Write(RecordWrite::SessionDestroy { id: "s1".into() }),
        &done,
    );
    assert_eq!(usage.report().uses, []);
}

#[tokio::test(start_paused = true)]
async fn many_keys_do_not_displace_dependencies() {
    let usage = Usage::default();
    for key in 0..USES_MAX {
        usage.record_request(&dc2(), &get(&key.to_string()), &found());
    }
    advance(RARE_MEMORY).await;
    repeat(&usage, &get("config"));
    assert_eq!(names(&usage), ["config"]);
}

fn lock(name: &str, session: &str) -> RemoteUse {
    RemoteUse { dc: dc2(), kind: UseKind::Lock, name: name.into(), session: session.into() }
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_keys_displaces_no_lock_and_is_reported_until_it_would_have_expired() {
    let usage = Usage::default();
    usage.record(lock("leader", "s1"));
    (0..2 * USES_MAX).for_each(|key| repeat(&usage, &get(&format!("job/{key}"))));
    repeat(&usage, &get("config"));
    assert!(["leader", "config"].iter().all(|name| names(&usage).contains(&(*name).to_owned())));
    assert_eq!(usage.report().dropped_uses, [(dc2(), UseKind::Key)].into());
    advance(MEMORY).await;
    assert_eq!(usage.report().dropped_uses, [].into());
}

#[tokio::test(start_paused = true)]
async fn displaced_locks_count_by_their_session_until_that_table_is_full_too() {
    let usage = Usage::default();
    usage.record(lock("leader", "held"));
    advance(RARE_MEMORY).await;
    (0..2 * USES_MAX).for_each(|job| usage.record(lock(&format!("job/{job}"), &job.to_string())));
    usage.forget(|used| &*used.session != "held");
    assert_eq!(
        (usage.report().uses, usage.report().dropped_uses),
        (vec![lock("", "held")], [].into())
    );

    (0..2 * LOCK_SESSIONS_MAX).for_each(|job| usage.record(lock("job", &job.to_string())));
    let restarted = Usage::default();
    restarted.restore(usage.to_saved());
    assert_eq!(restarted.report().dropped_uses, [(dc2(), UseKind::Lock)].into());
}

#[tokio::test(start_paused = true)]
async fn lookups_of_former_services_make_room() {
    let usage = Usage::default();
    usage.record_lookup(&"db".into(), &tagged("db", "primary"));
    for job in 0..2 * LOOKUPS_LEN_MAX / LOOKUP_LEN_MIN {
        let name = format!("job-{job}");
        usage.record_lookup(&name.as_str().into(), &tagged(&name, "a"));
        if job % 1000 == 0 {
            usage.prune_lookups(|service| &**service == "db");
        }
    }
    assert!(usage.report().lookups.contains(&tagged("db", "primary")));
    assert_eq!(usage.report().dropped_lookups, [].into());
}

#[tokio::test(start_paused = true)]
async fn many_lookups_of_one_service_do_not_displace_those_of_others() {
    let usage = Usage::default();
    usage.record_lookup(&"db".into(), &tagged("db", "primary"));
    advance(RARE_MEMORY).await;
    for tag in 0..LOOKUPS_LEN_MAX / 1000 {
        usage.record_lookup(&"web".into(), &tagged("web", &format!("{tag:1000}")));
    }
    let lookups = usage.report().lookups;
    assert!(lookups.contains(&tagged("db", "primary")));
    assert_eq!(usage.report().dropped_lookups, ["web".into()].into());
    assert!(lookups.len() <= SERVICE_LOOKUPS_LEN_MAX / 1000, "{}", lookups.len());
}

#[tokio::test(start_paused = true)]
async fn saved_uses_count_for_the_rest_of_their_time() {
    let before = Usage::default();
    let after = Usage::default();
    repeat(&before, &get("a"));
    before.record_lookup(&"db".into(), &tagged("db", "primary"));
    advance(MEMORY / 2).await;
    let file = serde_json::to_string(&before.to_saved()).unwrap();
    after.restore(serde_json::from_str(&file).unwrap());
    assert_eq!(after.report(), before.report());
    assert_eq!(after.report().lookups.len(), 1);
    advance(MEMORY / 2).await;
    assert_eq!(after.report(), UsageReport::default());
}

#[tokio::test(start_paused = true)]
async fn reports_of_several_servers_are_merged() {
    let one = Usage::default();
    let other = Usage::default();
    one.record_answer(&dc2());
    advance(Duration::from_secs(5)).await;
    other.record_answer(&dc2());
    other.record_lookup(&"db".into(), &tagged("db", "primary"));
    let mut merged = one.report();
    assert_eq!(merged.answered_ms[&dc2()], 5000);
    merged.merge(other.report());
    assert_eq!((merged.answered_ms[&dc2()], merged.lookups.len()), (0, 1));
}
