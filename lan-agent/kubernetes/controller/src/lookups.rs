//! Follows the lookups of one Service with blocking queries. While a lookup fails, its last answer stays.

use std::{sync::Arc, time::Duration};

use decisions::{
    import::{Answers, Entry},
    names,
    view::ServiceView,
};
use futures::future::join_all;
use serde::de::IgnoredAny;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::warn;

use crate::{
    causeway::Indexed,
    context::{Backoff, Context},
};

/// Limits the rate of queries that return at once, as they do after a switch to another server.
const QUERY_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Servers that have just started may not know the other datacenters yet. An empty answer offers the
/// callers nothing better, so it only replaces the last one when it has lasted this long.
const EMPTY_ANSWER_DELAY: Duration = Duration::from_secs(20);

/// The servers remember a lookup for an hour.
const TAG_LOOKUP_INTERVAL: Duration = Duration::from_secs(600);

/// How often the standby instances are looked up. A blocking query would double the connections.
const STANDBY_INTERVAL: Duration = Duration::from_secs(60);

/// The same after the start, after a failure, and while a rejection blocks drains.
const STANDBY_RETRY: Duration = Duration::from_secs(5);

/// Starts over whenever an export has succeeded. An answer from before the first export would lack the
/// local pods, and cause a failover.
pub(crate) async fn run(
    context: &Context,
    mut exported: watch::Receiver<Arc<ServiceView>>,
    answers: watch::Sender<Answers>,
) {
    loop {
        let view = Arc::clone(&exported.borrow_and_update());
        let names = view.names();
        answers.send_modify(|answers| answers.retain(|name, _| names.contains(name)));
        let lookups = names.iter().map(|name| async {
            tokio::join!(follow(context, &view, name, &answers), block_drains(context, &view, name))
        });
        tokio::select! {
            _ = join_all(lookups), if !names.is_empty() => {}
            changed = exported.changed() => if changed.is_err() { return },
        }
    }
}

/// Looks up regularly which instances would answer next. While a lookup fails, its last answer stays.
pub(crate) async fn follow_standby(
    context: &Context,
    mut exported: watch::Receiver<Arc<ServiceView>>,
    standby: watch::Sender<Answers>,
) {
    loop {
        sleep(STANDBY_RETRY).await;
        let view = Arc::clone(&exported.borrow_and_update());
        let names = view.names();
        standby.send_if_modified(|all| {
            let before = all.len();
            all.retain(|name, _| names.contains(name));
            all.len() != before
        });
        let mut is_settled = !view.rejects_takeover;
        for name in names {
            let path = format!("/v1/health/service/{name}?passing&standby&stale");
            match context.causeway.get_in_background::<Vec<Entry>>(&path).await {
                Ok(Indexed { value, .. }) => {
                    standby.send_if_modified(|all| all.insert(name, value.clone()) != Some(value));
                }
                // `follow` reports servers that do not respond.
                Err(_) => is_settled = false,
            }
        }
        if is_settled {
            // A new export may have other names.
            let _ = timeout(STANDBY_INTERVAL - STANDBY_RETRY, exported.changed()).await;
        }
    }
}

async fn follow(
    context: &Context,
    view: &ServiceView,
    name: &str,
    answers: &watch::Sender<Answers>,
) {
    let path = format!("/v1/health/service/{name}?passing");
    let mut warnings = context.events.warnings("LookupFailed");
    let mut backoff = Backoff::default();
    let mut empty_since = None;
    // The leader gives the first answer, because a follower may not have the export yet.
    let mut result = context.causeway.get::<Vec<Entry>>(&path).await;
    loop {
        backoff.record(&result);
        let mut next_index = 0;
        match result {
            Ok(Indexed { value, index }) => {
                next_index = index;
                warnings.set(view, None);
                empty_since = value.is_empty().then(|| empty_since.unwrap_or_else(Instant::now));
                if empty_since.is_none_or(|since| since.elapsed() >= EMPTY_ANSWER_DELAY) {
                    answers.send_if_modified(|all| {
                        all.insert(name.into(), value.clone()) != Some(value)
                    });
                } else if view.imported_slices().next().is_none() {
                    // There is nothing to protect, and the other ports must not wait for this one.
                    answers.send_modify(|all| _ = all.entry(name.into()).or_default());
                }
            }
            Err(error) => {
                empty_since = None;
                let note =
                    format!("cannot look up {name}, so the traffic stays where it is: {error}");
                warnings.set(view, backoff.is_persistent().then_some(note));
                backoff.wait().await;
            }
        }
        let earliest = Instant::now() + QUERY_INTERVAL_MIN;
        result = context.causeway.watch(&path, next_index).await;
        sleep_until(earliest).await;
    }
}

/// Tells the servers that callers here depend on the local instances, by looking up a tag that only these
/// have. The servers then also refuse a drain of just this service, which does not include its marker.
async fn block_drains(context: &Context, view: &ServiceView, name: &str) {
    if !view.is_undrainable() {
        return;
    }
    let path = format!(
        "/v1/health/service/{name}?tag={}",
        names::undrainable_tag(&context.rules.datacenter)
    );
    let mut backoff = Backoff::default();
    loop {
        let result = context.causeway.get::<IgnoredAny>(&path).await;
        backoff.record(&result);
        match result {
            Ok(_) => sleep(TAG_LOOKUP_INTERVAL).await,
            Err(error) => {
                warn!(service = %view.key, %error, "cannot report that the Service is undrainable");
                backoff.wait().await;
            }
        }
    }
}
