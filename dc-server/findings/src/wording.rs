//! Puts names, numbers and texts of the API into English sentences.

use std::{borrow::Cow, collections::BTreeSet, time::Duration};

use answers::forecast::lookup_name;
use time::{OffsetDateTime, format_description::BorrowedFormatItem, macros::format_description};

/// Names that a sentence lists; more are counted.
const NAMED_MAX: usize = 3;

/// Writes names as in "dc1, dc2 and dc3".
pub fn enumerate(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [only] => (*only).to_owned(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// Lists the distinct names in order, or counts them as in "7 services".
pub fn name_or_count<'a>(names: impl IntoIterator<Item = &'a str>, noun: &str) -> String {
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

/// Returns the distinct names in order.
pub(crate) fn distinct<'a>(names: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    BTreeSet::from_iter(names).into_iter().map(str::to_owned).collect()
}

/// Writes what a lookup selects, as in " (tag primary)"; nothing for the whole service.
pub fn selection(lookup: &str) -> String {
    lookup_name("", lookup)
}

pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Adds a capital letter and a full stop. Not for texts that may begin with a name.
pub fn sentence(text: &str) -> String {
    let mut letters = text.trim_end_matches('.').chars();
    let first = letters.next().into_iter().flat_map(char::to_uppercase);
    first.chain(letters).chain(['.']).collect()
}

/// Quotes a name for a command that an operator will paste into a shell. Any user can choose the name of a service.
pub(crate) fn shell_word(name: &str) -> Cow<'_, str> {
    // Only a name with a zero byte cannot be quoted.
    shlex::try_quote(name).unwrap_or("NAME".into())
}

/// Returns the first lines of a list, and says how many are left out. A single further line takes no more room than that.
pub(crate) fn first_lines(lines: impl ExactSizeIterator<Item = String>, noun: &str) -> Vec<String> {
    let all = lines.len();
    let shown = count_shown(all);
    let more =
        (all > shown).then(|| format!("and {}", count(all - shown, &format!("more {noun}"))));
    lines.take(shown).chain(more).collect()
}

/// Returns how many lines of a list to show.
pub fn count_shown(lines: usize) -> usize {
    if lines <= NAMED_MAX + 1 { lines } else { NAMED_MAX }
}

/// Writes an age in one unit, such as "5 min". The script of the web UI does the same.
pub fn format_age(age: Duration) -> String {
    match age.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Formats the time of day of a Unix time, in UTC.
pub fn format_clock(millis: u64) -> String {
    format(millis, format_description!("[hour]:[minute]:[second]"))
}

/// Formats a Unix time in UTC.
pub fn format_time(millis: u64) -> String {
    format(millis, format_description!("[year]-[month]-[day] [hour]:[minute]:[second]"))
}

fn format(millis: u64, format: &[BorrowedFormatItem<'_>]) -> String {
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(millis) * 1_000_000).ok();
    at.and_then(|at| at.format(format).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_add_a_command() {
        assert_eq!(shell_word("web-2"), "web-2");
        assert_eq!(shlex::split(&shell_word("a'; $(b)")).unwrap(), ["a'; $(b)"]);
    }
}
