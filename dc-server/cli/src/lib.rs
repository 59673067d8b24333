//! Command line: dispatches commands, prints help and determines exit codes.
//!
//! Each command is a module with a constant [`CliCommand`]. This crate has the commands that call
//! the HTTP API of an agent. They run synchronously and use an [`Io`], so that tests can check their
//! output. The program adds those that run something itself ([`StartContext::commands`]). They parse
//! their own arguments and run on an async runtime.
//!
//! Exit codes match Consul: 0 for success, 1 for errors, 2 for empty results of some commands, 127
//! for unknown commands.

#[macro_use]
pub mod flags;

pub mod account;
pub mod api_client;
pub mod aws;
pub mod config_text;
pub mod document;
pub mod interrupt;
pub mod keygen;
pub mod logging;
pub mod output;
pub mod release;
pub mod response;
pub mod secret_pairs;
pub mod settings_file;
pub mod snapshot;
pub mod status;
pub mod table;
pub mod terminal;
pub mod tls;

mod acl;
mod agent;
mod catalog;
mod completion;
mod config;
mod connect;
mod debug;
mod event;
mod exec;
mod failover;
mod federation;
pub mod help;
mod import;
mod intention;
mod keyring;
mod kv;
mod lock;
mod login;
mod maint;
mod members;
mod operator;
mod program;
mod rtt;
mod runtime;
mod services;
mod version;
mod watch;

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fmt::Display,
    io::{self, Read, Write},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    pin::Pin,
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use host::log::escape::escape;
use primitives::text;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Serializer, Value, ser::PrettyFormatter};
use tokio::runtime::Builder;

use self::{
    document::Document,
    flags::{ArgumentCount, Flag, FlagError, ParsedArgs},
    output::Output,
    response::ReadResponse,
    terminal::Terminal,
};
use crate::api_client::ApiClient;

/// The commands of this crate except those of [`acl`].
const COMMANDS: &[&CliCommand] = &[
    &catalog::DATACENTERS,
    &catalog::NODES,
    &catalog::SERVICES,
    &config::DELETE,
    &config::LIST,
    &config::READ,
    &config::WRITE,
    &connect::GET_CONFIG,
    &connect::ROTATE,
    &connect::SET_CONFIG,
    &connect::status::COMMAND,
    &debug::COMMAND,
    &event::COMMAND,
    &exec::COMMAND,
    &status::COMMAND,
    &failover::EXPLAIN,
    &failover::RETURN,
    &failover::status::COMMAND,
    &federation::ready::ACCEPT,
    &federation::diagnose::COMMAND,
    &federation::drain::DRAIN,
    &federation::PROMOTE,
    &federation::ready::COMMAND,
    &federation::REMOVE,
    &federation::drain::RETURN,
    &federation::status::COMMAND,
    &federation::timeline::COMMAND,
    &agent::FORCE_LEAVE,
    &agent::INFO,
    &agent::JOIN,
    &import::COMMAND,
    &intention::CHECK,
    &intention::create::COMMAND,
    &intention::DELETE,
    &intention::GET,
    &intention::LIST,
    &intention::MATCH,
    &keygen::COMMAND,
    &keyring::COMMAND,
    &kv::DELETE,
    &kv::EXPORT,
    &kv::GET,
    &kv::IMPORT,
    &kv::PUT,
    &agent::LEAVE,
    &lock::COMMAND,
    &login::LOGIN,
    &login::LOGOUT,
    &maint::COMMAND,
    &members::COMMAND,
    &agent::MONITOR,
    &operator::accept::COMMAND,
    &operator::autopilot::GET_CONFIG,
    &operator::autopilot::SET_CONFIG,
    &operator::autopilot::STATE,
    &operator::usage::INSTANCES,
    &operator::RAFT_LIST_PEERS,
    &operator::RAFT_REMOVE_PEER,
    &operator::RAFT_TRANSFER_LEADER,
    &agent::RELOAD,
    &rtt::COMMAND,
    &services::DEREGISTER,
    &services::REGISTER,
    &snapshot::agent::COMMAND,
    &snapshot::restore::COMMAND,
    &snapshot::save::COMMAND,
    &tls::CA_CREATE,
    &tls::CERT_CREATE,
    &version::COMMAND,
    &watch::COMMAND,
];

