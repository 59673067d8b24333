//! The settings of autopilot as JSON, in Consul's format.
//!
//! Settings for features of Consul Enterprise are returned with their defaults. Other values are
//! rejected.

use std::{collections::BTreeMap, time::Duration};

use api::rpc::RpcError;
use primitives::duration;
use serde::{Deserialize, Deserializer, Serialize, de::Error, de::IgnoredAny};
use serde_json::Value;
use state::{ReplicatedState, autopilot::AutopilotSettings};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SettingsView {
    cleanup_dead_servers: bool,
    last_contact_threshold: String,
    max_trailing_logs: u64,
    min_quorum: u32,
    server_stabilization_time: String,
    redundancy_zone_tag: &'static str,
    disable_upgrade_migration: bool,
    upgrade_version_tag: &'static str,
    create_index: u64,
    modify_index: u64,
}

pub(super) fn view(settings: &AutopilotSettings, state: &ReplicatedState) -> SettingsView {
    SettingsView {
        cleanup_dead_servers: settings.cleanup_dead_servers,
        last_contact_threshold: duration::format(settings.last_contact_threshold),
        max_trailing_logs: settings.max_trailing_logs,
        min_quorum: settings.min_quorum,
        server_stabilization_time: duration::format(settings.server_stabilization_time),
        redundancy_zone_tag: "",
        disable_upgrade_migration: false,
        upgrade_version_tag: "",
        create_index: state.autopilot().create_index(),
        modify_index: state.autopilot().modify_index(),
    }
}

/// The settings as clients send them. Missing ones have their defaults.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct SettingsBody {
    #[serde(rename = "cleanupdeadservers")]
    cleanup_dead_servers: Option<bool>,
    #[serde(rename = "lastcontactthreshold", deserialize_with = "go_duration")]
    last_contact_threshold: Option<Duration>,
    #[serde(rename = "maxtrailinglogs")]
    max_trailing_logs: Option<u64>,
    #[serde(rename = "minquorum")]
    min_quorum: Option<u32>,
    #[serde(rename = "serverstabilizationtime", deserialize_with = "go_duration")]
    server_stabilization_time: Option<Duration>,
    #[serde(rename = "redundancyzonetag")]
    redundancy_zone_tag: String,
    #[serde(rename = "disableupgrademigration")]
    disable_upgrade_migration: bool,
    #[serde(rename = "upgradeversiontag")]
    upgrade_version_tag: String,
    #[serde(rename = "createindex")]
    _create_index: IgnoredAny,
    #[serde(rename = "modifyindex")]
    _modify_index: IgnoredAny,
}

/// Reads a duration such as `"10s"`, or a number of nanoseconds.
fn go_duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(text) => duration::parse(&text).map(Some).map_err(D::Error::custom),
        Value::Number(nanos) if nanos.is_u64() => Ok(nanos.as_u64().map(Duration::from_nanos)),
        other => Err(D::Error::custom(format!("{other} is not a duration such as \"10s\""))),
    }
}

/// Parses the settings. As in Consul, the case of the names does not matter.
pub(super) fn parse(text: &str) -> Result<AutopilotSettings, RpcError> {
    let invalid = |error: String| RpcError::Bad(format!("Error parsing autopilot config: {error}"));
    let fields: BTreeMap<String, Value> =
        serde_json::from_str(text).map_err(|error| invalid(error.to_string()))?;
    let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
    let fields = fields.map(|(name, value)| (name.to_lowercase(), value)).collect();
    let body: SettingsBody = serde_json::from_value(Value::Object(fields))
        .map_err(|error| invalid(error.to_string()))?;
    for (name, is_set) in [
        ("RedundancyZoneTag", !body.redundancy_zone_tag.is_empty()),
        ("DisableUpgradeMigration", body.disable_upgrade_migration),
        ("UpgradeVersionTag", !body.upgrade_version_tag.is_empty()),
    ] {
        if is_set {
            return Err(invalid(format!(
                "{name} is not supported: it is a feature of Consul Enterprise"
            )));
        }
    }
    let defaults = AutopilotSettings::default();
    Ok(AutopilotSettings {
        cleanup_dead_servers: body.cleanup_dead_servers.unwrap_or(defaults.cleanup_dead_servers),
        last_contact_threshold: body
            .last_contact_threshold
            .unwrap_or(defaults.last_contact_threshold),
        max_trailing_logs: body.max_trailing_logs.unwrap_or(defaults.max_trailing_logs),
        min_quorum: body.min_quorum.unwrap_or(defaults.min_quorum),
        server_stabilization_time: body
            .server_stabilization_time
            .unwrap_or(defaults.server_stabilization_time),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returned_settings_are_accepted_again() {
        let settings = AutopilotSettings {
            cleanup_dead_servers: false,
            last_contact_threshold: Duration::from_millis(1500),
            max_trailing_logs: 7,
            min_quorum: 3,
            server_stabilization_time: Duration::from_secs(90),
        };
        let text = serde_json::to_string(&view(&settings, &ReplicatedState::default())).unwrap();
        assert!(text.contains(r#""LastContactThreshold":"1.5s""#), "{text}");
        assert_eq!(parse(&text).unwrap(), settings);
    }

    #[test]
    fn missing_settings_have_their_defaults() {
        let settings = parse(r#"{"maxtrailinglogs": 9, "LastContactThreshold": 1000000}"#).unwrap();
        let expected = AutopilotSettings {
            max_trailing_logs: 9,
            last_contact_threshold: Duration::from_millis(1),
            ..AutopilotSettings::default()
        };
        assert_eq!(settings, expected);
    }

    #[test]
    fn invalid_settings_are_rejected_with_the_reason() {
        for (text, reason) in [
            ("[]", "expected a map"),
            (r#"{"MaxTrailingLog": 5}"#, "unknown field `maxtrailinglog`"),
            (r#"{"MinQuorum": -1}"#, "invalid value"),
            (r#"{"LastContactThreshold": "10"}"#, "missing unit in duration"),
            (r#"{"LastContactThreshold": true}"#, "true is not a duration"),
            (r#"{"RedundancyZoneTag": "zone"}"#, "RedundancyZoneTag is not supported"),
        ] {
            let RpcError::Bad(error) = parse(text).unwrap_err() else { panic!("{text}") };
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
