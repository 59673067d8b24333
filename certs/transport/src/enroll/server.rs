//! Server side: checks the credentials of an agent and issues its certificate.

use std::{future::Future, net::SocketAddr, path::PathBuf, pin::Pin, sync::Arc};

use bytes::Bytes;
use certs::{
    ca::{Authority, CertificateSubject, CertificateValidity, SigningRequest},
    error::CertError,
    identity::Identity,
    store::WallClock,
    warning_limiter::WarningLimiter,
};
use parking_lot::Mutex;
use tokio::time::Instant;
use topology::{Datacenter, NodeName, NodeRole};
use tracing::{error, info, warn};

use super::{ChannelBinding, EnrolmentReply, EnrolmentRequest, decode, encode};
use crate::{
    endpoint::enrolment::{EnrolmentPeer, EnrolmentService},
    service::{ReplyFuture, ServiceRejection},
};

/// Validity of the certificates. An agent that has lost its servers needs its certificate to follow failovers through other
/// datacenters, and cannot renew it in that time.
const CERTIFICATE_DAYS: u32 = 30;

/// Code of a rejection by the policy or because of the claimed identity.
const DENIED: u16 = ServiceRejection::SERVICE_MIN;

/// Code if this server can't issue certificates. Others may be able to.
const UNAVAILABLE: u16 = ServiceRejection::SERVICE_MIN + 1;

#[derive(Debug, Clone)]
pub struct IssuerConfig {
    /// Datacenter of the server and the agents.
    pub dc: Datacenter,
    /// Domain of the DNS names in the certificates.
    pub domain: String,
    /// Files or directories with the trusted authorities.
    pub authorities: Vec<PathBuf>,
    /// Key of one of the authorities. Both are read for each certificate, so they can be replaced at
    /// any time.
    pub authority_key: PathBuf,
    pub clock: WallClock,
}

/// What an agent claims and how it proves it.
pub struct EnrolmentClaim {
    pub node: NodeName,
    pub from: SocketAddr,
    /// Whether the agent has shown a valid certificate for the same name.
    pub is_renewal: bool,
    /// From [`super::EnrolmentSource::credentials`]. Not validated.
    pub credentials: Bytes,
    pub binding: ChannelBinding,
}

/// The settings for the agent, or the reason of the rejection.
pub type EnrolmentDecision = Pin<Box<dyn Future<Output = Result<Bytes, String>> + Send>>;

/// Decides which agents get a certificate.
pub trait EnrolmentPolicy: Send + Sync + 'static {
    /// Checks whether the sender may act as client agent with the claimed name. Returns settings
    /// that the agent gets with its certificate, at most some KiB.
    fn authorize(&self, claim: EnrolmentClaim) -> EnrolmentDecision;
}

/// Issues certificates to client agents. See [`crate::Listener::with_enrolment`].
pub struct EnrolmentServer {
    config: Arc<IssuerConfig>,
    policy: Arc<dyn EnrolmentPolicy>,
    warnings: Mutex<WarningLimiter>,
}

impl EnrolmentServer {
    /// Returns an error if the authority or its key can't be used.
    pub fn new(config: IssuerConfig, policy: Arc<dyn EnrolmentPolicy>) -> Result<Self, CertError> {
        Authority::find(&config.authorities, &config.authority_key)?;
        Ok(Self { config: Arc::new(config), policy, warnings: Mutex::default() })
    }

    async fn issue(
        &self,
        request: &[u8],
        EnrolmentPeer { from, holder, binding }: EnrolmentPeer,
    ) -> Result<Bytes, ServiceRejection> {
        let malformed = |reason| ServiceRejection::new(ServiceRejection::MALFORMED, reason);
        let EnrolmentRequest { signing_request, credentials } =
            decode(request).map_err(malformed)?;
        let request = SigningRequest::parse(&signing_request)
            .map_err(|error| malformed(error.to_string()))?;

        let node = self
            .claimed_node(request.identity())
            .map_err(|reason| ServiceRejection::new(DENIED, reason))?;
        let is_renewal = holder.as_ref() == Some(request.identity());
        let claim = EnrolmentClaim { node: node.clone(), from, is_renewal, credentials, binding };
        let settings = self.policy.authorize(claim).await;
        let settings = settings.map_err(|reason| ServiceRejection::new(DENIED, reason))?;

        let config = Arc::clone(&self.config);
        // Reads files.
        let signing = tokio::task::spawn_blocking(move || config.certify(&request, node));
        let unavailable = || {
            let reason = "this server can't issue certificates, its log contains the reason";
            ServiceRejection::new(UNAVAILABLE, reason)
        };
        let certificate = signing.await.map_err(|_| unavailable())?.map_err(|error| {
            let cause = std::error::Error::source(&error).map(ToString::to_string);
            error!(%error, cause, "can't issue certificates");
            unavailable()
        })?;

        encode(&EnrolmentReply { certificate, settings }).map_err(|_| unavailable())
    }

    /// Returns the name of the node, unless it claims another role or datacenter.
    fn claimed_node(&self, claimed: &Identity) -> Result<NodeName, String> {
        let dc = &self.config.dc;
        match &claimed.node {
            Some(node) if claimed.role == NodeRole::Client && claimed.dc == *dc => Ok(node.clone()),
            _ => Err(format!(
                "the request is for {claimed}, but this server only issues certificates for clients of {dc}"
            )),
        }
    }
}

impl EnrolmentService for EnrolmentServer {
    /// Logs why no certificate was issued.
    fn answer(self: Arc<Self>, request: Bytes, peer: EnrolmentPeer) -> ReplyFuture {
        Box::pin(async move {
            let from = peer.from;
            let answer = self.issue(&request, peer).await;
            if let Err(ServiceRejection { message, .. }) = &answer
                && self.warnings.lock().should_log(Instant::now(), from.ip(), message)
            {
                warn!(%from, reason = message, "no certificate issued");
            }
            answer
        })
    }
}

impl IssuerConfig {
    fn certify(&self, request: &SigningRequest, node: NodeName) -> Result<String, CertError> {
        let authority = Authority::find(&self.authorities, &self.authority_key)?;
        let identity = Identity::new(self.dc.clone(), NodeRole::Client, Some(node));
        let subject =
            CertificateSubject { identity, domain: self.domain.clone(), sans: Vec::new() }
                .with_local_names();
        let certificate =
            authority.certify(request, &subject, self.clock.now(), CERTIFICATE_DAYS)?;
        let CertificateValidity { serial, not_after, .. } =
            CertificateValidity::from_pem(&certificate)?;
        info!(identity = %subject.identity, serial, expires = %not_after, "issued a certificate");
        Ok(certificate)
    }
}