/// Command groups: name and description.
const GROUPS: &[(&str, &str)] = &[
    ("acl", "Manage access control lists (ACLs)"),
    ("acl auth-method", "Manage the auth methods of the login command"),
    ("acl binding-rule", "Manage what tokens of auth methods permit"),
    ("acl policy", "Manage policies"),
    ("acl role", "Manage roles"),
    ("acl templated-policy", "Show policies for common tasks"),
    ("acl token", "Manage tokens"),
    ("catalog", "Query the catalog"),
    ("config", "Manage configuration entries"),
    ("connect", "Run proxies and manage certificates of the service mesh"),
    ("connect ca", "Manage the certificate authority of the service mesh"),
    ("failover", "Inspect and control the failover of services"),
    ("federation", "Inspect and manage WAN federation"),
    ("intention", "Allow or deny connections between services"),
    ("kv", "Interact with the key-value store"),
    ("operator", "Tools for cluster operators"),
    ("operator autopilot", "Inspect and change how servers are managed"),
    ("operator raft", "Inspect and change the Raft cluster"),
    ("operator usage", "Count what a datacenter contains"),
    ("services", "Register services with the local agent"),
    ("setup", "Set up and maintain a secured federation from one file"),
    ("snapshot", "Save and restore the state of a datacenter"),
    ("tls", "Create CAs and certificates"),
    ("tls ca", "Create certificate authorities"),
    ("tls cert", "Create certificates"),
];

/// Time that threads may take to finish after a long-running command ends. A thread that waits for
/// an unresponsive disk would keep the process alive forever.
const THREAD_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub struct CliCommand {
    /// For example `kv get`.
    pub name: &'static str,
    /// Short description for command lists.
    pub about: &'static str,
    /// Arguments after the name, for example `[options] KEY`.
    pub usage: &'static str,
    /// Not checked for long-running commands.
    pub arguments: ArgumentCount,
    /// The first positional argument that is [data](Invocation::data), and may have any encoding.
    pub data_from: Option<usize>,
    /// Description with examples, without indentation. `%` stands for the name of the executable.
    pub help: &'static str,
    /// Flags of this command only.
    pub flags: fn() -> Vec<Flag>,
    /// Selects the common flags for API calls.
    pub api: Api,
    pub run: CommandRunner,
}

impl CliCommand {
    /// The fields for the help are empty; by default, a command has neither own flags nor positional arguments.
    const fn new(api: Api, run: CommandRunner) -> Self {
        Self {
            name: "",
            about: "",
            usage: "[options]",
            arguments: ArgumentCount::None,
            data_from: None,
            help: "",
            flags: Vec::new,
            api,
            run,
        }
    }

    /// Creates a command that calls an agent about itself.
    pub const fn for_agent(run: RunCommand) -> Self {
        Self::new(Api::Agent, CommandRunner::OneShot(run))
    }

    /// Same for a command that calls an agent about a datacenter.
    pub const fn for_datacenter(run: RunCommand) -> Self {
        Self::new(Api::Datacenter, CommandRunner::OneShot(run))
    }

    /// Same for a command that does not call the API.
    pub const fn local(run: RunCommand) -> Self {
        Self::new(Api::None, CommandRunner::OneShot(run))
    }

    /// Creates a long-running command that uses all cores.
    pub const fn long_running(
        name: &'static str,
        about: &'static str,
        help: fn(&[String]) -> String,
        run: fn(Vec<String>, StartContext) -> CommandFuture,
    ) -> Self {
        let run = CommandRunner::LongRunning { help, run, runtime: Builder::new_multi_thread };
        Self { name, about, ..Self::new(Api::None, run) }
    }

    /// Creates a long-running command that uses one thread, which has lower latency.
    pub const fn long_running_single_thread(
        name: &'static str,
        about: &'static str,
        help: fn(&[String]) -> String,
        run: fn(Vec<String>, StartContext) -> CommandFuture,
    ) -> Self {
        let run = CommandRunner::LongRunning { help, run, runtime: Builder::new_current_thread };
        Self { name, about, ..Self::new(Api::None, run) }
    }
}

/// Function that runs a command synchronously.
type RunCommand = fn(&mut Invocation<'_>) -> anyhow::Result<()>;

/// Whether a command calls the HTTP API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    None,
    /// Calls an agent about itself.
    Agent,
    /// Calls an agent about a datacenter.
    Datacenter,
}

/// Result of a long-running command: the exit code.
pub type CommandFuture = Pin<Box<dyn Future<Output = anyhow::Result<ExitCode>>>>;

