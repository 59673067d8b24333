//! Tests of complete command lines against a mock agent.

mod acl;
mod autopilot;
mod config;
mod connect;
mod failover;
mod federation;
mod intention;
mod kv;
mod lenient_input;
mod lock;
mod rtt;
mod running;
mod services;
mod tokens;

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener},
    thread,
};

use expect_test::{Expect, expect};

use super::*;

/// Result of a command.
struct CommandOutput {
    code: u8,
    out: String,
    err: String,
}

fn start(program: &str, args: &[&str], env: &[(&str, &str)]) -> StartContext {
    let pairs = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    StartContext {
        program: program.to_owned(),
        args: args.iter().map(Into::into).collect(),
        env: pairs.collect(),
        ..StartContext::default()
    }
}

/// Returns the value of an exit code, which is only available through its `Debug` format.
fn exit_code(code: ExitCode) -> u8 {
    (0..=u8::MAX).find(|n| format!("{:?}", ExitCode::from(*n)) == format!("{code:?}")).unwrap()
}

fn run_cli(args: &[&str], env: &[(&str, &str)], input: &str) -> CommandOutput {
    let mut out = Vec::new();
    let mut err = Vec::new();
    let mut input = input.as_bytes();
    let io = Io::new(&mut input, &mut out, &mut err);
    let code = exit_code(execute(&start("causeway", args, env), io));
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    CommandOutput { code, out: text(out), err: text(err) }
}

/// Starts a mock agent that returns the given responses in order, and records the requests.
fn agent(answers: &[(u16, &str)]) -> (SocketAddr, thread::JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let answers: Vec<(u16, String)> = answers.iter().map(|(c, b)| (*c, (*b).to_owned())).collect();
    let server = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        answers.iter().map(|answer| serve(&mut stream, answer)).collect()
    });
    (addr, server)
}

/// Reads one request and answers it. Returns its first line, token and body.
fn serve(stream: &mut std::net::TcpStream, (status, body): &(u16, String)) -> String {
    let mut request = Vec::new();
    let mut byte = [0];
    while !request.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte).unwrap();
        request.push(byte[0]);
    }
    let head = String::from_utf8(request).unwrap();
    let header = |name: &str| {
        head.lines().find_map(|line| {
            line.to_ascii_lowercase().strip_prefix(name).map(|v| v.trim().to_owned())
        })
    };
    let len = header("content-length:").map_or(0, |len| len.parse().unwrap());
    let mut content = vec![0; len];
    stream.read_exact(&mut content).unwrap();
    write!(stream, "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
    let token = header("x-consul-token:").map_or(String::new(), |token| format!(" [{token}]"));
    let line = head.lines().next().unwrap().trim_end_matches(" HTTP/1.1");
    format!("{line}{token} {}", String::from_utf8(content).unwrap()).trim_end().to_owned()
}

/// Runs a command against a mock agent, and compares requests, output and exit code.
fn assert_exchange(args: &[&str], answers: &[(u16, &str)], input: &str, expected: Expect) {
    let (addr, server) = agent(answers);
    let output = run_cli(args, &[("CONSUL_HTTP_ADDR", &addr.to_string())], input);
    let mut text = server.join().unwrap().iter().map(|r| format!("> {r}\n")).collect::<String>();
    text.push_str(&output.out);
    text.push_str(&output.err.lines().map(|line| format!("! {line}\n")).collect::<String>());
    text.push_str(&format!("= {}", output.code));
    expected.assert_eq(&text.replace(&addr.to_string(), "ADDR"));
}

/// Runs a command that makes no requests, and compares its output and exit code.
fn assert_output(args: &[&str], expected: Expect) {
    let output = run_cli(args, &[], "");
    let err: String = output.err.lines().map(|line| format!("! {line}\n")).collect();
    expected.assert_eq(&format!("{}{err}= {}", output.out, output.code));
}

const PAIR: &str = r#"[{"LockIndex":0,"Key":"a/b","Flags":7,"Value":"aGVsbG8=","CreateIndex":13,"ModifyIndex":14}]"#;
const TWO: &str = r#"[{"LockIndex":0,"Key":"a","Flags":0,"Value":null,"CreateIndex":1,"ModifyIndex":2},
    {"LockIndex":1,"Key":"b","Flags":0,"Value":"eA==","Session":"s","CreateIndex":3,"ModifyIndex":4}]"#;
