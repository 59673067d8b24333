//! Checks what the repository contains besides the code: its top level, keys, package sources, versions and licences.

use std::{env, fs, process::Command};

use tests::license;

use super::{CRATES, assert_none, directory_of, files, is_ignored, root};

/// The directories that have a Cargo.lock.
const WORKSPACES: [&str; 2] = [".", "lan-agent/kubernetes"];

/// Files allowed in the top-level directory.
const TOP_FILES: [&str; 6] =
    ["CHANGELOG.md", "Cargo.lock", "Cargo.toml", "LICENSE", "Makefile", "README.md"];

fn read_in_workspaces(name: &str) -> [String; 2] {
    WORKSPACES.map(|dir| fs::read_to_string(root().join(dir).join(name)).expect("a readable file"))
}

#[test]
fn top_level_contains_only_known_files() {
    let dirs: Vec<&str> =
        CRATES.iter().map(|(name, _)| directory_of(name)).chain(["docs"]).collect();
    let mut violations = Vec::new();
    for entry in fs::read_dir(root()).expect("a readable root") {
        let entry = entry.expect("a readable entry");
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_ignored(&name) || name.starts_with('.') {
            continue;
        }
        let known = if entry.path().is_dir() {
            dirs.contains(&name.as_str())
        } else {
            TOP_FILES.contains(&name.as_str())
        };
        if !known {
            violations.push(format!(
                "{name}: not allowed in the top-level directory: move it to a crate, docs/ or a dotfile, or add it to tests/tests/tidy and docs/internals/architecture.md"
            ));
        }
    }
    assert_none(violations);
}

#[test]
fn no_file_refers_to_a_directory_beside_the_repository() {
    let outside = concat!("../", "shared");
    let refers = |path: &String| {
        let text = fs::read(root().join(path)).expect("a readable file");
        String::from_utf8_lossy(&text).contains(outside)
    };
    let paths = files().into_iter().filter(refers);
    assert_none(paths.map(|path| format!("{path}: a clone has no {outside}")).collect());
}

#[test]
fn no_keys_or_certificates_are_committed() {
    let mut violations = Vec::new();
    for path in files() {
        let text = fs::read(root().join(&path)).expect("a readable file");
        let text = String::from_utf8_lossy(&text);
        // A PEM block has a line of base64 after its header. Code that only mentions the header
        // does not.
        let blocks = text.lines().zip(text.lines().skip(1)).filter(|(head, body)| {
            let base64 = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '=');
            head.trim().starts_with("-----BEGIN ") && body.len() > 40 && body.chars().all(base64)
        });
        violations.extend(blocks.map(|(head, _)| {
            format!("{path}: contains {head:?}: create it at run time with certs::ca")
        }));
    }
    assert_none(violations);
}

#[test]
fn no_package_registry_is_named() {
    let mut violations = Vec::new();
    let lock = read_in_workspaces("Cargo.lock").concat();
    let index = concat!("registry+https://github.com/rust-lang/crates", ".io-index");
    for line in lock.lines().filter(|line| line.starts_with("source = ")) {
        if line.trim_start_matches("source = ").trim_matches('"') != index {
            violations.push(format!("Cargo.lock: {line}: use released versions of public crates"));
        }
    }
    let hosts = ["index.crates", "static.crates", "[source.", "replace-with", "proxy.golang"];
    for path in files().iter().filter(|path| *path != "Cargo.lock") {
        let text = fs::read(root().join(path)).expect("a readable file");
        let text = String::from_utf8_lossy(&text);
        for host in hosts.iter().filter(|host| text.contains(**host)) {
            if path != "tests/tests/tidy/repository.rs" {
                violations.push(format!(
                    "{path}: contains {host:?}: package sources are configured outside of the repository"
                ));
            }
        }
    }
    assert_none(violations);
}

#[test]
fn architecture_document_lists_every_crate() {
    let path = root().join("docs/internals/architecture.md");
    let text = fs::read_to_string(&path).unwrap_or_default();
    let missing = CRATES.iter().filter(|(name, _)| !text.contains(&format!("| `{name}` |")));
    assert_none(
        missing
            .map(|(name, _)| {
                format!("docs/internals/architecture.md: add `{name}` to the table of crates")
            })
            .collect(),
    );
}

#[test]
fn controller_and_chart_have_the_version_and_lints_of_the_agent() {
    let [agent, controller] =
        read_in_workspaces("Cargo.toml").map(|text| text.parse::<toml::Table>().unwrap());
    for table in ["package", "lints"] {
        assert_eq!(controller["workspace"][table], agent["workspace"][table]);
    }
    let version = agent["workspace"]["package"]["version"].as_str().unwrap();
    for (path, text) in [
        (
            "lan-agent/kubernetes/chart/Chart.yaml",
            format!("version: {version}\nappVersion: {version}\n"),
        ),
        ("docs/start/kubernetes.md", format!("causeway-{version}.tgz")),
    ] {
        assert!(
            fs::read_to_string(root().join(path)).unwrap().contains(&text),
            "{path} lacks {text}"
        );
    }
}

#[test]
fn a_plain_build_has_no_features_for_tests() {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--edges=normal", "--prefix=none", "--format={p} {f}"])
        .current_dir(root())
        .output()
        .expect("cargo runs");
    let tree = String::from_utf8(output.stdout).expect("names are UTF-8");
    assert!(tree.contains("dc-server"), "{}", String::from_utf8_lossy(&output.stderr));

    let is_for_tests = |word: &str| ["fixtures", "simulation", "test-util"].contains(&word);
    let lines = tree.lines().filter(|line| line.split([' ', ',']).any(is_for_tests));
    assert_none(
        lines.map(|line| format!("{line}: only dev-dependencies may enable this")).collect(),
    );
}

/// Checks what `.deny.toml` says of licences and banned crates, so that CI does not need cargo-deny.
#[test]
fn dependencies_are_allowed() {
    let rules = fs::read_to_string(root().join(".deny.toml")).expect("a .deny.toml");
    let rules: toml::Table = rules.parse().expect(".deny.toml is TOML");
    let allowed = rules["licenses"]["allow"].as_array().expect("a list of licences");
    let allowed: Vec<&str> = allowed.iter().filter_map(toml::Value::as_str).collect();
    let banned = rules["bans"]["deny"].as_array().expect("a list of crates");
    let banned: Vec<&str> = banned.iter().filter_map(|it| it["crate"].as_str()).collect();
    let cargo = env::var_os("CARGO").unwrap_or("cargo".into());
    let trees = WORKSPACES.map(|dir| {
        let output = Command::new(&cargo)
            .args(["tree", "--workspace", "--locked", "--prefix=none", "--format={p}|{l}"])
            .current_dir(root().join(dir))
            .output()
            .expect("cargo runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("names are UTF-8")
    });
    let tree = trees.concat();
    let mut violations = Vec::new();
    for (package, license) in tree.lines().filter_map(|line| line.split_once('|')) {
        let name = package.split(' ').next().unwrap_or(package);
        // Crates that were listed before are marked.
        if !license::is_allowed(license.trim_end_matches(" (*)"), &allowed) {
            violations.push(format!("{name}: licence {license:?} is not in .deny.toml"));
        }
        if banned.contains(&name) {
            violations.push(format!("{name}: banned in .deny.toml"));
        }
    }
    assert_none(violations);
}
