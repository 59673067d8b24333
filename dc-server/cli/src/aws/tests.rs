//! Credentials, signatures and replies. One local server stands in for all services, including that for metadata.

use std::{fs, sync::Arc};

use parking_lot::Mutex;
use reqsign_aws_v4::StaticCredentialProvider;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};

use super::{discovery::AwsQuery, *};

const ROLE: &str = r#"{"Code": "Success", "AccessKeyId": "role", "SecretAccessKey": "s", "Token": "role-token",
    "Expiration": "2999-01-01T00:00:00Z"}"#;
const KEYS: &str = "region=r access_key_id=id secret_access_key=s session_token=private";

struct MockAws {
    url: String,
    environment: AwsEnvironment,
    /// In lower case.
    requests: Arc<Mutex<Vec<String>>>,
}

impl MockAws {
    async fn start(replies: &[(u16, &str)]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let replies: Vec<_> = replies
            .iter()
            .map(|(status, body)| format!("HTTP/1.1 {status} -\r\n\r\n{body}"))
            .collect();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let received = requests.clone();
        tokio::spawn(async move {
            for reply in replies {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut request = String::new();
                while stream.read_line(&mut request).await.unwrap() > 2 {}
                let len = request
                    .lines()
                    .find_map(|it| it.strip_prefix("Content-Length: ")?.parse().ok());
                (&mut stream).take(len.unwrap_or(0)).read_to_string(&mut request).await.unwrap();
                received.lock().push(request.to_lowercase());
                stream.write_all(reply.as_bytes()).await.unwrap();
            }
        });
        let endpoints = ["AWS_ENDPOINT_URL", "AWS_EC2_METADATA_SERVICE_ENDPOINT"];
        let environment =
            AwsEnvironment(endpoints.map(|name| (name.to_owned(), url.clone())).into());
        Self { url, environment, requests }
    }

    fn set(&mut self, name: &str, value: impl ToString) {
        self.environment.0.insert(name.to_owned(), value.to_string());
    }

    /// Returns the addresses, or the error.
    async fn discover(&self, keys: &str) -> String {
        let keys = ["tag_key=k", "tag_value=v"].into_iter().chain(keys.split_whitespace());
        let keys =
            keys.filter_map(|it| it.split_once('=')).map(|(key, value)| (key.into(), value.into()));
        let found =
            AwsQuery::new(keys.collect()).unwrap().addresses(self.environment.clone()).await;
        found.map_or_else(|error| format!("{error:#}"), |found| format!("{found:?}"))
    }

    /// Returns the ID of the credentials, or the error.
    async fn key(&self) -> String {
        CredentialSources::new(&self.environment, "r", None)
            .find(&self.environment.local_context())
            .await
            .map_or_else(|error| format!("{error:#}"), |keys| keys.access_key_id)
    }

    fn assert_request(&self, index: usize, part: &str) {
        let request = &self.requests.lock()[index];
        assert!(request.contains(part), "{part}: {request}");
    }
}

fn page(instance: &str, next: &str) -> String {
    format!(
        "<DescribeInstancesResponse><reservationSet><item><instancesSet><item>{instance}</item></instancesSet>\
         </item></reservationSet><nextToken>{next}</nextToken></DescribeInstancesResponse>"
    )
}

fn error(code: &str, message: &str) -> String {
    format!(
        "<Response><Errors><Error><Code>{code}</Code><Message>{message}</Message></Error></Errors></Response>"
    )
}

#[tokio::test]
async fn signature_equals_that_of_botocore() {
    let query = http::encode_query(&[("a-b", ""), ("a", "/ +")]);
    let url = format!("http://127.0.0.1:9/b/a%20b?{query}");
    let mut request = AwsRequest::new("PUT", &url, &[]).unwrap();
    request.body = "body".into();
    request.sign_body().unwrap();
    let keys = StaticCredentialProvider::new("id", "secret").with_session_token("token");
    let signer = RequestSigner::new("s3", "r").with_time("1970-01-01T00:00:00Z".parse().unwrap());
    let signer = Signer::new(AwsEnvironment(BTreeMap::new()).local_context(), keys, signer);
    signer.sign(&mut request.head, None).await.unwrap();
    let expected = "26232fb3a077ad9b17129741153e0d4037e5080813fa3025be534396ac0f624f";
    assert!(request.head.headers["authorization"].to_str().unwrap().ends_with(expected));
}

#[tokio::test]
async fn empty_and_throttled_pages_do_not_end_the_list() {
    let aws = MockAws::start(&[
        (200, &page("<privateIpAddress>127.0.0.2</privateIpAddress>", "a/=")),
        (503, &error("RequestLimitExceeded", "slow down")),
        (200, &page("", "b")),
        (200, &page("<privateIpAddress>127.0.0.3</privateIpAddress>", "")),
    ])
    .await;
    assert_eq!(aws.discover(KEYS).await, "[127.0.0.2, 127.0.0.3]");
    aws.assert_request(0, "filter.1.name=tag%3ak&filter.1.value.1=v");
    aws.assert_request(2, "nexttoken=a%2f%3d");
}

#[tokio::test]
async fn address_type_selects_the_addresses() {
    let instance = "<ipAddress>127.0.0.4</ipAddress><networkInterfaceSet><item><ipv6AddressesSet><item>\
        <ipv6Address>::1</ipv6Address></item></ipv6AddressesSet></item></networkInterfaceSet>";
    for (name, expected) in
        [("private_v4", "[]"), ("public_v4", "[127.0.0.4]"), ("public_v6", "[::1]")]
    {
        let aws = MockAws::start(&[(200, &page(instance, ""))]).await;
        assert_eq!(aws.discover(&format!("{KEYS} addr_type={name}")).await, expected);
    }
}

