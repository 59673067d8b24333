//! The rules of one policy.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Access, Resource};
use crate::catalog::Text;

primitives::named_enum! {
    /// What a policy says about a name.
    ///
    /// Ordered by precedence: of two rules for the same name, the higher one applies.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Rule {
        Read = "read",
        /// Only for keys.
        List = "list",
        Write = "write",
        /// Also stands for unknown rules of later versions.
        #[serde(other)]
        Deny = "deny",
    }
}

impl Rule {
    pub fn allows(self, access: Access) -> bool {
        match self {
            Rule::Deny => false,
            Rule::Read => access == Access::Read,
            Rule::List => access != Access::Write,
            Rule::Write => true,
        }
    }
}

/// The names that a rule is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RuleName {
    /// For resources without names ([`Resource::has_names`]).
    None,
    Exact(Text),
    /// Every name with this prefix.
    Prefix(Text),
}

/// The rules of a policy. Servers also send them to client agents.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "EncodedRules", into = "EncodedRules")]
pub struct RuleSet {
    rules: BTreeMap<(Resource, RuleName), Rule>,
}

/// Rules by the name of their resource. Readers ignore resources that they do not know.
type EncodedRules = BTreeMap<Text, Vec<(RuleName, Rule)>>;

impl RuleSet {
    /// Adds a rule. If there is one for the same name, the one with precedence remains.
    pub fn add(&mut self, resource: Resource, name: RuleName, rule: Rule) {
        let name = match name {
            RuleName::None => RuleName::None,
            RuleName::Exact(name) => RuleName::Exact(resource.fold_name(&name).into()),
            RuleName::Prefix(name) => RuleName::Prefix(resource.fold_name(&name).into()),
        };
        let known = self.rules.entry((resource, name)).or_insert(rule);
        *known = rule.max(*known);
    }

    /// Permits everything, like Consul's policy `global-management`.
    pub fn management() -> Self {
        Self::for_everything(Rule::Write)
    }

    /// Creates the same rule for all resources and names.
    pub fn for_everything(rule: Rule) -> Self {
        let mut rules = Self::default();
        for resource in Resource::ALL {
            let name =
                if resource.has_names() { RuleName::Prefix("".into()) } else { RuleName::None };
            rules.add(resource, name, rule);
        }
        rules
    }

    pub fn iter(&self) -> impl Iterator<Item = (Resource, &RuleName, Rule)> {
        self.rules.iter().map(|((resource, name), rule)| (*resource, name, *rule))
    }

    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    pub(super) fn contains(&self, resource: Resource, name: &RuleName) -> bool {
        self.rules.contains_key(&(resource, name.clone()))
    }

    /// Adds the rules of another policy.
    pub fn merge(&mut self, other: &Self) {
        for (resource, name, rule) in other.iter() {
            self.add(resource, name.clone(), rule);
        }
    }
}

impl From<EncodedRules> for RuleSet {
    fn from(encoded: EncodedRules) -> Self {
        let mut rules = Self::default();
        for (resource, named) in encoded {
            let Some(resource) = Resource::from_name(&resource) else { continue };
            named.into_iter().for_each(|(name, rule)| rules.add(resource, name, rule));
        }
        rules
    }
}

impl From<RuleSet> for EncodedRules {
    fn from(set: RuleSet) -> Self {
        let mut encoded = Self::new();
        for ((resource, name), rule) in set.rules {
            encoded.entry(resource.as_str().into()).or_default().push((name, rule));
        }
        encoded
    }
}
