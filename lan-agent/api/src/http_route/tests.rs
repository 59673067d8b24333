//! Which requests routes match, and which routes are invalid.

use serde_json::{Value, json};

use super::*;

/// A method, a path with a query, and headers.
struct Request(&'static str, &'static str, &'static [(&'static str, &'static str)]);

impl RoutedRequest for Request {
    fn method(&self) -> &str {
        self.0
    }

    fn path(&self) -> &str {
        self.1.split('?').next().unwrap()
    }

    fn header(&self, name: &str) -> Option<String> {
        self.2.iter().find(|it| it.0.eq_ignore_ascii_case(name)).map(|it| it.1.to_owned())
    }

    fn query_param(&self, name: &str) -> Option<&str> {
        self.1.split_once('?')?.1.strip_prefix(name)?.strip_prefix('=')
    }
}

fn route(http: Value, destination: Value) -> ServiceRoute {
    serde_json::from_value(json!({ "Match": { "HTTP": http }, "Destination": destination }))
        .unwrap()
}

#[test]
fn a_request_must_meet_all_conditions() {
    let request = Request("GET", "/Api/v2?debug=1", &[("x-user", "Ann")]);
    let header = |condition: Value| json!({ "Header": [condition] });
    for (http, expected) in [
        (json!({}), true),
        (json!({ "PathExact": "/Api/v2", "Methods": ["put", "get"] }), true),
        (json!({ "PathExact": "/Api/v2", "Methods": ["PUT"] }), false),
        (json!({ "PathPrefix": "/api" }), false),
        (json!({ "PathPrefix": "/api", "CaseInsensitive": true }), true),
        (json!({ "PathRegex": "/Api/v[0-9]" }), true),
        (json!({ "PathRegex": "/Api|v2" }), false),
        (json!({ "QueryParam": [{ "Name": "debug", "Exact": "1" }] }), true),
        (json!({ "QueryParam": [{ "Name": "other", "Present": true }] }), false),
        (header(json!({ "Name": "X-User", "Suffix": "nn" })), true),
        (header(json!({ "Name": "x-user", "Exact": "Bob", "Invert": true })), true),
        (header(json!({ "Name": "missing", "Exact": "Bob", "Invert": true })), false),
        (header(json!({ "Name": "missing", "Present": true, "Invert": true })), true),
    ] {
        let route = route(http.clone(), json!({}));
        route.check().unwrap();
        assert_eq!(route.matcher.http.matches(&request), expected, "{http}");
    }
}

#[test]
fn a_rewrite_replaces_the_part_that_has_matched() {
    let rewritten = |http| route(http, json!({ "PrefixRewrite": "/" })).rewrite("/api/a").unwrap();
    assert_eq!(rewritten(json!({ "PathPrefix": "/api/" })), "/a");
    assert_eq!(rewritten(json!({ "PathExact": "/api/a" })), "/");
    assert_eq!(route(json!({ "PathPrefix": "/api" }), json!({})).rewrite("/api/a"), None);
}

#[test]
fn errors_name_the_field() {
    let set = |name: &str, value| json!({ "RequestHeaders": { "Set": { name: value } } });
    for (http, destination, start) in [
        (json!({ "PathExact": "/a", "PathPrefix": "/b" }), json!({}), "Match.HTTP: set only one"),
        (json!({ "PathPrefix": "a" }), json!({}), "Match.HTTP.PathPrefix: must begin with /"),
        (json!({ "PathExact": "/a?b" }), json!({}), "Match.HTTP.PathExact: must be percent"),
        (json!({ "Header": [{ "Name": "a" }] }), json!({}), "Match.HTTP.Header[0]: set exactly"),
        (json!({ "Methods": ["GET|.*("] }), json!({}), "Match.HTTP.Methods[0]: \"GET|.*(\" is not"),
        (json!({}), json!({ "PrefixRewrite": "/" }), "Destination.PrefixRewrite: requires"),
        (json!({}), json!({ "RetryOn": ["always"] }), "Destination.RetryOn[0]: use one of 5xx"),
        (json!({}), set("Host", "a"), "Destination.RequestHeaders.Set[\"Host\"]: the header Host"),
        (json!({}), set("a", "b\r\nc: d"), "Destination.RequestHeaders.Set[\"a\"]: must have"),
    ] {
        let error = route(http, destination).check().unwrap_err().to_string();
        assert!(error.starts_with(start), "{error}");
    }
}

#[test]
fn regular_expressions_must_be_valid_in_envoy_too() {
    let check = |pattern| route(json!({ "PathRegex": pattern }), json!({})).check();
    for valid in
        [r"(?i)/a/\d{1,3}/(?P<id>[^/]+)", r"\pL+\x{e4}[[:alpha:]]\b", "(a{10}){100}", r"[\w-.]\Q)"]
    {
        check(valid).unwrap();
    }
    let invalid = ["(", "a)|(b", "(?x)a b", "a**", "(a{11}){100}", r"\u00e4"];
    for invalid in invalid.into_iter().chain([r"\p{sc=Greek}", r"\pl", "(?<a.b>c)"]) {
        let error = check(invalid).expect_err(invalid).to_string();
        assert!(error.contains("PathRegex: invalid regular expression"), "{error}");
    }
}
