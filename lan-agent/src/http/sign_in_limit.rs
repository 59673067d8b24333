//! Logs sign-ins to pages with unknown tokens, and limits their rate for each client.

use std::{collections::HashMap, sync::Arc, time::Duration};

use host::metrics::count_overflow;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use super::rules::PeerAddress;
use crate::sockets::ClientKey;

/// Maximum number of rejected sign-ins of a client within [`INTERVAL`]. People make fewer mistakes.
const REJECTED_MAX: u32 = 10;

const INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of remembered clients. A further one displaces the one with the fewest rejections.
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
            count_overflow("sign_in_clients");
            let fewest = clients.iter().min_by_key(|(_, it)| (it.count, it.first));
            if let Some(displaced) = fewest.map(|(key, _)| key.clone()) {
                clients.remove(&displaced);
            }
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

    #[tokio::test(start_paused = true)]
    async fn full_table_still_limits_a_new_client() {
        let limiter = SignInLimiter::default();
        let peer =
            |number: usize| PeerAddress::Addr((std::net::Ipv4Addr::from(number as u32), 1).into());
        // Filled directly, because each recorded rejection reads the whole table.
        let junk = (1..=CLIENTS_MAX)
            .map(|number| (peer(number).key(), Rejections { count: 1, first: Instant::now() }));
        limiter.0.lock().extend(junk);
        advance(Duration::from_millis(1)).await;
        for number in 1..=REJECTED_MAX as usize {
            limiter.record(&peer(0));
            limiter.record(&peer(CLIENTS_MAX + number));
        }
        assert!(limiter.delay(&peer(0)).is_some());
        assert_eq!(limiter.0.lock().len(), CLIENTS_MAX);
    }
}
