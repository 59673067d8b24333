//! Rejects requests that other websites make through the browser of an operator.
//!
//! A browser can often reach agents that the server of a website cannot. Without ACLs, that would be
//! enough to change everything:
//!
//! | request of a website | it can | how to recognize it |
//! | --- | --- | --- |
//! | a form or script of its page | write | `Sec-Fetch-Site`, or an `Origin` that is not the `Host` |
//! | DNS rebinding: the name of the website now resolves to the agent | read and write | a browser's request with a `Host` that may belong to anyone |
//!
//! Websites can neither change `Sec-Fetch-*`, `Origin` and `Host`, nor remove `Accept-Language`. Programs
//! such as curl only send `Host`. A page that was loaded with HTTPS is safe from rebinding, because the
//! agent has no certificate for the name of the website.

use std::net::IpAddr;

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header, uri::Authority};

use super::{context::find_header, error::RequestError, listen::BoundAddress};
use crate::agent::Agent;

/// Top-level domains that nobody can register.
const PRIVATE_DOMAINS: [&str; 6] =
    ["consul", "home.arpa", "internal", "local", "localhost", "test"];

/// What sent a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sender {
    Program,
    /// A page of this agent.
    OwnPage,
    /// A website that `http_config.response_headers` permits.
    PermittedSite,
}

#[derive(Debug, Default)]
pub(super) struct OriginRules {
    /// The value of `Access-Control-Allow-Origin` in responses; empty if there is none.
    permitted: String,
    node: String,
    /// The DNS domains of the agent.
    domains: Vec<String>,
    /// Whether the agent itself listens on the default port of HTTP. Otherwise, a proxy does.
    has_default_port: bool,
}

impl OriginRules {
    pub(super) fn new(
        agent: &Agent,
        response_headers: &[(HeaderName, HeaderValue)],
        domains: Vec<String>,
        listening: &[BoundAddress],
    ) -> Self {
        let mut headers = response_headers.iter();
        let permitted = headers.find(|(name, _)| *name == header::ACCESS_CONTROL_ALLOW_ORIGIN);
        let is_default =
            |address: &BoundAddress| matches!(address, BoundAddress::Http(at) if at.port() == 80);
        Self {
            permitted: permitted
                .and_then(|(_, value)| value.to_str().ok())
                .unwrap_or("")
                .to_owned(),
            node: agent.config.me.name.to_string(),
            domains: domains.iter().map(|domain| domain.to_lowercase()).collect(),
            has_default_port: listening.iter().any(is_default),
        }
    }

    /// Tells what sent a request that changes something. Fails for websites that may not.
    pub(super) fn sender(&self, headers: &HeaderMap) -> Result<Sender, RequestError> {
        let text = |name| header_text(headers, name);
        let site = text("sec-fetch-site");
        let origin = text("origin");
        let url = origin.parse::<Uri>().ok().filter(|url| url.scheme().is_some());
        let is_host = |host: &str| url.as_ref().is_some_and(|url| is_loaded_from(url, host));
        let is_own_page = match site {
            // The user has entered the URL.
            "none" => return Ok(Sender::Program),
            "" if origin.is_empty() => return Ok(Sender::Program),
            "" => is_host(text("host")) || is_host(text("x-forwarded-host")),
            site => site == "same-origin",
        };
        match (is_own_page, self.is_permitted(origin)) {
            (true, _) => Ok(Sender::OwnPage),
            (false, true) => Ok(Sender::PermittedSite),
            (false, false) => Err(other_site(origin)),
        }
    }

    /// Fails for a page that may have been loaded from another server with the same name.
    pub(super) fn check_host(&self, headers: &HeaderMap) -> Result<(), RequestError> {
        if !is_from_plain_page(headers) {
            return Ok(());
        }
        let host = header_text(headers, "host");
        let origin = format!("http://{host}");
        let is_trusted = host.parse().is_ok_and(|host| self.is_trusted(&host));
        if is_trusted || self.is_permitted(&origin) { Ok(()) } else { Err(rebound(&origin)) }
    }

