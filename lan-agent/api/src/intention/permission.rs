//! The `Permissions` of an intention: which HTTP requests of its source are allowed.
//!
//! The first one that matches decides. Without a match, the default policy does.

use serde::Deserialize;
use serde_json::Value;

use super::{IntentionAction, condition::normalize_path};
use crate::{
    http_route::{HttpMatch, RoutedRequest},
    json_record::FieldError,
};

#[derive(Debug, Clone, PartialEq)]
pub struct HttpPermission {
    pub action: IntentionAction,
    pub http: HttpMatch,
}

/// A request to check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpRequest {
    method: String,
    path: String,
    /// Empty, or with its `?`.
    query: String,
    headers: Vec<(String, String)>,
}

impl HttpRequest {
    /// Like Envoy, removes `Connection` and the headers that it names.
    pub fn new(method: &str, target: &str, mut headers: Vec<(String, String)>) -> Self {
        let connection = headers.iter().filter(|it| it.0.eq_ignore_ascii_case("connection"));
        let named = connection.flat_map(|it| it.1.split(',')).chain(["connection"]);
        let removed: Vec<String> = named.map(|name| name.trim().to_owned()).collect();
        headers.retain(|it| !removed.iter().any(|name| name.eq_ignore_ascii_case(&it.0)));
        let query = target.find('?').map_or("", |at| &target[at..]).to_owned();
        Self { method: method.to_owned(), path: normalize_path(target), query, headers }
    }
}

impl RoutedRequest for HttpRequest {
    fn method(&self) -> &str {
        &self.method
    }

    fn path(&self) -> &str {
        &self.path
    }

    fn header(&self, name: &str) -> Option<String> {
        let name = match &*name.to_ascii_lowercase() {
            ":authority" => "host",
            ":method" => return Some(self.method.clone()),
            ":path" => return Some(format!("{}{}", self.path, self.query)),
            _ => name,
        };
        let named = self.headers.iter().filter(|it| it.0.eq_ignore_ascii_case(name));
        let values: Vec<&str> = named.map(|it| it.1.trim()).collect();
        (!values.is_empty()).then(|| values.join(","))
    }

    /// Permissions have no conditions for the query.
    fn query_param(&self, _: &str) -> Option<&str> {
        None
    }
}

impl HttpPermission {
    /// Reads and validates the permissions of a normalized source.
    pub fn parse_all(permissions: &[Value]) -> Result<Vec<Self>, FieldError> {
        let parse = |(at, permission)| {
            Self::parse(permission).map_err(|error| error.in_item(at).in_field("Permissions"))
        };
        permissions.iter().enumerate().map(parse).collect()
    }

    fn parse(permission: &Value) -> Result<Self, FieldError> {
        let action = IntentionAction::deserialize(&permission["Action"])
            .map_err(|_| FieldError::new("must be \"allow\" or \"deny\"").in_field("Action"))?;
        let http =
            Option::<HttpMatch>::deserialize(&permission["HTTP"]).map_err(FieldError::new)?;
        let http =
            http.filter(|it| it.path_test().is_some() || it.methods.len() + it.header.len() > 0);
        let http = http.ok_or_else(|| FieldError::new("set a path, methods or headers"));
        let http = http.and_then(|http| http.check().map(|()| http));
        Ok(Self { action, http: http.map_err(|error| error.in_field("HTTP"))? })
    }
}
