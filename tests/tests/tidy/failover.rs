//! Checks that each module of the server's `failover` only uses the modules above it in the table of `failover.rs`.
//!
//! The check reads paths, so it does not see a call of a method that a later module adds to `Failover`.

use std::fs;

use tests::source::Source;

use super::{assert_none, root, sources};

const PARENT: &str = "dc-server/server/src/failover.rs";
const DIRECTORY: &str = "dc-server/server/src/failover/";

/// Returns the modules in the table of a module comment, from the top to the bottom.
fn table_rows(text: &str) -> Vec<&str> {
    let rows = text.lines().filter_map(|line| line.strip_prefix("//! | [`"));
    rows.filter_map(|row| row.split('`').next()).collect()
}

/// Rewrites the paths that lead into `failover` so that they start with `crate::`, which `used_modules` looks for.
/// `path` is relative to the directory.
fn with_failover_as_root(path: &str, text: &str) -> Source {
    let up_to_failover = "super::".repeat(path.split('/').count());
    let text = text
        .replace("crate::", "outer::")
        .replace("failover::", "crate::")
        .replace(up_to_failover.as_str(), "crate::");
    Source::new(path, text)
}

#[test]
fn failover_modules_use_only_earlier_ones() {
    let parent = fs::read_to_string(root().join(PARENT)).expect("a readable file");
    let order = table_rows(&parent);
    assert!(!order.is_empty(), "{PARENT} has no table of modules");

    let mut violations = Vec::new();
    for source in sources() {
        let Some(path) = source.path.strip_prefix(DIRECTORY) else { continue };
        if path.contains("tests") || path == "fixture.rs" {
            continue;
        }

        let module = path.split('/').next().unwrap_or(path).trim_end_matches(".rs");
        let Some(row) = order.iter().position(|name| *name == module) else {
            violations.push(format!("{}: add {module} to the table in {PARENT}", source.path));
            continue;
        };

        let rewritten = with_failover_as_root(path, &source.text);
        let used = rewritten.used_modules();
        for later in order[row + 1..].iter().filter(|name| used.contains(**name)) {
            violations.push(format!(
                "{}: uses {later}, which follows {module} in the table in {PARENT}: move the shared code to an earlier module",
                source.path
            ));
        }
    }
    assert_none(violations);
}
