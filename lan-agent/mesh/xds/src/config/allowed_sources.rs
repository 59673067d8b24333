//! The intentions of a TCP service, as the identities that its TLS handshake accepts.
//!
//! Envoy's access control only decides when the client has sent its first byte. By then, it has connected
//! to the service, and has forwarded the greeting of one that speaks first, such as MySQL.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    acl::DefaultPolicy,
    http_route::TextTest,
    intention::{Intention, IntentionAction},
    json_record::limits::NAME_LEN_MAX,
};
use certs::mesh::tls::source_hint;
use discovery::intentions::Rules;

use super::{
    matcher,
    spellings::{self, DOT, DOTTED_I},
    tls,
};
use crate::messages::StringMatcher;

/// The rest of a name. With all of Unicode, the program of a regular expression is ten times as large.
const ANY_REST: &str = "[^/[:^ascii:]]*";

/// Most names in one regular expression. Envoy's time to compile one grows with the square of its length.
const NAMES_MAX: usize = 8;

/// Most sources of a service with a filter chain of their own. Each one has a TLS context.
const OWN_CHAINS_MAX: usize = 256;

/// Returns the sources that an intention allows by name, by their [`source_hint`].
pub(super) fn by_hint(rules: &Rules) -> BTreeMap<String, Vec<StringMatcher>> {
    let is_allowed = |it: &&Intention| {
        it.action == Some(IntentionAction::Allow) && it.source_name.len() <= NAME_LEN_MAX
    };
    let mut sources = BTreeMap::<_, Vec<_>>::new();
    for Intention { source_name, .. } in
        rules.by_source().0.into_iter().filter(is_allowed).take(OWN_CHAINS_MAX)
    {
        let identity = tls::identities(&spellings::pattern(source_name), None);
        sources.entry(source_hint(source_name)).or_default().push(identity);
    }
    sources
}

/// Returns at least one matcher: without any, Envoy would accept everyone.
pub(super) fn matchers(rules: &Rules) -> Vec<StringMatcher> {
    let (named, others) = rules.by_source();
    let is_allowed = |it: &Intention| it.action == Some(IntentionAction::Allow);
    // Earlier versions have stored longer names, which no certificate has.
    let named = named.into_iter().filter(|it| it.source_name.len() <= NAME_LEN_MAX);
    let (allowed, denied): (Vec<_>, Vec<_>) = named.partition(|it| is_allowed(it));
    let patterns = if others.map_or(rules.default == DefaultPolicy::Allow, is_allowed) {
        let names: BTreeSet<_> =
            denied.iter().map(|it| spellings::letters(&it.source_name)).collect();
        all_except(&Vec::from_iter(names))
    } else {
        let names: Vec<_> = allowed.iter().map(|it| spellings::pattern(&it.source_name)).collect();
        names.chunks(NAMES_MAX).map(|names| format!("(?:{})", names.join("|"))).collect()
    };
    if patterns.is_empty() {
        return vec![matcher::string(TextTest::Exact("nobody"), false)];
    }
    patterns.iter().map(|names| tls::identities(names, None)).collect()
}

/// Returns regular expressions for all other names, in any spelling. RE2 has no negation: a name differs
/// from these at its first letter, or in its rest. `names` are sorted lists of [`spellings::letters`].
fn all_except(names: &[Vec<char>]) -> Vec<String> {
    let root = Branch { names, depth: 0, excludes_dot: false };
    let mut patterns = Vec::new();
    let mut pending = vec![(String::new(), root)];
    while let Some((start, branch)) = pending.pop() {
        if branch.names.len() <= NAMES_MAX {
            patterns.push(start + &branch.nested());
            continue;
        }
        patterns.push(format!("{start}(?:{})", branch.others()));
        let children = branch.children();
        pending
            .extend(children.map(|(letter, child)| (start.clone() + &any_spelling(letter), child)));
    }
    patterns
}

/// Names whose first `depth` letters are the same.
#[derive(Clone, Copy)]
struct Branch<'a> {
    names: &'a [Vec<char>],
    depth: usize,
    /// Whether the last of these letters is `i`, and another branch has the names with a [`DOT`] after it.
    excludes_dot: bool,
}

