//! What an auth method has verified about a client.

use std::collections::BTreeMap;

use api::{
    catalog::{StrMap, Text},
    filter::{Filter, FilterError, FilterRecord, FilterSchema, IdentityView},
};

/// Attributes for binding rules, by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedIdentity {
    pub(super) kind: IdentityKind,
    pub(super) values: StrMap,
    pub(super) lists: BTreeMap<Text, Vec<Text>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IdentityKind {
    /// Has the attributes `value.NAME` and `list.NAME`.
    Claims,
    /// Has the attributes `serviceaccount.NAME`.
    ServiceAccount,
}

impl VerifiedIdentity {
    /// Returns a value by its full name, such as `value.team`.
    pub fn value(&self, name: &str) -> Option<&str> {
        let name = name.strip_prefix(self.kind.prefix())?;
        self.values.get(name).map(|value| &**value)
    }

    /// Returns the full names of all values.
    pub(super) fn value_names(&self) -> impl Iterator<Item = String> {
        self.values.keys().map(|name| format!("{}{name}", self.kind.prefix()))
    }

    /// Evaluates a selector, such as `value.team == "web"`. An empty one matches every identity.
    pub fn matches(&self, selector: &str) -> Result<bool, FilterError> {
        let schema = match self.kind {
            IdentityKind::Claims => FilterSchema::JwtIdentity,
            IdentityKind::ServiceAccount => FilterSchema::ServiceAccount,
        };
        let filter = Filter::compile(selector, schema)?;
        let is_match = filter.matches(self);
        filter.check_work().map(|()| is_match)
    }
}

impl IdentityKind {
    fn prefix(self) -> &'static str {
        match self {
            IdentityKind::Claims => "value.",
            IdentityKind::ServiceAccount => "serviceaccount.",
        }
    }
}

impl FilterRecord for VerifiedIdentity {
    fn identity(&self) -> Option<IdentityView<'_>> {
        Some(IdentityView { values: &self.values, lists: &self.lists })
    }
}
