//! Puts names, numbers and texts of the API into English sentences.

use std::collections::BTreeSet;

use answers::forecast::lookup_name;

/// Names that a sentence lists; more are counted.
const NAMED_MAX: usize = 3;

/// Writes names as in "dc1, dc2 and dc3".
pub(crate) fn enumerate(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [only] => (*only).to_owned(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// Lists the distinct names in order, or counts them as in "7 services".
pub(crate) fn name_or_count<'a>(names: impl IntoIterator<Item = &'a str>, noun: &str) -> String {
    let names = Vec::from_iter(BTreeSet::from_iter(names));
    if names.len() <= NAMED_MAX { enumerate(&names) } else { count(names.len(), noun) }
}

/// Writes "the service reports", because a name alone can read as an ordinary noun.
pub(crate) fn name_services<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names = Vec::from_iter(BTreeSet::from_iter(names));
    match names.len() {
        1 => format!("the service {}", names[0]),
        2..=NAMED_MAX => format!("the services {}", enumerate(&names)),
        number => count(number, "service"),
    }
}

/// Writes what a lookup selects, as in " (tag primary)"; nothing for the whole service.
pub(crate) fn selection(lookup: &str) -> String {
    lookup_name("", lookup)
}

pub(crate) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Adds a capital letter and a full stop. Not for texts that may begin with a name.
pub(crate) fn sentence(text: &str) -> String {
    let mut letters = text.trim_end_matches('.').chars();
    let first = letters.next().into_iter().flat_map(char::to_uppercase);
    first.chain(letters).chain(['.']).collect()
}

/// Quotes a name for a command that an operator will paste into a shell. Any user can choose the name of a service.
pub(crate) fn shell_word(name: &str) -> String {
    if name.chars().all(|letter| letter.is_alphanumeric() || "-_.:".contains(letter)) {
        name.to_owned()
    } else {
        format!("'{}'", name.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_add_a_command() {
        assert_eq!(shell_word("web-2"), "web-2");
        assert_eq!(shell_word("a'; b"), r"'a'\''; b'");
    }
}
