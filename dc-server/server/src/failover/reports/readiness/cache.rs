//! Caches the readiness reports of all datacenters. They are expensive, because they forecast every
//! service for the loss of each datacenter.

use std::{sync::Arc, time::Duration};

use api::rpc::RpcError;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The greatest age of a cached report, and how often blocking queries check for a change.
pub(super) const REPORT_LIFE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct ReportCache<T> {
    latest: Mutex<Option<Calculation<T>>>,
    /// Only one reader calculates. The others wait for its result.
    renewal: tokio::sync::Mutex<()>,
}

struct Calculation<T> {
    began: Instant,
    ended: Instant,
    result: Arc<T>,
}

impl<T> ReportCache<T> {
    /// Returns a result whose calculation began within [`REPORT_LIFE`], or has ended during this call.
    pub(super) async fn get(
        &self,
        calculate: impl Future<Output = Result<T, RpcError>>,
    ) -> Result<Arc<T>, RpcError> {
        let asked = Instant::now();
        let _renewal = self.renewal.lock().await;
        let is_fresh = |it: &&Calculation<T>| it.began.elapsed() < REPORT_LIFE || it.ended > asked;
        if let Some(latest) = self.latest.lock().as_ref().filter(is_fresh) {
            return Ok(latest.result.clone());
        }

        let began = Instant::now();
        let result = Arc::new(calculate.await?);
        *self.latest.lock() =
            Some(Calculation { began, ended: Instant::now(), result: result.clone() });
        Ok(result)
    }

    /// Lets the next reader see a change at once.
    pub(crate) fn clear(&self) {
        *self.latest.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn readers_wait_for_a_renewal_instead_of_getting_the_expired_result() {
        let cache = ReportCache::default();
        let slowly = async |result| {
            sleep(2 * REPORT_LIFE).await;
            Ok(result)
        };
        cache.get(async { Ok("yesterday") }).await.unwrap();
        assert_eq!(*cache.get(slowly("unused")).await.unwrap(), "yesterday");

        advance(REPORT_LIFE).await;
        let (first, second) = tokio::join!(cache.get(slowly("now")), cache.get(slowly("unused")));
        assert_eq!((*first.unwrap(), *second.unwrap()), ("now", "now"));
    }
}