/// Function that runs a command.
#[derive(Debug, Clone, Copy)]
pub enum CommandRunner {
    /// Runs synchronously with parsed flags.
    OneShot(RunCommand),
    /// Parses its own arguments, and runs on an async runtime.
    LongRunning {
        /// Returns the help. The arguments can name a subcommand.
        help: fn(&[String]) -> String,
        /// Receives the arguments after the name of the command.
        run: fn(Vec<String>, StartContext) -> CommandFuture,
        runtime: fn() -> Builder,
    },
}

/// Standard streams of a command.
pub struct Io<'a> {
    pub input: &'a mut dyn Read,
    pub out: Output<'a>,
    pub err: Output<'a>,
}

impl<'a> Io<'a> {
    pub fn new(input: &'a mut dyn Read, out: &'a mut dyn Write, err: &'a mut dyn Write) -> Self {
        Self { input, out: Output::new(out), err: Output::new(err) }
    }

    /// Sets the terminal that shows standard output; `None` for a pipe or a file.
    pub fn on_terminal(mut self, terminal: Option<Terminal>) -> Self {
        self.out.terminal = terminal;
        self
    }
}

/// Arguments and environment of the process.
#[derive(Debug, Clone, Default)]
pub struct StartContext {
    /// Name of the executable as called, for example `causeway` or `consul`.
    pub program: String,
    /// Arguments after the name of the executable.
    pub args: Vec<OsString>,
    pub env: BTreeMap<String, String>,
    /// Path of the executable.
    pub executable: PathBuf,
    /// Directory for created files; empty: current directory.
    pub working_dir: PathBuf,
    /// Commands in addition to those of this crate.
    pub commands: &'static [&'static CliCommand],
    pub revision: release::Revision,
}

/// Command invocation with parsed arguments.
pub struct Invocation<'a> {
    /// Name of the executable as called.
    pub program: &'a str,
    pub args: &'a ParsedArgs,
    /// The positional arguments from [`CliCommand::data_from`] on, byte for byte.
    pub data: &'a [OsString],
    pub env: &'a BTreeMap<String, String>,
    /// Directory for created files; empty: current directory.
    pub working_dir: &'a Path,
    pub revision: release::Revision,
    pub io: Io<'a>,
    /// Exit code if there is no error.
    pub exit_code: u8,
}

/// Invalid usage. The syntax of the command is printed after the message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct UsageError(String);

fn usage_error(text: impl Into<String>) -> UsageError {
    UsageError(text.into())
}

impl<'a> Invocation<'a> {
    /// Creates an API client from flags and environment variables.
    pub fn client(&self) -> anyhow::Result<ApiClient> {
        ApiClient::new(self.args, self.env)
    }

