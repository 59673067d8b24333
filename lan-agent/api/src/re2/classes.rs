//! Limits the time for compiling an expression that ignores the case.
//!
//! The crate `regex` looks up the other case of each character of a class. That takes milliseconds for
//! `(?i)\p{Any}`, and its limit of the size only applies afterwards.

use regex_syntax::{
    ast::{self, Ast, ClassSetItem, ClassUnicode, Flag, Flags, parse::Parser},
    hir::{Class, HirKind},
};

/// Characters for each byte that the compiled expression may have.
const CHARACTERS_PER_BYTE: usize = 8;

const ALL_CHARACTERS: usize = char::MAX as usize;

/// Counts the characters of all classes after the first `(?i)`. Fails above the limit.
struct Counter<'a> {
    pattern: &'a str,
    ignores_case: bool,
    remaining: usize,
}

/// `pattern` is translated. Errors of the syntax are left to the compiler.
pub(super) fn check(pattern: &str, len_max: usize) -> Result<(), String> {
    let Ok(ast) = Parser::new().parse(pattern) else { return Ok(()) };
    let remaining = len_max.saturating_mul(CHARACTERS_PER_BYTE);
    ast::visit(&ast, Counter { pattern, ignores_case: false, remaining }).map_err(|()| {
        "too many large classes ignore the case: remove (?i), or use . or smaller classes"
            .to_owned()
    })
}

impl Counter<'_> {
    fn add(&mut self, count: impl FnOnce(&str) -> usize) -> Result<(), ()> {
        if self.ignores_case {
            self.remaining = self.remaining.checked_sub(count(self.pattern)).ok_or(())?;
        }
        Ok(())
    }

    fn add_named(&mut self, class: &ClassUnicode) -> Result<(), ()> {
        self.add(|pattern| {
            let parsed =
                regex_syntax::parse(&pattern[class.span.start.offset..class.span.end.offset]);
            match parsed.map(|it| it.into_kind()) {
                Ok(HirKind::Class(Class::Unicode(members))) if !class.is_negated() => {
                    members.iter().map(|range| range.len()).sum()
                }
                _ => ALL_CHARACTERS,
            }
        })
    }
}

impl ast::Visitor for Counter<'_> {
    type Output = ();
    type Err = ();

    fn finish(self) -> Result<(), ()> {
        Ok(())
    }

    fn visit_pre(&mut self, ast: &Ast) -> Result<(), ()> {
        let enables = |flags: &Flags| flags.flag_state(Flag::CaseInsensitive) == Some(true);
        match ast {
            Ast::Flags(set) => self.ignores_case |= enables(&set.flags),
            Ast::Group(group) => self.ignores_case |= group.flags().is_some_and(enables),
            Ast::ClassUnicode(class) => self.add_named(class)?,
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), ()> {
        match item {
            ClassSetItem::Range(range) => {
                self.add(|_| range.end.c as usize - range.start.c as usize)
            }
            ClassSetItem::Unicode(class) => self.add_named(class),
            ClassSetItem::Ascii(class) if class.negated => self.add(|_| ALL_CHARACTERS),
            ClassSetItem::Bracketed(class) if class.negated => self.add(|_| ALL_CHARACTERS),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::re2::{COMPILED_LEN_MAX, compile, parse};

    #[test]
    fn many_large_classes_cannot_ignore_the_case() {
        for class in
            [r"\p{Any}", r"\P{Any}", r"[\x{0}-\x{10ffff}]", r"[a\W]", "[a[:^digit:]]", r"[a\PL]"]
        {
            let many = class.repeat(10);
            assert!(compile(&many, COMPILED_LEN_MAX).is_ok(), "{class}");
            for pattern in [format!("(?i){many}"), format!("a(?si:{many})")] {
                let error = compile(&pattern, COMPILED_LEN_MAX).unwrap_err();
                assert!(error.starts_with("too many large classes"), "{pattern}: {error}");
                assert_eq!(parse(&pattern), None);
            }
        }
        let usual = format!(r"(?i)\pL+[\s\S]*{}", r"[^/]+/\S\w.".repeat(50));
        assert!(compile(&usual, COMPILED_LEN_MAX).is_ok());
    }
}
