//! Eviction, expiry and confirmation of cache entries.

use api::{
    acl::Secret,
    catalog::{AnswerFormat, LookupSubject, Selection},
    rpc::{AnswerMeta, AnswerOutcome},
};
use bytes::Bytes;

use super::{
    refreshes::{EMPTY_UNUSED_MAX, REFRESHES_MAX},
    *,
};

impl Cache {
    /// Stores an answer and marks the entry as used.
    fn store(&self, key: &CacheKey, answer: &Answer, now_ms: u64) {
        let entry = self.get_or_insert(key, now_ms);
        entry.touch(now_ms);
        self.update(&entry, answer, now_ms);
    }

    /// Stores an answer of `len` bytes and starts its refresh.
    fn refresh(&self, service: usize, len: usize, now_ms: u64) -> CancellationToken {
        self.store(&key(service), &answer(1, len), now_ms);
        self.start_refresh(&self.get(&key(service)).unwrap()).unwrap()
    }
}

fn key(service: usize) -> CacheKey {
    let subject = LookupSubject::Service(service.to_string().into());
    let lookup =
        CatalogLookup { subject, selection: Selection::default(), format: AnswerFormat::Json };
    CacheKey { dc: None, token: Secret::default(), lookup: lookup.into() }
}

fn answer(index: u64, len: usize) -> Answer {
    let meta = AnswerMeta { index, known_leader: Some(true), ..AnswerMeta::default() };
    Answer { outcome: AnswerOutcome::Found, meta, body: Bytes::from(vec![b'x'; len]) }
}

fn index_of(cache: &Cache, key: &CacheKey) -> u64 {
    cache.get(key).unwrap().answer().unwrap().meta.index
}

#[test]
fn least_recently_used_entries_are_evicted() {
    let cache = Cache::new(100 << 10, None);
    for number in 0..1000 {
        cache.store(&key(number), &answer(1, 9 << 10), number as u64);
        // This entry is used regularly.
        cache.get(&key(0)).unwrap().touch(number as u64);
        assert!(cache.bytes() <= 100 << 10, "{} after {number}", cache.bytes());
    }
    assert!(cache.get(&key(0)).is_some() && cache.get(&key(999)).is_some());
    assert!(cache.get(&key(1)).is_none());
    assert!(cache.len() >= 8, "{}", cache.len());
}

#[test]
fn empty_answers_are_evicted_first() {
    let cache = Cache::new(100 << 10, None);
    cache.store(&key(0), &answer(1, 9 << 10), 0);
    for number in 1..1000 {
        cache.store(&key(number), &answer(1, 2), number as u64);
    }
    assert!(cache.get(&key(0)).is_some());
}

#[test]
fn entry_count_is_limited() {
    let cache = Cache::new(usize::MAX >> 1, None);
    (0..=ENTRIES_MAX).for_each(|number| cache.store(&key(number), &answer(1, 1), number as u64));
    assert!(cache.len() <= ENTRIES_MAX && cache.len() > ENTRIES_MAX / 2, "{}", cache.len());
    assert!(cache.get(&key(0)).is_none() && cache.get(&key(ENTRIES_MAX)).is_some());
}

#[test]
fn refreshes_of_unknown_names_stop_first() {
    let cache = Cache::new(usize::MAX >> 1, None);
    let useful = cache.refresh(0, 100, 0);
    let awaited = cache.refresh(1, 1, 0);
    let _waiting = cache.get(&key(1)).unwrap().changes();
    let junk: Vec<_> =
        (2..2 + 2 * REFRESHES_MAX).map(|number| cache.refresh(number, 1, number as u64)).collect();
    let new = cache.refresh(usize::MAX, 100, 0);

    assert!(!useful.is_cancelled() && !awaited.is_cancelled() && !new.is_cancelled());
    assert!(junk[0].is_cancelled());
    assert!(junk.iter().filter(|stop| !stop.is_cancelled()).count() <= REFRESHES_MAX - 3);
}

#[test]
fn unused_lookup_without_result_is_no_longer_refreshed() {
    let cache = Cache::new(1 << 20, None);
    let empty = cache.refresh(1, 1, 0);
    let useful = cache.refresh(2, 100, 0);
    let unused_max_ms = primitives::duration::millis(EMPTY_UNUSED_MAX);
    cache.expire(unused_max_ms);
    assert!(!empty.is_cancelled());
    cache.expire(unused_max_ms + 1);
    assert!(empty.is_cancelled() && !useful.is_cancelled());
}

#[test]
fn answer_ages_after_its_refresh_has_ended() {
    let cache = Cache::new(1 << 20, None);
    let _stop = cache.refresh(1, 100, 1000);
    let entry = cache.get(&key(1)).unwrap();
    entry.mark_refreshing();
    assert!(cache.start_refresh(&entry).is_none());
    entry.end_refresh(5000);
    let aged = EntryFreshness { refresh: RefreshState::None, age: Duration::from_secs(4) };
    assert_eq!(freshness(&entry, 9000, None), aged);
    assert!(cache.start_refresh(&entry).is_some());
}

#[test]
fn answer_over_the_limit_is_the_only_entry() {
    let cache = Cache::new(10 << 10, None);
    (0..5).for_each(|number| cache.store(&key(number), &answer(1, 1 << 10), 0));
    cache.store(&key(9), &answer(1, 20 << 10), 0);
    assert_eq!(cache.len(), 1);
    cache.store(&key(9), &answer(2, 1 << 10), 0);
    cache.store(&key(1), &answer(1, 1 << 10), 0);
    assert_eq!(cache.len(), 2);
}

