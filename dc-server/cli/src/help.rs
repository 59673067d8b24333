//! Help texts, and errors for unknown commands.
//!
//! Requested help goes to standard output. Errors go to standard error and are short, so that the
//! message stays visible: they name the correct syntax and how to get the complete help.

use std::{collections::BTreeMap, io, io::Write};

use super::{
    CliCommand, CommandRunner, GROUPS, Io, StartContext, find_command, flags, starts_with,
};
use crate::api_client;

/// Exit code for unknown commands, as in shells.
const COMMAND_NOT_FOUND: u8 = 127;

/// Commands of Consul that do not exist here, and what to do instead.
const UNSUPPORTED: &[(&str, &str)] = &[
    ("acl translate-rules", "write the rules in the syntax of Consul 1.4 and later"),
    ("connect expose", "write an ingress-gateway entry and an intention"),
    ("connect redirect-traffic", "there is no transparent proxy; define upstreams"),
    ("peering", "join the servers of the datacenters with join -wan"),
];

/// The headings in the help of the program with their commands, the main uses first. All other commands follow below
/// [`LAST_HEADING`].
const TASKS: &[(&str, &[&str])] = &[
    ("Run an agent", &["agent", "validate", "reload", "members", "join", "leave"]),
    ("See and plan failover", &["status", "federation", "failover"]),
    ("Test with drills and topologies", &["drill", "topology", "demo-service"]),
    ("Set up a federation", &["setup", "gateway", "import"]),
    ("Read and write data", &["catalog", "services", "config", "kv", "lock", "event", "watch"]),
    ("Service mesh", &["connect", "intention"]),
    ("Security", &["acl", "login", "logout", "tls", "keygen", "keyring"]),
];
const LAST_HEADING: &str = "Operations";

/// Handles a command line that does not start with a command: a group, or an unknown name.
pub(super) fn without_command(
    start: &StartContext,
    args: &[String],
    io: &mut Io<'_>,
) -> io::Result<u8> {
    let program = &start.program;
    let group = find_group(args);
    let rest = &args[group.map_or(0, |group| group.split(' ').count())..];
    let Some(name) = rest.first() else {
        let help = group.map_or_else(|| self::program(start), |name| self::group(name, start));
        io.err.write_all(help.as_bytes())?;
        return Ok(if group.is_some() { 1 } else { COMMAND_NOT_FOUND });
    };
    if let Some(group) = group
        && matches!(name.as_str(), "-h" | "-help" | "--help" | "help")
    {
        io.out.write_all(self::group(group, start).as_bytes())?;
        return Ok(0);
    }
    let hint = match UNSUPPORTED.iter().find(|(command, _)| starts_with(args, command)) {
        Some((_, hint)) => format!(": {hint}"),
        None if group.is_none() && name.starts_with('-') => {
            format!(": options follow the command, as in \"{program} agent {name}\"")
        }
        None => suggestion(start, group, name)
            .map_or(String::new(), |name| format!(", did you mean {name}?")),
    };
    let (caller, kind) = match group {
        Some(group) => (format!("{program} {group}"), "subcommand"),
        None => (program.clone(), "command"),
    };
    writeln!(io.err, "{caller} has no {kind} {name:?}{hint}")?;
    writeln!(io.err, "\nRun \"{caller} -help\" for a list of {kind}s.")?;
    Ok(if group.is_some() { 1 } else { COMMAND_NOT_FOUND })
}

/// Tells whether a command of this program or of Consul begins with the word.
pub fn is_first_word(start: &StartContext, word: &str) -> bool {
    let is_unsupported = UNSUPPORTED.iter().any(|(command, _)| *command == word);
    word == "help" || is_unsupported || subcommands(start, None).contains_key(word)
}

