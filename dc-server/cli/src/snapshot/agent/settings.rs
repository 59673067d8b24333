//! Flags and settings of `snapshot agent`. The names are those of Consul Enterprise.

use std::{collections::BTreeMap, env, path::PathBuf, time::Duration};

use anyhow::{Context, ensure};
use primitives::duration;

use crate::{
    aws::{AwsEnvironment, credentials::Credentials},
    flags::{Flag, ParsedArgs},
    logging::{self, LogOptions},
    snapshot::save::SnapshotFormat,
};

/// Shorter intervals are probably a mistake.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Region of compatible storage, which usually has none.
const DEFAULT_REGION: &str = "us-east-1";

pub(super) const FLAGS: fn() -> Vec<Flag> = flags! {
    "aws-access-key-id=id" =>
        "Access key for S3. The default is AWS_ACCESS_KEY_ID, or that of the profile or role.",
    "aws-s3-bucket=name" => "Save the snapshots in this S3 bucket.",
    "aws-s3-enable-kms" => "Let S3 encrypt the snapshots with a key of AWS KMS.",
    "aws-s3-endpoint=url" =>
        "URL of the storage. Environment variable: AWS_S3_ENDPOINT. The default is Amazon S3.",
    "aws-s3-force-path-style" =>
        "Send the name of the bucket in the path. Most compatible storage needs this.",
    "aws-s3-key-prefix=prefix" => "Prefix of the objects. The default is consul-snapshot.",
    "aws-s3-kms-key=id" => "KMS key. The default is that of the account.",
    "aws-s3-region=name" => "Region of the bucket. Environment variable: AWS_REGION.",
    "aws-s3-server-side-encryption" => "Let S3 encrypt the snapshots with its own keys.",
    "aws-s3-static-snapshot-name=name" =>
        "Save all snapshots under this name, for buckets with versioning. Old ones are not deleted.",
    "aws-secret-access-key=key" =>
        "Secret key for S3. Environment variable: AWS_SECRET_ACCESS_KEY.",
    "aws-session-token=token" =>
        "Token of temporary credentials. Environment variable: AWS_SESSION_TOKEN.",
    "config-dir=path" => "Directory with configuration files. Can be repeated.",
    "config-file=path" =>
        "JSON or HCL file with a snapshot_agent object. Flags take precedence. Can be repeated.",
    "deregister-after=duration" =>
        "Remove the service if this process has not run for this time; 0: never. The default is 72h.",
    "interval=duration" => "Interval between snapshots; 0: save one and exit. The default is 1h.",
    "local-path=path" => "Directory for the snapshots. The default is the current one.",
    "local-scratch-path=path" =>
        "Directory for a snapshot until it is uploaded. The default is that for temporary files.",
    "lock-key=key" =>
        "Key of the lock that selects the agent that saves the snapshots. The default is consul-snapshot/lock.",
    "log-level=level" => "Log level: trace, debug, info, warn or err. The default is info.",
    "max-failures=number" =>
        "Let another agent take over after this many failures in sequence. The default is 3.",
    "retain=number" => "Number of snapshots to keep; 0: all. The default is 30.",
    "service=name" => "Name of the registered service. The default is consul-snapshot.",
    "syslog" => "Accepted and ignored: the log is written to standard output.",
    "syslog-facility=name" => "Accepted and ignored, like -syslog.",
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Settings {
    /// `None`: save one snapshot and exit.
    pub(super) interval: Option<Duration>,
    /// Number of snapshots to keep; 0: all.
    pub(super) retain: usize,
    pub(super) format: SnapshotFormat,
    pub(super) max_failures: u32,
    pub(super) lock_key: String,
    pub(super) service: String,
    pub(super) deregister_after: Option<Duration>,
    pub(super) storage: StorageSettings,
    pub(super) log: LogOptions,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StorageSettings {
    /// A directory.
    Local(PathBuf),
    S3(Box<S3Settings>),
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("S3Settings {{ bucket: {bucket:?}, endpoint: {endpoint:?}, .. }}")]
pub(super) struct S3Settings {
    pub(super) bucket: String,
    pub(super) region: String,
    /// A URL.
    pub(super) endpoint: String,
    pub(super) path_style: bool,
    pub(super) key_prefix: String,
    /// Key of all snapshots.
    pub(super) static_name: Option<String>,
    pub(super) server_side_encryption: bool,
    pub(super) enable_kms: bool,
    pub(super) kms_key: Option<String>,
    /// `None`: those of a profile or a role.
    pub(super) credentials: Option<Credentials>,
    pub(super) environment: AwsEnvironment,
    pub(super) scratch_dir: PathBuf,
}

/// Flags and environment variables. Empty values are treated as absent.
struct Options<'a> {
    args: &'a ParsedArgs,
    env: &'a BTreeMap<String, String>,
}

impl Options<'_> {
    fn flag(&self, name: &str) -> Option<String> {
        self.args.text(name).map(str::to_owned)
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.env.get(name).filter(|value| !value.is_empty()).cloned()
    }

    fn number<T: std::str::FromStr>(&self, name: &str, default: T) -> anyhow::Result<T> {
        let Some(text) = self.flag(name) else { return Ok(default) };
        text.parse().ok().with_context(|| format!("-{name}: {text:?} is not a valid number"))
    }

    /// Returns a duration; `None` if it is 0.
    fn duration(&self, name: &str, default: &str) -> anyhow::Result<Option<Duration>> {
        let text = self.flag(name).unwrap_or_else(|| default.to_owned());
        let duration = duration::parse(&text).with_context(|| format!("-{name}"))?;
        Ok(Some(duration).filter(|duration| !duration.is_zero()))
    }
}

