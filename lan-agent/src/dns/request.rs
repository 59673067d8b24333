//! Parses DNS requests.
//!
//! Datagrams that are not requests (too short, or responses) are ignored, so that two servers
//! cannot be made to reply to each other. A malformed request gets a header without records, which
//! is never longer than the request.

use hickory_proto::op::{Edns, Message, Metadata, OpCode, Query, ResponseCode};

/// Length of a message's header (RFC 1035, section 4.1.1).
const HEADER_LEN: usize = 12;

/// Most additional records in a request: OPT and a signature, which is ignored.
const ADDITIONALS_MAX: u16 = 2;

#[derive(Debug)]
pub(super) enum IncomingMessage {
    Question(Box<DnsRequest>),
    /// Reply with this header.
    Malformed([u8; HEADER_LEN]),
    /// Do not reply.
    Ignored,
}

#[derive(Debug, Clone)]
pub(super) struct DnsRequest {
    pub(super) metadata: Metadata,
    pub(super) query: Query,
    /// EDNS options of the client (RFC 6891).
    pub(super) edns: Option<Edns>,
}

impl DnsRequest {
    /// Returns the header of a response without records.
    pub(super) fn header_only(&self, code: ResponseCode) -> [u8; HEADER_LEN] {
        let mut header = [0; HEADER_LEN];
        header[..2].copy_from_slice(&self.metadata.id.to_be_bytes());
        header[2] = u8::from(self.metadata.recursion_desired);
        header_only(&header, code)
    }
}

/// Parses a message.
pub(super) fn parse(bytes: &[u8]) -> IncomingMessage {
    let Some(header) = bytes.first_chunk::<HEADER_LEN>() else { return IncomingMessage::Ignored };
    // The bit QR marks a response (RFC 1035, section 4.1.1).
    if header[2] & 0x80 != 0 {
        return IncomingMessage::Ignored;
    }
    if OpCode::from_u8(header[2] >> 3 & 0x0f) != OpCode::Query {
        return IncomingMessage::Malformed(header_only(header, ResponseCode::NotImp));
    }

    // The header counts questions, answers, authorities and additional records, in this order.
    let count = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
    let plausible = count(4) == 1 && count(6) == 0 && count(8) == 0 && count(10) <= ADDITIONALS_MAX;
    let broken = || IncomingMessage::Malformed(header_only(header, ResponseCode::FormErr));
    if !plausible {
        return broken();
    }

    let Ok(mut message) = Message::from_vec(bytes) else { return broken() };
    let Some(query) = message.queries.pop() else { return broken() };
    let Message { metadata, edns, .. } = message;
    IncomingMessage::Question(Box::new(DnsRequest { metadata, query, edns }))
}

/// Returns the header of a response without records.
fn header_only(header: &[u8; HEADER_LEN], code: ResponseCode) -> [u8; HEADER_LEN] {
    // Copy the opcode and the RD bit.
    let mut out = [0; HEADER_LEN];
    out[..2].copy_from_slice(&header[..2]);
    out[2] = 0x80 | (header[2] & 0x79);
    out[3] = code.low();
    out
}

#[cfg(test)]
mod tests {
    use hickory_proto::{
        op::MessageType,
        rr::{Name, RecordType},
    };
    use proptest::prelude::*;

    use super::*;

    fn question() -> Vec<u8> {
        let mut message = Message::query();
        let name = Name::from_labels(["web", "service", "consul"]).unwrap();
        message.add_query(Query::query(name, RecordType::A));
        message.set_edns(Edns::new());
        message.to_vec().unwrap()
    }

    /// Returns the response to a malformed request.
    fn response(bytes: &[u8]) -> Message {
        match parse(bytes) {
            IncomingMessage::Malformed(bytes) => Message::from_vec(&bytes).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn question_is_parsed_with_edns() {
        let IncomingMessage::Question(request) = parse(&question()) else { panic!() };
        assert_eq!(request.query.name.to_string(), "web.service.consul.");
        assert!(request.edns.is_some());
    }

    #[test]
    fn responses_and_fragments_are_ignored() {
        let mut answer = question();
        answer[2] |= 0x80;
        assert!(matches!(parse(&answer), IncomingMessage::Ignored));
        assert!(matches!(parse(&question()[..11]), IncomingMessage::Ignored));
    }

    #[test]
    fn other_opcodes_are_not_implemented() {
        let mut notify = question();
        notify[2] = 4 << 3;
        let response = response(&notify);
        assert_eq!(response.response_code, ResponseCode::NotImp);
        assert_eq!(
            (response.op_code, response.message_type),
            (OpCode::Notify, MessageType::Response)
        );
    }

    #[test]
    fn malformed_question_gets_formerr_with_its_id() {
        let good = question();
        let with = |at: usize, byte: u8| {
            let mut bytes = good.clone();
            bytes[at] = byte;
            bytes
        };
        let cut = good[..20].to_vec();
        for broken in [with(5, 0), with(5, 2), with(7, 1), with(9, 1), with(11, 9), cut] {
            let response = response(&broken);
            assert_eq!(response.response_code, ResponseCode::FormErr);
            assert_eq!(response.id.to_be_bytes(), good[..2]);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            parse(&bytes);
        }

        #[test]
        fn corrupted_questions_are_parsed_or_rejected(
            changes in prop::collection::vec((4usize..45, any::<u8>()), 1..6),
        ) {
            let mut bytes = question();
            for (at, byte) in changes {
                let at = at % bytes.len();
                bytes[at] = byte;
            }
            bytes[2] &= 0x07;
            if let IncomingMessage::Malformed(response) = parse(&bytes) {
                let response = Message::from_vec(&response).unwrap();
                prop_assert_eq!(response.response_code, ResponseCode::FormErr);
            }
        }
    }
}
