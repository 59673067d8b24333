//! The page of commands, from the help of the program.

use std::collections::{BTreeMap, BTreeSet};

use tests::harness::agent::run;

use super::{check_generated, code, header, row};
use crate::public_interface::describe_command;

/// The section of a help whose options the page lists only once.
const API_OPTIONS: &str = "HTTP API Options";

#[test]
fn page_has_every_command() {
    let mut lines = BTreeSet::new();
    describe_command(&[], "", &mut lines);
    let dir = tempfile::tempdir().unwrap();
    let (mut text, mut api_options) = (String::new(), BTreeSet::new());
    let mut first_commands = BTreeMap::new();
    for name in lines.iter().filter(|line| !line.contains(" -")) {
        let words: Vec<&str> = name.split_whitespace().chain(["-help"]).collect();
        let (_, out, err) = run(dir.path(), None, &words);
        let help = Help::parse(&(out + &err));
        // Some subcommands repeat the description of their parent. The subcommands in it are not their own.
        let first: &str = first_commands.entry(help.description.clone()).or_insert(name);
        let below = name.strip_prefix(first).unwrap_or_default();
        if below.split_whitespace().count() > 1 {
            continue;
        }
        text += &format!("\n## {}\n", if name.is_empty() { "Overview" } else { name });
        if first == name {
            text += &format!("\n```text\n{}\n```\n", help.description.trim_end());
        }
        if !help.options.is_empty() {
            text += &(header(&["option", "meaning"]) + &help.options.concat());
        }
        if !help.api_options.is_empty() {
            let is_remote = help.api_options.iter().any(|row| row.contains("`-datacenter="));
            let except = if is_remote { "" } else { " without `-datacenter` and `-stale`" };
            text += &format!("\nAccepts the [API options](#api-options){except}.\n");
        }
        api_options.extend(help.api_options);
    }
    text += &format!("\n## API options\n{}", header(&["option", "meaning"]));
    text.extend(api_options);
    check_generated("docs/reference/commands.md", &text);
}

/// The options are rows of a table.
#[derive(Default)]
struct Help {
    description: String,
    options: Vec<String>,
    api_options: Vec<String>,
}

impl Help {
    fn parse(text: &str) -> Self {
        let (mut help, mut section) = (Self::default(), None);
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
                let rows = if is_shared { &mut help.api_options } else { &mut help.options };
                rows.push(row(&[&code(line.trim()), &about.join(" ")]));
            } else if section.is_none() || !line.is_empty() {
                help.description += &format!("{line}\n");
            }
        }
        help
    }
}
