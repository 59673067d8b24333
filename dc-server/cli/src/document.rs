//! Output that consists of text, coloured text and tables, and is laid out only when it is printed.
//!
//! Rendering escapes every part, so a document may contain texts of users.

mod layout;

use std::{fmt, ops::Add};

use host::log::escape::{escape, escape_lines};

use crate::terminal::{Style, Terminal};

/// `+` appends a text or another document. `Display` gives the form for pipes.
#[derive(Debug, Clone, Default)]
pub struct Document(Vec<Part>);

#[derive(Debug, Clone)]
enum Part {
    Text(String),
    Painted(Style, String),
    Table(Vec<Vec<String>>),
}

impl Document {
    /// Creates a text of one line that has a colour on a terminal.
    pub fn painted(style: Style, text: impl Into<String>) -> Self {
        Self(vec![Part::Painted(style, text.into())])
    }

    /// Creates a table without a trailing line break. It has to begin at the start of a line.
    pub(crate) fn table(rows: Vec<Vec<String>>) -> Self {
        Self(vec![Part::Table(rows)])
    }

    /// Puts an empty line between the documents.
    pub fn paragraphs(all: impl IntoIterator<Item = Self>) -> Self {
        all.into_iter().reduce(|before, next| before + "\n\n" + next).unwrap_or_default()
    }

    pub fn render(&self, terminal: Option<Terminal>) -> String {
        let parts = self.0.iter().map(|part| match (part, terminal) {
            (Part::Text(text), _) => escape_lines(text).into_owned(),
            (Part::Painted(_, text), None) => escape(text).into_owned(),
            (Part::Painted(style, text), Some(terminal)) => terminal.paint(*style, text),
            (Part::Table(rows), None) => layout::aligned(rows),
            (Part::Table(rows), Some(terminal)) => layout::fitted(rows, terminal),
        });
        parts.collect()
    }
}

impl From<String> for Document {
    fn from(text: String) -> Self {
        Self(vec![Part::Text(text)])
    }
}

impl From<&str> for Document {
    fn from(text: &str) -> Self {
        Self::from(text.to_owned())
    }
}

impl<T: Into<Document>> Add<T> for Document {
    type Output = Self;

    fn add(mut self, next: T) -> Self {
        let next: Self = next.into();
        self.0.extend(next.0);
        self
    }
}

impl fmt::Display for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.render(None))
    }
}
