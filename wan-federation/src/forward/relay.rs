//! Relays requests between two other datacenters that have no path to each other, once per request.
//!
//! ```text
//!   dc1                     dc3 (this one)                    dc2
//!    |--- RELAY (envelope) --->|--- ENVELOPE ------------------>|
//!    |<-- response, or "lost" -|<-------------- response -------|
//! ```
//!
//! A request is only relayed if a server of the target datacenter responds right now or can be
//! dialled; otherwise it is rejected immediately. The relay gives up on a server that misses a
//! heartbeat, because the sender has other routes; this does not apply to blocking queries. A
//! relayed request is not relayed again. The first byte of a reply tells a response from the
//! statement that the request may have been executed; a refusal always means that it was not.

use std::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};
use certs::identity::Identity;
use transport::{ServiceRejection, error::CallEffect};

use super::{
    attempt::{EnvelopeSendError, SHORT_CONNECT_TIMEOUT},
    request::{ForwardAttempt, ServerSelection},
};
use crate::{
    error::ForwardError,
    forward::{Forwarder, find_remote},
    protocol::{REFUSED_RELAY, REFUSED_RELAY_DATACENTER, REFUSED_UNAVAILABLE, envelope::Envelope},
    routing::{detour::Detours, ranking::ServerRequirement},
};

/// First byte of a reply whose rest is the response of the target datacenter.
const ANSWER: u8 = 0;

/// First byte of a reply that says that the request was sent but got no response. The rest is the
/// reason.
const LOST: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RelayReply {
    Answer(Bytes),
    /// The request was sent, but there is no response for this reason.
    Lost(String),
}

impl RelayReply {
    pub(crate) fn encode(&self) -> Bytes {
        let (tag, rest) = match self {
            RelayReply::Answer(answer) => (ANSWER, &answer[..]),
            RelayReply::Lost(why) => (LOST, why.as_bytes()),
        };
        let mut bytes = BytesMut::with_capacity(1 + rest.len());
        bytes.put_u8(tag);
        bytes.put_slice(rest);
        bytes.freeze()
    }

    /// Returns the response in a reply. An invalid reply counts as a lost response, because the
    /// request may have been executed.
    pub(crate) fn decode(mut bytes: Bytes) -> Result<Bytes, EnvelopeSendError> {
        match bytes.first() {
            Some(&ANSWER) => Ok(bytes.split_off(1)),
            Some(&LOST) => {
                Err(EnvelopeSendError::Lost(String::from_utf8_lossy(&bytes[1..]).into_owned()))
            }
            _ => Err(EnvelopeSendError::Lost("invalid reply".to_owned())),
        }
    }
}

impl Forwarder {
    /// Relays an envelope of `sender` to its datacenter, by its deadline.
    pub(crate) async fn relay(
        &self,
        sender: &Identity,
        envelope: Envelope,
    ) -> Result<RelayReply, ServiceRejection> {
        if self.detours == Detours::Off {
            return Err(cannot_relay(format_args!("{} does not relay requests", self.dc)));
        }

        let table = self.table.load_full();
        let remote = find_remote(&table, &envelope.dc).map_err(cannot_relay)?;
        let verdict = &remote.verdict;
        if !verdict.health.accepts_requests() {
            let health = verdict.health;
            let evidence = &verdict.evidence;
            // A server without contact to its peers does not answer for the whole datacenter.
            let code =
                if table.is_only_observer { REFUSED_RELAY } else { REFUSED_RELAY_DATACENTER };
            return Err(ServiceRejection::new(
                code,
                format_args!("{health} from here as well: {evidence}"),
            ));
        }

        let requirement = if envelope.returns_to_origin() {
            ServerRequirement::Leader
        } else {
            remote.requirement(envelope.consistency)
        };
        let envelope = envelope.with_hop(&self.dc).map_err(cannot_relay)?;
        let attempt =
            ForwardAttempt::new(&*self.transport, &envelope, Some(remote), SHORT_CONNECT_TIMEOUT);
        let mut attempt = attempt.map_err(cannot_relay)?.give_up_early();
        // A request that returns to its own datacenter must not go to the server that sent it.
        attempt
            .remaining
            .retain(|server| server.dc != sender.dc || Some(&server.name) != sender.node.as_ref());

        let step = attempt
            .ask_datacenter(&remote.limiters.relays, None, ServerSelection::Responsive(requirement))
            .await;
        match step {
            ControlFlow::Break(Ok(answer)) => Ok(RelayReply::Answer(answer)),
            ControlFlow::Break(Err(error)) => reply_to_error(error),
            ControlFlow::Continue(()) if attempt.attempts == 0 => {
                let what = match requirement {
                    ServerRequirement::Path => "",
                    ServerRequirement::Leader => " that knows a leader",
                };
                Err(cannot_relay(format_args!("no reachable server of {}{what}", envelope.dc)))
            }
            ControlFlow::Continue(()) => reply_to_error(attempt.into_error()),
        }
    }
}

