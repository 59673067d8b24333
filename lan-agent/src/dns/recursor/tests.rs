//! Recursors that answer, time out, truncate their answers, or answer another question.

use std::{net::Ipv4Addr, time::Duration};

use hickory_proto::{
    op::Metadata,
    rr::{Name, RData, Record, RecordType, rdata::A},
};
use rand::SeedableRng;
use tokio::{
    net::{TcpListener, UdpSocket},
    task::JoinHandle,
};

use super::*;

/// How a fake recursor responds.
#[derive(Debug, Clone, Copy)]
enum RecursorBehaviour {
    Answer(u8),
    Fail,
    Ignore,
    /// First responds with a wrong ID, then correctly.
    WrongIdFirst,
    /// Responds over UDP with TC and a part of the answer, and over TCP with the whole answer.
    Truncate,
    /// The same, but closes TCP connections.
    TruncateWithoutTcp,
    /// Responds to EDNS with FORMERR and without the question.
    RefuseEdns,
    /// Sets AD if the question has DO, AD and CD.
    EchoDnssec,
    /// Adds a record without data.
    AddEmptyRecord,
}

/// A recursor that counts its queries.
struct FakeRecursor {
    addr: SocketAddr,
    queries: std::sync::Arc<std::sync::atomic::AtomicUsize>,
    _running: JoinHandle<()>,
}

fn answer_to(bytes: &[u8], last: u8) -> Message {
    let question = Message::from_vec(bytes).unwrap();
    let mut answer = Message::response(question.id, OpCode::Query);
    answer.queries = question.queries;
    let owner = answer.queries[0].name.clone();
    let data = RData::A(A(Ipv4Addr::new(10, 0, 0, last)));
    answer.add_answer(Record::from_rdata(owner, 60, data));
    answer
}

fn empty_record() -> Record {
    Record::from_rdata(Name::root(), 60, RData::Update0(RecordType::NULL))
}

/// Binds a port that is free for both protocols.
async fn bind_tcp_and_udp() -> (TcpListener, UdpSocket) {
    loop {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        match UdpSocket::bind(tcp.local_addr().unwrap()).await {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {}
            udp => return (tcp, udp.unwrap()),
        }
    }
}

async fn server(behaviour: RecursorBehaviour) -> FakeRecursor {
    let (tcp, udp) = bind_tcp_and_udp().await;
    let addr = tcp.local_addr().unwrap();
    let queries = std::sync::Arc::<std::sync::atomic::AtomicUsize>::default();
    let counted = queries.clone();
    let running = tokio::spawn(async move {
        let mut buffer = vec![0; 4096];
        loop {
            let (len, from) = udp.recv_from(&mut buffer).await.unwrap();
            counted.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            let mut answer = answer_to(&buffer[..len], 1);
            match behaviour {
                RecursorBehaviour::Answer(last) => answer = answer_to(&buffer[..len], last),
                RecursorBehaviour::Fail => answer.metadata.response_code = ResponseCode::ServFail,
                RecursorBehaviour::Ignore => continue,
                RecursorBehaviour::AddEmptyRecord => _ = answer.add_answer(empty_record()),
                RecursorBehaviour::WrongIdFirst => {
                    let mut other = answer_to(&buffer[..len], 66);
                    other.metadata.id ^= 1;
                    udp.send_to(&other.to_vec().unwrap(), from).await.unwrap();
                }
                RecursorBehaviour::Truncate | RecursorBehaviour::TruncateWithoutTcp => {
                    answer.metadata.truncation = true;
                }
                RecursorBehaviour::RefuseEdns => {
                    if Message::from_vec(&buffer[..len]).unwrap().edns.is_some() {
                        answer = Message::response(answer.id, OpCode::Query);
                        answer.metadata.response_code = ResponseCode::FormErr;
                    }
                }
                RecursorBehaviour::EchoDnssec => {
                    let question = Message::from_vec(&buffer[..len]).unwrap();
                    let dnssec_ok = question.edns.is_some_and(|edns| edns.flags().dnssec_ok);
                    let Metadata { authentic_data, checking_disabled, .. } = question.metadata;
                    answer.metadata.authentic_data =
                        dnssec_ok && authentic_data && checking_disabled;
                }
            }
            udp.send_to(&answer.to_vec().unwrap(), from).await.unwrap();
            if let RecursorBehaviour::TruncateWithoutTcp = behaviour {
                drop(tcp.accept().await.unwrap());
            }
            if let RecursorBehaviour::Truncate = behaviour {
                let (mut stream, _) = tcp.accept().await.unwrap();
                let len = stream.read_u16().await.unwrap();
                stream.read_exact(&mut buffer[..len.into()]).await.unwrap();
                let whole = answer_to(&buffer[..len.into()], 9).to_vec().unwrap();
                stream.write_u16(u16::try_from(whole.len()).unwrap()).await.unwrap();
                stream.write_all(&whole).await.unwrap();
            }
        }
    });
    FakeRecursor { addr, queries, _running: running }
}

