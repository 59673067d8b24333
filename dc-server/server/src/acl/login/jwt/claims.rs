//! What the claims of a token must be, and which of them binding rules can use.

use std::{collections::BTreeMap, time::Duration};

use api::catalog::Text;
use primitives::duration;
use serde_json::Value;
use time::OffsetDateTime;

use super::super::{VerifiedIdentity, identity::IdentityKind};

/// Shorter leeways are seconds that were written as nanoseconds.
const LEEWAY_MIN: Duration = Duration::from_millis(1);

/// Rules for the claims that are defined for all tokens (RFC 7519 section 4.1).
#[derive(Debug, Clone)]
pub(super) struct ClaimRules {
    /// `iss` must be equal to all of them.
    pub(super) issuers: Vec<String>,
    /// `aud` must contain one of them.
    pub(super) audiences: Vec<String>,
    /// Whether tokens for any audience are valid if `audiences` is empty.
    pub(super) other_audiences: bool,
    pub(super) leeways: Leeways,
}

/// Tolerances for times, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Leeways {
    /// Lifetime of a token without `exp`.
    pub(super) expiration: i64,
    /// How long a token with neither `nbf` nor `iat` was valid before `exp`.
    pub(super) not_before: i64,
    /// Difference between the clocks of the issuer and this server.
    pub(super) clock_skew: i64,
}

/// Claims that become attributes: their name or JSON pointer, and the name of the attribute.
#[derive(Debug, Clone)]
pub(in crate::acl::login) struct ClaimMappings {
    values: BTreeMap<String, String>,
    lists: BTreeMap<String, String>,
}

impl ClaimRules {
    pub(super) fn check(&self, claims: &Value, now: OffsetDateTime) -> Result<(), String> {
        self.check_times(claims, now.unix_timestamp())?;
        let issuer = claims["iss"].as_str().unwrap_or_default();
        if self.issuers.iter().any(|expected| expected != issuer) {
            return Err(format!("its issuer {issuer:?} is not the expected one"));
        }
        let audiences = match &claims["aud"] {
            Value::Array(audiences) => audiences.as_slice(),
            Value::Null => &[],
            one => std::slice::from_ref(one),
        };
        let is_bound = |audience: &Value| self.audiences.iter().any(|bound| audience == bound);
        if self.audiences.is_empty() {
            if !audiences.is_empty() && !self.other_audiences {
                return Err("it is for an audience, but BoundAudiences is empty".to_owned());
            }
        } else if !audiences.iter().any(is_bound) {
            return Err("its audience is not in BoundAudiences".to_owned());
        }
        Ok(())
    }

    /// Checks `exp`, `nbf` and `iat` like Consul: one of them is enough.
    fn check_times(&self, claims: &Value, now: i64) -> Result<(), String> {
        let time = |name: &str| match &claims[name] {
            Value::Null => Ok(0),
            Value::Number(seconds) => Ok(seconds.as_f64().unwrap_or_default() as i64),
            _ => Err(format!("{name} is not a number")),
        };
        let issued = time("iat")?;
        let mut not_before = time("nbf")?;
        let mut expires = time("exp")?;
        if (issued, not_before, expires) == (0, 0, 0) {
            return Err("it has no times (exp, nbf or iat)".to_owned());
        }
        if expires == 0 {
            expires = issued.max(not_before).saturating_add(self.leeways.expiration);
        }
        if not_before == 0 {
            let earliest = expires.saturating_sub(self.leeways.not_before);
            not_before = if issued == 0 { earliest } else { issued };
        }
        let skew = self.leeways.clock_skew;
        let seconds = |count: i64| duration::format(Duration::from_secs(count.unsigned_abs()));
        if now.saturating_sub(skew) > expires {
            Err(format!("it expired {} ago", seconds(now.saturating_sub(expires))))
        } else if now.saturating_add(skew) < not_before.max(issued) {
            let wait = not_before.max(issued).saturating_sub(now);
            Err(format!("it is not valid until {} from now", seconds(wait)))
        } else {
            Ok(())
        }
    }
}

