//! Rejects changes that other websites make through the browser of an operator.
//!
//! A browser can often reach agents that the server of a website cannot. Without ACLs, that would be
//! enough to change everything:
//!
//! | request of a website | how to recognize it |
//! | --- | --- |
//! | a form or script of its page | `Sec-Fetch-Site`, or an `Origin` that is not the `Host` |
//! | DNS rebinding: the name of the website now resolves to the agent | a name in `Origin` that may belong to anyone |
//!
//! Websites cannot change these headers. Programs such as curl do not send them. A page that was loaded
//! with HTTPS is safe from rebinding, and so is one from another port than the agent's, because there
//! is a proxy between them.

use std::net::IpAddr;

use api::acl::DefaultPolicy;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header, uri::Authority};

use super::{error::RequestError, listen::BoundAddress};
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
    /// Whether changes are possible without a token.
    is_open: bool,
    node: String,
    /// The DNS domains of the agent.
    domains: Vec<String>,
    ports: Vec<u16>,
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
        let acl = &agent.config.acl;
        let port = |address: &BoundAddress| match address {
            BoundAddress::Http(address) | BoundAddress::Https(address) => Some(address.port()),
            BoundAddress::Unix(_) => None,
        };
        Self {
            permitted: permitted
                .and_then(|(_, value)| value.to_str().ok())
                .unwrap_or("")
                .to_owned(),
            is_open: !acl.enabled || acl.default_policy == DefaultPolicy::Allow,
            node: agent.config.me.name.to_string(),
            domains: domains.iter().map(|domain| domain.to_lowercase()).collect(),
            ports: listening.iter().filter_map(port).collect(),
        }
    }

    /// Tells what sent a request that changes something. Fails for websites that may not.
    pub(super) fn sender(&self, headers: &HeaderMap) -> Result<Sender, RequestError> {
        let text = |name: &str| headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or("");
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
        let is_permitted =
            self.permitted == "*" || (self.permitted == origin && !origin.is_empty());
        match (is_own_page, is_permitted) {
            (true, false) if url.is_some_and(|url| self.may_be_rebound(&url)) => {
                Err(rebound(origin))
            }
            (true, _) => Ok(Sender::OwnPage),
            (false, true) => Ok(Sender::PermittedSite),
            (false, false) => Err(other_site(origin)),
        }
    }

    /// Tells whether a page may have been loaded from a server that had the same name before.
    fn may_be_rebound(&self, page: &Uri) -> bool {
        let host = page.host().unwrap_or_default().trim_end_matches('.').to_lowercase();
        let ip: Result<IpAddr, _> = host.trim_matches(['[', ']']).parse();
        let own_domains = self.domains.iter().map(String::as_str);
        let is_private = ip.is_ok()
            || !host.contains('.')
            || host.eq_ignore_ascii_case(&self.node)
            || PRIVATE_DOMAINS.into_iter().chain(own_domains).any(|domain| is_below(&host, domain));
        self.is_open
            && page.scheme_str() == Some("http")
            && self.ports.contains(&page.port_u16().unwrap_or(80))
            && !is_private
    }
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
            "Nothing was changed: {origin} may be another website, because ACLs do not protect this \
             agent and its name can belong to anyone. Use the IP address of the agent or HTTPS, or set \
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
            is_open: true,
            node: "n1.example".to_owned(),
            domains: vec!["sd.example".to_owned()],
            ports: vec![8500],
        }
    }

    fn sender(rules: &OriginRules, headers: &[(&'static str, &str)]) -> Result<Sender, StatusCode> {
        let headers = headers.iter().map(|(name, value)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        });
        rules.sender(&headers.collect()).map_err(|error| error.status)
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
        let open = |host: &str, scheme: &str, rules: &OriginRules| {
            let origin = format!("{scheme}://{host}");
            sender(rules, &[("host", host), ("origin", &origin)]).is_ok()
        };
        for host in [
            "other.example:8500",
            "Other.Example.:8500",
            "10.0.0.1.other.example:8500",
            "othersd.example:8500",
        ] {
            assert!(!open(host, "http", &rules()), "{host}");
            assert!(open(host, "https", &rules()), "{host}");
            assert!(open(host, "http", &OriginRules { is_open: false, ..rules() }), "{host}");
            let permitted = format!("http://{host}");
            assert!(open(host, "http", &OriginRules { permitted, ..rules() }), "{host}");
        }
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
            assert!(open(host, "http", &rules()), "{host}");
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
