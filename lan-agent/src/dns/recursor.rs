//! Forwards questions about names outside the zone to recursors, and caches their answers.
//!
//! ```text
//! cached ──▶ answer
//!   `──────▶ one recursor after the other ──UDP──▶ answer
//!                                           ├────▶ TC ──TCP──▶ answer, or the truncated one
//!                                           `────▶ EDNS not supported ──UDP──▶ answer
//! ```
//!
//! Recursors get the EDNS size and the DNSSEC flags of the client, so that clients can validate the
//! answers, and recursors without EDNS work as if the client had asked them itself.
//!
//! Every query is sent from its own port with a random ID. A response must come from the recursor
//! and have the same ID and question. If a recursor times out, is unreachable or returns an error,
//! the next one is tried. If all fail, the client gets SERVFAIL, whatever the errors were.
//!
//! A query keeps its socket until a recursor has answered. The number of sockets is limited:
//! further questions wait briefly for one and then fail. So unresponsive recursors do not use up
//! the file descriptors and memory that the agent needs for its own names and for Raft.

mod answer_cache;
mod unresponsive;

use std::{io, net::SocketAddr, time::Duration};

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use parking_lot::Mutex;
use rand::{RngExt, rngs::SmallRng, seq::SliceRandom};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};
use tracing::debug;

use self::{answer_cache::RecursorCache, unresponsive::UnresponsiveRecursors};
use super::{answer::DnsReply, message::Transport, request::DnsRequest, settings::Recursors};
use crate::sockets::connect_udp;

/// Most recursors that are tried for a question.
const ATTEMPTS_MAX: usize = 8;

/// Longest response over UDP, even if the client accepts a longer one.
const DATAGRAM_LEN_MAX: u16 = 4096;

/// How long to wait for the whole answer over TCP, which a firewall may block, before the client
/// gets the truncated one.
const TCP_TIMEOUT: Duration = Duration::from_millis(500);

/// Most simultaneous questions for recursors, including those that wait for a socket. Each takes a
/// few KiB.
const QUESTIONS_MAX: usize = 2048;

/// Longest wait for a socket. A responsive recursor frees one within milliseconds.
const SOCKET_WAIT_MAX: Duration = Duration::from_millis(500);

/// A question with the options of the client that its answer depends on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct RecursorQuestion {
    query: Query,
    edns: Option<RecursorEdns>,
    /// AD and CD: whether to report validation, and whether to skip it (RFC 6840).
    authentic_data: bool,
    checking_disabled: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct RecursorEdns {
    payload_max: u16,
    /// DO: whether to include signatures (RFC 3225).
    dnssec_ok: bool,
}

impl RecursorQuestion {
    /// Asks `query` on behalf of a client.
    pub(super) fn new(query: &Query, request: &DnsRequest) -> Self {
        let edns = request.edns.as_ref().map(|edns| RecursorEdns {
            payload_max: edns.max_payload().min(DATAGRAM_LEN_MAX),
            dnssec_ok: edns.flags().dnssec_ok,
        });
        Self {
            query: query.clone(),
            edns,
            authentic_data: request.metadata.authentic_data,
            checking_disabled: request.metadata.checking_disabled,
        }
    }

    fn message(&self, id: u16) -> Message {
        let mut message = Message::new(id, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.metadata.authentic_data = self.authentic_data;
        message.metadata.checking_disabled = self.checking_disabled;
        message.add_query(self.query.clone());
        if let Some(RecursorEdns { payload_max, dnssec_ok }) = self.edns {
            let mut edns = Edns::new();
            edns.set_max_payload(payload_max).set_dnssec_ok(dnssec_ok);
            message.set_edns(edns);
        }
        message
    }
}

pub(super) struct RecursorClient {
    cache: RecursorCache,
    unresponsive: Mutex<UnresponsiveRecursors>,
    questions: Semaphore,
    sockets: Semaphore,
}

impl RecursorClient {
    /// Limits the number of sockets.
    pub(super) fn new(sockets_max: usize) -> Self {
        Self {
            cache: RecursorCache::default(),
            unresponsive: Mutex::default(),
            questions: Semaphore::new(QUESTIONS_MAX),
            sockets: Semaphore::new(sockets_max),
        }
    }

    /// Returns a cached answer or that of a recursor; `None` if no recursor has one. Clients that ask
    /// over TCP do not get truncated answers.
    pub(super) async fn resolve(
        &self,
        question: &RecursorQuestion,
        transport: Transport,
        recursors: &Recursors,
        random: SmallRng,
    ) -> Option<DnsReply> {
        let usable = |reply: &DnsReply| !reply.truncated || transport == Transport::Udp;
        let cached = || self.cache.get(question, Instant::now()).filter(usable);
        if let Some(reply) = cached() {
            return Some(reply);
        }
        let Some(_permits) = self.permits().await else {
            api::limits::exceeded("dns_recursion");
            debug!(name = %question.query.name, "DNS question rejected: too many wait for recursors");
            return None;
        };
        // Another question for the same name may have been answered in the meantime.
        if let Some(reply) = cached() {
            return Some(reply);
        }
        self.query_recursors(question, recursors, random).await.filter(usable)
    }

