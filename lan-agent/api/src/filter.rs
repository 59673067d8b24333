//! Filters (`?filter=`) select records in the language of go-bexpr, as in Consul 1.8.
//!
//! ```text
//! text ──parse──▶ Expression ──compile, for a FilterSchema──▶ Filter ──matches(FilterRecord)──▶ bool
//!
//! Service.Meta.version == "2" and ("canary" in Service.Tags or Checks.Status != passing)
//! ```
//!
//! A [`FilterSchema`] defines the selectors of an endpoint and their types, so all errors in a
//! filter are found when it is compiled. Evaluation borrows from the records. Filters come from
//! clients: their length and nesting are limited, and the size and the work of regular expressions
//! ([`Filter::check_work`]).
//!
//! Two rules may be surprising. A test on a list of records (`Checks.Status`) is true if it is true
//! for any of them, also with `!=`. A test on a missing key of a map is false, and its negation
//! true.

mod error;
mod evaluate;
mod expression;
mod parse;
mod program;
mod quote;
mod schema;

#[cfg(any(test, feature = "fixtures"))]
mod fixture;
#[cfg(test)]
mod tests;

use std::{borrow::Cow, convert::Infallible};

pub use error::FilterError;
pub use evaluate::{FilterRecord, IdentityView};
pub use expression::{Expression, Match, MatchTest, Selector};
pub use parse::parse;
pub use program::PatternCompiler;
pub use schema::FilterSchema;

use crate::{catalog::CatalogLookup, re2};

/// Longest expression in bytes: some hundred tests, so that a request cannot keep a server busy.
pub const LEN_MAX: usize = 8 * 1024;

/// Deepest nesting of `not` and parentheses: more than any useful filter, far less than the stack
/// allows.
pub const DEPTH_MAX: usize = 64;

/// Most regular expressions in a filter.
pub const PATTERNS_MAX: usize = 16;

/// Largest size of all compiled regular expressions of a filter.
pub const PATTERNS_LEN_MAX: usize = re2::COMPILED_LEN_MAX;

/// Room for the states that they reach in all records together: about two thousand.
const STATES_LEN_MAX: usize = 512 * 1024;

/// Tells whether a filter may have regular expressions. Compiling them can take 20 ms, which is too long for
/// the threads that serve requests.
pub fn has_patterns(text: &str) -> bool {
    text.contains("matches")
}

/// Returns a filter without the terms that test the status of checks. The rest selects the same instances whether they
/// work or fail. An invalid filter stays as it is.
///
/// Example: `Service.Meta.version == 2 and Checks.Status != passing` becomes `Service.Meta.version == 2`.
pub fn without_check_status(text: &str) -> Cow<'_, str> {
    // Most filters do not have to be parsed.
    let terms = text.contains("Status").then(|| parse::parse_terms(text));
    let Some(Ok(terms)) = terms else { return text.into() };

    let reject_status = &mut |test: &Match| {
        if test.selector.0 == ["Checks", "Status"] { Err(()) } else { Ok(()) }
    };
    let kept = terms.iter().filter(|(_, term)| term.compile(reject_status).is_ok());
    Vec::from_iter(kept.map(|(written, _)| *written)).join(" and ").into()
}

/// A compiled filter.
#[derive(Debug, Default)]
pub struct Filter {
    /// `None` matches everything.
    program: Option<Expression<program::FieldTest>>,
}

impl Filter {
    /// Compiles an expression. An empty one matches everything.
    pub fn compile(text: &str, schema: FilterSchema) -> Result<Self, FilterError> {
        Self::compile_within(text, schema, PATTERNS_LEN_MAX)
    }

    /// The same with less room for its regular expressions.
    pub(crate) fn compile_within(
        text: &str,
        schema: FilterSchema,
        patterns_len_max: usize,
    ) -> Result<Self, FilterError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let expression = parse(text)?;
        let patterns = PatternCompiler::new(&expression, patterns_len_max)?;
        let program = program::compile(&expression, schema, |it| patterns.compile(it))?;
        Ok(Self { program: Some(program) })
    }

    /// Rejects an invalid filter of a lookup quickly: of regular expressions, it only checks the syntax.
    pub fn check_lookup(lookup: &CatalogLookup) -> Result<(), FilterError> {
        let text = &lookup.selection.filter;
        match FilterSchema::for_subject(&lookup.subject) {
            Some(schema) if !text.is_empty() => {
                program::compile(&parse(text)?, schema, PatternCompiler::check).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Compiles the filter of a lookup. It is ignored for endpoints that have no filters in Consul.
    pub fn for_lookup(lookup: &CatalogLookup) -> Result<Self, FilterError> {
        match FilterSchema::for_subject(&lookup.subject) {
            Some(schema) => Self::compile(&lookup.selection.filter, schema),
            None => Ok(Self::default()),
        }
    }

    /// Fails if a regular expression has given up, so that results of [`Filter::matches`] are wrong.
    pub fn check_work(&self) -> Result<(), FilterError> {
        let check = &mut |test: &program::FieldTest| match &test.test {
            program::FieldMatcher::Matches(it) if it.is_exhausted() => {
                Err(FilterError::TooExpensive)
            }
            _ => Ok(()),
        };
        self.program.as_ref().map_or(Ok(()), |program| program.compile(check).map(drop))
    }

    /// Returns whether the filter matches a record. Call [`Filter::check_work`] after the last one.
    pub fn matches(&self, record: &impl FilterRecord) -> bool {
        let test = |test: &program::FieldTest| Ok::<_, Infallible>(test.matches(record));
        self.program.as_ref().is_none_or(|program| program.evaluate(&test) == Ok(true))
    }
}
