//! Enrolments over sockets of this machine, with the credentials of real agents.

use std::{fs, sync::Arc};

use api::{
    acl::{Authorizer, DefaultPolicy, Resource, Rule, RuleName, RuleSet, Secret, TokenInfo},
    catalog::Text,
    rpc::{RpcError, SendFuture, acl::Confidential},
};
use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm},
    error::EnrolmentError,
    identity::{Identity, IdentityDomains},
    store::{KeyStore, PemBundle, WallClock},
    verify::AcceptPolicy,
};
use lan_agent::{
    servers::link_client::ClientLinkService,
    tokens::{AgentTokens, TokenValues},
};
use serde_json::json;
use server::acl::login::test_issuer::TestKey;
use tempfile::TempDir;
use tokio::task::JoinHandle;
use topology::{Datacenter, NodeName, NodeRole};
use transport::{LinkConfig, LinkEndpoint, LinkLimits, NetworkProfile, sockets::KernelSockets};
use uuid::Uuid;

use super::{
    agent::{AgentSource, client},
    *,
};
use crate::config::{
    self, HostInfo,
    agent::{
        AgentConfig,
        enrolment::{CertificateIssuance, ClientEnrolment, IntroToken, JwtAuthorization},
    },
    flags::ConfigSources,
};

const GOSSIP_KEY: &str = "aPuGh+5UDskRAbkLaXRzFoSOcSM+5vAK+NEYOWHJH7w=";

/// No longer the primary key, but still installed.
const FORMER_KEY: &str = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=";

const CLUSTER: Uuid = Uuid::from_u128(1);

/// Whether the server requires tokens.
#[derive(Clone, Copy, PartialEq)]
enum Acls {
    Disabled,
    /// The token `writer` may write the node `web`, and `reader` may not.
    Enabled,
}

/// Access control, and the gossip keys in base64.
struct TestBackend(Acls, Vec<Text>);

impl EnrolmentBackend for TestBackend {
    fn authorizer(&self, token: &Secret) -> SendFuture<Result<Arc<Authorizer>, RpcError>> {
        let mut rules = RuleSet::default();
        if token.expose() == "writer" {
            rules.add(Resource::Node, RuleName::Exact("web".into()), Rule::Write);
        }
        let info = if token.is_empty() {
            TokenInfo::anonymous()
        } else {
            TokenInfo { accessor: "a-1".into(), ..TokenInfo::anonymous() }
        };
        let authorizer = match self.0 {
            Acls::Disabled => Authorizer::unrestricted(),
            Acls::Enabled => {
                let rules = [Arc::new(rules)].into_iter();
                Arc::new(Authorizer::new(info, rules, DefaultPolicy::Deny))
            }
        };
        Box::pin(std::future::ready(Ok(authorizer)))
    }

    fn create_agent_token(&self, node: &NodeName) -> SendFuture<Result<Secret, RpcError>> {
        Box::pin(std::future::ready(Ok(Secret::new(format!("token-of-{node}")))))
    }

    fn cluster(&self) -> Option<ClusterFingerprint> {
        Some(ClusterFingerprint::of(CLUSTER))
    }

    fn join_addresses(&self) -> Vec<String> {
        vec!["10.0.0.1:8301".to_owned()]
    }

    fn gossip_keys(&self) -> Confidential<Vec<Text>> {
        Confidential(self.1.clone())
    }
}

/// A server that issues certificates, and the files of its authority and an agent.
struct Scenario {
    home: TempDir,
    enrolment: ClientEnrolment,
    serving: JoinHandle<()>,
}

fn agent_config(home: &TempDir, node: &str, gossip_key: &str) -> AgentConfig {
    let dir = home.path().join(node);
    let flags = [
        ("node", node),
        ("bind", "127.0.0.1"),
        ("data-dir", dir.to_str().unwrap()),
        ("encrypt", gossip_key),
    ];
    let flags = flags.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let sources = ConfigSources { flags, ..ConfigSources::default() };
    let host = HostInfo { name: None, addresses: Vec::new() };
    config::load(&sources, &host).unwrap().agent
}

