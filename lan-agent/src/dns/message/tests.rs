//! Truncation of answers.

mod second_parser;

use std::net::Ipv4Addr;

use hickory_proto::{
    op::{Message, Query},
    rr::{
        Name, RData,
        rdata::{A, CNAME, SRV, TXT},
    },
};

use super::*;

fn name(text: &str) -> Name {
    Name::from_labels(text.split('.').map(str::as_bytes)).unwrap()
}

fn request(kind: RecordType, payload: Option<u16>) -> DnsRequest {
    let mut message = Message::query();
    message.add_query(Query::query(name("web.service.consul"), kind));
    let edns = payload.map(|payload| {
        let mut edns = Edns::new();
        edns.set_max_payload(payload);
        edns
    });
    let query = message.queries.remove(0);
    DnsRequest { metadata: message.metadata, query, edns }
}

fn reply() -> DnsReply {
    DnsReply { origin: AnswerOrigin::Catalog, ..DnsReply::code(ResponseCode::NoError) }
}

fn addresses(count: u32) -> DnsReply {
    let record = |number: u32| {
        let data = RData::A(A(Ipv4Addr::from_bits(0x0a00_0000 + number)));
        Record::from_rdata(name("web.service.consul"), 0, data)
    };
    DnsReply { answers: (0..count).map(record).collect(), ..reply() }
}

/// SRV answers, each with an address and a long text.
fn targets(count: u16) -> DnsReply {
    let mut reply = reply();
    for number in 0..count {
        let target = name(&format!("n{number}.node.dc1.consul"));
        let data = SRV::new(1, 1, 80, target.clone());
        let owner = name("web.service.consul");
        reply.answers.push(Record::from_rdata(owner, 0, RData::SRV(data)));
        let address = RData::A(A(Ipv4Addr::from_bits(u32::from(number))));
        let text = RData::TXT(TXT::try_from("x".repeat(100)).unwrap());
        for data in [address, text] {
            let record = Record::from_rdata(target.clone(), 0, data);
            reply.additionals.push((usize::from(number), record));
        }
    }
    reply
}

/// Encodes, checks the length, and parses the result.
fn encode_and_parse(
    request: &DnsRequest,
    reply: &DnsReply,
    settings: &DnsSettings,
    by: Transport,
) -> Message {
    let bytes = encode(request, reply, settings, by);
    assert!(bytes.len() <= answer_len_max(request, by), "{} bytes", bytes.len());
    Message::from_vec(&bytes).unwrap()
}

#[test]
fn client_without_edns_gets_few_answers() {
    let plain = request(RecordType::A, None);
    let mut settings = DnsSettings::default();
    let few = encode_and_parse(&plain, &addresses(20), &settings, Transport::Udp);
    assert_eq!((few.answers.len(), few.truncation, few.edns), (3, false, None));
    settings.udp_answer_limit = 100;
    settings.enable_truncate = true;
    let more = encode_and_parse(&plain, &addresses(20), &settings, Transport::Udp);
    assert_eq!((more.answers.len(), more.truncation), (PLAIN_ANSWERS_MAX, true));
    let all = encode_and_parse(&plain, &addresses(8), &settings, Transport::Udp);
    assert_eq!((all.answers.len(), all.truncation), (8, false));
}

#[test]
fn client_with_edns_gets_all_answers_that_it_accepts() {
    let settings = DnsSettings::default();
    let answer = |payload, count| {
        let request = request(RecordType::A, Some(payload));
        let answer = encode_and_parse(&request, &addresses(count), &settings, Transport::Udp);
        (answer.answers.len(), answer.truncation, answer.edns.unwrap().max_payload())
    };
    // hickory compresses 120 names of a message.
    assert_eq!(answer(8192, 300), (300, false, 8192));
    assert_eq!(answer(65535, 1900), (1900, false, 65535));
    assert_eq!(answer(100, 200), (3, false, 512));
    let (shown, truncated, _) = answer(1232, 200);
    assert!((70..80).contains(&shown) && truncated, "{shown}");
}

#[test]
fn cname_chain_is_complete() {
    let mut reply = addresses(10);
    let links = ["a", "b", "c", "d"]
        .windows(2)
        .map(|pair| Record::from_rdata(name(pair[0]), 0, RData::CNAME(CNAME(name(pair[1])))));
    reply.answers.splice(0..0, links);
    let plain = request(RecordType::A, None);
    let found = encode_and_parse(&plain, &reply, &DnsSettings::default(), Transport::Udp);
    assert_eq!((found.answers.len(), found.truncation), (3 + 3, false));
}

