//! `import -follow`: copies changes until it is interrupted.
//!
//! A blocking query for each list tells which kind of records has changed, and that kind is copied again. The pauses
//! are as long as the copies, so that neither cluster is busy with them all the time. An interrupt copies everything
//! once more, so that nothing is missing if applications have stopped writing to Consul before.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::{Pin, pin},
    time::Duration,
};

use anyhow::{Context, bail};
use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use hyper::Method;
use lan_agent::log::escape::escape;
use tokio::{
    runtime::Runtime,
    time::{Instant, sleep, sleep_until},
};

use super::{
    INCOMPLETE,
    cluster::RESPONSE_TIMEOUT,
    intentions, now_ms,
    record::RecordKind,
    report,
    transfer::{KindReport, Transfer},
};
use crate::{
    Invocation,
    client::{AgentConnection, ApiRequest},
    interrupt::Interrupt,
};

/// Lists whose index changes with the records of a kind.
const WATCHED: [(RecordKind, &str); 16] = [
    (RecordKind::Policy, "/v1/acl/policies"),
    (RecordKind::Role, "/v1/acl/roles"),
    (RecordKind::AuthMethod, "/v1/acl/auth-methods"),
    (RecordKind::BindingRule, "/v1/acl/binding-rules"),
    (RecordKind::Token, "/v1/acl/tokens"),
    (RecordKind::ConfigEntry, "/v1/config/service-defaults"),
    (RecordKind::ConfigEntry, "/v1/config/proxy-defaults"),
    (RecordKind::ConfigEntry, "/v1/config/service-resolver"),
    (RecordKind::ConfigEntry, "/v1/config/ingress-gateway"),
    (RecordKind::ConfigEntry, "/v1/config/terminating-gateway"),
    (RecordKind::Intention, intentions::LIST),
    (RecordKind::Query, "/v1/query"),
    (RecordKind::External, "/v1/catalog/nodes"),
    (RecordKind::External, "/v1/catalog/services"),
    (RecordKind::External, "/v1/health/state/any"),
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

type WatchFuture = Pin<Box<dyn Future<Output = (Watch, anyhow::Result<()>)>>>;

/// What was copied so far.
#[derive(Default)]
struct Progress {
    /// The last copy of each kind.
    reports: BTreeMap<RecordKind, KindReport>,
    /// Kinds that have changed since their last copy.
    changed: BTreeSet<RecordKind>,
    /// Indexes of the lists before the last copy, by path.
    indexes: BTreeMap<&'static str, u64>,
    messages: Messages,
}

pub(super) fn run(
    call: &mut Invocation<'_>,
    runtime: &Runtime,
    transfer: &mut Transfer,
    kinds: &[RecordKind],
) -> anyhow::Result<()> {
    runtime.block_on(async {
        let mut interrupt = Interrupt::listen()?;
        let mut progress = Progress::default();
        progress.find_changes(transfer, kinds).await?;
        let others = transfer.without_equivalent().await?;
        progress.copy_changed(transfer, &mut interrupt).await?;
        call.print(report::summary(&progress.reports, &others, transfer.mode))?;
        let problems = progress.reports.iter().flat_map(|(kind, it)| report::problems(*kind, it));
        progress.messages.records.extend(problems);
        call.print("\nCopying changes. Ctrl-C copies the last ones and exits.")?;
        call.io.out.flush()?;
        progress.follow(call, transfer, &mut interrupt).await?;
        let last = async {
            progress.find_changes(transfer, kinds).await?;
            progress.copy_changed(transfer, &mut interrupt).await
        };
        last.await.context("the last changes were not copied")?;
        call.print("\nAll changes are copied. The last ones:\n")?;
        call.print(report::summary(&progress.reports, &others, transfer.mode))?;
        let is_complete = progress.reports.values().all(KindReport::is_complete);
        call.exit_code = if is_complete { 0 } else { INCOMPLETE };
        Ok(())
    })
}

impl Progress {
    /// Finds lists with another index than before the last copy, and kinds of which the last copy is incomplete.
    async fn find_changes(
        &mut self,
        transfer: &Transfer,
        kinds: &[RecordKind],
    ) -> anyhow::Result<()> {
        for (kind, path) in WATCHED.into_iter().filter(|(kind, _)| kinds.contains(kind)) {
            let mut watch = Watch::new(transfer, kind, path, 0);
            watch.poll().await?;
            if self.indexes.insert(path, watch.index) != Some(watch.index) {
                self.changed.insert(kind);
            }
        }
        let incomplete = self.reports.iter().filter(|(_, report)| !report.is_complete());
        self.changed.extend(incomplete.map(|(kind, _)| *kind));
        Ok(())
    }

    async fn copy_changed(
        &mut self,
        transfer: &mut Transfer,
        interrupt: &mut Interrupt,
    ) -> anyhow::Result<()> {
        while let Some(kind) = self.changed.first().copied() {
            let report = tokio::select! {
                biased;
                () = interrupt.wait() => {
                    bail!("interrupted before everything was copied: run it again to continue")
                }
                report = transfer.copy(kind, now_ms()) => report?,
            };
            self.reports.insert(kind, report);
            self.changed.remove(&kind);
        }
        Ok(())
    }

    /// Copies changes until it is interrupted.
    async fn follow(
        &mut self,
        call: &mut Invocation<'_>,
        transfer: &mut Transfer,
        interrupt: &mut Interrupt,
    ) -> anyhow::Result<()> {
        let mut watches = FuturesUnordered::new();
        for (kind, path) in WATCHED {
            let index = self.indexes.get(path);
            watches.extend(index.map(|index| Watch::new(transfer, kind, path, *index).changed()));
        }
        let mut next_copy = Instant::now();
        loop {
            tokio::select! {
                biased;
                () = interrupt.wait() => return Ok(()),
                () = sleep_until(next_copy), if !self.changed.is_empty() => {}
                Some((watch, result)) = watches.next() => {
                    match result {
                        Ok(()) => {
                            self.indexes.insert(watch.path, watch.index);
                            self.changed.insert(watch.kind);
                        }
                        Err(error) => self.messages.problem(call, &error)?,
                    }
                    watches.push(watch.changed());
                    continue;
                }
            }
            let started = Instant::now();
            while let Some(kind) = self.changed.first().copied() {
                let (copied, is_interrupted) =
                    finish(transfer.copy(kind, now_ms()), interrupt).await?;
                let has_failed = copied.is_err();
                match copied {
                    Ok(report) => {
                        self.messages.copied(call, kind, &report)?;
                        self.reports.insert(kind, report);
                        self.changed.remove(&kind);
                    }
                    Err(error) => self.messages.problem(call, &error)?,
                }
                if is_interrupted {
                    return Ok(());
                }
                if has_failed {
                    break;
                }
            }
            next_copy = Instant::now() + started.elapsed().max(PAUSE_MIN);
        }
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
#[derive(Default)]
struct Messages {
    /// Records that differ; each is printed once.
    records: BTreeSet<String>,
    /// Why a cluster cannot be reached at the moment.
    problem: Option<String>,
}

impl Messages {
    fn problem(&mut self, call: &mut Invocation<'_>, error: &anyhow::Error) -> anyhow::Result<()> {
        // The same problem has a different message in each request.
        if self.problem.is_none() {
            let text = format!("{error:#}");
            writeln!(call.io.err, "{}; retrying", escape(&text))?;
            self.problem = Some(text);
        }
        Ok(())
    }

    fn copied(
        &mut self,
        call: &mut Invocation<'_>,
        kind: RecordKind,
        report: &KindReport,
    ) -> anyhow::Result<()> {
        if self.problem.take().is_some() {
            call.print("Copying changes again.")?;
        }
        let (written, deleted) = (report.written.len(), report.deleted.len());
        if written + deleted > 0 {
            call.print(format!("{}: {written} written, {deleted} deleted", kind.names().1))?;
        }
        for line in report::problems(kind, report) {
            if self.records.insert(line.clone()) {
                call.print(escape(&line).as_bytes())?;
            }
        }
        Ok(call.io.out.flush()?)
    }
}

impl Watch {
    fn new(transfer: &Transfer, kind: RecordKind, path: &'static str, index: u64) -> Self {
        Self { kind, path, connection: transfer.consul.connections[0].another(), index }
    }

    /// Waits until the index of the list has changed, or until the list cannot be read.
    fn changed(mut self) -> WatchFuture {
        Box::pin(async move {
            loop {
                let (known, started) = (self.index, Instant::now());
                match self.poll().await {
                    Ok(()) if self.index != known => return (self, Ok(())),
                    Ok(()) => {
                        // Some lists have no blocking queries.
                        sleep_until(started + POLL_INTERVAL).await;
                    }
                    Err(error) => {
                        sleep(PAUSE_MIN).await;
                        return (self, Err(error));
                    }
                }
            }
        })
    }

    async fn poll(&mut self) -> anyhow::Result<()> {
        let index = self.index.to_string();
        let mut query = vec![("index", index.as_str()), ("wait", "60s")];
        if self.kind == RecordKind::Key {
            query.extend([("keys", ""), ("separator", "/")]);
        }
        let request =
            ApiRequest { method: Method::GET, path: self.path, query: &query, body: Bytes::new() };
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
