//! Handshakes between an acceptor and a connector over in-memory streams.

use std::{net::Ipv4Addr, path::PathBuf};

use time::{Duration as Days, OffsetDateTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use topology::{Datacenter, NodeRole};

use super::*;
use crate::{
    ca::{Authority, CertificateSubject, IssuedCertificate, KeyAlgorithm, San},
    identity::Identity,
    store::ReloadOutcome,
};

/// Buffer size of a stream.
const STREAM_LEN: usize = 64 * 1024;

fn now() -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp(1_800_000_000).unwrap()
}

fn clock() -> WallClock {
    let start = now() + std::time::Duration::from_secs(3600);
    WallClock::Simulated { start, at: tokio::time::Instant::now() }
}

/// An authority and a directory with its files.
struct HttpsTestSetup {
    home: tempfile::TempDir,
    authority: Authority,
}

impl HttpsTestSetup {
    fn new() -> Self {
        let authority = Authority::create("test", KeyAlgorithm::EcdsaP256, now(), 100).unwrap();
        let setup = Self { home: tempfile::tempdir().unwrap(), authority };
        setup.write("ca.pem", setup.authority.certificate_pem());
        let issued = setup.issue(30);
        setup.write("cert.pem", &issued.certificate_pem);
        setup.write("key.pem", &issued.key_pem);
        setup
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
    }

    /// Issues the same certificate as `tls cert create -server`.
    fn issue(&self, days: u32) -> IssuedCertificate {
        let identity = Identity::new(Datacenter::new("dc1").unwrap(), NodeRole::Server, None);
        let sans = vec![San::Dns("localhost".to_owned()), San::Ip(Ipv4Addr::LOCALHOST.into())];
        let subject = CertificateSubject { identity, domain: "consul".to_owned(), sans };
        self.authority.issue(&subject, now(), days).unwrap()
    }

    fn acceptor(&self, client_auth: ClientAuthMode) -> HttpsAcceptor {
        let files = KeyFiles {
            certificate: self.path("cert.pem"),
            key: self.path("key.pem"),
            authorities: vec![self.path("ca.pem")],
        };
        let config = AcceptorConfig { client_auth, clock: clock(), ..AcceptorConfig::default() };
        HttpsAcceptor::from_files(files, config).unwrap()
    }

    fn trust(&self) -> ConnectorConfig {
        ConnectorConfig {
            verification: ServerVerification::Authorities(vec![self.path("ca.pem")]),
            client_certificate: None,
            server_name: None,
        }
    }

    /// Issues the same certificate as `tls cert create -cli`. Returns its files.
    fn issue_for_tool(&self, name: &str) -> (PathBuf, PathBuf) {
        let issued = self.authority.issue_for_tool("cli.dc1.consul", &[], now(), 30).unwrap();
        let cert = format!("{name}.pem");
        let key = format!("{name}-key.pem");
        self.write(&cert, &issued.certificate_pem);
        self.write(&key, &issued.key_pem);
        (self.path(&cert), self.path(&key))
    }
}

/// Exchanges a message. Returns the results of server and client.
async fn exchange(
    acceptor: &HttpsAcceptor,
    trust: &ConnectorConfig,
    host: &str,
) -> (Result<(), String>, Result<(), String>) {
    let connector = HttpsConnector::new(trust, clock(), &[]).unwrap();
    let (client_stream, server_stream) = duplex(STREAM_LEN);
    let serving = async {
        let mut stream = acceptor.accept(server_stream).await.map_err(|error| error.to_string())?;
        let mut message = [0; 4];
        stream.read_exact(&mut message).await.map_err(|error| error.to_string())?;
        stream.write_all(&message).await.map_err(|error| error.to_string())?;
        stream.flush().await.map_err(|error| error.to_string())
    };
    let calling = async {
        let mut stream =
            connector.connect(host, client_stream).await.map_err(|error| error.to_string())?;
        let exchanged = async {
            stream.write_all(b"ping").await?;
            stream.flush().await?;
            stream.read_exact(&mut [0; 4]).await
        };
        exchanged.await.map(drop).map_err(|error| tls_failure(&error).unwrap_or_default())
    };
    tokio::join!(serving, calling)
}

#[tokio::test]
async fn only_names_in_the_certificate_are_accepted() {
    let setup = HttpsTestSetup::new();
    let acceptor = setup.acceptor(ClientAuthMode::Disabled);
    for host in ["localhost", "127.0.0.1", "server.dc1.consul"] {
        assert_eq!(exchange(&acceptor, &setup.trust(), host).await, (Ok(()), Ok(())), "{host}");
    }
    let (_, rejected) = exchange(&acceptor, &setup.trust(), "127.0.0.2").await;
    assert_eq!(
        rejected.unwrap_err(),
        "the server's certificate is for another name: it is valid for server.dc1.consul, \
         localhost, 127.0.0.1"
    );
    let named =
        ConnectorConfig { server_name: Some("server.dc1.consul".to_owned()), ..setup.trust() };
    assert_eq!(exchange(&acceptor, &named, "127.0.0.2").await, (Ok(()), Ok(())));
}

