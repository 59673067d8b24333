//! Auth methods of the type `kubernetes`: service accounts log in with their tokens.
//!
//! The API server checks the token (TokenReview). An annotation of the service account can set
//! another name. Both requests use a service account that may do so, which is part of the
//! configuration.

use std::collections::BTreeMap;

use api::{
    acl::Secret,
    json_record::{FieldType, ObjectSchema, normalize},
};
use client::forward_proxy::ForwardProxies;
use lan_agent::checks::{JsonClient, JsonRequest, truncate_output};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::{LoginError, VerifiedIdentity, identity::IdentityKind, public_key};

/// Annotation with the name that replaces the one of the service account.
const NAME_ANNOTATION: &str = "consul.hashicorp.com/service-name";

/// Longest response of the API server in bytes. Service accounts have few fields.
const RESPONSE_LEN_MAX: usize = 256 * 1024;

/// Longest part of an error message of the API server.
const MESSAGE_LEN_MAX: usize = 300;

const CONFIG: ObjectSchema = &[
    ("Host", FieldType::Text),
    ("CACert", FieldType::Text),
    ("ServiceAccountJWT", FieldType::Text),
];

/// A cluster whose service accounts can log in.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct KubernetesCluster {
    /// URL of the API server, without a slash at the end.
    #[serde(rename = "Host")]
    url: String,
    /// PEM text with the authorities that issue the certificate of the API server.
    #[serde(rename = "CACert")]
    authorities: String,
    /// Token for requests to the API server.
    #[serde(rename = "ServiceAccountJWT")]
    own_token: Secret,
}

impl KubernetesCluster {
    pub(super) fn parse(config: &Map<String, Value>) -> Result<Self, String> {
        let config = normalize(config, CONFIG).map_err(|error| error.to_string())?;
        let cluster = serde_json::from_value(Value::Object(config));
        let mut cluster: Self = cluster.map_err(|error| error.to_string())?;
        let required = [
            ("Host", cluster.url.as_str()),
            ("CACert", &cluster.authorities),
            ("ServiceAccountJWT", cluster.own_token.expose()),
        ];
        if let Some((name, _)) = required.iter().find(|(_, value)| value.is_empty()) {
            return Err(format!("{name}: required"));
        }
        public_key::check_certificates(&cluster.authorities)
            .map_err(|reason| format!("CACert: {reason}"))?;
        if jsonwebtoken::decode_header(cluster.own_token.expose()).is_err() {
            return Err("ServiceAccountJWT: not a valid JWT".to_owned());
        }
        let scheme = if cluster.url.contains("://") { "" } else { "https://" };
        cluster.url = format!("{scheme}{}", cluster.url.trim_end_matches('/'));
        Ok(cluster)
    }

    pub(super) fn identity(namespace: &str, name: &str, uid: &str) -> VerifiedIdentity {
        let values = [("namespace", namespace), ("name", name), ("uid", uid)];
        VerifiedIdentity {
            kind: IdentityKind::ServiceAccount,
            values: values.map(|(name, value)| (name.into(), value.into())).into(),
            lists: BTreeMap::new(),
        }
    }

    pub(super) async fn verify(
        &self,
        token: &str,
        proxies: &ForwardProxies,
        deadline: Instant,
    ) -> Result<VerifiedIdentity, LoginError> {
        if jsonwebtoken::decode_header(token).is_err() {
            return Err(LoginError::Rejected("it is not a signed JWT".to_owned()));
        }
        let client = JsonClient::new(&self.authorities, proxies.clone());
        let api = ApiServer { cluster: self, client, token, deadline };
        let review = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenReview",
            "spec": { "token": token },
        });
        let review = api.send("/apis/authentication.k8s.io/v1/tokenreviews", Some(&review)).await?;
        let status = &review["status"];
        if status["authenticated"] != true {
            let reason = api.quote(&status["error"]);
            return Err(LoginError::Rejected(format!("Kubernetes does not accept it{reason}")));
        }
        let user = status["user"]["username"].as_str().unwrap_or_default();
        let parts: Vec<&str> = user.split(':').collect();
        let ["system", "serviceaccount", namespace, account] = parts[..] else {
            return Err(LoginError::Rejected("it is not from a service account".to_owned()));
        };
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}");
        let object = api.send(&path, None).await?;
        let name = object["metadata"]["annotations"][NAME_ANNOTATION].as_str().unwrap_or(account);
        let uid = status["user"]["uid"].as_str().unwrap_or_default();
        Ok(Self::identity(namespace, name, uid))
    }
}

/// The API server during one login.
struct ApiServer<'a> {
    cluster: &'a KubernetesCluster,
    client: JsonClient,
    /// The token to verify.
    token: &'a str,
    deadline: Instant,
}

impl ApiServer<'_> {
    async fn send(&self, path: &str, document: Option<&Value>) -> Result<Value, LoginError> {
        let request = JsonRequest {
            url: &format!("{}{path}", self.cluster.url),
            document,
            bearer_token: self.cluster.own_token.expose(),
            deadline: self.deadline,
            response_len_max: RESPONSE_LEN_MAX,
        };
        let failed = |reason| LoginError::Unavailable(format!("Kubernetes API: {reason}"));
        let response = self.client.send(request).await.map_err(failed)?;
        if matches!(response.status, 200..300) {
            return Ok(response.document);
        }
        let reason = self.quote(&response.document["message"]);
        Err(failed(format!("status {}{reason}", response.status)))
    }

    /// Returns a message of the API server for the end of a sentence, without the token.
    fn quote(&self, message: &Value) -> String {
        match message.as_str() {
            None | Some("") => String::new(),
            Some(text) => {
                let text = text.replace(self.token, "[token]");
                format!(": {}", truncate_output(text, MESSAGE_LEN_MAX))
            }
        }
    }
}
