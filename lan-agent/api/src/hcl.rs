//! Parser for HCL 1, the language of Consul's configuration files.
//!
//! ```text
//! document := item*                     items need no separator; a comma is allowed
//! item     := key "=" value | key label* block
//! key      := identifier | string      label := identifier | string
//! value    := string | heredoc | number | "true" | "false" | list | block
//! list     := "[" (value ",")* value? "]"
//! block    := "{" item* "}"
//! ```
//!
//! Repeated blocks become a list of objects, with or without `=`, and a label becomes an object that
//! contains its block. Of other repeated values, the last one wins. Errors include line and column, but
//! do not quote strings or words, which may be secrets. The nesting depth is limited, so that no input
//! can exhaust the stack.

mod scanner;

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use self::scanner::{Scanner, Token};

/// Maximum nesting of blocks and lists: far more than configurations need, and far less than the
/// stack allows.
const DEPTH_MAX: usize = 64;

/// Line and column, starting at 1. Columns count characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("{line}:{column}")]
pub struct TextPosition {
    pub line: usize,
    pub column: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{at}: {message}")]
pub struct SyntaxError {
    pub at: TextPosition,
    pub message: String,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Document {
    /// Always an object.
    pub value: Value,
    pub positions: Positions,
}

/// Where the parts of a document begin, by the dotted paths of their keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Positions {
    /// The first occurrence of each key.
    pub keys: BTreeMap<String, TextPosition>,
    /// The opening brace of each block, in the order of the text.
    pub blocks: BTreeMap<String, Vec<TextPosition>>,
    /// The first key whose value has replaced a different one.
    pub repeated: Option<(String, TextPosition)>,
}

pub fn parse(text: &str) -> Result<Document, SyntaxError> {
    let mut parser = HclParser {
        scanner: Scanner::new(text),
        path: Vec::new(),
        positions: Positions::default(),
    };
    let items = parser.items(Token::End, 0)?;
    Ok(Document { value: Value::Object(items), positions: parser.positions })
}

struct HclParser<'a> {
    scanner: Scanner<'a>,
    path: Vec<String>,
    positions: Positions,
}

impl HclParser<'_> {
    /// Parses items up to and including the closing token.
    fn items(&mut self, close: Token, depth: usize) -> Result<Map<String, Value>, SyntaxError> {
        let mut items = Map::new();
        loop {
            let (at, token) = self.scanner.next()?;
            match token {
                token if token == close => return Ok(items),
                Token::Comma if !items.is_empty() => {}
                Token::Identifier(key) | Token::Text(key) => {
                    self.path.push(key.clone());
                    self.positions.keys.entry(self.path.join(".")).or_insert(at);
                    let value = self.item(depth)?;
                    self.path.pop();
                    if add(&mut items, &key, value).is_some_and(|lost| lost != items[&key]) {
                        self.positions.repeated.get_or_insert((key, at));
                    }
                }
                token => {
                    let expected = if close == Token::End { "a key" } else { "a key or \"}\"" };
                    return Err(unexpected(at, expected, &token));
                }
            }
        }
    }

    /// Parses what follows a key.
    fn item(&mut self, depth: usize) -> Result<Value, SyntaxError> {
        let (at, token) = self.scanner.next()?;
        match token {
            Token::Equals => {
                let (at, token) = self.scanner.next()?;
                self.value(at, token, depth)
            }
            Token::BlockOpen => Ok(Value::Object(self.block(at, depth)?)),
            Token::Identifier(label) | Token::Text(label) => {
                self.path.push(label.clone());
                let inner = self.labelled_block(depth)?;
                self.path.pop();
                Ok(Value::Object(Map::from_iter([(label, inner)])))
            }
            token => Err(unexpected(at, "\"=\", a label or \"{\"", &token)),
        }
    }

    /// Parses further labels and their block.
    fn labelled_block(&mut self, depth: usize) -> Result<Value, SyntaxError> {
        if depth >= DEPTH_MAX {
            let (at, _) = self.scanner.next()?;
            return Err(too_deep(at));
        }
        let (at, token) = self.scanner.next()?;
        match token {
            Token::BlockOpen => Ok(Value::Object(self.block(at, depth)?)),
            Token::Identifier(label) | Token::Text(label) => {
                self.path.push(label.clone());
                let inner = self.labelled_block(depth + 1)?;
                self.path.pop();
                Ok(Value::Object(Map::from_iter([(label, inner)])))
            }
            token => Err(unexpected(at, "\"{\" after a label", &token)),
        }
    }

    fn block(&mut self, at: TextPosition, depth: usize) -> Result<Map<String, Value>, SyntaxError> {
        if depth >= DEPTH_MAX {
            return Err(too_deep(at));
        }
        self.positions.blocks.entry(self.path.join(".")).or_default().push(at);
        self.items(Token::BlockClose, depth + 1)
    }

    fn value(
        &mut self,
        at: TextPosition,
        token: Token,
        depth: usize,
    ) -> Result<Value, SyntaxError> {
        match token {
            Token::Text(text) => Ok(Value::String(text)),
            Token::Number(number) => Ok(Value::Number(number)),
            Token::Identifier(word) if word == "true" => Ok(Value::Bool(true)),
            Token::Identifier(word) if word == "false" => Ok(Value::Bool(false)),
            Token::Identifier(_) => Err(SyntaxError {
                at,
                message: "expected a value: put a string in double quotes".to_owned(),
            }),
            Token::ListOpen => self.list(at, depth),
            Token::BlockOpen => Ok(Value::Object(self.block(at, depth)?)),
            token => Err(unexpected(at, "a value", &token)),
        }
    }

    fn list(&mut self, at: TextPosition, depth: usize) -> Result<Value, SyntaxError> {
        if depth >= DEPTH_MAX {
            return Err(too_deep(at));
        }
        let mut values = Vec::new();
        loop {
            let (at, token) = self.scanner.next()?;
            if token == Token::ListClose {
                return Ok(Value::Array(values));
            }
            values.push(self.value(at, token, depth + 1)?);
            match self.scanner.next()? {
                (_, Token::Comma) => {}
                (_, Token::ListClose) => return Ok(Value::Array(values)),
                (at, token) => return Err(unexpected(at, "\",\" or \"]\"", &token)),
            }
        }
    }
}

/// Adds a block to the earlier blocks with its key. Any other value replaces the earlier one, which is returned.
fn add(items: &mut Map<String, Value>, key: &str, value: Value) -> Option<Value> {
    match items.get_mut(key).filter(|_| value.is_object()) {
        Some(Value::Array(blocks)) => blocks.push(value),
        Some(first @ Value::Object(_)) => *first = Value::Array(vec![first.take(), value]),
        _ => return items.insert(key.to_owned(), value),
    }
    None
}

fn unexpected(at: TextPosition, expected: &str, found: &Token) -> SyntaxError {
    SyntaxError { at, message: format!("expected {expected}, found {found}") }
}

fn too_deep(at: TextPosition) -> SyntaxError {
    SyntaxError { at, message: format!("nested deeper than {DEPTH_MAX} levels") }
}

#[cfg(test)]
mod tests;
