//! Server side: decides which agents get a certificate, and which settings.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use api::{
    acl::{Access, Authorizer, Permission, Resource, Secret},
    catalog::Text,
    filter::{Filter, FilterSchema},
    rpc::{
        Operation, RpcError, RpcRequest, SendFuture, acl::Confidential, rebuild::ClusterFingerprint,
    },
    wrapped_base64,
};
use bytes::Bytes;
use certs::store::WallClock;
use client::forward_proxy::ForwardProxies;
use lan_agent::servers::rpc_client::ServerControl;
use primitives::msgpack;
use rand::{RngExt, rngs::SmallRng};
use serde_json::{Value, json};
use server::{
    acl::login::{self, AuthMethod, KeySets},
    dispatch::{route::Origin, server_agent::ServerAgent},
};
use tokio::time::Instant;
use topology::{MemberStatus, NodeName, NodeRole};
use transport::enroll::{
    EnrolmentClaim, EnrolmentDecision, EnrolmentPolicy, EnrolmentServer, IssuerConfig,
};
use uuid::Builder;

use super::Credentials;
use crate::config::agent::{
    AgentConfig,
    enrolment::{CertificateIssuance, JwtAuthorization},
};

/// Time for verifying a JWT, which may include a request to its issuer.
const JWT_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for creating a token.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(3);

/// Stands for the name of the agent in `claim_assertions`.
const NODE_VARIABLE: &str = "${node}";

/// What the policy needs from its server.
pub trait EnrolmentBackend: Send + Sync + 'static {
    /// Returns what a token permits.
    fn authorizer(&self, token: &Secret) -> SendFuture<Result<Arc<Authorizer>, RpcError>>;

    /// Creates a token for the own requests of an agent.
    fn create_agent_token(&self, node: &NodeName) -> SendFuture<Result<Secret, RpcError>>;

    /// Returns `None` while the server does not know its cluster.
    fn cluster(&self) -> Option<ClusterFingerprint>;

    /// Returns the addresses of the servers in the LAN pool.
    fn join_addresses(&self) -> Vec<String>;

    /// Returns the gossip keys that an operator has chosen in base64, the primary one first. A generated
    /// key is no credential, because an agent only gets it with its certificate.
    fn gossip_keys(&self) -> Confidential<Vec<Text>>;
}

impl EnrolmentBackend for ServerAgent {
    fn authorizer(&self, token: &Secret) -> SendFuture<Result<Arc<Authorizer>, RpcError>> {
        ServerControl::authorizer(self, token)
    }

    fn create_agent_token(&self, node: &NodeName) -> SendFuture<Result<Secret, RpcError>> {
        let mut random: SmallRng = rand::make_rng();
        let id = Builder::from_random_bytes(random.random()).into_uuid();
        let operation = Operation::AclAgentToken { node: node.as_str().into() };
        let request = RpcRequest::new(operation, id, Instant::now() + TOKEN_TIMEOUT);
        let dispatch = Arc::clone(&self.dispatch);
        Box::pin(async move {
            let answer = dispatch.call(request, Origin::Agent).await?;
            let token: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
            match token["SecretID"].as_str() {
                Some(secret) => Ok(Secret::new(secret)),
                None => Err(RpcError::Failed("the leader returned no token".to_owned())),
            }
        })
    }

    fn cluster(&self) -> Option<ClusterFingerprint> {
        self.raft.view().load().cluster().map(ClusterFingerprint::of)
    }

    fn join_addresses(&self) -> Vec<String> {
        let members = self.pool.members();
        let servers = members.iter().filter(|member| {
            member.profile.role == NodeRole::Server && member.status == MemberStatus::Alive
        });
        servers.map(|member| member.profile.addr.to_string()).collect()
    }

    fn gossip_keys(&self) -> Confidential<Vec<Text>> {
        self.dispatch.keyring.chosen_keys()
    }
}

/// Creates the issuer of certificates. Returns an error if the CA key or the settings for JWTs can't
/// be used.
pub fn server(
    config: &AgentConfig,
    issuance: &CertificateIssuance,
    backend: impl EnrolmentBackend,
    proxies: &ForwardProxies,
) -> anyhow::Result<EnrolmentServer> {
    let policy = CredentialPolicy {
        backend: Box::new(backend),
        auto_encrypt: issuance.auto_encrypt,
        jwt: issuance.authorization.as_ref().map(|it| JwtVerifier::new(it, proxies)).transpose()?,
        acl_enabled: config.acl.settings.enabled,
        settings: shared_settings(config),
    };
    let issuer = IssuerConfig {
        dc: config.datacenter.clone(),
        domain: config.domain.clone(),
        authorities: issuance.ca.clone(),
        authority_key: issuance.ca_key_file.clone(),
        clock: WallClock::System,
    };
    EnrolmentServer::new(issuer, Arc::new(SharedPolicy(Arc::new(policy))))
        .context("cannot issue certificates to client agents")
}

struct SharedPolicy(Arc<CredentialPolicy>);

struct CredentialPolicy {
    backend: Box<dyn EnrolmentBackend>,
    /// Whether agents without token and JWT can get a certificate.
    auto_encrypt: bool,
    /// `None` if JWTs are not accepted.
    jwt: Option<JwtVerifier>,
    acl_enabled: bool,
    /// The settings that all agents get, as a JSON object.
    settings: Value,
}