/// Converts an error into a reply. A refusal is only used if the request was not executed.
fn reply_to_error(error: ForwardError) -> Result<RelayReply, ServiceRejection> {
    match (error.effect(), error) {
        (CallEffect::Unknown, error) => Ok(RelayReply::Lost(error.to_string())),
        (CallEffect::None, ForwardError::Refused { server, code, message })
            if code != REFUSED_UNAVAILABLE =>
        {
            Err(ServiceRejection::new(code, format_args!("{server}: {message}")))
        }
        (CallEffect::None, error) => Err(cannot_relay(error)),
    }
}

fn cannot_relay(why: impl std::fmt::Display) -> ServiceRejection {
    ServiceRejection::new(REFUSED_RELAY, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wire_format_is_unchanged() {
        assert_eq!(RelayReply::Answer(Bytes::from_static(b"yes")).encode(), b"\0yes"[..]);
        assert_eq!(
            RelayReply::Lost("stopped responding".to_owned()).encode(),
            b"\x01stopped responding"[..]
        );
    }

    #[test]
    fn invalid_reply_counts_as_lost() {
        let answer = RelayReply::Answer(Bytes::from_static(b"yes")).encode();
        assert_eq!(RelayReply::decode(answer), Ok(Bytes::from_static(b"yes")));
        let lost = RelayReply::Lost("stopped responding".to_owned()).encode();
        assert_eq!(
            RelayReply::decode(lost),
            Err(EnvelopeSendError::Lost("stopped responding".to_owned()))
        );
        for garbage in [&b""[..], b"\x07what", b"\x01\xff"] {
            let read = RelayReply::decode(Bytes::copy_from_slice(garbage));
            assert!(matches!(read, Err(EnvelopeSendError::Lost(_))), "{garbage:?}");
        }
    }

    #[test]
    fn refusal_is_only_used_if_request_had_no_effect() {
        let dc = || "dc2".parse().unwrap();
        let lost = ForwardError::Unreachable {
            dc: dc(),
            evidence: "b1: stopped responding".to_owned(),
            effect: CallEffect::Unknown,
        };
        assert!(matches!(reply_to_error(lost), Ok(RelayReply::Lost(_))));
        let refused = |code| ForwardError::Refused {
            server: "b1.dc2".to_owned(),
            code,
            message: "no".to_owned(),
        };
        assert_eq!(reply_to_error(refused(99)), Err(ServiceRejection::new(99, "b1.dc2: no")));
        assert_eq!(reply_to_error(refused(REFUSED_UNAVAILABLE)).unwrap_err().code, REFUSED_RELAY);
        let unknown = ForwardError::UnknownDatacenter { dc: dc() };
        assert_eq!(reply_to_error(unknown).unwrap_err().code, REFUSED_RELAY);
    }
}