    fn is_permitted(&self, origin: &str) -> bool {
        self.permitted == "*" || (self.permitted == origin && !origin.is_empty())
    }

    /// Any port but that of a proxy may lead straight to the agent, for example as the published port of a container.
    fn is_trusted(&self, host: &Authority) -> bool {
        let is_proxy = host.port_u16().unwrap_or(80) == 80 && !self.has_default_port;
        let name = host.host().trim_end_matches('.').to_lowercase();
        let own_domains = self.domains.iter().map(String::as_str);
        is_proxy
            || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || !name.contains('.')
            || name.eq_ignore_ascii_case(&self.node)
            || PRIVATE_DOMAINS.into_iter().chain(own_domains).any(|domain| is_below(&name, domain))
    }
}

/// Tells whether a browser has sent a request for a page without HTTPS.
fn is_from_plain_page(headers: &HeaderMap) -> bool {
    let has = |name| find_header(headers, name).is_some();
    match find_header(headers, "origin") {
        Some(origin) => origin.as_bytes().starts_with(b"http:"),
        // A read has no origin. Browsers only send `Sec-Fetch-Mode` with HTTPS. `fetch` of Node.js always sends it.
        None => {
            let is_browser =
                has("accept-language") || header_text(headers, "user-agent").contains("Gecko");
            is_browser && !has("sec-fetch-mode")
        }
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    find_header(headers, name).and_then(|value| value.to_str().ok()).unwrap_or("")
}

/// Tells whether a page was loaded from the host in a header. Either may omit the default port. Of a
/// list by several proxies, the first host is the one that the browser knows.
fn is_loaded_from(page: &Uri, header: &str) -> bool {
    let first = header.split(',').next().unwrap_or_default().trim();
    let (Some(page_host), Ok(host)) = (page.authority(), first.parse::<Authority>()) else {
        return false;
    };
    let default_port = if page.scheme_str() == Some("https") { 443 } else { 80 };
    let port = |of: &Authority| of.port_u16().unwrap_or(default_port);
    page_host.host().eq_ignore_ascii_case(host.host()) && port(page_host) == port(&host)
}

fn is_below(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|name| name.ends_with('.'))
}

fn other_site(origin: &str) -> RequestError {
    let page = if origin.is_empty() { "" } else { &format!(" ({origin})") };
    RequestError::new(
        StatusCode::FORBIDDEN,
        format!(
            "Nothing was changed: the request comes from a page of another website{page}. If there is a \
             proxy in front of the agent, it must keep the Host header or set X-Forwarded-Host. To \
             permit requests of other websites, set Access-Control-Allow-Origin in \
             http_config.response_headers"
        ),
    )
}

