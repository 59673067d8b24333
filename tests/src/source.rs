//! Scans Rust source: separates code from comments and strings, and finds functions.
//!
//! This is a scanner, not a parser. It handles nested comments, all kinds of strings, characters
//! and lifetimes, which is enough to match braces and to find identifiers outside of strings. The
//! results are undefined for source that does not compile.

use std::{collections::BTreeSet, fs, io, ops::Range, path::Path};

#[derive(Debug, Clone)]
pub struct Source {
    /// Path relative to the root of the repository.
    pub path: String,
    pub text: String,
    /// `text` with strings, characters and comments replaced by spaces.
    pub code: String,
    /// `text` with everything except comments replaced by spaces.
    pub comments: String,
}

/// A function and its lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Function {
    pub name: String,
    /// From the line with `fn` to the line with the closing brace, starting at 1.
    pub lines: Range<usize>,
}

/// The kind of a byte of source.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TokenKind {
    Code,
    Comment,
    Literal,
}

impl Source {
    /// Reads a file; `path` is relative to `root`.
    pub fn read(root: &Path, path: &str) -> io::Result<Self> {
        Ok(Self::new(path, fs::read_to_string(root.join(path))?))
    }

    pub fn new(path: &str, text: String) -> Self {
        let kinds = scan(text.as_bytes());
        let code = mask(&text, &kinds, TokenKind::Code);
        let comments = mask(&text, &kinds, TokenKind::Comment);
        Self { path: path.to_owned(), text, code, comments }
    }

    /// Returns the positions of an identifier in the code.
    pub fn occurrences(&self, word: &str) -> Vec<usize> {
        find_word(&self.code, word).collect()
    }

    /// Returns the line number of a position, starting at 1.
    pub fn line(&self, position: usize) -> usize {
        1 + self.text.as_bytes()[..position].iter().filter(|byte| **byte == b'\n').count()
    }

    /// Returns the ranges of all items with `#[cfg(test)]`.
    pub fn test_items(&self) -> Vec<Range<usize>> {
        let mut found: Vec<Range<usize>> = Vec::new();
        for (start, _) in self.code.match_indices("#[cfg(test)]") {
            if found.last().is_some_and(|last| last.contains(&start)) {
                continue;
            }
            found.push(start..body_end(self.code.as_bytes(), start + "#[cfg(test)]".len()));
        }
        found
    }

    /// Counts the lines outside of items with `#[cfg(test)]`.
    pub fn lines_without_tests(&self) -> usize {
        let tests: usize = self
            .test_items()
            .into_iter()
            .map(|item| self.line(item.end.saturating_sub(1)) + 1 - self.line(item.start))
            .sum();
        self.text.lines().count() - tests
    }

    /// Returns the top-level modules of its crate that the code uses, tests excluded.
    pub fn used_modules(&self) -> BTreeSet<&str> {
        let tests = self.test_items();
        let mut found = BTreeSet::new();
        for position in self.occurrences("crate") {
            let Some(path) = self.code[position..].strip_prefix("crate::") else { continue };
            if tests.iter().any(|item| item.contains(&position)) {
                continue;
            }
            match path.strip_prefix('{') {
                Some(list) => found.extend(names_in_list(list)),
                None => found.extend(identifier(path)),
            }
        }
        found
    }

    /// Finds all functions with a body, including nested ones.
    pub fn functions(&self) -> Vec<Function> {
        let code = self.code.as_bytes();
        let mut found = Vec::new();
        for position in self.occurrences("fn") {
            let name: String = self.code[position + 2..]
                .trim_start()
                .chars()
                .take_while(|c| c.is_alphanumeric() || *c == '_')
                .collect();
            if name.is_empty() {
                continue; // the type of a function pointer
            }
            let end = body_end(code, position);
            if code[..end].last() == Some(&b'}') {
                found.push(Function { name, lines: self.line(position)..self.line(end - 1) + 1 });
            }
        }
        found
    }

    /// Returns the positions of statements such as `let (a, b) = (x, y);`, which build a tuple only to take it apart.
    pub fn packed_bindings(&self) -> Vec<usize> {
        let is_packed = |position: &usize| {
            let value = after_parentheses(&self.code[position + "let".len()..])
                .and_then(|rest| rest.trim_start().strip_prefix('='));
            value.and_then(after_parentheses).is_some_and(|rest| rest.starts_with(';'))
        };
        self.occurrences("let").into_iter().filter(is_packed).collect()
    }
}

