//! Parses filter expressions.
//!
//! ```text
//! or_expression  := and_expression ( _ "or" _ and_expression )*
//! and_expression := unary ( _ "and" _ unary )*
//! unary          := "not" _ unary | "(" or_expression ")" | match
//! match          := selector ( "==" | "!=" | "contains" | "matches" | "not contains" | "not matches" ) value
//!                 | selector ( "is empty" | "is not empty" )
//!                 | value ( "in" | "not in" ) selector
//! selector       := name ( "." name | "[" text "]" )*
//! value          := selector | number | text
//! text           := "..." with Go's escapes | `...` as it is
//! ```
//!
//! Keywords are separated by spaces, which are optional around `==`, `!=` and parentheses. A
//! selector can be used as a value: the text of its names, separated by dots. There are no reserved
//! words: if the text after `not` is invalid, `not` is tried as a value.

use super::{
    DEPTH_MAX, FilterError, LEN_MAX,
    expression::{Expression, Match, MatchTest, Selector},
    quote::unquote,
};

/// Parses an expression, which must not be empty.
pub fn parse(text: &str) -> Result<Expression, FilterError> {
    if text.len() > LEN_MAX {
        return Err(FilterError::TooLong(text.len()));
    }
    let mut parser = FilterParser { text, position: 0 };
    parser.skip_spaces();
    let expression = parser.or_expression(0)?;
    parser.skip_spaces();
    if parser.rest().is_empty() {
        Ok(expression)
    } else {
        Err(parser.expected("\"and\", \"or\" or the end"))
    }
}

/// Splits a valid expression at each `and` on its top level. Returns the terms with their texts.
pub(super) fn parse_terms(text: &str) -> Result<Vec<(&str, Expression)>, FilterError> {
    let whole = parse(text)?;
    if !matches!(whole, Expression::All(_)) {
        return Ok(vec![(text, whole)]);
    }

    let mut parser = FilterParser { text, position: 0 };
    parser.skip_spaces();
    let mut terms = Vec::new();
    loop {
        let start = parser.position;
        let term = parser.unary(0)?;
        terms.push((&text[start..parser.position], term));
        if !parser.between_spaces("and") {
            return Ok(terms);
        }
    }
}

struct FilterParser<'a> {
    text: &'a str,
    position: usize,
}

/// What is to the left of an operator.
enum LeftOperand {
    Selector(Selector),
    Value(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    Equal,
    Contains,
    Matches,
    Empty,
    In,
}

type ParseResult<T> = Result<T, FilterError>;

impl<'a> FilterParser<'a> {
    fn or_expression(&mut self, depth: usize) -> ParseResult<Expression> {
        let mut terms = vec![self.and_expression(depth)?];
        while self.between_spaces("or") {
            terms.push(self.and_expression(depth)?);
        }
        Ok(combine(terms, Expression::Any))
    }

    fn and_expression(&mut self, depth: usize) -> ParseResult<Expression> {
        let mut terms = vec![self.unary(depth)?];
        while self.between_spaces("and") {
            terms.push(self.unary(depth)?);
        }
        Ok(combine(terms, Expression::All))
    }

    fn unary(&mut self, depth: usize) -> ParseResult<Expression> {
        if depth > DEPTH_MAX {
            return Err(FilterError::TooDeep);
        }
        let start = self.position;
        if self.take("not") && self.skip_spaces() {
            return match self.unary(depth + 1) {
                Ok(inner) => Ok(Expression::Not(Box::new(inner))),
                Err(error) => {
                    self.position = start;
                    self.test().map_err(|_| error)
                }
            };
        }
        self.position = start;
        if !self.take("(") {
            return self.test();
        }
        self.skip_spaces();
        let inner = self.or_expression(depth + 1)?;
        self.skip_spaces();
        if self.take(")") { Ok(inner) } else { Err(self.expected("\"and\", \"or\" or \")\"")) }
    }

    fn test(&mut self) -> ParseResult<Expression> {
        let left = match self.rest().bytes().next() {
            Some(b'"' | b'`') => LeftOperand::Value(self.quoted()?),
            Some(b'-' | b'0'..=b'9') => LeftOperand::Value(self.number()?),
            _ => match self.selector()? {
                Some(selector) => LeftOperand::Selector(selector),
                None => return Err(self.expected("a selector, a value, \"not\" or \"(\"")),
            },
        };
        let before = self.position;
        let (operator, negated) = self.operator()?;
        let (selector, test) = match (left, operator) {
            (left, Operator::In) => {
                let value = match left {
                    LeftOperand::Selector(selector) => selector.dotted(),
                    LeftOperand::Value(value) => value,
                };
                let Some(selector) = self.selector()? else {
                    return Err(self.expected("a selector"));
                };
                (selector, MatchTest::Contains(value))
            }
            (LeftOperand::Selector(selector), Operator::Empty) => (selector, MatchTest::Empty),
            (LeftOperand::Selector(selector), Operator::Equal) => {
                (selector, MatchTest::Equal(self.value()?))
            }
            (LeftOperand::Selector(selector), Operator::Contains) => {
                (selector, MatchTest::Contains(self.value()?))
            }
            (LeftOperand::Selector(selector), Operator::Matches) => {
                (selector, MatchTest::Matches(self.value()?))
            }
            (LeftOperand::Value(_), _) => {
                self.position = before;
                return Err(self.expected("\"in\" or \"not in\" after a value"));
            }
        };
        Ok(Expression::Match(Match { selector, test, negated }))
    }

