//! Intentions: which services may connect to which others.
//!
//! They are stored in configuration entries, one for each destination ([`entry`]). Of those that
//! match a connection, the one with the highest precedence decides:
//!
//! | source | destination | precedence |
//! | --- | --- | --- |
//! | `web` | `db` | 9 |
//! | `*` | `db` | 8 |
//! | `web` | `*` | 6 |
//! | `*` | `*` | 5 |
//!
//! Without a match, the default policy decides. Names are case-insensitive, as in the catalog.

pub mod condition;
pub mod entry;
pub mod permission;

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use topology::letter_case::is_same_name;

use self::{
    condition::Condition,
    permission::{HttpPermission, HttpRequest},
};
use crate::{
    acl::DefaultPolicy,
    catalog::{StrMap, Text},
};

/// Stands for all services.
pub const WILDCARD: &str = "*";

/// Response header with the policy for connections that match no intention: `allow` or `deny`.
pub const DEFAULT_POLICY_HEADER: &str = "x-causeway-default-intention-policy";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum IntentionAction {
    Allow,
    Deny,
}

/// An intention in Consul's JSON.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Intention {
    /// Empty unless it was created with `POST /v1/connect/intentions`.
    #[serde(rename = "ID", skip_serializing_if = "str::is_empty")]
    pub id: Text,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub description: Text,
    #[serde(rename = "SourceNS")]
    pub source_namespace: Text,
    pub source_name: Text,
    #[serde(rename = "DestinationNS")]
    pub destination_namespace: Text,
    pub destination_name: Text,
    pub source_type: Text,
    /// `None` if it has permissions instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<IntentionAction>,
    /// See [`permission`]. Proxies that only see connections deny them all, as in Consul.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub permissions: Vec<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub meta: Option<StrMap>,
    pub precedence: u8,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub created_at: Text,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub updated_at: Text,
    pub create_index: u64,
    pub modify_index: u64,
}

/// Whether a connection is allowed, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decision<'a> {
    pub is_allowed: bool,
    /// `None` if the default policy has decided.
    pub intention: Option<&'a Intention>,
}

impl Intention {
    /// Returns the meaning of its permissions; `None` if they cannot be read, which denies everything.
    pub fn conditions(&self) -> Option<Vec<Condition>> {
        let permissions =
            HttpPermission::parse_all(&self.permissions).ok().filter(|it| !it.is_empty())?;
        Some(permissions.iter().map(|it| Condition::new(it.action, &it.http)).collect())
    }

    pub fn matches(&self, source: &str, destination: &str) -> bool {
        covers(&self.source_name, source) && covers(&self.destination_name, destination)
    }
}

/// Decides about a connection. `intentions` may be in any order, and contain unrelated ones.
pub fn decide<'a>(
    intentions: &'a [Intention],
    source: &str,
    destination: &str,
    default: DefaultPolicy,
) -> Decision<'a> {
    let matching = intentions.iter().filter(|it| it.matches(source, destination));
    // Among several spellings of the source, the first one in the order of `sort` decides, as in Envoy.
    let intention = matching.min_by_key(|&it| {
        (Reverse(precedence(&it.source_name, &it.destination_name)), &it.source_name)
    });
    let is_allowed = match intention {
        Some(intention) => intention.action == Some(IntentionAction::Allow),
        None => default == DefaultPolicy::Allow,
    };
    Decision { is_allowed, intention }
}

/// Decides about an HTTP request, as Envoy does for a service with an HTTP protocol.
pub fn allows_request(
    decision: Decision<'_>,
    request: &HttpRequest,
    default: DefaultPolicy,
) -> bool {
    let Some(intention) = decision.intention.filter(|it| it.action.is_none()) else {
        return decision.is_allowed;
    };
    intention.conditions().is_some_and(|conditions| {
        let first = conditions.iter().find(|condition| condition.matches(request));
        first.map_or(default == DefaultPolicy::Allow, |it| it.action == IntentionAction::Allow)
    })
}

/// Sorts by precedence, the highest first, and then by source and destination.
pub fn sort(intentions: &mut [Intention]) {
    intentions.sort_by(|a, b| {
        let names =
            (&a.source_name, &a.destination_name).cmp(&(&b.source_name, &b.destination_name));
        b.precedence.cmp(&a.precedence).then(names)
    });
}

/// Tells whether the source or the destination of an intention includes a service.
pub fn covers(name: &str, service: &str) -> bool {
    name == WILDCARD || is_same_name(name, service)
}

fn precedence(source: &str, destination: &str) -> u8 {
    let of_destination = if destination == WILDCARD { 6 } else { 9 };
    of_destination - u8::from(source == WILDCARD)
}

#[cfg(test)]
mod tests;
