//! Recently applied requests, with their results.
//!
//! If the response to a write is lost, the write is sent again with the same ID: by the agent, by
//! another server or through another datacenter. It gets its first result from here. The table is
//! part of the replicated state, so what it forgets depends only on the log: a request is kept for
//! [`REQUEST_TTL_MS`] of the time that the servers agree on
//! ([`ReplicatedClock`](super::clock::ReplicatedClock)), unless there are more than
//! [`REQUESTS_MAX`]. If the results take too much memory, the oldest results are dropped, but their
//! requests still count as applied.

use api::rpc::RequestId;
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};

use super::ApplyResult;

/// How long a request is remembered, in milliseconds. A write is retried until its deadline: 10 s,
/// and the time to wait for a leader. This is several times as long, even if a jump of a leader's
/// clock shortens it by one step ([`STEP_MAX_MS`](super::clock::STEP_MAX_MS)).
pub const REQUEST_TTL_MS: u64 = 60_000;

/// Maximum number of requests that are remembered: those of [`REQUEST_TTL_MS`] at 17,000 writes per
/// second, which take about 130 MiB. At a higher rate, a late retry might be applied twice. Without
/// a limit, the server would run out of memory.
pub const REQUESTS_MAX: usize = 1 << 20;

/// Maximum size of the transaction results that are remembered. They contain the values that were
/// read, and must not take more memory than the writes themselves.
pub const RESULT_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Maximum number of requests that are forgotten when one is added: more than one, so that the
/// table shrinks, and few, so that no write is delayed by thousands of removals.
const EVICTIONS_MAX: usize = 4;

/// Minimum time between two recorded ages, in milliseconds.
const AGE_INTERVAL_MS: u64 = 1_000;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct RecentRequests {
    requests: OrdMap<RequestId, RecentRequest>,
    /// In the order in which they were applied, with the log indexes.
    order: Vector<(u64, RequestId)>,
    /// Those whose results take memory, in the same order.
    with_results: Vector<RequestId>,
    /// The size of the results.
    result_bytes: usize,
    ages: Vector<RequestAge>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct RecentRequest {
    /// The log index at which it was applied.
    pub index: u64,
    pub applied: ApplyResult,
}

/// Everything up to log index `index` was applied at `at_ms` or earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestAge {
    at_ms: u64,
    index: u64,
}

impl RequestAge {
    fn is_expired(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.at_ms) >= REQUEST_TTL_MS
    }
}

impl RecentRequests {
    /// Creates the table from its parts, as stored in a snapshot.
    pub fn from_parts(
        mut requests: Vec<(RequestId, RecentRequest)>,
        ages: Vec<RequestAge>,
    ) -> Self {
        requests.sort_by_key(|(_, remembered)| remembered.index);
        let mut recent = Self { ages: ages.into_iter().collect(), ..Self::default() };
        for (id, remembered) in requests {
            recent.add(id, remembered);
        }
        recent
    }

    /// Returns the result of a request, if it is remembered.
    pub fn get(&self, id: RequestId) -> Option<&ApplyResult> {
        self.requests.get(&id).map(|remembered| &remembered.applied)
    }

    pub fn len(&self) -> usize {
        self.order.len()
    }

    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns the requests after an ID, or all requests, sorted by ID.
    pub fn after(
        &self,
        id: Option<RequestId>,
    ) -> impl Iterator<Item = (RequestId, &RecentRequest)> {
        use std::ops::Bound;
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        self.requests.range((from, Bound::Unbounded)).map(|(id, remembered)| (*id, remembered))
    }

    /// Returns the ages, oldest first.
    pub fn ages(&self) -> impl Iterator<Item = RequestAge> {
        self.ages.iter().copied()
    }

    /// Records a request that was applied at a log index, and forgets what is too old or too much.
    pub fn remember(&mut self, now_ms: u64, index: u64, id: RequestId, applied: ApplyResult) {
        self.add(id, RecentRequest { index, applied });
        if self.ages.back().is_none_or(|last| now_ms >= last.at_ms + AGE_INTERVAL_MS) {
            self.ages.push_back(RequestAge { at_ms: now_ms, index });
        }
        self.forget_requests(now_ms);
        self.forget_results();
    }

    fn add(&mut self, id: RequestId, remembered: RecentRequest) {
        let index = remembered.index;
        let bytes = result_size(&remembered.applied);
        if self.requests.insert(id, remembered).is_some() {
            return;
        }
        self.order.push_back((index, id));
        if bytes > 0 {
            self.with_results.push_back(id);
            self.result_bytes += bytes;
        }
    }

