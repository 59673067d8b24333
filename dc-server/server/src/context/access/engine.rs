//! Resolves the tokens of requests from the replicated state.
//!
//! The result for a token is remembered until its record or any policy or role changes: other tokens are
//! created and deleted all the time. The results for deleted tokens leave the cache.
//! A token may permit different things in each datacenter: policies can be limited to some of them,
//! and a local token is anonymous in all others. This also applies to the mirrors of other
//! datacenters. The records of a datacenter that the federation has not accepted permit nothing in others.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use api::{
    acl::{AclSettings, Authorizer, Resource, RuleSet, Secret, TokenInfo, TokenPermissions},
    rpc::{RpcError, acl::AclKind},
};
use certs::store::WallClock;
use state::view::{CurrentState, StateView};
use topology::Datacenter;

use crate::swept_map::SweptMap;

/// Approximate size of what one token permits in one datacenter, in bytes.
const TOKEN_LEN: usize = 2048;

/// Maximum size of the cached results in bytes: enough for 16,000 tokens in six datacenters.
const BYTES_MAX: usize = 256 * 1024 * 1024;

#[derive(Debug)]
pub struct AclEngine {
    settings: AclSettings,
    home: Datacenter,
    view: StateView,
    clock: WallClock,
    /// The results for each token, by datacenter.
    resolved: SweptMap<Secret, Vec<(Datacenter, Arc<ResolvedToken>)>>,
    /// Shared by all requests while access control is disabled.
    unrestricted: Arc<Authorizer>,
}

#[derive(Debug)]
struct ResolvedToken {
    authorizer: Arc<Authorizer>,
    version: RecordVersion,
    /// The index of all records at which the version was last compared.
    compared_at: AtomicU64,
}

/// The indexes of the records that the permissions of a token depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RecordVersion {
    lineage: u64,
    policies: u64,
    roles: u64,
    token: u64,
    /// A local token is anonymous in other datacenters.
    anonymous: u64,
}

impl AclEngine {
    /// `home` is the datacenter of this server, `view` its state.
    pub fn new(
        settings: AclSettings,
        home: Datacenter,
        view: StateView,
        clock: WallClock,
    ) -> Arc<Self> {
        let resolved = SweptMap::new("resolved_tokens", BYTES_MAX);
        let unrestricted = Authorizer::unrestricted();
        Arc::new(Self { settings, home, view, clock, resolved, unrestricted })
    }

    pub fn settings(&self) -> &AclSettings {
        &self.settings
    }

    pub fn unrestricted(&self) -> &Arc<Authorizer> {
        &self.unrestricted
    }

    /// Returns what a token permits in a datacenter; `None` if the records do not contain it or it
    /// has expired.
    pub fn authorizer(&self, secret: &Secret, dc: &Datacenter) -> Option<Arc<Authorizer>> {
        if !self.settings.enabled {
            return Some(self.unrestricted.clone());
        }
        let state = self.view.load();
        // The acceptance changes no index, so these results are not cached.
        if self.is_unaccepted_in(&state, dc) {
            return Some(Arc::new(self.permissions_in(&state, secret, dc)?.into()));
        }
        let known = self.resolved.get(secret, |results| {
            results.iter().find(|(other, _)| other == dc).map(|(_, token)| token.clone())
        });
        if let Some(known) = known.filter(|known| known.is_current(&state, secret)) {
            let token = known.authorizer.token();
            let is_valid = token.expires_ms.is_none() || !token.is_expired(self.now_ms());
            return is_valid.then(|| known.authorizer.clone());
        }
        let authorizer = Arc::new(Authorizer::from(self.permissions_in(&state, secret, dc)?));
        let resolved = Arc::new(ResolvedToken {
            authorizer: authorizer.clone(),
            version: RecordVersion::of(&state, secret),
            compared_at: AtomicU64::new(state.acl().index()),
        });
        self.cache(&state, secret, dc, resolved);
        Some(authorizer)
    }

    fn is_unaccepted_in(&self, state: &CurrentState, dc: &Datacenter) -> bool {
        *dc != self.home && state.primary().is_unaccepted()
    }

    fn cache(
        &self,
        state: &CurrentState,
        secret: &Secret,
        dc: &Datacenter,
        token: Arc<ResolvedToken>,
    ) {
        let mut results =
            self.resolved.get(secret, |results| Some(results.clone())).unwrap_or_default();
        results.retain(|(other, _)| other != dc);
        results.push((dc.clone(), token));
        let size = results.len() * TOKEN_LEN;
        self.resolved.insert(secret.clone(), results, size, |secret, _| {
            secret.is_empty() || state.acl().token(secret).is_some()
        });
    }

