//! `debug`: records the state of an agent in an archive.
//!
//! The names of files match Consul where the same content exists. Whatever cannot be captured is
//! listed in `index.json`: an agent that works only partly is the usual reason to run this command.
//!
//! ```text
//! index.json       what was captured, and errors
//! agent.json       configuration without secrets, and statistics
//! host.json        the machine
//! members.json     members of the LAN pool
//! raft.json, autopilot.json, usage.json, federation.json, timeline.json
//! metrics.json     one line per interval
//! consul.log       log at level debug
//! profile.prof     CPU profile
//! ```

mod archive;
mod capture;

use std::{io::Write, time::Duration};

use anyhow::{Context, anyhow, ensure};
use primitives::duration;
use serde_json::{Value, json};
use time::{OffsetDateTime, macros::format_description};

use self::{archive::CaptureDir, capture::Capture};
use super::{CliCommand, Invocation, flags::ParsedArgs};

pub(super) const COMMAND: CliCommand = CliCommand {
    name: "debug",
    about: "Record a debugging archive for operators",
    help: "Records what is needed to analyse problems of an agent and its datacenter: state,\n\
           metrics over time, the log at level debug and a CPU profile. The archive is written\n\
           to the current directory. Ctrl-C ends the recording early and keeps what exists.\n\n    \
           $ % debug -duration=1m\n    $ % debug -capture=agent -capture=state -output=/tmp/incident\n\n\
           The archive contains neither tokens, keys, values of the key-value store nor check\n\
           output, but names, addresses and requested paths: review it before you share it.\n\
           With ACLs, the token needs operator:read and agent:read.",
    flags: flags! {
        "capture=name" =>
            "What to capture: agent, host, members, state, metrics, logs or pprof. May be repeated. The default is everything.",
        "duration=duration" => "Total time to record. The default is 5m.",
        "interval=duration" => "Time between metrics. The default is 30s.",
        "output=path" => "Path of the archive without .tar.gz. The default is causeway-debug-TIME.",
        "archive" =>
            "Write an archive. With -archive=false, the files stay in a directory. The default is true.",
    },
    ..CliCommand::for_agent(run)
};

const DURATION: Duration = Duration::from_secs(300);
const INTERVAL: Duration = Duration::from_secs(30);

/// Shorter intervals would disturb the agent.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Names of `-capture`.
const TARGETS: [&str; 7] = ["metrics", "logs", "pprof", "host", "agent", "members", "state"];

/// Version of the directory layout, as in Consul.
const LAYOUT_VERSION: u32 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
struct DebugOptions {
    targets: Vec<&'static str>,
    duration: Duration,
    interval: Duration,
    /// Without extension.
    output: String,
    archive: bool,
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let options = options(call.args, OffsetDateTime::now_utc())?;
    let (runtime, agent) = call.client()?.into_parts();
    let about_agent = runtime
        .block_on(capture::agent_version(&agent))
        .map_err(|error| anyhow!("Error querying target agent: {error:#}"))?;
    let dir = CaptureDir::create(call.working_dir.join(&options.output))?;
    call.print("Starting debugger and capturing information...")?;
    for (name, value) in [
        ("Agent Version", about_agent.as_str()),
        ("Interval", &duration::format(options.interval)),
        ("Duration", &duration::format(options.duration)),
        ("Capture", &options.targets.join(", ")),
    ] {
        call.print(format!("    {name:>13}: '{value}'"))?;
    }
    let errors = runtime.block_on(Capture::new(&agent, &dir, &options).run())?;
    for error in &errors {
        writeln!(call.io.err, "Not captured: {error}")?;
    }
    dir.write_json("index.json", &index(&options, &about_agent, &errors))?;
    let saved = if options.archive { dir.pack()? } else { dir.keep() };
    call.print(format!("Saved debug archive: {}", saved.display()))
}

fn index(options: &DebugOptions, version: &str, errors: &[String]) -> Value {
    json!({
        "Version": LAYOUT_VERSION,
        "AgentVersion": version,
        "Interval": duration::format(options.interval),
        "Duration": duration::format(options.duration),
        "Targets": options.targets,
        "Errors": errors,
    })
}

fn options(args: &ParsedArgs, now: OffsetDateTime) -> anyhow::Result<DebugOptions> {
    let time = |flag: &str, default| match args.value(flag) {
        None => Ok(default),
        Some(text) => duration::parse(text)
            .map_err(|error| anyhow!("invalid value {text:?} for flag -{flag}: {error}")),
    };
    let duration = time("duration", DURATION)?;
    let interval = time("interval", INTERVAL)?;
    ensure!(
        interval >= INTERVAL_MIN,
        "interval must not be shorter than {}",
        duration::format(INTERVAL_MIN)
    );
    ensure!(
        duration >= interval,
        "duration ({}) must be longer than interval ({})",
        duration::format(duration),
        duration::format(interval)
    );
    // `cluster` is Consul's old name for `members`.
    let names = args.values("capture").map(|name| if name == "cluster" { "members" } else { name });
    let known = |name: &str| {
        let target = TARGETS.into_iter().find(|target| *target == name);
        target.with_context(|| format!("target not found: {name} (known: {})", TARGETS.join(", ")))
    };
    let mut targets = names.map(known).collect::<anyhow::Result<Vec<_>>>()?;
    if targets.is_empty() {
        targets.extend(TARGETS);
    }
    let output = match args.text("output") {
        Some(path) => path.strip_suffix(".tar.gz").unwrap_or(path).to_owned(),
        // No colons: `tar` would regard the part before them as the name of a host.
        None => {
            let format = format_description!(
                "[year]-[month]-[day]T[hour]-[minute]-[second].[subsecond digits:3]Z"
            );
            format!("causeway-debug-{}", now.format(format)?)
        }
    };
    let archive = args.value("archive") != Some("false");
    Ok(DebugOptions { targets, duration, interval, output, archive })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flags: &[(&'static str, &str)]) -> anyhow::Result<DebugOptions> {
        let flags = flags.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        options(&ParsedArgs { flags, ..Default::default() }, OffsetDateTime::UNIX_EPOCH)
    }

    #[test]
    fn defaults_match_consul() {
        let options = parse(&[]).unwrap();
        assert_eq!(options.output, "causeway-debug-1970-01-01T00-00-00.000Z");
        assert_eq!(options.targets, TARGETS);
        assert!(options.archive);
        assert_eq!((options.duration.as_secs(), options.interval.as_secs()), (300, 30));
    }

    #[test]
    fn invalid_options_are_errors() {
        for (flags, error) in [
            (&[("capture", "disk")][..], "target not found: disk"),
            (&[("interval", "10ms")], "interval must not be shorter than 1s"),
            (&[("duration", "10s")], "duration (10s) must be longer than interval (30s)"),
            (&[("duration", "ten")], "invalid value \"ten\" for flag -duration"),
        ] {
            let found = parse(flags).unwrap_err().to_string();
            assert!(found.starts_with(error), "{found}");
        }
        let options = parse(&[("capture", "cluster"), ("output", "a.tar.gz")]).unwrap();
        assert_eq!((options.targets, options.output.as_str()), (vec!["members"], "a"));
    }
}
