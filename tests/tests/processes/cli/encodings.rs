//! Arguments and files that are not UTF-8 keep their bytes, or are rejected.

use std::{ffi::OsStr, fs, os::unix::ffi::OsStrExt};

use tests::harness::{binary, cluster::Cluster};
use tokio::process::Command;

use crate::dc1;

const LATIN_1: &[u8] = b"M\xfcnchen";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn text_in_another_encoding_is_never_changed() {
    let cluster = Cluster::start(&dc1(1, 0)).await;
    let agent = &cluster.agents[0];
    let run = async |line: &str, last: &[u8]| {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).arg(OsStr::from_bytes(last)).current_dir(&agent.dir);
        command.env("CONSUL_HTTP_ADDR", agent.http_addr().to_string()).output().await.unwrap()
    };

    run("kv put city", LATIN_1).await;
    assert_eq!(run("kv get", b"city").await.stdout.trim_ascii_end(), LATIN_1);
    assert_eq!(run("lock -shell=false job printf", LATIN_1).await.stdout, LATIN_1);

    let export = [br#"[{"key": "a"}, {"key": ""#, LATIN_1, br#""}]"#].concat();
    fs::write(agent.dir.join("keys.json"), export).unwrap();
    for refused in [run("kv put", LATIN_1).await, run("kv import", b"@keys.json").await] {
        let error = String::from_utf8(refused.stderr).unwrap();
        assert!(!refused.status.success() && error.contains("UTF-8"), "{error}");
    }
    assert_eq!(run("kv get", b"-keys").await.stdout, b"city\n");
}
