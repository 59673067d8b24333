//! Checks the rules of docs/internals/architecture.md that can be verified by reading the repository:
//! dependencies, file names, and the length of files and functions.
//!
//! A failure lists all violations and how to fix them.

#![allow(clippy::unwrap_used, reason = "tests panic on errors")]

mod failover;
mod links;
mod repository;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use tests::{
    root,
    source::{Function, Source},
};

/// Maximum lines per file, without tests. Above 500 only if the topic is whole.
const FILE_LINES_MAX: usize = 700;

/// Maximum lines of code per function. Blank lines and comments do not count.
const FUNCTION_LINES_MAX: usize = 70;

/// Each crate with the workspace crates that it may depend on.
const CRATES: [(&str, &[&str]); 26] = [
    ("decisions", &[]),
    ("causeway-controller", &["decisions"]),
    ("seeds", &[]),
    ("simulated-network", &[]),
    ("primitives", &[]),
    ("topology", &["seeds", "simulated-network", "primitives"]),
    ("certs", &["primitives", "topology"]),
    ("transport", &["simulated-network", "primitives", "topology", "certs"]),
    ("api", &["primitives", "topology"]),
    ("answers", &["primitives", "topology", "api"]),
    ("client", &["primitives", "certs", "answers"]),
    ("host", &["primitives"]),
    (
        "lan-agent",
        &[
            "simulated-network",
            "primitives",
            "topology",
            "certs",
            "transport",
            "api",
            "answers",
            "client",
            "host",
        ],
    ),
    (
        "wan-federation",
        &["seeds", "simulated-network", "primitives", "topology", "certs", "transport"],
    ),
    ("state", &["primitives", "topology", "api"]),
    ("raft", &["seeds", "simulated-network", "primitives", "topology", "certs", "api", "state"]),
    (
        "server",
        &[
            "seeds",
            "primitives",
            "topology",
            "certs",
            "transport",
            "api",
            "answers",
            "client",
            "host",
            "lan-agent",
            "wan-federation",
            "state",
            "raft",
        ],
    ),
    ("findings", &["primitives", "topology", "api", "answers"]),
    (
        "cli",
        &[
            "primitives",
            "topology",
            "certs",
            "api",
            "answers",
            "findings",
            "client",
            "host",
            "state",
        ],
    ),
    ("discovery", &["primitives", "topology", "api", "answers", "client"]),
    (
        "proxy",
        &[
            "primitives",
            "topology",
            "certs",
            "transport",
            "api",
            "answers",
            "host",
            "client",
            "discovery",
        ],
    ),
    (
        "xds",
        &["primitives", "topology", "certs", "api", "host", "lan-agent", "client", "discovery"],
    ),
    (
        "drills",
        &[
            "primitives",
            "topology",
            "certs",
            "transport",
            "api",
            "answers",
            "client",
            "host",
            "wan-federation",
        ],
    ),
    ("web-ui", &["primitives", "topology", "api", "answers", "findings", "host", "drills"]),
    (
        "dc-server",
        &[
            "tests",
            "seeds",
            "simulated-network",
            "primitives",
            "topology",
            "certs",
            "transport",
            "api",
            "answers",
            "client",
            "host",
            "lan-agent",
            "wan-federation",
            "state",
            "raft",
            "server",
            "cli",
            "discovery",
            "proxy",
            "xds",
            "drills",
            "web-ui",
        ],
    ),
    (
        "tests",
        &[
            "seeds",
            "simulated-network",
            "primitives",
            "topology",
            "certs",
            "transport",
            "api",
            "client",
            "host",
            "lan-agent",
            "wan-federation",
            "state",
            "raft",
            "server",
            "cli",
            "discovery",
            "proxy",
            "xds",
            "drills",
            "findings",
            "dc-server",
        ],
    ),
];

/// The layers of the crate transport, from the lowest to the highest.
const TRANSPORT_LAYERS: [&str; 4] = ["frames", "connections", "calls", "endpoint"];

