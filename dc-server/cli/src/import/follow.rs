//! `import -follow`: copies changes until it is interrupted.
//!
//! A blocking query for each list tells which kind of records has changed, and that kind is copied again. The pauses
//! are as long as the copies, so that neither cluster is busy with them all the time. An interrupt compares
//! everything, so that nothing is missing if applications have stopped writing to Consul before.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write,
    pin::pin,
    time::Duration,
};

use anyhow::{Context, bail};
use client::{AgentConnection, ApiRequest};
use futures::{StreamExt, stream::FuturesUnordered};
use host::log::escape::escape;
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    cluster::RESPONSE_TIMEOUT,
    intentions,
    locks::RENEW_INTERVAL,
    record::RecordKind,
    report,
    transfer::{KindReport, Transfer, TransferResult},
};
use crate::{Invocation, interrupt::Interrupt};

/// Lists whose index changes with the records of a kind.
const WATCHED: [(RecordKind, &str); 18] = [
    (RecordKind::Policy, "/v1/acl/policies"),
    (RecordKind::Role, "/v1/acl/roles"),
    (RecordKind::AuthMethod, "/v1/acl/auth-methods"),
    (RecordKind::BindingRule, "/v1/acl/binding-rules"),
    (RecordKind::Token, "/v1/acl/tokens"),
    (RecordKind::ConfigEntry, "/v1/config/service-defaults"),
    (RecordKind::ConfigEntry, "/v1/config/proxy-defaults"),
    (RecordKind::ConfigEntry, "/v1/config/service-resolver"),
    (RecordKind::ConfigEntry, "/v1/config/service-router"),
    (RecordKind::ConfigEntry, "/v1/config/service-splitter"),
    (RecordKind::ConfigEntry, "/v1/config/ingress-gateway"),
    (RecordKind::ConfigEntry, "/v1/config/terminating-gateway"),
    (RecordKind::Intention, intentions::LIST),
    (RecordKind::Query, "/v1/query"),
    (RecordKind::Catalog, "/v1/catalog/nodes"),
    (RecordKind::Catalog, "/v1/catalog/services"),
    (RecordKind::Catalog, "/v1/health/state/any"),
    // Only the first parts of the keys, but with the index of the last change of any key.
    (RecordKind::Key, "/v1/kv/"),
];

/// How often lists without blocking queries are read.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Shortest time between two copies, and before an unreachable cluster is tried again.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// A list, with the index of its last change.
struct Watch {
    kind: RecordKind,
    path: &'static str,
    connection: AgentConnection,
    index: u64,
}

/// Returns the result of the last comparison, and the changes since the interrupt.
pub(super) async fn run(
    call: &mut Invocation<'_>,
    transfer: &mut Transfer,
) -> anyhow::Result<TransferResult> {
    let mut interrupt = Interrupt::listen()?;
    let start = async {
        let mut watches = Vec::new();
        // The indexes come before the copy, so that no change is missed.
        for (kind, path) in
            WATCHED.into_iter().filter(|(it, _)| transfer.preflight.kinds.contains(it))
        {
            let connection = transfer.consul.connections[0].another();
            let mut watch = Watch { kind, path, connection, index: 0 };
            watch.poll().await?;
            watches.push(watch);
        }
        let mut first = TransferResult::default();
        transfer.pass(&mut first).await?;
        Ok((watches, first))
    };
    let (watches, first) = unless_interrupted(start, &mut interrupt).await?;
    call.show(report::summary(&first, &transfer.preflight.notes, transfer.mode))?;
    call.print("\nCopying changes. Ctrl-C copies the last ones and exits.")?;
    call.io.out.flush()?;
    follow(call, transfer, watches, &first, &mut interrupt).await?;
    let mut last = TransferResult::default();
    let finished = async {
        // After this quick pass, the first full comparison usually finds nothing.
        transfer.pass(&mut last).await?;
        transfer.settle(&mut last).await
    };
    unless_interrupted(finished, &mut interrupt)
        .await
        .context("the last changes were not copied")?;
    call.print("")?;
    Ok(last)
}

pub(super) async fn unless_interrupted<T>(
    copy: impl Future<Output = anyhow::Result<T>>,
    interrupt: &mut Interrupt,
) -> anyhow::Result<T> {
    tokio::select! {
        biased;
        () = interrupt.wait() => bail!("interrupted before everything was copied: run it again to continue"),
        copied = copy => copied,
    }
}

/// Copies changes until it is interrupted.
async fn follow(
    call: &mut Invocation<'_>,
    transfer: &mut Transfer,
    watches: Vec<Watch>,
    first: &TransferResult,
    interrupt: &mut Interrupt,
) -> anyhow::Result<()> {
    let mut watches: FuturesUnordered<_> = watches.into_iter().map(Watch::changed).collect();
    let mut messages = Messages::after(first);
    // A record may depend on one that was written after it, so each change repeats the kinds that have failed.
    let failures = first.kinds.iter().filter(|(_, report)| !report.failed.is_empty());
    let mut failed: BTreeSet<RecordKind> = failures.map(|(kind, _)| *kind).collect();
    let mut changed = std::mem::take(&mut failed);
    let mut next_copy = Instant::now();
    let mut next_renewal = Instant::now() + RENEW_INTERVAL;
    loop {
        tokio::select! {
            biased;
            () = interrupt.wait() => return Ok(()),
            () = sleep_until(next_renewal) => {
                let (renewed, is_interrupted) = finish(transfer.renew_locks(), interrupt).await?;
                match renewed {
                    Ok(it) => report::sessions(&it).iter().try_for_each(|line| call.print(line))?,
                    Err(error) => messages.problem(call, "sessions", &error)?,
                }
                if is_interrupted {
                    return Ok(());
                }
                next_renewal = Instant::now() + RENEW_INTERVAL;
                continue;
            }
            Some((watch, result)) = watches.next() => {
                match result {
                    Ok(()) => drop(changed.insert(watch.kind)),
                    Err(error) => messages.problem(call, watch.path, &error)?,
                }
                watches.push(watch.changed());
                continue;
            }
            () = sleep_until(next_copy), if !changed.is_empty() => {}
        }
        let started = Instant::now();
        for kind in std::mem::take(&mut changed) {
            let (copied, is_interrupted) = finish(transfer.copy(kind), interrupt).await?;
            match copied {
                Ok(report) => {
                    messages.copied(call, kind, &report)?;
                    failed.extend((!report.failed.is_empty()).then_some(kind));
                    if report.has_changes() {
                        changed.append(&mut failed);
                    }
                }
                Err(error) => {
                    messages.problem(call, kind.names().1, &error)?;
                    changed.insert(kind);
                }
            }
            if is_interrupted {
                return Ok(());
            }
        }
        next_copy = Instant::now() + started.elapsed().max(PAUSE_MIN);
    }
}

