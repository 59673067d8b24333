//! The encoded forms of records whose meaning has changed between releases. Decoding converts them, so no other module knows
//! an earlier form.
//!
//! The previous release must be able to read what this one writes, during a rolling upgrade and after going back.

use std::num::NonZeroU64;

use api::catalog::Text;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{
    failovers::{CeilingCause, ReturnPhase, ServiceFailover, StoredCeiling},
    sizes::TargetSize,
};

/// Encodes and decodes each record through its encoded form.
macro_rules! encode_as {
    ($($record:ty => $encoded:ty),*) => {$(
        impl Serialize for $record {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                <$encoded>::from(Clone::clone(self)).serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for $record {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                <$encoded>::deserialize(deserializer).map(Self::from)
            }
        }
    )*};
}

encode_as!(ServiceFailover => EncodedFailover, StoredCeiling => EncodedCeiling, TargetSize => EncodedSize);

/// A [`ServiceFailover`]. Releases before 0.4 stored no ceilings, but the targets that lookups had left.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct EncodedFailover {
    #[serde(rename = "c", skip_serializing_if = "Vec::is_empty")]
    ceilings: Vec<StoredCeiling>,
    /// The unchecked target, or before 0.4 the target that answers. Release 0.6 requires a target in every record.
    #[serde(rename = "t")]
    target: Text,
    #[serde(rename = "k", skip_serializing_if = "std::ops::Not::not")]
    ignores_checks: bool,
    /// Each with its number of instances.
    #[serde(rename = "b", skip_serializing)]
    left: Vec<(Text, u32)>,
    #[serde(rename = "r", skip_serializing)]
    returning: Option<ReturningLookups>,
    #[serde(rename = "a", skip_serializing)]
    may_return: bool,
}

#[derive(Deserialize)]
struct ReturningLookups {
    #[serde(rename = "t")]
    target: Text,
    #[serde(rename = "p")]
    percent: u8,
}

/// A [`StoredCeiling`], whose cause and phase are flags.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct EncodedCeiling {
    #[serde(rename = "t")]
    target: Text,
    #[serde(rename = "p")]
    percent: u8,
    #[serde(rename = "r", skip_serializing_if = "std::ops::Not::not")]
    is_rising: bool,
    #[serde(rename = "a", skip_serializing_if = "std::ops::Not::not")]
    may_return: bool,
    #[serde(rename = "c", skip_serializing_if = "std::ops::Not::not")]
    follows_connection: bool,
    #[serde(rename = "e", skip_serializing_if = "std::ops::Not::not")]
    follows_errors: bool,
    #[serde(rename = "d", skip_serializing_if = "std::ops::Not::not")]
    follows_deployment: bool,
    #[serde(rename = "w", skip_serializing_if = "std::ops::Not::not")]
    follows_remote_wait: bool,
    #[serde(rename = "f")]
    relapses: u8,
}

/// A [`TargetSize`]. Releases before 0.7 stored the last count of the instances, and what had become of the missing ones. This
/// release writes the count of a target that has its size.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct EncodedSize {
    #[serde(rename = "h")]
    healthy: Amount,
    #[serde(rename = "u", skip_serializing_if = "Amount::is_empty")]
    unhealthy: Amount,
    #[serde(rename = "r", skip_serializing_if = "Option::is_none")]
    removed: Option<NonZeroU64>,
    /// Release 0.6 takes the instances with a higher create index for additions to the count.
    #[serde(rename = "i")]
    newest: u64,
    /// The unhealthy instances that were missing.
    #[serde(rename = "f", skip_serializing)]
    failed: u64,
    /// Instances that were deregistered after they had failed.
    #[serde(rename = "g", skip_serializing)]
    lost: Amount,
    /// Instances that were deregistered while passing, and were missing under a proportional policy.
    #[serde(rename = "l", skip_serializing)]
    left: Amount,
    /// The same under any policy. They were only missing with `awaits_stopped`.
    #[serde(rename = "s", skip_serializing)]
    stopped: u64,
    #[serde(rename = "e", skip_serializing)]
    awaits_stopped: bool,
    /// The size according to the backup of a rebuilt datacenter.
    #[serde(rename = "b", skip_serializing)]
    in_backup: u64,
}

/// A number of instances, and the sum of their weights.
#[derive(Default, Serialize, Deserialize)]
struct Amount {
    #[serde(rename = "n")]
    instances: u64,
    #[serde(rename = "w")]
    weight: u64,
}

impl Amount {
    fn is_empty(&self) -> bool {
        self.instances == 0
    }
}

impl From<EncodedFailover> for ServiceFailover {
    fn from(encoded: EncodedFailover) -> Self {
        let EncodedFailover { ceilings, target, ignores_checks, left, returning, may_return } =
            encoded;
        if ignores_checks || !ceilings.is_empty() {
            return Self { ceilings, unchecked_target: ignores_checks.then_some(target) };
        }

        let ceiling = |target: Text| {
            let returning = returning.as_ref().filter(|returning| returning.target == target);
            let percent = returning.map_or(0, |returning| returning.percent.min(99));
            let phase = phase(returning.is_some(), may_return);
            StoredCeiling { target, percent, phase, ..StoredCeiling::default() }
        };
        let left = left.into_iter().map(|(name, _)| name).filter(|name| *name != target);
        Self { ceilings: left.map(ceiling).collect(), unchecked_target: None }
    }
}

