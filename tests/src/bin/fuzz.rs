//! `make fuzz`: fuzzes every parser of untrusted bytes with mutations of its corpus.
//!
//! `cargo run -p tests --bin fuzz -- [--seconds N] [--seed N] [TARGET...]`
//!
//! `--seconds` applies to each target. An input that causes a panic is saved to the target's
//! corpus.

use std::{
    env, fs,
    io::{self, Write},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, bail};
use tests::fuzz::{FuzzResult, TARGETS, corpus, corpus_dir, feed};
use tokio::time::Instant;

/// Default time for each target.
const SECONDS: u64 = 60;

fn main() -> anyhow::Result<ExitCode> {
    let mut seconds = SECONDS;
    let mut seed = rand::random();
    let mut names = Vec::new();
    let mut args = env::args().skip(1);
    while let Some(arg) = args.next() {
        let mut number = || -> anyhow::Result<u64> {
            args.next().context("missing number")?.parse().context("invalid number")
        };
        match arg.as_str() {
            "--seconds" => seconds = number()?,
            "--seed" => seed = number()?,
            name if TARGETS.iter().any(|target| target.name == name) => names.push(arg),
            other => {
                let known: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
                bail!("unknown target {other:?}; known targets: {}", known.join(", "))
            }
        }
    }
    let targets =
        TARGETS.iter().filter(|it| names.is_empty() || names.iter().any(|n| n == it.name));
    let mut code = ExitCode::SUCCESS;
    for target in targets {
        // Print the seed first: a stack overflow ends the process, and the seed reproduces it.
        print!("{:15} seed {seed}: ", target.name);
        io::stdout().flush()?;
        let end = Instant::now() + Duration::from_secs(seconds);
        let result = match feed(target, &corpus(target)?, seed, |_| Instant::now() >= end) {
            FuzzResult::Survived(count) => format!("{count} inputs passed"),
            FuzzResult::Panicked(input) => {
                code = ExitCode::FAILURE;
                let path = corpus_dir(target).join(format!("panic-{seed}"));
                fs::write(&path, input)?;
                format!("panicked, input saved to {}", path.display())
            }
        };
        println!("{result}");
    }
    Ok(code)
}