/// Skips the pair of parentheses at the start of the code; `None` if the code starts with something else.
fn after_parentheses(code: &str) -> Option<&str> {
    let inside = code.trim_start().strip_prefix('(')?;
    let mut depth = 1;
    let end = inside.find(|c| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        depth == 0
    })?;
    Some(&inside[end + 1..])
}

/// Returns the first names of the paths in a list of imports, up to its closing brace.
fn names_in_list(list: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0;
    let mut is_first = true;
    list.char_indices()
        .map_while(move |(position, c)| {
            let starts = depth == 0 && is_first && c.is_alphabetic();
            match c {
                '{' => depth += 1,
                '}' if depth == 0 => return None,
                '}' => depth -= 1,
                _ => {}
            }
            is_first = (is_first && c.is_whitespace()) || (depth == 0 && c == ',');
            Some(starts.then(|| identifier(&list[position..])).flatten())
        })
        .flatten()
}

fn identifier(text: &str) -> Option<&str> {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
    text.get(..end).filter(|name| !name.is_empty())
}

/// Returns the end of the item that starts at `from`: after its body or its semicolon.
fn body_end(code: &[u8], from: usize) -> usize {
    let mut braces = 0_usize;
    let mut others = 0_usize;
    for (offset, byte) in code[from..].iter().enumerate() {
        match byte {
            b'(' | b'[' => others += 1,
            b')' | b']' => others = others.saturating_sub(1),
            b'{' => braces += 1,
            b'}' => {
                braces = braces.saturating_sub(1);
                // A pattern among the parameters has braces, too.
                if braces == 0 && others == 0 {
                    return from + offset + 1;
                }
            }
            b';' if braces == 0 && others == 0 => return from + offset + 1,
            _ => {}
        }
    }
    code.len()
}

fn find_word<'a>(code: &'a str, word: &'a str) -> impl Iterator<Item = usize> + 'a {
    let part = |byte: Option<&u8>| byte.is_some_and(|b| b.is_ascii_alphanumeric() || *b == b'_');
    code.match_indices(word).map(|(position, _)| position).filter(move |position| {
        let bytes = code.as_bytes();
        let before = position.checked_sub(1).and_then(|index| bytes.get(index));
        !part(before) && !part(bytes.get(position + word.len()))
    })
}

fn mask(text: &str, kinds: &[TokenKind], visible: TokenKind) -> String {
    let bytes = text.bytes().zip(kinds).map(|(byte, kind)| match byte {
        b'\n' => b'\n',
        _ if *kind == visible && byte.is_ascii() => byte,
        _ => b' ',
    });
    bytes.map(char::from).collect()
}

fn scan(text: &[u8]) -> Vec<TokenKind> {
    let mut kinds = vec![TokenKind::Code; text.len()];
    let mut at = 0;
    while at < text.len() {
        let (kind, len) = token(text, at);
        let end = (at + len).min(text.len());
        kinds[at..end].fill(kind);
        at = end;
    }
    kinds
}

/// Returns the kind and length of the token at a position.
fn token(text: &[u8], at: usize) -> (TokenKind, usize) {
    let rest = &text[at..];
    let in_word = at > 0 && (text[at - 1].is_ascii_alphanumeric() || text[at - 1] == b'_');
    match rest {
        [b'/', b'/', ..] => {
            (TokenKind::Comment, rest.iter().position(|b| *b == b'\n').unwrap_or(rest.len()))
        }
        [b'/', b'*', ..] => (TokenKind::Comment, block_comment(rest)),
        [b'"', ..] => (TokenKind::Literal, quoted(rest, b'"')),
        [b'r' | b'b' | b'c', ..] if !in_word => prefixed(rest),
        [b'\'', b'\\', ..] => (TokenKind::Literal, quoted(rest, b'\'')),
        [b'\'', first, ..] => {
            let len = 1 + utf8_len(*first);
            if rest.get(len) == Some(&b'\'') {
                (TokenKind::Literal, len + 1)
            } else {
                (TokenKind::Code, 1)
            }
        }
        _ => (TokenKind::Code, 1),
    }
}

fn utf8_len(first: u8) -> usize {
    match first {
        0xf0.. => 4,
        0xe0.. => 3,
        0xc0.. => 2,
        _ => 1,
    }
}

fn block_comment(rest: &[u8]) -> usize {
    let mut depth = 0_usize;
    let mut at = 0;
    while at < rest.len() {
        match &rest[at..] {
            [b'/', b'*', ..] => (depth, at) = (depth + 1, at + 2),
            [b'*', b'/', ..] => {
                (depth, at) = (depth - 1, at + 2);
                if depth == 0 {
                    return at;
                }
            }
            _ => at += 1,
        }
    }
    rest.len()
}