    /// Sends the only request of a command, and parses the response. An error begins with `failed`.
    fn get_json<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, &str)],
        failed: impl Display,
    ) -> anyhow::Result<T> {
        self.client()?.get(path, query).read_json(failed)
    }

    /// Returns the path in the argument `FILE`.
    pub fn file_argument(&self) -> anyhow::Result<PathBuf> {
        Ok(self.working_dir.join(self.required_argument("FILE")?))
    }

    /// Returns the shell for programs; `None` with `-shell=false`.
    fn shell(&self) -> Option<&'a str> {
        let shell = self.env.get("SHELL").filter(|shell| !shell.is_empty());
        (self.args.value("shell") != Some("false")).then(|| shell.map_or("/bin/sh", String::as_str))
    }

    /// Prints a line to standard output.
    pub fn print(&mut self, line: impl AsRef<[u8]>) -> anyhow::Result<()> {
        self.io.out.write_all(line.as_ref())?;
        Ok(self.io.out.write_all(b"\n")?)
    }

    /// Prints a document to standard output, fitted to the terminal if there is one.
    pub fn show(&mut self, document: Document) -> anyhow::Result<()> {
        Ok(self.io.out.show(&document)?)
    }

    /// Prints a text of a user as one line.
    fn print_name(&mut self, name: &str) -> anyhow::Result<()> {
        self.print(escape(name).as_bytes())
    }

    /// Prints a line that ends with the value of a key, byte for byte.
    fn print_value(&mut self, label: &str, value: &[u8]) -> anyhow::Result<()> {
        self.io.out.write_all(escape(label).as_bytes())?;
        self.io.out.raw().write_all(value)?;
        self.print("")
    }

    /// Returns whether `-format=json` was given.
    pub fn wants_json(&self) -> anyhow::Result<bool> {
        match self.args.value("format") {
            None | Some("pretty") => Ok(false),
            Some("json") => Ok(true),
            Some(other) => bail!("Invalid format {other:?}: valid formats are pretty and json"),
        }
    }

    /// Prints indented JSON.
    pub fn print_json(&mut self, value: &Value) -> anyhow::Result<()> {
        self.print(serde_json::to_string_pretty(value)?)
    }

    /// Same with the indentation that the command has in Consul.
    fn print_indented(&mut self, value: &impl Serialize, indent: &str) -> anyhow::Result<()> {
        let mut json = Vec::new();
        let format = PrettyFormatter::with_indent(indent.as_bytes());
        value.serialize(&mut Serializer::with_formatter(&mut json, format))?;
        self.print(json)
    }

    /// Returns the first positional argument.
    pub fn required_argument(&self, name: &str) -> anyhow::Result<&'a str> {
        let first = self.args.positional.first().map(String::as_str);
        first.with_context(|| format!("Error! Missing {name} argument"))
    }

    /// Returns the value of a required flag.
    fn required_flag(&self, flag: &str) -> anyhow::Result<&'a str> {
        let missing = || usage_error(format!("Must specify the -{flag} parameter"));
        self.args.text(flag).with_context(missing)
    }

    /// Reads the data that an argument refers to: `@file`, `-` (standard input) or the argument
    /// itself.
    fn read_data(&mut self, argument: impl AsRef<OsStr>) -> anyhow::Result<Vec<u8>> {
        match argument.as_ref().as_bytes() {
            b"-" => {
                let mut data = Vec::new();
                self.io
                    .input
                    .read_to_end(&mut data)
                    .map_err(|error| anyhow!("Failed to read stdin: {error}"))?;
                Ok(data)
            }
            [b'@', path @ ..] => std::fs::read(OsStr::from_bytes(path)).map_err(|error| {
                let path = String::from_utf8_lossy(path);
                anyhow!("Failed to read file: open {path}: {}", client::go_error_text(&error))
            }),
            data => Ok(data.to_vec()),
        }
    }

    /// Same for data that must be text.
    fn read_text(&mut self, argument: &str) -> anyhow::Result<String> {
        let source = argument.strip_prefix('@').unwrap_or("stdin");
        text::decode(self.read_data(argument)?).with_context(|| format!("Failed to read {source}"))
    }

    /// Returns the values of `-meta`, each `key=value`.
    fn metadata(&self) -> anyhow::Result<Map<String, Value>> {
        let parse = |pair: &str| match pair.split_once('=') {
            Some((key, value)) => Ok((key.to_owned(), value.into())),
            None => bail!("-meta: {pair:?} is not of the form key=value"),
        };
        self.args.values("meta").map(parse).collect()
    }

    /// Returns the value of [`FILTER`]. Reads it from a file or standard input if requested.
    fn filter(&mut self) -> anyhow::Result<Option<String>> {
        let Some(argument) = self.args.value("filter") else { return Ok(None) };
        let filter = self.read_text(argument)?.trim().to_owned();
        Ok(Some(filter).filter(|filter| !filter.is_empty()))
    }
}