#[test]
fn entries_unused_for_three_days_expire() {
    let cache = Cache::new(1 << 20, None);
    let day_ms = 24 * 60 * 60 * 1000;
    cache.store(&key(1), &answer(1, 10), 0);
    cache.store(&key(2), &answer(1, 10), day_ms);
    let entry = cache.get(&key(1)).unwrap();
    cache.expire(3 * day_ms);
    assert_eq!(cache.len(), 2);
    cache.expire(3 * day_ms + 1);
    assert!(entry.evicted.is_cancelled());
    assert_eq!((cache.get(&key(1)).is_none(), cache.len()), (true, 1));
    assert_eq!(cache.bytes(), cache.get(&key(2)).unwrap().size());
}

#[test]
fn removed_entries_get_no_answers() {
    let cache = Cache::new(1 << 20, None);
    cache.store(&key(1), &answer(1, 10), 0);
    let removed = cache.get(&key(1)).unwrap();
    cache.forget(&key(1));
    cache.update(&removed, &answer(2, 1000), 0);
    cache.replace(&removed, &answer(3, 1000), 0);
    assert!(removed.answer().is_none());
    assert_eq!(cache.bytes(), 0);
}

#[test]
fn answer_with_lower_index_is_ignored_for_a_while() {
    let cache = Cache::new(1 << 20, None);
    cache.store(&key(1), &answer(7, 1), 1000);
    cache.store(&key(1), &answer(6, 2), 2000);
    assert_eq!(index_of(&cache, &key(1)), 7);
    assert_eq!(cache.get(&key(1)).unwrap().confirmed_ms(9000), 1000);
    // A server cannot lag behind this long: the cluster was reset.
    cache.store(&key(1), &answer(6, 2), 11_000);
    assert_eq!(index_of(&cache, &key(1)), 6);
}

#[test]
fn answer_with_failover_and_lower_index_is_only_ignored_during_a_refresh() {
    let served = |index| {
        let mut answer = answer(index, 1);
        answer.meta.served = vec!["dc2".parse().unwrap()];
        answer
    };
    let cache = Cache::new(1 << 20, None);
    cache.store(&key(1), &served(7), 1000);
    cache.store(&key(1), &served(6), 1000);
    assert_eq!(index_of(&cache, &key(1)), 6);
    cache.get(&key(1)).unwrap().mark_refreshing();
    cache.store(&key(1), &served(5), 1000);
    assert_eq!(index_of(&cache, &key(1)), 6);
}

#[test]
fn identical_answer_confirms_the_entry() {
    let cache = Cache::new(1 << 20, None);
    cache.store(&key(1), &answer(7, 1), 1000);
    let entry = cache.get(&key(1)).unwrap();
    let cached = entry.answer().unwrap();
    cache.store(&key(1), &answer(7, 1), 5000);
    assert!(Arc::ptr_eq(&cached, &entry.answer().unwrap()));
    assert_eq!(entry.confirmed_ms(9000), 5000);
    let mut behind = answer(7, 1);
    behind.meta.last_contact = Duration::from_secs(3);
    cache.store(&key(1), &behind, 9000);
    assert_eq!(entry.confirmed_ms(9000), 6000, "the age reported by the server counts");
}

#[test]
fn entry_ages_while_servers_have_no_leader() {
    let cache = Cache::new(1 << 20, None);
    cache.store(&key(1), &answer(7, 1), 1000);
    let entry = cache.get(&key(1)).unwrap();
    entry.mark_refreshing();
    assert_eq!(freshness(&entry, 9000, None).age, Duration::ZERO);
    // Servers need up to 2 s to notice and report the loss of their leader.
    let leaderless = freshness(&entry, 9000, Some(4000));
    assert_eq!(
        (leaderless.refresh, leaderless.age),
        (RefreshState::Interrupted, Duration::from_secs(7))
    );
    entry.replace(&answer(8, 1), 3000);
    assert_eq!(freshness(&entry, 9000, Some(4000)).age, Duration::from_secs(6));
    entry.interrupt_refresh(6000);
    assert_eq!(freshness(&entry, 9000, None).age, Duration::from_secs(3));
}

#[test]
fn cached_answers_of_a_token_survive_a_restart_without_the_token() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cache");
    let with = |token: &str| CacheKey { token: Secret::new(token), ..key(1) };
    let mut cache = Cache::new(1 << 20, None);
    cache.store(&with("s3cret"), &answer(7, 5), 1000);
    // The answer is still there after a restart without any request for it.
    for _ in 0..2 {
        let content = cache.content(2000, true).unwrap();
        assert!(!content.windows(6).any(|bytes| bytes == b"s3cret"));
        host::files::replace(&path, &content).unwrap();
        cache = Cache::open(Some(path.clone()), 2000);
    }
    let hashed = restored::for_file(&with("s3cret"));
    for other in [with("other"), key(1), hashed] {
        assert!(cache.get_or_insert(&other, 3000).answer().is_none());
    }
    assert_eq!(cache.get_or_insert(&with("s3cret"), 3000).answer().unwrap().meta.index, 7);
}
