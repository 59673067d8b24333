//! Parses flags like Go's `flag` package: `-name=value`, `-name value`, `--name ...`, `-switch`.
//!
//! Flags end at the first positional argument or at `--`; a single `-` is a positional argument.
//!
//! Every command defines how many positional arguments it accepts, and extra ones are errors.
//! Otherwise, `-dev true -datacenter=prod` would start an agent that ignores the datacenter. For
//! the same reason, `true` or `false` after a boolean flag is an error, unless `--` is between
//! them.

use std::str::FromStr;

use anyhow::Context;
use primitives::boolean;

/// Columns at which help texts are wrapped.
const HELP_WIDTH: usize = 78;

/// Minimum similarity of a suggested name.
const SIMILARITY_MIN: f64 = 0.75;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flag {
    /// Without dashes.
    pub name: &'static str,
    /// Name of the value in the help; `None`: boolean flag.
    pub value_name: Option<&'static str>,
    /// Description, one sentence.
    pub about: &'static str,
}

impl Flag {
    /// `usage` is the name of a boolean flag, or `name=value`.
    pub const fn new(usage: &'static str, about: &'static str) -> Self {
        let mut name_len = 0;
        while name_len < usage.len() && usage.as_bytes()[name_len] != b'=' {
            name_len += 1;
        }
        let (name, value) = usage.split_at(name_len);
        if value.is_empty() {
            Self::bool(name, about)
        } else {
            Self::value(name, value.split_at(1).1, about)
        }
    }

    /// Creates a boolean flag.
    pub const fn bool(name: &'static str, about: &'static str) -> Self {
        Self { name, value_name: None, about }
    }

    /// Creates a flag with a value.
    pub const fn value(name: &'static str, takes: &'static str, about: &'static str) -> Self {
        Self { name, value_name: Some(takes), about }
    }
}

/// Lists the flags of a command: `"name" => "description"`, `"name=value" => "description"`, or a
/// [`Flag`] that several commands have.
#[macro_export]
macro_rules! flags {
    (@flag $usage:expr => $about:expr) => { $crate::flags::Flag::new($usage, $about) };
    (@flag $flag:expr) => { $flag };
    ($($flag:expr $(=> $about:expr)?),* $(,)?) => {
        || vec![$($crate::flags!(@flag $flag $(=> $about)?)),*]
    };
}

/// Number of positional arguments that a command accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum ArgumentCount {
    #[display("0")]
    None,
    #[display("1")]
    One,
    /// The second one is optional.
    #[display("1 or 2")]
    OneOrTwo,
    #[display("2")]
    Two,
    #[display("any number")]
    Any,
}

impl ArgumentCount {
    fn max(self) -> usize {
        match self {
            ArgumentCount::None => 0,
            ArgumentCount::One => 1,
            ArgumentCount::OneOrTwo | ArgumentCount::Two => 2,
            ArgumentCount::Any => usize::MAX,
        }
    }
}

/// Parsed command line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ParsedArgs {
    /// In the given order. Boolean flags have the value `true` or `false`.
    pub flags: Vec<(&'static str, String)>,
    /// Positional arguments.
    pub positional: Vec<String>,
    /// Whether `-h` or `-help` was given.
    pub help: bool,
}