impl Scenario {
    fn start(acls: Acls, gossip_key: &str, authorization: Option<JwtAuthorization>) -> Self {
        let home = tempfile::tempdir().unwrap();
        let now = WallClock::System.now();
        let authority = Authority::create("test", KeyAlgorithm::EcdsaP256, now, 9).unwrap();
        let [ca, ca_key_file] = ["ca.pem", "ca-key.pem"].map(|name| home.path().join(name));
        authority.write(&ca, &ca_key_file).unwrap();
        let node = Some(NodeName::new("server-1").unwrap());
        let me = Identity::new(Datacenter::new("dc1").unwrap(), NodeRole::Server, node);
        let issued = authority.issue(&CertificateSubject::new(me.clone()), now, 9).unwrap();
        let bundle = PemBundle {
            certificates: issued.certificate_pem,
            key: issued.key_pem,
            authorities: vec![authority.certificate_pem().to_owned()],
        };
        let link = LinkConfig {
            addr: "127.0.0.1:0".parse().unwrap(),
            accept: AcceptPolicy::Datacenter(me.dc.clone()),
            me,
            keys: KeyStore::from_memory(bundle, IdentityDomains::default(), WallClock::System)
                .unwrap(),
            profile: NetworkProfile::Lan,
            seed: None,
            limits: LinkLimits::default(),
        };
        let (endpoint, listener) = LinkEndpoint::bind(link, &KernelSockets).unwrap();
        let mut config = agent_config(&home, "server-1", gossip_key);
        config.acl.settings.enabled = acls == Acls::Enabled;
        let auto_encrypt = authorization.is_none();
        let issuance =
            CertificateIssuance { ca: vec![ca.clone()], ca_key_file, auto_encrypt, authorization };
        let keys = [gossip_key, FORMER_KEY].into_iter().filter(|_| !gossip_key.is_empty());
        let backend = TestBackend(acls, keys.map(Text::from).collect());
        let issuer = server(&config, &issuance, backend, &Default::default()).unwrap();
        let listener = listener.with_enrolment(issuer).unwrap();
        let serving = tokio::spawn(listener.serve(Arc::new(ClientLinkService)));
        let servers = vec![endpoint.local_addr().to_string()];
        let enrolment =
            ClientEnrolment { ca: vec![ca], servers, sources: Vec::new(), intro_token: None };
        Self { home, enrolment, serving }
    }

    fn source(&self, config: &AgentConfig, jwt: Option<String>) -> AgentSource {
        let mut source = AgentSource::new(config, &self.enrolment);
        source.intro_token = jwt.map(|jwt| IntroToken::Text(Secret::new(jwt)));
        source
    }

    /// Requests a certificate with a token or a JWT.
    async fn attempt(
        &self,
        node: &str,
        gossip_key: &str,
        token: &str,
        jwt: Option<String>,
    ) -> Result<Bytes, EnrolmentError> {
        let config = agent_config(&self.home, node, gossip_key);
        let agent = Secret::new(token);
        let tokens = AgentTokens::new(TokenValues { agent, ..TokenValues::default() }, None);
        let mut source = self.source(&config, jwt);
        source.tokens = tokens;
        let client = client(&config, &self.enrolment).unwrap();
        client.attempt(&source, None).await.map(|enrolled| enrolled.settings)
    }
}

#[tokio::test]
async fn a_token_must_permit_writing_the_node() {
    for gossip_key in ["", GOSSIP_KEY] {
        let scenario = Scenario::start(Acls::Enabled, gossip_key, None);
        let cases = [
            ("web", "writer", None),
            ("other", "writer", Some("lacks permission 'node:write' on \"other\"")),
            ("web", "reader", Some("lacks permission 'node:write' on \"web\"")),
            ("web", "", Some("anonymous token lacks permission")),
        ];
        for (node, token, expected) in cases {
            let error = scenario.attempt(node, "", token, None).await.err();
            let error = error.map(|error| error.to_string());
            match (&error, expected) {
                (None, None) => {}
                (Some(error), Some(expected)) if error.contains(expected) => {}
                _ => panic!("{node} {token}: {error:?}"),
            }
        }
    }
}

#[tokio::test]
async fn without_acls_the_gossip_key_is_required() {
    let scenario = Scenario::start(Acls::Disabled, GOSSIP_KEY, None);
    for key in [GOSSIP_KEY, FORMER_KEY] {
        scenario.attempt("web", key, "", None).await.unwrap();
    }
    for wrong_key in ["", "qDOPBEr+/oUVeOFQOnVypxwDaHzLrD+lvjo5vCEBbZ0="] {
        let error = scenario.attempt("web", wrong_key, "", None).await.err().unwrap();
        assert!(error.to_string().contains("the gossip key"), "{error}");
    }
    let without_key = Scenario::start(Acls::Disabled, "", None);
    let error = without_key.attempt("web", "", "", None).await.err().unwrap();
    assert!(error.to_string().contains("nothing proves"), "{error}");
}

fn authorization(key: &TestKey) -> JwtAuthorization {
    JwtAuthorization {
        settings: json!({
            "jwt_validation_pub_keys": [key.pem()],
            "jwt_supported_algs": ["ES256"],
            "bound_audiences": ["causeway"],
            "claim_mappings": { "sub": "node_name" },
        }),
        claim_assertions: vec!["value.node_name == \"${node}\"".to_owned()],
    }
}

fn jwt(key: &TestKey, node: &str) -> String {
    let now = WallClock::System.now().unix_timestamp();
    key.sign("", &json!({ "sub": node, "aud": "causeway", "iat": now, "exp": now + 600 }))
}

