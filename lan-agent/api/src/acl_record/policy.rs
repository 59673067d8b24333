//! Policies.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine, engine::general_purpose::STANDARD};
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use topology::Datacenter;

use super::{TemplatedPolicy, grants::is_valid_in, rules, template};
use crate::{
    acl::{Rule, RuleSet},
    catalog::Text,
};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Policy {
    #[serde(rename = "ID")]
    pub id: Text,
    pub name: Text,
    pub description: Text,
    /// In HCL or JSON, as written.
    pub rules: Text,
    /// Where it is valid; empty for all datacenters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub datacenters: Vec<Text>,
    /// The parsed rules.
    #[serde(skip)]
    pub rule_set: Arc<RuleSet>,
}

impl Policy {
    /// Parses the rules of a stored policy. Rules that this version can't read deny everything.
    pub(super) fn compiled(self) -> Self {
        let parsed = rules::parse(&self.rules).map(|parsed| parsed.rules);
        let rule_set = parsed.unwrap_or_else(|error| {
            tracing::warn!(policy = %self.name, %error, "rules not readable by this version, the policy denies everything");
            RuleSet::for_everything(Rule::Deny)
        });
        Self { rule_set: Arc::new(rule_set), ..self }
    }

    /// Creates the policy that an identity or a templated policy stands for. It is never stored.
    pub fn synthetic(source: &TemplatedPolicy) -> Self {
        let rules = template::render(&source.template_name, source.name()).unwrap_or_default();
        let id = sha256_hex(rules.as_bytes());
        let description =
            format!("synthetic policy generated from templated policy: {}", source.template_name);
        let policy = Self {
            name: format!("synthetic-policy-{id}").into(),
            id: id.into(),
            description: description.into(),
            rules: rules.into(),
            datacenters: source.datacenters.clone(),
            rule_set: Arc::default(),
        };
        policy.compiled()
    }

    pub fn is_valid_in(&self, dc: &Datacenter) -> bool {
        is_valid_in(&self.datacenters, dc)
    }
}

/// Returns the hash that answers contain, so that clients notice changes. `content` must not contain
/// secrets.
pub fn content_hash(content: &[u8]) -> String {
    STANDARD.encode(sha256(content))
}

/// Returns the SHA-256 hash in the form that `sha256sum` prints.
pub fn sha256_hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(&sha256(bytes))
}

fn sha256(bytes: &[u8]) -> Vec<u8> {
    digest(&SHA256, bytes).as_ref().to_vec()
}