impl ParsedArgs {
    /// Returns the last value of a flag.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.flags.iter().rev().find(|(flag, _)| *flag == name).map(|(_, value)| value.as_str())
    }

    /// Same, but `None` for an empty value.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.value(name).filter(|value| !value.is_empty())
    }

    /// Returns the value of a flag that is a number.
    pub fn number<T: FromStr>(&self, name: &str) -> anyhow::Result<Option<T>> {
        let Some(text) = self.value(name) else { return Ok(None) };
        let number = text.parse().ok();
        let invalid = || format!("invalid value {text:?} for flag -{name}: parse error");
        number.with_context(invalid).map(Some)
    }

    /// Returns all values of a repeated flag.
    pub fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.flags.iter().filter(move |(flag, _)| *flag == name).map(|(_, value)| value.as_str())
    }

    /// Returns whether a boolean flag is true.
    pub fn is_set(&self, name: &str) -> bool {
        self.value(name).and_then(boolean::parse) == Some(true)
    }

    /// Returns the command line without these flags.
    pub(crate) fn without(&self, names: &[&str]) -> Self {
        let mut args = self.clone();
        args.flags.retain(|(name, _)| !names.contains(name));
        args
    }

    /// Returns the values of flags as parameters of a request, without empty ones.
    pub(crate) fn parameters(&self, names: &[&'static str]) -> Vec<(&'static str, &str)> {
        names.iter().filter_map(|name| Some((*name, self.text(name)?))).collect()
    }

    /// Returns those boolean flags that are true as parameters of a request.
    pub(crate) fn switches(&self, names: &[&'static str]) -> Vec<(&'static str, &'static str)> {
        names.iter().filter(|name| self.is_set(name)).map(|name| (*name, "1")).collect()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    #[error("flag provided but not defined: -{name}{}", nearest.map_or(String::new(), |n| format!(", did you mean -{n}?")))]
    Unknown {
        name: String,
        /// Most similar flag.
        nearest: Option<&'static str>,
    },
    /// The value is missing at the end of the command line.
    #[error("flag needs an argument: -{0}")]
    NoValue(&'static str),
    #[error("invalid boolean value {value:?} for -{name}: parse error")]
    NotBool { name: &'static str, value: String },
    /// Only dashes, or a flag without a name.
    #[error("bad flag syntax: {0}")]
    Syntax(String),
    /// The value of a boolean flag is a separate argument.
    #[error("unexpected argument {value:?} after -{name}: write -{name}={value}{}", if *value == "true" { format!(", or -{name} alone") } else { String::new() })]
    DetachedValue { name: &'static str, value: String },
    /// More positional arguments than the command accepts.
    #[error("Too many arguments (expected {expected}, got {found}): unexpected {extra:?}{hint}")]
    TooManyArguments {
        expected: ArgumentCount,
        found: usize,
        /// First extra argument.
        extra: String,
        /// Correct syntax.
        hint: String,
    },
}

/// Parses a command line. Does not check the number of arguments if help is requested.
pub fn parse(
    flags: &[Flag],
    arguments: ArgumentCount,
    args: &[String],
) -> Result<ParsedArgs, FlagError> {
    let parsed = parse_flags(flags, args)?;
    if !parsed.help {
        check_argument_count(flags, arguments, &parsed.positional)?;
    }
    Ok(parsed)
}

/// Same for commands that accept flags before and after positional arguments.
pub fn parse_interspersed(
    flags: &[Flag],
    arguments: ArgumentCount,
    args: &[String],
) -> Result<ParsedArgs, FlagError> {
    let mut parsed = parse_flags(flags, args)?;
    let mut positional = Vec::new();
    while !parsed.positional.is_empty() {
        let rest = parsed.positional.split_off(1);
        positional.append(&mut parsed.positional);
        let more = parse_flags(flags, &rest)?;
        parsed.flags.extend(more.flags);
        parsed.help |= more.help;
        parsed.positional = more.positional;
    }
    parsed.positional = positional;
    if !parsed.help {
        check_argument_count(flags, arguments, &parsed.positional)?;
    }
    Ok(parsed)
}

/// Rejects extra positional arguments.
pub fn check_argument_count(
    flags: &[Flag],
    expected: ArgumentCount,
    args: &[String],
) -> Result<(), FlagError> {
    let Some(extra) = args.get(expected.max()) else { return Ok(()) };
    let found = args.len();
    // Without its quotes, a text for auto-join becomes several arguments.
    let extra =
        if extra.starts_with('-') { extra.clone() } else { crate::secret_pairs::hide(extra) };
    let hint = hint(flags, expected, &extra);
    Err(FlagError::TooManyArguments { expected, found, extra, hint })
}

/// Suggests a correction for an extra argument.
fn hint(flags: &[Flag], expected: ArgumentCount, extra: &str) -> String {
    // Text copied from web pages may contain typographic dashes.
    let bare = extra.trim_start_matches(['-', '\u{2010}', '\u{2013}', '\u{2014}', '\u{2212}']);
    let name = bare.split('=').next().unwrap_or(bare);
    let is_flag = flags.iter().any(|flag| flag.name == name);
    match (is_flag, extra.starts_with('-'), expected) {
        (true, true, _) => format!("; {extra} must come before the arguments"),
        (true, false, _) => format!("; write -{bare}"),
        (false, _, ArgumentCount::None) => {
            "; only options are expected, as in -name=value".to_owned()
        }
        (false, ..) => "; a value with spaces needs quotes".to_owned(),
    }
}

fn parse_flags(flags: &[Flag], args: &[String]) -> Result<ParsedArgs, FlagError> {
    let mut parsed = ParsedArgs::default();
    let mut args = args.iter();
    while let Some(arg) = args.as_slice().first() {
        if !arg.starts_with('-') || arg == "-" {
            break;
        }
        args.next();
        if arg == "--" {
            break;
        }
        let bare = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')).unwrap_or(arg);
        if bare.is_empty() || bare.starts_with(['-', '=']) {
            return Err(FlagError::Syntax(arg.clone()));
        }
        let (name, inline) = match bare.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (bare, None),
        };
        let Some(flag) = flags.iter().find(|flag| flag.name == name) else {
            if matches!(name, "h" | "help") {
                parsed.help = true;
                continue;
            }
            return Err(FlagError::Unknown {
                name: name.to_owned(),
                nearest: nearest(flags.iter().map(|flag| flag.name), name),
            });
        };
        let value = match (flag.value_name, inline) {
            (None, None) => match args.as_slice().first().map(String::as_str) {
                Some(value @ ("true" | "false")) => {
                    return Err(FlagError::DetachedValue {
                        name: flag.name,
                        value: value.to_owned(),
                    });
                }
                _ => "true".to_owned(),
            },
            (None, Some(value)) => bool_value(flag.name, value)?,
            (Some(_), Some(value)) => value.to_owned(),
            (Some(_), None) => args.next().cloned().ok_or(FlagError::NoValue(flag.name))?,
        };
        parsed.flags.push((flag.name, value));
    }
    parsed.positional = args.cloned().collect();
    Ok(parsed)
}

/// Formats the help of flags, sorted by name.
pub fn help(flags: &[Flag]) -> String {
    let mut sorted: Vec<_> = flags.iter().collect();
    sorted.sort_by_key(|flag| flag.name);
    let mut text = String::new();
    for flag in sorted {
        match flag.value_name {
            Some(value_name) => text.push_str(&format!("\n  -{}=<{value_name}>\n", flag.name)),
            None => text.push_str(&format!("\n  -{}\n", flag.name)),
        }
        text.push_str(&wrap(flag.about, "     "));
    }
    text
}

/// Wraps and indents text.
pub fn wrap(text: &str, indent: &str) -> String {
    let lines = crate::terminal::wrap(text, HELP_WIDTH.saturating_sub(indent.len()));
    lines.iter().map(|line| format!("{indent}{line}").trim_end().to_owned() + "\n").collect()
}

/// Returns the known name that is most similar to a misspelled one.
pub fn nearest(known: impl Iterator<Item = &'static str>, name: &str) -> Option<&'static str> {
    // A swapped, missing or additional letter is the most frequent mistake.
    let has_one_mistake = |known| name.len() > 2 && strsim::osa_distance(known, name) == 1;
    let similarity =
        |known| if has_one_mistake(known) { 1.0 } else { strsim::jaro_winkler(known, name) };
    known
        .map(|known| (similarity(known), known))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, name)| name)
}

fn bool_value(name: &'static str, value: &str) -> Result<String, FlagError> {
    let parsed = boolean::parse(value)
        .ok_or_else(|| FlagError::NotBool { name, value: value.to_owned() })?;
    Ok(parsed.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLAGS: &[Flag] = &[
        Flag::bool("server", "Run as a server."),
        Flag::value("bind", "address", "Address to bind."),
        Flag::value("join", "address", "Address to join."),
    ];

    fn parsed(args: &str) -> Result<ParsedArgs, FlagError> {
        let args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
        parse(FLAGS, ArgumentCount::Any, &args)
    }

    fn error_text(arguments: ArgumentCount, args: &str) -> String {
        let args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
        parse(FLAGS, arguments, &args).unwrap_err().to_string()
    }

    #[test]
    fn all_four_value_syntaxes_are_equivalent() {
        for args in ["-bind=1", "-bind 1", "--bind=1", "--bind 1"] {
            assert_eq!(parsed(args).unwrap().value("bind"), Some("1"), "{args}");
        }
    }

    #[test]
    fn boolean_flag_takes_a_value_only_after_an_equals_sign() {
        assert!(parsed("-server").unwrap().is_set("server"));
        assert!(!parsed("-server=false").unwrap().is_set("server"));
        assert_eq!(parsed("-server -- false").unwrap().positional, ["false"]);
        assert_eq!(
            error_text(ArgumentCount::Any, "-server true -bind=x"),
            "unexpected argument \"true\" after -server: write -server=true, or -server alone"
        );
        assert_eq!(
            error_text(ArgumentCount::Any, "-server false"),
            "unexpected argument \"false\" after -server: write -server=false"
        );
    }

    #[test]
    fn extra_arguments_are_rejected_with_a_hint() {
        for (arguments, args, expected) in [
            (
                ArgumentCount::None,
                "-server yes -bind=x",
                "expected 0, got 2): unexpected \"yes\"; only",
            ),
            (ArgumentCount::None, "server", "unexpected \"server\"; write -server"),
            (ArgumentCount::None, "–bind=x", "unexpected \"–bind=x\"; write -bind=x"),
            (
                ArgumentCount::One,
                "a -server",
                "got 2): unexpected \"-server\"; -server must come before",
            ),
            (
                ArgumentCount::OneOrTwo,
                "key two words",
                "expected 1 or 2, got 3): unexpected \"words\"; a",
            ),
        ] {
            let error = error_text(arguments, args);
            assert!(error.contains(expected), "{args}: {error}");
        }
    }

    #[test]
    fn interspersed_flags_may_follow_arguments() {
        let args = ["-server", "plan.toml", "-bind=x"].map(str::to_owned);
        let parsed = parse_interspersed(FLAGS, ArgumentCount::One, &args).unwrap();
        assert_eq!(parsed.positional, ["plan.toml"]);
        assert!(parsed.is_set("server") && parsed.value("bind") == Some("x"));
        let args = ["plan.toml", "-server", "true"].map(str::to_owned);
        assert!(matches!(
            parse_interspersed(FLAGS, ArgumentCount::One, &args),
            Err(FlagError::DetachedValue { .. })
        ));
    }

    #[test]
    fn last_value_wins_and_all_are_available() {
        let parsed = parsed("-join a -join=b x -join c").unwrap();
        assert_eq!(parsed.value("join"), Some("b"));
        assert_eq!(parsed.values("join").collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(parsed.positional, ["x", "-join", "c"]);
    }

    #[test]
    fn double_dash_ends_the_flags() {
        assert_eq!(parsed("-server - x").unwrap().positional, ["-", "x"]);
        assert_eq!(parsed("-server -- -bind").unwrap().positional, ["-bind"]);
    }

    #[test]
    fn help_flag_has_long_and_short_forms() {
        for args in ["-h", "--help", "-help", "-server -h"] {
            assert!(parsed(args).unwrap().help, "{args}");
        }
    }

    #[test]
    fn errors_match_go_flag_package() {
        for (args, error) in [
            ("-sever", "flag provided but not defined: -sever, did you mean -server?"),
            ("-bnid=x", "flag provided but not defined: -bnid, did you mean -bind?"),
            ("-zzz", "flag provided but not defined: -zzz"),
            ("-bind", "flag needs an argument: -bind"),
            ("-server=maybe", "invalid boolean value \"maybe\" for -server: parse error"),
            ("---bind", "bad flag syntax: ---bind"),
            ("-=x", "bad flag syntax: -=x"),
        ] {
            assert_eq!(parsed(args).unwrap_err().to_string(), error);
        }
    }
}