impl Branch<'_> {
    /// Returns each next letter, with the names that have it.
    fn children(self) -> impl Iterator<Item = (char, Self)> {
        let Self { names: all, depth, .. } = self;
        all.chunk_by(move |a, b| a.get(depth) == b.get(depth)).filter_map(move |names| {
            let letter = *names[0].get(depth)?;
            let excludes_dot =
                letter == 'i' && all.iter().any(|name| name.get(depth) == Some(&DOTTED_I));
            Some((letter, Self { names, depth: depth + 1, excludes_dot }))
        })
    }

    /// Returns the alternatives for names that end here, or continue with another letter.
    fn others(self) -> String {
        let letters =
            self.children().map(|(letter, _)| letter).chain(self.excludes_dot.then_some(DOT));
        let starts: BTreeSet<_> = letters.flat_map(spellings::of_letter).collect();
        let ends_here = self.names.first().is_some_and(|name| name.len() == self.depth);
        let others = starting_otherwise(&Vec::from_iter(starts.iter().map(String::as_bytes)));
        others + if ends_here { "" } else { "|" }
    }

    /// Returns one expression for the rest of all other names.
    fn nested(self) -> String {
        let mut pattern = format!("(?:{}", self.others());
        let mut open = vec![self.children()];
        while let Some(children) = open.last_mut() {
            if let Some((letter, child)) = children.next() {
                pattern += &format!("|{}(?:{}", any_spelling(letter), child.others());
                open.push(child.children());
            } else {
                pattern.push(')');
                open.pop();
            }
        }
        pattern
    }
}

/// Returns the alternatives for texts that are not empty and begin with none of `starts`, which are
/// sorted spellings of single letters.
fn starting_otherwise(starts: &[&[u8]]) -> String {
    let groups = || starts.chunk_by(|a, b| a[0] == b[0]);
    let firsts: String = groups().map(|group| both_cases(group[0][0])).collect();
    let mut pattern = format!("[^/{firsts}[:^ascii:]]{ANY_REST}");
    for group in groups().filter(|group| group[0].len() > 1) {
        let rests = Vec::from_iter(group.iter().map(|start| &start[1..]));
        pattern += &format!("|[{}](?:{}|)", both_cases(group[0][0]), starting_otherwise(&rests));
    }
    pattern
}

fn any_spelling(letter: char) -> String {
    let classes = |text: &String| {
        String::from_iter(text.bytes().map(|byte| format!("[{}]", both_cases(byte))))
    };
    match &spellings::of_letter(letter)[..] {
        [only] => classes(only),
        several => format!("(?:{})", Vec::from_iter(several.iter().map(classes)).join("|")),
    }
}

/// Returns the members of a class.
fn both_cases(byte: u8) -> String {
    format!("\\x{:02x}\\x{:02x}", byte.to_ascii_lowercase(), byte.to_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use certs::mesh::identity::ServiceIdentity;
    use proptest::prelude::*;
    use regex::RegexSet;

    use super::*;

    fn as_regex(matcher: &StringMatcher) -> Option<String> {
        matcher.safe_regex.as_ref().map(|it| format!("^(?:{})$", api::re2::translate(&it.regex)))
    }

    #[test]
    fn the_length_of_a_name_needs_no_stack() {
        assert_eq!(all_except(&[vec!['x'; 100_000]]).len(), 1);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn envoy_decides_about_connections_like_the_built_in_proxy(
            intentions in prop::collection::btree_map(("[ak./]{1,3}|[kiİ\u{307}üσς]{1,2}|[*]", "db|[*]"), 0..3_usize, 0..24),
            others in prop::collection::vec("[aAkK./]{1,4}|[k\u{212a}iIİ\u{307}üÜöσςΣ]{1,3}", 32),
            by_default: bool,
        ) {
            let intention = |((source, destination), action): (&(String, String), &usize)| Intention {
                source_name: source.as_str().into(),
                destination_name: destination.as_str().into(),
                action: [None, Some(IntentionAction::Allow), Some(IntentionAction::Deny)][*action],
                ..Intention::default()
            };
            let default = if by_default { DefaultPolicy::Allow } else { DefaultPolicy::Deny };
            let mut rules = Rules { destination: "db".to_owned(), intentions: intentions.iter().map(intention).collect(), default, is_locked_out: false };
            rules.intentions.sort_by_key(|it| (&*it.destination_name == "*", &*it.source_name == "*"));
            let matchers = matchers(&rules);
            prop_assert!(!matchers.is_empty());
            let accepted = RegexSet::new(matchers.iter().filter_map(as_regex)).unwrap();
            for source in intentions.keys().flat_map(|it| [it.0.to_uppercase(), it.0.to_lowercase()]).chain(others) {
                let uri = format!("spiffe://a.consul/ns/default/dc/svc{}", ServiceIdentity::service_path(&source));
                prop_assert_eq!(accepted.is_match(&uri), rules.allows(&source), "{}", uri);
                prop_assert!(!accepted.is_match(&uri.replace("/ns/default", "")));
            }
        }
    }
}
