//! The page of commands, from the help of the program. Options that several commands share are described only once.

use std::collections::{BTreeMap, BTreeSet};

use tests::harness::agent::run;

use super::{check_generated, code, header, read, row};
use crate::compatibility::public_interface::describe_command;

const PAGE: &str = "docs/reference/commands.md";

/// The section of a help with the options that select an agent.
const API_OPTIONS: &str = "HTTP API Options";

/// An option is common if this many commands describe it with the same words.
const COMMON_USES_MIN: usize = 3;

#[test]
fn page_has_every_command() {
    let commands = commands();
    let common = common_options(&commands);
    let mut text = String::new();
    for (name, help) in &commands {
        text += &format!("\n## {}\n", if name.is_empty() { "Overview" } else { name });
        text += &section(help, &common);
    }
    let api_options = BTreeSet::from_iter(commands.values().flat_map(|help| &help.api_options));
    text += &format!("\n## Common options\n{}", table(common));
    text += &format!("\n## API options\n{}", table(api_options));
    check_generated(PAGE, &text);
}

#[test]
fn every_command_of_the_page_runs() {
    let page = read(PAGE);
    let headings = page.lines().filter_map(|line| line.strip_prefix("## "));
    let names = Vec::from_iter(headings.filter(|name| name.starts_with(char::is_lowercase)));
    assert!(names.contains(&"topology down"), "{names:?}");
    for name in names {
        assert!(exists(name), "causeway {name} does not exist");
    }
    for name in ["topology down down", "topology sideways", "kv get get", "nothing"] {
        assert!(!exists(name), "causeway {name} exists");
    }
}

/// Runs a command with `-help`, and returns whether the program takes all its words as the name of a command.
fn exists(name: &str) -> bool {
    let help = help_text(name);
    let (parent, last) = name.rsplit_once(' ').unwrap_or_default();
    let is_listed = help.starts_with(&format!("Usage: causeway {parent} <subcommand>"))
        && help.contains(&format!("\n    {last} "));
    let rest = help.strip_prefix(&format!("Usage: causeway {name}"));
    is_listed || rest.is_some_and(|rest| rest.starts_with(char::is_whitespace))
}

fn help_text(name: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let words: Vec<&str> = name.split_whitespace().chain(["-help"]).collect();
    let (_, out, err) = run(dir.path(), None, &words);
    out + &err
}

/// Returns the help of each command by its name. The program itself has the empty name.
fn commands() -> BTreeMap<String, Help> {
    let mut lines = BTreeSet::new();
    describe_command(&[], "", &mut lines);
    let mut commands = BTreeMap::new();
    let mut first_commands = BTreeMap::new();
    for name in lines.iter().filter(|line| !line.contains(" -")) {
        let mut help = Help::parse(&help_text(name));
        // Some subcommands repeat the description of their parent. The subcommands in it are not their own.
        let first: &str = first_commands.entry(help.description.clone()).or_insert(name);
        if first != name {
            help.description.clear();
        }
        if name.strip_prefix(first).unwrap_or_default().split_whitespace().count() <= 1 {
            commands.insert(name.clone(), help);
        }
    }
    commands
}

/// Returns the common options. If a flag has several meanings, only the most frequent meaning is common.
fn common_options(commands: &BTreeMap<String, Help>) -> Vec<&CommandOption> {
    let mut uses = BTreeMap::<_, usize>::new();
    for option in commands.values().flat_map(|help| &help.options) {
        *uses.entry(option).or_default() += 1;
    }
    let mut common = Vec::from_iter(uses.keys().copied().filter(|it| uses[it] >= COMMON_USES_MIN));
    common.sort_by_key(|option| (option.flag(), std::cmp::Reverse(uses[option])));
    common.dedup_by_key(|option| option.flag());
    common
}

fn section(help: &Help, common: &[&CommandOption]) -> String {
    let mut text = String::new();
    if !help.description.is_empty() {
        text += &format!("\n```text\n{}\n```\n", help.description.trim_end());
    }
    let (shared, own): (Vec<_>, Vec<_>) = help.options.iter().partition(|it| common.contains(it));
    if !own.is_empty() {
        text += &table(own);
    }
    if !shared.is_empty() {
        let flags = Vec::from_iter(shared.iter().map(|option| code(option.flag())));
        text += &format!("\n[Common options](#common-options): {}.\n", flags.join(", "));
    }
    if !help.api_options.is_empty() {
        let is_remote = help.api_options.iter().any(|option| option.flag() == "-datacenter");
        let except = if is_remote { "" } else { " without `-datacenter` and `-stale`" };
        text += &format!("\nAccepts the [API options](#api-options){except}.\n");
    }
    text
}

fn table<'a>(options: impl IntoIterator<Item = &'a CommandOption>) -> String {
    let mut table = header(&["option", "meaning"]);
    table.extend(options.into_iter().map(|option| row(&[&code(&option.usage), &option.meaning])));
    table
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CommandOption {
    /// The flag with a placeholder for its value, such as `-dir=<path>`.
    usage: String,
    meaning: String,
}

impl CommandOption {
    fn flag(&self) -> &str {
        self.usage.split('=').next().unwrap_or_default()
    }
}

#[derive(Default)]
struct Help {
    description: String,
    options: Vec<CommandOption>,
    api_options: Vec<CommandOption>,
}

impl Help {
    fn parse(text: &str) -> Self {
        let mut help = Self::default();
        let mut section = None;
        let mut lines = text.lines().peekable();
        while let Some(line) = lines.next() {
            if line.trim_end_matches(':').ends_with("Options") {
                section = Some(line);
            } else if section.is_some() && line.starts_with("  -") {
                let mut about = Vec::new();
                while let Some(line) = lines.next_if(|line| line.starts_with("     ")) {
                    about.push(line.trim().replace('<', "\\<").replace('*', "\\*"));
                }
                let is_shared = section == Some(API_OPTIONS);
                let options = if is_shared { &mut help.api_options } else { &mut help.options };
                options.push(CommandOption {
                    usage: line.trim().to_owned(),
                    meaning: about.join(" "),
                });
            } else if section.is_none() || !line.is_empty() {
                help.description += &format!("{line}\n");
            }
        }
        help
    }
}
