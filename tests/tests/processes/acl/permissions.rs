//! Every endpoint, command and DNS name requires exactly its documented permissions.
//!
//! `tests/interface/permissions.txt` lists all requests, in an order in which they succeed:
//!
//! ```text
//! public GET /v1/status/leader
//! key:write:vault/* DELETE /v1/kv/vault/?recurse          every key with this prefix
//! node:read:edge-7,service:read:billing GET /v1/catalog/service/billing
//! service:read:billing catalog services                   a command
//! node:read:edge-7 DNS edge-7.node.consul
//! ```
//!
//! Each one is sent without a token, with tokens that lack one of the permissions and have all others,
//! and with a token that has nothing else. Without permission, a request is rejected, or its answer
//! lacks the record that the last permission is about. `$ID` is the ID in the last answer with one.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs, iter,
    process::Stdio,
    slice,
    time::Duration,
};

use api::acl::{Access, Permission, Resource};
use hickory_proto::rr::RecordType;
use hyper::Method;
use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    binary,
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    dns::DnsClient,
    timeouts, until,
};
use tokio::{process::Command, time::timeout};

use crate::{
    acl::{self, Token, create_policy, create_token},
    compatibility::public_interface::describe_command,
};

const DNS_PORT: u16 = 8600;

/// The server and the client agent of dc1.
const SERVER: usize = 0;
const CLIENT: usize = 1;

/// Endpoints that another datacenter can answer.
const REMOTE: [&str; 11] = [
    "/v1/catalog/",
    "/v1/coordinate/",
    "/v1/event/fire/",
    "/v1/health/",
    "/v1/kv/",
    "/v1/operator/",
    "/v1/query",
    "/v1/session/",
    "/v1/snapshot",
    "/v1/status/",
    "/v1/txn",
];

/// These requests fail here, but not because of permissions: they need more servers, gossip keys, a
/// valid snapshot, or a drained datacenter.
const FAIL_ANYWAY: [&str; 11] = [
    "raft/transfer-leader",
    "raft/peer",
    "raft transfer-leader",
    "raft remove-peer",
    "/v1/operator/keyring",
    "keyring -",
    "PUT /v1/snapshot",
    "/v1/federation/drain/",
    "/v1/federation/return/",
    "federation ready",
    "federation return",
];

/// The log of an agent never ends: after this time, the request counts as permitted.
const STREAM_TIME: Duration = Duration::from_millis(500);

#[derive(Debug)]
struct Requirement {
    resource: Resource,
    access: Access,
    /// Empty for resources without names. `*` at the end stands for every name with this prefix.
    name: String,
}

/// A line of the table.
struct Row {
    /// Empty if everyone may send the request.
    required: Vec<Requirement>,
    request: String,
}

/// What a client sees of an answer.
#[derive(Debug)]
struct Reply {
    succeeded: bool,
    text: String,
    /// Whether the answer says that records are hidden; `None` if it cannot.
    marked: Option<bool>,
}

struct Requests {
    cluster: Cluster,
    /// The agent that gets the requests.
    agent: usize,
    /// Tokens by their rules.
    tokens: HashMap<String, Token>,
    /// The ID in the last answer that had one.
    id: String,
    /// The configuration of an auth method in JSON.
    auth_method: String,
}

impl Requirement {
    fn parse(text: &str) -> Self {
        let mut parts = text.splitn(3, ':');
        let resource = parts.next().and_then(Resource::from_name).unwrap();
        let access = match parts.next().unwrap() {
            "read" => Access::Read,
            "write" => Access::Write,
            other => panic!("{text}: unknown access {other}"),
        };
        Self { resource, access, name: parts.next().unwrap_or_default().to_owned() }
    }

