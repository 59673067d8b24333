//! Exchanges JSON documents with other systems, such as identity providers and watch handlers. Uses the client of HTTP
//! checks.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::{acl::Secret, definition::HttpProbe};
use certs::store::WallClock;
use client::{exchange::ExchangeError, forward_proxy::ForwardProxies};
use hyper::{HeaderMap, header::RETRY_AFTER};
use primitives::duration;
use serde_json::Value;
use time::{OffsetDateTime, format_description::well_known::Rfc2822};
use tokio::time::{Instant, timeout_at};

use super::{docker::DockerHost, http, prober::ProbeContext, tls::CheckCredentials};

/// A client that trusts certain certificate authorities.
pub struct JsonClient {
    context: Arc<ProbeContext>,
    headers: BTreeMap<String, Secret>,
}

#[derive(Clone, Copy)]
pub struct JsonRequest<'a> {
    /// `http://` or `https://`.
    pub url: &'a str,
    /// Sent with POST. Requests without a document use GET.
    pub document: Option<&'a Value>,
    /// Authenticates the request; empty for none.
    pub bearer_token: &'a str,
    pub deadline: Instant,
    /// Longest response in bytes.
    pub response_len_max: usize,
}

#[derive(Debug, Clone, PartialEq)]
pub struct JsonResponse {
    pub status: u16,
    /// Null if the response is empty, or is not JSON and the status is not 2xx.
    pub document: Value,
    /// How long to wait before the next request, if the server says so.
    pub retry_after: Option<Duration>,
}

impl JsonClient {
    /// Trusts the authorities in a PEM text or, if it is empty, those of the system.
    pub fn new(authorities: &str, proxies: ForwardProxies) -> Self {
        let credentials =
            CheckCredentials { authority_text: authorities.to_owned(), ..Default::default() };
        let context =
            ProbeContext::new(credentials, DockerHost::default(), proxies, Default::default());
        Self { context, headers: BTreeMap::new() }
    }

    /// Adds headers to all requests.
    pub fn with_headers(self, headers: BTreeMap<String, Secret>) -> Self {
        Self { headers, ..self }
    }

    /// Sends a request. Errors never contain its token, its document or its URL, which may have a
    /// password.
    pub async fn send(&self, request: JsonRequest<'_>) -> Result<JsonResponse, String> {
        let mut http = request.to_probe();
        let headers = self.headers.iter();
        http.headers.extend(
            headers.map(|(name, value)| (name.as_str().into(), vec![value.expose().into()])),
        );

        let exchange = async {
            let mut reply = http::send_following_redirects(&http, &self.context).await?;
            let len_max = request.response_len_max;
            let body = reply.read(len_max).await.map_err(|error| match error {
                ExchangeError::TooLong => format!("the response has more than {len_max} bytes"),
                error => format!("the response is incomplete: {error}"),
            })?;

            let status = reply.head.status;
            let document = match serde_json::from_slice(&body) {
                Ok(document) => document,
                Err(_) if body.is_empty() || !status.is_success() => Value::Null,
                Err(error) => {
                    let place = format!("line {}, column {}", error.line(), error.column());
                    return Err(format!("the response is not JSON ({place})"));
                }
            };
            let retry_after = retry_after(&reply.head.headers, WallClock::System.now());
            Ok(JsonResponse { status: status.as_u16(), document, retry_after })
        };

        let result = timeout_at(request.deadline, exchange).await;
        result.unwrap_or_else(|_| Err("no complete response in time".to_owned()))
    }

    /// Sends a request as it is; status 2xx is success. An error does not contain the URL or the body of the response.
    pub(crate) async fn deliver(
        &self,
        request: &HttpProbe,
        timeout: Duration,
    ) -> Result<(), String> {
        let sending = http::send_following_redirects(request, &self.context);
        let timed_out = |_| format!("no response within {}", duration::format(timeout));
        let status = tokio::time::timeout(timeout, sending).await.map_err(timed_out)??.head.status;
        if status.is_success() { Ok(()) } else { Err(format!("the response has status {status}")) }
    }
}

impl JsonRequest<'_> {
    /// Redirects are only followed if the request has nothing confidential.
    fn to_probe(self) -> HttpProbe {
        let mut headers = BTreeMap::from([
            ("Accept".into(), vec!["application/json".into()]),
            ("User-Agent".into(), vec!["Causeway".into()]),
        ]);
        if !self.bearer_token.is_empty() {
            let credentials = format!("Bearer {}", self.bearer_token);
            headers.insert("Authorization".into(), vec![credentials.into()]);
        }

        let method = match self.document {
            Some(_) => {
                headers.insert("Content-Type".into(), vec!["application/json".into()]);
                "POST"
            }
            None => "GET",
        };

        HttpProbe {
            url: self.url.into(),
            method: method.into(),
            headers,
            body: self.document.map(Value::to_string).unwrap_or_default().into(),
            disable_redirects: self.document.is_some() || !self.bearer_token.is_empty(),
            ..HttpProbe::default()
        }
    }
}

