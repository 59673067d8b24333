//! Agents that obtain, store and renew their certificate.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use certs::{
    ca::Authority,
    error::CertError,
    identity::{Identity, IdentityDomains},
    store::{KeyStore, WallClock},
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};
use topology::NodeRole;

use super::nodes::{
    DAYS, ECHO, LinkNode, authority, bundle, bundle_at, identity, network, server, start,
};
use crate::{
    endpoint::path::PeerPath,
    enroll::{
        ChannelBinding, EnrolmentClaim, EnrolmentClient, EnrolmentConfig, EnrolmentDecision,
        EnrolmentPolicy, EnrolmentServer, EnrolmentSource, IssuerConfig,
    },
    sockets::{KernelSockets, SocketFactory},
};

const HOUR: Duration = Duration::from_secs(3600);

/// Accepts agents that know the secret, except for those named `denied`.
struct SecretPolicy;

impl EnrolmentPolicy for SecretPolicy {
    fn authorize(&self, claim: EnrolmentClaim) -> EnrolmentDecision {
        let is_allowed =
            claim.binding.verify(b"secret", &claim.credentials) && claim.node.as_str() != "denied";
        Box::pin(async move {
            if is_allowed {
                Ok(Bytes::from_static(b"settings"))
            } else {
                Err(format!("permission denied for {}", claim.node))
            }
        })
    }
}

pub(super) struct KnownServers {
    pub(super) addrs: Vec<SocketAddr>,
    pub(super) secret: &'static str,
}

impl EnrolmentSource for KnownServers {
    async fn servers(&self) -> Vec<SocketAddr> {
        self.addrs.clone()
    }

    fn credentials(&self, binding: &ChannelBinding) -> Result<Bytes, String> {
        Ok(binding.prove(self.secret.as_bytes()).into())
    }
}

/// An authority whose files are in a temporary directory, and the time since its creation.
pub(super) struct Issuer {
    pub(super) home: TempDir,
    pub(super) ca: Authority,
    pub(super) sockets: Arc<dyn SocketFactory>,
    pub(super) age: Duration,
}

impl Issuer {
    pub(super) fn new(sockets: Arc<dyn SocketFactory>) -> Self {
        let home = tempfile::tempdir().unwrap();
        let ca = authority();
        ca.write(&home.path().join("ca.pem"), &home.path().join("ca-key.pem")).unwrap();
        Self { home, ca, sockets, age: HOUR }
    }

