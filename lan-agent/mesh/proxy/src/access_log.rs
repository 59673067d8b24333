//! Writes a line for each connection or HTTP request when it ends (`AccessLogs`).
//!
//! A thread writes, so that a slow disk delays no traffic. It reports the lines that it has lost.

use std::{
    collections::BTreeMap,
    fmt::Display,
    fs::OpenOptions,
    io::{self, Write},
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

use api::{
    acl_record::Timestamp,
    config_entry::access_logs::{AccessLogSink, AccessLogs},
};
use certs::store::WallClock;
use discovery::{registration::AccessLogSettings, watch::Watched};
use hyper::HeaderMap;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;
use tracing::{error, warn};

/// Lines that wait for the thread.
const QUEUE_LEN: usize = 4096;

/// Pause after a failed write, which limits the warnings.
const ERROR_PAUSE: Duration = Duration::from_secs(10);

/// Connections that never get this variable, such as health checks, are not logged.
pub(crate) const SERVICE: &str = "UPSTREAM_CLUSTER";
pub(crate) const INSTANCE: &str = "UPSTREAM_HOST";
pub(crate) const FAILURE: &str = "RESPONSE_CODE_DETAILS";
pub(crate) const RECEIVED: &str = "BYTES_RECEIVED";
pub(crate) const SENT: &str = "BYTES_SENT";

#[derive(Default)]
pub(crate) struct AccessLog(Mutex<Option<Watched<Option<Arc<LineQueue>>>>>);

/// Collects the variables of a line, and writes it when its last clone is dropped. The default does nothing.
#[derive(Clone, Default)]
pub(crate) struct AccessRecord(Option<Arc<PendingLine>>);

struct LineQueue {
    format: Value,
    lines: SyncSender<String>,
    lost: Arc<AtomicU64>,
}

struct PendingLine {
    queue: Arc<LineQueue>,
    start: Instant,
    variables: Mutex<Variables>,
}

/// By their names in upper case.
type Variables = BTreeMap<String, Value>;

impl AccessLog {
    /// Follows these settings from now on, instead of any earlier ones.
    pub(crate) fn follow(&self, settings: Watched<AccessLogSettings>) {
        let valid = settings.map(|parsed| {
            parsed
                .clone()
                .inspect_err(|error| error!(%error, "not writing an access log"))
                .unwrap_or_default()
        });
        *self.0.lock() =
            Some(valid.switch(|logs| Watched::fixed(logs.clone().map(LineQueue::start))));
    }

    pub(crate) fn begin(&self, client: IpAddr) -> AccessRecord {
        let current = self.0.lock().as_ref().and_then(Watched::current);
        AccessRecord(current.and_then(Arc::unwrap_or_clone).map(|queue| {
            let known = [
                ("START_TIME", json!(Timestamp::of(WallClock::System.now()))),
                ("DOWNSTREAM_REMOTE_ADDRESS", json!(client)),
                ("DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT", json!(client)),
                (RECEIVED, json!(0)),
                (SENT, json!(0)),
            ];
            let variables = Mutex::new(known.map(|(name, value)| (name.to_owned(), value)).into());
            Arc::new(PendingLine { queue, start: Instant::now(), variables })
        }))
    }
}

impl AccessRecord {
    pub(crate) fn set(&self, name: &str, value: impl Display) {
        if let Some(line) = &self.0 {
            line.variables.lock().insert(name.to_ascii_uppercase(), value.to_string().into());
        }
    }

    /// Adds to a number, which begins at 0.
    pub(crate) fn add(&self, name: &str, amount: usize) {
        if let Some(line) = &self.0 {
            let mut variables = line.variables.lock();
            let sum = variables.entry(name.to_owned()).or_default();
            *sum = (sum.as_u64().unwrap_or_default() + amount as u64).into();
        }
    }

    /// `function` is `REQ` or `RESP`.
    pub(crate) fn set_headers(&self, function: &str, headers: &HeaderMap) {
        for (name, value) in self.0.iter().flat_map(|_| headers) {
            self.set(&format!("{function}({name})"), String::from_utf8_lossy(value.as_bytes()));
        }
    }
}

impl Drop for PendingLine {
    fn drop(&mut self) {
        let variables = self.variables.get_mut();
        if !variables.contains_key(SERVICE) {
            return;
        }
        let duration_ms = primitives::duration::millis(self.start.elapsed());
        variables.insert("DURATION".to_owned(), duration_ms.into());
        let line = match &self.queue.format {
            Value::String(format) => fill_text(format, variables),
            format => fill_json(format, variables).to_string(),
        };
        if self.queue.lines.try_send(line + "\n").is_err() {
            self.queue.lost.fetch_add(1, Relaxed);
        }
    }
}

impl LineQueue {
    fn start(AccessLogs { sink, format, .. }: AccessLogs) -> Arc<Self> {
        let (lines, receiver) = sync_channel(QUEUE_LEN);
        let lost = Arc::<AtomicU64>::default();
        let queue = Arc::new(Self { format, lines, lost: lost.clone() });
        thread::spawn(move || write_lines(&sink, &receiver, &lost));
        queue
    }
}

/// Opens a file for each batch, so that it can be rotated without a signal.
fn write_lines(sink: &AccessLogSink, lines: &Receiver<String>, lost: &AtomicU64) {
    while let Ok(mut batch) = lines.recv() {
        batch.extend(lines.try_iter().take(QUEUE_LEN));
        let written = match sink {
            AccessLogSink::Stdout => io::stdout().write_all(batch.as_bytes()),
            AccessLogSink::Stderr => io::stderr().write_all(batch.as_bytes()),
            AccessLogSink::File(path) => {
                let file = OpenOptions::new().append(true).create(true).open(path);
                file.and_then(|mut file| file.write_all(batch.as_bytes()))
            }
        };
        match (written, lost.swap(0, Relaxed)) {
            (Ok(()), 0) => {}
            (Ok(()), lines) => warn!(lines, "access log is incomplete: its output is too slow"),
            (Err(error), _) => {
                warn!(?sink, %error, "cannot write the access log");
                thread::sleep(ERROR_PAUSE);
            }
        }
    }
}

/// As in Envoy, a variable that stands alone keeps its type.
fn fill_json(format: &Value, variables: &Variables) -> Value {
    match format {
        Value::Object(fields) => {
            fields.iter().map(|(key, it)| (key.as_str(), fill_json(it, variables))).collect()
        }
        Value::Array(items) => items.iter().map(|it| fill_json(it, variables)).collect(),
        Value::String(text) => match text.split('%').collect::<Vec<_>>()[..] {
            ["", name, ""] => variable(name, variables).cloned().into(),
            _ => fill_text(text, variables).into(),
        },
        other => other.clone(),
    }
}

fn fill_text(format: &str, variables: &Variables) -> String {
    let fill = |(at, part): (usize, &str)| match variable(part, variables) {
        _ if at.is_multiple_of(2) => part.to_owned(),
        _ if part.is_empty() => "%".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(number) => number.to_string(),
        None => "-".to_owned(),
    };
    format.split('%').enumerate().map(fill).collect()
}

/// `REQ(A?B)` is the header A, or else B.
fn variable<'a>(name: &str, variables: &'a Variables) -> Option<&'a Value> {
    let name = name.to_ascii_uppercase();
    let Some((function, rest)) = name.split_once('(') else { return variables.get(&name) };
    rest.split_once(')')?
        .0
        .split('?')
        .find_map(|header| variables.get(&format!("{function}({header})")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_have_the_syntax_of_envoy() {
        let known = Variables::from([("REQ(:PATH)".into(), json!("/%a")), (SENT.into(), json!(7))]);
        assert_eq!(fill_text("%REQ(x-a?:path)% %BYTES_SENT%%% %OTHER%", &known), "/%a 7% -");
        let format = json!({ "a": ["%BYTES_SENT%", "%BYTES_SENT% B", "%OTHER%"] });
        assert_eq!(fill_json(&format, &known), json!({ "a": [7, "7 B", null] }));
    }
}
