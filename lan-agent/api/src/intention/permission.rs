//! The `Permissions` of an intention: which HTTP requests of its source are allowed.
//!
//! The first one that matches decides. Without a match, the default policy does.

use serde::Deserialize;
use serde_json::Value;

use super::IntentionAction;
use crate::{http_route::HttpMatch, json_record::FieldError};

#[derive(Debug, Clone, PartialEq)]
pub struct HttpPermission {
    pub action: IntentionAction,
    pub http: HttpMatch,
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
        let http = http.filter(|http| *http != HttpMatch::default());
        let http = http.ok_or_else(|| FieldError::new("set a path, methods or headers"));
        let http = http.and_then(|http| http.check().map(|()| http));
        Ok(Self { action, http: http.map_err(|error| error.in_field("HTTP"))? })
    }
}