    fn forget_requests(&mut self, now_ms: u64) {
        // The last expired age stays, because it determines which requests have expired.
        while self.ages.get(1).is_some_and(|age| age.is_expired(now_ms)) {
            self.ages.pop_front();
        }
        let expired_index =
            self.ages.front().filter(|age| age.is_expired(now_ms)).map_or(0, |age| age.index);
        for _ in 0..EVICTIONS_MAX {
            let is_expired = self.order.front().is_some_and(|(index, _)| *index <= expired_index);
            if !is_expired && self.order.len() <= REQUESTS_MAX {
                return;
            }
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        let Some((_, id)) = self.order.pop_front() else { return };
        let bytes =
            self.requests.remove(&id).map_or(0, |remembered| result_size(&remembered.applied));
        if bytes > 0 {
            self.result_bytes -= bytes;
            let oldest = self.with_results.pop_front();
            assert_eq!(oldest, Some(id), "both lists have the same order");
        }
    }

    fn forget_results(&mut self) {
        while self.result_bytes > RESULT_BYTES_MAX {
            let Some(id) = self.with_results.pop_front() else { return };
            if let Some(remembered) = self.requests.get_mut(&id) {
                self.result_bytes -= result_size(&remembered.applied);
                remembered.applied = ApplyResult::Forgotten;
            }
        }
    }
}

fn result_size(applied: &ApplyResult) -> usize {
    match applied {
        ApplyResult::Nothing
        | ApplyResult::AclRecord(_)
        | ApplyResult::Session(_)
        | ApplyResult::Locked(_)
        | ApplyResult::PrimaryChanged
        | ApplyResult::Done(_)
        | ApplyResult::Forgotten => 0,
        ApplyResult::Txn(outcome) => outcome.memory_size(),
        ApplyResult::Refused(rejection) => rejection.sentence.len(),
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;
    use crate::txn;

    fn id(n: u64) -> RequestId {
        RequestId(Uuid::from_u128(u128::from(n)))
    }

    fn result(len: usize) -> ApplyResult {
        let failures = vec![txn::TxnFailure { op: 0, what: "x".repeat(len) }];
        ApplyResult::Txn(Arc::new(txn::TxnOutcome { failures, ..txn::TxnOutcome::default() }))
    }

    fn reread(recent: &RecentRequests) -> RecentRequests {
        let rows = recent.after(None).map(|(id, remembered)| (id, remembered.clone())).collect();
        RecentRequests::from_parts(rows, recent.ages().collect())
    }

    #[test]
    fn the_number_of_requests_is_limited() {
        let mut recent = RecentRequests::default();
        for n in 1..=REQUESTS_MAX as u64 + 10 {
            recent.remember(0, n, id(n), ApplyResult::Done(true));
        }
        assert_eq!(recent.len(), REQUESTS_MAX);
        assert!(recent.get(id(10)).is_none() && recent.get(id(11)).is_some());
    }

    #[test]
    fn expired_requests_are_removed_when_others_are_added() {
        let mut recent = RecentRequests::default();
        for n in 1..=100 {
            recent.remember(n * 100, n, id(n), ApplyResult::Done(true));
        }
        let later = 100 * 100 + REQUEST_TTL_MS + AGE_INTERVAL_MS;
        for n in 101..=134 {
            recent.remember(later, n, id(n), ApplyResult::Done(true));
        }
        // Ages are recorded once per second. Requests after the last record expire with the next
        // one.
        assert!((1..=91).all(|n| recent.get(id(n)).is_none()));
        assert!((92..=134).all(|n| recent.get(id(n)).is_some()));
    }

    #[test]
    fn large_results_are_forgotten_but_not_their_requests() {
        let mut recent = RecentRequests::default();
        let third = RESULT_BYTES_MAX / 3;
        for n in 1..=9 {
            recent.remember(0, n, id(n), result(third));
        }
        assert_eq!(recent.len(), 9);
        let forgotten = (1..=9).filter(|n| recent.get(id(*n)) == Some(&ApplyResult::Forgotten));
        assert_eq!(forgotten.collect::<Vec<_>>(), (1..=7).collect::<Vec<_>>());
        assert!(recent.result_bytes <= RESULT_BYTES_MAX);
        assert_eq!(reread(&recent), recent);
    }

    proptest! {
        /// Compared with a list of all requests: none is missing before it expires, remembered
        /// results are unchanged, and a restored copy forgets the same requests.
        #[test]
        fn no_request_is_forgotten_before_it_expires(
            steps in prop::collection::vec((0..20_000_u64, any::<bool>()), 1..120),
            reread_at in any::<prop::sample::Index>(),
        ) {
            let mut recent = RecentRequests::default();
            let mut copy = None::<RecentRequests>;
            let mut all = BTreeMap::new();
            let mut now = 0;
            for (n, (step, heavy)) in steps.iter().enumerate() {
                now += step;
                let index = n as u64 + 1;
                let applied = if *heavy { result(100) } else { ApplyResult::Done(n % 2 == 0) };
                recent.remember(now, index, id(index * 7919 % 1009), applied.clone());
                if let Some(copy) = &mut copy {
                    copy.remember(now, index, id(index * 7919 % 1009), applied.clone());
                    prop_assert_eq!(&*copy, &recent);
                }
                all.insert(index * 7919 % 1009, (now, applied));
                for (number, (at, applied)) in &all {
                    match recent.get(id(*number)) {
                        Some(known) => prop_assert_eq!(known, applied),
                        None => prop_assert!(now - at >= REQUEST_TTL_MS),
                    }
                }
                prop_assert!(recent.ages.len() as u64 <= REQUEST_TTL_MS / AGE_INTERVAL_MS + 2);
                if reread_at.index(steps.len()) == n {
                    copy = Some(reread(&recent));
                }
            }
        }
    }
}
