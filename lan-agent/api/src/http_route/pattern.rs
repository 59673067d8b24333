//! Regular expressions in routes and intentions. They must match the whole text.
//!
//! Envoy evaluates them with RE2, and the built-in proxy with the crate `regex`. Only the syntax that
//! both understand in the same way is valid. Servers compile an expression once, when it is written;
//! afterwards they only check its syntax.

use std::sync::OnceLock;

use regex::Regex;
use regex_syntax::ast::{
    self, AssertionKind, Ast, ClassSetItem, ClassUnicode, ClassUnicodeKind, Flag, Flags,
    FlagsItemKind, GroupKind, HexLiteralKind, Literal, LiteralKind, Repetition, RepetitionKind,
    RepetitionRange,
};
use serde::{Deserialize, Serialize};

use crate::{catalog::Text, json_record::FieldError, re2};

/// Largest size of the compiled expressions of one entry. Each caller's proxy has them.
const ENTRY_LEN_MAX: usize = 16 * re2::COMPILED_LEN_MAX;

/// RE2's limit for a counted repetition, multiplied by those around it.
const REPETITIONS_MAX: u64 = 1000;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Pattern {
    text: Text,
    #[serde(skip)]
    compiled: OnceLock<Result<Regex, String>>,
    #[serde(skip)]
    ignoring_case: OnceLock<Box<Self>>,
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
        let compiled = self.compiled.get_or_init(|| self.compile(re2::COMPILED_LEN_MAX));
        compiled.as_ref().is_ok_and(|regex| regex.is_match(text))
    }

    pub fn new(text: impl Into<Text>) -> Self {
        Self { text: text.into(), compiled: OnceLock::new(), ignoring_case: OnceLock::new() }
    }

    pub fn ignoring_case(&self) -> &Self {
        self.ignoring_case.get_or_init(|| Box::new(self.within("(?i)", "")))
    }

    /// Returns an expression that contains this one as a group.
    pub fn within(&self, before: &str, after: &str) -> Self {
        // A quotation may lack its end.
        let is_open = re2::translate(&format!("{})", self.text)).ends_with("\\)")
            && self.text.contains("\\Q");
        Self::new(format!("{before}(?:{}{}){after}", self.text, if is_open { "\\E" } else { "" }))
    }

    /// Removes `^` and `$` at its ends, which have no effect there.
    pub(crate) fn without_anchors(&self) -> Self {
        let text = self.text.strip_prefix('^').filter(|it| !it.starts_with(['*', '+', '?', '{']));
        let text = text.unwrap_or(&self.text);
        let is_anchor = |rest: &&str| !rest.ends_with('\\') && !rest.contains("\\Q");
        Self::new(text.strip_suffix('$').filter(is_anchor).unwrap_or(text))
    }

    /// Compiles all expressions of an entry. This may take seconds.
    pub(crate) fn check_sizes(all: &[&Self]) -> Result<(), FieldError> {
        let len_max = re2::COMPILED_LEN_MAX.min(ENTRY_LEN_MAX / all.len().max(1));
        all.iter().try_for_each(|pattern| {
            let invalid = |reason| {
                let share = format!(" The {} expressions of this entry share 16 MiB.", all.len());
                let share = if len_max < re2::COMPILED_LEN_MAX { &share } else { "" };
                format!("invalid regular expression {:?}: {reason}{share}", pattern.text)
            };
            pattern.compile(len_max).map(drop).map_err(|reason| FieldError::new(invalid(reason)))
        })
    }

    /// Checks the syntax.
    pub(super) fn check(&self) -> Result<(), FieldError> {
        let invalid =
            |reason: String| FieldError::new(format!("invalid regular expression: {reason}"));
        ast::visit(&re2::syntax(&self.text).map_err(invalid)?, Re2Check(vec![1]))
            .map_err(|what| invalid(format!("Envoy (RE2) does not support {what}")))
    }

    fn compile(&self, len_max: usize) -> Result<Regex, String> {
        re2::compile(self.within("^", "$").as_str(), len_max)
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
            // The translation of a word boundary.
            Ast::Group(group) if matches!(*group.ast, Ast::Assertion(_)) => Ok(()),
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
            ClassSetItem::Literal(literal) => check_literal(literal),
            ClassSetItem::Range(range) => {
                check_literal(&range.start).and(check_literal(&range.end))
            }
            ClassSetItem::Unicode(class) => check_class(class),
            _ => Ok(()),
        }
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