impl Settings {
    pub(super) fn new(args: &ParsedArgs, env: &BTreeMap<String, String>) -> anyhow::Result<Self> {
        let options = Options { args, env };
        let text = |name: &str, default: &str| options.flag(name).unwrap_or(default.to_owned());
        let interval = options.duration("interval", "1h")?;
        if let Some(interval) = interval {
            ensure!(interval >= INTERVAL_MIN, "-interval must be at least 1s, or 0 to save once");
        }
        let max_failures = options.number("max-failures", 3)?;
        ensure!(max_failures > 0, "-max-failures must be at least 1");
        let level = logging::parse_level(&text("log-level", "info")).context("-log-level")?;
        let storage = match options.flag("aws-s3-bucket") {
            Some(bucket) => StorageSettings::S3(s3(&options, bucket)?.into()),
            None => StorageSettings::Local(text("local-path", ".").into()),
        };
        Ok(Self {
            interval,
            retain: options.number("retain", 30)?,
            format: SnapshotFormat::from_flags(args)?,
            max_failures,
            lock_key: text("lock-key", "consul-snapshot/lock"),
            service: text("service", "consul-snapshot"),
            deregister_after: options.duration("deregister-after", "72h")?,
            storage,
            log: LogOptions::without_file(level, false),
        })
    }
}

