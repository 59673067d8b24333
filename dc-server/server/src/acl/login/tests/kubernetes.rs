//! Logins of service accounts, with a mock of the Kubernetes API.

use serde_json::{Value, json};

use super::{NOW, TestKey, method, mock_server::MockServer, verify_token};
use crate::acl::login::{KeySets, LoginError, VerifiedIdentity};

const REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";

struct Cluster {
    server: MockServer,
    own_token: String,
    pod_token: String,
}

impl Cluster {
    /// Answers requests for the service account `web` with `account`, and reviews with `review`.
    async fn start(review: (u16, Value), account: (u16, Value)) -> Self {
        let server = MockServer::start(move |request| match request.path.as_str() {
            REVIEWS => (review.0, review.1.to_string()),
            "/api/v1/namespaces/prod/serviceaccounts/web" => (account.0, account.1.to_string()),
            path => panic!("unexpected request for {path}"),
        })
        .await;
        let [own_token, pod_token] =
            ["consul", "web"].map(|name| TestKey::ec().sign("", &json!({ "sub": name })));
        Self { server, own_token, pod_token }
    }

    async fn login(&self) -> Result<VerifiedIdentity, LoginError> {
        let config = json!({
            "Host": self.server.url,
            "CACert": self.server.authority,
            "ServiceAccountJWT": self.own_token,
        });
        let method = method("kubernetes", config).unwrap();
        verify_token(&method, &self.pod_token, &KeySets::default()).await
    }
}

fn authenticated(user: &str) -> (u16, Value) {
    let user = json!({ "username": user, "uid": "u1" });
    (201, json!({ "status": { "authenticated": true, "user": user } }))
}

#[tokio::test]
async fn service_account_is_verified_by_the_cluster() {
    let account = (200, json!({ "metadata": { "name": "web" } }));
    let cluster = Cluster::start(authenticated("system:serviceaccount:prod:web"), account).await;
    let identity = cluster.login().await.unwrap();
    for (name, value) in [("namespace", "prod"), ("name", "web"), ("uid", "u1")] {
        assert_eq!(identity.value(&format!("serviceaccount.{name}")), Some(value));
    }
    let selector = "serviceaccount.namespace == prod and serviceaccount.name matches `^w`";
    assert_eq!(identity.matches(selector), Ok(true));
    let [review, account] = cluster.server.requests().try_into().unwrap();
    assert_eq!(review.document["spec"]["token"], cluster.pod_token);
    assert_eq!(review.document["kind"], "TokenReview");
    for request in [review, account] {
        assert_eq!(request.authorization, format!("Bearer {}", cluster.own_token));
    }
}

#[tokio::test]
async fn annotation_replaces_the_name() {
    let annotations = json!({ "consul.hashicorp.com/service-name": "shop" });
    let account = (200, json!({ "metadata": { "annotations": annotations } }));
    let cluster = Cluster::start(authenticated("system:serviceaccount:prod:web"), account).await;
    let identity = cluster.login().await.unwrap();
    assert_eq!(identity.value("serviceaccount.name"), Some("shop"));
}

#[tokio::test]
async fn refusals_are_reported_without_the_token() {
    let none = || (404, json!({ "message": "serviceaccounts \"web\" not found" }));
    let user = "system:serviceaccount:prod:web";
    let invalid = json!({ "status": { "authenticated": false, "error": "token has expired" } });
    for (review, reason) in [
        ((201, invalid), "Kubernetes does not accept it: token has expired"),
        ((201, json!({})), "Kubernetes does not accept it"),
        (authenticated("system:node:n1"), "it is not from a service account"),
        (authenticated(user), "Kubernetes API: status 404: serviceaccounts \"web\" not found"),
        ((403, json!({ "message": "forbidden" })), "Kubernetes API: status 403: forbidden"),
        ((500, Value::Null), "Kubernetes API: status 500"),
    ] {
        let cluster = Cluster::start(review, none()).await;
        let error = cluster.login().await.unwrap_err().to_string();
        assert!(error.ends_with(reason), "{error}");
    }
}

#[tokio::test]
async fn texts_that_are_no_tokens_are_not_sent() {
    let mut cluster = Cluster::start((500, Value::Null), (500, Value::Null)).await;
    cluster.pod_token = "s3cret".to_owned();
    let error = cluster.login().await.unwrap_err();
    assert_eq!(error, LoginError::Rejected("it is not a signed JWT".to_owned()));
    assert!(cluster.server.requests().is_empty());
}

#[tokio::test]
async fn messages_that_repeat_the_token_are_redacted() {
    let token = TestKey::ec().sign("", &json!({ "exp": NOW }));
    let message = json!({ "message": format!("cannot parse {token}") });
    let mut cluster = Cluster::start((400, message), (500, Value::Null)).await;
    cluster.pod_token = token;
    let error = cluster.login().await.unwrap_err().to_string();
    assert!(error.ends_with("status 400: cannot parse [token]"), "{error}");
}
