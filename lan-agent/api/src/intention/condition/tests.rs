//! Requests that try to get around a permission.

use serde_json::{Value, json};

use super::*;
use crate::intention::permission::HttpRequest;

/// Returns whether a request matches the conditions if they deny, and if they allow.
fn matches(http: &Value, path: &str, values: &[&str]) -> [bool; 2] {
    let http: HttpMatch = serde_json::from_value(http.clone()).unwrap();
    let headers = values.iter().map(|value| ("X-Role".to_owned(), (*value).to_owned()));
    let request = HttpRequest::new("GET", path, headers.collect());
    [IntentionAction::Deny, IntentionAction::Allow]
        .map(|it| Condition::new(it, &http).matches(&request))
}

const BOTH: [bool; 2] = [true, true];
const NEITHER: [bool; 2] = [false, false];
const AMBIGUOUS: [bool; 2] = [true, false];

#[test]
fn all_spellings_of_a_path_match_and_ambiguous_ones_only_a_deny() {
    let prefix = |it| json!({ "PathPrefix": it });
    let regex = |it| json!({ "PathRegex": it });
    for (http, path, expected) in [
        (prefix("/admin"), "/x/../%61dmin?a", BOTH),
        (prefix("/admin"), "/x\\..\\admin", BOTH),
        (prefix("/admin"), "/ADMIN", NEITHER),
        (json!({ "PathExact": "/a:b", "CaseInsensitive": true }), "/A%3aB", BOTH),
        (prefix("/%7Eroot"), "/%7Eroot", BOTH),
        (prefix("/caf%C3%A9"), "/caf%c3%a9/a", BOTH),
        (prefix("/jobs%3Apurge"), "/jobs:purge", BOTH),
        (prefix("/public/"), "/public/a%20b%40c", BOTH),
        (prefix("/public/"), "/public/..%2Fadmin", AMBIGUOUS),
        (prefix("/admin"), "/x/..;/admin", AMBIGUOUS),
        (prefix("/admin"), "//admin", AMBIGUOUS),
        (regex("/users/[^/]+"), "/users/a%40b%C3%A4", BOTH),
        (regex("/admin.*"), "/a%20b", NEITHER),
        (regex("/jobs:.*"), "/jobs%3Apurge", AMBIGUOUS),
        (regex("/jobs/[^:]*"), "/jobs/a%3Apurge", AMBIGUOUS),
        (regex("/café"), "/caf%C3%A9", AMBIGUOUS),
        (json!({ "Methods": ["get"] }), "//", BOTH),
    ] {
        assert_eq!(matches(&http, path, &[]), expected, "{http} {path}");
    }
}

#[test]
fn missing_and_repeated_headers_get_around_no_rule() {
    let is = json!({ "Header": [{ "Name": "x-role", "Exact": "guest" }] });
    let is_not = json!({ "Header": [{ "Name": "x-role", "Exact": "guest", "Invert": true }] });
    let like = json!({ "Header": [{ "Name": "x-role", "Regex": "^g.*t$", "IgnoreCase": true }] });
    for (http, values, expected) in [
        (&is, &["guest"][..], BOTH),
        (&is, &[], NEITHER),
        (&is, &["a", "guest"], AMBIGUOUS),
        (&is_not, &["admin"], BOTH),
        (&is_not, &[], AMBIGUOUS),
        (&is_not, &["guest", "guest"], AMBIGUOUS),
        (&like, &["GUEST"], BOTH),
        (&like, &["a, Guest", "b"], AMBIGUOUS),
    ] {
        assert_eq!(matches(http, "/", values), expected, "{http} {values:?}");
    }
}
