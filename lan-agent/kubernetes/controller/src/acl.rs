//! Creates the ACL policies and tokens of a cluster, with the management token.
//!
//! The chart generates the secrets, so no program needs permission to write Secrets. What is up to date
//! is not written again, and a token whose secret has been replaced is deleted.

use std::{path::Path, time::Duration};

use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::{
    causeway::Causeway, config::Config, context::Backoff, error::Result, secrets::read_secret,
};

/// The servers may still have to start and to join the primary datacenter. After this time, the Job
/// shows the cause, and starts again.
const TIMEOUT: Duration = Duration::from_secs(240);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Policy {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    /// Missing in lists.
    #[serde(default)]
    rules: String,
}

#[derive(Deserialize)]
struct Token {
    #[serde(rename = "AccessorID")]
    accessor: String,
    #[serde(rename = "SecretID")]
    secret: String,
    #[serde(rename = "Description", default)]
    description: String,
}

pub(crate) async fn set_up(causeway: &Causeway, config: &Config, secrets: &Path) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    let mut backoff = Backoff::default();
    for (purpose, rules) in &config.tokens {
        let name = format!("kubernetes-{}-{purpose}", config.rules.datacenter);
        let secret = read_secret(&secrets.join(purpose))?;
        loop {
            let attempt = async {
                write_policy(causeway, &name, rules).await?;
                write_token(causeway, &name, &secret).await
            };
            let result = attempt.await;
            backoff.record(&result);
            match result {
                Ok(()) => break,
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(error) => warn!(name, %error, "cannot set up a token yet"),
            }
            backoff.wait().await;
        }
        info!(name, "token is set up");
    }
    Ok(())
}

async fn write_policy(causeway: &Causeway, name: &str, rules: &str) -> Result<()> {
    let wanted = json!({"Name": name, "Rules": rules});
    let policies: Vec<Policy> = causeway.get("/v1/acl/policies").await?.value;
    let Some(existing) = policies.iter().find(|policy| policy.name == name) else {
        return causeway.put("/v1/acl/policy", &wanted).await;
    };
    let path = format!("/v1/acl/policy/{}", existing.id);
    if causeway.get::<Policy>(&path).await?.value.rules != rules {
        causeway.put(&path, &wanted).await?;
    }
    Ok(())
}

async fn write_token(causeway: &Causeway, name: &str, secret: &str) -> Result<()> {
    let description = format!("{name}, managed by the Helm chart");
    let mut tokens: Vec<Token> = causeway.get("/v1/acl/tokens").await?.value;
    tokens.retain(|token| token.description == description);
    if tokens.iter().all(|token| token.secret != secret) {
        let token =
            json!({"SecretID": secret, "Description": description, "Policies": [{"Name": name}]});
        causeway.put("/v1/acl/token", &token).await?;
    }
    for replaced in tokens.iter().filter(|token| token.secret != secret) {
        causeway.delete(&format!("/v1/acl/token/{}", replaced.accessor)).await?;
    }
    Ok(())
}
