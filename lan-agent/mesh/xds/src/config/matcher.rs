//! Conditions for HTTP requests, as routes and intentions have them.

use api::http_route::{HttpMatch, TextTest, ValueMatch};

use crate::messages::{
    HeaderMatcher, QueryParameterMatcher, RegexMatcher, RouteMatch, StringMatcher,
};

pub(super) fn route_match(http: &HttpMatch) -> RouteMatch {
    let path = http.path_test().unwrap_or(TextTest::Prefix("/"));
    let StringMatcher { exact, prefix, safe_regex, .. } = string(path, false);
    let parameter = |it: &ValueMatch| QueryParameterMatcher {
        name: it.name.to_string(),
        string_match: it.test().map(|test| string(test, it.ignore_case)),
        present_match: it.present.then_some(true),
    };
    RouteMatch {
        path: exact,
        prefix,
        safe_regex,
        case_sensitive: http.case_insensitive.then_some(false),
        headers: headers(http),
        query_parameters: http.query_param.iter().map(parameter).collect(),
    }
}

/// Returns the conditions for headers and for the method.
pub(super) fn headers(http: &HttpMatch) -> Vec<HeaderMatcher> {
    let header = |it: &ValueMatch| HeaderMatcher {
        name: match &*it.name.to_ascii_lowercase() {
            "host" => ":authority".to_owned(),
            name => name.to_owned(),
        },
        string_match: it.test().map(|test| string(test, it.ignore_case)),
        present_match: it.present.then_some(true),
        invert_match: it.invert,
        treat_missing_header_as_empty: false,
    };
    // Methods have no backslash, so they cannot end the quotation.
    let methods: Vec<_> =
        http.methods.iter().map(|it| format!("\\Q{}\\E", it.to_uppercase())).collect();
    let method = (!methods.is_empty()).then(|| HeaderMatcher {
        name: ":method".to_owned(),
        string_match: Some(regex(&methods.join("|"))),
        ..HeaderMatcher::default()
    });
    http.header.iter().map(header).chain(method).collect()
}

pub(super) fn string(test: TextTest<'_>, ignore_case: bool) -> StringMatcher {
    let matcher = StringMatcher { ignore_case, ..StringMatcher::default() };
    match test {
        TextTest::Exact(text) => StringMatcher { exact: Some(text.to_owned()), ..matcher },
        TextTest::Prefix(text) => StringMatcher { prefix: Some(text.to_owned()), ..matcher },
        TextTest::Suffix(text) => StringMatcher { suffix: Some(text.to_owned()), ..matcher },
        TextTest::Contains(text) => StringMatcher { contains: Some(text.to_owned()), ..matcher },
        TextTest::Regex(pattern) if ignore_case => regex(pattern.ignoring_case().as_str()),
        TextTest::Regex(pattern) => regex(pattern.as_str()),
    }
}

pub(super) fn regex(pattern: &str) -> StringMatcher {
    StringMatcher {
        safe_regex: Some(RegexMatcher { regex: pattern.to_owned() }),
        ..StringMatcher::default()
    }
}
