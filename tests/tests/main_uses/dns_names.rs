//! DNS names of services and nodes, from servers and client agents, in both datacenters, one of
//! which is lost.

use std::{io, net::Ipv4Addr};

use hickory_proto::{
    op::{Message, ResponseCode},
    rr::RecordType::{self, A, MX, SRV, TXT},
};
use hyper::Method;
use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    cluster::{Cluster, DatacenterSpec},
    dns::{DnsClient, question, summarize},
    timeouts, until,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::timeout,
};

const PORT: u16 = 8600;

/// Starts agents with DNS and the given settings.
async fn start_cluster(specs: &[DatacenterSpec], dns_config: Value) -> Cluster {
    let mut cluster = Cluster::plan(specs);
    for agent in &mut cluster.agents {
        agent.configure(json!({
            "ports": { "dns": PORT, "https": -1 },
            "dns_config": dns_config,
            "node_meta": { "rack": "7" },
        }));
    }
    cluster.launch().await;
    cluster
}

fn dns_client(agent: &AgentProcess) -> DnsClient {
    DnsClient((agent.host, PORT).into())
}

async fn register(agent: &AgentProcess, service: Value) {
    let client = agent.client();
    let path = "/v1/agent/service/register";
    let answer = client.send(Method::PUT, path, service.to_string()).await.unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
}

/// Queries until the answer is as expected.
async fn wait_for_answer(
    agent: &AgentProcess,
    name: &str,
    kind: RecordType,
    expected: (ResponseCode, &[&str]),
) -> Message {
    until(timeouts::CHANGE, &format!("{name} {kind} at {}", agent.name), async || {
        let answer = dns_client(agent).query(name, kind).await?;
        let (code, answers) = summarize(&answer);
        if (code, answers.iter().map(String::as_str).collect::<Vec<_>>().as_slice()) == expected {
            Ok(answer)
        } else {
            Err(answer.to_string())
        }
    })
    .await
}

