//! Rejects parameters whose loss would change what a request does.
//!
//! As in Consul, unknown parameters are ignored. But with `?aquire=`, a client would believe that it
//! holds a lock, and `?dryrun` would start a real drain. So a write fails if it has an unknown
//! parameter that resembles one of its own, or one that belongs into its path or its body.

use api::json_record::spelling::{normalized, resembles};

use super::{error::RequestError, query_params::QueryParams};

/// The parameters of all writes that servers answer.
const COMMON: [&str; 2] = ["dc", "datacenter"];

/// Further parameters of writes, by the beginning of their path.
const BY_PATH: [(&str, &[&str]); 6] = [
    ("/v1/config", &["cas"]),
    ("/v1/event/", &["node", "service", "tag"]),
    ("/v1/federation/", FEDERATION),
    ("/v1/kv/", &["acquire", "cas", "flags", "recurse", "release"]),
    ("/v1/operator/autopilot/", &["cas"]),
    ("/v1/operator/keyring", &["local-only"]),
];

const FEDERATION: &[&str] = &[
    "check", "dry-run", "expires", "extend", "finding", "force", "now", "over", "override",
    "pause", "practice", "resume", "services", "undo",
];

/// Normalized names that are not parameters of these writes, but would narrow or change them.
const MISPLACED: [(&str, &[&str]); 4] = [
    ("/v1/catalog/deregister", &["checkid", "service", "serviceid"]),
    ("/v1/kv/", &["dryrun", "dry-run", "lock", "prefix", "session"]),
    ("/v1/session/create", &["behavior", "lockdelay", "ttl"]),
    ("/v1/txn", &["cas", "dryrun", "dry-run"]),
];

pub(super) fn check_spelling(path: &str, query: &QueryParams) -> Result<(), RequestError> {
    if path.starts_with("/v1/agent/") {
        return Ok(());
    }
    let known = COMMON.iter().chain(names_for(path, &BY_PATH));
    for (written, _) in query.pairs() {
        if known.clone().any(|name| *name == written) {
            continue;
        }
        let name = normalized(written);
        if names_for(path, &MISPLACED).contains(&name.as_str()) {
            let text = format!("Unknown parameter {written:?}: it has no effect on this request");
            return Err(RequestError::bad_request(text));
        }
        if let Some(meant) = known.clone().find(|known_name| resembles(&name, known_name)) {
            let text = format!("Unknown parameter {written:?}: did you mean {meant:?}?");
            return Err(RequestError::bad_request(text));
        }
    }
    Ok(())
}

fn names_for(path: &str, table: &[(&str, &'static [&'static str])]) -> &'static [&'static str] {
    table.iter().find(|(prefix, _)| path.starts_with(prefix)).map_or(&[], |(_, names)| names)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(target: &str) -> Option<String> {
        let (path, query) = target.split_once('?').unwrap();
        check_spelling(path, &QueryParams::parse(query)).err().map(|error| error.text.to_string())
    }

    #[test]
    fn misspelled_parameter_is_rejected_with_the_right_one() {
        for (target, meant) in [
            ("/v1/kv/a?aquire=s", "acquire"),
            ("/v1/kv/a?flags=1&CAS=0", "cas"),
            ("/v1/session/create?DC=dc2", "dc"),
            ("/v1/event/fire/a?tags=b", "tag"),
            ("/v1/federation/drain/dc1?dry_run", "dry-run"),
            ("/v1/federation/drain/dc1?service=web", "services"),
        ] {
            assert!(error(target).unwrap().ends_with(&format!("mean {meant:?}?")), "{target}");
        }
    }

    #[test]
    fn misplaced_parameter_is_rejected() {
        for target in ["/v1/kv/?recurse&prefix=a/", "/v1/catalog/deregister?ServiceID=web"] {
            assert!(error(target).unwrap().contains("has no effect"), "{target}");
        }
    }

    #[test]
    fn other_parameters_are_accepted() {
        for target in [
            "/v1/kv/a?cas=0&dc=dc2&token=t&pretty&ns=default&c=1&_=2",
            "/v1/federation/drain/dc1?over=1m&override=a&reason=b&services=c",
            "/v1/agent/check/pass/a?DC=dc2",
        ] {
            assert_eq!(error(target), None, "{target}");
        }
    }
}
