//! The page of the HTTP API, compared with `tests/interface/permissions.txt` and with the parameters in the source.
//!
//! `acl::permissions` proves that this list has every endpoint of the router, with the permissions that agents require.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use super::{cells, check_page, code, read, root, row, sources};

pub(super) const PAGE: &str = "docs/reference/http-api.md";

/// What precedes the name where a handler reads a parameter.
const PARAMETER_READS: [&str; 6] =
    ["query.get(", "query.has(", "query.is_true(", "query.number(", "query, ", "(&cx, "];

#[test]
fn page_has_every_endpoint_with_its_permissions() {
    let page = read(PAGE);
    let listed: Vec<&str> = page.lines().filter_map(endpoint).collect();
    let mut permissions: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    let mut missing = Vec::new();
    let requests = read("tests/interface/permissions.txt");
    for (required, request) in requests.lines().filter_map(|line| line.split_once(' ')) {
        if let Some(endpoint) = find(&listed, request) {
            permissions.entry(endpoint).or_default().insert(without_names(required));
        } else if is_request(request) {
            missing.push(request);
        }
    }
    assert!(missing.is_empty(), "add rows for these requests to {PAGE}: {missing:#?}");

    let lines = page.lines().map(|line| {
        let Some(endpoint) = endpoint(line) else { return format!("{line}\n") };
        let required = permissions.remove(endpoint);
        let required = required.unwrap_or_else(|| panic!("{PAGE}: {endpoint} does not exist"));
        let cells = cells(line);
        assert!(!cells[3].is_empty(), "{PAGE}: write the meaning of {endpoint}");
        row(&[cells[0], cells[1], &Vec::from_iter(required).join(" / "), cells[3]])
    });
    check_page(PAGE, &lines.collect::<String>());
}

#[test]
fn page_has_every_parameter() {
    let mut names = BTreeSet::new();
    for path in sources(&root().join("lan-agent/src/http")) {
        let source = fs::read_to_string(path).unwrap();
        let product = source.split("#[cfg(test)]").next().unwrap();
        let rests = PARAMETER_READS.iter().flat_map(|call| product.split(call).skip(1));
        let texts = rests.filter_map(|rest| rest.strip_prefix('"')?.split('"').next());
        names.extend(texts.filter(|text| !text.contains(' ')).map(code));
    }
    assert!(names.len() > 50, "the source has another form: {names:?}");
    let page = read(PAGE);
    names.retain(|name| !page.contains(name));
    assert!(names.is_empty(), "add these parameters to {PAGE}: {names:?}");
}

/// Returns the endpoint that a line of the page describes, such as `GET /v1/kv/{key}`.
pub(super) fn endpoint(line: &str) -> Option<&str> {
    cells(line).first().map(|cell| cell.trim_matches('`')).filter(|text| is_request(text))
}

fn is_request(text: &str) -> bool {
    ["GET /", "PUT /", "POST /", "DELETE /"].iter().any(|start| text.starts_with(start))
}

/// Returns the most specific endpoint for a request, which may have parameters and a body.
pub(super) fn find<'a>(endpoints: &[&'a str], request: &str) -> Option<&'a str> {
    let target = request.split([' ', '?']).take(2).collect::<Vec<_>>().join(" ");
    let matching = endpoints.iter().copied().filter(|endpoint| {
        let mut parts = target.split('/');
        let fits =
            |wanted: &str| parts.next().is_some_and(|it| it == wanted || wanted.starts_with('{'));
        // A name at the end may contain slashes.
        endpoint.split('/').all(fits) && (endpoint.ends_with('}') || parts.next().is_none())
    });
    matching.max_by_key(|endpoint| (endpoint.matches('/').count(), !endpoint.ends_with('}')))
}

/// Turns `node:read:edge-7,service:read:billing` into the text of a cell.
fn without_names(required: &str) -> String {
    if required == "public" {
        return "none".to_owned();
    }
    let kinds = required.split(',').map(|it| it.split(':').take(2).collect::<Vec<_>>().join(":"));
    let kinds: BTreeSet<String> = kinds.map(|kind| code(&kind)).collect();
    Vec::from_iter(kinds).join(", ")
}