impl FakeRecursor {
    fn queries(&self) -> usize {
        self.queries.load(std::sync::atomic::Ordering::Relaxed)
    }
}

fn recursor() -> RecursorClient {
    RecursorClient::new(4)
}

fn recursors(servers: &[&FakeRecursor]) -> Recursors {
    Recursors {
        servers: servers.iter().map(|server| server.addr).collect(),
        timeout: Duration::from_millis(200),
        at_random: false,
    }
}

/// A question of a client with EDNS.
fn question(name: &str) -> RecursorQuestion {
    RecursorQuestion {
        query: Query::query(Name::from_ascii(name).unwrap(), RecordType::A),
        edns: Some(RecursorEdns { payload_max: 1232, dnssec_ok: false }),
        authentic_data: false,
        checking_disabled: false,
    }
}

async fn reply(
    recursor: &RecursorClient,
    recursors: &Recursors,
    transport: Transport,
) -> Option<DnsReply> {
    let question = question("www.example.com.");
    let random = SmallRng::seed_from_u64(7);
    recursor.resolve(&question, transport, recursors, random).await
}

async fn resolve(
    recursor: &RecursorClient,
    recursors: &Recursors,
) -> Option<(ResponseCode, Vec<String>)> {
    let reply = reply(recursor, recursors, Transport::Udp).await?;
    let answers = reply.answers.iter().map(|record| record.data.to_string());
    Some((reply.code, answers.collect()))
}

fn found(address: &str) -> Option<(ResponseCode, Vec<String>)> {
    Some((ResponseCode::NoError, vec![address.to_owned()]))
}

#[tokio::test]
async fn answer_is_cached() {
    let server = server(RecursorBehaviour::Answer(5)).await;
    let recursor = recursor();
    for _ in 0..3 {
        assert_eq!(resolve(&recursor, &recursors(&[&server])).await, found("10.0.0.5"));
    }
    assert_eq!(server.queries(), 1);
}

#[tokio::test]
async fn next_recursor_is_tried_after_timeout_or_error() {
    let silent = server(RecursorBehaviour::Ignore).await;
    let failing = server(RecursorBehaviour::Fail).await;
    let good = server(RecursorBehaviour::Answer(5)).await;
    let all = recursors(&[&silent, &failing, &good]);
    assert_eq!(resolve(&recursor(), &all).await, found("10.0.0.5"));
    assert_eq!([silent.queries(), failing.queries(), good.queries()], [1, 1, 1]);
    let none = recursors(&[&silent]);
    assert_eq!(resolve(&recursor(), &none).await, None);
    assert_eq!(resolve(&recursor(), &recursors(&[&failing])).await, None);
}

#[tokio::test]
async fn answer_with_wrong_id_is_ignored() {
    let server = server(RecursorBehaviour::WrongIdFirst).await;
    assert_eq!(resolve(&recursor(), &recursors(&[&server])).await, found("10.0.0.1"));
}

