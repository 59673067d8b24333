//! `causeway drill compare`: shows what changed between two runs of the same drills.

use std::{path::Path, process::ExitCode};

use anyhow::bail;
use cli::flags::{self, ArgumentCount, Flag};
use drills::report::{compare, files};

use super::output::{self, ReportFormat};

const USAGE: &str = "\
Usage: causeway drill compare [options] BEFORE AFTER

  Shows which limits were met in the first run and not in the second, and
  how the measured values changed, the largest changes first. BEFORE and AFTER
  are each a report.json or a directory of reports. Repeated runs of a drill on
  the same plan are compared by their median. Exits with 2 if a limit that was
  met before is now exceeded or not tested.

Options:
";

const FLAGS: [Flag; 1] =
    [Flag::value("format", "pretty|json", "Output format. The default is pretty.")];

/// Exit code if a limit is newly exceeded. Exit code 1 means that the reports cannot be compared.
const REGRESSION: u8 = 2;

pub(super) fn run(args: &[String]) -> anyhow::Result<ExitCode> {
    let args = flags::parse_interspersed(&FLAGS, ArgumentCount::Two, args)?;
    if args.help {
        print!("{USAGE}{}", flags::help(&FLAGS));
        return Ok(ExitCode::SUCCESS);
    }
    let [before, after] = args.positional.as_slice() else {
        bail!("two reports are required: causeway drill compare BEFORE AFTER");
    };
    let comparison =
        compare::compare(&files::read(Path::new(before))?, &files::read(Path::new(after))?);
    match ReportFormat::select(&args, output::stdout_terminal())?.text() {
        Some(format) => print!("{}", compare::write(&comparison, format)),
        None => println!("{}", serde_json::to_string_pretty(&comparison)?),
    }
    Ok(if comparison.passed { ExitCode::SUCCESS } else { ExitCode::from(REGRESSION) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compared(args: &str) -> Result<ExitCode, String> {
        let args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
        run(&args).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn two_readable_reports_are_required() {
        assert!(compared("one").unwrap_err().contains("two reports are required"));
        assert!(compared("/nowhere/a /nowhere/b").unwrap_err().contains("cannot read /nowhere/a"));
        assert_eq!(compared("-help"), Ok(ExitCode::SUCCESS));
    }
}