fn s3(options: &Options<'_>, bucket: String) -> anyhow::Result<S3Settings> {
    let setting =
        |flag: &str, variable: &str| options.flag(flag).or_else(|| options.variable(variable));
    let endpoint = setting("aws-s3-endpoint", "AWS_S3_ENDPOINT");
    let environment = AwsEnvironment(options.env.clone());
    let region = options
        .flag("aws-s3-region")
        .or_else(|| environment.region().map(str::to_owned))
        .or_else(|| endpoint.as_ref().map(|_| DEFAULT_REGION.to_owned()));
    let region = region.context("the region is missing: set -aws-s3-region")?;
    let endpoint = environment.endpoint(endpoint.as_deref(), "s3", &region);
    let credentials = Credentials::from_parts([
        setting("aws-access-key-id", "AWS_ACCESS_KEY_ID"),
        setting("aws-secret-access-key", "AWS_SECRET_ACCESS_KEY"),
        setting("aws-session-token", "AWS_SESSION_TOKEN"),
    ])?;
    let key_prefix = options.flag("aws-s3-key-prefix").unwrap_or("consul-snapshot".to_owned());
    Ok(S3Settings {
        bucket,
        region,
        endpoint,
        path_style: options.args.is_set("aws-s3-force-path-style"),
        key_prefix,
        static_name: options.flag("aws-s3-static-snapshot-name"),
        server_side_encryption: options.args.is_set("aws-s3-server-side-encryption"),
        enable_kms: options.args.is_set("aws-s3-enable-kms"),
        kms_key: options.flag("aws-s3-kms-key"),
        credentials,
        environment,
        scratch_dir: options.flag("local-scratch-path").map_or_else(env::temp_dir, PathBuf::from),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::{self, ArgumentCount};

    fn settings(args: &[&str], env: &[(&str, &str)]) -> Result<Settings, String> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let args = flags::parse(&FLAGS(), ArgumentCount::None, &args).unwrap();
        let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Settings::new(&args, &env.collect()).map_err(|error| format!("{error:#}"))
    }

    fn s3(args: &[&str], env: &[(&str, &str)]) -> S3Settings {
        let credentials = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
        let args = [&["-aws-s3-bucket=b"], args].concat();
        match settings(&args, &[&credentials, env].concat()).unwrap().storage {
            StorageSettings::S3(settings) => *settings,
            local => panic!("{local:?}"),
        }
    }

    #[test]
    fn defaults_are_those_of_consul() {
        let settings = settings(&[], &[]).unwrap();
        assert_eq!(settings.interval, Some(Duration::from_secs(3600)));
        assert_eq!(settings.deregister_after, Some(Duration::from_secs(72 * 3600)));
        assert_eq!((settings.retain, settings.max_failures), (30, 3));
        assert_eq!(settings.lock_key, "consul-snapshot/lock");
        assert_eq!(settings.service, "consul-snapshot");
        assert_eq!(settings.storage, StorageSettings::Local(".".into()));
    }

    #[test]
    fn the_endpoint_follows_from_the_region() {
        assert_eq!(
            s3(&["-aws-s3-region=eu-west-1"], &[]).endpoint,
            "https://s3.eu-west-1.amazonaws.com"
        );
        let china = s3(&[], &[("AWS_REGION", "cn-north-1")]);
        assert_eq!(china.endpoint, "https://s3.cn-north-1.amazonaws.com.cn");
        let other = s3(&["-aws-s3-endpoint=minio:9000"], &[]);
        assert_eq!((&*other.endpoint, &*other.region), ("https://minio:9000", DEFAULT_REGION));
    }

    #[test]
    fn secrets_are_not_printed() {
        let settings = s3(&["-aws-s3-region=a", "-aws-session-token=token"], &[]);
        let text = format!("{settings:?}");
        assert!(!text.contains("secret") && !text.contains("token"), "{text}");
    }

    #[test]
    fn invalid_settings_are_errors() {
        for (args, expected) in [
            (&["-interval=1ms"][..], "-interval must be at least 1s, or 0 to save once"),
            (&["-interval=60"], "-interval: time: missing unit in duration \"60\""),
            (&["-max-failures=0"], "-max-failures must be at least 1"),
            (&["-retain=-1"], "-retain: \"-1\" is not a valid number"),
            (&["-aws-s3-bucket=b"], "the region is missing: set -aws-s3-region"),
            (
                &["-aws-s3-bucket=b", "-aws-s3-region=r", "-aws-access-key-id=a"],
                "incomplete credentials: ",
            ),
        ] {
            let error = settings(args, &[]).unwrap_err();
            assert!(error.starts_with(expected), "{args:?}: {error}");
        }
    }
}
