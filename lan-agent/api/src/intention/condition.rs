//! What the HTTP conditions of a permission mean, for `intention check` and for Envoy.
//!
//! A service may read a request differently than a proxy does. Such a request matches every deny and no
//! allow:
//!
//! | request | ambiguous for |
//! | --- | --- |
//! | path with `//`, `;`, `%2F`, `%5C` or `%00` | every condition for the path |
//! | path with the percent-encoding of a character | a regular expression that treats this character specially |
//! | path with any percent-encoding | a comparison with the header `:path` |
//! | missing header | an inverted comparison |
//! | header with several values | a comparison that excludes requests, if it matches one of them |
//!
//! Exact paths and prefixes match all their percent-encodings.

use std::{collections::BTreeSet, fmt::Write};

use percent_encoding::percent_decode_str;
use regex_syntax::hir::{self, Class, Hir, HirKind};

use super::IntentionAction;
use crate::{
    http_route::{HttpMatch, Pattern, RoutedRequest, TextTest, ValueMatch},
    re2,
};

/// The parts of a normalized path that are always ambiguous.
const AMBIGUOUS: &str = "//|;|%2f|%5c|%00";

/// All that a request must meet to match a permission.
#[derive(Debug, Clone, PartialEq)]
pub struct Condition {
    /// Methods and headers, and the path in its normalized form.
    pub http: HttpMatch,
    /// Paths that match `http` if it denies, and do not if it allows.
    pub ambiguous_path: Option<Pattern>,
    pub action: IntentionAction,
}

/// Finds the ASCII characters that an expression tells from `%`, and whether it does so for others.
#[derive(Default)]
struct SpecialCharacters {
    ascii: BTreeSet<u8>,
    has_others: bool,
}

impl Condition {
    pub fn new(action: IntentionAction, written: &HttpMatch) -> Self {
        let mut http = written.clone();
        http.header = written.header.iter().map(|it| of_any_value(it, action)).collect();
        let escapes = match written.path_test() {
            _ if written.header.iter().any(is_about_path) => Some("|%".to_owned()),
            Some(TextTest::Regex(pattern)) => Some(escapes_of(pattern)),
            test => test.map(|_| String::new()),
        };
        let ambiguous_path =
            escapes.map(|escapes| Pattern::new(format!("(?is).*(?:{AMBIGUOUS}{escapes}).*")));
        let pattern = match written.path_test() {
            Some(TextTest::Exact(path)) => spellings(path).map(Pattern::new),
            Some(TextTest::Prefix(path)) => spellings(path).map(|it| Pattern::new(it + "(?s:.*)")),
            _ => written.path_regex.clone(),
        };
        if let Some(pattern) = pattern {
            (http.path_exact, http.path_prefix) = Default::default();
            http.path_regex = Some(if written.case_insensitive {
                pattern.ignoring_case().clone()
            } else {
                pattern
            });
        }
        Self { http, ambiguous_path, action }
    }

    /// Tells whether a missing header counts as an empty one. Otherwise, leaving it out would get around
    /// "deny unless it has this value".
    pub fn treats_missing_as_empty(&self, header: &ValueMatch) -> bool {
        self.action == IntentionAction::Deny && header.invert && header.test().is_some()
    }

    /// The path of the request is [normalized](normalize_path).
    pub fn matches(&self, request: &impl RoutedRequest) -> bool {
        let Self { http, ambiguous_path, action } = self;
        let has_header = |header: &ValueMatch| {
            let empty = || self.treats_missing_as_empty(header).then(String::new);
            header.matches(request.header(&header.name).or_else(empty).as_deref())
        };
        let (of_path, others): (Vec<_>, Vec<_>) =
            http.header.iter().partition(|it| is_about_path(it));
        let has_path = if ambiguous_path.as_ref().is_some_and(|it| it.matches(request.path())) {
            *action == IntentionAction::Deny
        } else {
            http.has_path(request.path()) && of_path.into_iter().all(has_header)
        };
        has_path && http.has_method(request.method()) && others.into_iter().all(has_header)
    }
}

/// Tells whether a condition for a header is one for the path with its query.
pub fn is_about_path(header: &ValueMatch) -> bool {
    header.name.eq_ignore_ascii_case(":path")
}