/// Waits for a copy, also after an interrupt: then the last copy only has to read what has changed since. A second
/// interrupt ends it. Also returns whether there was an interrupt.
async fn finish<T>(
    copy: impl Future<Output = T>,
    interrupt: &mut Interrupt,
) -> anyhow::Result<(T, bool)> {
    let mut copy = pin!(copy);
    tokio::select! {
        biased;
        () = interrupt.wait() => {}
        copied = &mut copy => return Ok((copied, false)),
    }
    tokio::select! {
        biased;
        () = interrupt.wait() => bail!("interrupted before the last changes were copied"),
        copied = copy => Ok((copied, true)),
    }
}

/// What was printed while changes are copied.
pub(super) struct Messages {
    /// Records that differ; each is printed once.
    records: BTreeSet<String>,
    problems: Problems,
}

/// The cause of the last failure of each task, such as a watch or the copy of a kind.
#[derive(Default)]
struct Problems(BTreeMap<&'static str, String>);

impl Problems {
    /// Returns whether the cause is new. The same cause has another context in each task, and other ports and durations
    /// in each attempt.
    fn record(&mut self, task: &'static str, error: &anyhow::Error) -> bool {
        let mut cause = error.root_cause().to_string();
        cause.retain(|character| !character.is_ascii_digit());
        let is_new = !self.0.values().any(|known| *known == cause);
        self.0.insert(task, cause);
        is_new
    }
}

impl Messages {
    /// `first` is the result that was printed as a summary.
    pub(super) fn after(first: &TransferResult) -> Self {
        let records = first.kinds.iter().flat_map(|(kind, it)| report::problems(*kind, it));
        Self { records: records.collect(), problems: Problems::default() }
    }

    pub(super) fn problem(
        &mut self,
        call: &mut Invocation<'_>,
        task: &'static str,
        error: &anyhow::Error,
    ) -> anyhow::Result<()> {
        if self.problems.record(task, error) {
            writeln!(call.io.err, "{}; retrying", escape(&format!("{error:#}")))?;
        }
        Ok(())
    }

    pub(super) fn copied(
        &mut self,
        call: &mut Invocation<'_>,
        kind: RecordKind,
        report: &KindReport,
    ) -> anyhow::Result<()> {
        if !self.problems.0.is_empty() {
            self.problems.0.clear();
            call.print("Copying changes again.")?;
        }
        for line in report::changes(kind, report) {
            call.print(line)?;
        }
        for line in report::problems(kind, report) {
            if self.records.insert(line.clone()) {
                call.print(line)?;
            }
        }
        Ok(call.io.out.flush()?)
    }
}

impl Watch {
    /// Waits until the index of the list has changed, or until the list cannot be read.
    async fn changed(mut self) -> (Self, anyhow::Result<()>) {
        loop {
            let known = self.index;
            let started = Instant::now();
            match self.poll().await {
                Ok(()) if self.index != known => return (self, Ok(())),
                // Some lists have no blocking queries.
                Ok(()) => sleep_until(started + POLL_INTERVAL).await,
                Err(error) => {
                    sleep(PAUSE_MIN).await;
                    return (self, Err(error));
                }
            }
        }
    }

    async fn poll(&mut self) -> anyhow::Result<()> {
        let index = self.index.to_string();
        let mut query = vec![("index", index.as_str()), ("wait", "60s")];
        if self.kind == RecordKind::Key {
            query.extend([("keys", ""), ("separator", "/")]);
        }
        let request = ApiRequest::get(self.path, &query);
        let response = self.connection.send(request, RESPONSE_TIMEOUT).await;
        let response = response.context("cannot read from Consul")?;
        let index = response.number("x-consul-index");
        // There may be no keys, and no service mesh.
        if !intentions::is_absent(&response) {
            response.ok().with_context(|| format!("Consul: {}", self.path))?;
        }
        self.index = index.unwrap_or_default();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn each_change_of_the_cause_is_printed_once() {
        let mut problems = Problems::default();
        for (task, cause, is_printed) in [
            ("keys", "port 40001 refused", true),
            ("keys", "port 40002 refused", false),
            ("tokens", "port 40003 refused", false),
            ("tokens", "another cluster", true),
            ("keys", "port 40004 refused", false),
            ("keys", "another cluster", false),
            ("keys", "port 40005 refused", true),
        ] {
            let error = anyhow!(cause).context(task);
            assert_eq!(problems.record(task, &error), is_printed, "{task}: {cause}");
        }
    }
}