impl From<ServiceFailover> for EncodedFailover {
    fn from(ServiceFailover { ceilings, unchecked_target }: ServiceFailover) -> Self {
        let ignores_checks = unchecked_target.is_some();
        let target = unchecked_target.or_else(|| Some(ceilings.first()?.target.clone()));
        Self { ceilings, target: target.unwrap_or_default(), ignores_checks, ..Self::default() }
    }
}

impl From<EncodedCeiling> for StoredCeiling {
    fn from(encoded: EncodedCeiling) -> Self {
        let cause = match encoded {
            EncodedCeiling { follows_connection: true, .. } => CeilingCause::Connection,
            EncodedCeiling { follows_errors: true, .. } => CeilingCause::Errors,
            EncodedCeiling { follows_deployment: true, .. } => CeilingCause::Deployment,
            EncodedCeiling { follows_remote_wait: true, .. } => CeilingCause::RemoteWait,
            _ => CeilingCause::Failure,
        };
        let phase = phase(encoded.is_rising, encoded.may_return);
        let EncodedCeiling { target, percent, relapses, .. } = encoded;
        Self { target, percent, cause, phase, relapses }
    }
}

impl From<StoredCeiling> for EncodedCeiling {
    fn from(StoredCeiling { target, percent, cause, phase, relapses }: StoredCeiling) -> Self {
        Self {
            target,
            percent,
            is_rising: phase == ReturnPhase::Rising,
            may_return: phase != ReturnPhase::Waiting,
            follows_connection: cause == CeilingCause::Connection,
            follows_errors: cause == CeilingCause::Errors,
            follows_deployment: cause == CeilingCause::Deployment,
            follows_remote_wait: cause == CeilingCause::RemoteWait,
            relapses,
        }
    }
}

impl From<EncodedSize> for TargetSize {
    fn from(encoded: EncodedSize) -> Self {
        let EncodedSize { healthy, unhealthy, failed, lost, left, .. } = encoded;
        let stopped = if encoded.awaits_stopped { encoded.stopped } else { 0 };
        let missing = failed + lost.instances + stopped.max(left.instances);
        let instances = encoded.in_backup.max(healthy.instances + missing);

        let spare = unhealthy.instances.saturating_sub(failed);
        let sample = [healthy, unhealthy, lost].into_iter().find(|amount| !amount.is_empty());
        let weight = sample.map_or(instances, |known| instances * known.weight / known.instances);
        Self { instances, weight, spare, removed: encoded.removed.map_or(0, NonZeroU64::get) }
    }
}

impl From<TargetSize> for EncodedSize {
    fn from(TargetSize { instances, weight, spare, removed }: TargetSize) -> Self {
        let spare_weight = (spare * weight).checked_div(instances).unwrap_or(spare);
        Self {
            healthy: Amount { instances, weight },
            unhealthy: Amount { instances: spare, weight: spare_weight },
            removed: NonZeroU64::new(removed),
            newest: u64::MAX,
            ..Self::default()
        }
    }
}

fn phase(is_rising: bool, may_return: bool) -> ReturnPhase {
    match (is_rising, may_return) {
        (true, _) => ReturnPhase::Rising,
        (false, true) => ReturnPhase::Permitted,
        (false, false) => ReturnPhase::Waiting,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_flags_of_a_ceiling_keep_their_meaning() {
        for (flag, cause, phase) in [
            ("r", CeilingCause::Failure, ReturnPhase::Rising),
            ("a", CeilingCause::Failure, ReturnPhase::Permitted),
            ("c", CeilingCause::Connection, ReturnPhase::Waiting),
            ("e", CeilingCause::Errors, ReturnPhase::Waiting),
        ] {
            let written = json!({ "t": "web in dc1", "p": 30, "n": 10, "f": 1, flag: true });
            let target = "web in dc1".into();
            let ceiling = StoredCeiling { target, percent: 30, cause, phase, relapses: 1 };
            assert_eq!(from_value::<StoredCeiling>(written).unwrap(), ceiling);
            assert_eq!(json!(ceiling)[flag], true);
        }
    }

    #[test]
    fn a_target_that_lookups_had_left_still_waits_for_its_operator() {
        let written = json!({ "t": "web in dc2", "b": [["web in dc1", 3], ["web in dc2", 1]] });
        let record: ServiceFailover = from_value(written).unwrap();
        let waiting = StoredCeiling { target: "web in dc1".into(), ..StoredCeiling::default() };
        assert_eq!(record.ceilings, [waiting]);
        assert_eq!(from_value::<ServiceFailover>(json!(record)).unwrap(), record);
    }

    #[test]
    fn a_size_is_the_healthy_and_the_missing_instances_of_the_last_count() {
        let amount = |instances: u64| json!({ "n": instances, "w": 10 * instances });
        for (written, instances, spare) in [
            (json!({ "h": amount(4), "u": amount(5), "f": 3, "g": amount(1) }), 8, 2),
            (json!({ "h": amount(4), "s": 6, "a": 2, "j": 2 }), 4, 0),
            (json!({ "g": amount(1), "s": 6, "e": true }), 7, 0),
            (json!({ "h": amount(4), "l": amount(6), "s": 6, "e": true }), 10, 0),
            (json!({ "u": amount(3) }), 0, 3),
        ] {
            let size = TargetSize { instances, weight: 10 * instances, spare, removed: 0 };
            assert_eq!(from_value::<TargetSize>(written).unwrap(), size);
            let size = TargetSize { removed: instances / 2, ..size };
            assert_eq!(from_value::<TargetSize>(json!(size)).unwrap(), size);
        }
    }
}