    fn permission(&self) -> Permission<'_> {
        match self.name.strip_suffix('*') {
            Some(prefix) => Permission::below(self.resource, self.access, prefix),
            None if self.resource.has_names() => {
                Permission::exact(self.resource, self.access, &self.name)
            }
            None => Permission::new(self.resource, self.access),
        }
    }

    /// Returns how an error describes that the permission is missing: for all names with the prefix, or
    /// for the first one that the request needs.
    fn reasons(&self) -> Vec<String> {
        let first_name = self.name.strip_suffix('*').map(|prefix| {
            let of_prefix = Permission::exact(self.resource, self.access, prefix).to_string();
            of_prefix.trim_end_matches('"').to_owned()
        });
        let permissions = first_name.into_iter().chain([self.permission().to_string()]);
        permissions.map(|permission| format!("lacks permission {permission}")).collect()
    }

    /// Adds a rule for the same names.
    fn add_rule(&self, rules: &mut Value, rule: &str) {
        let resource = self.resource.as_str();
        match self.name.strip_suffix('*') {
            _ if self.resource == Resource::Intention => {
                rules["service"][&self.name] = json!({ "policy": "read", "intentions": rule })
            }
            Some(prefix) => rules[format!("{resource}_prefix")][prefix]["policy"] = json!(rule),
            None if self.resource.has_names() => {
                rules[resource][&self.name]["policy"] = json!(rule)
            }
            None => rules[resource] = json!(rule),
        }
    }

    /// Returns rules that permit everything else.
    fn all_others(&self) -> Value {
        let mut rules = json!({});
        for resource in Resource::ALL.into_iter().filter(|it| *it != Resource::Intention) {
            let name = if resource.has_names() { "*".to_owned() } else { String::new() };
            Self { resource, access: Access::Write, name }.add_rule(&mut rules, "write");
        }
        self.add_rule(&mut rules, if self.access == Access::Write { "read" } else { "deny" });
        rules
    }
}

impl Row {
    fn parse(line: &str) -> Self {
        let (required, request) = line.split_once(' ').unwrap();
        let required = required.split(',').filter(|text| *text != "public");
        Self { required: required.map(Requirement::parse).collect(), request: request.to_owned() }
    }

    /// Returns rules that permit only this request.
    fn rules(&self) -> Value {
        let mut rules = json!({});
        self.required.iter().for_each(|it| it.add_rule(&mut rules, it.access.as_str()));
        rules
    }

    /// Returns method and path without parameters; `None` for commands and DNS names.
    fn endpoint(&self) -> Option<(&str, &str)> {
        let (method, rest) = self.request.split_once(' ')?;
        let path = rest.split([' ', '?']).next()?;
        path.starts_with("/v1/").then_some((method, path))
    }

    /// Returns the same request to another datacenter; `None` if that is not possible.
    fn in_datacenter(&self, dc: &str) -> Option<String> {
        if let Some(name) = self.request.strip_prefix("DNS ") {
            return Some(format!("DNS {}", name.replace(".consul", &format!(".{dc}.consul"))));
        }
        let (_, path) = self.endpoint()?;
        let mut words = self.request.splitn(3, ' ');
        let method = words.next()?;
        let target = words.next()?;
        let separator = if target.contains('?') { '&' } else { '?' };
        let body = words.next().unwrap_or_default();
        let is_remote = REMOTE.iter().any(|prefix| path.starts_with(prefix));
        is_remote.then(|| format!("{method} {target}{separator}dc={dc} {body}"))
    }

    /// Returns what the last permission is about. Lists contain it only with all permissions.
    fn record(&self) -> &str {
        self.required.last().map_or("", |it| it.name.trim_end_matches('*'))
    }
}

impl Reply {
    fn lacks_permission(&self) -> bool {
        self.text.contains("lacks permission") || self.marked == Some(true)
    }

    /// Returns whether the request was rejected, with the token and one of the missing permissions.
    fn is_rejected(&self, token: Option<&Token>, missing: &[Requirement]) -> bool {
        let holder = token.map_or("anonymous token", |token| &token.accessor);
        // In the answer to a transaction, the reason is a JSON string.
        let text = self.text.replace("\\\"", "\"");
        let mut reasons = missing.iter().flat_map(Requirement::reasons);
        !self.succeeded && text.contains(holder) && reasons.any(|reason| text.contains(&reason))
    }