fn rebound(origin: &str) -> RequestError {
    RequestError::new(
        StatusCode::FORBIDDEN,
        format!(
            "Access denied: {origin} may be another website, because its name can belong to anyone and \
             this agent permits requests without a token. Use the IP address of the agent or HTTPS, or set \
             Access-Control-Allow-Origin = \"{origin}\" in http_config.response_headers"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules() -> OriginRules {
        OriginRules {
            permitted: String::new(),
            node: "n1.example".to_owned(),
            domains: vec!["sd.example".to_owned()],
            has_default_port: false,
        }
    }

    fn header_map(headers: &[(&'static str, &str)]) -> HeaderMap {
        let header = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        };
        headers.iter().map(header).collect()
    }

    fn sender(rules: &OriginRules, headers: &[(&'static str, &str)]) -> Result<Sender, StatusCode> {
        rules.sender(&header_map(headers)).map_err(|error| error.status)
    }

    #[test]
    fn other_websites_are_rejected() {
        let host = ("host", "agent:8500");
        for headers in [
            &[host, ("origin", "http://other.example")][..],
            &[host, ("origin", "null")],
            &[host, ("origin", "http://agent:8501")],
            &[host, ("origin", "http://agent")],
            &[("host", "agent:80"), ("origin", "https://agent")],
            &[host, ("x-forwarded-host", "a.example, b.example"), ("origin", "http://b.example")],
            &[host, ("sec-fetch-site", "cross-site"), ("origin", "http://agent:8500")],
            &[host, ("sec-fetch-site", "same-site")],
            &[("origin", "http://")],
        ] {
            assert_eq!(sender(&rules(), headers), Err(StatusCode::FORBIDDEN), "{headers:?}");
        }
    }

    #[test]
    fn programs_and_own_pages_are_accepted() {
        let host = ("host", "agent:8500");
        let proxied = [("host", "10.0.0.1:8500"), ("x-forwarded-host", "consul.example")];
        for (headers, expected) in [
            (&[host][..], Sender::Program),
            (&[host, ("sec-fetch-site", "none")], Sender::Program),
            (&[host, ("origin", "http://agent:8500")], Sender::OwnPage),
            (&[host, ("sec-fetch-site", "same-origin")], Sender::OwnPage),
            (&[proxied[0], proxied[1], ("origin", "https://consul.example")], Sender::OwnPage),
            // `proxy_set_header Host $host:$server_port` in nginx.
            (
                &[("host", "consul.example:80"), ("origin", "http://consul.example")],
                Sender::OwnPage,
            ),
            (
                &[("host", "consul.example:443"), ("origin", "https://consul.example")],
                Sender::OwnPage,
            ),
            (
                &[
                    host,
                    ("x-forwarded-host", "consul.example, proxy.example"),
                    ("origin", "https://consul.example"),
                ],
                Sender::OwnPage,
            ),
        ] {
            assert_eq!(sender(&rules(), headers), Ok(expected), "{headers:?}");
        }
    }

    #[test]
    fn names_that_may_belong_to_anyone_are_rejected() {
        let passes = |rules: &OriginRules, host: &str, others: &[(&'static str, &str)]| {
            rules.check_host(&header_map(&[&[("host", host)], others].concat())).is_ok()
        };
        let read = [("accept-language", "")];
        for host in [
            "other.example:8500",
            "Other.Example.:8500",
            "10.0.0.1.other.example:8500",
            "othersd.example:8500",
            // The published port of a container.
            "other.example:18500",
        ] {
            let plain = format!("http://{host}");
            for browser in [read, [("origin", &plain)], [("user-agent", "(KHTML, like Gecko)")]] {
                assert!(!passes(&rules(), host, &browser), "{host} {browser:?}");
                let permitting = OriginRules { permitted: plain.clone(), ..rules() };
                assert!(passes(&permitting, host, &browser), "{host} {browser:?}");
            }
            assert!(passes(&rules(), host, &[("user-agent", "curl/8")]), "{host}");
            assert!(passes(&rules(), host, &[("origin", &format!("https://{host}"))]), "{host}");
            assert!(passes(&rules(), host, &[read[0], ("sec-fetch-mode", "cors")]), "{host}");
        }
        assert!(!passes(
            &OriginRules { has_default_port: true, ..rules() },
            "other.example",
            &read
        ));
        for host in [
            "10.0.0.1:8500",
            "[::1]:8500",
            "localhost:8500",
            "agent:8500",
            "n1.example:8500",
            "n1.node.consul:8500",
            "N1.node.sd.example:8500",
            // A proxy.
            "consul.example",
        ] {
            assert!(passes(&rules(), host, &read), "{host}");
        }
    }

    #[test]
    fn configured_websites_are_permitted() {
        let permitting =
            |permitted: &str| OriginRules { permitted: permitted.to_owned(), ..rules() };
        let headers = [("host", "agent:8500"), ("origin", "https://tools.example")];
        for (permitted, expected) in [
            ("*", Ok(Sender::PermittedSite)),
            ("https://tools.example", Ok(Sender::PermittedSite)),
            ("https://others.example", Err(StatusCode::FORBIDDEN)),
        ] {
            assert_eq!(sender(&permitting(permitted), &headers), expected, "{permitted}");
        }
    }
}