const MEMBERS: &str = r#"[
    {"Name":"n2","Addr":"10.0.0.2","Port":8301,"Status":4,"Tags":{"role":"node","dc":"dc1","build":"1.8.7:abc","vsn":"2"}},
    {"Name":"n1","Addr":"fd00::1","Port":8301,"Status":1,"Tags":{"role":"consul","dc":"dc1","build":"1.8.7:","causeway_version":"0.1.0","vsn":"2"}}]"#;

#[test]
fn members_are_printed_as_a_table() {
    assert_exchange(
        &["members"],
        &[(200, MEMBERS)],
        "",
        expect![[r#"
        > GET /v1/agent/members?segment=_all
        Node  Address         Status  Type    Build  Protocol  DC   Segment
        n1    [fd00::1]:8301  alive   server  0.1.0  2         dc1  <all>
        n2    10.0.0.2:8301   failed  client  1.8.7  2         dc1  <default>
        = 0"#]],
    );
    assert_exchange(
        &["members", "-wan", "-detailed", "-status=fail.*"],
        &[(200, MEMBERS)],
        "",
        expect![[r#"
        > GET /v1/agent/members?wan=1
        Node  Address        Status  Tags
        n2    10.0.0.2:8301  failed  build=1.8.7:abc,dc=dc1,role=node,vsn=2
        = 0"#]],
    );
}

#[test]
fn members_explains_an_empty_wan_pool() {
    assert_exchange(
        &["members", "-wan"],
        &[(200, "[]")],
        "",
        expect![[r#"
        > GET /v1/agent/members?wan=1
        ! This agent is not in the WAN pool, only servers are: use -http-addr to send the request to one
        = 2"#]],
    );
}

#[test]
fn members_explains_a_missing_permission() {
    assert_exchange(
        &["members"],
        &[(200, "[]")],
        "",
        expect![[r#"
        > GET /v1/agent/members?segment=_all
        ! No member is visible: the token lacks permission 'node:read'
        = 2"#]],
    );
}

#[test]
fn members_exits_with_2_if_none_match() {
    assert_exchange(
        &["members", "-status=left", "-segment=alpha"],
        &[(200, MEMBERS)],
        "",
        expect![[r#"
        > GET /v1/agent/members?segment=alpha
        = 2"#]],
    );
}

#[test]
fn join_succeeds_if_one_address_does() {
    assert_exchange(
        &["join", "a:1", "b"],
        &[(500, "refused"), (200, "")],
        "",
        expect![[r#"
        > PUT /v1/agent/join/a:1
        > PUT /v1/agent/join/b
        Successfully joined cluster by contacting 1 nodes.
        ! Error joining address 'a:1': Unexpected response code: 500 (refused)
        = 0"#]],
    );
    assert_exchange(
        &["join", "-wan", "a"],
        &[(500, "refused")],
        "",
        expect![[r#"
        > PUT /v1/agent/join/a?wan=1
        ! Error joining address 'a': Unexpected response code: 500 (refused)
        ! Failed to join any nodes.
        = 1"#]],
    );
}

#[test]
fn leave_and_force_leave_call_the_agent() {
    assert_exchange(
        &["leave"],
        &[(200, "")],
        "",
        expect![[r#"
        > PUT /v1/agent/leave
        Graceful leave complete
        = 0"#]],
    );
    assert_exchange(
        &["force-leave", "-prune", "n1"],
        &[(200, "")],
        "",
        expect![[r#"
        > PUT /v1/agent/force-leave/n1?prune=1
        = 0"#]],
    );
    let output = run_cli(&["force-leave"], &[], "");
    let expected = "A single node name must be specified to force leave.\n\n\
                    Usage: causeway force-leave [options] name\n\
                    Run \"causeway force-leave -help\" for details.\n";
    assert_eq!((output.code, output.err.as_str()), (1, expected));
}

#[test]
fn info_is_sorted_by_part() {
    let own = r#"{"Stats":{"raft":{"term":"2","state":"Leader"},"agent":{"checks":0}}}"#;
    assert_exchange(
        &["info"],
        &[(200, own)],
        "",
        expect![[r#"
        > GET /v1/agent/self
        agent:
        	checks = 0
        raft:
        	state = Leader
        	term = 2
        = 0"#]],
    );
}

#[test]
fn raft_peers_are_printed_as_a_table() {
    let peers = r#"{"Servers":[{"ID":"9cfe","Node":"n1","Address":"127.0.0.1:8300","Leader":true,"Voter":true,"ProtocolVersion":"3"},
        {"ID":"a","Node":"n2","Address":"127.0.0.2:8300","Leader":false,"Voter":false,"ProtocolVersion":""}],"Index":0}"#;
    assert_exchange(
        &["operator", "raft", "list-peers"],
        &[(200, peers)],
        "",
        expect![[r#"
        > GET /v1/operator/raft/configuration
        Node  ID    Address         State     Voter  RaftProtocol
        n1    9cfe  127.0.0.1:8300  leader    true   3
        n2    a     127.0.0.2:8300  follower  false  <=1
        = 0"#]],
    );
    assert_exchange(
        &["operator", "raft", "list-peers"],
        &[(500, "No cluster leader")],
        "",
        expect![[r#"
        > GET /v1/operator/raft/configuration
        ! Error getting peers: Failed to retrieve raft configuration: Unexpected response code: 500 (No cluster leader)
        ! Use -stale to list the last known servers.
        = 1"#]],
    );
}

#[test]
fn raft_changes_name_the_server() {
    assert_exchange(
        &["operator", "raft", "remove-peer", "-address=10.0.0.1:8300"],
        &[(200, "")],
        "",
        expect![[r#"
        > DELETE /v1/operator/raft/peer?address=10.0.0.1:8300
        Removed peer with address "10.0.0.1:8300"
        = 0"#]],
    );
    assert_exchange(
        &["operator", "raft", "transfer-leader", "-id=a"],
        &[(200, r#"{"Success":true}"#)],
        "",
        expect![[r#"
        > PUT /v1/operator/raft/transfer-leader?id=a
        Success
        = 0"#]],
    );
    assert_output(
        &["operator", "raft", "remove-peer", "-address=a", "-id=b"],
        expect![[r#"
        ! Error removing peer: cannot give both an address and id
        = 1"#]],
    );
}

#[test]
fn connection_error_names_the_address() {
    let free_addr = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let output = run_cli(&["members", "-http-addr", &free_addr.to_string()], &[], "");
    let expected = format!(
        "Error retrieving members: Get \"http://{free_addr}/v1/agent/members?segment=_all\": dial tcp {free_addr}: connect: connection refused\n"
    );
    assert_eq!((output.code, output.err), (1, expected));
}

#[test]
fn keygen_creates_random_32_byte_keys() {
    use base64::{Engine, engine::general_purpose::STANDARD};
    let key = || STANDARD.decode(run_cli(&["keygen"], &[], "").out.trim_end()).unwrap();
    assert_eq!(key().len(), 32);
    assert_ne!(key(), key());
}

fn run_cli_in(dir: &Path, args: &[&str]) -> CommandOutput {
    let mut out = Vec::new();
    let mut err = Vec::new();
    let mut input = "".as_bytes();
    let io = Io::new(&mut input, &mut out, &mut err);
    let start = StartContext { working_dir: dir.to_owned(), ..start("causeway", args, &[]) };
    let code = exit_code(execute(&start, io));
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    CommandOutput { code, out: text(out), err: text(err) }
}

#[test]
fn certificates_are_numbered_and_never_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let output = run_cli_in(dir.path(), &["tls", "ca", "create"]);
    assert_eq!(output.out, "==> Saved consul-agent-ca.pem\n==> Saved consul-agent-ca-key.pem\n");
    let repeated = run_cli_in(dir.path(), &["tls", "ca", "create"]);
    assert_eq!(
        (repeated.code, repeated.err.as_str()),
        (1, "consul-agent-ca.pem already exists.\n")
    );
    for number in 0..2 {
        let output =
            run_cli_in(dir.path(), &["tls", "cert", "create", "-server", "-dc=dc2", "-node=n1"]);
        let last = format!("==> Saved dc2-server-consul-{number}-key.pem\n");
        assert!(
            output.out.starts_with("==> WARNING: ") && output.out.ends_with(&last),
            "{}",
            output.out
        );
    }
    for (kind, name) in [("-client", "dc1-client-consul-0"), ("-cli", "dc1-cli-consul-0")] {
        let output = run_cli_in(dir.path(), &["tls", "cert", "create", kind]);
        let expected = format!(
            "==> Using consul-agent-ca.pem and consul-agent-ca-key.pem\n==> Saved {name}.pem\n==> Saved {name}-key.pem\n"
        );
        assert_eq!((output.code, output.out), (0, expected));
    }
}

#[test]
fn certificate_files_can_be_named() {
    let dir = tempfile::tempdir().unwrap();
    run_cli_in(dir.path(), &["tls", "ca", "create"]);
    let create = ["tls", "cert", "create", "-client", "-node=web1", "-out=web1"];
    let output = run_cli_in(dir.path(), &create);
    assert!(output.out.ends_with("==> Saved web1.pem\n==> Saved web1-key.pem\n"), "{}", output.out);
    std::fs::remove_file(dir.path().join("web1.pem")).unwrap();
    let repeated = run_cli_in(dir.path(), &create);
    assert_eq!((repeated.code, repeated.err.as_str()), (1, "web1-key.pem already exists.\n"));
    assert!(!dir.path().join("web1.pem").exists());
}

#[test]
fn certificates_contain_role_datacenter_and_node() {
    use certs::identity::{Identity, IdentityDomains};
    let dir = tempfile::tempdir().unwrap();
    run_cli_in(dir.path(), &["tls", "ca", "create"]);
    run_cli_in(dir.path(), &["tls", "cert", "create", "-server", "-dc=dc2", "-node=n1"]);
    run_cli_in(dir.path(), &["tls", "cert", "create", "-cli"]);
    let identity = |file: &str| {
        let pem = std::fs::read_to_string(dir.path().join(file)).unwrap();
        let base64: String = pem.lines().filter(|line| !line.starts_with("-----")).collect();
        let der = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, base64);
        Identity::from_certificate(&der.unwrap(), &IdentityDomains::new(None))
    };
    let server = identity("dc2-server-consul-0.pem").unwrap();
    assert_eq!(server.dns("consul"), "server.dc2.consul");
    assert_eq!(server.node.unwrap().as_str(), "n1");
    assert!(identity("dc1-cli-consul-0.pem").is_err());
}

#[test]
fn ca_contains_the_cluster_id() {
    let dir = tempfile::tempdir().unwrap();
    let create = ["tls", "ca", "create", "-cluster-id=11111111", "-domain=corp"];
    assert_eq!(run_cli_in(dir.path(), &create).code, 0);
    let pem = std::fs::read_to_string(dir.path().join("corp-agent-ca.pem")).unwrap();
    let base64: String = pem.lines().filter(|line| !line.starts_with("-----")).collect();
    let der = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, base64).unwrap();
    let uri = b"spiffe://11111111.corp";
    assert!(der.windows(uri.len()).any(|bytes| bytes == uri));
    assert_eq!(run_cli_in(dir.path(), &["tls", "cert", "create", "-cli", "-domain=corp"]).code, 0);
}

#[test]
fn constrained_ca_issues_only_permitted_names() {
    let dir = tempfile::tempdir().unwrap();
    let constrained = ["tls", "ca", "create", "-name-constraint", "-domain=corp"];
    let additional = ["-additional-name-constraint=example.com"];
    let output = run_cli_in(dir.path(), &[&constrained[..], &additional].concat());
    assert_eq!(output.out, "==> Saved corp-agent-ca.pem\n==> Saved corp-agent-ca-key.pem\n");
    let issue = |name: &str| {
        let name = format!("-additional-dnsname={name}");
        run_cli_in(dir.path(), &["tls", "cert", "create", "-client", "-domain=corp", &name])
    };
    assert_eq!(issue("ui.example.com").code, 0);
    let rejected = issue("ui.example.org");
    let error = "the authority can only issue certificates for example.com, corp, localhost and subdomains, not for \"ui.example.org\"\n";
    assert_eq!((rejected.code, rejected.err.as_str()), (1, error));
}

#[test]
fn invalid_tls_arguments_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    for (args, error) in [
        (vec!["tls", "cert", "create"], "Please provide either -server, -client, or -cli"),
        (
            vec!["tls", "cert", "create", "-server", "-cli"],
            "Please provide either -server, -client, or -cli",
        ),
        (
            vec!["tls", "cert", "create", "-server"],
            "Error reading CA: open consul-agent-ca.pem: no such file or directory",
        ),
        (
            vec!["tls", "ca", "create", "-additional-name-constraint=x"],
            "-additional-name-constraint has no effect without -name-constraint",
        ),
        (
            vec!["tls", "ca", "create", "-name-constraint", "-additional-name-constraint=*"],
            "can't constrain an authority to \"*\": it is not a DNS name",
        ),
        (
            vec!["tls", "cert", "create", "-client", "-additional-ipaddress=x"],
            "Invalid IP address: \"x\"",
        ),
    ] {
        let output = run_cli_in(dir.path(), &args);
        assert_eq!((output.code, output.err.trim_end()), (1, error));
    }
}

#[test]
fn requested_help_goes_to_stdout_and_usage_errors_to_stderr() {
    let requested = run_cli(&["kv", "put", "-h"], &[], "");
    assert_eq!((requested.code, requested.err.as_str()), (0, ""));
    assert!(
        requested
            .out
            .starts_with("Usage: causeway kv put [options] KEY [DATA]\n\n  Writes a value"),
        "{}",
        requested.out
    );
    let invalid_usage = run_cli(&["kv", "put", "-sepa"], &[], "");
    assert_eq!((invalid_usage.code, invalid_usage.out.as_str()), (1, ""));
    let expected = "flag provided but not defined: -sepa\n\n\
                    Usage: causeway kv put [options] KEY [DATA]\n\
                    Run \"causeway kv put -help\" for details.\n";
    assert_eq!(invalid_usage.err, expected);
    let group = run_cli(&["kv"], &[], "");
    assert_eq!(group.code, 1);
    assert!(group.err.contains("\n    put          Write a value\n"), "{}", group.err);
    assert_eq!(run_cli(&["kv", "-h"], &[], "").code, 0);
}

#[test]
fn help_uses_the_name_of_the_executable() {
    let mut out = Vec::new();
    let mut err = Vec::new();
    let mut input = "".as_bytes();
    let io = Io::new(&mut input, &mut out, &mut err);
    assert_eq!(exit_code(execute(&start("consul", &["keygen", "-h"], &[]), io)), 0);
    assert!(String::from_utf8(out).unwrap().starts_with("Usage: consul keygen"));
}

#[test]
fn help_lists_the_own_flags_first() {
    let help = run_cli(&["federation", "drain", "-help"], &[], "").out;
    assert!(help.find("\n  -wait").unwrap() < help.find("\n  -http-addr").unwrap(), "{help}");
}

#[test]
fn a_subcommand_without_its_group_is_suggested() {
    let error = |name: &str| run_cli(&[name], &[], "").err;
    assert!(error("drain").contains("did you mean federation drain?"));
    assert!(error("return").contains("did you mean failover return or federation return?"));
}

#[test]
fn namespaces_and_partitions_are_rejected_before_any_request() {
    let export = r#"[{"key": "a", "namespace": "team-a"}]"#;
    for (args, env) in [
        (&["kv", "delete", "-namespace=team-a", "a"][..], &[][..]),
        (&["kv", "delete", "a"], &[("CONSUL_PARTITION", "team-a")]),
        (&["kv", "import", export], &[]),
    ] {
        let output = run_cli(args, env, "");
        assert_eq!(output.code, 1);
        assert!(output.err.contains("no namespaces or partitions"), "{}", output.err);
    }
}