    /// Returns the current Unix time in milliseconds; 0 if the clock is before 1970.
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.clock.now().unix_timestamp_nanos() / 1_000_000).unwrap_or_default()
    }

    /// Like [`AclEngine::authorizer`], in the form for agents.
    pub fn permissions(&self, secret: &Secret, dc: &Datacenter) -> Option<TokenPermissions> {
        if !self.settings.enabled {
            return Some(TokenPermissions {
                token: TokenInfo::anonymous(),
                rules: vec![Arc::new(RuleSet::management())],
                default: self.settings.default_policy,
            });
        }
        self.permissions_in(&self.view.load(), secret, dc)
    }

    fn permissions_in(
        &self,
        state: &CurrentState,
        secret: &Secret,
        dc: &Datacenter,
    ) -> Option<TokenPermissions> {
        let anonymous = Secret::default();
        let now_ms = self.now_ms();
        let mut found = state.acl().resolve(secret, dc, now_ms);
        if *dc != self.home && found.as_ref().is_some_and(|found| found.info.is_local) {
            found = state.acl().resolve(&anonymous, dc, now_ms);
        } else if !secret.is_empty() {
            found.as_ref()?;
        }
        let default = self.settings.default_policy;
        Some(match found.filter(|_| !self.is_unaccepted_in(state, dc)) {
            Some(found) => TokenPermissions { token: found.info, rules: found.rules, default },
            // There is no record before anyone has given permissions to the anonymous token.
            None => TokenPermissions { token: TokenInfo::anonymous(), rules: Vec::new(), default },
        })
    }
}

/// What the token of a request permits, here and in other datacenters.
#[derive(Debug, Clone)]
pub struct RequestAccess {
    secret: Secret,
    here: Arc<Authorizer>,
    engine: Arc<AclEngine>,
}

impl RequestAccess {
    /// `here` is what the token permits in this datacenter.
    pub fn new(secret: Secret, here: Arc<Authorizer>, engine: Arc<AclEngine>) -> Self {
        Self { secret, here, engine }
    }

    pub fn here(&self) -> &Arc<Authorizer> {
        &self.here
    }

    /// Returns what the token permits in another datacenter, whose data is mirrored here. Fails if it
    /// has been deleted since the request was checked.
    pub fn in_datacenter(&self, dc: &Datacenter) -> Result<Arc<Authorizer>, RpcError> {
        if self.here.is_unrestricted() {
            return Ok(self.here.clone());
        }
        self.engine.authorizer(&self.secret, dc).ok_or_else(RpcError::token_not_found)
    }

    /// Returns whether the token may read a service in a datacenter, this one or another.
    pub fn may_read_service(&self, dc: &Datacenter, service: &str) -> bool {
        self.in_datacenter(dc).is_ok_and(|it| it.may_read(Resource::Service, service))
    }

    /// Returns the same for another token, such as that of a prepared query. Fails if it does not
    /// exist.
    pub fn with_token(&self, secret: &Secret) -> Result<Self, RpcError> {
        let here = self.engine.authorizer(secret, &self.engine.home);
        let here = here.ok_or_else(RpcError::token_not_found)?;
        Ok(Self { secret: secret.clone(), here, engine: self.engine.clone() })
    }
}

impl ResolvedToken {
    fn is_current(&self, state: &CurrentState, secret: &Secret) -> bool {
        let index = state.acl().index();
        if self.version.lineage == state.lineage() && self.compared_at.load(Relaxed) == index {
            return true;
        }
        let is_current = RecordVersion::of(state, secret) == self.version;
        if is_current {
            self.compared_at.store(index, Relaxed);
        }
        is_current
    }
}

impl RecordVersion {
    fn of(state: &CurrentState, secret: &Secret) -> Self {
        let acl = state.acl();
        let index_of = |secret| acl.token(secret).map_or(0, |record| record.changed_index);
        Self {
            lineage: state.lineage(),
            policies: acl.index_of_kind(AclKind::Policy),
            roles: acl.index_of_kind(AclKind::Role),
            token: index_of(secret),
            anonymous: index_of(&Secret::default()),
        }
    }
}

#[cfg(test)]
mod tests;
