//! The pages in docs/reference describe the present code. `make reference` rewrites their generated parts.
//!
//! Names, types, defaults, permissions and help come from the code. The meanings of configuration keys and of endpoints
//! are written in the pages: a test keeps them, and fails if one is missing.

mod commands;
mod configuration;
mod endpoints;
mod metrics;
mod openapi;

use std::{
    env, fs,
    path::{Path, PathBuf},
};

/// The rest of a page after this line is generated.
const GENERATED: &str = "<!-- `make reference` writes the rest of this page. -->\n";

use tests::root;

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// Returns the Rust files below a directory.
fn sources(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let files = paths.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|it| it == "rs")).collect()
}

/// Fails unless a page has this text. With `UPDATE` set, writes it instead.
fn check_page(path: &str, text: &str) {
    if env::var_os("UPDATE").is_some() {
        fs::write(root().join(path), text).unwrap();
    }
    let page = read(path);
    let difference = page.lines().zip(text.lines()).find(|(old, new)| old != new);
    assert!(page == text, "{path} is outdated: run `make reference`\n{difference:#?}");
}

/// The same for the part after [`GENERATED`].
fn check_generated(path: &str, text: &str) {
    let page = read(path);
    let (introduction, _) = page.split_once(GENERATED).unwrap();
    check_page(path, &format!("{introduction}{GENERATED}{text}"));
}

fn header(names: &[&str]) -> String {
    format!("\n{}{}", row(names), row(&vec!["---"; names.len()]))
}

fn row(cells: &[&str]) -> String {
    let escaped: Vec<String> = cells.iter().map(|cell| cell.replace('|', "\\|")).collect();
    format!("| {} |\n", escaped.join(" | "))
}

/// Returns no cells for a line outside of a table.
fn cells(line: &str) -> Vec<&str> {
    let inner = line.strip_prefix('|').and_then(|line| line.strip_suffix('|'));
    inner.into_iter().flat_map(|inner| inner.split('|')).map(str::trim).collect()
}

fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{text}`") }
}
