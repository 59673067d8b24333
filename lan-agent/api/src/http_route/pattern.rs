//! Regular expressions in routes and intentions. They must match the whole text.
//!
//! Envoy evaluates them with RE2, and the built-in proxy with the crate `regex`. Only the syntax that
//! both understand in the same way is valid.

use std::sync::OnceLock;

use regex::{Regex, RegexBuilder};
use regex_syntax::ast::{
    self, AssertionKind, Ast, ClassSetBinaryOp, ClassSetItem, ClassUnicode, ClassUnicodeKind, Flag,
    Flags, FlagsItemKind, GroupKind, HexLiteralKind, Literal, LiteralKind, Repetition,
    RepetitionKind, RepetitionRange, parse::Parser,
};
use serde::{Deserialize, Serialize};

use crate::{catalog::Text, json_record::FieldError};

/// Largest compiled expression, in bytes.
const COMPILED_LEN_MAX: usize = 1 << 20;

/// RE2's limit for a counted repetition, multiplied by those around it.
const REPETITIONS_MAX: u64 = 1000;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Pattern {
    text: Text,
    #[serde(skip)]
    compiled: OnceLock<Result<Regex, regex::Error>>,
}

/// Finds syntax that RE2 lacks. Has the product of the counts of each enclosing repetition.
struct Re2Check(Vec<u64>);

/// What RE2 lacks.
type Extension = &'static str;

impl Pattern {
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// An invalid expression matches nothing.
    pub fn matches(&self, text: &str) -> bool {
        self.compiled().as_ref().is_ok_and(|regex| regex.is_match(text))
    }

    pub(super) fn check(&self) -> Result<(), FieldError> {
        let invalid =
            |reason: String| FieldError::new(format!("invalid regular expression: {reason}"));
        let ast = Parser::new().parse(&self.text).map_err(|it| invalid(it.kind().to_string()))?;
        ast::visit(&ast, Re2Check(vec![1]))
            .map_err(|what| invalid(format!("Envoy (RE2) does not support {what}")))?;
        let compiled = self.compiled().as_ref().map(drop);
        compiled.map_err(|error| invalid(error.to_string().lines().last().unwrap_or("").into()))
    }

    fn compiled(&self) -> &Result<Regex, regex::Error> {
        let whole = || format!("^(?:{})$", self.text);
        self.compiled
            .get_or_init(|| RegexBuilder::new(&whole()).size_limit(COMPILED_LEN_MAX).build())
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl ast::Visitor for Re2Check {
    type Output = ();
    type Err = Extension;

    fn finish(self) -> Result<(), Extension> {
        Ok(())
    }

    fn visit_pre(&mut self, ast: &Ast) -> Result<(), Extension> {
        use AssertionKind::{
            EndLine, EndText, NotWordBoundary, StartLine, StartText, WordBoundary,
        };
        match ast {
            Ast::Flags(set) => check_flags(&set.flags),
            Ast::Group(group) => match &group.kind {
                GroupKind::NonCapturing(flags) => check_flags(flags),
                GroupKind::CaptureName { name, .. } => {
                    let is_plain = name.name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
                    require(is_plain, "this name of a group")
                }
                GroupKind::CaptureIndex(_) => Ok(()),
            },
            Ast::Assertion(assertion) => match assertion.kind {
                StartLine | EndLine | StartText | EndText | WordBoundary | NotWordBoundary => {
                    Ok(())
                }
                _ => Err("this word boundary"),
            },
            Ast::Literal(literal) => check_literal(literal),
            Ast::ClassUnicode(class) => check_class(class),
            Ast::Repetition(repetition) => {
                let product = self.0.last().unwrap_or(&1) * count(repetition);
                self.0.push(product);
                require(!matches!(*repetition.ast, Ast::Repetition(_)), "a repeated repetition")?;
                require(product <= REPETITIONS_MAX, "more than 1000 repetitions")
            }
            _ => Ok(()),
        }
    }

    fn visit_post(&mut self, ast: &Ast) -> Result<(), Extension> {
        if let Ast::Repetition(_) = ast {
            self.0.pop();
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Extension> {
        match item {
            ClassSetItem::Bracketed(_) => Err("nested classes"),
            ClassSetItem::Literal(literal) => check_literal(literal),
            ClassSetItem::Range(range) => {
                check_literal(&range.start).and(check_literal(&range.end))
            }
            ClassSetItem::Unicode(class) => check_class(class),
            _ => Ok(()),
        }
    }

    fn visit_class_set_binary_op_pre(&mut self, _: &ClassSetBinaryOp) -> Result<(), Extension> {
        Err("operations on classes")
    }
}

fn require(holds: bool, otherwise: Extension) -> Result<(), Extension> {
    holds.then_some(()).ok_or(otherwise)
}

fn count(repetition: &Repetition) -> u64 {
    use RepetitionRange::{AtLeast, Bounded, Exactly};
    match repetition.op.kind {
        RepetitionKind::Range(Exactly(count) | AtLeast(count) | Bounded(_, count)) => {
            count.max(1).into()
        }
        _ => 1,
    }
}

fn check_flags(flags: &Flags) -> Result<(), Extension> {
    let lacking = [Flag::Unicode, Flag::CRLF, Flag::IgnoreWhitespace].map(FlagsItemKind::Flag);
    require(flags.items.iter().all(|item| !lacking.contains(&item.kind)), "the flags u, R and x")
}

fn check_literal(literal: &Literal) -> Result<(), Extension> {
    match &literal.kind {
        LiteralKind::HexFixed(kind) | LiteralKind::HexBrace(kind) => {
            require(*kind == HexLiteralKind::X, "\\u: use \\x{...}")
        }
        _ => Ok(()),
    }
}

/// RE2 knows other names, too, but not all of those that `regex` knows.
fn check_class(class: &ClassUnicode) -> Result<(), Extension> {
    let name = match &class.kind {
        ClassUnicodeKind::OneLetter(letter) => &letter.to_string(),
        ClassUnicodeKind::Named(name) => name,
        ClassUnicodeKind::NamedValue { .. } => "",
    };
    require(["L", "Ll", "Lu", "M", "N", "Nd", "P", "S", "Z"].contains(&name), "this Unicode class")
}