#[tokio::test]
async fn truncated_answer_is_retried_over_tcp() {
    let server = server(RecursorBehaviour::Truncate).await;
    assert_eq!(resolve(&recursor(), &recursors(&[&server])).await, found("10.0.0.9"));
}

#[tokio::test]
async fn truncated_answer_is_returned_if_the_recursor_has_no_tcp() {
    let server = server(RecursorBehaviour::TruncateWithoutTcp).await;
    let recursor = recursor();
    let recursors = recursors(&[&server]);
    for _ in 0..3 {
        let found = reply(&recursor, &recursors, Transport::Udp).await.unwrap();
        assert!(found.truncated && found.answers.len() == 1);
    }
    assert_eq!(server.queries(), 1, "the truncated answer is cached");
    assert_eq!(reply(&recursor, &recursors, Transport::Tcp).await, None);
}

#[tokio::test]
async fn recursor_without_edns_is_asked_again_without_it() {
    let server = server(RecursorBehaviour::RefuseEdns).await;
    assert_eq!(resolve(&recursor(), &recursors(&[&server])).await, found("10.0.0.1"));
    assert_eq!(server.queries(), 2);
}

#[tokio::test]
async fn dnssec_flags_of_the_client_reach_the_recursor() {
    let server = server(RecursorBehaviour::EchoDnssec).await;
    let recursor = recursor();
    let recursors = recursors(&[&server]);
    let mut question = question("www.example.com.");
    for expected in [false, true] {
        let random = SmallRng::seed_from_u64(7);
        let found = recursor.resolve(&question, Transport::Udp, &recursors, random).await;
        assert_eq!(found.unwrap().authentic, expected);
        question.edns = Some(RecursorEdns { payload_max: 1232, dnssec_ok: true });
        (question.authentic_data, question.checking_disabled) = (true, true);
    }
}

#[tokio::test]
async fn random_strategy_uses_all_recursors() {
    let servers =
        [server(RecursorBehaviour::Answer(1)).await, server(RecursorBehaviour::Answer(2)).await];
    let all = Recursors { at_random: true, ..recursors(&[&servers[0], &servers[1]]) };
    let question = question("www.example.com.");
    for seed in 0..20 {
        let random = SmallRng::seed_from_u64(seed);
        recursor().resolve(&question, Transport::Udp, &all, random).await.unwrap();
    }
    assert!(servers.iter().all(|server| server.queries() > 2));
}

#[tokio::test]
async fn unresponsive_recursors_use_a_limited_number_of_sockets() {
    let silent = server(RecursorBehaviour::Ignore).await;
    let settings = Recursors { timeout: SOCKET_WAIT_MAX * 4, ..recursors(&[&silent]) };
    let recursor = recursor();
    let began = Instant::now();
    let resolve = |number: usize| {
        let question = question(&format!("x{number}.example.com."));
        let recursor = &recursor;
        let settings = &settings;
        async move {
            let random = SmallRng::seed_from_u64(7);
            let found = recursor.resolve(&question, Transport::Udp, settings, random).await;
            assert!(found.is_none());
            began.elapsed()
        }
    };
    let took = futures::future::join_all((0..QUESTIONS_MAX + 100).map(resolve)).await;
    assert_eq!(silent.queries(), 4);
    let waited_for_recursor = took.iter().filter(|took| **took >= settings.timeout).count();
    assert!(waited_for_recursor >= 4, "{waited_for_recursor}");
    assert_eq!(recursor.questions.available_permits(), QUESTIONS_MAX);
}

#[tokio::test]
async fn a_record_without_data_is_passed_on() {
    let server = server(RecursorBehaviour::AddEmptyRecord).await;
    let reply = reply(&recursor(), &recursors(&[&server]), Transport::Udp).await.unwrap();
    assert_eq!(reply.answers[1..], [empty_record()]);
}
