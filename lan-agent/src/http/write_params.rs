//! Finds the parameters of writes that have no effect.
//!
//! As in Consul, unknown parameters are ignored. But with `?aquire=`, a client would believe that it holds a lock, and
//! `?dryrun` would start a real drain. So they count as [ignored fields](api::json_record::ignored): they get a warning,
//! or fail the request. This module guards the parameters of a write, and its handler what the path and the body say.

use api::json_record::{
    ignored::{DATACENTER, Place},
    spelling::{normalized, resembles},
};
use serde_json::Value;

use super::{context::RequestContext, error::RequestError};

/// The parameters that name the datacenter of a write.
const OF_DATACENTER: [&str; 2] = ["dc", "datacenter"];

/// The parameters that client libraries add to any request.
const ROUTINE: [&str; 12] = [
    "token",
    "pretty",
    "stale",
    "max_stale",
    "consistent",
    "cached",
    "index",
    "wait",
    "ns",
    "partition",
    "import",
    "_",
];

/// The parameters of the writes whose paths have a prefix.
struct WriteParams {
    prefix: &'static str,
    /// Names whose loss would remove a condition, or widen the request.
    guarded: &'static [&'static str],
    /// Parameters whose loss the client sees.
    others: &'static [&'static str],
    /// Names that are no parameters, although a client may expect them to narrow the request.
    misplaced: &'static [&'static str],
    /// Whether the writes have no further parameters. If they may, only misspellings of the listed ones are found.
    is_complete: bool,
}

const NONE: WriteParams =
    WriteParams { prefix: "", guarded: &[], others: &[], misplaced: &[], is_complete: true };

const UNLISTED: WriteParams = WriteParams { is_complete: false, ..NONE };

/// Its body can name the datacenter, so its handlers guard that.
const CATALOG: &str = "/v1/catalog/";

const BY_PATH: [WriteParams; 11] = [
    WriteParams { prefix: CATALOG, ..NONE },
    WriteParams { prefix: "/v1/config", guarded: &["cas"], ..UNLISTED },
    WriteParams { prefix: "/v1/event/", guarded: &["node", "service", "tag"], ..UNLISTED },
    WriteParams {
        prefix: "/v1/federation/",
        guarded: &[
            "check", "dry-run", "expires", "extend", "finding", "over", "pause", "practice",
            "resume", "services", "undo",
        ],
        others: &["force", "now", "override"],
        ..UNLISTED
    },
    WriteParams {
        prefix: "/v1/kv/",
        guarded: &["acquire", "cas", "release"],
        others: &["flags", "recurse"],
        misplaced: &["dry-run"],
        ..NONE
    },
    WriteParams { prefix: "/v1/operator/autopilot/", guarded: &["cas"], ..UNLISTED },
    WriteParams { prefix: "/v1/operator/keyring", guarded: &["local-only"], ..UNLISTED },
    WriteParams { prefix: "/v1/query", ..NONE },
    WriteParams { prefix: "/v1/session/create", ..NONE },
    WriteParams {
        prefix: "/v1/snapshot",
        others: &["from-datacenter", "global-records"],
        misplaced: &["dry-run"],
        ..NONE
    },
    WriteParams { prefix: "/v1/txn", misplaced: &["cas", "dry-run"], ..NONE },
];

/// Adds the parameters without effect to the ignored fields of a write, and rejects the harmful ones.
pub(super) fn check(cx: &RequestContext, path: &str) -> Result<(), RequestError> {
    if path.starts_with("/v1/agent/") {
        return Ok(());
    }
    let params = BY_PATH.iter().find(|params| path.starts_with(params.prefix)).unwrap_or(&UNLISTED);
    let known = OF_DATACENTER.iter().chain(params.guarded).chain(params.others).copied();
    for (written, text) in cx.query.pairs() {
        if known.clone().chain(ROUTINE).any(|name| name == written) {
            continue;
        }
        let name = normalized(written);
        let is_misspelled = known.clone().any(|own| resembles(&name, own));
        if params.is_complete || is_misspelled || DATACENTER.contains(&name.as_str()) {
            cx.ignored.add(Place::Query, written, &value(text), known.clone());
        }
    }
    if cx.ignored.is_empty() {
        return Ok(());
    }

    cx.ignored.guard(params.misplaced, &Value::Null)?;
    for name in params.guarded {
        cx.ignored.guard(&[name], &cx.query.get(name).map_or(Value::Null, value))?;
    }
    if params.prefix == CATALOG { Ok(()) } else { cx.guard_destination(None) }
}

/// Returns the value of a parameter. One without a value is a switch that is on.
fn value(text: &str) -> Value {
    match text {
        "" | "true" => true.into(),
        "false" => false.into(),
        text => text.into(),
    }
}