/// External crates, the crates that may use them, and the reason.
const CRATE_OWNERS: [(&[&str], &[&str], &str); 7] = [
    (
        &["quinn", "quinn-proto"],
        &["transport"],
        "only transport handles QUIC: use its LinkEndpoint",
    ),
    (
        &["rustls", "tokio-rustls"],
        &["certs", "transport"],
        "only certs and transport handle TLS: use certs::https, certs::mesh or certs::store",
    ),
    (&["rcgen"], &["certs"], "only certs creates certificates: use certs::ca"),
    (
        &["openraft", "openraft-rt", "openraft-rt-tokio"],
        &["raft", "tests"],
        "its versions are incompatible with each other: only the crate raft uses it",
    ),
    (
        &["rmp-serde"],
        &["primitives"],
        "structs must be encoded with their field names: use primitives::msgpack",
    ),
    (&["foca"], &["topology"], "only topology::gossip uses it: use its GossipEngine"),
    (
        &["ring", "openssl", "native-tls", "lazy_static", "once_cell"],
        &[],
        "use the TLS provider aws-lc-rs, and pass values in a Config instead of globals",
    ),
];

/// Names that primitives and topology must not use, because they have no side effects.
const IMPURE_NAMES: [&str; 12] = [
    "tokio",
    "UdpSocket",
    "TcpStream",
    "TcpListener",
    "ToSocketAddrs",
    "Instant",
    "SystemTime",
    "File",
    "thread",
    "env",
    "thread_rng",
    "process",
];

/// Names that do not describe the content.
const GENERIC_NAMES: [&str; 9] =
    ["utils", "util", "common", "helpers", "helper", "misc", "types", "manager", "mod"];

/// Tells whether Git ignores a file: the output of builds and drills.
fn is_ignored(name: &str) -> bool {
    name == ".git" || name == "reports" || name == "__pycache__" || name.starts_with("target")
}

/// Returns the paths of all files, relative to the root.
fn files() -> Vec<String> {
    let root = root();
    let mut found = Vec::new();
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(&dir).expect("a readable directory") {
            let path = entry.expect("a readable entry").path();
            let name = path.file_name().expect("a name").to_string_lossy().into_owned();
            match (is_ignored(&name), path.is_dir()) {
                (true, _) => {}
                (false, true) => pending.push(path),
                (false, false) => {
                    let below = path.strip_prefix(root).expect("a path below the root");
                    found.push(below.to_string_lossy().into_owned());
                }
            }
        }
    }
    found.sort();
    found
}

fn sources() -> Vec<Source> {
    let paths = files().into_iter().filter(|path| path.ends_with(".rs"));
    paths.map(|path| Source::read(root(), &path).expect("readable source")).collect()
}

/// Returns the directory of a crate.
fn directory_of(name: &str) -> &str {
    match name {
        "primitives" => "topology/primitives",
        "transport" => "certs/transport",
        "api" => "lan-agent/api",
        "answers" => "lan-agent/answers",
        "client" => "lan-agent/client",
        "host" => "lan-agent/host",
        "state" => "dc-server/state",
        "raft" => "dc-server/raft",
        "server" => "dc-server/server",
        "findings" => "dc-server/findings",
        "cli" => "dc-server/cli",
        "discovery" => "lan-agent/mesh/discovery",
        "proxy" => "lan-agent/mesh/proxy",
        "xds" => "lan-agent/mesh/xds",
        "drills" => "dc-server/drills",
        "web-ui" => "dc-server/ui",
        "decisions" => "lan-agent/kubernetes/decisions",
        "causeway-controller" => "lan-agent/kubernetes/controller",
        "seeds" => "tests/seeds",
        "simulated-network" => "tests/network",
        other => other,
    }
}

fn crate_of(path: &str) -> &str {
    let nested = [
        "primitives",
        "transport",
        "api",
        "answers",
        "client",
        "host",
        "state",
        "raft",
        "findings",
        "cli",
        "discovery",
        "proxy",
        "xds",
        "drills",
        "web-ui",
    ];
    let nested =
        nested.into_iter().find(|name| path.starts_with(&format!("{}/", directory_of(name))));
    nested.unwrap_or_else(|| path.split('/').next().unwrap_or(path))
}

/// Fails with all violations at once.
#[track_caller]
fn assert_none(violations: Vec<String>) {
    assert!(violations.is_empty(), "\n\n  {}\n", violations.join("\n  "));
}