/// Parses a duration in Go's format or nanoseconds. A negative one disables the leeway, and an empty
/// one and zero stand for `default`, which is Consul's.
pub(super) fn parse_leeway(name: &str, text: &str, default: i64) -> Result<i64, String> {
    if text.starts_with('-') {
        return Ok(0);
    }
    let leeway = match text.parse() {
        Ok(nanos) => Duration::from_nanos(nanos),
        Err(_) if text.is_empty() => Duration::ZERO,
        Err(_) => duration::parse(text).map_err(|error| format!("{name}: {error}"))?,
    };
    match leeway {
        Duration::ZERO => Ok(default),
        leeway if leeway < LEEWAY_MIN => {
            Err(format!("{name}: numbers are nanoseconds: use \"{text}s\" for {text} seconds"))
        }
        leeway => Ok(i64::try_from(leeway.as_secs()).unwrap_or(i64::MAX)),
    }
}

impl ClaimMappings {
    pub(super) fn new(
        values: BTreeMap<String, String>,
        lists: BTreeMap<String, String>,
    ) -> Result<Self, String> {
        for (name, mappings) in [("ClaimMappings", &values), ("ListClaimMappings", &lists)] {
            let mut targets: Vec<&String> = mappings.values().collect();
            targets.sort();
            if let Some(pair) = targets.windows(2).find(|pair| pair[0] == pair[1]) {
                return Err(format!("{name}: several claims are mapped to {:?}", pair[0]));
            }
        }
        Ok(Self { values, lists })
    }

    /// Returns an identity with the same text in every value, and empty lists.
    pub(in crate::acl::login) fn example_identity(&self, value: &str) -> VerifiedIdentity {
        let values = self.values.values().map(|name| (name.as_str().into(), value.into()));
        let lists = self.lists.values().map(|name| (name.as_str().into(), Vec::new()));
        VerifiedIdentity {
            kind: IdentityKind::Claims,
            values: values.collect(),
            lists: lists.collect(),
        }
    }

    /// Returns the attributes of a token. Those of missing claims are missing, too.
    pub(super) fn identity(&self, claims: &Value) -> Result<VerifiedIdentity, String> {
        let (values, lists) = Default::default();
        let mut identity = VerifiedIdentity { kind: IdentityKind::Claims, values, lists };
        for (claim, name) in &self.values {
            if let Some(value) = find(claims, claim) {
                let text = to_text(value)
                    .ok_or_else(|| format!("its claim {claim:?} is not a single value"))?;
                identity.values.insert(name.as_str().into(), text);
            }
        }
        for (claim, name) in &self.lists {
            let items = match find(claims, claim) {
                None => continue,
                Some(Value::Array(items)) => items.as_slice(),
                Some(single) => std::slice::from_ref(single),
            };
            let texts = items.iter().map(to_text).collect::<Option<Vec<Text>>>();
            let mut texts =
                texts.ok_or_else(|| format!("its claim {claim:?} is not a list of values"))?;
            texts.retain(|text| !text.is_empty());
            identity.lists.insert(name.as_str().into(), texts);
        }
        Ok(identity)
    }
}

/// Finds a claim by its name, or by a JSON pointer if that begins with a slash.
fn find<'a>(claims: &'a Value, claim: &str) -> Option<&'a Value> {
    let value = if claim.starts_with('/') { claims.pointer(claim) } else { claims.get(claim) };
    value.filter(|value| !value.is_null())
}

/// Converts a single value to text. Numbers lose their fraction, as in Consul.
fn to_text(value: &Value) -> Option<Text> {
    Some(match value {
        Value::String(text) => text.as_str().into(),
        Value::Bool(flag) => flag.to_string().into(),
        Value::Number(number) if number.is_f64() => {
            let integer = number.as_f64().unwrap_or_default() as i64;
            integer.to_string().into()
        }
        Value::Number(number) => number.to_string().into(),
        Value::Null | Value::Array(_) | Value::Object(_) => return None,
    })
}
