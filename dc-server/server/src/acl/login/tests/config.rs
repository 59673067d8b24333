//! Validation of auth methods.

use serde_json::{Value, json};

use super::{TestKey, method};
use crate::acl::login::{AuthMethod, TokenLocality};

/// Returns why an auth method is invalid.
fn reason(record: &Value) -> String {
    let error = AuthMethod::parse(record).unwrap_err().to_string();
    let reason = error.strip_prefix("Invalid Auth Method: ");
    reason.unwrap_or_else(|| panic!("{error}")).to_owned()
}

#[test]
fn types_without_support_are_rejected() {
    assert!(reason(&json!({ "Type": "oidc" })).contains("needs a browser: use \"jwt\""));
    assert_eq!(reason(&json!({ "Type": "aws" })), "Type: \"aws\" is neither jwt nor kubernetes");
}

#[test]
fn lifetime_and_locality_of_tokens_are_validated() {
    let key = TestKey::ec().pem();
    let parse = |ttl: Value, locality: &str| {
        let config = json!({ "JWTValidationPubKeys": [key] });
        let record = json!({
            "Type": "jwt", "Config": config, "MaxTokenTTL": ttl, "TokenLocality": locality,
        });
        AuthMethod::parse(&record).map_err(|error| error.to_string())
    };
    for (ttl, seconds) in
        [(json!("5m"), Some(300)), (json!(60_000_000_000_u64), Some(60)), (json!("0s"), None)]
    {
        let method = parse(ttl, "").unwrap();
        assert_eq!(method.token_ttl.map(|ttl| ttl.as_secs()), seconds);
        assert_eq!(method.locality, TokenLocality::Local);
    }
    assert_eq!(parse(Value::Null, "global").unwrap().locality, TokenLocality::Global);
    for (ttl, locality, reason) in [
        (json!("59s"), "", "MaxTokenTTL 59s cannot be less than 1m0s"),
        (json!("25h"), "", "MaxTokenTTL 25h0m0s cannot be more than 24h0m0s"),
        (json!("soon"), "", "MaxTokenTTL: time: invalid duration"),
        (json!(""), "everywhere", "neither local nor global"),
    ] {
        let error = parse(ttl, locality).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn invalid_jwt_configuration_names_the_field() {
    let key = TestKey::ec();
    let private = key.private_pem();
    let key = key.pem();
    let sources = "set exactly one of JWTValidationPubKeys, JWKSURL and OIDCDiscoveryURL";
    for (config, expected) in [
        (json!({}), sources),
        (json!({ "JWTValidationPubKeys": [key], "JWKSURL": "https://a" }), sources),
        (json!({ "JWTValidationPubKeys": [key, "x"] }), "JWTValidationPubKeys[1]: expected a PEM"),
        (json!({ "JWTValidationPubKeys": [private] }), "JWTValidationPubKeys[0]: expected a PEM"),
        (json!({ "JWKSURL": "a.example" }), "JWKSURL: expected http:// or https://"),
        (json!({ "JWKSURL": "https://a", "JWKSCACert": "x" }), "JWKSCACert: expected certificates"),
        (json!({ "BoundIssuers": "a" }), "BoundIssuers: unknown field"),
        (
            json!({ "JWTValidationPubKeys": [key], "JWTSupportedAlgs": ["HS256"] }),
            "JWTSupportedAlgs: \"HS256\" is not supported",
        ),
        (
            json!({ "JWTValidationPubKeys": [key], "JWTSupportedAlgs": ["none"] }),
            "JWTSupportedAlgs: \"none\" is not supported",
        ),
        (
            json!({ "JWTValidationPubKeys": [key], "ClaimMappings": { "a": "x", "b": "x" } }),
            "ClaimMappings: several claims are mapped to \"x\"",
        ),
        (
            json!({ "JWTValidationPubKeys": [key], "ClockSkewLeeway": 30 }),
            "ClockSkewLeeway: numbers are nanoseconds: use \"30s\" for 30 seconds",
        ),
    ] {
        let error = reason(&json!({ "Type": "jwt", "Config": config }));
        assert!(error.starts_with("Config: ") && error.contains(expected), "{error}");
    }
}

#[test]
fn invalid_kubernetes_configuration_names_the_field() {
    let config = |host: &str, authority: &str, token: &str| json!({ "Host": host, "CACert": authority, "ServiceAccountJWT": token });
    for (config, expected) in [
        (json!({}), "Config: Host: required"),
        (config("a", "", ""), "Config: CACert: required"),
        (config("a", "x", ""), "Config: ServiceAccountJWT: required"),
        (config("a", "x", "s3cret"), "Config: CACert: expected certificates in PEM format"),
    ] {
        assert_eq!(reason(&json!({ "Type": "kubernetes", "Config": config })), expected);
    }
}

#[test]
fn all_common_kinds_of_public_keys_are_accepted() {
    for key in [TestKey::rsa(), TestKey::ec(), TestKey::ed()] {
        assert!(method("jwt", json!({ "JWTValidationPubKeys": key.pem() })).is_ok());
    }
}
