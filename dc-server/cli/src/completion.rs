//! Completion of commands and flags in shells.
//!
//! A shell runs the program with the incomplete line in `COMP_LINE`, and offers the words that the
//! program prints. In bash, `complete -C causeway causeway` enables this. Packages do so for all
//! users, [`install`] for one of them.
//!
//! Commands and flags are those in the help texts.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    io::Write,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};

use super::{Io, StartContext, help};

/// The packaged completions: a line of each shell's configuration.
const BASH: &str = include_str!("../../packaging/completions/causeway.bash");
const FISH: &str = include_str!("../../packaging/completions/causeway.fish");

/// Prints the words that complete a line up to the cursor, whose position is in `COMP_POINT`.
pub(super) fn complete(line: &str, start: &StartContext, io: &mut Io<'_>) -> io::Result<()> {
    let cursor = start.env.get("COMP_POINT").and_then(|cursor| cursor.parse().ok());
    let line = cursor.and_then(|cursor: usize| line.get(..cursor)).unwrap_or(line);
    candidates(start, line).iter().try_for_each(|word| writeln!(io.out, "{word}"))
}

/// Returns the words that can replace the last one of a line.
fn candidates(start: &StartContext, line: &str) -> Vec<String> {
    let mut words: Vec<String> = line.split_whitespace().skip(1).map(str::to_owned).collect();
    let last = if line.ends_with(char::is_whitespace) {
        String::new()
    } else {
        words.pop().unwrap_or_default()
    };
    let help = help::for_arguments(start, &words);
    let found: BTreeSet<&str> = if last.starts_with('-') {
        flags(&help).collect()
    } else {
        subcommands(&help, words.len()).collect()
    };
    found.into_iter().filter(|word| word.starts_with(&last)).map(str::to_owned).collect()
}

/// Returns the flags in a help text.
fn flags(help: &str) -> impl Iterator<Item = &str> {
    let lines = help.lines().filter_map(|line| line.strip_prefix("  "));
    lines.filter(|line| line.starts_with('-')).filter_map(|line| line.split('=').next())
}

/// Returns the names in the lists of a help text, if one of them is expected after `depth` words:
/// subcommands, or drills. Subcommands without a help of their own show that of their parent.
fn subcommands(help: &str, depth: usize) -> impl Iterator<Item = &str> {
    let usage = help.lines().next().unwrap_or_default().split_whitespace();
    let expected = usage.filter(|word| !word.starts_with('[')).nth(depth + 2);
    let is_list = expected.is_some_and(|word| word.starts_with('<'));
    let lines = help.lines().filter_map(|line| line.strip_prefix("    "));
    let names = lines.filter(|line| line.starts_with(|c: char| c.is_ascii_lowercase()));
    names.filter_map(|line| line.split(' ').next()).take_while(move |_| is_list)
}

/// Enables completion in the configuration of the user's shells.
pub(super) fn install(start: &StartContext, io: &mut Io<'_>) -> anyhow::Result<()> {
    for (path, line) in shells(start)? {
        let mut text = read(&path)?;
        if text.lines().any(|it| it == line) {
            writeln!(io.out, "{} enables completion already", path.display())?;
            continue;
        }
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        write(&path, &format!("{text}{line}\n"))?;
        writeln!(io.out, "completion enabled in {}: restart the shell", path.display())?;
    }
    Ok(())
}

/// Removes what [`install`] added.
pub(super) fn uninstall(start: &StartContext, io: &mut Io<'_>) -> anyhow::Result<()> {
    for (path, line) in shells(start)? {
        let text = read(&path)?;
        let rest: String = text.split_inclusive('\n').filter(|it| it.trim_end() != line).collect();
        if rest != text {
            // An empty file would hide the completion of a package.
            if rest.is_empty() && path.extension().is_some_and(|it| it == "fish") {
                fs::remove_file(&path)
                    .with_context(|| format!("cannot delete {}", path.display()))?
            } else {
                write(&path, &rest)?
            }
            writeln!(io.out, "completion disabled in {}", path.display())?;
        }
    }
    Ok(())
}

/// Returns the configuration files of the shells that the user has configured, with the line that
/// enables completion.
fn shells(start: &StartContext) -> anyhow::Result<BTreeMap<PathBuf, String>> {
    let home = start.env.get("HOME").context("HOME is not set")?;
    let home = Path::new(home);
    let program = &start.program;
    let fish = match start.env.get("XDG_CONFIG_HOME") {
        Some(config) => Path::new(config).join("fish"),
        None => home.join(".config/fish"),
    };
    let line = |text: &str| text.trim_end().replace("causeway", program);
    let complete = line(BASH);
    let mut shells = BTreeMap::new();
    if home.join(".bashrc").exists() {
        shells.insert(home.join(".bashrc"), complete.clone());
    }
    if home.join(".zshrc").exists() {
        let prepare = "whence compdef >/dev/null || { autoload -U compinit; compinit -i }; \
                       autoload -U bashcompinit; bashcompinit";
        shells.insert(home.join(".zshrc"), format!("{prepare}; {complete}"));
    }
    if fish.exists() {
        shells.insert(fish.join(format!("completions/{program}.fish")), line(FISH));
    }
    if shells.is_empty() {
        bail!(
            "no shell is configured: expected .bashrc, .zshrc or .config/fish in {}",
            home.display()
        );
    }
    Ok(shells)
}

fn read(path: &Path) -> anyhow::Result<String> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        text => text.with_context(|| format!("cannot read {}", path.display())),
    }
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    let write = || {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        fs::write(path, text)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::process::ExitCode;

    use super::*;

    /// Runs the program and returns its output.
    fn output(args: &[&str], home: &Path) -> String {
        let start = StartContext {
            program: "causeway".to_owned(),
            args: args.iter().map(Into::into).collect(),
            env: BTreeMap::from([("HOME".to_owned(), home.display().to_string())]),
            ..StartContext::default()
        };
        let mut input = io::empty();
        let mut out = Vec::new();
        let mut err = Vec::new();
        let io = Io::new(&mut input, &mut out, &mut err);
        let code = crate::execute(&start, io);
        let err = String::from_utf8(err).unwrap();
        assert_eq!((code, err.as_str()), (ExitCode::SUCCESS, ""), "{args:?}");
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn completion_is_installed_once_and_removed() {
        let home = tempfile::tempdir().unwrap();
        let path = |name: &str| home.path().join(name);
        fs::create_dir_all(path(".config/fish")).unwrap();
        fs::write(path(".bashrc"), "alias l=ls").unwrap();
        for flag in ["-install-autocomplete", "-autocomplete-install"] {
            output(&[flag], home.path());
        }
        let bash = fs::read_to_string(path(".bashrc")).unwrap();
        let line = "complete -o bashdefault -o default -C causeway causeway";
        assert_eq!(bash, format!("alias l=ls\n{line}\n"));
        assert!(!path(".zshrc").exists());
        let fish = path(".config/fish/completions/causeway.fish");
        assert!(fs::read_to_string(&fish).unwrap().starts_with("complete -c causeway "));
        output(&["-uninstall-autocomplete"], home.path());
        assert_eq!(fs::read_to_string(path(".bashrc")).unwrap(), "alias l=ls\n");
        assert!(!fish.exists());
    }
}
