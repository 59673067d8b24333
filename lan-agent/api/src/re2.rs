//! Regular expressions with the syntax and meaning of [RE2](https://github.com/google/re2/wiki/Syntax), as in
//! Consul and Envoy. They are translated for the crate `regex`, which differs in these points:
//!
//! | in RE2 | |
//! | --- | --- |
//! | `\d`, `\s`, `\w`, `\b` | only know ASCII. So they are also much smaller when they are compiled |
//! | `\Q...\E`, `\123`, `\p{^L}` | text, an octal character, a negated class |
//! | `{` without a count, `\<` | text |
//! | in a class: `[`, `&&`, `--`, `~~`, `-` next to `\w` | text |

mod classes;
mod matcher;

use std::{fmt::Write, str::Chars};

use regex::{Regex, RegexBuilder};
use regex_syntax::{
    ast::{Ast, parse::Parser},
    hir::Hir,
};

pub use matcher::Matcher;

/// Largest size of a compiled expression. It can use as much again while it runs.
pub const COMPILED_LEN_MAX: usize = 1024 * 1024;

/// Compiles an expression within `len_max` bytes. The error has one line.
pub fn compile(pattern: &str, len_max: usize) -> Result<Regex, String> {
    let translated = translate(pattern);
    classes::check(&translated, len_max)?;
    let mut builder = RegexBuilder::new(&translated);
    builder.size_limit(len_max).dfa_size_limit(len_max).build().map_err(reason)
}

fn reason(error: impl ToString) -> String {
    let text = error.to_string();
    // The lines before show the position in the pattern.
    let reason = text.lines().last().unwrap_or_default();
    reason.strip_prefix("error: ").unwrap_or(reason).to_owned()
}

/// Checks the syntax of an expression. Unlike compiling, that is always fast.
pub(crate) fn syntax(pattern: &str) -> Result<Ast, String> {
    Parser::new().parse(&translate(pattern)).map_err(|error| error.kind().to_string())
}

/// Returns the structure of an expression; `None` if it is invalid or too expensive.
pub(crate) fn parse(pattern: &str) -> Option<Hir> {
    let translated = translate(pattern);
    classes::check(&translated, COMPILED_LEN_MAX).ok()?;
    regex_syntax::parse(&translated).ok()
}

/// Returns an expression for the crate `regex`. What is invalid stays so.
pub fn translate(pattern: &str) -> String {
    let mut rest = pattern.chars();
    let mut out = String::with_capacity(pattern.len());
    while let Some(next) = rest.next() {
        match next {
            '\\' if rest.as_str().starts_with('Q') => {
                let after = &rest.as_str()[1..];
                let (text, after) = after.split_once("\\E").unwrap_or((after, ""));
                out.push_str(&regex::escape(text));
                rest = after.chars();
            }
            '\\' if rest.as_str().starts_with(['b', 'B']) => {
                let _infallible = write!(out, "(?-u:\\{})", rest.next().unwrap_or_default());
            }
            '\\' => _ = translate_escape(&mut rest, &mut out),
            '[' => translate_class(&mut rest, &mut out),
            '{' if !starts_with_count(rest.as_str()) => out.push_str("\\{"),
            other => out.push(other),
        }
    }
    out
}

/// Translates what follows a backslash. Returns whether it is one character, rather than a class.
fn translate_escape(rest: &mut Chars<'_>, out: &mut String) -> bool {
    let text = rest.as_str();
    let octal_len = text.bytes().take(3).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
    // A single other digit would be a backreference.
    if let (true, Ok(code)) =
        (octal_len > 1 || text.starts_with('0'), u32::from_str_radix(&text[..octal_len], 8))
    {
        *rest = text[octal_len..].chars();
        let _infallible = write!(out, "\\x{{{code:x}}}");
        return true;
    }
    let Some(letter) = rest.next() else {
        out.push('\\');
        return true;
    };
    let members = match letter.to_ascii_lowercase() {
        'd' => "0-9",
        's' => "\\t\\n\\f\\r ",
        'w' => "0-9A-Za-z_",
        _ => "",
    };
    let argument = take_argument(letter, rest);
    let _infallible = match (letter, argument.strip_prefix("{^")) {
        ('d' | 's' | 'w', _) => write!(out, "[{members}]"),
        ('D' | 'S' | 'W', _) => write!(out, "[^{members}]"),
        ('p', Some(name)) => write!(out, "\\P{{{name}"),
        ('P', Some(name)) => write!(out, "\\p{{{name}"),
        ('<' | '>', _) => write!(out, "{letter}"),
        _ => write!(out, "\\{letter}{argument}"),
    };
    members.is_empty() && !matches!(letter, 'p' | 'P')
}

