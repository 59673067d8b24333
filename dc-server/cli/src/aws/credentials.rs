//! Finds credentials where the SDKs of AWS do: environment variables, a web identity (EKS), the shared files, the
//! role of the container (ECS), the role of the instance (EC2).
//!
//! A source that is configured but fails is an error, because the next source could be another identity. The default
//! chain of reqsign would go on, so this module asks its providers one by one.

use std::net::IpAddr;

use anyhow::{Context as _, bail, ensure};
use hyper::Uri;
use reqsign_aws_v4::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider,
    IMDSv2CredentialProvider, ProfileCredentialProvider, SharedConfig,
};
use reqsign_core::{Context, ProvideCredential};

use super::AwsEnvironment;

/// Settings of profiles that get their keys in other ways.
const UNSUPPORTED_SETTINGS: [&str; 4] =
    ["role_arn", "credential_process", "sso_session", "sso_start_url"];

/// The services for credentials of ECS, and of EKS for IPv4 and IPv6.
const CONTAINER_HOSTS: [&str; 4] =
    ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]", "localhost"];

/// Never printed.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("hidden")]
pub struct Credentials {
    id: String,
    secret: String,
    token: Option<String>,
}

#[derive(Debug)]
pub(super) struct CredentialSources {
    configured: Option<Credentials>,
    environment: AwsEnvironment,
    sts_endpoint: String,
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

impl CredentialSources {
    pub(super) fn new(
        environment: &AwsEnvironment,
        region: &str,
        configured: Option<Credentials>,
    ) -> Self {
        let sts_endpoint = environment.endpoint(None, "sts", region);
        Self { configured, environment: environment.clone(), sts_endpoint }
    }

    pub(super) async fn find(&self, local: &Context) -> anyhow::Result<Credential> {
        let environment = &self.environment;
        let variables = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
        let keys = match self.configured.clone() {
            None => Credentials::from_parts(variables.map(|name| environment.get(name)))?,
            configured => configured,
        };
        if let Some(Credentials { id, secret, token }) = keys {
            let keys =
                Credential { access_key_id: id, secret_access_key: secret, ..Default::default() };
            return Ok(Credential { session_token: token, ..keys });
        }

        if environment.get("AWS_WEB_IDENTITY_TOKEN_FILE").is_some() {
            let provider = AssumeRoleWithWebIdentityCredentialProvider::new();
            let provider = provider.with_sts_endpoint(&self.sts_endpoint);
            let found = provider.provide_credential(&environment.service_context()).await;
            return found
                .context("cannot use the web identity")?
                .context("AWS_ROLE_ARN is not set");
        }
        if let Some(found) = from_profile(local).await? {
            return Ok(found);
        }

        if let Some(url) = environment.get("AWS_CONTAINER_CREDENTIALS_FULL_URI") {
            ensure!(is_private(&url.parse()?), "{url} is another machine: use HTTPS");
        }
        let found = ECSCredentialProvider::new().provide_credential(local).await;
        if let Some(found) = found.context("cannot use the role of the container")? {
            return Ok(found);
        }

        let mut instance = IMDSv2CredentialProvider::new();
        if !environment.is_true("AWS_EC2_METADATA_V1_DISABLED") {
            instance = instance.with_imdsv1_fallback();
        }
        let found = instance.provide_credential(local).await.map_err(anyhow::Error::from);
        found.and_then(|found| found.context("AWS_EC2_METADATA_DISABLED is set")).context(
            "no credentials for AWS: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the instance a role \
             (containers need a hop limit of 2)",
        )
    }
}

impl ProvideCredential for CredentialSources {
    type Credential = Credential;

    async fn provide_credential(
        &self,
        local: &Context,
    ) -> reqsign_core::Result<Option<Credential>> {
        let found = self.find(local).await;
        found.map(Some).map_err(|error| reqsign_core::Error::config_invalid(format!("{error:#}")))
    }
}

async fn from_profile(context: &Context) -> anyhow::Result<Option<Credential>> {
    let profile = SharedConfig::new().load(context).await?;
    let name = profile.name();
    if let Some(setting) = UNSUPPORTED_SETTINGS.iter().find(|key| profile.get(key).is_some()) {
        bail!(
            "{setting} in the AWS profile {name} is not supported: use access keys, or the role of the instance"
        );
    }
    let found = ProfileCredentialProvider::new().provide_credential(context).await?;
    ensure!(
        found.is_some() || name == "default" || profile.region().is_some(),
        "the AWS profile {name} does not exist: correct AWS_PROFILE"
    );
    Ok(found)
}

/// Tells whether nobody else can read a request to this URL, which carries the token of the container.
pub(super) fn is_private(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default();
    url.scheme_str() == Some("https")
        || CONTAINER_HOSTS.contains(&host)
        || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}
