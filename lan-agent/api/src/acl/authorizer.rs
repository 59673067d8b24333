//! What one token permits.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use super::{
    Access, AclSettings, DefaultPolicy, Name, Permission, Resource, Rule, RuleName, RuleSet,
    TokenInfo, name_rules::NameRules,
};
use crate::{
    catalog::{CatalogService, MESH_GATEWAY},
    error::RpcError,
    error_text::LACKS_PERMISSION,
};

/// Begins a denial that says nothing about the token. It has the status of all denials, so proxies look for this text.
pub const UNCHECKED_TOKEN: &str = "Permission denied: no server can check this token";

/// Ends a denial for the anonymous token. Servers replace it if the request had a local token.
pub const ANONYMOUS_HINT: &str = "It applies to requests without a token";

/// The combined rules of a token's policies and the default policy.
#[derive(Debug, Clone)]
pub struct Authorizer {
    token: TokenInfo,
    /// Why no server could check the token; `None` if one has.
    unchecked: Option<String>,
    /// In the order of [`Resource::ALL`]; `None` permits everything.
    rules: Option<Vec<ResourceRules>>,
}

#[derive(Debug, Clone)]
struct ResourceRules {
    names: NameRules,
    /// Identifies the readable names; 0 for all.
    view: u64,
}

impl Authorizer {
    /// Permits everything: access control is disabled, or the request comes from a server.
    pub fn unrestricted() -> Arc<Self> {
        Arc::new(Self { token: TokenInfo::anonymous(), unchecked: None, rules: None })
    }

    pub fn new(
        token: TokenInfo,
        policies: impl Iterator<Item = Arc<RuleSet>>,
        default: DefaultPolicy,
    ) -> Self {
        let mut all = RuleSet::default();
        policies.for_each(|policy| all.merge(&policy));
        let all = with_implied_rules(all);
        let rules = Resource::ALL.map(|resource| ResourceRules::new(resource, &all, default));
        Self { token, unchecked: None, rules: Some(rules.into()) }
    }

    /// For a token that no server can check at present, with the reason.
    pub fn unchecked(token: TokenInfo, default: DefaultPolicy, reason: String) -> Self {
        Self { unchecked: Some(reason), ..Self::new(token, std::iter::empty(), default) }
    }

    pub fn token(&self) -> &TokenInfo {
        &self.token
    }

    /// Tells whether a server has checked the token.
    pub fn is_checked(&self) -> bool {
        self.unchecked.is_none()
    }

    /// Tells whether everything is permitted, regardless of rules.
    pub fn is_unrestricted(&self) -> bool {
        self.rules.is_none()
    }

    pub fn allows(&self, permission: &Permission<'_>) -> bool {
        let &Permission { resource, access, name } = permission;
        let Some(rules) = &self.rules else { return true };
        let names = &rules[resource as usize].names;
        match name {
            Name::None => names.get("").allows(access),
            Name::Exact(name) => names.get(&resource.fold_name(name)).allows(access),
            Name::Below(prefix) => names.allows_below(&resource.fold_name(prefix), access),
            Name::Any => names.allows_any(access),
        }
    }

    /// Returns [`RpcError::Denied`] with the missing permission unless it is granted.
    pub fn require(&self, permission: &Permission<'_>) -> Result<(), RpcError> {
        if self.allows(permission) { Ok(()) } else { Err(self.denied(permission)) }
    }

    /// Requires the permission to register or replace a service. A proxy also requires permission for
    /// its destination, whose identity it gets. A mesh gateway gets the connections of all services.
    pub fn require_registration(
        &self,
        service: &CatalogService,
        settings: &AclSettings,
    ) -> Result<(), RpcError> {
        if settings.enable_mesh_gateway_policy && *service.kind == *MESH_GATEWAY {
            self.require(&Permission::new(Resource::Mesh, Access::Write))?;
        }
        service.represented().try_for_each(|it| {
            self.require(&Permission::exact(Resource::Service, Access::Write, it))
        })
    }

    /// Creates the error for a missing permission.
    pub fn denied(&self, permission: &Permission<'_>) -> RpcError {
        let accessor = &self.token.accessor;
        if let Some(reason) = &self.unchecked {
            return RpcError::Denied(format!(
                "{UNCHECKED_TOKEN}: {reason}. The token in acl.tokens.agent_recovery works without servers"
            ));
        }
        RpcError::Denied(if self.token.is_anonymous() {
            format!(
                "Permission denied: anonymous token {LACKS_PERMISSION} {permission}. {ANONYMOUS_HINT}"
            )
        } else {
            format!(
                "Permission denied: token with AccessorID '{accessor}' {LACKS_PERMISSION} {permission}"
            )
        })
    }

    /// Tells whether access to every name is allowed. Answers then need no filter.
    pub fn allows_all(&self, resource: Resource, access: Access) -> bool {
        match &self.rules {
            None => true,
            Some(rules) if access == Access::Read => rules[resource as usize].view == 0,
            Some(_) => self.allows(&Permission::below(resource, access, "")),
        }
    }

    pub fn may_read(&self, resource: Resource, name: &str) -> bool {
        self.allows(&Permission::exact(resource, Access::Read, name))
    }

    /// Returns whether two tokens can read the same.
    pub fn sees_the_same(&self, other: &Self) -> bool {
        self.view(&Resource::ALL) == other.view(&Resource::ALL)
    }

    /// Identifies what a token can read of some resources: tokens with equal numbers get equal
    /// answers, which can therefore share a cache entry. 0 if it can read everything.
    pub fn view(&self, resources: &[Resource]) -> u64 {
        let Some(rules) = &self.rules else { return 0 };
        resources.iter().fold(0, |view, resource| view ^ rules[*resource as usize].view)
    }
}

impl ResourceRules {
    fn new(resource: Resource, all: &RuleSet, default: DefaultPolicy) -> Self {
        let fallback = match default {
            // Access to ACLs always needs a rule.
            DefaultPolicy::Allow if resource != Resource::Acl => Rule::Write,
            DefaultPolicy::Allow | DefaultPolicy::Deny => Rule::Deny,
        };
        let own = all.iter().filter(|(of, ..)| *of == resource);
        let names = NameRules::new(fallback, own.map(|(_, name, rule)| (name, rule)));
        let mut hasher = DefaultHasher::new();
        resource.hash(&mut hasher);
        let view = if names.hash_readable(&mut hasher) { 0 } else { hasher.finish().max(1) };
        Self { names, view }
    }
}

/// Adds the rules that follow from others.
fn with_implied_rules(mut rules: RuleSet) -> RuleSet {
    let mut implied = RuleSet::default();
    for (resource, name, rule) in rules.iter() {
        match resource {
            Resource::Service if !rules.contains(Resource::Intention, name) => {
                let rule = if rule == Rule::Deny { Rule::Deny } else { Rule::Read };
                implied.add(Resource::Intention, name.clone(), rule);
            }
            Resource::Operator => {
                for resource in [Resource::Mesh, Resource::Peering] {
                    if !rules.contains(resource, &RuleName::None) {
                        implied.add(resource, RuleName::None, rule);
                    }
                }
            }
            _ => {}
        }
    }
    rules.merge(&implied);
    rules
}
