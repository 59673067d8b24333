//! What a token permits, as servers tell agents.

use std::sync::Arc;

use bytes::Bytes;
use primitives::msgpack;
use serde::{Deserialize, Serialize};

use super::{Authorizer, DefaultPolicy, RuleSet, TokenInfo};
use crate::error::RpcError;

/// What a token permits, as servers send it to agents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenPermissions {
    pub token: TokenInfo,
    /// The rules of each policy.
    pub rules: Vec<Arc<RuleSet>>,
    /// The default policy of the servers.
    pub default: DefaultPolicy,
}

impl TokenPermissions {
    pub fn encode(&self) -> Result<Bytes, RpcError> {
        let encoded = msgpack::encode(self);
        encoded.map(Bytes::from).map_err(|error| {
            RpcError::Failed(format!("could not encode the permissions of a token: {error}"))
        })
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, RpcError> {
        msgpack::decode(bytes).map_err(|error| {
            RpcError::Failed(format!("could not decode the permissions of a token: {error}"))
        })
    }
}

impl From<TokenPermissions> for Authorizer {
    fn from(permissions: TokenPermissions) -> Self {
        let TokenPermissions { token, rules, default } = permissions;
        Self::new(token, rules.into_iter(), default)
    }
}

#[cfg(test)]
mod tests {
    use crate::acl::{Resource, Rule, RuleName};

    use super::*;

    #[test]
    fn permissions_round_trip() {
        let mut rules = RuleSet::default();
        rules.add(Resource::Key, RuleName::Exact("a".into()), Rule::Read);
        let sent = TokenPermissions {
            token: TokenInfo { accessor: "a1".into(), expires_ms: Some(1), is_local: false },
            rules: vec![Arc::new(rules)],
            default: DefaultPolicy::Deny,
        };
        assert_eq!(TokenPermissions::decode(&sent.encode().unwrap()).unwrap(), sent);
        assert!(TokenPermissions::decode(b"x").is_err());
    }
}
