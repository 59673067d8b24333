//! The timeouts of routers and resolvers. As in Consul, zero is the default, and a negative one is none.

use std::time::Duration;

use primitives::duration;
use serde::{Deserialize, Deserializer, Serializer, de::Error};
use serde_json::Value;

/// A timeout that is turned off. It is longer than all others.
pub const NO_TIMEOUT: Duration = Duration::MAX;

/// Returns the amount of a duration below zero, which is a text or a number of nanoseconds.
pub(super) fn negative_duration(value: &Value) -> Option<Duration> {
    let amount = match value {
        Value::String(text) => duration::parse(text.strip_prefix('-')?).ok()?,
        _ => Duration::from_nanos(value.as_i64()?.min(0).unsigned_abs()),
    };
    (!amount.is_zero()).then_some(amount)
}

pub(crate) fn parse(value: &Value) -> Option<Duration> {
    match negative_duration(value) {
        Some(_) => Some(NO_TIMEOUT),
        None => duration::parse(value.as_str()?).ok(),
    }
}

pub(crate) fn serialize<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
    if *time == NO_TIMEOUT {
        to.serialize_str("-1s")
    } else {
        to.serialize_str(&duration::format(*time))
    }
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    parse(&Value::deserialize(from)?).ok_or_else(|| D::Error::custom("expected a duration"))
}
