//! Tokens that are verified with keys from the configuration.

use aws_lc_rs::hmac;
use serde_json::{Value, json};

use super::{NOW, TestKey, method, verify_token};
use crate::{
    acl::login::test_issuer::encode,
    acl::login::{KeySets, LoginError, VerifiedIdentity},
};

/// Verifies a token with these claims, signed with the configured key.
async fn verify_claims(mut config: Value, claims: Value) -> Result<VerifiedIdentity, String> {
    let key = TestKey::ec();
    config["JWTValidationPubKeys"] = json!([key.pem()]);
    let method = method("jwt", config).unwrap();
    let verified = verify_token(&method, &key.sign("", &claims), &KeySets::default()).await;
    verified.map_err(|error| match error {
        LoginError::Rejected(reason) => reason,
        other => panic!("{other}"),
    })
}

async fn assert_rejected(token: &str, config: Value, reason: &str) {
    let method = method("jwt", config).unwrap();
    let error = verify_token(&method, token, &KeySets::default()).await.unwrap_err();
    let expected = format!("Permission denied: the bearer token was rejected: {reason}");
    assert_eq!(error.to_string(), expected);
}

#[tokio::test]
async fn tokens_of_all_kinds_of_keys_are_verified() {
    let rsa = TestKey::rsa();
    let ec = TestKey::ec();
    let ed = TestKey::ed();
    let config = json!({ "JWTValidationPubKeys": [rsa.pem(), ec.pem(), ed.pem()] });
    let method = method("jwt", config.clone()).unwrap();
    for key in [rsa, ec, ed] {
        let token = key.sign("any", &json!({ "exp": NOW + 60 }));
        verify_token(&method, &token, &KeySets::default()).await.unwrap();
    }
    let token = TestKey::ec().sign("", &json!({ "exp": NOW + 60 }));
    assert_rejected(&token, config, "no key of the issuer verifies its signature").await;
}

#[tokio::test]
async fn token_cannot_choose_a_weaker_algorithm() {
    let key = TestKey::rsa();
    let config = json!({ "JWTValidationPubKeys": [key.pem()] });
    let claims = json!({ "exp": NOW + 60 });
    let unsigned = encode(&json!({ "alg": "none" }), &claims, |_| Vec::new());
    let reason = "it is not a JWT with a supported algorithm";
    assert_rejected(&unsigned, config.clone(), reason).await;
    // The public key is no secret.
    let secret = hmac::Key::new(hmac::HMAC_SHA256, key.pem().as_bytes());
    let confused = encode(&json!({ "alg": "HS256" }), &claims, |message| {
        hmac::sign(&secret, message).as_ref().to_vec()
    });
    assert_rejected(&confused, config.clone(), "its algorithm HS256 is not accepted").await;
    let only = json!({ "JWTValidationPubKeys": [key.pem()], "JWTSupportedAlgs": ["RS512"] });
    assert_rejected(&key.sign("", &claims), only, "its algorithm RS256 is not accepted").await;
}

#[tokio::test]
async fn errors_do_not_contain_the_token() {
    let key = TestKey::ec();
    let config = json!({ "JWTValidationPubKeys": [key.pem()] });
    let method = method("jwt", config).unwrap();
    let valid = key.sign("", &json!({ "exp": NOW + 60 }));
    let long = "x".repeat(100_000);
    for token in ["", "s3cret", "a.b.c", &valid[..valid.len() - 8], &long] {
        let error = verify_token(&method, token, &KeySets::default()).await.unwrap_err();
        let error = error.to_string();
        assert!(error.starts_with("Permission denied: the bearer token was rejected: "), "{error}");
        assert!(token.len() < 6 || !error.contains(token), "{error}");
    }
}