/// Returns the names in all dependency tables of a crate's Cargo.toml.
fn dependencies(name: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join(directory_of(name)).join("Cargo.toml"))
        .expect("a Cargo.toml");
    let manifest: toml::Table = text.parse().expect("Cargo.toml is TOML");
    let mut tables = vec![&manifest];
    let targets = manifest.get("target").and_then(toml::Value::as_table);
    tables.extend(targets.into_iter().flat_map(|t| t.values()).filter_map(toml::Value::as_table));
    let mut found = Vec::new();
    for table in tables {
        for kind in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let names = table.get(kind).and_then(toml::Value::as_table);
            found.extend(names.into_iter().flat_map(|names| names.keys().cloned()));
        }
    }
    found
}

/// Returns the lines that use an external crate, as in `quinn::` or `use quinn`.
fn names_crate(source: &Source, name: &str) -> Vec<usize> {
    let ident = name.replace('-', "_");
    let positions = source.occurrences(&ident).into_iter().filter(|position| {
        let before = source.code[..*position].trim_end();
        let after = source.code[position + ident.len()..].trim_start();
        let local = before.ends_with("::") || before.ends_with('.');
        !local && (after.starts_with("::") || before.ends_with("use"))
    });
    positions.map(|position| source.line(position)).collect()
}

/// Counts the lines of a function without blank lines and comments. Lines of strings count.
fn code_lines(source: &Source, function: &Function) -> usize {
    let lines = source.text.lines().skip(function.lines.start - 1).take(function.lines.len());
    lines.map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//")).count()
}

/// Describes the modules that are part of a cycle or use one. `uses` has the imports of each module.
fn cycles(prefix: &str, mut uses: BTreeMap<&str, BTreeSet<&str>>) -> Vec<String> {
    // Remove modules that use no remaining ones until nothing changes. Cycles are left over.
    loop {
        let remaining: BTreeSet<&str> = uses.keys().copied().collect();
        uses.retain(|module, used| {
            used.iter().any(|other| other != module && remaining.contains(other))
        });
        if uses.len() == remaining.len() {
            break;
        }
    }
    uses.iter().map(|(module, used)| format!("{prefix}{module} uses {used:?}")).collect()
}

#[test]
fn crates_depend_only_on_lower_layers() {
    let mut violations = Vec::new();
    for (name, allowed) in CRATES {
        let deps = dependencies(name);
        for (other, _) in CRATES {
            if other == name || allowed.contains(&other) {
                continue;
            }
            if deps.iter().any(|dep| dep == other) {
                violations.push(format!(
                    "{name} must not depend on {other}: move shared code to a crate below both"
                ));
            }
        }
    }
    assert_none(violations);
}

#[test]
fn the_agent_depends_on_nothing_of_the_server() {
    let below = |top: &'static str| {
        CRATES.iter().map(|(name, _)| *name).filter(move |name| directory_of(name).starts_with(top))
    };
    let mut violations = Vec::new();
    for name in below("lan-agent") {
        for other in
            below("dc-server").filter(|other| dependencies(name).iter().any(|it| it == other))
        {
            violations.push(format!("{name} is below lan-agent/ and must not depend on {other}"));
        }
    }
    assert_none(violations);
}

#[test]
fn modules_form_no_cycles() {
    let sources = sources();
    for (name, _) in CRATES {
        let prefix = format!("{}/src/", directory_of(name));
        let mut uses: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for source in &sources {
            let Some(path) = source.path.strip_prefix(&prefix) else { continue };
            let module = path.split('/').next().unwrap_or(path).trim_end_matches(".rs");
            if !path.contains("tests") && !["lib", "main"].contains(&module) {
                uses.entry(module).or_default().extend(source.used_modules());
            }
        }
        assert_none(cycles(&prefix, uses));
    }
}

#[test]
fn the_transport_imports_only_lower_layers() {
    let mut violations = Vec::new();
    for source in sources().iter().filter(|source| !source.path.contains("tests")) {
        let Some(path) = source.path.strip_prefix("certs/transport/src/") else { continue };
        let module = path.split('/').next().unwrap_or(path).trim_end_matches(".rs");
        if ["lib", "enroll"].contains(&module) {
            continue;
        }

        // The remaining modules outside of the layers are below all of them.
        let level = TRANSPORT_LAYERS.iter().position(|layer| *layer == module).unwrap_or(0);
        for used in source.used_modules() {
            // `lib.rs` exports the types of all layers, so a path through it would hide the layer.
            let is_module = root().join(format!("certs/transport/src/{used}.rs")).exists();
            if !is_module || used == "enroll" || TRANSPORT_LAYERS[level..].contains(&used) {
                violations.push(format!(
                    "{}: uses crate::{used}: import lower layers by their module, and the own layer with `super::`",
                    source.path
                ));
            }
        }
    }
    assert_none(violations);
}