    fn operator(&mut self) -> ParseResult<(Operator, bool)> {
        let before = self.position;
        let spaced = self.skip_spaces();
        for (sign, negated) in [("==", false), ("!=", true)] {
            if self.take(sign) {
                self.skip_spaces();
                return Ok((Operator::Equal, negated));
            }
        }
        if spaced {
            if self.take("is") && self.skip_spaces() {
                let negated = self.take("not") && self.skip_spaces();
                if self.take("empty") {
                    return Ok((Operator::Empty, negated));
                }
                return Err(self.expected("\"empty\" or \"not empty\""));
            }
            let negated = self.take("not") && self.skip_spaces();
            for (word, operator) in [
                ("in", Operator::In),
                ("contains", Operator::Contains),
                ("matches", Operator::Matches),
            ] {
                let start = self.position;
                if self.take(word) && self.skip_spaces() {
                    return Ok((operator, negated));
                }
                self.position = start;
            }
        }
        self.position = before;
        self.skip_spaces();
        Err(self.expected(
            "an operator (==, !=, in, not in, contains, not contains, is empty, is not empty, \
             matches, not matches)",
        ))
    }

    fn value(&mut self) -> ParseResult<String> {
        match self.rest().bytes().next() {
            Some(b'"' | b'`') => self.quoted(),
            Some(b'-' | b'0'..=b'9') => self.number(),
            _ => match self.selector()? {
                Some(selector) => Ok(selector.dotted()),
                None => Err(self.expected("a value")),
            },
        }
    }

    /// Parses a selector, if there is one here.
    fn selector(&mut self) -> ParseResult<Option<Selector>> {
        let Some(first) = self.identifier() else { return Ok(None) };
        let mut names = vec![first];
        loop {
            let before = self.position;
            if self.take(".") {
                let Some(name) = self.identifier() else {
                    self.position = before;
                    return Err(self.expected("a name after \".\""));
                };
                names.push(name);
            } else if self.take("[") {
                self.skip_spaces();
                if !self.rest().starts_with(['"', '`']) {
                    return Err(self.error_here("Invalid index: expected a quoted string"));
                }
                names.push(self.quoted()?);
                self.skip_spaces();
                if !self.take("]") {
                    return Err(self.error_here("Unclosed index expression"));
                }
            } else {
                return Ok(Some(Selector(names)));
            }
        }
    }

    fn identifier(&mut self) -> Option<String> {
        let rest = self.rest();
        rest.bytes().next().filter(u8::is_ascii_alphabetic)?;
        let inside = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        let len = rest.bytes().take_while(|byte| inside(*byte)).count();
        self.position += len;
        Some(rest[..len].to_owned())
    }

    fn number(&mut self) -> ParseResult<String> {
        let rest = self.rest();
        let end = rest.find([' ', '\t', '\r', '\n', ')']).unwrap_or(rest.len());
        let written = &rest[..end];
        let digits = written.strip_prefix('-').unwrap_or(written);
        let (whole, part) = digits.split_once('.').unwrap_or((digits, "0"));
        let all_digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        if !all_digits(whole) || !all_digits(part) || (whole.len() > 1 && whole.starts_with('0')) {
            return Err(self.error_here("Invalid number literal: other values need quotes"));
        }
        self.position += end;
        Ok(written.to_owned())
    }

    fn quoted(&mut self) -> ParseResult<String> {
        let rest = self.rest();
        let raw = rest.starts_with('`');
        let inside = &rest[1..];
        let end = if raw { inside.find('`') } else { end_of_quoted(inside) };
        let Some(end) = end else { return Err(self.error_here("Unterminated string literal")) };
        let inside = &inside[..end];
        // As in Go, where raw strings have no carriage returns.
        let text = if raw { Some(inside.replace('\r', "")) } else { unquote(inside) };
        let Some(text) = text else {
            return Err(self
                .error_here("invalid syntax: the string has an escape that Go does not support"));
        };
        self.position += end + 2;
        Ok(text)
    }

    fn rest(&self) -> &'a str {
        &self.text[self.position..]
    }

    fn take(&mut self, word: &str) -> bool {
        let found = self.rest().starts_with(word);
        if found {
            self.position += word.len();
        }
        found
    }

    /// Skips spaces; returns whether there were any.
    fn skip_spaces(&mut self) -> bool {
        let rest = self.rest();
        let len = rest.len() - rest.trim_start_matches([' ', '\t', '\r', '\n']).len();
        self.position += len;
        len > 0
    }

    fn between_spaces(&mut self, word: &str) -> bool {
        let before = self.position;
        let found = self.skip_spaces() && self.take(word) && self.skip_spaces();
        if !found {
            self.position = before;
        }
        found
    }

    fn expected(&self, expectation: &str) -> FilterError {
        let found = match self.rest().chars().next() {
            Some(char) => format!("{char:?}"),
            None => "the end".to_owned(),
        };
        self.error_here(&format!("no match found, expected {expectation}, found {found}"))
    }

    fn error_here(&self, message: &str) -> FilterError {
        let before = &self.text[..self.position];
        let line_start = before.rfind('\n').map_or(0, |at| at + 1);
        FilterError::Syntax {
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
            offset: self.position,
            message: message.to_owned(),
        }
    }
}

fn combine(mut terms: Vec<Expression>, many: fn(Vec<Expression>) -> Expression) -> Expression {
    match terms.pop() {
        Some(only) if terms.is_empty() => only,
        last => {
            terms.extend(last);
            many(terms)
        }
    }
}

/// Returns the position of the closing quote, ignoring escaped ones.
fn end_of_quoted(text: &str) -> Option<usize> {
    let mut escaped = false;
    text.bytes().position(|byte| {
        let ends = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    })
}
