//! URLs of HTTP checks. The URL of a check is sent as written, and that of a redirect is normalized.

use std::borrow::Cow;

use hyper::Uri;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::checks::connect::CheckTarget;

/// What must not appear in the request line.
const REQUEST_LINE: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Url {
    pub(super) uses_tls: bool,
    /// User name and password, decoded.
    pub(super) user: Option<Vec<u8>>,
    /// Host and port as written.
    pub(super) authority: String,
    pub(super) target: CheckTarget,
    /// Path and query; begins with a slash.
    pub(super) path: String,
    written: Uri,
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Self::parse_encoded(&utf8_percent_encode(text, REQUEST_LINE).to_string())
            .ok_or_else(|| "invalid URL: expected http:// or https://".to_owned())
    }

    /// Resolves a reference relative to this URL (RFC 3986, section 5).
    pub(super) fn join(&self, reference: &str) -> Result<Self, String> {
        let joined = url::Url::parse(&self.written.to_string()).and_then(|url| url.join(reference));
        Self::parse(joined.map_err(|error| format!("invalid URL: {error}"))?.as_str())
    }

    fn parse_encoded(text: &str) -> Option<Self> {
        let written: Uri = text.parse().ok()?;
        let (uses_tls, default_port) = match written.scheme_str()? {
            "http" => (false, "80"),
            "https" => (true, "443"),
            _ => return None,
        };
        let host = written.host()?;
        let authority = written.authority()?.as_str();
        let (user, authority) = match authority.rsplit_once('@') {
            Some((user, authority)) => (Some(percent_decode_str(user).collect()), authority),
            None => (None, authority),
        };
        let port = authority.strip_prefix(host)?.strip_prefix(':').filter(|port| !port.is_empty());
        let target =
            CheckTarget::parse(&format!("{host}:{}", port.unwrap_or(default_port))).ok()?;
        let path = match written.query() {
            Some(query) => format!("{}?{query}", written.path()),
            None => written.path().to_owned(),
        };
        Some(Self { uses_tls, user, authority: authority.to_owned(), target, path, written })
    }
}

/// Returns a URL for the output of a check, with the password replaced as by Go.
pub(super) fn without_password(url: &str) -> Cow<'_, str> {
    let start = url.find("://").map_or(0, |scheme| scheme + 3);
    let authority = url[start..].split(['/', '?', '#']).next().unwrap_or_default();
    let password = authority.rsplit_once('@').and_then(|(user, _)| user.split_once(':'));
    match password {
        Some((user, password)) => {
            let before = start + user.len() + 1;
            let after = start + user.len() + 1 + password.len();
            format!("{}xxxxx{}", &url[..before], &url[after..]).into()
        }
        None => url.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(text: &str) -> (bool, String, String) {
        let url = Url::parse(text).unwrap();
        (url.uses_tls, url.target.to_string(), url.path)
    }

    #[test]
    fn urls_are_parsed() {
        for (text, uses_tls, target, path) in [
            ("http://a", false, "a:80", "/"),
            ("HTTPS://a/b?c#d", true, "a:443", "/b?c"),
            ("http://a:81?q", false, "a:81", "/?q"),
            ("http://[::1]/x", false, "[::1]:80", "/x"),
            ("http://[::1]:8/x", false, "[::1]:8", "/x"),
            ("http://a/./b//?c[]=%zz'", false, "a:80", "/./b//?c[]=%zz'"),
            ("http://a/b c/ä%20", false, "a:80", "/b%20c/%C3%A4%20"),
        ] {
            assert_eq!(parts(text), (uses_tls, target.to_owned(), path.to_owned()), "{text}");
        }
        let url = Url::parse("http://us%65r:p%40ss@a:81/").unwrap();
        assert_eq!(url.user.as_deref(), Some(&b"user:p@ss"[..]));
        assert_eq!(url.authority, "a:81");
    }

    #[test]
    fn passwords_are_not_shown() {
        for (url, shown) in [
            ("http://user:p%40ss:1@a:81/b?c=d:e@f", "http://user:xxxxx@a:81/b?c=d:e@f"),
            ("https://user@a/", "https://user@a/"),
            ("http://a:81/b:c@d", "http://a:81/b:c@d"),
        ] {
            assert_eq!(without_password(url), shown);
        }
        assert!(!Url::parse("ftp://user:secret@a").unwrap_err().contains("secret"));
    }

    #[test]
    fn invalid_urls_are_rejected() {
        for text in ["", "a", "ftp://a", "http://", "http://:x/", "http://a:b/", "http://a:99999/"]
        {
            assert!(Url::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn references_are_resolved_as_in_rfc_3986() {
        let base = Url::parse("http://a:81/b/c/d?q").unwrap();
        for (reference, joined) in [
            ("https://x/y", "https x:443 /y"),
            ("//x/y", "http x:80 /y"),
            ("/g", "http a:81 /g"),
            ("g?z#f", "http a:81 /b/c/g?z"),
            ("./g", "http a:81 /b/c/g"),
            ("../g", "http a:81 /b/g"),
            ("../../../g", "http a:81 /g"),
            ("..", "http a:81 /b/"),
            ("?y", "http a:81 /b/c/d?y"),
            ("g?to=http://x/", "http a:81 /b/c/g?to=http://x/"),
            ("", "http a:81 /b/c/d?q"),
        ] {
            let url = base.join(reference).unwrap();
            let scheme = if url.uses_tls { "https" } else { "http" };
            assert_eq!(format!("{scheme} {} {}", url.target, url.path), joined, "{reference}");
        }
        assert!(base.join("ftp://x/").is_err());
    }
}