#[tokio::test]
async fn a_server_of_another_authority_is_rejected_unless_verification_is_off() {
    let setup = HttpsTestSetup::new();
    let other = HttpsTestSetup::new();
    let acceptor = setup.acceptor(ClientAuthMode::Disabled);
    let (served, rejected) = exchange(&acceptor, &other.trust(), "localhost").await;
    assert!(rejected.unwrap_err().contains("issued by an unknown authority"));
    assert!(served.is_err());
    let any = ConnectorConfig { verification: ServerVerification::Disabled, ..other.trust() };
    assert_eq!(exchange(&acceptor, &any, "127.0.0.2").await, (Ok(()), Ok(())));
}

/// Creates a self-signed certificate for `localhost`, which is an authority as well, as with
/// `openssl req -x509`.
fn self_signed(not_after: OffsetDateTime) -> PemBundle {
    let mut params = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    (params.not_before, params.not_after) = (now(), not_after);
    let key = rcgen::KeyPair::generate().unwrap();
    let certificates = params.self_signed(&key).unwrap().pem();
    PemBundle { certificates, key: key.serialize_pem(), authorities: Vec::new() }
}

#[tokio::test]
async fn exactly_the_configured_self_signed_certificate_is_trusted() {
    let config = AcceptorConfig { clock: clock(), ..AcceptorConfig::default() };
    let [server, other] = [0; 2].map(|_| self_signed(now() + Days::days(1)));
    let expired = self_signed(now() + Days::minutes(1));
    let trust = |bundle: &PemBundle| ConnectorConfig {
        verification: ServerVerification::AuthorityText(bundle.certificates.clone()),
        client_certificate: None,
        server_name: None,
    };
    for (served, trusted, host, rejection) in [
        (&server, &server, "localhost", None),
        (&server, &server, "127.0.0.1", Some("is for another name: it is valid for localhost")),
        (&server, &other, "localhost", Some("unknown authority")),
        (&expired, &expired, "localhost", Some("the certificate expired on")),
    ] {
        let acceptor = HttpsAcceptor::from_memory(served.clone(), config).unwrap();
        let (_, called) = exchange(&acceptor, &trust(trusted), host).await;
        match rejection {
            None => assert_eq!(called, Ok(())),
            Some(reason) => assert!(called.unwrap_err().contains(reason), "{reason}"),
        }
    }
}

#[tokio::test]
async fn tls_1_2_is_accepted_unless_the_minimum_is_higher() {
    let setup = HttpsTestSetup::new();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let roots = crate::store::root_store(&[setup.authority.certificate_pem().to_owned()]).unwrap();
    let client = rustls::ClientConfig::builder_with_details(provider, Arc::new(TlsClock(clock())))
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let client = tokio_rustls::TlsConnector::from(Arc::new(client));
    for (min_version, is_accepted) in [(TlsVersion::Tls12, true), (TlsVersion::Tls13, false)] {
        let config = AcceptorConfig { min_version, clock: clock(), ..AcceptorConfig::default() };
        let issued = setup.issue(30);
        let bundle = PemBundle {
            certificates: issued.certificate_pem,
            key: issued.key_pem,
            authorities: Vec::new(),
        };
        let acceptor = HttpsAcceptor::from_memory(bundle, config).unwrap();
        let (client_stream, server_stream) = duplex(STREAM_LEN);
        let (served, called) = tokio::join!(
            acceptor.accept(server_stream),
            client.connect("localhost".try_into().unwrap(), client_stream)
        );
        assert_eq!((served.is_ok(), called.is_ok()), (is_accepted, is_accepted), "{min_version:?}");
    }
}

#[tokio::test]
async fn servers_without_tls_1_3_can_be_called() {
    let setup = HttpsTestSetup::new();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let issued = setup.issue(30);
    let bundle = PemBundle {
        certificates: issued.certificate_pem,
        key: issued.key_pem,
        authorities: Vec::new(),
    };
    let key = rustls::sign::SingleCertAndKey::from(bundle.certified_key(&provider).unwrap());
    let server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(key));
    let connector = HttpsConnector::new(&setup.trust(), clock(), &[]).unwrap();
    let (client_stream, server_stream) = duplex(STREAM_LEN);
    let (served, called) = tokio::join!(
        TlsAcceptor::from(Arc::new(server)).accept(server_stream),
        connector.connect("localhost", client_stream)
    );
    assert!(served.is_ok() && called.is_ok());
}

