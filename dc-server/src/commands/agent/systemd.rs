//! Reports the state of the process to systemd: a unit with `Type=notify` is started when the process is ready, and
//! restarted if it stops sending keep-alive messages.
//!
//! Without `NOTIFY_SOCKET` in the environment, nothing is sent.

use sd_notify::NotifyState;
use tracing::warn;

/// Reports that the process serves requests, after a start or a reload.
pub(in crate::commands) fn ready() {
    notify([NotifyState::Ready]);
}

pub(in crate::commands) fn reloading() {
    notify([NotifyState::Reloading].into_iter().chain(NotifyState::monotonic_usec_now().ok()));
}

pub(in crate::commands) fn stopping() {
    notify([NotifyState::Stopping]);
}

/// Sends keep-alive messages until it is dropped. Never returns.
pub(in crate::commands) async fn run_watchdog() {
    let Some(timeout) = sd_notify::watchdog_enabled().filter(|timeout| !timeout.is_zero()) else {
        return std::future::pending().await;
    };
    let mut interval = tokio::time::interval(timeout / 2);
    loop {
        interval.tick().await;
        notify([NotifyState::Watchdog]);
    }
}

fn notify(states: impl IntoIterator<Item = NotifyState<'static>>) {
    if let Err(error) = sd_notify::notify(&Vec::from_iter(states)) {
        warn!(%error, "could not notify systemd");
    }
}
