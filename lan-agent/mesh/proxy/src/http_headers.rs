//! Rewrites the heads of HTTP messages for the next hop (RFC 9110, section 7.6).

use std::net::IpAddr;

use api::http_route::{CLIENT_CERT_HEADERS, HeaderModifiers};
use hyper::{
    HeaderMap, Uri, Version,
    header::{
        CONNECTION, CONTENT_LENGTH, COOKIE, HOST, HeaderName, HeaderValue, TE, TRANSFER_ENCODING,
        UPGRADE,
    },
    http::{request, uri::Authority},
};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Headers that only concern one connection, in addition to those that `Connection` lists.
const HOP_BY_HOP: [&str; 8] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// Returns the host that a request is for; `None` if it has none, or several.
pub(crate) fn authority(head: &request::Parts) -> Option<Authority> {
    let mut hosts = head.headers.get_all(HOST).iter();
    let authority = match (head.uri.authority(), hosts.next(), hosts.next()) {
        (Some(authority), ..) => authority.clone(),
        (None, Some(host), None) => Authority::try_from(host.as_bytes()).ok()?,
        (None, None, _) if head.version == Version::HTTP_10 => Authority::from_static("localhost"),
        _ => return None,
    };
    (!authority.as_str().contains('@')).then_some(authority)
}

/// Returns the protocol that a client wants to switch to. Not HTTP/2, whose requests could then have
/// any host.
pub(crate) fn requested_upgrade(head: &request::Parts) -> Option<HeaderValue> {
    let headers = &head.headers;
    let is_requested =
        head.version == Version::HTTP_11 && has_token(headers, &CONNECTION, "upgrade");
    headers.get(UPGRADE).filter(|_| is_requested && !has_token(headers, &UPGRADE, "h2c")).cloned()
}

/// Prepares a request for an instance that speaks this version. `path` replaces its path. `client`
/// is set for clients outside the mesh.
pub(crate) fn rewrite_request(
    head: &mut request::Parts,
    authority: &Authority,
    path: Option<String>,
    client: Option<IpAddr>,
    version: Version,
) -> Result<(), hyper::http::Error> {
    let headers = &mut head.headers;
    let accepts_trailers = has_token(headers, &TE, "trailers");
    let is_chunked = headers.contains_key(TRANSFER_ENCODING);
    remove_hop_by_hop(headers);
    for name in CLIENT_CERT_HEADERS {
        headers.remove(name);
    }
    if accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    let host = HeaderValue::from_str(authority.as_str())?;
    if let Some(client) = client {
        headers.append(FORWARDED_FOR, HeaderValue::from_str(&client.to_string())?);
        join(headers, FORWARDED_FOR, b", ")?;
        headers.insert(FORWARDED_HOST, host.clone());
        // A load balancer in front of the gateway may have terminated TLS.
        headers.entry(FORWARDED_PROTO).or_insert(HeaderValue::from_static("http"));
    }
    let path = path.as_deref().unwrap_or(head.uri.path());
    let uri = Uri::builder().path_and_query(match head.uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    });
    if version == Version::HTTP_2 {
        headers.remove(HOST);
        head.uri = uri.scheme("http").authority(authority.clone()).build()?;
    } else {
        if is_chunked {
            headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        headers.insert(HOST, host);
        // Clients of HTTP/2 send a header for each cookie (RFC 9113, section 8.2.3).
        join(headers, COOKIE, b"; ")?;
        head.uri = uri.build()?;
    }
    head.version = version;
    Ok(())
}

/// The names and values have been validated.
pub(crate) fn modify(
    headers: &mut HeaderMap,
    HeaderModifiers { add, set, remove }: &HeaderModifiers,
) {
    let header = |name: &str, value: &str| HeaderName::try_from(name).ok().zip(value.parse().ok());
    for name in remove {
        headers.remove(&**name);
    }
    for (name, value) in add.iter().filter_map(|(name, value)| header(name, value)) {
        headers.append(name, value);
    }
    for (name, value) in set.iter().filter_map(|(name, value)| header(name, value)) {
        headers.insert(name, value);
    }
}

pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    // With both, the length is wrong, and the next hop must not see it (RFC 9112, section 6.3).
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    let listed: Vec<String> = tokens(headers, &CONNECTION).map(str::to_owned).collect();
    for name in listed.iter().map(String::as_str).chain(HOP_BY_HOP) {
        headers.remove(name);
    }
}

/// Tells whether a body has a transfer coding that the next hop would not learn of. Envoy rejects them, too.
pub(crate) fn has_other_coding(headers: &HeaderMap) -> bool {
    tokens(headers, &TRANSFER_ENCODING).any(|coding| !coding.eq_ignore_ascii_case("chunked"))
}

pub(crate) fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
}

fn tokens<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    tokens(headers, name).any(|it| it.eq_ignore_ascii_case(token))
}

/// Makes one header of all with this name.
fn join(
    headers: &mut HeaderMap,
    name: HeaderName,
    separator: &[u8],
) -> Result<(), hyper::http::Error> {
    let values: Vec<&[u8]> = headers.get_all(&name).iter().map(HeaderValue::as_bytes).collect();
    if values.len() > 1 {
        let joined = HeaderValue::from_bytes(&values.join(separator))?;
        headers.insert(name, joined);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    fn head(uri: &str, headers: &[(&str, &str)]) -> request::Parts {
        let request =
            headers.iter().fold(Request::get(uri), |it, (name, value)| it.header(*name, *value));
        request.body(()).unwrap().into_parts().0
    }

    fn rewritten(mut head: request::Parts, version: Version) -> String {
        let authority = authority(&head).unwrap();
        rewrite_request(&mut head, &authority, None, Some([10, 0, 0, 2].into()), version).unwrap();
        let mut lines: Vec<_> =
            head.headers.iter().map(|(name, it)| format!("{name}={it:?}")).collect();
        lines.sort();
        format!("{} {}", head.uri, lines.join(" ").replace('"', ""))
    }

    #[test]
    fn headers_of_the_connection_are_replaced_by_those_about_the_client() {
        let headers = [
            ("host", "web:80"),
            ("connection", "close, X-Secret, x-forwarded-host"),
            ("x-secret", "1"),
            ("keep-alive", "timeout=5"),
            ("te", "gzip, trailers"),
            ("transfer-encoding", "chunked"),
            ("content-length", "3"),
            ("x-forwarded-for", "10.0.0.1"),
            ("x-forwarded-client-cert", "URI=spiffe://a.consul/ns/default/dc/dc1/svc/admin"),
            ("X_Forwarded_Client-Cert", "URI=spiffe://a.consul/ns/default/dc/dc1/svc/admin"),
        ];
        assert_eq!(
            rewritten(head("/a?b", &headers), Version::HTTP_2),
            "http://web:80/a?b te=trailers x-forwarded-for=10.0.0.1, 10.0.0.2 \
             x-forwarded-host=web:80 x-forwarded-proto=http"
        );
    }

    #[test]
    fn a_request_over_http2_gets_a_host_and_one_cookie_header() {
        let headers = [("cookie", "a=1"), ("cookie", "b=2"), ("host", "other")];
        assert_eq!(
            rewritten(head("http://web/a", &headers), Version::HTTP_11),
            "/a cookie=a=1; b=2 host=web x-forwarded-for=10.0.0.2 x-forwarded-host=web \
             x-forwarded-proto=http"
        );
    }

    #[test]
    fn ambiguous_hosts_and_upgrades_to_http2_are_not_accepted() {
        for headers in [&[][..], &[("host", "a"), ("host", "b")], &[("host", "a@b")]] {
            assert_eq!(authority(&head("/", headers)), None, "{headers:?}");
        }
        let upgrade =
            |to| requested_upgrade(&head("/", &[("connection", "Upgrade"), ("upgrade", to)]));
        assert_eq!(upgrade("websocket").unwrap(), "websocket");
        assert_eq!(upgrade("h2c"), None);
    }
}
