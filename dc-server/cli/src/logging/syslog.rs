//! Begins each log line with the header of syslog, which depends on its level.

use std::io::{self, Write};

use host::log::{output::NonBlockingOutput, syslog::Facility};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

pub(super) struct SyslogLines {
    pub(super) output: NonBlockingOutput,
    pub(super) facility: Facility,
}

pub(super) struct SyslogLine<'a>(&'a SyslogLines, Level);

impl<'a> MakeWriter<'a> for SyslogLines {
    type Writer = SyslogLine<'a>;

    fn make_writer(&'a self) -> Self::Writer {
        SyslogLine(self, Level::INFO)
    }

    fn make_writer_for(&'a self, meta: &Metadata<'_>) -> Self::Writer {
        SyslogLine(self, *meta.level())
    }
}

impl Write for SyslogLine<'_> {
    /// `line` is complete.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Self(lines, level) = self;
        lines.output.enqueue(&[lines.facility.header(*level).as_bytes(), line].concat());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