#[test]
fn truncation_is_set_if_a_single_record_does_not_fit() {
    let record = |len| {
        let text = TXT::try_new(std::iter::repeat_n([b'x'; 250], len)).unwrap();
        Record::from_rdata(name("n1.node.consul"), 0, RData::TXT(text))
    };
    let plain = request(RecordType::TXT, None);
    let settings = DnsSettings::default();
    let cut = DnsReply { answers: vec![record(3)], ..reply() };
    let cut = encode_and_parse(&plain, &cut, &settings, Transport::Udp);
    assert_eq!((cut.answers.len(), cut.truncation), (0, true));
    let proof = DnsReply { authorities: vec![record(3)], ..reply() };
    let proof = encode_and_parse(&plain, &proof, &settings, Transport::Udp);
    assert_eq!((proof.authorities.len(), proof.truncation), (0, true));
    let whole = DnsReply { answers: vec![record(1)], additionals: vec![(0, record(3))], ..reply() };
    let whole = encode_and_parse(&plain, &whole, &settings, Transport::Udp);
    assert_eq!((whole.answers.len(), whole.additionals.len(), whole.truncation), (1, 0, false));
}

#[test]
fn tcp_answers_are_complete() {
    let settings = DnsSettings { enable_truncate: true, ..DnsSettings::default() };
    let plain = request(RecordType::A, None);
    let all = encode_and_parse(&plain, &addresses(1500), &settings, Transport::Tcp);
    assert_eq!((all.answers.len(), all.truncation), (1500, false));
    let cut = encode_and_parse(&plain, &addresses(5000), &settings, Transport::Tcp);
    assert!((1500..5000).contains(&cut.answers.len()) && cut.truncation);
}

#[test]
fn txt_records_are_dropped_first_and_answers_with_their_addresses() {
    let settings = DnsSettings { enable_truncate: true, ..DnsSettings::default() };
    let request = request(RecordType::SRV, Some(1232));
    let whole = encode_and_parse(&request, &targets(3), &settings, Transport::Udp);
    assert_eq!((whole.answers.len(), whole.additionals.len()), (3, 6));
    let bare = encode_and_parse(&request, &targets(12), &settings, Transport::Udp);
    assert_eq!((bare.answers.len(), bare.additionals.len(), bare.truncation), (12, 12, false));
    let cut = encode_and_parse(&request, &targets(100), &settings, Transport::Udp);
    assert!(cut.truncation && (12..30).contains(&cut.answers.len()), "{}", cut.answers.len());
    assert_eq!(cut.answers.len(), cut.additionals.len());
}

#[test]
fn name_compression_can_be_disabled() {
    let mut settings = DnsSettings::default();
    let request = request(RecordType::A, Some(1232));
    let short = encode(&request, &addresses(10), &settings, Transport::Udp).len();
    settings.disable_compression = true;
    let long = encode(&request, &addresses(10), &settings, Transport::Udp).len();
    assert_eq!(long, short + 10 * ("web.service.consul".len() + 2 - 2));
}

#[test]
fn client_subnet_has_a_scope_only_if_the_answer_depends_on_it() {
    let mut request = request(RecordType::A, Some(1232));
    let subnet = ClientSubnet::new([192, 0, 2, 0].into(), 24, 0);
    request.edns.as_mut().unwrap().options_mut().insert(EdnsOption::Subnet(subnet));
    for (client_specific, scope) in [(false, 0), (true, 24)] {
        let reply = DnsReply { client_specific, ..addresses(1) };
        let edns = encode_and_parse(&request, &reply, &DnsSettings::default(), Transport::Udp);
        let edns = edns.edns.unwrap();
        let Some(EdnsOption::Subnet(back)) = edns.option(EdnsCode::Subnet) else { panic!() };
        assert_eq!((back.source_prefix(), back.scope_prefix()), (24, scope));
    }
}

#[test]
fn truncation_and_validation_by_the_recursor_are_passed_on() {
    let mut request = request(RecordType::A, Some(1232));
    request.edns.as_mut().unwrap().set_dnssec_ok(true);
    let settings = DnsSettings::default();
    let reply = DnsReply {
        origin: AnswerOrigin::External,
        truncated: true,
        authentic: true,
        ..addresses(1)
    };
    let found = encode_and_parse(&request, &reply, &settings, Transport::Udp);
    assert!(found.truncation && found.authentic_data && found.edns.unwrap().flags().dnssec_ok);
    let found = encode_and_parse(&request, &addresses(1), &settings, Transport::Udp);
    assert!(!found.edns.unwrap().flags().dnssec_ok);
}

#[test]
fn recursor_answers_are_complete_or_marked_truncated() {
    let mut settings = DnsSettings::default();
    settings.recursors.servers = vec!["127.0.0.1:53".parse().unwrap()];
    let of_others = |count| DnsReply { origin: AnswerOrigin::External, ..addresses(count) };
    let plain = request(RecordType::A, None);
    let whole = encode_and_parse(&plain, &of_others(10), &settings, Transport::Udp);
    assert_eq!((whole.answers.len(), whole.truncation), (10, false));
    assert!(whole.recursion_available && !whole.authoritative);
    assert!(encode_and_parse(&plain, &of_others(100), &settings, Transport::Udp).truncation);
}
