//! Clients that watch a key with blocking queries, within and across datacenters. All of them must
//! see its last change, whatever faults were injected.
//!
//! A writer in each datacenter changes its key every second. When the clients are asked to stop, it
//! writes a last value and announces it; then the watchers have limited time to see it.

use std::{sync::Arc, time::Duration};

use answers::kv::KvEntry;
use api::drill::KEY_PREFIX;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};
use topology::Datacenter;

use super::{ANSWER_TIMEOUT, ClientContext, DrillTargets, ticker};
use crate::drill::history::{AgentEndpoint, DrillHistory, stored_text};

const CHANGE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a blocking query waits for a change.
const QUERY_WAIT: Duration = Duration::from_secs(5);

/// Timeout for writing the last value, and again for seeing it.
const LAST_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after a failed request.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Starts the writer of a datacenter, and a watcher of its key in each datacenter.
pub(super) fn start(
    clients: &mut JoinSet<DrillHistory>,
    context: &ClientContext,
    targets: &DrillTargets,
    dc: &Datacenter,
) {
    let (last, announced) = watch::channel(None);
    clients.spawn(write_changes(context.clone(), targets.agents_serving(dc), dc.clone(), last));
    for from in targets.datacenters() {
        let Some(via) = targets.agents_in(&from).first().cloned() else { continue };
        clients.spawn(watch(context.clone(), via, dc.clone(), announced.clone()));
    }
}

fn path(dc: &Datacenter) -> String {
    format!("/v1/kv/{KEY_PREFIX}bell?dc={dc}")
}

async fn write_changes(
    context: ClientContext,
    agents: Vec<Arc<AgentEndpoint>>,
    dc: Datacenter,
    last: watch::Sender<Option<u64>>,
) -> DrillHistory {
    let mut tick = ticker(CHANGE_INTERVAL);
    let mut count = 0;
    let write = async |count: u64, via: &AgentEndpoint| {
        let answer =
            context.http.put(via.http, &path(&dc), count.to_string(), ANSWER_TIMEOUT).await;
        answer.is_ok_and(|answer| answer.status.is_success())
    };
    let mut agents_in_turn = agents.iter().cycle();
    while context.next_tick(&mut tick).await {
        count += 1;
        if let Some(via) = agents_in_turn.next() {
            write(count, via).await;
        }
    }
    count += 1;
    let deadline = Instant::now() + LAST_CHANGE_TIMEOUT;
    for via in agents_in_turn {
        if write(count, via).await {
            last.send_replace(Some(count));
            return DrillHistory::default();
        }
        if Instant::now() >= deadline {
            break;
        }
        sleep(RETRY_INTERVAL).await;
    }
    let what = format!("could not write the last change of the key of {dc}");
    DrillHistory { missed_updates: vec![what], ..DrillHistory::default() }
}

async fn watch(
    context: ClientContext,
    via: Arc<AgentEndpoint>,
    dc: Datacenter,
    mut announced: watch::Receiver<Option<u64>>,
) -> DrillHistory {
    let mut index = 0;
    let mut seen = 0;
    let mut deadline = None;
    loop {
        let last = *announced.borrow();
        if last.is_some() && deadline.is_none() {
            deadline = Some(Instant::now() + LAST_CHANGE_TIMEOUT);
        }
        let is_late = deadline.is_some_and(|deadline| Instant::now() >= deadline);
        match last {
            Some(last) if is_late && seen != last => {
                let agent = &via.label;
                let what =
                    format!("{agent} saw change {seen} of the key of {dc}, the last one is {last}");
                return DrillHistory { missed_updates: vec![what], ..DrillHistory::default() };
            }
            // The writer gave up and reported it.
            None if announced.has_changed().is_err() => return DrillHistory::default(),
            _ => (),
        }
        let answer = tokio::select! {
            biased;
            // A watcher can see the last change before the writer announces it.
            Ok(_) = announced.wait_for(|last| *last == Some(seen)) => return DrillHistory::default(),
            answer = blocking_query(&context, &via, &dc, index) => answer,
        };
        match answer {
            Some(now) => (index, seen) = now,
            None => sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Waits for a change after an index. Returns the new index and value.
async fn blocking_query(
    context: &ClientContext,
    via: &AgentEndpoint,
    dc: &Datacenter,
    beyond: u64,
) -> Option<(u64, u64)> {
    let path = format!("{}&index={beyond}&wait={}s", path(dc), QUERY_WAIT.as_secs());
    let answer = context.http.get(via.http, &path, ANSWER_TIMEOUT).await.ok()?;
    let index = answer.number("x-consul-index")?;
    let listed: Vec<KvEntry> = answer.json()?;
    Some((index, stored_text(listed.first()?).parse().ok()?))
}
