//! Keeps the permissions of a token from returning to an older state through a lagging server.
//!
//! Servers say how old their state is. An answer about a token is ignored if that state is older than
//! the one behind the last answer about it.

use std::{collections::HashMap, sync::Arc, time::Duration};

use api::{
    acl::Secret,
    rpc::{Answer, RpcError},
};
use host::metrics::count_overflow;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Far more than an agent caches. Beyond it, the earlier half is forgotten.
const TOKENS_MAX: usize = 65_536;

/// Servers with the same state report slightly different ages.
const TOLERANCE: Duration = Duration::from_secs(2);

/// When the last answer about each token was requested, and how old its state was. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct TokenRecency(Arc<Mutex<HashMap<Secret, (Instant, Duration)>>>);

impl TokenRecency {
    /// Passes the answer to a request at `sent` on, unless it is outdated.
    pub(crate) fn check(
        &self,
        secret: &Secret,
        sent: Instant,
        answer: Result<Answer, RpcError>,
    ) -> Result<Answer, RpcError> {
        let mut known = self.0.lock();
        let age = match (&answer, known.get(secret)) {
            (Ok(answer), Some((earlier, age)))
                if answer.meta.last_contact > age.saturating_add(earlier.elapsed() + TOLERANCE) =>
            {
                return Err(RpcError::NoLeader);
            }
            (Ok(answer), _) => answer.meta.last_contact,
            (Err(RpcError::Denied(_)), Some(_)) => Duration::ZERO,
            (Err(_), _) => return answer,
        };
        if known.len() >= TOKENS_MAX {
            count_overflow("token_ages");
            let mut times: Vec<Instant> = known.values().map(|(time, _)| *time).collect();
            let median = *times.select_nth_unstable(TOKENS_MAX / 2).1;
            known.retain(|_, (time, _)| *time > median);
        }
        known.insert(secret.clone(), (sent, age));
        answer
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lagging_server_does_not_bring_a_deleted_token_back() {
        let recency = TokenRecency::default();
        let secret = Secret::new("a");
        let with_age = |seconds| {
            let mut answer = Answer::plain("{}");
            answer.meta.last_contact = Duration::from_secs(seconds);
            recency.check(&secret, Instant::now(), Ok(answer)).is_ok()
        };
        assert!(with_age(100), "nothing better is known");
        advance(Duration::from_secs(30)).await;
        assert!(with_age(130), "the same state");
        recency.check(&secret, Instant::now(), Err(RpcError::token_not_found())).unwrap_err();
        advance(Duration::from_secs(30)).await;
        assert!(!with_age(40));
        assert!(with_age(0), "restored");
    }
}
