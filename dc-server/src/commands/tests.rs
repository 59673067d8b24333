//! Command lines of the program with all its commands.

mod arguments;
mod rendered;
mod validate;

use std::process::ExitCode;

use cli::{CommandRunner, Io, StartContext, flags::ArgumentCount, help};
use expect_test::{Expect, expect};

use super::*;

struct CommandOutput {
    code: u8,
    out: String,
    err: String,
}

fn start(args: &[&str]) -> StartContext {
    StartContext {
        program: "causeway".to_owned(),
        args: args.iter().map(Into::into).collect(),
        commands: COMMANDS,
        ..StartContext::default()
    }
}

fn run_cli(args: &[&str], env: &[(&str, &str)], input: &str) -> CommandOutput {
    let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let start = StartContext { env: env.collect(), ..start(args) };
    let mut out = Vec::new();
    let mut err = Vec::new();
    let mut input = input.as_bytes();
    let io = Io::new(&mut input, &mut out, &mut err);
    let code = cli::execute(&start, io);
    let code = (0..=u8::MAX).find(|it| format!("{:?}", ExitCode::from(*it)) == format!("{code:?}"));
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    CommandOutput { code: code.unwrap(), out: text(out), err: text(err) }
}

/// Compares the output, the lines on standard error with a prefix, and the exit code.
fn assert_output(args: &[&str], expected: Expect) {
    let output = run_cli(args, &[], "");
    let err: String = output.err.lines().map(|line| format!("! {line}\n")).collect();
    expected.assert_eq(&format!("{}{err}= {}", output.out, output.code));
}
