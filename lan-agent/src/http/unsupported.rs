//! Responses for paths without an endpoint: a redirect if the path only has superfluous slashes,
//! otherwise an error that names the missing feature of Consul.

use axum::http::{HeaderValue, Method, StatusCode, Uri, header};

use super::{
    error::RequestError,
    reply::{ApiReply, ApiResult},
};

/// Endpoints of the ACL system before Consul 1.4. Some paths end with a secret.
const LEGACY_ACL_ENDPOINTS: [&str; 7] = [
    "/v1/acl/clone/",
    "/v1/acl/create",
    "/v1/acl/destroy/",
    "/v1/acl/info/",
    "/v1/acl/list",
    "/v1/acl/rules/translate",
    "/v1/acl/update",
];

/// Path prefixes and the features that they belong to.
const FEATURES: [(&str, &str); 6] = [
    ("/v1/exported-services", "cluster peering"),
    ("/v1/internal/", "this internal endpoint of Consul"),
    ("/v1/namespace", "namespaces"),
    ("/v1/operator/area", "network areas"),
    ("/v1/partition", "admin partitions"),
    ("/v1/peering", "cluster peering"),
];

pub(super) fn answer(method: &Method, uri: &Uri) -> ApiResult {
    // Clients whose configured address ends with a slash send `//v1/...`.
    redirect_to_clean_path(method, uri).ok_or_else(|| endpoint_error(method, uri.path()))
}

/// Redirects to the same path without empty and dot segments; `None` if it has none.
pub(super) fn redirect_to_clean_path(method: &Method, uri: &Uri) -> Option<ApiReply> {
    let path = clean_path(uri.path())?;
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let location = HeaderValue::try_from(format!("{path}{query}")).ok()?;
    let status = match *method {
        Method::GET => StatusCode::MOVED_PERMANENTLY,
        // With status 301, clients would send a GET request.
        _ => StatusCode::PERMANENT_REDIRECT,
    };
    Some(ApiReply::empty().with_status(status).with_header(header::LOCATION, location))
}

/// Returns a path without empty and dot segments; `None` if it has none.
fn clean_path(path: &str) -> Option<String> {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            name => segments.push(name),
        }
    }
    let end = if path.ends_with('/') && !segments.is_empty() { "/" } else { "" };
    let clean = format!("/{}{end}", segments.join("/"));
    (clean != path).then_some(clean)
}

/// Returns the path of a legacy ACL endpoint without its secret.
pub(super) fn legacy_acl_endpoint(path: &str) -> Option<&'static str> {
    LEGACY_ACL_ENDPOINTS.into_iter().find(|endpoint| path.starts_with(endpoint))
}

fn endpoint_error(method: &Method, path: &str) -> RequestError {
    if let Some(path) = legacy_acl_endpoint(path) {
        let text = format!(
            "{method} {path}: Consul 1.11 removed the legacy ACL system: use /v1/acl/token and \
             /v1/acl/policy"
        );
        return RequestError::new(StatusCode::GONE, text);
    }
    if path == "/ui" || path.starts_with("/ui/") {
        let text =
            "The web UI is disabled: start the agent with -ui, or set ui_config { enabled = true }";
        return RequestError::new(StatusCode::NOT_FOUND, text);
    }
    let feature = FEATURES.iter().find(|(prefix, _)| path.starts_with(prefix));
    let text = match feature {
        Some((_, feature)) => format!("{method} {path}: Causeway does not support {feature}"),
        None => format!("{method} {path}: no such endpoint"),
    };
    RequestError::new(StatusCode::NOT_FOUND, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn superfluous_slashes_are_redirected() {
        for (path, clean) in [
            ("//v1/kv/a", Some("/v1/kv/a")),
            ("/v1//catalog/./nodes", Some("/v1/catalog/nodes")),
            ("/v1/x/../kv//", Some("/v1/kv/")),
            ("//", Some("/")),
            ("/../..", Some("/")),
            ("/", None),
            ("/v1/kv/", None),
            ("/v1/nothing", None),
        ] {
            assert_eq!(clean_path(path).as_deref(), clean, "{path}");
        }
    }

    #[test]
    fn missing_endpoint_is_explained() {
        for (path, status, text) in [
            ("/v1/peering", 404, "GET /v1/peering: Causeway does not support cluster peering"),
            ("/v1/nothing", 404, "GET /v1/nothing: no such endpoint"),
            ("/", 404, "GET /: no such endpoint"),
            ("/ui/dc1/services", 404, "The web UI is disabled"),
            ("/v1/acl/info/s3cret", 410, "GET /v1/acl/info/: Consul 1.11 removed"),
        ] {
            let error = endpoint_error(&Method::GET, path);
            assert_eq!(error.status.as_u16(), status, "{path}");
            assert!(error.text.starts_with(text), "{}", error.text);
        }
    }
}