    /// Returns whether a record is missing, and the answer says so. Clients without a token do not
    /// learn that records are hidden.
    fn hides(&self, record: &str, token: Option<&Token>) -> bool {
        !self.text.contains(record) && self.marked.is_none_or(|marked| marked == token.is_some())
    }
}

impl Requests {
    async fn start(rows: &[Row]) -> Self {
        let mut cluster = Cluster::plan(&[
            DatacenterSpec { dc: "dc1", servers: 1, clients: 1 },
            DatacenterSpec { dc: "dc2", servers: 1, clients: 0 },
        ]);
        for agent in &mut cluster.agents {
            agent.configure(json!({
                "ports": { "dns": DNS_PORT, "https": -1 },
                "performance": { "leave_drain_time": "0s" },
                "disable_coordinates": true,
            }));
        }
        acl::launch(&mut cluster).await;
        let keys = [cluster.authority().certificate_pem()];
        let auth_method = json!({ "JWTValidationPubKeys": keys }).to_string();
        let entry = json!({ "Kind": "service-defaults", "Name": "billing" });
        let dir = &cluster.agents[CLIENT].dir;
        fs::write(dir.join("method.json"), &auth_method).unwrap();
        fs::write(dir.join("entry.json"), entry.to_string()).unwrap();
        fs::write(dir.join("ca.json"), r#"{"Provider":"consul"}"#).unwrap();
        link_gateway(&cluster.agents[SERVER].client()).await;
        let tokens = create_tokens(&cluster.agents[SERVER].client(), rows).await;
        Self { cluster, agent: CLIENT, tokens, id: String::new(), auth_method }
    }

    /// Sends a request with all tokens. Returns the unexpected answers.
    async fn check(&mut self, row: &Row, request: &str) -> Vec<String> {
        let server = self.cluster.agents[SERVER].host.to_string();
        let request = request.replace("$ID", &self.id).replace("$CONFIG", &self.auth_method);
        let request = &request.replace("$SERVER", &server);
        let mut unexpected = Vec::new();
        let exact = &self.tokens[&row.rules().to_string()];
        if row.required.is_empty() {
            for token in [None, Some(exact)] {
                let reply = self.send(request, token, timeouts::CHANGE).await;
                if reply.lacks_permission() {
                    unexpected.push(format!("{request}: not public: {reply:?}"));
                }
            }
            return unexpected;
        }
        let lacking = row.required.iter().map(|missing| {
            let token = &self.tokens[&missing.all_others().to_string()];
            (Some(token), slice::from_ref(missing))
        });
        let mut is_filtered = false;
        for (token, missing) in iter::once((None, &*row.required)).chain(lacking) {
            let reply = self.send(request, token, timeouts::CHANGE).await;
            if reply.is_rejected(token, missing) {
                continue;
            }
            is_filtered = true;
            if !reply.hides(row.record(), token) {
                unexpected.push(format!("{request}: permitted without {missing:?}: {reply:?}"));
            }
        }
        let is_stream = request.ends_with("monitor") || request.ends_with("stream");
        let max = if is_stream { STREAM_TIME } else { timeouts::CHANGE };
        let reply = self.send(request, Some(exact), max).await;
        let is_complete = !is_filtered || reply.text.contains(row.record());
        let fails_anyway = FAIL_ANYWAY.iter().any(|change| request.contains(change));
        let is_permitted = reply.succeeded || fails_anyway && !reply.lacks_permission();
        if !is_permitted || !is_complete {
            unexpected.push(format!("{request}: not permitted: {reply:?}"));
        }
        let answer: Value = serde_json::from_str(&reply.text).unwrap_or_default();
        if let Some(id) = answer["ID"].as_str().or(answer["AccessorID"].as_str()) {
            self.id = id.to_owned();
        }
        if request.ends_with("/v1/agent/leave") {
            self.cluster.agents[self.agent].wait_for_exit(timeouts::CHANGE).await;
            self.agent = SERVER;
        }
        unexpected
    }

    async fn send(&self, request: &str, token: Option<&Token>, max: Duration) -> Reply {
        let agent = &self.cluster.agents[self.agent];
        let secret = token.map_or("", |token| &token.secret);
        let answer = async {
            match request.split_once(' ') {
                Some(("DNS", name)) => resolve(agent, name, secret).await,
                Some((method, rest)) if rest.starts_with('/') => {
                    call(&agent.client(), method, rest, secret).await
                }
                _ => run(agent, request, secret).await,
            }
        };
        let text = "no end of the answer".to_owned();
        let unfinished = Reply { succeeded: max == STREAM_TIME, text, marked: None };
        timeout(max, answer).await.unwrap_or(unfinished)
    }
}

/// Writes the entry of the ingress gateway `door`, and waits until dc2 knows it.
async fn link_gateway(server: &Client) {
    let listener = json!({ "Port": 80, "Services": [{ "Name": "billing" }] });
    let entry = json!({ "Kind": "ingress-gateway", "Name": "door", "Listeners": [listener] });
    acl::write(server, "/v1/config", entry.to_string()).await;
    let path = format!("/v1/config/ingress-gateway/door?dc=dc2&token={}", acl::MANAGEMENT);
    until(timeouts::CHANGE, "dc2 knows the entry", async || {
        server.json(&path).await.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await;
}

/// Creates the tokens for all rows, and waits until dc2 knows them.
async fn create_tokens(server: &Client, rows: &[Row]) -> HashMap<String, Token> {
    let mut tokens = HashMap::new();
    let lacking = rows.iter().flat_map(|row| &row.required).map(Requirement::all_others);
    for rules in lacking.chain(rows.iter().map(Row::rules)) {
        if !tokens.contains_key(&rules.to_string()) {
            let policy = format!("policy-{}", tokens.len());
            create_policy(server, &policy, &rules).await;
            tokens.insert(rules.to_string(), create_token(server, &policy, false).await);
        }
    }
    let last = create_token(server, "policy-0", false).await;
    let path = format!("/v1/acl/token/self?dc=dc2&token={}", last.secret);
    until(timeouts::CHANGE, "dc2 knows the tokens", async || {
        server.json(&path).await.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await;
    tokens
}

async fn call(client: &Client, method: &str, target: &str, secret: &str) -> Reply {
    let method: Method = method.parse().unwrap();
    let (path, body) = target.split_once(' ').unwrap_or((target, ""));
    let headers = [("x-consul-token", secret)];
    let response = client.send_with(method, path, &headers, body.to_owned()).await.unwrap();
    let marked = response.header("x-consul-results-filtered-by-acls") == "true";
    let succeeded = response.status.is_success();
    let text = response.text();
    Reply { succeeded, text, marked: Some(marked) }
}

async fn run(agent: &AgentProcess, command: &str, secret: &str) -> Reply {
    let output = Command::new(binary())
        .args(command.split(' '))
        .current_dir(&agent.dir)
        .env("HOME", &agent.dir)
        .env("CONSUL_HTTP_ADDR", agent.http_addr().to_string())
        .env("CONSUL_HTTP_TOKEN", secret)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Reply { succeeded: output.status.success(), text, marked: None }
}

/// Resolves a name while the agent uses a token for DNS.
async fn resolve(agent: &AgentProcess, name: &str, secret: &str) -> Reply {
    let token = json!({ "Token": secret }).to_string();
    acl::write(&agent.client(), "/v1/agent/token/dns", token).await;
    let client = DnsClient((agent.host, DNS_PORT).into());
    let message = client.query(&format!("{name}."), RecordType::A).await.unwrap();
    let answers: Vec<String> = message.answers.iter().map(ToString::to_string).collect();
    Reply { succeeded: !answers.is_empty(), text: answers.join("\n"), marked: None }
}

fn rows() -> Vec<Row> {
    let path = tests::root().join("tests/interface/permissions.txt");
    fs::read_to_string(path).unwrap().lines().map(Row::parse).collect()
}

/// Returns the paths of all endpoints with their methods. Those that end with a slash are followed by
/// a name. The agent tells which methods exist for the paths in its source.
async fn endpoints(client: &Client) -> BTreeMap<String, String> {
    let source = ["routes.rs", "acl.rs"].map(|file| {
        fs::read_to_string(tests::root().join("lan-agent/src/http").join(file)).unwrap()
    });
    let texts = source.iter().flat_map(|text| text.split('"'));
    let paths = texts.filter(|text| text.starts_with("/v1/"));
    let paths: BTreeSet<&str> = paths.filter_map(|path| path.split(['{', '*']).next()).collect();
    let mut endpoints = BTreeMap::new();
    for path in paths {
        // Some paths have more endpoints below them.
        let below = format!("{path}/");
        let is_leaf = path.ends_with('/') || route(&endpoints, &below).is_some();
        for endpoint in [path, &below].into_iter().take(if is_leaf { 1 } else { 2 }) {
            let name = if endpoint.ends_with('/') { "x" } else { "" };
            let target = format!("{endpoint}{name}");
            let response = client.send(Method::OPTIONS, &target, "").await.unwrap();
            if !response.header("allow").is_empty() {
                endpoints.insert(endpoint.to_owned(), response.header("allow").to_owned());
            }
        }
    }
    endpoints
}

/// Returns the endpoint that a path belongs to.
fn route<'a>(endpoints: &'a BTreeMap<String, String>, path: &str) -> Option<&'a str> {
    let all = endpoints.keys().map(String::as_str);
    let matching = all.filter(|endpoint| {
        *endpoint == path || endpoint.ends_with('/') && path.starts_with(endpoint)
    });
    matching.max_by_key(|endpoint| endpoint.len())
}

/// Returns the endpoints that the table lacks.
async fn missing_endpoints(client: &Client, rows: &[Row]) -> Vec<String> {
    let endpoints = endpoints(client).await;
    assert!(endpoints.len() > 50, "the source has another form: {endpoints:?}");
    let listed: BTreeSet<(&str, Option<&str>)> = rows
        .iter()
        .filter_map(Row::endpoint)
        .map(|(method, path)| (method, route(&endpoints, path)))
        .collect();
    let methods = endpoints.iter().flat_map(|(endpoint, methods)| {
        methods.split(',').map(move |method| (method, endpoint.as_str()))
    });
    let missing = methods.filter(|(method, endpoint)| {
        *method != "OPTIONS" && !listed.contains(&(*method, Some(*endpoint)))
    });
    missing.map(|(method, endpoint)| format!("{method} {endpoint}: not in the table")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_require_exactly_the_listed_permissions() {
    let rows = rows();
    let mut requests = Requests::start(&rows).await;
    let mut unexpected = missing_endpoints(&requests.cluster.agents[SERVER].client(), &rows).await;
    for row in &rows {
        if let Some(request) = row.in_datacenter("dc2") {
            unexpected.extend(requests.check(row, &request).await);
        }
    }
    for row in &rows {
        unexpected.extend(requests.check(row, &row.request).await);
    }
    assert!(unexpected.is_empty(), "\n{}", unexpected.join("\n"));
}

#[test]
fn table_contains_every_command_that_calls_an_agent() {
    let mut lines = BTreeSet::new();
    describe_command(&[], "", &mut lines);
    let commands = lines.iter().filter_map(|line| line.strip_suffix(" -http-addr="));
    let rows = rows();
    let is_listed = |command: &&str| {
        rows.iter().any(|row| format!("{} ", row.request).starts_with(&format!("{command} ")))
    };
    // `import` requires a management token, and a cluster of Consul. Proxies do not end: they wait
    // until their requests, which are in the table, are permitted. `status` only reads endpoints of the
    // table, and its exit code says how complete the result is: `cli::status` tests it with ACLs.
    let skipped = [
        "import",
        "status",
        "connect envoy",
        "connect proxy",
        "connect gateway",
        "connect ingress",
        "connect terminating",
    ];
    let commands = commands.filter(|command| !skipped.contains(command));
    let missing: Vec<&str> = commands.filter(|command| !is_listed(command)).collect();
    assert!(missing.is_empty(), "not in the table: {missing:?}");
}
