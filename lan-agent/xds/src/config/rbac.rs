//! The intentions of an HTTP service as one rule of Envoy's RBAC filter, which matches all allowed
//! requests.
//!
//! ```text
//! (source is a AND its request is allowed) OR ... OR (source is none of them AND the rest is allowed)
//! ```
//!
//! Permissions that cannot be read deny their source.

use api::{
    acl::DefaultPolicy,
    http_route::HttpMatch,
    intention::{Intention, IntentionAction, permission::HttpPermission},
};
use discovery::intentions::Rules;

use super::{matcher, tls};
use crate::messages::{
    Authenticated, HeaderMatcher, PathMatcher, Permission, Principal, PrincipalSet, RbacPolicy,
    RbacRules, StringMatcher,
};

/// Paths that a service may read as another one: with repeated, encoded or reversed slashes.
const AMBIGUOUS_PATH: &str = r"(?i).*(//|%2f|%5c|\\).*";

pub(super) fn rules(rules: &Rules) -> RbacRules {
    let by_default = rules.default == DefaultPolicy::Allow;
    let ((named, others), mut sources, mut allowed) = (rules.by_source(), Vec::new(), Vec::new());
    for intention in named {
        let principal_name = Some(tls::identity(&intention.source_name, None));
        let authenticated = Some(Authenticated { principal_name });
        let caller = Principal { authenticated, ..Default::default() };
        let requests = allowed_requests(intention, by_default);
        allowed.extend(requests.map(|requests| all_of(vec![caller.clone(), requests])));
        sources.push(caller);
    }
    let others = others.map_or(by_default.then(anything), |it| allowed_requests(it, by_default));
    allowed.extend(others.map(|requests| all_of(vec![none_of(sources), requests])));
    let permissions = vec![Permission { any: Some(true) }];
    let policy = (!allowed.is_empty()).then_some(RbacPolicy { permissions, principals: allowed });
    RbacRules {
        policies: policy.map(|policy| ("intentions".to_owned(), policy)).into_iter().collect(),
    }
}

/// Returns `None` if none is allowed.
fn allowed_requests(intention: &Intention, by_default: bool) -> Option<Principal> {
    if let Some(action) = intention.action {
        return (action == IntentionAction::Allow).then(anything);
    }
    let permissions = HttpPermission::parse_all(&intention.permissions).ok();
    let permissions = permissions.filter(|it| !it.is_empty())?;
    let (mut allowed, mut denied) = (Vec::new(), Vec::new());
    for HttpPermission { action, http } in &permissions {
        match action {
            IntentionAction::Allow => {
                allowed.push(all_of(vec![none_of(denied.clone()), request(http, *action)]))
            }
            IntentionAction::Deny => denied.push(request(http, *action)),
        }
    }
    allowed.extend(by_default.then(|| none_of(denied)));
    (!allowed.is_empty()).then(|| any_of(allowed))
}

fn request(http: &HttpMatch, action: IntentionAction) -> Principal {
    let path = |path: StringMatcher| Principal {
        url_path: Some(PathMatcher { path: Some(path) }),
        ..Default::default()
    };
    let paths = http.path_test().map(|test| {
        let mut paths = vec![path(matcher::string(test, http.case_insensitive))];
        paths.extend(
            (action == IntentionAction::Deny).then(|| path(matcher::regex(AMBIGUOUS_PATH))),
        );
        any_of(paths)
    });
    let headers = matcher::headers(http).into_iter().map(|header| {
        // Otherwise, leaving a header out would get around "deny unless it has this value".
        let treat_missing_header_as_empty = header.invert_match && header.string_match.is_some();
        Principal {
            header: Some(HeaderMatcher { treat_missing_header_as_empty, ..header }),
            ..Default::default()
        }
    });
    all_of(paths.into_iter().chain(headers).collect())
}

fn anything() -> Principal {
    Principal { any: Some(true), ..Principal::default() }
}

/// Sets must not be empty.
fn all_of(ids: Vec<Principal>) -> Principal {
    Principal { and_ids: Some(PrincipalSet { ids }), ..Principal::default() }
}

fn any_of(ids: Vec<Principal>) -> Principal {
    Principal { or_ids: Some(PrincipalSet { ids }), ..Principal::default() }
}

fn none_of(ids: Vec<Principal>) -> Principal {
    if ids.is_empty() {
        return anything();
    }
    Principal { not_id: Some(Box::new(any_of(ids))), ..Principal::default() }
}

#[cfg(test)]
mod tests {
    use api::intention;
    use proptest::prelude::*;

    use super::*;

    /// Evaluates conditions for the source.
    fn holds(principal: &Principal, source: &str) -> bool {
        let mut all = principal.and_ids.iter().flat_map(|set| &set.ids);
        let name = principal.authenticated.as_ref().and_then(|it| it.principal_name.as_ref());
        all.all(|it| holds(it, source))
            && principal
                .or_ids
                .as_ref()
                .is_none_or(|set| set.ids.iter().any(|it| holds(it, source)))
            && principal.not_id.as_ref().is_none_or(|it| !holds(it, source))
            && name.is_none_or(|it| it.suffix == Some(format!("/svc/{source}")))
    }

    proptest! {
        #[test]
        fn envoy_decides_about_sources_like_the_built_in_proxy(
            actions in prop::array::uniform6(0..3_u8),
            by_default: bool,
        ) {
            let pairs = [("a", "db"), ("b", "db"), ("*", "db"), ("a", "*"), ("c", "*"), ("*", "*")];
            let present = pairs.into_iter().zip(actions).filter(|(_, action)| *action > 0);
            let intentions = present.map(|((source, destination), action)| Intention {
                source_name: source.into(),
                destination_name: destination.into(),
                action: [None, Some(IntentionAction::Allow), Some(IntentionAction::Deny)][usize::from(action)],
                ..Intention::default()
            });
            let default = if by_default { DefaultPolicy::Allow } else { DefaultPolicy::Deny };
            let known = Rules { destination: "db".to_owned(), intentions: intentions.collect(), default };
            let policies = rules(&known).policies;
            for source in ["a", "b", "c", "d"] {
                let is_allowed = policies.values().flat_map(|it| &it.principals).any(|it| holds(it, source));
                prop_assert_eq!(is_allowed, intention::decide(&known.intentions, source, "db", default).is_allowed);
            }
        }
    }
}