const NO_ERROR: ResponseCode = ResponseCode::NoError;
const NX_DOMAIN: ResponseCode = ResponseCode::NXDomain;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_names_resolve_only_while_instances_pass() {
    let cluster = start_cluster(&crate::dc1(1, 1), json!({ "service_ttl": { "w*": "5s" } })).await;
    for agent in &cluster.agents {
        wait_for_answer(agent, "web.service.consul.", A, (NX_DOMAIN, &[])).await;
    }
    let client = &cluster.agents[1];
    let check = json!({ "CheckID": "up", "TTL": "1h", "Status": "passing" });
    let web =
        json!({ "Name": "web", "Port": 80, "Address": "10.9.0.1", "Tags": ["v1"], "Check": check });
    register(client, web).await;
    for agent in &cluster.agents {
        let answer =
            wait_for_answer(agent, "Web.Service.Consul.", A, (NO_ERROR, &["10.9.0.1"])).await;
        assert_eq!(answer.answers[0].ttl, 5);
        assert_eq!(answer.answers[0].name.to_string(), "Web.Service.Consul.");
        assert!(answer.authoritative && !answer.recursion_available);
        let target = "1 1 80 0a090001.addr.dc1.consul.";
        let answer =
            wait_for_answer(agent, "_web._v1.service.dc1.consul.", SRV, (NO_ERROR, &[target]))
                .await;
        assert_eq!(answer.additionals[0].data.to_string(), "10.9.0.1");
        wait_for_answer(agent, "0a090001.addr.dc1.consul.", A, (NO_ERROR, &["10.9.0.1"])).await;
        wait_for_answer(agent, "v2.web.service.consul.", A, (NX_DOMAIN, &[])).await;
        let none = wait_for_answer(agent, "web.service.consul.", MX, (NO_ERROR, &[])).await;
        assert_eq!(none.authorities.len(), 1, "{none}");
        wait_for_answer(agent, "example.com.", A, (ResponseCode::Refused, &[])).await;
    }
    let failed = client.client().send(Method::PUT, "/v1/agent/check/fail/up", "").await.unwrap();
    assert_eq!(failed.status, 200);
    for agent in &cluster.agents {
        wait_for_answer(agent, "web.service.consul.", A, (NX_DOMAIN, &[])).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_in_punycode_resolve_whichever_spelling_is_registered() {
    let cluster = start_cluster(&crate::dc1(1, 0), json!({})).await;
    let agent = &cluster.agents[0];
    register(agent, json!({ "Name": "北京", "Tags": ["中国"], "Address": "10.9.0.1" })).await;
    register(agent, json!({ "Name": "xn--fiqs8s", "Address": "10.9.0.2" })).await;
    for (name, address) in [
        ("xn--1lq90i.service.consul.", "10.9.0.1"),
        ("XN--FIQS8S.xn--1lq90i.service.consul.", "10.9.0.1"),
        ("xn--fiqs8s.service.consul.", "10.9.0.2"),
    ] {
        wait_for_answer(agent, name, A, (NO_ERROR, &[address])).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_names_resolve_and_servers_are_the_zones_name_servers() {
    let cluster = start_cluster(&crate::dc1(1, 1), json!({})).await;
    let [server, client] = [&cluster.agents[0], &cluster.agents[1]];
    for agent in &cluster.agents {
        let host = client.host.to_string();
        let texts = ["consul-network-segment=", "rack=7"];
        wait_for_answer(agent, "dc1-c1.node.consul.", A, (NO_ERROR, &[&host])).await;
        wait_for_answer(agent, "dc1-c1.node.dc1.consul.", TXT, (NO_ERROR, &texts)).await;
        wait_for_answer(agent, "nobody.node.consul.", A, (NX_DOMAIN, &[])).await;
        let zone = dns_client(agent).query("consul.", RecordType::NS).await.unwrap();
        assert_eq!(summarize(&zone), (NO_ERROR, vec!["dc1-s1.node.dc1.consul.".to_owned()]));
        assert_eq!(zone.additionals[0].data.to_string(), server.host.to_string());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tcp_connections_carry_several_questions_and_large_answers() {
    let cluster = start_cluster(&crate::dc1(1, 0), json!({ "enable_truncate": true })).await;
    let agent = &cluster.agents[0];
    for number in 0..100 {
        let web = json!({ "ID": format!("web{number}"), "Name": "web", "Address": format!("10.9.0.{number}") });
        register(agent, web).await;
    }
    let cut = until(timeouts::CHANGE, "a UDP answer is truncated", async || {
        let answer = dns_client(agent).query("web.service.consul.", A).await?;
        if answer.truncation { Ok(answer) } else { Err(answer.to_string()) }
    })
    .await;
    assert!(cut.answers.len() > 50, "{cut}");
    let all = until(timeouts::CHANGE, "a TCP answer is complete", async || {
        let questions = [
            question("web.service.consul.", A),
            question("dc1-s1.node.consul.", A),
            question("nobody.node.consul.", A),
        ];
        let mut answers = dns_client(agent).query_over_tcp(&questions).await?;
        answers.sort_by_key(|answer| questions.iter().position(|q| q.id == answer.id));
        let counts: Vec<usize> = answers.iter().map(|answer| answer.answers.len()).collect();
        if counts == [100, 1, 0] { Ok(answers) } else { Err(format!("{counts:?}")) }
    })
    .await;
    assert!(!all[0].truncation);
    assert_eq!(all[2].response_code, NX_DOMAIN);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_queries_get_short_errors_and_do_no_harm() {
    let cluster = start_cluster(&crate::dc1(1, 0), json!({})).await;
    let agent = &cluster.agents[0];
    let good = question("dc1-s1.node.consul.", A).to_vec().unwrap();
    let mut notify = good.clone();
    notify[2] = 4 << 3;
    for (bytes, code) in [(&good[..20], ResponseCode::FormErr), (&notify, ResponseCode::NotImp)] {
        let refusal = dns_client(agent).send(bytes).await.unwrap();
        assert_eq!(refusal.len(), 12);
        assert_eq!(Message::from_vec(&refusal).unwrap().response_code, code);
    }
    let mut random = good.clone();
    for round in 0..2000_usize {
        let at = 2 + round % (random.len() - 2);
        random[at] = random[at].wrapping_mul(31).wrapping_add(17);
        let socket = tokio::net::UdpSocket::bind((agent.host, 0)).await.unwrap();
        socket.send_to(&random, (agent.host, PORT)).await.unwrap();
    }
    wait_for_answer(agent, "dc1-s1.node.consul.", A, (NO_ERROR, &[&agent.host.to_string()])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_of_a_lost_datacenter_still_resolve() {
    let spec = |dc| DatacenterSpec { dc, servers: 1, clients: 1 };
    let mut cluster = start_cluster(&[spec("dc1"), spec("dc2")], json!({})).await;
    register(&cluster.agents[3], json!({ "Name": "web", "Port": 80 })).await;
    let host = cluster.agents[3].host.to_string();
    let found: (ResponseCode, &[&str]) = (NO_ERROR, &[&host]);
    for agent in &cluster.agents[..2] {
        wait_for_answer(agent, "web.service.dc2.consul.", A, found).await;
        wait_for_answer(agent, "dc2-c1.node.dc2.consul.", A, found).await;
        let target = "1 1 80 dc2-c1.node.dc2.consul.";
        wait_for_answer(agent, "_web._tcp.dc2.consul.", SRV, (NO_ERROR, &[target])).await;
        wait_for_answer(agent, "web.service.consul.", A, (NX_DOMAIN, &[])).await;
        wait_for_answer(agent, "web.service.nowhere.consul.", A, (NX_DOMAIN, &[])).await;
    }
    let client = cluster.agents[0].client();
    until(timeouts::CHANGE, "dc2 is mirrored", async || {
        let found = client.get("/v1/health/service/web?dc=dc2&stale").await;
        let found = found.map_err(|error| format!("{error:#}"))?;
        let mirrored = found.header("x-causeway-source") == "mirror";
        if mirrored { Ok(()) } else { Err(found.text()) }
    })
    .await;
    cluster.agents[2].kill();
    for agent in &cluster.agents[..2] {
        let answer = dns_client(agent).query("db.service.dc2.consul.", A).await.unwrap();
        // The mirror is complete, so an unknown name does not exist.
        assert_eq!(summarize(&answer), (NX_DOMAIN, vec![]));
        wait_for_answer(agent, "web.service.dc2.consul.", A, found).await;
        let home = cluster.agents[0].host.to_string();
        wait_for_answer(agent, "dc1-s1.node.consul.", A, (NO_ERROR, &[&home])).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_without_servers_answers_servfail() {
    let mut cluster = start_cluster(&crate::dc1(1, 1), json!({})).await;
    let host = cluster.agents[1].host.to_string();
    wait_for_answer(&cluster.agents[1], "dc1-c1.node.consul.", A, (NO_ERROR, &[&host])).await;
    cluster.agents[0].kill();
    let answer = dns_client(&cluster.agents[1]).query("dc1-s1.node.consul.", A).await.unwrap();
    assert_eq!(answer.response_code, ResponseCode::ServFail);
    wait_for_answer(&cluster.agents[1], "dc1-c1.node.consul.", A, (NO_ERROR, &[&host])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reverse_lookups_and_recursors_work() {
    let mut cluster = Cluster::plan(&crate::dc1(1, 1));
    for agent in &mut cluster.agents {
        agent.configure(json!({ "ports": { "dns": PORT, "https": -1 } }));
    }
    // The client agent forwards external names to the server, which has no recursors and refuses
    // them.
    let recursor = format!("{}:{PORT}", cluster.agents[0].host);
    cluster.agents[1].configure(json!({ "recursors": [recursor] }));
    cluster.launch().await;
    let client = &cluster.agents[1];
    register(client, json!({ "Name": "web", "Port": 80, "Address": "10.9.0.1" })).await;
    register(client, json!({ "Name": "alias", "Address": "web.service.consul" })).await;
    for agent in &cluster.agents {
        let found: (ResponseCode, &[&str]) = (NO_ERROR, &["web.service.dc1.consul."]);
        wait_for_answer(agent, "1.0.9.10.in-addr.arpa.", RecordType::PTR, found).await;
        let reverse: Vec<String> = match client.host {
            std::net::IpAddr::V4(ip) => ip.octets().iter().rev().map(ToString::to_string).collect(),
            std::net::IpAddr::V6(_) => panic!("the harness uses IPv4"),
        };
        let reverse = format!("{}.in-addr.arpa.", reverse.join("."));
        let found: (ResponseCode, &[&str]) = (NO_ERROR, &["dc1-c1.node.dc1.consul."]);
        wait_for_answer(agent, &reverse, RecordType::PTR, found).await;
        let both: &[&str] = &["10.9.0.1", "web.service.consul."];
        wait_for_answer(agent, "alias.service.consul.", A, (NO_ERROR, both)).await;
        wait_for_answer(agent, "2.0.9.10.in-addr.arpa.", RecordType::PTR, (NX_DOMAIN, &[])).await;
        let code =
            if agent.name == client.name { ResponseCode::ServFail } else { ResponseCode::Refused };
        wait_for_answer(agent, "example.com.", A, (code, &[])).await;
    }
    let answer = dns_client(client).query("example.com.", A).await.unwrap();
    assert!(answer.recursion_available && !answer.authoritative, "{answer}");
}

/// Sends several queries over one connection and returns the first response with answers.
async fn first_answer_over_tcp(agent: &AgentProcess, questions: &[Message]) -> io::Result<Message> {
    let mut stream = TcpStream::connect((agent.host, PORT)).await?;
    for question in questions {
        let bytes = question.to_vec().unwrap();
        stream.write_u16(u16::try_from(bytes.len()).unwrap()).await?;
        stream.write_all(&bytes).await?;
    }
    loop {
        let len = stream.read_u16().await?;
        let mut bytes = vec![0; len.into()];
        stream.read_exact(&mut bytes).await?;
        let answer = Message::from_vec(&bytes).unwrap();
        if !answer.answers.is_empty() {
            return Ok(answer);
        }
    }
}

/// Concurrent queries for external names, more than the limit for recursors.
const EXTERNAL_NAMES: usize = 5000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_recursors_do_not_delay_local_names() {
    let mut cluster = Cluster::plan(&crate::dc1(1, 1));
    let silent = UdpSocket::bind((cluster.spare_host(90), 0)).await.unwrap();
    let recursor = silent.local_addr().unwrap().to_string();
    for agent in &mut cluster.agents {
        agent.configure(json!({
            "ports": { "dns": PORT, "https": -1 },
            "recursors": [recursor],
            "dns_config": { "recursor_timeout": "5m" },
        }));
    }
    cluster.launch().await;
    let own = "dc1-c1.node.consul.";
    let host = cluster.agents[1].host.to_string();
    for agent in &cluster.agents {
        wait_for_answer(agent, own, A, (NO_ERROR, &[&host])).await;
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await.unwrap();
        socket.connect((agent.host, PORT)).await.unwrap();
        for number in 0..EXTERNAL_NAMES {
            let foreign = question(&format!("x{number}.example.org."), A).to_vec().unwrap();
            socket.send(&foreign).await.unwrap();
        }
        wait_for_answer(agent, own, A, (NO_ERROR, &[&host])).await;
        let mut questions: Vec<Message> =
            (0..300).map(|number| question(&format!("y{number}.example.org."), A)).collect();
        questions.push(question(own, A));
        let found =
            timeout(timeouts::ANSWER, first_answer_over_tcp(agent, &questions)).await.unwrap();
        assert_eq!(summarize(&found.unwrap()), (NO_ERROR, vec![host.clone()]), "{}", agent.name);
    }
}
