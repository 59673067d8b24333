//! Compiles expressions: resolves selectors and converts values to the types of their fields.

use primitives::boolean;

use super::{
    FilterError, PATTERNS_MAX, STATES_LEN_MAX,
    expression::{Expression, Match, MatchTest, Selector},
    schema::{ANY_KEY, FilterFieldType, FilterSchema, KnownSelector, Subject},
};
use crate::re2::{self, Matcher};

/// A selector is suggested if at most one in this many letters differs.
const LETTERS_PER_TYPO: usize = 3;

#[derive(Debug)]
pub(super) struct FieldTest<P = Matcher> {
    pub(super) subject: Subject,
    /// Names below the subject, such as a key.
    pub(super) parts: Vec<String>,
    pub(super) field_type: FilterFieldType,
    pub(super) test: FieldMatcher<P>,
    pub(super) negated: bool,
}

#[derive(Debug)]
pub(super) enum FieldMatcher<P = Matcher> {
    Text(String),
    Number(i64),
    Flag(bool),
    Contains(String),
    Matches(P),
    Empty,
}

/// Compiles an expression for records of a schema, and its regular expressions with `pattern`.
pub(super) fn compile<P>(
    expression: &Expression,
    schema: FilterSchema,
    pattern: impl Fn(&str) -> Result<P, FilterError>,
) -> Result<Expression<FieldTest<P>>, FilterError> {
    let compiler = Compiler { selectors: schema.selectors(), pattern: &pattern };
    expression.compile(&mut |written| compiler.test(written))
}

struct Compiler<'a, P> {
    selectors: Vec<KnownSelector>,
    pattern: &'a dyn Fn(&str) -> Result<P, FilterError>,
}

/// Compiles the regular expressions of one filter. They share its size equally.
#[derive(Debug)]
pub struct PatternCompiler {
    count: usize,
    len_max: usize,
}

impl<P> Compiler<'_, P> {
    fn test(&self, written: &Match) -> Result<FieldTest<P>, FilterError> {
        let Match { selector, test, negated } = written;
        let unsupported = |hint: String| FilterError::Operator {
            operator: written.operator(),
            selector: selector.dotted(),
            hint,
        };
        let (subject, parts, field_type) = match resolve_selector(&self.selectors, selector) {
            Ok(known) => {
                let parts = selector.0[selector.0.len() - known.parts..].to_vec();
                (known.subject, parts, known.field_type)
            }
            Err(known) if known == selector.0.len() => {
                return Err(unsupported("only its fields can be tested".to_owned()));
            }
            Err(known) => {
                let hint = hint(&self.selectors, &selector.dotted());
                let selector = selector.0[..=known].join(".");
                return Err(FilterError::Selector { selector, hint });
            }
        };
        let mistyped = |value: &str, why: String| FilterError::Value {
            value: value.to_owned(),
            selector: selector.dotted(),
            why,
        };
        let test = match (test, field_type) {
            (MatchTest::Equal(value), FilterFieldType::Text) => FieldMatcher::Text(value.clone()),
            (MatchTest::Equal(value), FilterFieldType::Number) => {
                FieldMatcher::Number(number(value).map_err(|why| mistyped(value, why))?)
            }
            (MatchTest::Equal(value), FilterFieldType::Flag) => {
                FieldMatcher::Flag(boolean::parse(value).ok_or_else(|| {
                    mistyped(value, format!("strconv.ParseBool: parsing {value:?}: invalid syntax"))
                })?)
            }
            (
                MatchTest::Contains(value),
                FilterFieldType::Text | FilterFieldType::Texts | FilterFieldType::Map,
            ) => FieldMatcher::Contains(value.clone()),
            (MatchTest::Matches(pattern), FilterFieldType::Text) => {
                FieldMatcher::Matches((self.pattern)(pattern)?)
            }
            (
                MatchTest::Empty,
                FilterFieldType::Texts | FilterFieldType::Map | FilterFieldType::Records,
            ) => FieldMatcher::Empty,
            (_, kind) => return Err(unsupported(format!("it supports {}", kind.operators()))),
        };
        Ok(FieldTest { subject, parts, field_type, test, negated: *negated })
    }
}