fn quoted(rest: &[u8], quote: u8) -> usize {
    let mut at = 1;
    while at < rest.len() {
        match rest[at] {
            b'\\' => at += 2,
            byte if byte == quote => return at + 1,
            _ => at += 1,
        }
    }
    rest.len()
}

/// Scans literals with a prefix: `b""`, `c""`, `r""`, `r#""#`, `br#""#`, `b'x'`.
fn prefixed(rest: &[u8]) -> (TokenKind, usize) {
    let letters = rest.iter().take_while(|b| matches!(b, b'r' | b'b' | b'c')).count();
    let raw = rest[..letters].contains(&b'r');
    let hashes = rest[letters..].iter().take_while(|b| **b == b'#').count();
    let open = letters + hashes;
    match rest.get(open) {
        Some(b'"') if raw => {
            let close: Vec<u8> =
                std::iter::once(b'"').chain(std::iter::repeat_n(b'#', hashes)).collect();
            let body = &rest[open + 1..];
            let len = body.windows(close.len()).position(|window| window == close);
            (TokenKind::Literal, len.map_or(rest.len(), |len| open + 1 + len + close.len()))
        }
        Some(b'"') if hashes == 0 => (TokenKind::Literal, letters + quoted(&rest[letters..], b'"')),
        Some(b'\'') if hashes == 0 && rest[0] == b'b' && letters == 1 => {
            (TokenKind::Literal, 1 + quoted(&rest[1..], b'\''))
        }
        _ => (TokenKind::Code, letters),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(text: &str) -> Source {
        Source::new("x.rs", text.to_owned())
    }

    #[test]
    fn strings_and_comments_are_not_code() {
        let found =
            source("let a = \"quinn\"; // quinn\n/* quinn /* quinn */ quinn */ let b = 'q';");
        assert!(found.occurrences("quinn").is_empty(), "{}", found.code);
        assert!(found.comments.contains("// quinn"));
        assert_eq!(found.occurrences("let").len(), 2);
    }

    #[test]
    fn raw_strings_end_at_their_own_hashes() {
        let found = source("let a = r#\"one \" {\"#; let b = br\"{\"; fn r#match() {}");
        assert_eq!(found.occurrences("let").len(), 2);
        assert!(!found.code[..found.code.find("fn").unwrap()].contains('{'));
    }

    #[test]
    fn lifetimes_do_not_open_characters() {
        let found = source("fn one<'a>(x: &'a str) -> char { let c = '{'; '\\'' }\nfn two() {}");
        let names: Vec<String> = found.functions().into_iter().map(|f| f.name).collect();
        assert_eq!(names, ["one", "two"]);
    }

    #[test]
    fn functions_span_their_bodies() {
        let found = source("trait T { fn none(&self); }\nfn some(f: fn(u8) -> u8)\n{\n  {}\n}\n");
        assert_eq!(found.functions(), [Function { name: "some".to_owned(), lines: 2..6 }]);
    }

    #[test]
    fn a_pattern_among_the_parameters_does_not_end_a_function() {
        let found = source("fn some(Pair { a, b }: Pair) {\n  a + b\n}\n");
        assert_eq!(found.functions(), [Function { name: "some".to_owned(), lines: 1..4 }]);
    }

    #[test]
    fn test_items_are_not_counted() {
        let found = source("//! doc\nfn a() {}\n#[cfg(test)]\nmod tests {\n  fn b() {}\n}\n");
        assert_eq!(found.lines_without_tests(), 2);
    }

    #[test]
    fn only_tuples_that_are_taken_apart_at_once_are_packed_bindings() {
        let found = source(
            "let (a, b) = pair();\nlet (a, mut b) =\n(f(1), \")\");\nlet (a, b) = (x + y).sin_cos();\n\
             let (Some(a), Some(b)) = (x, y) else { return };",
        );
        let lines = found.packed_bindings().into_iter().map(|position| found.line(position));
        assert_eq!(lines.collect::<Vec<_>>(), [2]);
    }

    #[test]
    fn used_modules_are_found_in_paths_and_lists() {
        let text = "use crate::{\n    a::{self, x, y::Z},\n    b,\n};\nfn f() { crate::c::g(); }\n\
                    #[cfg(test)]\nmod tests { use crate::d; }";
        assert_eq!(source(text).used_modules(), BTreeSet::from(["a", "b", "c"]));
    }
}
