//! Limits the time for compiling the classes of an expression.
//!
//! The crate `regex` builds all classes before its limit of the size applies. `\pL` takes 20 µs, also if it adds
//! nothing to `[\pL\pL]`. `(?i)\p{Any}` takes milliseconds, because the other case of each character is looked up.

use regex_syntax::{
    ast::{self, Ast, ClassSetItem, ClassUnicode, Flag, Flags, parse::Parser},
    hir::{Class, HirKind},
};

/// Characters for each byte that the compiled expression may have.
const CHARACTERS_PER_BYTE: usize = 8;

/// The least that a named class counts, in bytes.
const NAMED_LEN: usize = 8 * 1024;

const ALL_CHARACTERS: usize = char::MAX as usize;

/// Counts the named classes, and the characters of all classes after the first `(?i)`. Fails above the limit.
struct Counter<'a> {
    pattern: &'a str,
    ignores_case: bool,
    characters_left: usize,
    named_left: usize,
}

/// `pattern` is translated. Errors of the syntax are left to the compiler.
pub(super) fn check(pattern: &str, len_max: usize) -> Result<(), String> {
    let Ok(ast) = Parser::new().parse(pattern) else { return Ok(()) };
    let counter = Counter {
        pattern,
        ignores_case: false,
        characters_left: len_max.saturating_mul(CHARACTERS_PER_BYTE),
        named_left: len_max / NAMED_LEN,
    };
    ast::visit(&ast, counter).map_err(str::to_owned)
}

impl Counter<'_> {
    fn add(&mut self, count: impl FnOnce(&str) -> usize) -> Result<(), &'static str> {
        if self.ignores_case {
            self.characters_left = self.characters_left.checked_sub(count(self.pattern)).ok_or(
                "too many large classes ignore the case: remove (?i), or use . or smaller classes",
            )?;
        }
        Ok(())
    }

    fn add_named(&mut self, class: &ClassUnicode) -> Result<(), &'static str> {
        self.named_left =
            self.named_left.checked_sub(1).ok_or("too many Unicode classes such as \\pL")?;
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
    type Err = &'static str;

    fn finish(self) -> Result<(), &'static str> {
        Ok(())
    }

    fn visit_pre(&mut self, ast: &Ast) -> Result<(), &'static str> {
        let enables = |flags: &Flags| flags.flag_state(Flag::CaseInsensitive) == Some(true);
        match ast {
            Ast::Flags(set) => self.ignores_case |= enables(&set.flags),
            Ast::Group(group) => self.ignores_case |= group.flags().is_some_and(enables),
            Ast::ClassUnicode(class) => self.add_named(class)?,
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), &'static str> {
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
    fn named_classes_count_even_if_they_add_nothing() {
        let union = |count| format!("[{}]", r"\pL\pN".repeat(count));
        assert!(compile(&union(64), COMPILED_LEN_MAX).is_ok());
        let error = compile(&union(65), COMPILED_LEN_MAX).unwrap_err();
        assert!(error.starts_with("too many Unicode classes"), "{error}");
    }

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
