//! Sets the commit and its date as environment variables for release builds.
//!
//! Development builds and the profile `optimized` omit them, because every commit would otherwise
//! trigger a rebuild. A commit with modified sources gets the suffix `+CHANGES`, as in Consul. Without
//! git, or outside of a repository, the variables are not set, and `causeway version` omits the revision.

use std::{env, ffi::OsString, path::Path, process::Command};

/// Paths relative to this directory that trigger a rebuild.
const SOURCE_PATHS: [&str; 14] = [
    "../../Cargo.lock",
    "../../certs/src",
    "../../lan-agent/api/src",
    "../../lan-agent/src",
    "../../topology/plans",
    "../../topology/src",
    "../../wan-federation/src",
    "../drills/definitions",
    "../drills/src",
    "../raft/src",
    "../src",
    "../state/src",
    "../ui/src",
    "src",
];

/// Suffix of a commit whose sources were modified.
const MODIFIED_SUFFIX: &str = "+CHANGES";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // `PROFILE` is also `release` for profiles that inherit from it.
    let is_for_benchmarks = |dir: OsString| Path::new(&dir).iter().any(|name| name == "optimized");
    if env::var_os("PROFILE").is_none_or(|profile| profile != "release")
        || env::var_os("OUT_DIR").is_some_and(is_for_benchmarks)
    {
        return;
    }
    // Sources that were unpacked inside another repository are not part of its commits.
    if git(&["ls-files", "--error-unmatch", "build.rs"]).is_none() {
        return;
    }
    let commit = git(&["rev-parse", "--short", "HEAD"]);
    let date = git(&["log", "-1", "--date=format-local:%Y-%m-%dT%H:%M:%SZ", "--format=%cd"]);
    let (Some(commit), Some(date)) = (commit, date) else { return };
    let status = git(&["status", "--porcelain", "--untracked-files=no"]);
    let modified = status.is_none_or(|files| !files.is_empty());
    println!(
        "cargo::rustc-env=CAUSEWAY_REVISION={commit}{}",
        if modified { MODIFIED_SUFFIX } else { "" }
    );
    println!("cargo::rustc-env=CAUSEWAY_BUILD_DATE={date}");
    let head = ["HEAD", "logs/HEAD"].map(|name| git(&["rev-parse", "--git-path", name]));
    let sources = SOURCE_PATHS.map(|source| Some(source.to_owned()));
    for path in head.into_iter().chain(sources).flatten() {
        // A missing path would trigger a rebuild every time.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
}

/// Returns the output of git; `None` if git is not installed or the command fails.
fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).env("TZ", "UTC").output().ok()?;
    let stdout = output.status.success().then_some(output.stdout)?;
    String::from_utf8(stdout).ok().map(|stdout| stdout.trim().to_owned())
}
