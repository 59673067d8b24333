//! Errors in filters, with Consul's messages and, where these do not help, additional hints.

use crate::error::RpcError;

use super::{DEPTH_MAX, LEN_MAX, PATTERNS_MAX};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    #[error("the expression has {0} bytes, more than {LEN_MAX}")]
    TooLong(usize),
    /// The text is not a valid expression. Line and column start at 1, the offset at 0 and in
    /// bytes.
    #[error("{line}:{column} ({offset}): {message}")]
    Syntax {
        line: usize,
        /// In characters.
        column: usize,
        offset: usize,
        message: String,
    },
    #[error("\"not\" and parentheses are nested more than {DEPTH_MAX} deep")]
    TooDeep,
    /// The records of the endpoint have no such field.
    #[error("Selector {selector:?} is not valid: {hint}")]
    Selector {
        selector: String,
        /// The valid selectors.
        hint: String,
    },
    /// The type of the field does not support the operator.
    #[error("Invalid match operator {operator:?} for selector {selector:?}: {hint}")]
    Operator {
        /// Consul's name of the operator.
        operator: &'static str,
        selector: String,
        /// The supported operators.
        hint: String,
    },
    /// The value does not have the type of the field.
    #[error("Failed to coerce value {value:?} for selector {selector:?}: {why}")]
    Value { value: String, selector: String, why: String },
    /// The regular expression is invalid or too large.
    #[error("Failed to compile regular expression {pattern:?}: {why}")]
    Pattern { pattern: String, why: String },
    #[error("more than {PATTERNS_MAX} regular expressions in one filter")]
    TooManyPatterns,
    #[error(
        "a regular expression takes too long for these records: begin it with ^, or use smaller counts in {{...}}"
    )]
    TooExpensive,
}

impl From<FilterError> for RpcError {
    fn from(error: FilterError) -> Self {
        RpcError::Bad(format!("Failed to create boolean expression evaluator: {error}"))
    }
}