/// Runs a command and returns the exit code of the process.
pub fn execute(start: &StartContext, mut io: Io<'_>) -> ExitCode {
    match dispatch(start, &mut io) {
        Ok(code) => code,
        // The reader of a pipe may exit early, as in `kv get -keys | head`. This is not an error.
        Err(error) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io.err, "{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::BrokenPipe)
}

fn dispatch(start: &StartContext, io: &mut Io<'_>) -> anyhow::Result<ExitCode> {
    if let Some(line) = start.env.get("COMP_LINE") {
        completion::complete(line, start, io)?;
        return Ok(ExitCode::SUCCESS);
    }
    let words = as_text(&start.args);
    match words.first().map(String::as_str) {
        Some("-h" | "-help" | "--help" | "help") if start.args.len() == 1 => {
            io.out.write_all(help::program(start).as_bytes())?;
            return Ok(ExitCode::SUCCESS);
        }
        // `help kv get` is equivalent to `kv get -help`.
        Some("-h" | "-help" | "--help" | "help") => {
            let args = [&start.args[1..], &["-help".into()]].concat();
            return dispatch(&StartContext { args, ..start.clone() }, io);
        }
        Some("-v" | "-version" | "--version") => {
            let args = [&["version".into()], &start.args[1..]].concat();
            return dispatch(&StartContext { args, ..start.clone() }, io);
        }
        // The second name of each flag is that of Consul.
        Some("-install-autocomplete" | "-autocomplete-install") => {
            completion::install(start, io)?;
            return Ok(ExitCode::SUCCESS);
        }
        Some("-uninstall-autocomplete" | "-autocomplete-uninstall") => {
            completion::uninstall(start, io)?;
            return Ok(ExitCode::SUCCESS);
        }
        _ => {}
    }
    let Some((command, len)) = find_command(start, &words) else {
        return Ok(help::without_command(start, &words, io)?.into());
    };
    let args = &start.args[len..];
    match command.run {
        CommandRunner::OneShot(run) => {
            run_one_shot(command, run, args, start, io).map(ExitCode::from)
        }
        CommandRunner::LongRunning { run, runtime, .. } => {
            require_utf8(args)?;
            let runtime = runtime::start(runtime())?;
            let outcome = runtime.block_on(run(as_text(args), start.clone()));
            runtime.shutdown_timeout(THREAD_SHUTDOWN_TIMEOUT);
            outcome
        }
    }
}

fn run_one_shot(
    command: &CliCommand,
    run: RunCommand,
    raw_args: &[OsString],
    start: &StartContext,
    io: &mut Io<'_>,
) -> anyhow::Result<u8> {
    let mut flags = (command.flags)();
    flags.extend(api_client::flags(command.api));
    let args = match flags::parse(&flags, command.arguments, &as_text(raw_args)) {
        Ok(args) => args,
        // These messages include the correct syntax.
        Err(error @ (FlagError::DetachedValue { .. } | FlagError::TooManyArguments { .. })) => {
            return Err(error.into());
        }
        Err(error) => {
            write!(io.err, "{error}\n\n{}", help::usage(command, &start.program))?;
            return Ok(1);
        }
    };
    if args.help {
        io.out.write_all(help::command(command, &start.program).as_bytes())?;
        return Ok(0);
    }

    // The positional arguments are the last ones.
    let data_len = command.data_from.map_or(0, |first| args.positional.len().saturating_sub(first));
    let (text_args, data) = raw_args.split_at(raw_args.len() - data_len);
    require_utf8(text_args)?;

    let terminal = io.out.terminal;
    let mut call = Invocation {
        program: &start.program,
        args: &args,
        data,
        env: &start.env,
        working_dir: &start.working_dir,
        revision: start.revision,
        io: Io::new(&mut *io.input, io.out.raw(), io.err.raw()).on_terminal(terminal),
        exit_code: 0,
    };
    let outcome = run(&mut call);
    call.io.out.end_progress()?;
    call.io.out.flush()?;
    match outcome.map(|()| call.exit_code) {
        Err(error) if error.is::<UsageError>() => {
            write!(io.err, "{error}\n\n{}", help::usage(command, &start.program))?;
            Ok(1)
        }
        outcome => outcome,
    }
}

/// Returns the arguments for parsing. [`require_utf8`] rejects the ones that this changes.
fn as_text(args: &[OsString]) -> Vec<String> {
    args.iter().map(|arg| arg.to_string_lossy().into_owned()).collect()
}

/// The error does not quote the argument, which may be a secret.
fn require_utf8(args: &[OsString]) -> anyhow::Result<()> {
    match args.iter().position(|arg| arg.to_str().is_none()) {
        Some(index) => bail!(
            "argument {} of the command is not valid UTF-8: convert it, or set the terminal to UTF-8",
            index + 1
        ),
        None => Ok(()),
    }
}

impl StartContext {
    pub fn all_commands(&self) -> impl Iterator<Item = &'static CliCommand> + use<> {
        COMMANDS.iter().chain(self.commands).copied().chain(acl::COMMANDS.into_iter().flatten())
    }
}

/// Finds the command by the first arguments, and returns it with the number of words in its name.
fn find_command(start: &StartContext, args: &[String]) -> Option<(&'static CliCommand, usize)> {
    let command = start.all_commands().find(|command| starts_with(args, command.name))?;
    Some((command, command.name.split(' ').count()))
}

/// Tells whether the first arguments are the words of a command or a group.
fn starts_with(args: &[String], name: &str) -> bool {
    let mut args = args.iter();
    name.split(' ').all(|word| args.next().is_some_and(|arg| arg == word))
}

/// Indentation of most JSON that Consul prints.
const JSON_INDENT: &str = "    ";

/// Output format of commands that print tables.
pub const FORMAT: Flag =
    Flag::new("format=format", "Output format: pretty or json. The default is pretty.");

/// Filter of commands that list something.
const FILTER: Flag = Flag::new(
    "filter=expression",
    "Show only what matches this filter. \"@file\" reads it from a file, \"-\" from standard input.",
);

#[cfg(test)]
mod tests;
