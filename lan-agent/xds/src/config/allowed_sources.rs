//! The intentions of a TCP service, as the identities that its TLS handshake accepts.
//!
//! Envoy's access control only decides when the client has sent its first byte. By then, it has connected
//! to the service, and has forwarded the greeting of one that speaks first, such as MySQL.

use std::collections::BTreeSet;

use api::{
    acl::DefaultPolicy,
    intention::{Intention, IntentionAction},
};
use certs::mesh::identity::ServiceIdentity;
use discovery::intentions::Rules;

use super::{matcher, tls};
use crate::messages::StringMatcher;

/// The rest of a name. With all of Unicode, the program of a regular expression is ten times as large.
const ANY_REST: &str = "[^/[:^ascii:]]*";

/// Most names in one regular expression. Envoy's time to compile one grows with the square of its length.
const NAMES_MAX: usize = 8;

/// Returns at least one matcher: without any, Envoy would accept everyone.
pub(super) fn matchers(rules: &Rules) -> Vec<StringMatcher> {
    let (named, others) = rules.by_source();
    let is_allowed = |it: &Intention| it.action == Some(IntentionAction::Allow);
    let (allowed, denied): (Vec<_>, Vec<_>) = named.into_iter().partition(|it| is_allowed(it));
    if others.map_or(rules.default == DefaultPolicy::Allow, is_allowed) {
        let prefix = ServiceIdentity::service_path("");
        let path = |it: &Intention| ServiceIdentity::service_path(&it.source_name).to_lowercase();
        let paths: BTreeSet<_> = denied.into_iter().map(path).collect();
        let names: Vec<_> = paths.iter().map(|path| &path.as_bytes()[prefix.len()..]).collect();
        let identity = |name| matcher::regex(&format!("spiffe://.*{prefix}{name}"));
        return all_except(&names).into_iter().map(identity).collect();
    }
    let nobody = StringMatcher { exact: Some("nobody".to_owned()), ..StringMatcher::default() };
    let allowed: Vec<_> = allowed.iter().map(|it| tls::identity(&it.source_name, None)).collect();
    if allowed.is_empty() { vec![nobody] } else { allowed }
}

/// Returns regular expressions for all other names, in any case. RE2 has no negation: a name differs
/// from these at its first character, or in its rest. `names` are sorted, in lower case and ASCII.
fn all_except(names: &[&[u8]]) -> Vec<String> {
    let (mut firsts, mut patterns) = (String::new(), Vec::new());
    for group in names.chunk_by(|a, b| a.first() == b.first()) {
        let Some(first) = group[0].first() else { continue };
        let cases = format!("\\x{first:02x}\\x{:02x}", first.to_ascii_uppercase());
        let rests: Vec<_> = group.iter().map(|name| &name[1..]).collect();
        patterns.extend(all_except(&rests).into_iter().map(|rest| format!("[{cases}]{rest}")));
        firsts += &cases;
    }
    patterns.push(format!("[^/{firsts}[:^ascii:]]{ANY_REST}"));
    patterns.extend(names.first().is_none_or(|name| !name.is_empty()).then(String::new));
    if names.len() > NAMES_MAX { patterns } else { vec![format!("(?:{})", patterns.join("|"))] }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use regex::RegexSet;

    use super::*;

    fn as_regex(matcher: &StringMatcher) -> Option<String> {
        let regex = matcher.safe_regex.as_ref().map(|it| format!("^(?:{})$", it.regex));
        regex.or(matcher.suffix.as_ref().map(|suffix| format!("(?i){}$", regex::escape(suffix))))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn envoy_decides_about_connections_like_the_built_in_proxy(
            intentions in prop::collection::btree_map(("[ak./]{1,3}|[*]", "db|[*]"), 0..3_usize, 0..24),
            others in prop::collection::vec("[aAkK./]{1,4}", 8),
            by_default: bool,
        ) {
            let intention = |((source, destination), action): (&(String, String), &usize)| Intention {
                source_name: source.as_str().into(),
                destination_name: destination.as_str().into(),
                action: [None, Some(IntentionAction::Allow), Some(IntentionAction::Deny)][*action],
                ..Intention::default()
            };
            let default = if by_default { DefaultPolicy::Allow } else { DefaultPolicy::Deny };
            let mut rules = Rules { destination: "db".to_owned(), intentions: intentions.iter().map(intention).collect(), default };
            rules.intentions.sort_by_key(|it| (&*it.destination_name == "*", &*it.source_name == "*"));
            let matchers = matchers(&rules);
            prop_assert!(!matchers.is_empty());
            let accepted = RegexSet::new(matchers.iter().filter_map(as_regex)).unwrap();
            for source in intentions.keys().map(|it| it.0.to_uppercase()).chain(others) {
                let uri = format!("spiffe://a.consul/ns/default/dc/svc{}", ServiceIdentity::service_path(&source));
                prop_assert_eq!(accepted.is_match(&uri), rules.allows(&source), "{}", uri);
            }
        }
    }
}
