//! The output of commands. It is escaped here, so that no text of a user can control the terminal of an
//! operator. Only data that a command exists to copy is written [raw](Output::raw).

use std::io::{self, Write};

use host::log::escape::escape_lines;

use crate::{document::Document, terminal::Terminal};

pub struct Output<'a> {
    stream: &'a mut dyn Write,
    /// `None` for a pipe or a file.
    pub terminal: Option<Terminal>,
    /// Whether the last line is a line of progress, which further output erases.
    has_progress: bool,
}

impl<'a> Output<'a> {
    pub fn new(stream: &'a mut dyn Write) -> Self {
        Self { stream, terminal: None, has_progress: false }
    }

    /// For the value of a key, and for files.
    pub fn raw(&mut self) -> &mut dyn Write {
        self.stream
    }

    /// Writes a document and a line break.
    pub(crate) fn show(&mut self, document: &Document) -> io::Result<()> {
        self.end_progress()?;
        writeln!(self.stream, "{}", document.render(self.terminal))
    }

    pub fn shows_progress(&self) -> bool {
        self.terminal.is_some_and(|terminal| terminal.shows_progress)
    }

    /// Replaces the line of progress. Does nothing if the output cannot replace lines.
    pub fn progress(&mut self, line: &str) -> io::Result<()> {
        let Some(terminal) = self.terminal.filter(|terminal| terminal.shows_progress) else {
            return Ok(());
        };
        self.has_progress = !line.is_empty();
        self.stream.write_all(terminal.progress(line).as_bytes())?;
        self.stream.flush()
    }

    /// Erases the line of progress, if there is one.
    pub fn end_progress(&mut self) -> io::Result<()> {
        if self.has_progress { self.progress("") } else { Ok(()) }
    }
}

impl Write for Output<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.end_progress()?;
        for chunk in data.utf8_chunks() {
            self.stream.write_all(escape_lines(chunk.valid()).as_bytes())?;
            // It may be the part of a character that the next write completes.
            self.stream.write_all(chunk.invalid())?;
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(terminal: Option<Terminal>) -> String {
        let mut stream = Vec::new();
        let mut output = Output::new(&mut stream);
        output.terminal = terminal;
        output.progress("5s left").unwrap();
        output.write_all(b"done\n").unwrap();
        String::from_utf8(stream).unwrap()
    }

    #[test]
    fn only_a_terminal_gets_progress_and_the_result_replaces_it() {
        assert_eq!(written(Some(Terminal::new(80, None, None))), "\r\x1b[K5s left\r\x1b[Kdone\n");
        assert_eq!(written(Some(Terminal::new(80, Some("dumb"), None))), "done\n");
        assert_eq!(written(None), "done\n");
    }
}