/// Returns a path as Envoy checks and forwards it (RFC 3986, section 6.2.2): without query, dot segments,
/// backslashes and encoded unreserved characters, and with characters encoded that URLs do not permit.
pub fn normalize_path(target: &str) -> String {
    let path = target.split(['?', '#']).next().unwrap_or_default().replace('\\', "/");
    let mut decoded = String::new();
    let mut rest = path.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let escaped = std::str::from_utf8(after.get(..2).unwrap_or_default()).ok();
        let escaped = escaped.and_then(|hex| u8::from_str_radix(hex, 16).ok());
        rest = after;
        match escaped.filter(|byte| *first == b'%' && is_unreserved(*byte)) {
            Some(byte) => {
                decoded.push(byte.into());
                rest = &after[2..];
            }
            None if first.is_ascii_graphic() && !b"\"<>^`{|}".contains(first) => {
                decoded.push(char::from(*first))
            }
            None => _ = write!(decoded, "%{first:02X}"),
        }
    }
    let mut segments = Vec::new();
    for segment in decoded.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => _ = segments.pop(),
            name => segments.push(name),
        }
    }
    segments.extend((decoded.ends_with("/.") || decoded.ends_with("/..")).then_some(""));
    format!("/{}", segments.join("/"))
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

/// Returns an expression for all spellings of a path; `None` if normalized requests only have this one.
fn spellings(path: &str) -> Option<String> {
    let is_plain = |byte: u8| is_unreserved(byte) || byte == b'/';
    let spell = |byte: u8| match byte {
        _ if is_plain(byte) => regex::escape(&char::from(byte).to_string()),
        _ if byte.is_ascii_graphic() => format!("(?:(?i:%{byte:02x})|\\x{byte:02x})"),
        _ => format!("(?i:%{byte:02x})"),
    };
    (!path.bytes().all(is_plain)).then(|| percent_decode_str(path).map(spell).collect())
}

/// Returns alternatives for the percent-encodings that could hide a character from an expression.
fn escapes_of(pattern: &Pattern) -> String {
    let parsed = re2::parse(pattern.as_str());
    let special = parsed.and_then(|hir| hir::visit(&hir, SpecialCharacters::default()).ok());
    let Some(special) = special.filter(|it| !it.ascii.contains(&b'%')) else {
        return "|%".to_owned();
    };
    let encoded = special.ascii.iter().filter(|byte| !is_unreserved(**byte));
    let others = special.has_others.then(|| "|%[89a-f]".to_owned());
    encoded.map(|byte| format!("|%{byte:02x}")).chain(others).collect()
}

/// Repeated headers arrive as one value with commas. A comparison that excludes requests applies to each
/// part, and to the whole.
fn of_any_value(header: &ValueMatch, action: IntentionAction) -> ValueMatch {
    const BEFORE: &str = "(?:.*,[ \\t]*)?";
    const AFTER: &str = "(?:[ \\t]*,.*)?";
    let excludes = (action == IntentionAction::Deny) != header.invert;
    let text = |text: &str| Pattern::new(regex::escape(text));
    let regex = match header.test().filter(|_| excludes) {
        None | Some(TextTest::Contains(_)) => return header.clone(),
        Some(TextTest::Exact(value)) => text(value).within(BEFORE, AFTER),
        Some(TextTest::Prefix(value)) => text(value).within(BEFORE, ".*"),
        Some(TextTest::Suffix(value)) => text(value).within(".*", AFTER),
        Some(TextTest::Regex(pattern)) => pattern.without_anchors().within(BEFORE, AFTER),
    };
    let ValueMatch { name, invert, ignore_case, .. } = header.clone();
    ValueMatch { name, invert, ignore_case, regex: Some(regex), ..ValueMatch::default() }
}

impl hir::Visitor for SpecialCharacters {
    type Output = Self;
    type Err = ();

    fn finish(self) -> Result<Self, ()> {
        Ok(self)
    }

    fn visit_pre(&mut self, hir: &Hir) -> Result<(), ()> {
        match hir.kind() {
            HirKind::Literal(literal) => {
                self.ascii.extend(literal.0.iter().filter(|byte| byte.is_ascii()));
                self.has_others |= !literal.0.is_ascii();
            }
            HirKind::Class(Class::Unicode(class)) => {
                let has = |letter| class.iter().any(|it| (it.start()..=it.end()).contains(&letter));
                let has_percent = has('%');
                self.ascii
                    .extend((0..=127_u8).filter(|byte| has(char::from(*byte)) != has_percent));
                let mut others = class.iter().filter(|range| !range.end().is_ascii());
                let has_all = |range: &hir::ClassUnicodeRange| {
                    range.start() <= '\u{80}' && range.end() == char::MAX
                };
                self.has_others |=
                    if has_percent { !others.any(has_all) } else { others.next().is_some() };
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