impl PatternCompiler {
    /// `len_max` is the size of all compiled expressions. Fails if there are too many.
    pub fn new(expression: &Expression, len_max: usize) -> Result<Self, FilterError> {
        let mut count = 0;
        expression.compile(&mut |written| {
            count += usize::from(matches!(written.test, MatchTest::Matches(_)));
            if count > PATTERNS_MAX { Err(FilterError::TooManyPatterns) } else { Ok(()) }
        })?;
        Ok(Self { count, len_max })
    }

    /// Fails if the expression is invalid or too large.
    pub fn compile(&self, pattern: &str) -> Result<Matcher, FilterError> {
        let Self { count, len_max } = *self;
        let share = |len: usize| len / count.max(1);
        Matcher::new(pattern, share(len_max), share(STATES_LEN_MAX)).map_err(|mut why| {
            if count > 1 && re2::syntax(pattern).is_ok() {
                why += &format!(" (the {count} expressions share {} KiB)", len_max / 1024);
            }
            FilterError::Pattern { pattern: pattern.to_owned(), why }
        })
    }

    /// Fails if the syntax of the expression is invalid.
    pub(super) fn check(pattern: &str) -> Result<(), FilterError> {
        let invalid = |why| FilterError::Pattern { pattern: pattern.to_owned(), why };
        re2::syntax(pattern).map(drop).map_err(invalid)
    }
}

/// Finds a selector. If there is none, returns how many of the names exist: all of them refer to an
/// object, which is not a field itself.
fn resolve_selector<'a>(
    selectors: &'a [KnownSelector],
    written: &Selector,
) -> Result<&'a KnownSelector, usize> {
    let names = &written.0;
    let mut known_max = 0;
    for selector in selectors {
        let steps = selector.path.split('.');
        let fits = |(name, step): &(&String, &str)| *step == ANY_KEY || *name == step;
        let known = names.iter().zip(steps.clone()).take_while(fits).count();
        if known == names.len() && known == steps.count() {
            return Ok(selector);
        }
        known_max = known_max.max(known);
    }
    Err(known_max)
}

/// Returns the valid selectors, and the most similar one.
fn hint(selectors: &[KnownSelector], written: &str) -> String {
    // The list does not show the many fields of proxies.
    let shown = selectors.iter().filter(|it| !matches!(it.subject, Subject::Proxy(..)));
    let known: Vec<&str> = shown.map(|it| it.path.as_str()).collect();
    let lower = written.to_ascii_lowercase();
    let distances =
        known.iter().map(|path| (strsim::osa_distance(&lower, &path.to_lowercase()), path));
    let nearest = distances.min_by_key(|(distance, _)| *distance);
    let suggestion = match nearest {
        Some((distance, path)) if distance * LETTERS_PER_TYPO <= written.len() => {
            format!("did you mean {path:?}? ")
        }
        _ => String::new(),
    };
    format!("{suggestion}use one of {}", known.join(", "))
}

/// Parses an integer like Go, in any of its bases.
fn number(written: &str) -> Result<i64, String> {
    let failed = |why: &str| format!("strconv.ParseInt: parsing {written:?}: {why}");
    let (negative, digits) = match written.as_bytes() {
        [b'-', ..] => (true, &written[1..]),
        [b'+', ..] => (false, &written[1..]),
        _ => (false, written),
    };
    let lower = digits.to_ascii_lowercase();
    let prefixes = [("0x", 16), ("0b", 2), ("0o", 8), ("0", 8)];
    let prefixed = prefixes.iter().find_map(|(prefix, radix)| {
        let rest = lower.strip_prefix(prefix).filter(|rest| !rest.is_empty())?;
        Some((rest, *radix))
    });
    let (digits, radix) = prefixed.unwrap_or((&lower, 10));
    if digits.is_empty() || !digits.chars().all(|char| char.is_digit(radix)) {
        return Err(failed("invalid syntax"));
    }
    let sign = if negative { "-" } else { "" };
    i64::from_str_radix(&format!("{sign}{digits}"), radix).map_err(|_| failed("value out of range"))
}
