//! The output of commands. It is escaped here, so that no text of a user can control the terminal of an
//! operator. Only data that a command exists to copy is written [raw](Output::raw).

use std::io::{self, Write};

use host::log::escape::escape_lines;

pub struct Output<'a>(&'a mut dyn Write);

impl<'a> Output<'a> {
    pub fn new(stream: &'a mut dyn Write) -> Self {
        Self(stream)
    }

    /// For the value of a key, and for files.
    pub fn raw(&mut self) -> &mut dyn Write {
        self.0
    }
}

impl Write for Output<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        for chunk in data.utf8_chunks() {
            self.0.write_all(escape_lines(chunk.valid()).as_bytes())?;
            // It may be the part of a character that the next write completes.
            self.0.write_all(chunk.invalid())?;
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