/// Takes the rest of `\x41`, `\x{41}`, `\pL` or `\p{Greek}`.
fn take_argument<'a>(letter: char, rest: &mut Chars<'a>) -> &'a str {
    let text = rest.as_str();
    let len = match letter {
        'x' | 'p' | 'P' if text.starts_with('{') => {
            text.find('}').map_or(text.len(), |end| end + 1)
        }
        'x' => 2,
        'p' | 'P' => 1,
        _ => 0,
    };
    let (argument, after) = text.split_at_checked(len).unwrap_or(("", text));
    *rest = after.chars();
    argument
}

/// Translates what follows `[`.
fn translate_class(rest: &mut Chars<'_>, out: &mut String) {
    out.push('[');
    if rest.as_str().starts_with('^') {
        out.extend(rest.next());
    }
    let mut is_first = true;
    while !rest.as_str().is_empty() && (is_first || !rest.as_str().starts_with(']')) {
        is_first = false;
        let text = rest.as_str();
        let name_len = text.strip_prefix("[:").and_then(|name| name.find(":]"));
        if let Some((named, after)) = name_len.map(|len| text.split_at(len + "[::]".len())) {
            out.push_str(named);
            *rest = after.chars();
        } else if translate_member(rest, out)
            && rest.as_str().strip_prefix('-').is_some_and(|end| !end.starts_with(']'))
        {
            out.extend(rest.next());
            translate_member(rest, out);
        }
    }
    out.extend(rest.next());
}

/// Returns whether the member is one character.
fn translate_member(rest: &mut Chars<'_>, out: &mut String) -> bool {
    match rest.next() {
        Some('\\') => return translate_escape(rest, out),
        Some(special @ ('[' | ']' | '&' | '-' | '~' | '^')) => out.extend(['\\', special]),
        other => out.extend(other),
    }
    true
}

/// Tells whether a text continues `{` as `{3}`, `{3,}` or `{3,5}`.
fn starts_with_count(text: &str) -> bool {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let rest = text.trim_start_matches(is_digit);
    let end = rest.strip_prefix(',').map_or(rest, |rest| rest.trim_start_matches(is_digit));
    rest.len() < text.len() && end.starts_with('}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_mean_what_they_do_in_re2() {
        for (pattern, matching, other) in [
            (r"\w{32}", &*"a".repeat(32), &*"ä".repeat(32)),
            (r"\d\s\W", "1 ä", "٣ ä"),
            (r"[\w-.]+", "a-b.c", "a,b"),
            (r"[^\d\S]", " ", "a"),
            (r"\Q.a+\E+", ".a++", "xaa"),
            (r"[a&&b][[][]-]", "&[]", "c[]"),
            (r"[+--][[:upper:]]", ",A", ",a"),
            (r"/{id}a{2}b{,3}", "/{id}aab{,3}", "/{id}aab"),
            (r"\<\101\x42\x{43}\p{^L}\pN", "<ABC-1", "<ABCD1"),
            (r"a\b.", "aä", "ab"),
        ] {
            let regex = compile(&format!("^(?:{pattern})$"), COMPILED_LEN_MAX).unwrap();
            assert!(regex.is_match(matching) && !regex.is_match(other), "{pattern}");
        }
        for invalid in ["[a", "[]", r"\1", "a\\", r"\xä", "[b-a]", r"[a-\d]"] {
            assert!(compile(invalid, COMPILED_LEN_MAX).is_err(), "{invalid}");
        }
    }
}
