//! The ACL token of a command.
//!
//! Flags take precedence over environment variables, and a file over a token. `-token=` selects the
//! anonymous token.

use client::token::{header_value, read_file};
use hyper::header::HeaderValue;

use crate::flags::{Flag, ParsedArgs};

pub const FLAGS: [Flag; 2] = [
    Flag::new("token=value", "ACL token. Environment variable: CONSUL_HTTP_TOKEN."),
    Flag::new(
        "token-file=path",
        "File that contains the ACL token. Environment variable: CONSUL_HTTP_TOKEN_FILE.",
    ),
];

/// Returns the token from flags or environment variables; `None`: anonymous.
pub fn read(
    args: &ParsedArgs,
    variable: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<Option<HeaderValue>> {
    let token = match (file(args, &variable), args.value("token")) {
        (Some(path), _) => read_file(&path)?,
        (None, Some(token)) => token.to_owned(),
        (None, None) => variable("CONSUL_HTTP_TOKEN").unwrap_or_default(),
    };
    header_value(&token)
}

/// Returns the path of the file with the token, if it comes from one.
pub fn file(args: &ParsedArgs, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let of_variable =
        || variable("CONSUL_HTTP_TOKEN_FILE").filter(|_| args.value("token").is_none());
    args.text("token-file").map(str::to_owned).or_else(of_variable).filter(|path| !path.is_empty())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::flags::{self, ArgumentCount};

    fn token(args: &[&str], env: &[(&str, &str)]) -> Result<String, String> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let args = flags::parse(&FLAGS, ArgumentCount::None, &args).unwrap();
        let variable = |name: &str| {
            env.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        };
        let token = read(&args, variable).map_err(|error| format!("{error:#}"))?;
        Ok(token.map_or(String::new(), |token| token.to_str().unwrap().to_owned()))
    }

    #[test]
    fn flags_precede_variables_and_files_precede_values() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        fs::write(&path, "\u{feff}from-file\r\n").unwrap();
        let path = path.to_str().unwrap();
        let file = ("CONSUL_HTTP_TOKEN_FILE", path);
        let value = ("CONSUL_HTTP_TOKEN", "variable");
        for (args, env, expected) in [
            (&["-token=flag", "-token-file", path][..], &[][..], "from-file"),
            (&["-token=flag"], &[file, value], "flag"),
            (&["-token="], &[file, value], ""),
            (&[], &[file, value], "from-file"),
            (&[], &[("CONSUL_HTTP_TOKEN_FILE", ""), value], "variable"),
            (&[], &[], ""),
        ] {
            assert_eq!(token(args, env).as_deref(), Ok(expected), "{args:?} {env:?}");
        }
    }

    #[test]
    fn unusable_tokens_are_errors_that_do_not_contain_them() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let path = path.to_str().unwrap();
        let from_file = || token(&["-token-file", path], &[]).unwrap_err();
        assert!(from_file().starts_with(&format!("Error loading token file {path}: No such file")));
        fs::write(path, "\n").unwrap();
        assert_eq!(from_file(), format!("Error loading token file {path}: it is empty"));
        fs::write(path, "one\ntwo").unwrap();
        let expected = "the token contains a character that is invalid in HTTP headers: ";
        assert!(from_file().starts_with(expected) && !from_file().contains("one"));
    }
}