/// Reads the header `Retry-After`: seconds or a date (RFC 9110, section 10.2.3).
fn retry_after(headers: &HeaderMap, now: OffsetDateTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    match text.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => Duration::try_from(OffsetDateTime::parse(text, &Rfc2822).ok()? - now).ok(),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use certs::https::ClientAuthMode;
    use http_body_util::Full;
    use hyper::Response;
    use serde_json::json;

    use super::*;
    use crate::checks::tests::{
        SHORT_TIMEOUT, TEST_TIMEOUT,
        net::{TestAuthority, WebServer, canned_server},
    };

    const LEN_MAX: usize = 100;

    fn trusting(authorities: &str) -> JsonClient {
        JsonClient::new(authorities, ForwardProxies::default())
    }

    fn get(url: &str, timeout: Duration) -> JsonRequest<'_> {
        let deadline = Instant::now() + timeout;
        JsonRequest { url, document: None, bearer_token: "", deadline, response_len_max: LEN_MAX }
    }

    async fn server(status: u16, body: &'static str) -> WebServer {
        WebServer::start(None, move |_| {
            let body = Full::from(Bytes::from_static(body.as_bytes()));
            Response::builder().status(status).header("Location", "/again").body(body).unwrap()
        })
        .await
    }

    #[tokio::test]
    async fn document_and_token_are_sent() {
        let web = server(201, r#"{"a":1}"#).await;
        let url = web.url("/x");
        let document = json!({ "b": 2 });
        let request = JsonRequest {
            document: Some(&document),
            bearer_token: "secret",
            ..get(&url, TEST_TIMEOUT)
        };
        let headers = BTreeMap::from([("X-Tenant".to_owned(), Secret::new("a"))]);
        let client = trusting("").with_headers(headers);
        let response = client.send(request).await.unwrap();
        assert_eq!(
            response,
            JsonResponse { status: 201, document: json!({ "a": 1 }), retry_after: None }
        );
        let [received] = web.requests().try_into().unwrap();
        assert_eq!(
            (received.head.method.as_str(), &received.body[..]),
            ("POST", &b"{\"b\":2}"[..])
        );
        assert_eq!(received.header("authorization"), "Bearer secret");
        assert_eq!(received.header("content-type"), "application/json");
        assert_eq!(received.header("x-tenant"), "a");
    }

    #[tokio::test]
    async fn unusable_responses_are_errors() {
        let long = "1".repeat(LEN_MAX + 1).leak();
        for (status, body, reason) in
            [(200, "<html>", "not JSON (line 1, column 1)"), (200, &*long, "more than 100 bytes")]
        {
            let url = server(status, body).await;
            let error = trusting("").send(get(&url.url("/"), TEST_TIMEOUT)).await;
            let error = error.unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
        let web = server(502, "<html>").await;
        let response = trusting("").send(get(&web.url("/"), TEST_TIMEOUT)).await;
        let expected = JsonResponse { status: 502, document: Value::Null, retry_after: None };
        assert_eq!(response.unwrap(), expected);
    }

    #[test]
    fn retry_after_is_a_number_of_seconds_or_a_date() {
        // Tue, 15 Nov 1994 08:12:31 GMT
        let now = OffsetDateTime::from_unix_timestamp(784_887_151).unwrap();
        for (text, seconds) in [
            ("120", Some(120)),
            ("Tue, 15 Nov 1994 08:13:31 GMT", Some(60)),
            ("Tue, 15 Nov 1994 08:12:30 GMT", None),
            ("-1", None),
            ("soon", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]);
            assert_eq!(retry_after(&headers, now), seconds.map(Duration::from_secs), "{text}");
        }
    }

    #[tokio::test]
    async fn errors_do_not_contain_the_url() {
        for url in ["http://user:s3cret@127.0.0.1:x/", "ftp://user:s3cret@127.0.0.1/"] {
            let error = trusting("").send(get(url, TEST_TIMEOUT)).await.unwrap_err();
            assert_eq!(error, "invalid URL: expected http:// or https://");
        }
    }

    #[tokio::test]
    async fn slow_responses_end_at_the_deadline() {
        let slow = canned_server(None, b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{").await;
        let url = format!("http://{}/", slow.address());
        let error = trusting("").send(get(&url, SHORT_TIMEOUT)).await.unwrap_err();
        assert_eq!(error, "no complete response in time");
    }

    #[tokio::test]
    async fn requests_with_credentials_are_not_redirected() {
        let web = server(307, "").await;
        let url = web.url("/");
        let request = JsonRequest { bearer_token: "secret", ..get(&url, TEST_TIMEOUT) };
        assert_eq!(trusting("").send(request).await.unwrap().status, 307);
        assert_eq!(web.requests().len(), 1);
    }

    #[tokio::test]
    async fn only_the_given_authorities_are_trusted() {
        let trusted = TestAuthority::new();
        let other = TestAuthority::new();
        let acceptor = trusted.acceptor(ClientAuthMode::Disabled);
        let web = WebServer::start(Some(acceptor), |_| Response::new(Full::from("{}"))).await;
        let url = format!("https://localhost:{}/", web.server.port());
        let pem = |authority: &TestAuthority| {
            std::fs::read_to_string(&authority.credentials().authorities[0]).unwrap()
        };
        let request = || get(&url, TEST_TIMEOUT);
        assert_eq!(trusting(&pem(&trusted)).send(request()).await.unwrap().status, 200);
        let error = trusting(&pem(&other)).send(request()).await.unwrap_err();
        assert!(error.contains("unknown authority"), "{error}");
    }
}