#[tokio::test]
async fn the_best_common_protocol_is_negotiated() {
    let setup = HttpsTestSetup::new();
    let acceptor = setup.acceptor(ClientAuthMode::Disabled);
    for (offered, agreed) in [
        (&[HttpProtocol::Http2, HttpProtocol::Http1][..], Some(HttpProtocol::Http2)),
        (&[HttpProtocol::Http1], Some(HttpProtocol::Http1)),
        (&[], None),
    ] {
        let connector = HttpsConnector::new(&setup.trust(), clock(), offered).unwrap();
        let (client_stream, server_stream) = duplex(STREAM_LEN);
        let (served, called) = tokio::join!(
            acceptor.accept(server_stream),
            connector.connect("localhost", client_stream)
        );
        assert!(served.is_ok());
        assert_eq!(HttpProtocol::negotiated(&called.unwrap()), agreed, "{offered:?}");
    }
}

#[tokio::test]
async fn client_certificates_are_required_when_configured() {
    let setup = HttpsTestSetup::new();
    let other = HttpsTestSetup::new();
    let acceptor = setup.acceptor(ClientAuthMode::Required);
    let (rejected, called) = exchange(&acceptor, &setup.trust(), "localhost").await;
    assert!(
        rejected.unwrap_err().contains("sent no certificate"),
        "accepted without a certificate"
    );
    assert!(called.unwrap_err().contains("requires a client certificate"));
    let unknown =
        ConnectorConfig { client_certificate: Some(other.issue_for_tool("cli")), ..setup.trust() };
    let (rejected, called) = exchange(&acceptor, &unknown, "localhost").await;
    assert!(rejected.unwrap_err().contains("issued by an unknown authority"));
    assert!(called.unwrap_err().contains("rejected the client certificate"));
    let known =
        ConnectorConfig { client_certificate: Some(setup.issue_for_tool("cli")), ..setup.trust() };
    assert_eq!(exchange(&acceptor, &known, "localhost").await, (Ok(()), Ok(())));
}

#[tokio::test]
async fn a_replaced_certificate_is_used_by_the_next_handshake() {
    let setup = HttpsTestSetup::new();
    let acceptor = setup.acceptor(ClientAuthMode::Disabled);
    assert_eq!(acceptor.reload().unwrap(), ReloadOutcome::Unchanged);
    let new = setup.issue(60);
    setup.write("cert.pem", &new.certificate_pem);
    assert!(matches!(acceptor.reload(), Err(CertError::KeyMismatch)));
    assert_eq!(acceptor.validity().not_after, now() + Days::days(30));
    setup.write("key.pem", &new.key_pem);
    assert_eq!(acceptor.reload().unwrap(), ReloadOutcome::Changed);
    assert_eq!(acceptor.validity().not_after, now() + Days::days(60));
    assert_eq!(exchange(&acceptor, &setup.trust(), "localhost").await, (Ok(()), Ok(())));
}

#[tokio::test(start_paused = true)]
async fn a_stalled_handshake_times_out() {
    let setup = HttpsTestSetup::new();
    let acceptor = setup.acceptor(ClientAuthMode::Disabled);
    let (_silent, server_stream) = duplex(STREAM_LEN);
    let began = tokio::time::Instant::now();
    let error = acceptor.accept(server_stream).await.err().unwrap();
    assert!(matches!(error, HandshakeError::Timeout(_)), "{error}");
    assert_eq!(began.elapsed(), HANDSHAKE_TIMEOUT);
}

#[tokio::test]
async fn garbage_ends_the_handshake() {
    let setup = HttpsTestSetup::new();
    let acceptor = setup.acceptor(ClientAuthMode::Disabled);
    let (mut client_stream, server_stream) = duplex(STREAM_LEN);
    client_stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let error = acceptor.accept(server_stream).await.err().unwrap();
    assert!(matches!(error, HandshakeError::Failed(_)), "{error}");
}

#[test]
fn client_auth_needs_an_authority() {
    let setup = HttpsTestSetup::new();
    let issued = setup.issue(30);
    let bundle = PemBundle {
        certificates: issued.certificate_pem,
        key: issued.key_pem,
        authorities: Vec::new(),
    };
    let config =
        AcceptorConfig { client_auth: ClientAuthMode::Required, ..AcceptorConfig::default() };
    let error = HttpsAcceptor::from_memory(bundle.clone(), config).err().unwrap();
    assert!(matches!(error, CertError::NoAuthority), "{error}");
    HttpsAcceptor::from_memory(bundle, AcceptorConfig::default()).unwrap();
}

#[test]
fn the_system_ca_file_can_be_read() {
    let Some(file) = system_ca_file() else { return };
    let trust = ConnectorConfig {
        verification: ServerVerification::Authorities(vec![file]),
        client_certificate: None,
        server_name: None,
    };
    HttpsConnector::new(&trust, WallClock::System, &[]).unwrap();
}
