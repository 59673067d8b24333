//! Drills of an application whose faults are programs of the user. The application is a directory with one file for each
//! record. `tests/containers/application_drills.py` tests Compose projects.

use std::{fs, path::Path, process::Child};

use serde_json::Value;
use tests::harness::{
    drill::{drill_command, wait_for_step},
    signal::send_signal,
};

use crate::drills::topology_runs::TopologyRun;

const ONE_SERVER: &str = "[[datacenter]]\nname = \"dc1\"\nservers = 1\n";

const DRILL: &str = r#"
about = "Lose the store"

[[probe]]
name = "orders"
write = { command = ["touch", "store/{record}"] }
list = { command = "ls store twice" }
timeout = "10s"
reconcile = "1s"

[[step]]
break = "kill"
nodes = "dc1"

[[step]]
expect = "served"
within = "1s"
"#;

/// Moves one of the oldest records to each of these directories. Only those in `away` come back.
const INJECT: &str = "for to in lost lost away; do mv store/$(ls store | head -1) $to; done; \
                      cp store/$(ls store | head -1) twice; echo $CAUSEWAY_FAULT $CAUSEWAY_TARGETS >injected; \
                      echo done: moved";
const CLEAR: &str = "PASSWORD=hunter2 cp away/* store; touch cleared";

fn start(dir: &Path, run: &TopologyRun, flags: &[&str]) -> Child {
    for name in ["store", "lost", "away", "twice"] {
        fs::create_dir(dir.join(name)).unwrap();
    }
    fs::write(dir.join("mine.toml"), DRILL).unwrap();
    let against = format!("-against=http://{}", run.http("dc1/server-1"));
    let inject = format!("-inject={INJECT}");
    let clear = format!("-clear={CLEAR}");
    let args = [&["run", "mine.toml", &against, &inject, &clear], flags].concat();
    drill_command(dir, &args).current_dir(dir).spawn().unwrap()
}

fn records(dir: &Path) -> Value {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
    let mut records =
        Vec::from_iter(names.map(|name| name.to_str().unwrap().parse::<u32>().unwrap()));
    records.sort_unstable();
    assert!(!records.is_empty());
    records.into()
}

#[test]
fn the_report_names_exactly_the_records_that_the_fault_took() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let run = TopologyRun::start_plan(ONE_SERVER, dir);
    let output = start(dir, &run, &[]).wait_with_output().unwrap();
    let progress = String::from_utf8_lossy(&output.stderr);
    let report: Value = serde_json::from_slice(&output.stdout).expect(&progress);
    assert_eq!(output.status.code(), Some(1), "{progress}");
    assert_eq!(fs::read_to_string(dir.join("injected")).unwrap(), "kill dc1\n");
    for (field, name) in [("lost", "lost"), ("missing", "away"), ("duplicates", "twice")] {
        assert_eq!(report["records"][0][field], records(&dir.join(name)), "{field}");
    }
    let step = report["bounds"].as_array().unwrap().last().unwrap();
    assert!(step["what"].as_str().unwrap().starts_with("step: expect"), "{report}");
    assert_eq!(step["verdict"], "not-tested");
    assert_eq!(report["broken"][0]["effect"], r#"-inject printed "done: moved""#);
    assert_eq!(report["application"]["verdict"], "exceeded");
    assert!(
        report["probes"][0].as_str().unwrap().starts_with("orders: the command touch every"),
        "{report}"
    );
    assert!(report["operator"].as_str().unwrap().contains('@'), "{report}");
    let page = fs::read_to_string(dir.join("reports/mine/report.html")).unwrap();
    assert!(page.contains("cp away/* store") && !page.contains("hunter2"), "{page}");
    assert!(page.contains("orders lost 2 of") && page.contains("Probe orders"), "{page}");
}

#[test]
fn an_interrupt_clears_the_fault() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let run = TopologyRun::start_plan(ONE_SERVER, dir);
    let mut child = start(dir, &run, &["-for=30m"]);
    let _progress = wait_for_step(&mut child, " s  kill dc1");
    send_signal(&child, "INT");
    assert_eq!(child.wait().unwrap().code(), Some(1));
    assert!(dir.join("injected").exists() && dir.join("cleared").exists());
}

#[test]
fn a_probe_that_fails_before_the_first_fault_stops_the_drill() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let run = TopologyRun::start_plan(ONE_SERVER, dir);
    let probe = format!("-probe=http://{}/v1/kv/missing", run.http("dc1/server-1"));
    let output = start(dir, &run, &[&probe]).wait_with_output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("/v1/kv/missing fails before the first fault"), "{errors}");
    assert!(!output.status.success() && !dir.join("injected").exists());
    let junit = fs::read_to_string(dir.join("reports/mine/junit.xml")).unwrap();
    assert!(junit.contains(r#"<error type="not-tested""#), "{junit}");
}
