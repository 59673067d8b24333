//! Encodes answers within the size limit of the client.
//!
//! The client decides how long an answer over UDP can be (RFC 6891, section 6.2.3). If an answer is
//! too long, node metadata in the additional section is omitted first, then answers with their
//! additional records, and the TC bit is set, which makes clients retry over TCP.
//!
//! Clients without EDNS get a few instances of a service. As in Consul, the configuration decides
//! whether this sets the TC bit.

use hickory_proto::{
    op::{Edns, Metadata, ResponseCode, emit_message_parts},
    rr::{
        Record, RecordType,
        rdata::opt::{ClientSubnet, EdnsCode, EdnsOption},
    },
    serialize::binary::{BinEncoder, NameEncoding},
};

use super::{
    answer::{AnswerOrigin, DnsReply},
    request::DnsRequest,
    settings::{DnsSettings, PLAIN_ANSWERS_MAX},
};

/// Every client accepts this length (RFC 1035, section 4.2.1).
const PLAIN_LEN_MAX: usize = 512;

/// Longest datagram: an IPv4 packet without its headers.
const DATAGRAM_LEN_MAX: usize = 65_507;

/// Longest message over TCP: its length has two bytes.
const STREAM_LEN_MAX: usize = 65535;

/// Byte and mask of the TC bit.
const TRUNCATED: (usize, u8) = (2, 0x02);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// Returns the longest allowed answer to a request.
pub(super) fn answer_len_max(request: &DnsRequest, transport: Transport) -> usize {
    match (transport, &request.edns) {
        (Transport::Tcp, _) => STREAM_LEN_MAX,
        (Transport::Udp, None) => PLAIN_LEN_MAX,
        (Transport::Udp, Some(edns)) => {
            usize::from(edns.max_payload()).clamp(PLAIN_LEN_MAX, DATAGRAM_LEN_MAX)
        }
    }
}

/// Encodes the answer to a request.
pub(super) fn encode(
    request: &DnsRequest,
    reply: &DnsReply,
    settings: &DnsSettings,
    transport: Transport,
) -> Vec<u8> {
    let len_max = answer_len_max(request, transport);
    let writer = MessageWriter { request, reply, settings, edns: edns(request, reply), len_max };

    let all = reply.answers.len();
    let limited = transport == Transport::Udp
        && len_max == PLAIN_LEN_MAX
        && reply.origin == AnswerOrigin::Catalog;
    let count_max = if limited {
        (aliases(reply) + settings.udp_answer_limit.min(PLAIN_ANSWERS_MAX)).min(all)
    } else {
        all
    };

    let (mut bytes, is_complete) = writer.write_fitting(count_max);
    if (!is_complete || count_max < all)
        && let Some(reply) = reply.without_weights()
    {
        let count_max = count_max.min(reply.answers.len());
        (bytes, _) = MessageWriter { reply: &reply, ..writer }.write_fitting(count_max);
    }

    if !is_complete || reply.truncated || (count_max < all && settings.enable_truncate) {
        let (at, bit) = TRUNCATED;
        bytes[at] |= bit;
    }
    bytes
}

/// Returns how many answers lead to the others: without them, those are useless.
fn aliases(reply: &DnsReply) -> usize {
    reply.answers.iter().filter(|record| record.record_type() == RecordType::CNAME).count()
}

/// Everything that is needed to encode an answer.
struct MessageWriter<'a> {
    request: &'a DnsRequest,
    reply: &'a DnsReply,
    settings: &'a DnsSettings,
    edns: Option<Edns>,
    len_max: usize,
}