    /// Waits for a socket; `None` if too many questions wait, or this one for too long.
    async fn permits(&self) -> Option<[SemaphorePermit<'_>; 2]> {
        let question = self.questions.try_acquire().ok()?;
        let socket = timeout(SOCKET_WAIT_MAX, self.sockets.acquire()).await.ok()?.ok()?;
        Some([question, socket])
    }

    /// Queries one recursor after the other.
    async fn query_recursors(
        &self,
        question: &RecursorQuestion,
        recursors: &Recursors,
        mut random: SmallRng,
    ) -> Option<DnsReply> {
        let mut servers = recursors.servers.clone();
        if recursors.at_random {
            servers.shuffle(&mut random);
        }
        self.unresponsive.lock().sort_last(&mut servers, Instant::now());

        for server in servers.into_iter().take(ATTEMPTS_MAX) {
            let message = question.message(random.random());
            let response = timeout(recursors.timeout, ask(server, &message)).await;
            self.unresponsive.lock().record(server, response.is_ok(), Instant::now());
            let answer = match response {
                Ok(Ok(answer)) if answer.truncation => complete(server, &message, answer).await,
                Ok(Ok(answer)) => answer,
                Ok(Err(error)) => {
                    debug!(%server, %error, "recursor failed");
                    continue;
                }
                Err(_) => {
                    debug!(%server, "recursor timed out");
                    continue;
                }
            };

            let reply = DnsReply::from_recursor(answer);
            if matches!(reply.code, ResponseCode::NoError | ResponseCode::NXDomain) {
                self.cache.put(question, &reply, Instant::now());
                return Some(reply);
            }
            debug!(%server, code = %reply.code, "recursor returned an error");
        }
        None
    }
}

/// Queries a recursor over UDP, without EDNS if it does not support that (RFC 6891, section 6.2.2).
async fn ask(server: SocketAddr, question: &Message) -> io::Result<Message> {
    let answer = exchange_udp(server, question).await?;
    let refuses_edns = matches!(answer.response_code, ResponseCode::FormErr | ResponseCode::NotImp);
    if question.edns.is_none() || !refuses_edns {
        return Ok(answer);
    }
    let mut plain = question.clone();
    plain.edns = None;
    exchange_udp(server, &plain).await
}

/// Replaces a truncated answer by the whole one if the recursor accepts TCP.
async fn complete(server: SocketAddr, question: &Message, truncated: Message) -> Message {
    match timeout(TCP_TIMEOUT, exchange_tcp(server, question)).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) => {
            debug!(%server, %error, "recursor failed over TCP");
            truncated
        }
        Err(_) => {
            debug!(%server, "recursor timed out over TCP");
            truncated
        }
    }
}

async fn exchange_udp(server: SocketAddr, question: &Message) -> io::Result<Message> {
    let socket = connect_udp(server).await?;
    socket.send(&question.to_vec().map_err(io::Error::other)?).await?;
    let mut buffer = vec![0; DATAGRAM_LEN_MAX.into()];
    loop {
        let len = socket.recv(&mut buffer).await?;
        // Other datagrams may be attempts to spoof the answer: ignore them.
        if let Some(answer) = parse_answer(&buffer[..len], question) {
            return Ok(answer);
        }
    }
}

async fn exchange_tcp(server: SocketAddr, question: &Message) -> io::Result<Message> {
    let bytes = question.to_vec().map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    let len = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    stream.write_all(&[&len.to_be_bytes(), &*bytes].concat()).await?;
    let len = stream.read_u16().await?;
    let mut buffer = vec![0; len.into()];
    stream.read_exact(&mut buffer).await?;
    parse_answer(&buffer, question)
        .ok_or_else(|| io::Error::other("the response does not match the query"))
}

fn parse_answer(bytes: &[u8], question: &Message) -> Option<Message> {
    let answer = parse_with_empty_records(bytes)?;
    // An error may come without the question.
    let is_error = answer.queries.is_empty() && answer.response_code != ResponseCode::NoError;
    let matches = answer.id == question.id
        && answer.message_type == MessageType::Response
        && (is_error || answer.queries == question.queries);
    matches.then_some(answer)
}

/// Records of some types, such as NULL and APL, may have no data. hickory only accepts that in updates, so the
/// message is parsed as one. Nothing else depends on its opcode.
fn parse_with_empty_records(bytes: &[u8]) -> Option<Message> {
    const OPCODE_MASK: u8 = 0b0111_1000;
    let mut bytes = bytes.to_vec();
    let flags = bytes.get_mut(2)?;
    *flags = (*flags & !OPCODE_MASK) | (u8::from(OpCode::Update) << OPCODE_MASK.trailing_zeros());
    Message::from_vec(&bytes).ok()
}

#[cfg(test)]
mod tests;
