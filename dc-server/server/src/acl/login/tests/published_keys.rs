//! Tokens that are verified with keys that their issuer publishes.

use std::{sync::Arc, time::Duration};

use api::acl::Secret;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{NOW, TestKey, method, mock_server::MockServer, now, verify_token};
use crate::acl::login::{KeySets, verify};

/// An issuer whose keys can be replaced.
struct Issuer {
    server: MockServer,
    keys: Arc<Mutex<Value>>,
}

impl Issuer {
    async fn start(keys: Value) -> Self {
        let keys = Arc::new(Mutex::new(keys));
        let published = keys.clone();
        let server =
            MockServer::start(move |_| (200, json!({ "keys": *published.lock() }).to_string()))
                .await;
        Self { server, keys }
    }

    fn config(&self) -> Value {
        json!({ "JWKSURL": format!("{}/keys", self.server.url), "JWKSCACert": self.server.authority })
    }
}

fn sign(key: &TestKey, id: &str) -> String {
    key.sign(id, &json!({ "exp": NOW + 60 }))
}

#[tokio::test]
async fn keys_are_cached_and_refreshed_for_new_key_ids() {
    let old = TestKey::ec();
    let new = TestKey::ec();
    let unusable = json!({ "kty": "oct", "kid": "shared", "k": "c2VjcmV0" });
    let issuer = Issuer::start(json!([unusable, {}, old.jwk("old")])).await;
    let method = method("jwt", issuer.config()).unwrap();
    let key_sets = KeySets::default();
    for _ in 0..3 {
        verify_token(&method, &sign(&old, "old"), &key_sets).await.unwrap();
    }
    assert_eq!(issuer.server.requests().len(), 1);
    *issuer.keys.lock() = json!([new.jwk("new")]);
    // The keys are too new to be requested again.
    let error = verify_token(&method, &sign(&new, "new"), &key_sets).await.unwrap_err();
    assert!(error.to_string().ends_with("no key with its key ID and algorithm"), "{error}");
    assert_eq!(issuer.server.requests().len(), 1);
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(11)).await;
    tokio::time::resume();
    verify_token(&method, &sign(&new, "new"), &key_sets).await.unwrap();
    assert_eq!(issuer.server.requests().len(), 2);
}

#[tokio::test]
async fn simultaneous_logins_share_a_request() {
    let key = TestKey::ec();
    let issuer = Issuer::start(json!([key.jwk("a")])).await;
    let method = method("jwt", issuer.config()).unwrap();
    let key_sets = KeySets::default();
    let token = sign(&key, "a");
    let logins = (0..10).map(|_| verify_token(&method, &token, &key_sets));
    assert!(futures::future::join_all(logins).await.iter().all(Result::is_ok));
    assert_eq!(issuer.server.requests().len(), 1);
}

#[tokio::test]
async fn a_failing_issuer_is_only_asked_again_after_a_pause() {
    let server = MockServer::start(|_| (503, String::new())).await;
    let config = json!({ "JWKSURL": server.url, "JWKSCACert": server.authority });
    let method = method("jwt", config).unwrap();
    let key_sets = KeySets::default();
    let token = sign(&TestKey::ec(), "a");
    for _ in 0..10 {
        let error = verify_token(&method, &token, &key_sets).await.unwrap_err();
        assert!(error.to_string().ends_with("key document: status 503"), "{error}");
    }
    assert_eq!(server.requests().len(), 1);

    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(6)).await;
    tokio::time::resume();
    verify_token(&method, &token, &key_sets).await.unwrap_err();
    assert_eq!(server.requests().len(), 2);
}

#[tokio::test]
async fn keys_are_found_by_discovery() {
    let key = TestKey::ec();
    let published = json!({ "keys": [key.jwk("a")] }).to_string();
    let address = Arc::new(Mutex::new(String::new()));
    let own_url = address.clone();
    let server = MockServer::start(move |request| {
        let url = own_url.lock();
        match request.path.as_str() {
            "/.well-known/openid-configuration" => {
                (200, json!({ "issuer": *url, "jwks_uri": format!("{url}/keys") }).to_string())
            }
            "/keys" => (200, published.clone()),
            _ => (404, String::new()),
        }
    })
    .await;
    *address.lock() = server.url.clone();
    let config = |url: &str| {
        json!({
            "OIDCDiscoveryURL": url,
            "OIDCDiscoveryCACert": server.authority,
            "JWTSupportedAlgs": ["ES256"],
        })
    };
    let sign =
        |issuer: &str| key.sign("a", &json!({ "exp": NOW + 60, "iss": issuer, "aud": "any" }));
    let discovered = method("jwt", config(&server.url)).unwrap();
    let key_sets = KeySets::default();
    verify_token(&discovered, &sign(&server.url), &key_sets).await.unwrap();
    let error = verify_token(&discovered, &sign("https://other"), &key_sets).await.unwrap_err();
    assert!(error.to_string().contains("its issuer \"https://other\" is not"), "{error}");
    let other = method("jwt", config(&format!("{}/", server.url))).unwrap();
    let error = verify_token(&other, &sign(&server.url), &key_sets).await.unwrap_err();
    assert!(error.to_string().contains("its issuer is not OIDCDiscoveryURL"), "{error}");
}

#[tokio::test]
async fn unusable_key_documents_are_errors() {
    for (status, document, reason) in [
        (200, "x".repeat(300_000), "the response has more than 262144 bytes"),
        (200, "<html>".to_owned(), "the response is not JSON"),
        (200, "{}".to_owned(), "key document: it has no list of keys"),
        (503, String::new(), "key document: status 503"),
        (0, String::new(), "no response in time"),
    ] {
        let server = MockServer::start(move |_| (status, document.clone())).await;
        let config = json!({ "JWKSURL": server.url, "JWKSCACert": server.authority });
        let method = method("jwt", config).unwrap();
        let token = Secret::new(sign(&TestKey::ec(), "a"));
        let deadline = Instant::now() + Duration::from_secs(2);
        let verified = verify(&method, &token, now(), &KeySets::default(), deadline).await;
        let error = verified.unwrap_err().to_string();
        assert!(
            error.starts_with("cannot verify the bearer token: keys of the issuer: "),
            "{error}"
        );
        assert!(error.contains(reason) && !error.contains(token.expose()), "{error}");
        assert!(!error.contains(&server.url), "{error}");
    }
}
