//! The page of metrics, from their declarations with `primitives::series!`.
//!
//! It reads the source, because a running agent only shows the series that it has used.

use std::{collections::BTreeMap, fs};

use super::{check_generated, code, header, root, row, sources};

const CRATES: [&str; 4] = ["certs", "dc-server", "lan-agent", "wan-federation"];

#[test]
fn page_has_every_metric() {
    let mut rows = BTreeMap::new();
    // The rest of `topology` only has an example of the macro.
    let overflows = root().join("topology/primitives/src/overflow.rs");
    for path in CRATES.iter().flat_map(|dir| sources(&root().join(dir))).chain([overflows]) {
        let source = fs::read_to_string(path).unwrap();
        for rest in source.split("series! {\n").skip(1) {
            rows.extend(declarations(rest.split("\n}").next().unwrap()));
        }
    }
    // A WAN gateway installs no recorder, so nobody can collect its metrics.
    rows.retain(|name, _| !name.starts_with("causeway.gateway."));
    let mut text = header(&["metric", "type", "labels", "meaning"]);
    text.extend(rows.into_values());
    check_generated("docs/reference/metrics.md", &text);
}

/// Returns the name and the row of each metric in a call of the macro.
fn declarations(block: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut help = Vec::new();
    for line in block.lines().map(str::trim) {
        if let Some(text) = line.strip_prefix("/// ") {
            help.push(text);
            continue;
        }
        if line.contains("\"causeway.") {
            let (_, declaration) = line.split_once(": ").expect("a declaration has one line");
            let (kind, names) = declaration.split_once(" = ").unwrap();
            let (kind, labels) = kind.split_once(" by ").unwrap_or((kind, ""));
            let name = names.split('"').nth(1).unwrap();
            let meaning = help.join(" ");
            let names = format!("{}<br>{}", prometheus_name(name), code(name));
            found.push((name.to_owned(), row(&[&names, &kind.to_lowercase(), labels, &meaning])));
        }
        help.clear();
    }
    found
}

fn prometheus_name(name: &str) -> String {
    code(&name.replace('.', "_"))
}
