//! Finds credentials where the SDKs of AWS do: environment variables, a web identity (EKS), the shared files, the
//! role of the container (ECS), the role of the instance (EC2).
//!
//! A source that is configured but fails is an error: the next one could be another identity.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};
use host::files;
use primitives::text;

use super::{
    AwsEnvironment,
    http::{self, AwsRequest},
    metadata,
    xml::Element,
};

/// Longest file with profiles or a token.
const FILE_LEN_MAX: u64 = 1 << 20;

/// Settings of profiles that get their keys in other ways.
const UNSUPPORTED_SETTINGS: [&str; 4] =
    ["role_arn", "credential_process", "sso_session", "sso_start_url"];

/// Never printed.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("hidden")]
pub struct Credentials {
    pub(super) id: String,
    pub(super) secret: String,
    pub(super) token: Option<String>,
}

impl Credentials {
    /// Takes the ID of an access key, its secret, and a session token. `None` if the first two are absent.
    pub(crate) fn from_parts<T: Into<String>>(
        parts: [Option<T>; 3],
    ) -> anyhow::Result<Option<Self>> {
        match parts.map(|part| part.map(Into::into).filter(|text: &String| !text.is_empty())) {
            [Some(id), Some(secret), token] => Ok(Some(Self { id, secret, token })),
            [None, None, _] => Ok(None),
            _ => bail!(
                "incomplete credentials: set both the access key ID and the secret access key"
            ),
        }
    }
}

pub(super) async fn find(
    environment: &AwsEnvironment,
    region: &str,
) -> anyhow::Result<Credentials> {
    let variables = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
    if let Some(found) = Credentials::from_parts(variables.map(|name| environment.get(name)))? {
        return Ok(found);
    }
    if let Some(file) = environment.get("AWS_WEB_IDENTITY_TOKEN_FILE") {
        return assume_role(environment, region, file).await.context("cannot use the web identity");
    }
    if let Some(found) = from_profile(environment)? {
        return Ok(found);
    }
    let document = match metadata::container_url(environment) {
        Some(url) => {
            let file = environment.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
            let token = file.map(read_token).transpose()?;
            let token = token.as_deref().or(environment.get("AWS_CONTAINER_AUTHORIZATION_TOKEN"));
            metadata::container_role(environment, &url, token).await.context("cannot use the role of the container")?
        }
        None => metadata::instance_role(environment).await.context(
            "no credentials for AWS: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the instance a role",
        )?,
    };
    let parts = ["AccessKeyId", "SecretAccessKey", "Token"].map(|name| document[name].as_str());
    Credentials::from_parts(parts)?
        .with_context(|| format!("the role has no credentials: code {}", document["Code"]))
}

async fn assume_role(
    environment: &AwsEnvironment,
    region: &str,
    token_file: &str,
) -> anyhow::Result<Credentials> {
    let token = read_token(token_file)?;
    let parameters = [
        ("Action", "AssumeRoleWithWebIdentity"),
        ("Version", "2011-06-15"),
        ("RoleArn", environment.get("AWS_ROLE_ARN").context("AWS_ROLE_ARN is not set")?),
        ("RoleSessionName", environment.get("AWS_ROLE_SESSION_NAME").unwrap_or("causeway")),
        ("WebIdentityToken", &token),
    ];
    let request = AwsRequest::form(&environment.endpoint(None, "sts", region), &parameters)?;
    let response = http::send_with_retries(environment, || request.clone(), Some(&token)).await?;
    let root = Element::parse(&response.body).unwrap_or_default();
    let found = root.find(&["AssumeRoleWithWebIdentityResult", "Credentials"]).pop();
    let parts = ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(|name| found?.text(name));
    Credentials::from_parts(parts)?.context("unexpected response of STS")
}

fn from_profile(environment: &AwsEnvironment) -> anyhow::Result<Option<Credentials>> {
    let profile = environment.get("AWS_PROFILE").unwrap_or("default");
    let mut settings = BTreeMap::new();
    for (variable, name) in
        [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")]
    {
        let text = match (environment.get(variable), environment.get("HOME")) {
            (Some(file), _) => read(Path::new(file))?,
            // Services often have no access to their home directory.
            (None, Some(home)) => {
                read(&PathBuf::from_iter([home, ".aws", name])).unwrap_or_default()
            }
            (None, None) => None,
        };
        settings.extend(profile_settings(&text.unwrap_or_default(), profile));
    }
    if let Some(name) = UNSUPPORTED_SETTINGS.iter().find(|name| settings.contains_key(**name)) {
        bail!(
            "{name} in the AWS profile {profile} is not supported: use access keys, or the role of the instance"
        );
    }
    if settings.is_empty() && profile != "default" {
        bail!("the AWS profile {profile} does not exist: correct AWS_PROFILE");
    }
    let names = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
    Credentials::from_parts(names.map(|name| settings.remove(name)))
}

/// Returns the settings in the section `[NAME]` or `[profile NAME]`.
fn profile_settings(text: &str, profile: &str) -> Vec<(String, String)> {
    let mut settings = Vec::new();
    let mut is_selected = false;
    for line in text.lines().map(|line| line.split(['#', ';']).next().unwrap_or_default().trim()) {
        if let Some(section) = line.strip_prefix('[') {
            is_selected =
                section.trim_end_matches(']').trim_start_matches("profile ").trim() == profile;
        } else if is_selected && let Some((name, value)) = line.split_once('=') {
            settings.push((name.trim().to_ascii_lowercase(), value.trim().to_owned()));
        }
    }
    settings
}

fn read_token(file: &str) -> anyhow::Result<String> {
    Ok(read(Path::new(file))?.with_context(|| format!("{file} does not exist"))?.trim().to_owned())
}

fn read(file: &Path) -> anyhow::Result<Option<String>> {
    let bytes = files::read(file, FILE_LEN_MAX);
    Ok(bytes.with_context(|| format!("cannot read {}", file.display()))?.map(text::decode_lossy))
}
