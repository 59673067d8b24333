//! `provider=aws`: the addresses of the running EC2 instances or ECS tasks that have a tag.
//!
//! A page can be empty although others follow. If one fails, there is no result.

use std::{collections::BTreeMap, net::IpAddr};

use anyhow::{Context, bail};
use hyper::Request;
use reqsign_aws_v4::IMDSv2RegionProvider;
use serde_json::{Value, json};

use super::{
    AwsClient, AwsEnvironment,
    credentials::Credentials,
    http::{AwsRequest, encode_query},
    xml::Element,
};
use crate::{response::list, secret_pairs};

/// Entries per request, the limit of ECS.
const PAGE_LEN: usize = 100;

/// Maximum number of requests for one list.
const PAGES_MAX: usize = 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AwsQuery {
    tag_key: String,
    tag_value: String,
    service: AwsService,
    region: Option<String>,
    endpoint: Option<String>,
    credentials: Option<Credentials>,
    /// Names that can be printed.
    unknown_keys: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum AwsService {
    Ec2(AddressType),
    Ecs { cluster: Option<String>, family: Option<String> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AddressType {
    PrivateV4,
    PublicV4,
    PublicV6,
}

struct Search<'a> {
    query: &'a AwsQuery,
    client: AwsClient,
    url: String,
}

impl AwsQuery {
    /// Reads Consul's keys, without `provider`.
    pub fn new(mut keys: BTreeMap<String, String>) -> anyhow::Result<Self> {
        let mut take = |key: &str| keys.remove(key).filter(|value| !value.is_empty());
        let address = match take("addr_type").as_deref() {
            None | Some("private_v4") => AddressType::PrivateV4,
            Some("public_v4") => AddressType::PublicV4,
            Some("public_v6") => AddressType::PublicV6,
            Some(_) => bail!("addr_type must be private_v4, public_v4 or public_v6"),
        };
        let tasks = AwsService::Ecs { cluster: take("ecs_cluster"), family: take("ecs_family") };
        Ok(Self {
            service: match take("service").as_deref() {
                None | Some("ec2") => AwsService::Ec2(address),
                Some("ecs") if address == AddressType::PrivateV4 => tasks,
                Some(_) => bail!("service must be ec2, or ecs with addr_type=private_v4"),
            },
            tag_key: take("tag_key").context("provider=aws requires tag_key")?,
            tag_value: take("tag_value").context("provider=aws requires tag_value")?,
            region: take("region"),
            endpoint: take("endpoint"),
            credentials: Credentials::from_parts(
                ["access_key_id", "secret_access_key", "session_token"].map(take),
            )?,
            unknown_keys: keys.keys().map(|key| secret_pairs::key_name(key).to_owned()).collect(),
        })
    }

    /// Returns a warning if there are unknown keys, which have no effect, as in Consul.
    pub fn warning(&self) -> Option<String> {
        let unknown = self.unknown_keys.join(", ");
        (!self.unknown_keys.is_empty()).then(|| {
            format!(
                "provider=aws ignores an unknown key ({unknown}): use tag_key, tag_value, region, addr_type, \
                 endpoint, access_key_id, secret_access_key, session_token, service, ecs_cluster and ecs_family"
            )
        })
    }

    /// Describes the query without its credentials.
    pub fn label(&self) -> String {
        format!("provider=aws tag_key={} tag_value={}", self.tag_key, self.tag_value)
    }

    pub async fn addresses(&self, environment: AwsEnvironment) -> anyhow::Result<Vec<IpAddr>> {
        let region = match self.region.as_deref().or(environment.region()) {
            Some(region) => region.to_owned(),
            None => own_region(&environment).await.context("unknown region: add region=NAME")?,
        };
        let search = |service| Search {
            query: self,
            url: environment.endpoint(self.endpoint.as_deref(), service, &region),
            client: AwsClient::new(environment, service, &region, self.credentials.clone()),
        };
        match &self.service {
            AwsService::Ec2(address) => {
                search("ec2").instances(*address).await.context("ec2:DescribeInstances")
            }
            AwsService::Ecs { cluster, family } => {
                search("ecs").tasks(cluster.as_deref(), family.as_deref()).await
            }
        }
    }
}

impl Search<'_> {
    async fn instances(&self, address: AddressType) -> anyhow::Result<Vec<IpAddr>> {
        let tag = format!("tag:{}", self.query.tag_key);
        let page_len = PAGE_LEN.to_string();
        let mut found = Vec::new();
        let mut next: Option<String> = None;
        for _ in 0..PAGES_MAX {
            let mut parameters = vec![
                ("Action", "DescribeInstances"),
                ("Version", "2016-11-15"),
                ("MaxResults", &page_len),
                ("Filter.1.Name", &tag),
                ("Filter.1.Value.1", &self.query.tag_value),
                ("Filter.2.Name", "instance-state-name"),
                ("Filter.2.Value.1", "running"),
            ];
            parameters.extend(next.as_deref().map(|token| ("NextToken", token)));
            let form = ("content-type", "application/x-www-form-urlencoded".to_owned());
            let mut request = AwsRequest::new("POST", &self.url, &[form])?;
            request.body = encode_query(&parameters).into();
            let response = self.client.send(request).await?;
            let page =
                Element::parse(&response.body).filter(|it| it.name == "DescribeInstancesResponse");
            let page = page.context("unexpected response")?;
            found.extend(address.select(&page));
            next = page.text("nextToken").map(str::to_owned);
            if next.is_none() {
                return Ok(found);
            }
        }
        bail!("more than {PAGES_MAX} pages")
    }

    async fn tasks(
        &self,
        cluster: Option<&str>,
        family: Option<&str>,
    ) -> anyhow::Result<Vec<IpAddr>> {
        let clusters = match cluster {
            Some(cluster) => vec![json!(cluster)],
            None => self.list("ListClusters", json!({}), "clusterArns").await?,
        };
        let tag = json!({ "key": self.query.tag_key, "value": self.query.tag_value });
        let mut found = Vec::new();
        for cluster in clusters {
            let mut filter = json!({ "cluster": cluster, "desiredStatus": "RUNNING" });
            if let Some(family) = family {
                filter["family"] = family.into();
            }
            for names in self.list("ListTasks", filter, "taskArns").await?.chunks(PAGE_LEN) {
                let input = json!({ "cluster": cluster, "tasks": names, "include": ["TAGS"] });
                let tasks = self.list("DescribeTasks", input, "tasks").await?;
                let tagged = tasks.iter().filter(|task| list(task, "tags").contains(&tag));
                found.extend(tagged.filter_map(task_address));
            }
        }
        Ok(found)
    }

    /// Calls ECS, and returns the entries in `field` of all pages.
    async fn list(
        &self,
        action: &str,
        mut input: Value,
        field: &str,
    ) -> anyhow::Result<Vec<Value>> {
        let mut request = AwsRequest::new(
            "POST",
            &self.url,
            &[
                ("content-type", "application/x-amz-json-1.1".to_owned()),
                ("x-amz-target", format!("AmazonEC2ContainerServiceV20141113.{action}")),
            ],
        )?;
        let mut found = Vec::new();
        for _ in 0..PAGES_MAX {
            request.body = input.to_string().into();
            let response = self.client.send(request.clone()).await;
            let page: Value = response
                .and_then(|it| Ok(serde_json::from_str(&it.body)?))
                .with_context(|| format!("ecs:{action}"))?;
            found.extend_from_slice(list(&page, field));
            match page["nextToken"].as_str() {
                None | Some("") => return Ok(found),
                Some(token) => input["nextToken"] = token.into(),
            }
        }
        bail!("ecs:{action}: more than {PAGES_MAX} pages")
    }
}

impl AddressType {
    fn select(self, page: &Element) -> Vec<IpAddr> {
        let (path, name): (&[&str], _) = match self {
            AddressType::PrivateV4 => (&[], "privateIpAddress"),
            AddressType::PublicV4 => (&[], "ipAddress"),
            AddressType::PublicV6 => {
                (&["networkInterfaceSet", "item", "ipv6AddressesSet", "item"], "ipv6Address")
            }
        };
        let owners =
            page.find(&[&["reservationSet", "item", "instancesSet", "item"], path].concat());
        owners.iter().filter_map(|owner| owner.text(name)?.parse().ok()).collect()
    }
}

fn task_address(task: &Value) -> Option<IpAddr> {
    let mut details = list(task, "attachments").iter().flat_map(|it| list(it, "details"));
    details.find(|detail| detail["name"] == "privateIPv4Address")?["value"].as_str()?.parse().ok()
}

/// Asks the metadata service of this ECS task or EC2 instance for its region.
pub(super) async fn own_region(environment: &AwsEnvironment) -> anyhow::Result<String> {
    let context = environment.local_context();
    let Some(url) = environment.get("ECS_CONTAINER_METADATA_URI_V4") else {
        let region = IMDSv2RegionProvider::new().resolve_region(&context).await?;
        return region.context("AWS_EC2_METADATA_DISABLED is set");
    };
    let request = Request::get(format!("{url}/task")).body(Default::default())?;
    let task: Value = serde_json::from_slice(context.http_send(request).await?.body())?;
    let region = task["TaskARN"].as_str().and_then(|arn| arn.split(':').nth(3));
    Ok(region.context("the metadata of the task has no ARN")?.to_owned())
}
