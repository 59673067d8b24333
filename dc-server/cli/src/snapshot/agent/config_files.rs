//! Configuration files of `snapshot agent`, in the format of Consul Enterprise.
//!
//! Each setting corresponds to a flag. The settings are added to the command line, where explicit
//! flags take precedence. Settings without support may only have empty values, because Consul's
//! documentation lists all of them like this.

use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use crate::{config_text, flags::ParsedArgs};

/// The block with the settings. A file may also contain the configuration of an agent.
const BLOCK: &str = "snapshot_agent";

/// Settings and their flags.
const SETTINGS: [(&str, &str); 32] = [
    ("http_addr", "http-addr"),
    ("token", "token"),
    ("datacenter", "datacenter"),
    ("ca_file", "ca-file"),
    ("ca_path", "ca-path"),
    ("cert_file", "client-cert"),
    ("key_file", "client-key"),
    ("tls_server_name", "tls-server-name"),
    ("log.level", "log-level"),
    ("log.enable_syslog", "syslog"),
    ("log.syslog_facility", "syslog-facility"),
    ("snapshot.interval", "interval"),
    ("snapshot.retain", "retain"),
    ("snapshot.stale", "stale"),
    ("snapshot.service", "service"),
    ("snapshot.deregister_after", "deregister-after"),
    ("snapshot.lock_key", "lock-key"),
    ("snapshot.max_failures", "max-failures"),
    ("snapshot.local_scratch_path", "local-scratch-path"),
    ("local_storage.path", "local-path"),
    ("aws_storage.access_key_id", "aws-access-key-id"),
    ("aws_storage.secret_access_key", "aws-secret-access-key"),
    ("aws_storage.session_token", "aws-session-token"),
    ("aws_storage.s3_region", "aws-s3-region"),
    ("aws_storage.s3_endpoint", "aws-s3-endpoint"),
    ("aws_storage.s3_bucket", "aws-s3-bucket"),
    ("aws_storage.s3_key_prefix", "aws-s3-key-prefix"),
    ("aws_storage.s3_server_side_encryption", "aws-s3-server-side-encryption"),
    ("aws_storage.s3_static_snapshot_name", "aws-s3-static-snapshot-name"),
    ("aws_storage.s3_force_path_style", "aws-s3-force-path-style"),
    ("aws_storage.s3_enable_kms", "aws-s3-enable-kms"),
    ("aws_storage.s3_kms_key", "aws-s3-kms-key"),
];

/// Settings of Consul that have no effect here.
const IGNORED: [&str; 1] = ["license_path"];

/// Adds the settings of `-config-file` and `-config-dir` to the command line.
pub(super) fn apply(args: &mut ParsedArgs) -> anyhow::Result<()> {
    let is_path = |flag: &str| matches!(flag, "config-file" | "config-dir");
    let paths = args.flags.iter().filter(|(flag, _)| is_path(flag));
    let paths: Vec<PathBuf> = paths.map(|(_, path)| path.into()).collect();
    if paths.is_empty() {
        return Ok(());
    }
    let mut settings = Vec::new();
    let mut has_block = false;
    for text in config_text::read(&paths, None)? {
        let value = config_text::parse_value(&text.name, text.body)?;
        for block in config_text::blocks(&value[BLOCK]) {
            has_block = true;
            add_settings("", block, &mut settings).with_context(|| text.name.clone())?;
        }
    }
    ensure!(has_block, "no configuration file contains a {BLOCK} object");
    // The last value of a flag is used.
    settings.append(&mut args.flags);
    args.flags = settings;
    Ok(())
}

fn add_settings(
    parent: &str,
    block: &Value,
    settings: &mut Vec<(&'static str, String)>,
) -> anyhow::Result<()> {
    let Value::Object(block) = block else { bail!("{BLOCK}{parent}: expected an object") };
    for (name, value) in block {
        let path = if parent.is_empty() { name.clone() } else { format!("{parent}.{name}") };
        let text = match value {
            Value::Object(_) | Value::Array(_) => {
                for block in config_text::blocks(value) {
                    add_settings(&path, block, settings)?;
                }
                continue;
            }
            Value::Null => continue,
            Value::String(text) => text.clone(),
            Value::Bool(_) | Value::Number(_) => value.to_string(),
        };
        let flag = SETTINGS.iter().find(|(setting, _)| *setting == path).map(|(_, flag)| *flag);
        match flag {
            _ if text.is_empty() || IGNORED.contains(&path.as_str()) => {}
            Some(flag) => settings.push((flag, text)),
            None if text == "false" => {}
            None => bail!(
                "{BLOCK}.{path} is not supported: snapshots are saved to a directory or to \
                 S3-compatible storage, with a static token and static credentials"
            ),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;
    use crate::{Api, api_client, flags, snapshot::agent::COMMAND};

    fn apply_file(name: &str, text: &str, args: &[&str]) -> anyhow::Result<ParsedArgs> {
        let dir = tempfile::tempdir()?;
        let path: &Path = &dir.path().join(name);
        fs::write(path, text)?;
        let mut known = (COMMAND.flags)();
        known.extend(api_client::flags(Api::Datacenter));
        let file = format!("-config-file={}", path.display());
        let args: Vec<String> = args.iter().map(|it| (*it).to_owned()).chain([file]).collect();
        let mut args = flags::parse(&known, COMMAND.arguments, &args)?;
        apply(&mut args)?;
        Ok(args)
    }

    #[test]
    fn every_setting_has_a_flag() {
        let mut known = (COMMAND.flags)();
        known.extend(api_client::flags(Api::Datacenter));
        for (setting, flag) in SETTINGS {
            assert!(known.iter().any(|known| known.name == flag), "{setting}: -{flag}");
        }
    }

    #[test]
    fn flags_take_precedence_over_files() {
        let hcl = "snapshot_agent { snapshot { interval = \"5m\" retain = 7 stale = true } }";
        let args = apply_file("a.hcl", hcl, &["-retain=9"]).unwrap();
        let value = |flag| args.value(flag).unwrap();
        assert_eq!((value("interval"), value("retain"), value("stale")), ("5m", "9", "true"));
    }

    #[test]
    fn a_boolean_may_be_text() {
        let hcl = "snapshot_agent { snapshot { stale = \"1\" } }";
        assert!(apply_file("a.hcl", hcl, &[]).unwrap().is_set("stale"));
    }

    #[test]
    fn empty_values_of_unsupported_settings_are_accepted() {
        let json = r#"{ "datacenter": "dc1", "snapshot_agent": {
            "license_path": "/a", "login": { "auth_method": "", "meta": {} },
            "azure_blob_storage": { "account_name": "" }, "aws_storage": { "s3_bucket": "b" } } }"#;
        let args = apply_file("a.json", json, &[]).unwrap();
        assert_eq!((args.value("aws-s3-bucket"), args.value("datacenter")), (Some("b"), None));
        let json = r#"{ "snapshot_agent": { "google_storage": { "bucket": "b" } } }"#;
        let error = format!("{:#}", apply_file("a.json", json, &[]).unwrap_err());
        assert!(error.contains("snapshot_agent.google_storage.bucket is not supported"), "{error}");
    }

    #[test]
    fn a_file_for_another_program_is_an_error() {
        let error = apply_file("a.json", r#"{ "datacenter": "dc1" }"#, &[]).unwrap_err();
        assert_eq!(error.to_string(), "no configuration file contains a snapshot_agent object");
    }
}
