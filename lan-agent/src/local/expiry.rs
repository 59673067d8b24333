//! Time-based changes: expired TTL checks, delayed outputs that are due, and the deregistration of
//! services that have been critical for too long.

use std::time::Duration;

use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::{LocalServices, state::TickOutcome, store::TTL_STATUSES};

/// Interval for finding services that have been critical for too long, as in Consul.
const REAP_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) async fn run(local: &LocalServices, stop: &CancellationToken) {
    let mut changes = local.changes();
    let mut reap_at = Instant::now() + REAP_INTERVAL;
    loop {
        let due = local.read(|state| state.next_tick()).map_or(reap_at, |tick| tick.min(reap_at));
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = sleep_until(due) => {}
            // The next deadline may be earlier now.
            Ok(()) = changes.changed() => continue,
        }
        let now = Instant::now();
        let ticked = local.with(|state| state.tick(now));
        if ticked.changed {
            local.notify_changed();
        } else {
            local.0.sync_needed.notify_one();
        }
        save_expired(local, ticked).await;
        if reap_at <= now {
            reap_at = now + REAP_INTERVAL;
            deregister_critical(local, now).await;
        }
    }
}

/// Saves expired checks, so that they do not pass again after a restart.
pub(super) async fn save_expired(local: &LocalServices, TickOutcome { expired, .. }: TickOutcome) {
    let Some(store) = local.0.store.clone().filter(|_| !expired.is_empty()) else { return };
    let saving = spawn_blocking(move || {
        for (check, status) in expired {
            if let Err(error) = store.save(&TTL_STATUSES, &check, &status) {
                warn!(%check, %error, "could not save the result of an expired TTL check");
            }
        }
    });
    report_panic(saving.await);
}

async fn deregister_critical(local: &LocalServices, now: Instant) {
    let overdue = local.read(|state| state.critical_too_long(now));
    if overdue.is_empty() {
        return;
    }
    let local = local.clone();
    let removing = spawn_blocking(move || {
        for service in overdue {
            info!(%service, "deregistering a service that has been critical for too long");
            if let Err(error) = local.deregister(&service) {
                warn!(%service, %error, "could not deregister a critical service");
            }
        }
    });
    report_panic(removing.await);
}

fn report_panic(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended {
        error!(%error, "saving services and checks panicked");
    }
}
