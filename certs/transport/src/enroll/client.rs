//! Client side: obtains a certificate, stores it and renews it.

use std::{
    convert::Infallible,
    future::Future,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use certs::{
    ca::{CertificateValidity, SigningRequest},
    enrolled::EnrolledCertificate,
    error::{CertError, EnrolmentError},
    identity::{Identity, IdentityDomains},
    store::{KeyStore, WallClock},
    verify::ENROLMENT_PROTOCOL,
};
use primitives::backoff::Backoff;
use quinn::{EndpointConfig, TokioRuntime};
use rand::{RngExt, rngs::SmallRng};
use time::OffsetDateTime;
use tracing::warn;

use super::{ChannelBinding, EnrolmentReply, EnrolmentRequest, decode, encode};
use crate::{endpoint::enrolment, sockets::SocketFactory};

/// Delay between attempts. It grows to a minute, because thousands of agents can wait for a server
/// at the same time.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Maximum number of servers that are asked in one attempt.
const SERVERS_MAX: usize = 16;

/// How often the agent checks whether a renewal is due. A single long timer would be wrong after
/// the machine was suspended or its clock was changed.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The age at which a long-lived certificate is renewed. The rest of its validity is for an outage of the servers.
const RENEWAL_AGE: time::Duration = time::Duration::hours(48);

/// Renewals are spread over this fraction of their age, because many agents can start together.
const RENEWAL_SPREAD: f64 = 0.15;

#[derive(Clone)]
pub struct EnrolmentConfig {
    /// Identity of the agent: a client with a name.
    pub me: Identity,
    /// Files or directories with the trusted authorities.
    pub authorities: Vec<PathBuf>,
    /// Where key and certificate are stored.
    pub file: PathBuf,
    pub domains: IdentityDomains,
    pub clock: WallClock,
    pub sockets: Arc<dyn SocketFactory>,
    /// Local address for connections to servers.
    pub bind: IpAddr,
}

/// Servers and credentials of an agent. Both can change, so they are requested for each attempt.
pub trait EnrolmentSource: Send + Sync {
    /// Returns the servers of the datacenter in the order in which they are asked.
    fn servers(&self) -> impl Future<Output = Vec<SocketAddr>> + Send;

    /// Returns the credentials for the server's [`super::EnrolmentPolicy`], or why there are none.
    /// The server has already proven its identity.
    fn credentials(&self, binding: &ChannelBinding) -> Result<Bytes, String>;
}

/// Obtains and renews the certificate of an agent.
pub struct EnrolmentClient {
    certificate: Arc<EnrolledCertificate>,
    sockets: Arc<dyn SocketFactory>,
    bind: IpAddr,
}

/// A new certificate.
pub struct EnrolledKeys {
    pub keys: KeyStore,
    /// Settings for the agent, as the server's [`super::EnrolmentPolicy`] has encoded them.
    pub settings: Bytes,
}

impl EnrolmentClient {
    pub fn new(config: EnrolmentConfig) -> Self {
        let EnrolmentConfig { me, authorities, file, domains, clock, sockets, bind } = config;
        let certificate = Arc::new(EnrolledCertificate { me, authorities, file, domains, clock });
        Self { certificate, sockets, bind }
    }

    /// Returns the stored certificate if it belongs to this node. It may have expired: the agent can still answer from its
    /// cache while [`Self::renew`] waits for a server.
    pub fn stored(&self) -> Option<KeyStore> {
        if !self.certificate.file.exists() {
            return None;
        }
        let opened = self.certificate.open().map_err(EnrolmentError::from).and_then(|keys| {
            let last_valid = self.certificate.clock.now().min(keys.validity().not_after);
            self.certificate.check(&keys.current(), last_valid)?;
            Ok(keys)
        });
        opened
            .inspect_err(|error| {
                let file = self.certificate.file.display();
                warn!(%file, %error, "requesting a new certificate instead of the stored one");
            })
            .ok()
    }

    /// Returns whether peers accept the certificate now.
    pub fn is_valid(&self, keys: &KeyStore) -> bool {
        self.certificate.check(&keys.current(), self.certificate.clock.now()).is_ok()
    }

    /// Obtains a certificate. Retries until a server issues one.
    pub async fn enroll(&self, source: &impl EnrolmentSource) -> EnrolledKeys {
        self.obtain(source, None).await
    }

    /// Renews the certificate whenever necessary. Links use the new one without interruption.
    pub async fn renew(&self, keys: KeyStore, source: &impl EnrolmentSource) -> Infallible {
        let mut random: SmallRng = rand::make_rng();
        let advance = random.random_range(0.0..RENEWAL_SPREAD);
        loop {
            let is_due = self.certificate.clock.now() >= renewal_time(&keys.validity(), advance);
            // A certificate is also useless if its authority is no longer trusted.
            if is_due || !self.is_valid(&keys) {
                self.obtain(source, Some(&keys)).await;
                let reloaded = keys.clone();
                // If this fails, `KeyStore::watch` logs the reason and tries again.
                let _ = blocking(move || reloaded.reload()).await;
            }
            tokio::time::sleep(RENEWAL_CHECK_INTERVAL).await;
        }
    }

    async fn obtain(
        &self,
        source: &impl EnrolmentSource,
        current: Option<&KeyStore>,
    ) -> EnrolledKeys {
        let mut random: SmallRng = rand::make_rng();
        let mut failures = 0;
        let mut last_reason = String::new();
        loop {
            // Servers reject a connection with an invalid certificate.
            let shown = current.filter(|keys| self.is_valid(keys));
            let error = match self.attempt(source, shown).await {
                Ok(enrolled) => return enrolled,
                Err(error) => error,
            };

            failures += 1;
            let reason = error.to_string();
            if reason != last_reason {
                let cause = std::error::Error::source(&error).map(ToString::to_string);
                warn!(reason, cause, "can't obtain a certificate, retrying");
                last_reason = reason;
            }

            tokio::time::sleep(RETRY.jittered_delay(failures, &mut random)).await;
        }
    }

    /// Asks each server once for a certificate, until one issues it, and stores it. `current` is the
    /// valid certificate to renew.
    pub async fn attempt(
        &self,
        source: &impl EnrolmentSource,
        current: Option<&KeyStore>,
    ) -> Result<EnrolledKeys, EnrolmentError> {
        let stored = Arc::clone(&self.certificate);
        let current = current.cloned();
        let tls = blocking(move || stored.tls(current)).await?;
        let unusable = |source| CertError::Unusable { what: "the authorities", source };
        let client = enrolment::client(tls, &[ENROLMENT_PROTOCOL]).map_err(unusable)?;
        let (signing_request, key) = SigningRequest::create(&self.certificate.me)?;
        let signing_request = Bytes::from(signing_request);

        let socket = self.sockets.udp(SocketAddr::new(self.bind, 0))?;
        let settings = EndpointConfig::default();
        let runtime = Arc::new(TokioRuntime);
        let endpoint = quinn::Endpoint::new_with_abstract_socket(settings, None, socket, runtime)?;
        let name = self.certificate.expected_server().server_name();

        let mut reasons = Vec::new();
        for addr in source.servers().await.into_iter().take(SERVERS_MAX) {
            let prepare = |binding: &ChannelBinding| {
                let credentials = source.credentials(binding)?;
                let signing_request = signing_request.clone();
                encode(&EnrolmentRequest { signing_request, credentials })
            };
            let answer =
                enrolment::request(&endpoint, client.clone(), (addr, &name), prepare).await;
            match answer.and_then(|reply| decode::<EnrolmentReply>(&reply)) {
                Ok(EnrolmentReply { certificate, settings }) => {
                    let stored = Arc::clone(&self.certificate);
                    let keys = blocking(move || stored.store(certificate, key)).await?;
                    return Ok(EnrolledKeys { keys, settings });
                }
                Err(reason) => reasons.push(format!("{addr}: {reason}")),
            }
        }

        if reasons.is_empty() {
            return Err(EnrolmentError::NoServer);
        }
        Err(EnrolmentError::Rejected { reasons: reasons.join("; ") })
    }
}

/// Returns when to renew a certificate: at [`RENEWAL_AGE`], or after two thirds of a shorter validity, and earlier by the
/// fraction `advance`. With an advance of 0.15, that is after 48 - 7.2 = 40.8 hours.
fn renewal_time(validity: &CertificateValidity, advance: f64) -> OffsetDateTime {
    let lifetime = validity.not_after - validity.not_before;
    validity.not_before + RENEWAL_AGE.min(lifetime * 2 / 3) * (1.0 - advance)
}

/// Runs a function that reads or writes files.
async fn blocking<T: Send + 'static, E: Into<EnrolmentError> + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, EnrolmentError> {
    tokio::task::spawn_blocking(work).await?.map_err(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_renewed_after_two_days_or_two_thirds_of_their_validity() {
        let not_before = OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap();
        let renewed_after_hours = |valid_hours, advance| {
            let validity = CertificateValidity {
                not_before,
                not_after: not_before + time::Duration::hours(valid_hours),
                serial: String::new(),
                common_name: String::new(),
            };
            (renewal_time(&validity, advance) - not_before).whole_hours()
        };
        assert_eq!(renewed_after_hours(30 * 24, 0.0), 48);
        assert_eq!(renewed_after_hours(30 * 24, 0.125), 42);
        assert_eq!(renewed_after_hours(30, 0.0), 20);
    }
}