impl MessageWriter<'_> {
    /// Encodes as many answers as fit; also returns whether these are all.
    fn write_fitting(&self, count_max: usize) -> (Vec<u8>, bool) {
        for extent in [Extent::All, Extent::WithoutTexts] {
            if let Some(whole) = self.write(count_max, extent) {
                return (whole, true);
            }
        }

        // Binary search: `fits` answers fit, `too_many` do not.
        let mut fits = 0;
        let mut too_many = count_max;
        let mut best = None;
        while too_many - fits > 1 {
            let middle = fits + (too_many - fits) / 2;
            match self.write(middle, Extent::WithoutTexts) {
                Some(bytes) => (fits, best) = (middle, Some(bytes)),
                None => too_many = middle,
            }
        }
        if let Some(best) = best {
            return (best, false);
        }

        // Clients can ask for the additional records of the only answer.
        if let Some(first) = self.write(count_max.min(1), Extent::WithoutAdditionals) {
            return (first, count_max <= 1);
        }
        (self.write(0, Extent::OnlyAnswers).unwrap_or_else(|| self.server_failure()), false)
    }

    /// Returns `None` if the message is too long.
    fn write(&self, answers: usize, extent: Extent) -> Option<Vec<u8>> {
        let DnsReply { code, origin, authorities, additionals, .. } = self.reply;
        let mut metadata = Metadata::response_from_request(&self.request.metadata);
        metadata.authoritative = *origin == AnswerOrigin::Catalog;
        metadata.recursion_available = !self.settings.recursors.servers.is_empty();
        metadata.authentic_data = self.reply.authentic;
        metadata.response_code = *code;

        let shown = |(number, record): &&(usize, Record)| {
            let wanted = match extent {
                Extent::All => true,
                Extent::WithoutTexts => record.record_type() != RecordType::TXT,
                Extent::WithoutAdditionals | Extent::OnlyAnswers => false,
            };
            *number < answers.max(1) && wanted
        };
        let mut authorities = authorities.iter().filter(|_| extent != Extent::OnlyAnswers);

        let mut bytes = Vec::with_capacity(PLAIN_LEN_MAX);
        let mut encoder = BinEncoder::new(&mut bytes);
        if self.settings.disable_compression {
            encoder.set_name_encoding(NameEncoding::Uncompressed);
        }
        let written = emit_message_parts(
            &metadata,
            &mut std::iter::once(&self.request.query),
            &mut self.reply.answers[..answers].iter(),
            &mut authorities,
            &mut additionals.iter().filter(shown).map(|(_, record)| record),
            self.edns.as_ref(),
            None,
            &mut encoder,
        );

        match written {
            // At 65,535 bytes, the encoder sets TC and leaves a part of the next record in the buffer.
            Ok(header) => {
                (!header.metadata.truncation && bytes.len() <= self.len_max).then_some(bytes)
            }
            Err(error) => {
                tracing::warn!(name = %self.request.query.name, %error, "could not encode a DNS response");
                Some(self.server_failure())
            }
        }
    }

    fn server_failure(&self) -> Vec<u8> {
        self.request.header_only(ResponseCode::ServFail).to_vec()
    }
}

/// Which records are encoded beside the answers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    All,
    /// Without the metadata of nodes.
    WithoutTexts,
    WithoutAdditionals,
    OnlyAnswers,
}

/// Returns the EDNS record if the client sent one (RFC 6891). A client subnet is returned with
/// scope 0 if the answer is the same for all clients (RFC 7871, section 7.2.1).
fn edns(request: &DnsRequest, reply: &DnsReply) -> Option<Edns> {
    let requested = request.edns.as_ref()?;
    let mut edns = Edns::new();
    edns.set_max_payload(requested.max_payload());
    // The catalog has no signatures.
    let has_signatures = reply.origin == AnswerOrigin::External;
    edns.set_dnssec_ok(has_signatures && requested.flags().dnssec_ok);
    if let Some(EdnsOption::Subnet(subnet)) = requested.option(EdnsCode::Subnet) {
        let prefix = subnet.source_prefix();
        let scope = if reply.client_specific { prefix } else { 0 };
        let answered = ClientSubnet::new(subnet.addr(), prefix, scope);
        edns.options_mut().insert(EdnsOption::Subnet(answered));
    }
    Some(edns)
}

#[cfg(test)]
mod tests;
