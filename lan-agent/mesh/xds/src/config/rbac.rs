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
    intention::{
        Intention, IntentionAction,
        condition::{Condition, is_about_path},
    },
};
use discovery::intentions::Rules;

use super::{matcher, tls};
use crate::messages::{
    Authenticated, HeaderMatcher, PathMatcher, Permission, Principal, PrincipalSet, RbacPolicy,
    RbacRules, StringMatcher,
};

pub(super) fn rules(rules: &Rules) -> RbacRules {
    let by_default = rules.default == DefaultPolicy::Allow;
    let (named, others) = rules.by_source();
    let mut sources = Vec::new();
    let mut allowed = Vec::new();
    for intention in named {
        let principal_name = Some(tls::one_identity(&intention.source_name));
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
    let conditions = intention.conditions()?;
    let others = by_default.then(|| none_of(denied(&conditions)));
    let allowed: Vec<_> = first_allows(&conditions).into_iter().chain(others).collect();
    (!allowed.is_empty()).then(|| any_of(allowed))
}

/// Matches the requests for which the first matching condition allows. Halving the list keeps both the size
/// and the depth of the rule small.
fn first_allows(conditions: &[Condition]) -> Option<Principal> {
    if let [only] = conditions {
        return (only.action == IntentionAction::Allow).then(|| request(only));
    }
    let (first, second) = conditions.split_at(conditions.len() / 2);
    let later = first_allows(second).map(|later| all_of(vec![none_of(denied(first)), later]));
    let allowed: Vec<_> = first_allows(first).into_iter().chain(later).collect();
    (!allowed.is_empty()).then(|| any_of(allowed))
}

fn denied(conditions: &[Condition]) -> Vec<Principal> {
    conditions.iter().filter(|it| it.action == IntentionAction::Deny).map(request).collect()
}

fn request(condition: &Condition) -> Principal {
    let Condition { http, ambiguous_path, action } = condition;
    let path = |path: StringMatcher| Principal {
        url_path: Some(PathMatcher { path: Some(path) }),
        ..Default::default()
    };
    let mut of_path = Vec::from_iter(
        http.path_test().map(|test| path(matcher::string(test, http.ignores_case()))),
    );
    let mut others = Vec::new();
    for (at, header) in matcher::headers(http).into_iter().enumerate() {
        let written = http.header.get(at);
        let treat_missing_header_as_empty =
            written.is_some_and(|it| condition.treats_missing_as_empty(it));
        let header = Some(HeaderMatcher { treat_missing_header_as_empty, ..header });
        let group = if written.is_some_and(is_about_path) { &mut of_path } else { &mut others };
        group.push(Principal { header, ..Default::default() });
    }
    let paths = ambiguous_path.as_ref().map(|ambiguous| {
        let matching = all_of(of_path);
        let ambiguous = path(matcher::regex(ambiguous.as_str()));
        match action {
            IntentionAction::Allow => all_of(vec![matching, none_of(vec![ambiguous])]),
            IntentionAction::Deny => any_of(vec![matching, ambiguous]),
        }
    });
    all_of(paths.into_iter().chain(others).collect())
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
    use certs::mesh::identity::ServiceIdentity;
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
            && name.is_none_or(|it| is_identity(it, source))
    }

    fn is_identity(matcher: &StringMatcher, source: &str) -> bool {
        let path = ServiceIdentity::service_path(source);
        let Some(pattern) = &matcher.safe_regex else {
            return matcher.ignore_case
                && matcher.suffix.as_ref().unwrap().eq_ignore_ascii_case(&path);
        };
        let whole = format!("^(?:{})$", api::re2::translate(&pattern.regex));
        regex::Regex::new(&whole)
            .unwrap()
            .is_match(&format!("spiffe://a.consul/ns/default/dc/dc1{path}"))
    }

    #[test]
    fn alternating_permissions_do_not_grow_with_the_square() {
        let size = |count: usize| {
            let permission = |at: usize| {
                let action = ["allow", "deny"][at % 2];
                serde_json::json!({ "Action": action, "HTTP": { "PathPrefix": format!("/{at}") } })
            };
            let permissions = (0..count).map(permission).collect();
            let rule = allowed_requests(&Intention { permissions, ..Intention::default() }, true);
            prost::Message::encoded_len(&rule.unwrap())
        };
        assert!(size(800) < 12 * size(100));
    }

    #[test]
    fn a_source_is_recognized_in_every_spelling() {
        let names = ["web", "Übersicht", "ubersicht", "kafka", "İzmir", "izmir", "οδος", "a.b/c"];
        let spellings = [
            "WEB",
            "übersicht",
            "UBERSICHT",
            "\u{212a}afKa",
            "i\u{307}zmir",
            "IZMIR",
            "ΟΔΟΣ",
            "A.B/C",
        ];
        for (name, own) in names.into_iter().zip(spellings) {
            let matcher = tls::one_identity(name);
            let found =
                Vec::from_iter(spellings.into_iter().filter(|it| is_identity(&matcher, it)));
            assert_eq!(found, [own]);
        }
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
            let known = Rules { destination: "db".to_owned(), intentions: intentions.collect(), default, is_locked_out: false };
            let policies = rules(&known).policies;
            for source in ["a", "b", "c", "d"] {
                let is_allowed = policies.values().flat_map(|it| &it.principals).any(|it| holds(it, source));
                prop_assert_eq!(is_allowed, intention::decide(&known.intentions, source, "db", default).is_allowed);
            }
        }
    }
}
