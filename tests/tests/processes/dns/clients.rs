//! What DNS clients of Consul rely on: complete answers, addresses beside SRV records, and recursors
//! of any kind.

use std::net::SocketAddr;

use hickory_proto::{
    op::{Edns, Message, OpCode, ResponseCode},
    rr::{
        Name, RData, Record,
        RecordType::{self, A, SRV},
        rdata::{
            self, CNAME,
            opt::{ClientSubnet, EdnsOption},
        },
    },
};
use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    cluster::Cluster,
    dns::{DnsClient, question, summarize},
    timeouts, until,
};
use tokio::{net::UdpSocket, task::JoinSet};

const PORT: u16 = 8600;

async fn start(clients: u8) -> Cluster {
    let mut cluster = Cluster::plan(&crate::dc1(1, clients));
    launch(&mut cluster, &[]).await;
    cluster
}

/// Starts the agents with DNS and these recursors.
async fn launch(cluster: &mut Cluster, recursors: &[SocketAddr]) {
    for agent in &mut cluster.agents {
        agent.configure(json!({ "ports": { "dns": PORT, "https": -1 }, "recursors": recursors }));
    }
    cluster.launch().await;
}

/// Registers a node with a service of the same name on port 80.
async fn register(agent: &AgentProcess, node: &str, address: &str) {
    register_instance(agent, node, address, json!({ "Service": node, "Port": 80 })).await;
}

async fn register_instance(agent: &AgentProcess, node: &str, address: &str, service: Value) {
    let body = json!({ "Node": node, "Address": address, "Service": service }).to_string();
    agent.client().put("/v1/catalog/register", body).await.unwrap().ok().unwrap();
}

async fn ask(agent: &AgentProcess, question: &Message) -> Result<Message, String> {
    let bytes = question.to_vec().map_err(|error| error.to_string())?;
    let answer = DnsClient((agent.host, PORT).into()).send(&bytes).await?;
    Message::from_vec(&answer).map_err(|error| error.to_string())
}

/// A question without EDNS, as glibc sends it.
fn plain(name: &str, kind: RecordType) -> Message {
    let mut question = question(name, kind);
    question.edns = None;
    question
}

/// Returns the answers and the additional records, `NAME TYPE DATA` each.
fn records(message: &Message) -> Vec<String> {
    let records = message.answers.iter().chain(&message.additionals);
    let text = |it: &Record| format!("{} {} {}", it.name, it.record_type(), it.data);
    records.map(text).collect()
}

