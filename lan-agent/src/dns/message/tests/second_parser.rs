//! Generated answers of every size, read by another library than the one that writes them.

use std::net::Ipv6Addr;

use hickory_proto::rr::rdata::{AAAA, MX, NS, NULL, PTR, SOA};
use proptest::prelude::*;
use simple_dns::{Packet, PacketFlag, ResourceRecord};

use super::*;

/// The number of kinds that [`data`] returns.
const KINDS: usize = 11;

/// Returns each kind of record of the catalog, and some that only recursors have.
fn data(kind: usize, host: Name, text_len: usize) -> RData {
    let text = vec![b'x'; text_len];
    match kind % KINDS {
        0 => RData::A(A(Ipv4Addr::LOCALHOST)),
        1 => RData::AAAA(AAAA(Ipv6Addr::LOCALHOST)),
        2 => RData::SRV(SRV::new(1, 1, 80, host)),
        3 => RData::CNAME(CNAME(host)),
        4 => RData::PTR(PTR(host)),
        5 => RData::NS(NS(host)),
        6 => RData::SOA(SOA::new(host.clone(), host, 1, 2, 3, 4, 5)),
        7 => RData::TXT(TXT::try_new(text.chunks(255)).unwrap()),
        8 => RData::MX(MX::new(1, host)),
        9 => RData::Unknown { code: RecordType::Unknown(65_280), rdata: NULL::with(text) },
        _ => RData::Update0(RecordType::NULL),
    }
}

/// Returns answers of these kinds, each with an address and a text. The TTL is the number of the answer.
fn generated(kinds: impl Iterator<Item = usize>, label_len: usize, text_len: usize) -> DnsReply {
    let mut reply = reply();
    let label = "n".repeat(label_len);
    for (number, kind) in kinds.enumerate() {
        let host = name(&format!("{label}.{label}.{number}.node.dc1.consul"));
        let record = |owner, kind| {
            Record::from_rdata(
                owner,
                u32::try_from(number).unwrap(),
                data(kind, host.clone(), text_len),
            )
        };
        reply.answers.push(record(name("web.service.consul"), kind));
        reply.additionals.extend([0, 7].map(|kind| (number, record(host.clone(), kind))));
    }
    reply
}

/// Compares with the record in a message of its own, where little can go wrong.
fn assert_same(found: &ResourceRecord<'_>, record: &Record) {
    let mut message = Message::query();
    message.add_answer(record.clone());
    let bytes = message.to_vec().unwrap();
    let alone = &Packet::parse(&bytes).unwrap().answers[0];
    assert_eq!((&found.name, found.ttl, &found.rdata), (&alone.name, alone.ttl, &alone.rdata));
}

/// `payload`: the size in EDNS.
fn assert_well_formed(
    reply: &DnsReply,
    payload: Option<u16>,
    by: Transport,
    disable_compression: bool,
) {
    let settings =
        DnsSettings { enable_truncate: true, disable_compression, ..DnsSettings::default() };
    let request = request(RecordType::ANY, payload);
    let bytes = encode(&request, reply, &settings, by);
    assert!(bytes.len() <= answer_len_max(&request, by), "{} bytes", bytes.len());
    let packet = Packet::parse(&bytes).unwrap();
    assert!(Packet::parse(&bytes[..bytes.len() - 1]).is_err(), "bytes follow the last record");
    assert_eq!((packet.questions.len(), packet.opt().is_some()), (1, payload.is_some()));
    let count = packet.answers.len();
    assert_eq!(packet.has_flags(PacketFlag::TRUNCATION), count < reply.answers.len());
    packet
        .answers
        .iter()
        .zip(&reply.answers)
        .for_each(|(found, record)| assert_same(found, record));
    let has_texts = packet.additional_records.len() > count;
    let additionals = reply.additionals.iter().filter(|(number, record)| {
        *number < count && (has_texts || record.record_type() != RecordType::TXT)
    });
    let additionals = Vec::from_iter(additionals.map(|(_, record)| record));
    // Only a single answer may lack its address.
    if count > 1 || !packet.additional_records.is_empty() {
        assert_eq!(packet.additional_records.len(), additionals.len());
    }
    packet
        .additional_records
        .iter()
        .zip(additionals)
        .for_each(|(found, record)| assert_same(found, record));
}

#[test]
fn the_limit_may_fall_on_any_byte_of_the_last_records() {
    let limits = [
        (None, Transport::Udp, PLAIN_LEN_MAX),
        (Some(1232), Transport::Udp, 1232),
        (Some(u16::MAX), Transport::Udp, DATAGRAM_LEN_MAX),
        (None, Transport::Tcp, STREAM_LEN_MAX),
        (Some(1232), Transport::Tcp, STREAM_LEN_MAX),
    ];
    for (payload, by, len_max) in limits {
        for remaining in 0..350 {
            let mut reply = generated([7, 2, 2].into_iter(), 1, 10);
            // Each 255 bytes of a text have another one for their length.
            reply.answers[0].data = data(7, Name::root(), (len_max - remaining) * 255 / 256);
            assert_well_formed(&reply, payload, by, false);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn answers_of_every_size_and_kind_are_well_formed(
        count in (0..=10_usize).prop_flat_map(|bits| 0..1_usize << bits),
        (first_kind, is_mixed) in (0..KINDS, any::<bool>()),
        (label_len, text_len) in (1..64_usize, 1..600_usize),
        payload in prop::option::of(prop_oneof![0..2000_u16, any::<u16>()]),
        by in prop::sample::select(vec![Transport::Udp, Transport::Tcp]),
        disable_compression: bool,
    ) {
        let kinds = (0..count).map(|number| first_kind + number * usize::from(is_mixed));
        assert_well_formed(&generated(kinds, label_len, text_len), payload, by, disable_compression);
    }
}