#[tokio::test]
async fn a_jwt_must_permit_the_name() {
    let key = TestKey::ec();
    let scenario = Scenario::start(Acls::Enabled, GOSSIP_KEY, Some(authorization(&key)));
    let injected = "x\" or value.node_name != \"x";
    let cases = [
        ("web", jwt(&key, "other"), "the JWT does not permit the name web"),
        ("web", jwt(&TestKey::ec(), "web"), "the bearer token was rejected"),
        (injected, jwt(&key, "other"), "auto_config requires a node name of letters"),
    ];
    for (node, jwt, expected) in cases {
        let config = agent_config(&scenario.home, "web", "");
        let config = AgentConfig { node_name: NodeName::new(node).unwrap(), ..config };
        let source = scenario.source(&config, Some(jwt));
        let client = client(&config, &scenario.enrolment).unwrap();
        let error = client.attempt(&source, None).await.err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let without = Scenario::start(Acls::Disabled, "", None);
    let error = without.attempt("web", "", "", Some(jwt(&key, "web"))).await.err().unwrap();
    assert!(error.to_string().contains("set auto_config.authorization.enabled"), "{error}");
}

#[tokio::test]
async fn auto_config_returns_settings_that_survive_a_restart() {
    let key = TestKey::ec();
    let mut scenario = Scenario::start(Acls::Enabled, GOSSIP_KEY, Some(authorization(&key)));
    let file = scenario.home.path().join("jwt");
    fs::write(&file, jwt(&key, "web") + "\n").unwrap();
    scenario.enrolment.intro_token = Some(IntroToken::File(file));
    let config = agent_config(&scenario.home, "web", "");
    let obtained = settings(&config, &scenario.enrolment).await.unwrap();
    assert_eq!(obtained["encrypt"], GOSSIP_KEY);
    assert_eq!(obtained["primary_datacenter"], "dc1");
    assert_eq!(obtained["retry_join"], json!(["10.0.0.1:8301"]));
    assert_eq!(obtained["acl"]["enabled"], true);
    assert_eq!(obtained["acl"]["tokens"], json!({ "agent": "token-of-web" }));
    scenario.serving.abort();
    let stored = settings(&config, &scenario.enrolment).await.unwrap();
    assert_eq!(stored, obtained);
    let (keys, _renewal) =
        keys(&config, &scenario.enrolment, AgentTokens::default()).await.unwrap();
    assert_eq!(keys.identity().to_string(), "client web of dc1");
}

#[tokio::test]
async fn only_another_cluster_enrols_an_agent_again() {
    let key = TestKey::ec();
    let scenario = Scenario::start(Acls::Enabled, "", Some(authorization(&key)));
    let config = agent_config(&scenario.home, "web", "");
    let web = client(&config, &scenario.enrolment).unwrap();
    let mut source = scenario.source(&config, Some(jwt(&key, "web")));

    source.issuer = Some(ClusterFingerprint::of(CLUSTER));
    let error = web.attempt(&source, None).await.err().unwrap().to_string();
    assert!(error.contains("already enrolled"), "{error}");

    source.issuer = Some(ClusterFingerprint::of(Uuid::from_u128(2)));
    web.attempt(&source, None).await.unwrap();
}

#[tokio::test]
async fn a_certificate_can_be_renewed_without_a_jwt() {
    let key = TestKey::ec();
    let scenario = Scenario::start(Acls::Disabled, "", Some(authorization(&key)));
    let config = agent_config(&scenario.home, "web", "");
    let web = client(&config, &scenario.enrolment).unwrap();
    let with_jwt = scenario.source(&config, Some(jwt(&key, "web")));
    let keys = web.attempt(&with_jwt, None).await.unwrap().keys;
    let source = scenario.source(&config, None);
    web.attempt(&source, Some(&keys)).await.unwrap();
    let error = web.attempt(&source, None).await.err().unwrap().to_string();
    assert!(error.contains("requires a token or a JWT"), "{error}");
    // The certificate of one agent is no proof for the name of another one.
    let config = agent_config(&scenario.home, "other", "");
    let other = client(&config, &scenario.enrolment).unwrap();
    let error = other.attempt(&source, Some(&keys)).await.err().unwrap().to_string();
    assert!(error.contains("requires a token or a JWT"), "{error}");
}

#[test]
fn invalid_settings_for_jwts_are_rejected_at_startup() {
    let home = tempfile::tempdir().unwrap();
    let config = agent_config(&home, "server-1", "");
    let valid = authorization(&TestKey::ec());
    let cases = [
        (json!({ "jwks_url": 5 }), valid.claim_assertions.clone(), "invalid auto_config"),
        (valid.settings, vec!["value.a ==".to_owned()], "claim_assertions: value.a =="),
    ];
    for (settings, claim_assertions, expected) in cases {
        let authorization = Some(JwtAuthorization { settings, claim_assertions });
        let issuance = CertificateIssuance {
            ca: Vec::new(),
            ca_key_file: "missing".into(),
            auto_encrypt: false,
            authorization,
        };
        let error = server(
            &config,
            &issuance,
            TestBackend(Acls::Disabled, Vec::new()),
            &Default::default(),
        )
        .err()
        .unwrap();
        assert!(format!("{error:#}").contains(expected), "{error:#}");
    }
}