/// Asks until the answer has these records.
async fn wait_for_records(agent: &AgentProcess, question: &Message, expected: &[&str]) {
    let name = question.queries[0].to_string();
    until(timeouts::CHANGE, &name, async || {
        let found = records(&ask(agent, question).await?);
        if found == expected { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

/// A recursor without EDNS that knows `db.example.com`, an alias of an alias.
async fn serve_recursor(socket: UdpSocket) {
    let name = |text: &str| Name::from_ascii(text).unwrap();
    let alias =
        |from: &str, to: &str| Record::from_rdata(name(from), 60, RData::CNAME(CNAME(name(to))));
    let address = RData::A(rdata::A::new(10, 9, 9, 9));
    let chain = [
        alias("db.example.com.", "a.example.com."),
        alias("a.example.com.", "b.example.com."),
        Record::from_rdata(name("b.example.com."), 60, address),
    ];
    let mut buffer = [0; 4096];
    loop {
        let (len, from) = socket.recv_from(&mut buffer).await.unwrap();
        let asked = Message::from_vec(&buffer[..len]).unwrap();
        let mut answer = Message::response(asked.id, OpCode::Query);
        let query = &asked.queries[0];
        if asked.edns.is_some() {
            answer.metadata.response_code = ResponseCode::FormErr;
        } else if query.query_type == A && query.name == chain[0].name {
            answer.answers = chain.to_vec();
        } else {
            answer.metadata.response_code = ResponseCode::Refused;
        }
        answer.queries = asked.queries;
        socket.send_to(&answer.to_vec().unwrap(), from).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_gets_all_instances_that_it_accepts() {
    let cluster = start(0).await;
    let agent = &cluster.agents[0];
    for number in 0..60 {
        let service = json!({ "Service": "web", "Port": 80 });
        register_instance(agent, &format!("web-node-{number:02}"), "10.9.0.1", service).await;
    }
    let ask = async |payload| {
        let mut question = question("_web._tcp.service.consul.", SRV);
        question.set_edns(Edns::new().set_max_payload(payload).clone());
        let answer = ask(agent, &question).await.unwrap();
        let accepted = answer.edns.as_ref().unwrap().max_payload();
        (answer.answers.len(), answer.truncation, accepted)
    };
    assert_eq!(ask(8192).await, (60, false, 8192));
    let (shown, truncated, accepted) = ask(1232).await;
    assert!((10..30).contains(&shown) && truncated && accepted == 1232, "{shown}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aliases_are_followed_to_their_addresses() {
    let mut cluster = Cluster::plan(&crate::dc1(1, 0));
    let socket = UdpSocket::bind((cluster.spare_host(91), 0)).await.unwrap();
    let recursor = socket.local_addr().unwrap();
    let _recursor = tokio::spawn(serve_recursor(socket));
    launch(&mut cluster, &[recursor]).await;
    let agent = &cluster.agents[0];
    register(agent, "ext", "db.example.com").await;
    register(agent, "web", "10.9.0.1").await;
    register(agent, "alias", "web.service.consul").await;
    register(agent, "loop", "loop.service.consul").await;
    let chain = [
        "db.example.com. CNAME a.example.com.",
        "a.example.com. CNAME b.example.com.",
        "b.example.com. A 10.9.9.9",
    ];
    for asked in [plain("ext.node.consul.", A), question("ext.node.consul.", A)] {
        let whole = [&["ext.node.consul. CNAME db.example.com."], &chain[..]].concat();
        wait_for_records(agent, &asked, &whole).await;
    }
    let with_target = [&["ext.service.consul. SRV 1 1 80 db.example.com."], &chain[..]].concat();
    wait_for_records(agent, &plain("ext.service.consul.", SRV), &with_target).await;
    let own =
        ["alias.service.consul. SRV 1 1 80 web.service.consul.", "web.service.consul. A 10.9.0.1"];
    wait_for_records(agent, &plain("alias.service.consul.", SRV), &own).await;
    let once = ["loop.service.consul. CNAME loop.service.consul."];
    wait_for_records(agent, &plain("loop.service.consul.", A), &once).await;
    let refused = ask(agent, &question("other.example.com.", A)).await.unwrap();
    assert_eq!(refused.response_code, ResponseCode::ServFail);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_above_existing_names_exist() {
    let cluster = start(1).await;
    for agent in &cluster.agents {
        for (name, code) in [
            ("consul.", ResponseCode::NoError),
            ("service.consul.", ResponseCode::NoError),
            ("dc1.consul.", ResponseCode::NoError),
            ("node.dc1.consul.", ResponseCode::NoError),
            ("dc9.consul.", ResponseCode::NXDomain),
            ("service.dc9.consul.", ResponseCode::NXDomain),
        ] {
            let answer = ask(agent, &question(name, A)).await.unwrap();
            assert_eq!(summarize(&answer), (code, vec![]), "{name} at {}", agent.name);
            assert_eq!(answer.authorities.len(), 1);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prepared_query_sorts_by_distance_from_the_client() {
    let cluster = start(1).await;
    let server = &cluster.agents[0];
    let mut coordinates = Vec::new();
    for number in 1..=9_u8 {
        let node = format!("n{number}");
        let address = format!("198.18.0.{number}");
        let service = json!({ "Service": "web", "Port": 80 });
        let service = if number < 9 { service } else { json!({ "Service": "client", "Port": 1 }) };
        register_instance(server, &node, &address, service).await;
        let position = if number < 9 { 0.01 * f64::from(number) } else { 0.0 };
        let mut vector = [0.0; 8];
        vector[0] = position;
        coordinates.push(json!({
            "Node": node,
            "Coord": { "Vec": vector, "Error": 1.0, "Adjustment": 0.0, "Height": 0.00001 },
        }));
    }
    // The leader writes updates every few seconds, so send all of them at once.
    let mut updates = JoinSet::new();
    for coordinate in coordinates {
        let client = server.client();
        updates.spawn(async move {
            let updated = client.put("/v1/coordinate/update", coordinate.to_string()).await;
            updated.unwrap().ok().unwrap();
        });
    }
    updates.join_all().await;
    let query = json!({ "Name": "near", "Service": { "Service": "web", "Near": "_ip" } });
    server.client().post("/v1/query", query.to_string()).await.unwrap().ok().unwrap();
    let mut asked = question("near.query.consul.", A);
    let subnet = ClientSubnet::new([198, 18, 0, 9].into(), 32, 0);
    let mut edns = Edns::new();
    edns.options_mut().insert(EdnsOption::Subnet(subnet));
    asked.set_edns(edns);
    for agent in &cluster.agents {
        for _ in 0..8 {
            let expected = [1, 2, 3].map(|n| format!("near.query.consul. A 198.18.0.{n}"));
            wait_for_records(agent, &asked, &expected.each_ref().map(String::as_str)).await;
        }
    }
}