impl EnrolmentPolicy for SharedPolicy {
    fn authorize(&self, claim: EnrolmentClaim) -> EnrolmentDecision {
        let policy = Arc::clone(&self.0);
        Box::pin(async move { policy.authorize(&claim).await })
    }
}

impl CredentialPolicy {
    async fn authorize(&self, claim: &EnrolmentClaim) -> Result<Bytes, String> {
        let credentials: Credentials = msgpack::decode(&claim.credentials)
            .map_err(|_| "the credentials can't be read".to_owned())?;
        if credentials.jwt.is_empty() {
            self.check_token(claim, &credentials).await?;
            return Ok(Bytes::new());
        }
        let verifier = self.jwt.as_ref().ok_or(
            "this server does not accept a JWT: set auto_config.authorization.enabled on it",
        )?;
        if let Some(issuer) = credentials.issuer
            && self.backend.cluster().is_none_or(|cluster| cluster == issuer)
        {
            return Err(
                "the agent is already enrolled, and the servers are not known to have been rebuilt"
                    .to_owned(),
            );
        }
        verifier.verify(&claim.node, &credentials.jwt).await?;
        let mut settings = self.settings.clone();
        settings["retry_join"] = self.backend.join_addresses().into();
        if let Some(key) = self.backend.gossip_keys().first() {
            settings["encrypt"] = (**key).into();
        }
        if self.acl_enabled {
            let token = self.backend.create_agent_token(&claim.node).await;
            let token = token.map_err(|error| format!("cannot create a token: {error}"))?;
            settings["acl"]["tokens"] = json!({ "agent": token });
        }
        Ok(settings.to_string().into())
    }

    async fn check_token(
        &self,
        claim: &EnrolmentClaim,
        credentials: &Credentials,
    ) -> Result<(), String> {
        let authorizer = self.backend.authorizer(&credentials.token).await;
        let authorizer = authorizer.map_err(|error| error.to_string())?;
        let permission = Permission::exact(Resource::Node, Access::Write, claim.node.as_str());
        authorizer.require(&permission).map_err(|error| error.to_string())?;
        if !authorizer.token().is_anonymous() || claim.is_renewal {
            return Ok(());
        }
        // Without ACLs, or if they permit everyone to write, the gossip key is the only secret.
        let keys = self.backend.gossip_keys();
        let is_proven = |key: &Text| {
            let key = wrapped_base64::decode(&**key);
            key.is_ok_and(|key| claim.binding.verify(&key, &credentials.gossip_key_proof))
        };
        match (self.auto_encrypt, keys.iter().any(is_proven)) {
            (true, true) => Ok(()),
            (true, false) if keys.is_empty() => {
                Err("nothing proves that the agent belongs here: set \
                encrypt on the servers and on the agent, or enable ACLs and set acl.tokens.agent"
                    .to_owned())
            }
            (true, false) => Err("the agent has neither a token nor the gossip key of this \
                                  datacenter: set acl.tokens.agent or encrypt on it"
                .to_owned()),
            (false, _) => Err("this server requires a token or a JWT: set auto_config on the \
                               agent, or auto_encrypt.allow_tls on the server"
                .to_owned()),
        }
    }
}

/// Returns the settings of this server that agents need, with their names in the configuration.
fn shared_settings(config: &AgentConfig) -> Value {
    let mut settings = json!({ "primary_datacenter": config.primary(), "acl": config.acl });
    if let Some(acl) = settings["acl"].as_object_mut() {
        // These are the server's own.
        acl.remove("tokens");
        acl.remove("enable_token_persistence");
    }
    settings
}

/// Verifies the JWTs of `auto_config`.
struct JwtVerifier {
    method: AuthMethod,
    assertions: Vec<String>,
    key_sets: KeySets,
}

impl JwtVerifier {
    fn new(authorization: &JwtAuthorization, proxies: &ForwardProxies) -> anyhow::Result<Self> {
        const SETTINGS: &str = "auto_config.authorization.static";
        let method = json!({ "Type": "jwt", "Config": authorization.settings });
        let method = AuthMethod::parse(&method).with_context(|| format!("invalid {SETTINGS}"))?;
        for assertion in &authorization.claim_assertions {
            let example = assertion.replace(NODE_VARIABLE, "node");
            Filter::compile(&example, FilterSchema::JwtIdentity)
                .with_context(|| format!("invalid {SETTINGS}.claim_assertions: {assertion}"))?;
        }
        let assertions = authorization.claim_assertions.clone();
        Ok(Self { method, assertions, key_sets: KeySets::new(proxies.clone()) })
    }

    /// Checks a JWT and whether its claims permit the name of the agent.
    async fn verify(&self, node: &NodeName, jwt: &Secret) -> Result<(), String> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        // Other characters could change the meaning of an assertion.
        if !node.as_str().chars().all(is_plain) {
            return Err(format!(
                "auto_config requires a node name of letters, digits, dashes, dots and underscores, \
                 not {node:?}"
            ));
        }
        let now = WallClock::System.now();
        let deadline = Instant::now() + JWT_TIMEOUT;
        let identity = login::verify(&self.method, jwt, now, &self.key_sets, deadline)
            .await
            .map_err(|error| error.to_string())?;
        for assertion in &self.assertions {
            let condition = assertion.replace(NODE_VARIABLE, node.as_str());
            if !identity.matches(&condition).map_err(|error| error.to_string())? {
                return Err(format!("the JWT does not permit the name {node}: {assertion}"));
            }
        }
        Ok(())
    }
}
