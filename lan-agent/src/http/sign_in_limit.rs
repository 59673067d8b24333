//! Logs sign-ins to pages with unknown tokens, and limits their rate for each client.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use super::rules::PeerAddress;
use crate::sockets::ClientKey;

/// Maximum number of rejected sign-ins of a client within [`INTERVAL`]. People make fewer mistakes.
const REJECTED_MAX: u32 = 10;

const INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of remembered clients. Further ones have no limit of their own.
const CLIENTS_MAX: usize = 4096;

/// Counts rejected sign-ins. Clones share the counts.
#[derive(Clone, Default)]
pub(super) struct SignInLimiter(Arc<Mutex<HashMap<ClientKey, Rejections>>>);

struct Rejections {
    count: u32,
    first: Instant,
}

impl SignInLimiter {
    /// Returns how long a client has to wait before it may sign in.
    pub(super) fn delay(&self, client: &PeerAddress) -> Option<Duration> {
        let clients = self.0.lock();
        let rejected = clients.get(&client.key()).filter(|it| it.count >= REJECTED_MAX)?;
        INTERVAL.checked_sub(rejected.first.elapsed()).filter(|delay| !delay.is_zero())
    }

    /// Counts and logs a rejected sign-in.
    pub(super) fn record(&self, client: &PeerAddress) {
        let mut clients = self.0.lock();
        clients.retain(|_, it| it.first.elapsed() < INTERVAL);
        let key = client.key();
        if clients.len() >= CLIENTS_MAX && !clients.contains_key(&key) {
            return;
        }
        let first = Instant::now();
        let rejected = clients.entry(key).or_insert(Rejections { count: 0, first });
        rejected.count += 1;
        warn!(%client, "sign-in to the web UI rejected: no token has this secret ID");
        if rejected.count == REJECTED_MAX {
            let seconds = INTERVAL.saturating_sub(rejected.first.elapsed()).as_secs();
            warn!(%client, seconds, "too many rejected sign-ins: the client has to wait");
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_with_many_wrong_tokens_have_to_wait() {
        let limiter = SignInLimiter::default();
        let [client, other] =
            ["10.0.0.1:1", "10.0.0.2:1"].map(|addr| PeerAddress::Addr(addr.parse().unwrap()));
        for _ in 0..REJECTED_MAX {
            assert_eq!(limiter.delay(&client), None);
            limiter.record(&client);
        }
        assert_eq!(limiter.delay(&client), Some(INTERVAL));
        assert_eq!(limiter.delay(&other), None);
        advance(INTERVAL).await;
        assert_eq!(limiter.delay(&client), None);
        limiter.record(&client);
        assert_eq!(limiter.delay(&client), None, "a new interval has begun");
    }
}
