//! Asks the metadata services of an EC2 instance or an ECS task for the region and the credentials of its role.

use std::{net::IpAddr, time::Duration};

use anyhow::{Context, ensure};
use serde_json::Value;

use super::{
    AwsEnvironment,
    http::{AwsRequest, send_with_retries},
};

/// The services of ECS, and of EKS for IPv4 and IPv6.
const CONTAINER_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];

/// The services run on the same machine. Outside of AWS, nothing answers.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn region(environment: &AwsEnvironment) -> anyhow::Result<String> {
    let Some(url) = environment.get("ECS_CONTAINER_METADATA_URI_V4") else {
        return read_instance(environment, "placement/region").await;
    };
    let request = local_request("GET", &format!("{url}/task"))?;
    let task: Value = serde_json::from_str(&read(environment, request, None).await?)?;
    let region = task["TaskARN"].as_str().and_then(|arn| arn.split(':').nth(3));
    Ok(region.context("the metadata of the task has no ARN")?.to_owned())
}

pub(super) async fn instance_role(environment: &AwsEnvironment) -> anyhow::Result<Value> {
    let role = read_instance(environment, "iam/security-credentials/").await?;
    let document = read_instance(environment, &format!("iam/security-credentials/{role}")).await?;
    Ok(serde_json::from_str(&document)?)
}

/// `None` if this process has no role as a container.
pub(super) fn container_url(environment: &AwsEnvironment) -> Option<String> {
    match environment.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        Some(path) => Some(format!("http://{}{path}", CONTAINER_HOSTS[0])),
        None => environment.get("AWS_CONTAINER_CREDENTIALS_FULL_URI").map(str::to_owned),
    }
}

pub(super) async fn container_role(
    environment: &AwsEnvironment,
    url: &str,
    token: Option<&str>,
) -> anyhow::Result<Value> {
    let request = local_request("GET", url)?;
    ensure!(
        request.uses_tls() || is_local(request.host()),
        "{} is another machine: use HTTPS",
        request.host()
    );
    let header = token.map(|token| ("authorization", token));
    Ok(serde_json::from_str(&read(environment, request, header).await?)?)
}

pub(super) fn is_local(host: &str) -> bool {
    host == "localhost"
        || CONTAINER_HOSTS.contains(&host)
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

async fn read_instance(environment: &AwsEnvironment, path: &str) -> anyhow::Result<String> {
    ensure!(!environment.is_true("AWS_EC2_METADATA_DISABLED"), "AWS_EC2_METADATA_DISABLED is set");
    let service = environment.metadata_endpoint();
    let mut session = local_request("PUT", &format!("{service}/latest/api/token"))?;
    session.headers.push(("x-aws-ec2-metadata-token-ttl-seconds", "60".to_owned()));
    let token = match session.send(environment).await {
        Ok(response) if response.status.is_success() => Some(response.body),
        Ok(response) if !matches!(response.status.as_u16(), 403..=405) => {
            Some(read(environment, session, None).await?)
        }
        // Version 1 of the service needs no token.
        _ => None,
    };
    ensure!(
        token.is_some() || !environment.is_true("AWS_EC2_METADATA_V1_DISABLED"),
        "the metadata service issued no token"
    );
    let request = local_request("GET", &format!("{service}/latest/meta-data/{path}"))?;
    let header = token.as_deref().map(|token| ("x-aws-ec2-metadata-token", token));
    read(environment, request, header).await.context(match token {
        Some(_) => "metadata service",
        None => "the metadata service issued no token (containers need a hop limit of 2)",
    })
}

fn local_request(method: &'static str, url: &str) -> anyhow::Result<AwsRequest> {
    Ok(AwsRequest { timeout: TIMEOUT, may_use_proxy: false, ..AwsRequest::new(method, url)? })
}

async fn read(
    environment: &AwsEnvironment,
    mut request: AwsRequest,
    token: Option<(&'static str, &str)>,
) -> anyhow::Result<String> {
    request.headers.extend(token.map(|(header, token)| (header, token.to_owned())));
    let response =
        send_with_retries(environment, || request.clone(), token.map(|(_, token)| token));
    Ok(response.await?.body.trim().to_owned())
}
