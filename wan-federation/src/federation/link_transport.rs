//! Sends envelopes to servers of other datacenters over the link.

use bytes::Bytes;
use tokio::time::Instant;
use transport::{LinkEndpoint, LinkRequest, LinkTarget, ServiceRejection, error::CallError};

use crate::{
    BoxedFuture,
    forward::{
        attempt::{EnvelopeSendError, EnvelopeTransport, ForwardAction, RetryTarget},
        relay::RelayReply,
    },
    protocol::{ENVELOPE, REFUSED_OUTCOME_UNKNOWN, RELAY},
    routing::table::RemoteServer,
};

pub(super) struct LinkEnvelopeTransport(pub(super) LinkEndpoint);

impl EnvelopeTransport for LinkEnvelopeTransport {
    fn send(
        &self,
        to: &RemoteServer,
        action: ForwardAction,
        body: Bytes,
        deadline: Instant,
    ) -> BoxedFuture<Result<Bytes, EnvelopeSendError>> {
        let endpoint = self.0.clone();
        let target = LinkTarget::server(&to.dc, &to.name, to.addr);
        Box::pin(async move {
            let kind = match action {
                ForwardAction::Answer => ENVELOPE,
                ForwardAction::Relay => RELAY,
            };
            let called = endpoint.call(&target, LinkRequest { kind, deadline, body }).await;
            let reply =
                called.map(|reply| reply.body).map_err(|error| send_error(action, error))?;
            match action {
                ForwardAction::Answer => Ok(reply),
                ForwardAction::Relay => RelayReply::decode(reply),
            }
        })
    }
}

fn send_error(action: ForwardAction, error: CallError) -> EnvelopeSendError {
    let no_effect = error.is_safe_to_retry();
    match error {
        CallError::Rejected { code: REFUSED_OUTCOME_UNKNOWN, message, .. } => {
            EnvelopeSendError::Lost(message)
        }
        CallError::Rejected { code, message, .. } => EnvelopeSendError::Refused {
            code,
            message,
            retry_on: RetryTarget::from_refusal(action, code),
        },
        CallError::TooLarge { .. } => EnvelopeSendError::Refused {
            code: ServiceRejection::TOO_LARGE,
            message: error.to_string(),
            retry_on: RetryTarget::None,
        },
        CallError::Deadline { .. } => EnvelopeSendError::Deadline,
        error if no_effect => EnvelopeSendError::NotSent(error.to_string()),
        error => EnvelopeSendError::Lost(error.to_string()),
    }
}