#[tokio::test]
async fn times_are_checked_with_leeways() {
    for (config, claims, reason) in [
        (json!({}), json!({ "exp": NOW - 60 }), None),
        (json!({}), json!({ "exp": NOW - 61 }), Some("it expired 1m1s ago")),
        (json!({ "ClockSkewLeeway": "2m" }), json!({ "exp": NOW - 61 }), None),
        (json!({ "ClockSkewLeeway": -1 }), json!({ "exp": NOW - 1 }), Some("it expired 1s ago")),
        (json!({}), json!({ "exp": NOW + 9, "nbf": NOW + 60 }), None),
        (
            json!({}),
            json!({ "exp": NOW + 900, "nbf": NOW + 61 }),
            Some("it is not valid until 1m1s from now"),
        ),
        (
            json!({}),
            json!({ "exp": NOW + 900, "iat": NOW + 90 }),
            Some("it is not valid until 1m30s from now"),
        ),
        // Without an expiration time, tokens are valid for 150 seconds.
        (json!({}), json!({ "iat": NOW - 200 }), None),
        (json!({}), json!({ "iat": NOW - 211 }), Some("it expired 1m1s ago")),
        (json!({ "ExpirationLeeway": "1h" }), json!({ "nbf": NOW - 3000 }), None),
        // Tokens with only an expiration time are valid for 150 seconds before it.
        (json!({}), json!({ "exp": NOW + 211 }), Some("it is not valid until 1m1s from now")),
        (json!({ "NotBeforeLeeway": "1h" }), json!({ "exp": NOW + 3000 }), None),
        (json!({}), json!({}), Some("it has no times (exp, nbf or iat)")),
        (json!({}), json!({ "exp": "soon" }), Some("exp is not a number")),
    ] {
        let text = format!("{config} {claims}");
        assert_eq!(verify_claims(config, claims).await.err().as_deref(), reason, "{text}");
    }
}

#[tokio::test]
async fn issuer_and_audience_must_match() {
    let claims =
        |issuer: &str, audience: Value| json!({ "exp": NOW + 60, "iss": issuer, "aud": audience });
    let bound = json!({ "BoundIssuer": "corp", "BoundAudiences": ["a", "b"] });
    for (config, claims, reason) in [
        (bound.clone(), claims("corp", json!("a")), None),
        (bound.clone(), claims("corp", json!(["x", "b"])), None),
        (
            bound.clone(),
            claims("other", json!("a")),
            Some("its issuer \"other\" is not the expected one"),
        ),
        (bound.clone(), claims("corp", json!("x")), Some("its audience is not in BoundAudiences")),
        (bound, claims("corp", Value::Null), Some("its audience is not in BoundAudiences")),
        (json!({}), claims("any", Value::Null), None),
        (
            json!({}),
            claims("any", json!("x")),
            Some("it is for an audience, but BoundAudiences is empty"),
        ),
    ] {
        let text = format!("{config} {claims}");
        assert_eq!(verify_claims(config, claims).await.err().as_deref(), reason, "{text}");
    }
}

#[tokio::test]
async fn claims_become_attributes() {
    let config = json!({
        "ClaimMappings": {
            "team": "team", "/org/unit": "unit", "http://x/level": "level", "admin": "admin",
            "none": "none",
        },
        "ListClaimMappings": { "/org/groups": "groups", "role": "roles", "nothing": "nothing" },
    });
    let claims = json!({
        "exp": NOW + 60,
        "team": "Web",
        "org": { "unit": "a", "groups": ["x", 7, "", true] },
        "http://x/level": 3.9,
        "admin": false,
        "role": "ops",
    });
    let identity = verify_claims(config.clone(), claims).await.unwrap();
    for (selector, matches) in [
        ("value.team == Web and value.unit == a and value.level == 3", true),
        ("value.admin == false", true),
        ("value.none == \"\" or value.none matches \".*\" or none in value", false),
        ("value.none != a and none not in value and team in value", true),
        ("groups in list and nothing not in list", true),
        ("x in list.groups and \"7\" in list.groups and \"true\" in list.groups", true),
        ("ops in list.roles and list.nothing is empty", true),
        ("value.team == web", false),
        ("\"\" in list.groups", false),
    ] {
        assert_eq!(identity.matches(selector), Ok(matches), "{selector}");
    }
    for (claims, reason) in [
        (json!({ "exp": NOW, "team": ["a"] }), "its claim \"team\" is not a single value"),
        (json!({ "exp": NOW, "role": [{}] }), "its claim \"role\" is not a list of values"),
    ] {
        assert_eq!(verify_claims(config.clone(), claims).await.unwrap_err(), reason);
    }
}