#[tokio::test]
async fn rejections_are_final_and_contain_no_token() {
    let aws =
        MockAws::start(&[(401, &error("AuthFailure", "bad private")), (200, "<html/>")]).await;
    assert_eq!(
        aws.discover(KEYS).await,
        "ec2:DescribeInstances: status 401: AuthFailure: bad hidden"
    );
    assert_eq!(aws.discover(KEYS).await, "ec2:DescribeInstances: unexpected response");
}

#[tokio::test]
async fn tasks_are_found_by_their_tag() {
    let task = |value, ip| {
        serde_json::json!({
            "tags": [{ "value": value, "key": "k" }],
            "attachments": [{ "details": [{ "name": "privateIPv4Address", "value": ip }] }],
        })
    };
    let mut aws = MockAws::start(&[
        (200, r#"{"TaskARN": "arn:aws:ecs:north:1:task/a"}"#),
        (400, r#"{"__type": "com.amazon#ThrottlingException"}"#),
        (200, r#"{"clusterArns": ["c"]}"#),
        (200, r#"{"taskArns": ["a"], "nextToken": "n"}"#),
        (200, r#"{"taskArns": ["b"]}"#),
        (
            200,
            &format!(
                r#"{{"tasks": [{}, {}]}}"#,
                task("other", "127.0.0.2"),
                task("v", "127.0.0.3")
            ),
        ),
    ])
    .await;
    aws.set("ECS_CONTAINER_METADATA_URI_V4", aws.url.clone());
    assert_eq!(
        aws.discover(&format!("{KEYS} region= service=ecs ecs_family=f")).await,
        "[127.0.0.3]"
    );
    aws.assert_request(4, r#""family":"f","nexttoken":"n""#);
    aws.assert_request(5, r#"["a","b"]"#);
    aws.assert_request(5, "/north/ecs/");
}

#[tokio::test]
async fn instance_provides_region_and_credentials() {
    let replies = ["session", "north", "session", "name", ROLE, &page("", "a"), &page("", "")];
    let aws = MockAws::start(&replies.map(|body| (200, body))).await;
    assert_eq!(aws.discover("").await, "[]");
    aws.assert_request(4, "get /latest/meta-data/iam/security-credentials/name ");
    aws.assert_request(4, "x-aws-ec2-metadata-token: session");
    aws.assert_request(6, "/north/ec2/");
    aws.assert_request(6, "x-amz-security-token: role-token");
}

#[tokio::test]
async fn sources_of_credentials_have_the_order_of_the_sdks() {
    let assumed = "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>web</AccessKeyId>\
        <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration>\
        </Credentials></AssumeRoleWithWebIdentityResult></R>";
    let mut aws =
        MockAws::start(&[(405, ""), (200, "name"), (200, ROLE), (200, ROLE), (200, assumed)]).await;
    assert_eq!(aws.key().await, "role");
    aws.set("AWS_EC2_METADATA_DISABLED", "true");
    assert!(aws.key().await.starts_with("no credentials for AWS"));

    let dir = tempfile::tempdir().unwrap();
    let [token, profiles] = ["token", "profiles"].map(|name| dir.path().join(name));
    fs::write(&token, "jwt\n").unwrap();
    aws.set("AWS_CONTAINER_CREDENTIALS_FULL_URI", aws.url.clone());
    aws.set("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.display());
    assert_eq!(aws.key().await, "role");
    aws.assert_request(3, "authorization: jwt");

    fs::write(
        &profiles,
        "[default]\naws_access_key_id = file # a\naws_secret_access_key=s\n[b]\nrole_arn=a",
    )
    .unwrap();
    aws.set("AWS_SHARED_CREDENTIALS_FILE", profiles.display());
    assert_eq!(aws.key().await, "file");
    aws.set("AWS_PROFILE", "b");
    assert!(aws.key().await.starts_with("role_arn in the AWS profile b is not supported"));

    aws.set("AWS_PROFILE", "typo");
    assert!(aws.key().await.starts_with("the AWS profile typo does not exist"));

    aws.set("AWS_WEB_IDENTITY_TOKEN_FILE", token.display());
    assert_eq!(aws.key().await, "AWS_ROLE_ARN is not set");
    aws.set("AWS_ROLE_ARN", "arn");
    assert_eq!(aws.key().await, "web");
    aws.assert_request(4, "webidentitytoken=jwt");

    aws.set("AWS_ACCESS_KEY_ID", "variable");
    aws.set("AWS_SECRET_ACCESS_KEY", "s");
    assert_eq!(aws.key().await, "variable");
}

#[test]
fn only_this_machine_provides_credentials_without_tls() {
    assert_eq!(
        ["[::1]", "localhost", "192.0.2.1", "localhost.example"]
            .map(|host| credentials::is_private(&format!("http://{host}/").parse().unwrap())),
        [true, true, false, false]
    );
}

#[tokio::test]
async fn proxy_is_asked_for_services_but_not_for_metadata() {
    let mut aws = MockAws::start(&[(200, &page("", "")), (200, "session"), (200, "north")]).await;
    // The label is too long for DNS, so no name server is asked.
    let url = format!("http://{}.invalid", "a".repeat(64));
    aws.set("HTTP_PROXY", aws.url.clone());
    aws.set("AWS_ENDPOINT_URL", &url);
    assert_eq!(aws.discover(KEYS).await, "[]");
    aws.assert_request(0, &format!("post {url}/ http/1.1"));

    aws.set("AWS_EC2_METADATA_SERVICE_ENDPOINT", &url);
    assert!(discovery::own_region(&aws.environment).await.is_err());
    assert_eq!(aws.requests.lock().len(), 1);
}