/// Prefers the commands whose group was left out, as in `drain` for `federation drain`, to a similar name.
fn suggestion(start: &StartContext, group: Option<&str>, name: &str) -> Option<String> {
    let commands = start.all_commands().map(|command| command.name);
    let is_meant = |command: &&str| command.split_once(' ').is_some_and(|(_, rest)| rest == name);
    let in_groups = Vec::from_iter(commands.filter(is_meant));
    if group.is_none() && !in_groups.is_empty() {
        return Some(in_groups.join(" or "));
    }
    flags::nearest(subcommands(start, group).into_keys(), name).map(str::to_owned)
}

/// Returns the innermost group that the arguments name.
fn find_group(args: &[String]) -> Option<&'static str> {
    let groups = GROUPS.iter().map(|(group, _)| *group).filter(|group| starts_with(args, group));
    groups.max_by_key(|group| group.len())
}

/// Returns the commands and groups directly below a group, or at the top level, with their
/// descriptions.
fn subcommands(start: &StartContext, group: Option<&str>) -> BTreeMap<&'static str, &'static str> {
    start
        .all_commands()
        .map(|command| (command.name, command.about))
        .chain(GROUPS.iter().copied())
        .filter_map(|(name, about)| match group {
            Some(group) => Some((name.strip_prefix(group)?.strip_prefix(' ')?, about)),
            None => Some((name, about)),
        })
        .filter(|(name, _)| !name.contains(' '))
        .collect()
}

/// Returns the help for a command line: that of its command, of its group, or of the program.
pub(super) fn for_arguments(start: &StartContext, args: &[String]) -> String {
    if let Some((command, len)) = find_command(start, args) {
        return match command.run {
            CommandRunner::OneShot(_) => self::command(command, &start.program),
            CommandRunner::LongRunning { help, .. } => help(&args[len..]),
        };
    }
    find_group(args).map_or_else(|| self::program(start), |group| self::group(group, start))
}

/// Returns the help of the program.
pub(super) fn program(start: &StartContext) -> String {
    let mut rest = subcommands(start, None);
    let mut sections = Vec::new();
    for (heading, names) in TASKS {
        let commands = names.iter().filter_map(|name| rest.remove_entry(name));
        sections.push((*heading, Vec::from_iter(commands)));
    }
    sections.push((LAST_HEADING, Vec::from_iter(rest)));

    let mut text = format!("Usage: {} [--version] [--help] <command> [<args>]\n", start.program);
    for (heading, commands) in sections {
        text.push_str(&format!("\n{heading}:\n"));
        for (name, about) in commands {
            text.push_str(&format!("    {name:<14} {about}\n"));
        }
    }
    text
}

fn group(group: &str, start: &StartContext) -> String {
    let program = &start.program;
    let about = GROUPS.iter().find(|(name, _)| *name == group).map_or("", |(_, about)| about);
    let mut text = format!(
        "Usage: {program} {group} <subcommand> [options] [args]\n\n  {about}.\n\nSubcommands:\n"
    );
    let commands = subcommands(start, Some(group));
    let width = commands.keys().map(|name| name.len()).max().map_or(0, |len| len.max(12));
    for (name, about) in commands {
        text.push_str(&format!("    {name:<width$} {about}\n"));
    }
    text
}

/// Returns the syntax of a command, to follow an error message.
pub(super) fn usage(command: &CliCommand, program: &str) -> String {
    let name = command.name;
    let usage = format!("Usage: {program} {name} {}", command.usage);
    format!("{}\nRun \"{program} {name} -help\" for details.\n", usage.trim_end())
}

/// Returns the complete help of a command.
pub fn command(command: &CliCommand, program: &str) -> String {
    let usage = format!("Usage: {program} {} {}", command.name, command.usage);
    let mut text = format!("{}\n", usage.trim_end());
    for line in command.help.lines() {
        let line = line.replace('%', program);
        text.push_str(format!("\n  {line}").trim_end_matches(' '));
    }
    let own = (command.flags)();
    if !own.is_empty() {
        text.push_str(&format!("\n\nCommand Options\n{}", flags::help(&own).trim_end()));
    }
    let api = api_client::flags(command.api);
    if !api.is_empty() {
        text.push_str(&format!("\n\nHTTP API Options\n{}", flags::help(&api).trim_end()));
    }
    text + "\n"
}
