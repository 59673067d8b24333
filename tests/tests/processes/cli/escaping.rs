//! No command lets a text of a user control the terminal of an operator.

use std::process::Stdio;

use serde_json::json;
use tests::harness::{
    binary,
    cluster::{Cluster, DatacenterSpec},
};
use tokio::process::Command;

/// Clears the screen, also with a control of 8 bits, rings, returns to the start of the line, and forges one.
const HOSTILE: &str = "a\u{1b}[2J\u{9b}2J\u{7}\rb\nforged";

/// Command lines that write this text, which replaces `@`, or print it.
const COMMANDS: [&str; 28] = [
    "kv put @ value",
    "kv get -recurse",
    "kv get -keys",
    "kv get -detailed @",
    "kv export",
    "catalog nodes -detailed",
    "catalog services -tags",
    "intention create -meta=note=@ @ db",
    "intention list",
    "intention get @ db",
    "intention match db",
    "config list -kind=service-intentions",
    "config read -kind=service-intentions -name=db",
    "acl policy create -name=p -description=@",
    "acl policy list",
    "acl policy read -name=p",
    "acl role create -name=r -policy-name=p -description=@",
    "acl role list",
    "acl token create -policy-name=p -description=@",
    "acl token list",
    "maint -enable -reason=@",
    "maint",
    "failover explain @",
    "failover status",
    "federation ready",
    "federation timeline",
    "status",
    "kv delete @",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_command_prints_control_characters() {
    let token = uuid::Uuid::new_v4().to_string();
    let mut cluster = Cluster::plan(&[DatacenterSpec { dc: "dc1", servers: 1, clients: 0 }]);
    let acl = json!({ "enabled": true, "tokens": { "initial_management": token } });
    cluster.agents[0].configure(json!({ "acl": acl }));
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let service = json!({ "Service": HOSTILE, "Tags": [HOSTILE] });
    let node = json!({ "Node": HOSTILE, "Address": HOSTILE, "NodeMeta": { "a": HOSTILE }, "Service": service });
    agent.client().put("/v1/catalog/register", node.to_string()).await.unwrap().ok().unwrap();
    let run = async |line: &str| {
        let mut command = Command::new(binary());
        command.args(line.split(' ').map(|word| word.replace('@', HOSTILE))).stdin(Stdio::null());
        command.env("CONSUL_HTTP_ADDR", agent.http_addr().to_string());
        let output = command.env("CONSUL_HTTP_TOKEN", &token).output().await.unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            !text.contains(|it: char| it.is_control() && it != '\n' && it != '\t'),
            "{line}: {text:?}"
        );
        // An operator who types a line break gets it back in messages.
        assert!(line.contains('@') || !text.contains("\nforged"), "{line}: {text}");
        text
    };
    let mut printed = 0;
    for line in COMMANDS {
        printed += usize::from(run(line).await.contains("[2J"));
    }
    assert!(printed > 18, "only {printed} commands have printed the text");

    // Every command reports an invalid flag.
    let mut groups = vec![(String::new(), String::new())];
    while let Some((group, outer_help)) = groups.pop() {
        let help = run(format!("{group} -help").trim()).await;
        // The help of the program has several lists, each below its own heading.
        let listed: Vec<&str> = if group.is_empty() {
            help.lines().filter(|line| line.starts_with("    ")).collect()
        } else {
            help.lines()
                .skip_while(|line| *line != "Subcommands:" || help == outer_help)
                .skip(1)
                .collect()
        };
        for name in listed.into_iter().map_while(|line| line.split_whitespace().next()) {
            let command = format!("{group} {name}").trim().to_owned();
            assert!(run(&format!("{command} -@")).await.len() > 1, "{command}");
            groups.push((command, help.clone()));
            printed += 1;
        }
    }
    assert!(printed > 100, "only {printed} commands were found");
}
