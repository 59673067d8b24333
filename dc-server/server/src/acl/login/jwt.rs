//! Auth methods of the type `jwt`: clients log in with a JSON Web Token of a trusted issuer.
//!
//! The public keys are part of the configuration, or the issuer publishes them (JWKS). The key
//! decides which algorithms are possible, so a token can't choose a weaker one: `none` and
//! algorithms with shared secrets are never accepted.

mod claims;
mod key_sets;

use std::collections::BTreeMap;

use api::json_record::{FieldType, ObjectSchema, normalize};
use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, Header, Validation, decode, decode_header,
    jwk::{Jwk, PublicKeyUse},
};
use serde::Deserialize;
use serde_json::{Map, Value};
use time::OffsetDateTime;
use tokio::time::Instant;

pub use key_sets::KeySets;

use self::{
    claims::{ClaimMappings, ClaimRules, Leeways, parse_leeway},
    key_sets::{KEYS_AGE_MAX, KeySetLocation, KeySetSource, REFRESH_INTERVAL},
};
use super::{LoginError, VerifiedIdentity, public_key};

const CONFIG: ObjectSchema = &[
    ("JWTValidationPubKeys", FieldType::TextList),
    ("JWKSURL", FieldType::Text),
    ("JWKSCACert", FieldType::Text),
    ("OIDCDiscoveryURL", FieldType::Text),
    ("OIDCDiscoveryCACert", FieldType::Text),
    ("BoundIssuer", FieldType::Text),
    ("BoundAudiences", FieldType::TextList),
    ("JWTSupportedAlgs", FieldType::TextList),
    ("ClaimMappings", FieldType::TextMap),
    ("ListClaimMappings", FieldType::TextMap),
    // Can be negative, unlike other durations.
    ("ExpirationLeeway", FieldType::Text),
    ("NotBeforeLeeway", FieldType::Text),
    ("ClockSkewLeeway", FieldType::Text),
];

/// The configuration as it is written.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct JwtConfig {
    #[serde(rename = "JWTValidationPubKeys")]
    public_keys: Vec<String>,
    #[serde(rename = "JWKSURL")]
    jwks_url: String,
    #[serde(rename = "JWKSCACert")]
    jwks_authorities: String,
    #[serde(rename = "OIDCDiscoveryURL")]
    discovery_url: String,
    #[serde(rename = "OIDCDiscoveryCACert")]
    discovery_authorities: String,
    bound_issuer: String,
    bound_audiences: Vec<String>,
    #[serde(rename = "JWTSupportedAlgs")]
    algorithms: Vec<String>,
    claim_mappings: BTreeMap<String, String>,
    list_claim_mappings: BTreeMap<String, String>,
    expiration_leeway: String,
    not_before_leeway: String,
    clock_skew_leeway: String,
}

/// An issuer whose tokens are accepted.
#[derive(Debug, Clone)]
pub(super) struct JwtIssuer {
    keys: KeySource,
    /// Empty for all that the keys support.
    algorithms: Vec<Algorithm>,
    claim_rules: ClaimRules,
    pub(super) claim_mappings: ClaimMappings,
}

#[derive(Debug, Clone)]
enum KeySource {
    Configured(Vec<VerificationKey>),
    Published(KeySetSource),
}

#[derive(Debug, Clone)]
struct VerificationKey {
    /// `None` for keys from the configuration.
    id: Option<String>,
    /// The only algorithm of the key, if the issuer has limited it.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

impl JwtIssuer {
    pub(super) fn parse(config: &Map<String, Value>) -> Result<Self, String> {
        let config = normalize(config, CONFIG).map_err(|error| error.to_string())?;
        let config = serde_json::from_value(Value::Object(config));
        let config: JwtConfig = config.map_err(|error| error.to_string())?;
        let keys = config.key_source()?;
        let mut algorithms = Vec::new();
        for name in &config.algorithms {
            let algorithm = name.parse().ok().filter(|it: &Algorithm| is_asymmetric(*it));
            algorithms.push(
                algorithm.ok_or_else(|| format!("JWTSupportedAlgs: {name:?} is not supported"))?,
            );
        }
        let is_discovered = !config.discovery_url.is_empty();
        if algorithms.is_empty() && is_discovered {
            algorithms.push(Algorithm::RS256);
        }
        let issuers = [config.discovery_url, config.bound_issuer];
        let claim_rules = ClaimRules {
            issuers: issuers.into_iter().filter(|issuer| !issuer.is_empty()).collect(),
            audiences: config.bound_audiences,
            other_audiences: is_discovered,
            leeways: Leeways {
                expiration: parse_leeway("ExpirationLeeway", &config.expiration_leeway, 150)?,
                not_before: parse_leeway("NotBeforeLeeway", &config.not_before_leeway, 150)?,
                clock_skew: parse_leeway("ClockSkewLeeway", &config.clock_skew_leeway, 60)?,
            },
        };
        let claim_mappings = ClaimMappings::new(config.claim_mappings, config.list_claim_mappings)?;
        Ok(Self { keys, algorithms, claim_rules, claim_mappings })
    }

