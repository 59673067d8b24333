//! What a drill prints on standard output. A terminal gets the short report, and a pipe the full one.

use std::io;

use anyhow::bail;
use cli::{flags::ParsedArgs, terminal::Terminal};
use drills::report::{
    DrillReport, terminal,
    text::{self, TextFormat},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReportFormat {
    Short(TextFormat),
    Full(TextFormat),
    Json,
}

impl ReportFormat {
    /// `terminal` shows standard output.
    pub(super) fn select(args: &ParsedArgs, terminal: Option<Terminal>) -> anyhow::Result<Self> {
        let is_short = terminal.is_some() && !args.is_set("detailed");
        match args.value("format") {
            None | Some("pretty") if is_short => Ok(Self::Short(text_format(terminal))),
            None | Some("pretty") => Ok(Self::Full(text_format(terminal))),
            Some("json") => Ok(Self::Json),
            Some(other) => bail!("invalid -format {other:?}: use pretty or json"),
        }
    }

    /// Returns `None` for JSON.
    pub(super) fn text(self) -> Option<TextFormat> {
        match self {
            Self::Short(format) | Self::Full(format) => Some(format),
            Self::Json => None,
        }
    }

    pub(super) fn print(self, report: &DrillReport) -> serde_json::Result<()> {
        match self {
            Self::Short(format) => print!("{}", terminal::write(report, format)),
            Self::Full(format) => print!("{}", text::write(report, format)),
            Self::Json => println!("{}", serde_json::to_string_pretty(report)?),
        }
        Ok(())
    }
}

pub(super) fn stdout_terminal() -> Option<Terminal> {
    Terminal::of(io::stdout())
}

pub(super) fn text_format(terminal: Option<Terminal>) -> TextFormat {
    terminal.map_or(TextFormat::PIPE, |Terminal { width, has_colours, .. }| TextFormat {
        width,
        has_colours,
    })
}

#[cfg(test)]
mod tests {
    use super::{super::tests::line, *};

    #[test]
    fn only_a_terminal_gets_the_short_report() {
        let terminal = Some(Terminal::new(72, None, None));
        let fitted = TextFormat { width: 72, has_colours: true };
        let selected = |args, terminal| ReportFormat::select(&line(args), terminal).unwrap();
        assert_eq!(selected("", terminal), ReportFormat::Short(fitted));
        assert_eq!(selected("-detailed", terminal), ReportFormat::Full(fitted));
        assert_eq!(selected("-format=json", terminal), ReportFormat::Json);
        assert_eq!(selected("", None), ReportFormat::Full(TextFormat::PIPE));
    }
}