#[test]
fn the_files_of_a_transport_layer_form_no_cycles() {
    let sources = sources();
    for layer in TRANSPORT_LAYERS {
        let prefix = format!("certs/transport/src/{layer}/");
        // A file imports its siblings with `super::`, but `used_modules` looks for `crate::`.
        let files: Vec<Source> = sources
            .iter()
            .filter_map(|source| {
                let name = source.path.strip_prefix(&prefix)?.trim_end_matches(".rs");
                let text = source.text.replace("crate::", "lower::").replace("super::", "crate::");
                Some(Source::new(name, text))
            })
            .collect();
        assert!(!files.is_empty(), "{prefix} has no files");

        let uses = files.iter().map(|file| (file.path.as_str(), file.used_modules()));
        assert_none(cycles(&prefix, uses.collect()));
    }
}

#[test]
fn external_crates_are_used_only_by_their_owners() {
    let sources = sources();
    let mut violations = Vec::new();
    for (names, owners, reason) in CRATE_OWNERS {
        for (home, _) in CRATES.iter().filter(|(home, _)| !owners.contains(home)) {
            let dir = directory_of(home);
            for dep in dependencies(home).iter().filter(|dep| names.contains(&dep.as_str())) {
                violations.push(format!("{dir}/Cargo.toml: remove {dep}: {reason}"));
            }
        }
        for source in sources.iter().filter(|source| !owners.contains(&crate_of(&source.path))) {
            for name in names {
                for line in names_crate(source, name) {
                    violations.push(format!("{}:{line}: uses {name}: {reason}", source.path));
                }
            }
        }
    }
    assert_none(violations);
}

#[test]
fn other_programs_start_without_the_secrets_of_the_agent() {
    // These execute Causeway itself again, or the command of a container, which may start it.
    const EXEMPT: [&str; 5] = [
        "src/programs.rs",
        "cli/src/account.rs",
        "src/entrypoint.rs",
        "lock/watchdog.rs",
        "envoy/supervisor.rs",
    ];
    let mut violations = Vec::new();
    for source in sources() {
        let path = &source.path;
        // Drills run tools of the machine, such as Docker.
        let is_checked =
            path.contains("/src/") && !path.contains("tests") && crate_of(path) != "drills";
        if !is_checked || EXEMPT.iter().any(|file| path.ends_with(file)) {
            continue;
        }
        let tests = source.test_items();
        for position in source.occurrences("Command") {
            let is_test = tests.iter().any(|item| item.contains(&position));
            if source.code[position..].starts_with("Command::new") && !is_test {
                let line = source.line(position);
                violations.push(format!("{path}:{line}: use host::programs::command"));
            }
        }
    }
    assert_none(violations);
}

#[test]
fn primitives_and_topology_are_pure() {
    assert_none(["primitives", "topology"].into_iter().flat_map(side_effects).collect());
}

/// Describes the dependencies and names with which a crate could have side effects.
fn side_effects(name: &str) -> Vec<String> {
    let dir = directory_of(name);
    let mut violations = Vec::new();
    for dep in dependencies(name) {
        if ["tokio", "socket2", "mio", "hyper", "axum", "async-std"].contains(&dep.as_str()) {
            violations.push(format!("{dir}/Cargo.toml: remove {dep}: {name} has no side effects"));
        }
    }

    let prefix = format!("{dir}/src/");
    for source in sources().iter().filter(|source| source.path.starts_with(&prefix)) {
        for word in IMPURE_NAMES {
            let tests = source.test_items();
            for position in source.occurrences(word) {
                if !tests.iter().any(|item| item.contains(&position)) {
                    violations.push(format!(
                        "{}:{}: uses {word}: {name} has no access to clock, sockets, files or environment; take the value as an argument",
                        source.path,
                        source.line(position),
                    ));
                }
            }
        }
    }
    violations
}

