//! Follows the lookups of one Service with blocking queries. While a lookup fails, its last answer stays.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use decisions::{
    answer::{Answer, Answers, Entry, Response},
    evidence::ANSWER_INTERVAL,
    view::ServiceView,
};
use futures::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{
    causeway::Reply,
    context::{Backoff, Context},
};

/// Limits the rate of queries that return at once, as they do after a switch to another server.
const QUERY_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The duration of a blocking query whose answer has only the local pods, and so needs no fresh evidence.
const IDLE_WAIT: Duration = Duration::from_secs(30);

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
        let lookups = names.iter().map(|name| follow(context, &view, name, &answers));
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
        let mut is_settled = !view.is_blocked;
        for name in names {
            let path = format!("/v1/health/service/{name}?passing&standby&stale");
            match context.causeway.get_in_background::<Vec<Entry>>(&path).await {
                Ok(reply) => {
                    // Addresses that DNS has returned a minute ago would not justify a move, so none are kept.
                    let mut answer = Answer::default();
                    let now = context.now();
                    let (response, resolved) = resolve(context, reply).await;
                    answer.record_response(response, resolved, now);
                    standby.send_modify(|all| _ = all.insert(name, answer));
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
    let path = format!("/v1/health/service/{name}?passing&weighted");
    let mut warnings = context.events.warnings("LookupFailed");
    let mut backoff = Backoff::default();
    // The leader gives the first answer, because a follower may not have the export yet.
    let mut result = context.causeway.get::<Vec<Entry>>(&path).await;
    loop {
        backoff.record(&result);
        let mut next_index = 0;
        match result {
            Ok(reply) => {
                next_index = reply.index;
                warnings.set(view, None);
                let now = context.now();
                let (response, resolved) = resolve(context, reply).await;
                answers.send_modify(|all| {
                    all.entry(name.into()).or_default().record_response(response, resolved, now);
                });
            }
            Err(error) => {
                let now = context.now();
                answers.send_modify(|all| all.entry(name.into()).or_default().record_failure(now));
                let note = format!("cannot look up {name}: {error}");
                warnings.set(view, backoff.is_persistent().then_some(note));
                backoff.wait().await;
            }
        }

        let leads_away = answers
            .borrow()
            .get(name)
            .is_some_and(|answer| answer.leads_away(&context.rules.datacenter, &view.key));
        let wait = if leads_away { ANSWER_INTERVAL } else { IDLE_WAIT };
        let earliest = Instant::now() + QUERY_INTERVAL_MIN;
        result = context.causeway.watch(&path, next_index, wait).await;
        sleep_until(earliest).await;
    }
}

/// Returns the response with the addresses of its host names.
async fn resolve(
    context: &Context,
    Reply { value, age, is_unconfirmed, .. }: Reply<Vec<Entry>>,
) -> (Response, BTreeMap<String, Vec<IpAddr>>) {
    let response = Response { entries: value, is_unconfirmed, age };
    let hosts = response.host_names().into_iter();
    let resolved = join_all(hosts.map(|host| context.resolver.resolve(host))).await;
    (response, resolved.into_iter().flatten().collect())
}