    fn clock(&self) -> WallClock {
        WallClock::Simulated { start: start() + self.age, at: Instant::now() }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn enrolment_server(&self) -> Result<EnrolmentServer, CertError> {
        let config = IssuerConfig {
            dc: server("dc1", "a").dc,
            domain: "consul".to_owned(),
            authorities: vec![self.path("ca.pem")],
            authority_key: self.path("ca-key.pem"),
            clock: self.clock(),
        };
        EnrolmentServer::new(config, Arc::new(SecretPolicy))
    }

    pub(super) fn start_server(&self, addr: &str) -> LinkNode {
        let me = server("dc1", "a");
        let keys = bundle(&self.ca, &me, &[&self.ca]);
        let keys = KeyStore::from_memory(keys, IdentityDomains::default(), self.clock()).unwrap();
        let enrolment = self.enrolment_server().unwrap();
        LinkNode::issuing(&*self.sockets, addr, &me, keys, enrolment)
    }

    fn config(&self, me: Identity) -> EnrolmentConfig {
        EnrolmentConfig {
            me,
            authorities: vec![self.path("ca.pem")],
            file: self.path("agent.pem"),
            domains: IdentityDomains::default(),
            clock: self.clock(),
            sockets: Arc::clone(&self.sockets),
            bind: IpAddr::from([127, 0, 0, 1]),
        }
    }

    fn agent(&self) -> EnrolmentClient {
        EnrolmentClient::new(self.config(web()))
    }

    pub(super) fn agent_at(&self, bind: &str) -> EnrolmentClient {
        let bind = bind.parse().unwrap();
        EnrolmentClient::new(EnrolmentConfig { bind, ..self.config(web()) })
    }
}

fn web() -> Identity {
    identity("dc1", NodeRole::Client, "Web-1")
}

pub(super) fn known(server: &LinkNode) -> KnownServers {
    KnownServers { addrs: vec![server.endpoint.local_addr()], secret: "secret" }
}

#[tokio::test]
async fn an_agent_obtains_a_certificate_and_uses_it() {
    let issuer = Issuer::new(Arc::new(KernelSockets));
    let server = issuer.start_server("127.0.0.1:0");
    assert!(issuer.agent().stored().is_none());
    let enrolled = issuer.agent().enroll(&known(&server)).await;
    assert_eq!((enrolled.keys.identity(), &enrolled.settings[..]), (web(), &b"settings"[..]));
    let left = enrolled.keys.validity().not_after - issuer.clock().now();
    assert_eq!(left.whole_hours(), 30 * 24 - 1);
    let mode = fs::metadata(issuer.path("agent.pem")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    let agent = LinkNode::over(&KernelSockets, "127.0.0.1:0", &web(), enrolled.keys, 2);
    assert_eq!(agent.call(&server, ECHO, b"hello").await.unwrap(), "hello");
    drop(server);
    assert_eq!(issuer.agent().stored().unwrap().identity(), web());
}

#[tokio::test]
async fn rejections_name_the_reason() {
    let issuer = Issuer::new(Arc::new(KernelSockets));
    let server = issuer.start_server("127.0.0.1:0");
    let me = super::nodes::server("dc1", "b");
    let keys = super::nodes::keys(bundle(&issuer.ca, &me, &[&issuer.ca]));
    let other_server = LinkNode::over(&KernelSockets, "127.0.0.1:0", &me, keys, 3);
    fs::write(issuer.path("other-ca.pem"), authority().certificate_pem()).unwrap();
    let client = |dc, name| identity(dc, NodeRole::Client, name);
    let config = |me| issuer.config(me);
    let untrusting =
        EnrolmentConfig { authorities: vec![issuer.path("other-ca.pem")], ..issuer.config(web()) };
    let good = known(&server);
    let wrong_secret = KnownServers { secret: "x", ..known(&server) };
    let cases = [
        (untrusting, &good, "issued by an unknown authority"),
        (config(client("dc2", "web")), &good, "for server a of dc1, expected a server of dc2"),
        (config(client("dc1", "denied")), &good, "permission denied for denied"),
        (config(web()), &wrong_secret, "permission denied for Web-1"),
        (config(me), &good, "only issues certificates for clients of dc1"),
        (config(web()), &known(&other_server), "set auto_encrypt.allow_tls on it"),
        (
            config(web()),
            &KnownServers { addrs: Vec::new(), ..good },
            "no server of this datacenter",
        ),
    ];
    for (config, source, expected) in cases {
        let error =
            EnrolmentClient::new(config).attempt(source, None).await.err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert!(!issuer.path("agent.pem").exists());
}

#[tokio::test]
async fn a_server_that_lost_the_key_is_skipped() {
    let [lost, working] = [(); 2].map(|()| Issuer::new(Arc::new(KernelSockets)));
    for file in ["ca.pem", "ca-key.pem"] {
        fs::copy(working.path(file), lost.path(file)).unwrap();
    }
    let lost = Issuer {
        ca: Authority::read(&lost.path("ca.pem"), &lost.path("ca-key.pem")).unwrap(),
        ..lost
    };
    let first = lost.start_server("127.0.0.1:0");
    let second = working.start_server("127.0.0.1:0");
    fs::remove_file(lost.path("ca-key.pem")).unwrap();
    assert!(matches!(lost.enrolment_server(), Err(CertError::File { .. })));
    let error = working.agent().attempt(&known(&first), None).await.err().unwrap().to_string();
    assert!(error.contains("this server can't issue certificates"), "{error}");
    let mut servers = known(&first);
    servers.addrs.extend(known(&second).addrs);
    assert_eq!(working.agent().attempt(&servers, None).await.unwrap().keys.identity(), web());
}

#[test]
fn the_key_of_the_authority_must_be_private_and_match() {
    let issuer = Issuer::new(Arc::new(KernelSockets));
    let key = issuer.path("ca-key.pem");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(matches!(issuer.enrolment_server(), Err(CertError::InsecurePermissions { .. })));
    fs::write(&key, authority().key_pem()).unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    assert!(matches!(issuer.enrolment_server(), Err(CertError::UnknownAuthorityKey { .. })));
    // The authority can be one of several in a file.
    let all = format!("{}{}", authority().certificate_pem(), issuer.ca.certificate_pem());
    fs::write(issuer.path("ca.pem"), all).unwrap();
    fs::write(&key, issuer.ca.key_pem()).unwrap();
    issuer.enrolment_server().unwrap();
}

#[tokio::test]
async fn unusable_stored_certificates_are_replaced() {
    let mut issuer = Issuer::new(Arc::new(KernelSockets));
    let server = issuer.start_server("127.0.0.1:0");
    issuer.agent().attempt(&known(&server), None).await.unwrap();
    assert!(issuer.agent().stored().is_some());
    let renamed = identity("dc1", NodeRole::Client, "other");
    assert!(EnrolmentClient::new(issuer.config(renamed)).stored().is_none());
    let ca = fs::read(issuer.path("ca.pem")).unwrap();
    fs::write(issuer.path("ca.pem"), authority().certificate_pem()).unwrap();
    assert!(issuer.agent().stored().is_none(), "the authority is no longer trusted");
    fs::write(issuer.path("ca.pem"), ca).unwrap();
    issuer.age += 31 * 24 * HOUR;
    let expired = issuer.agent().stored().expect("an agent starts with an expired certificate");
    assert!(!issuer.agent().is_valid(&expired));
    let server = issuer.start_server("127.0.0.1:0");
    issuer.agent().attempt(&known(&server), None).await.unwrap();
    assert!(issuer.agent().is_valid(&issuer.agent().stored().unwrap()));
    fs::write(issuer.path("agent.pem"), "garbage").unwrap();
    assert!(issuer.agent().stored().is_none());
}

#[tokio::test(start_paused = true)]
async fn renewals_lose_no_requests() {
    let mut issuer = Issuer::new(Arc::new(network()));
    let server = issuer.start_server("10.0.0.1:8300");
    let first = issuer.agent().enroll(&known(&server)).await.keys.validity();
    drop(server);
    issuer.age += 49 * HOUR;
    let server = issuer.start_server("10.0.0.2:8300");
    let keys = issuer.agent().stored().unwrap();
    let agent = LinkNode::over(&*issuer.sockets, "10.0.0.3:0", &web(), keys.clone(), 2);
    let client = issuer.agent();
    let source = known(&server);
    let renewal = {
        let keys = keys.clone();
        tokio::spawn(async move { client.renew(keys, &source).await })
    };
    agent.endpoint.connect(&server.target());
    agent.path_when(server.endpoint.local_addr(), PeerPath::is_up).await;
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(150) {
        assert_eq!(agent.call(&server, ECHO, b"x").await.unwrap(), "x");
        sleep(Duration::from_millis(100)).await;
    }
    let renewed = keys.validity();
    assert_ne!(renewed.serial, first.serial);
    assert!(renewed.not_after - first.not_after > 48 * HOUR);
    assert_eq!(agent.endpoint.open_connections(), 1, "the old connection is still open");
    assert_eq!(server.endpoint.open_connections(), 1);
    renewal.abort();
}

#[tokio::test(start_paused = true)]
async fn agents_wait_for_a_server() {
    let issuer = Issuer::new(Arc::new(network()));
    let addr: SocketAddr = "10.0.0.1:8300".parse().unwrap();
    let source = KnownServers { addrs: vec![addr], secret: "secret" };
    let agent = issuer.agent();
    let waiting = tokio::spawn(async move { agent.enroll(&source).await.keys });
    sleep(HOUR).await;
    assert!(!waiting.is_finished());
    let _server = issuer.start_server("10.0.0.1:8300");
    assert_eq!(waiting.await.unwrap().identity(), web());
}

/// The authority of the tests is valid for a year from the start.
#[tokio::test]
async fn an_expired_authority_issues_nothing() {
    let mut issuer = Issuer::new(Arc::new(KernelSockets));
    let me = server("dc1", "a");
    issuer.age = HOUR * 24 * (DAYS + 1);
    let enrolment = issuer.enrolment_server().unwrap();
    // The clock of the agent is wrong, so that it accepts the server.
    let keys = bundle_at(&issuer.ca, &me, &[&issuer.ca], start());
    let keys = super::nodes::keys(keys);
    let server = LinkNode::issuing(&KernelSockets, "127.0.0.1:0", &me, keys, enrolment);
    issuer.age = HOUR;
    let error = issuer.agent().attempt(&known(&server), None).await.err().unwrap().to_string();
    assert!(error.contains("this server can't issue certificates"), "{error}");
}