#[test]
fn wan_federation_cannot_decode_payloads() {
    let deps = dependencies("wan-federation");
    let decoders = ["serde_json", "lan-agent", "server", "dc-server"];
    let found = deps.iter().filter(|dep| decoders.contains(&dep.as_str()));
    assert_none(
        found
            .map(|dep| {
                format!("wan-federation/Cargo.toml: remove {dep}: it must not decode payloads")
            })
            .collect(),
    );
}

#[test]
fn file_names_are_specific() {
    let mut violations = Vec::new();
    for path in files().iter().filter(|path| path.ends_with(".rs")) {
        let parts: Vec<&str> = path.trim_end_matches(".rs").split('/').collect();
        if parts.last() == Some(&"mod") {
            violations
                .push(format!("{path}: move it to a file next to the directory instead of mod.rs"));
        } else if let Some(part) = parts.iter().find(|part| GENERIC_NAMES.contains(part)) {
            violations.push(format!(
                "{path}: {part:?} does not describe the content: use a specific name"
            ));
        }
        if let [.., parent, name] = parts.as_slice()
            && parent == name
            && *name != "tests"
        {
            violations.push(format!("{path}: move it to {parent}.rs next to the directory"));
        }
    }
    assert_none(violations);
}

#[test]
fn files_and_functions_are_short() {
    let mut violations = Vec::new();
    for source in sources() {
        let lines = source.lines_without_tests();
        if lines > FILE_LINES_MAX && !source.path.ends_with("/tests.rs") {
            violations.push(format!(
                "{}: {lines} lines without tests, the limit is {FILE_LINES_MAX}: split it by topic",
                source.path
            ));
        }
        for function in source.functions() {
            let lines = code_lines(&source, &function);
            if lines > FUNCTION_LINES_MAX {
                violations.push(format!(
                    "{}:{}: fn {} has {lines} lines of code, the limit is {FUNCTION_LINES_MAX}: extract functions",
                    source.path,
                    function.lines.start,
                    function.name,
                                    ));
            }
        }
    }
    assert_none(violations);
}

#[test]
fn each_value_has_its_own_let() {
    let mut violations = Vec::new();
    for source in sources() {
        for position in source.packed_bindings() {
            let line = source.line(position);
            violations.push(format!("{}:{line}: write one `let` for each value", source.path));
        }
    }
    assert_none(violations);
}

#[test]
fn every_file_starts_with_a_module_comment() {
    let missing_comment = sources().into_iter().filter(|source| !source.text.starts_with("//! "));
    assert_none(
        missing_comment
            .map(|source| {
                format!("{}: start it with a `//!` comment that describes the module", source.path)
            })
            .collect(),
    );
}

#[test]
fn no_unfinished_code_is_committed() {
    let mut violations = Vec::new();
    for source in sources() {
        let mut report = |position: usize, what: String| {
            violations.push(format!("{}:{}: {what}", source.path, source.line(position)));
        };
        for name in ["todo", "unimplemented", "dbg"] {
            let positions = source.occurrences(name).into_iter();
            let calls =
                positions.filter(|position| source.code[position + name.len()..].starts_with('!'));
            calls.for_each(|position| {
                report(position, format!("{name}! in committed code: finish it"))
            });
        }
        for (position, _) in source.code.match_indices("#[ignore") {
            report(position, "ignored test: find the race and fix it".to_owned());
        }
        for word in ["TODO", "FIXME", "XXX", "HACK"] {
            let notes = source.comments.match_indices(word);
            notes.for_each(|(position, _)| {
                report(position, format!("{word}: finish it or file an issue"))
            });
        }
    }
    assert_none(violations);
}

#[test]
fn process_tests_use_the_common_timeouts() {
    let mut violations = Vec::new();
    let has_processes = |source: &&Source| {
        ["tests/tests/processes", "tests/tests/main_uses"]
            .iter()
            .any(|dir| source.path.starts_with(dir))
    };
    for source in sources().iter().filter(has_processes) {
        for (number, line) in source.text.lines().enumerate() {
            if line.contains("_MAX: Duration") || line.contains("elapsed() <") {
                violations.push(format!(
                    "{}:{}: use tests::harness::timeouts, and check time limits in a simulation",
                    source.path,
                    number + 1
                ));
            }
        }
    }
    assert_none(violations);
}