    pub(super) async fn verify(
        &self,
        token: &str,
        now: OffsetDateTime,
        key_sets: &KeySets,
        deadline: Instant,
    ) -> Result<VerifiedIdentity, LoginError> {
        let header = decode_header(token).map_err(|_| {
            LoginError::Rejected("it is not a JWT with a supported algorithm".to_owned())
        })?;
        let accepted = self.algorithms.is_empty() || self.algorithms.contains(&header.alg);
        if !accepted || !is_asymmetric(header.alg) {
            let reason = format!("its algorithm {:?} is not accepted", header.alg);
            return Err(LoginError::Rejected(reason));
        }
        let claims = match &self.keys {
            KeySource::Configured(keys) => verify_signature(token, &header, keys),
            KeySource::Published(source) => {
                let keys = key_sets.get(source, KEYS_AGE_MAX, deadline).await?;
                match verify_signature(token, &header, &keys) {
                    Ok(claims) => Ok(claims),
                    // The issuer may have published new keys.
                    Err(_) => {
                        let keys = key_sets.get(source, REFRESH_INTERVAL, deadline).await?;
                        verify_signature(token, &header, &keys)
                    }
                }
            }
        };
        let claims = claims.map_err(|reason| LoginError::Rejected(reason.to_owned()))?;
        self.claim_rules.check(&claims, now).map_err(LoginError::Rejected)?;
        self.claim_mappings.identity(&claims).map_err(LoginError::Rejected)
    }
}

impl JwtConfig {
    fn key_source(&self) -> Result<KeySource, String> {
        let sources = [
            !self.public_keys.is_empty(),
            !self.jwks_url.is_empty(),
            !self.discovery_url.is_empty(),
        ];
        if sources.into_iter().filter(|is_set| *is_set).count() != 1 {
            return Err(
                "set exactly one of JWTValidationPubKeys, JWKSURL and OIDCDiscoveryURL".to_owned()
            );
        }
        for (url, authorities, name) in [
            (&self.jwks_url, &self.jwks_authorities, "JWKS"),
            (&self.discovery_url, &self.discovery_authorities, "OIDCDiscovery"),
        ] {
            if !url.is_empty() && !["http://", "https://"].iter().any(|it| url.starts_with(it)) {
                return Err(format!("{name}URL: expected http:// or https://"));
            }
            if !authorities.is_empty() {
                let checked = public_key::check_certificates(authorities);
                checked.map_err(|reason| format!("{name}CACert: {reason}"))?;
                if url.is_empty() {
                    return Err(format!("{name}CACert: only valid with {name}URL"));
                }
            }
        }
        if !self.public_keys.is_empty() {
            let keys = self.public_keys.iter().enumerate().map(|(at, text)| {
                let key = public_key::parse(text)
                    .map_err(|reason| format!("JWTValidationPubKeys[{at}]: {reason}"))?;
                Ok(VerificationKey { id: None, algorithm: None, key })
            });
            return Ok(KeySource::Configured(keys.collect::<Result<_, String>>()?));
        }
        let (location, authorities) = if self.jwks_url.is_empty() {
            (KeySetLocation::Discovery(self.discovery_url.clone()), &self.discovery_authorities)
        } else {
            (KeySetLocation::Url(self.jwks_url.clone()), &self.jwks_authorities)
        };
        Ok(KeySource::Published(KeySetSource { location, authorities: authorities.clone() }))
    }
}

impl VerificationKey {
    /// Parses a key of a JWKS document; `None` if it can't verify signatures.
    fn from_jwk(jwk: &Value) -> Option<Self> {
        let jwk = Jwk::deserialize(jwk).ok()?;
        let algorithm = match jwk.common.key_algorithm {
            Some(algorithm) => Some(Algorithm::try_from(algorithm).ok()?),
            None => None,
        };
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let usage = jwk.common.public_key_use;
        let is_usable = key.family() != AlgorithmFamily::Hmac
            && usage.is_none_or(|usage| usage == PublicKeyUse::Signature);
        is_usable.then_some(Self { id: jwk.common.key_id, algorithm, key })
    }

    fn fits(&self, header: &Header) -> bool {
        let is_other = self.id.is_some() && header.kid.is_some() && self.id != header.kid;
        !is_other
            && self.key.family() == header.alg.family()
            && self.algorithm.is_none_or(|algorithm| algorithm == header.alg)
    }
}

fn is_asymmetric(algorithm: Algorithm) -> bool {
    algorithm.family() != AlgorithmFamily::Hmac
}

/// Returns the claims of a token if one of the keys verifies its signature. Does not check them.
fn verify_signature(
    token: &str,
    header: &Header,
    keys: &[VerificationKey],
) -> Result<Value, &'static str> {
    let mut validation = Validation::new(header.alg);
    validation.required_spec_claims.clear();
    (validation.validate_exp, validation.validate_aud) = (false, false);
    let mut keys = keys.iter().filter(|key| key.fits(header)).peekable();
    if keys.peek().is_none() {
        return Err("the issuer has no key with its key ID and algorithm");
    }
    let claims = keys.find_map(|key| decode::<Value>(token, &key.key, &validation).ok());
    claims.map(|decoded| decoded.claims).ok_or("no key of the issuer verifies its signature")
}
