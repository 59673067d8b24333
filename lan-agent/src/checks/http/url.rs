//! URLs of HTTP checks: `http://user@host:port/path?query`, and relative references (RFC 3986
//! section 5).

use std::borrow::Cow;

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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheme {
    Http,
    Https,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Url {
    pub(super) scheme: Scheme,
    /// User name and password, decoded.
    pub(super) user: Option<Vec<u8>>,
    /// Host and port as written.
    pub(super) authority: String,
    pub(super) target: CheckTarget,
    /// Path and query; begins with a slash.
    pub(super) path: String,
}

impl Scheme {
    fn port(self) -> u16 {
        match self {
            Scheme::Http => 80,
            Scheme::Https => 443,
        }
    }
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let no_url = || "invalid URL: expected http:// or https://".to_owned();
        let (scheme, rest) = text.split_once("://").ok_or_else(no_url)?;
        let scheme = match scheme.to_ascii_lowercase().as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            _ => return Err(no_url()),
        };

        let rest = rest.split('#').next().unwrap_or_default();
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (user, authority) = match authority.rsplit_once('@') {
            Some((user, authority)) => (Some(percent_decode(user)), authority),
            None => (None, authority),
        };
        let target = parse_authority(authority, scheme.port()).ok_or_else(no_url)?;

        let slash = if path.starts_with('/') { "" } else { "/" };
        let path = percent_encode(&format!("{slash}{path}"));
        Ok(Self { scheme, user, authority: authority.to_owned(), target, path })
    }

    /// Resolves a reference relative to this URL.
    pub(super) fn join(&self, reference: &str) -> Result<Self, String> {
        let scheme = match self.scheme {
            Scheme::Http => "http",
            Scheme::Https => "https",
        };
        let before_query = reference.split(['?', '#']).next().unwrap_or_default();
        if before_query.contains("://") {
            return Self::parse(reference);
        }
        if reference.starts_with("//") {
            return Self::parse(&format!("{scheme}:{reference}"));
        }

        let own_path = self.path.split('?').next().unwrap_or_default();
        let path = match reference.chars().next() {
            Some('/') => reference.to_owned(),
            Some('?') => format!("{own_path}{reference}"),
            Some('#') | None => self.path.clone(),
            Some(_) => {
                let directory = own_path.rfind('/').map_or("/", |slash| &own_path[..=slash]);
                format!("{directory}{reference}")
            }
        };

        let path = path.split('#').next().unwrap_or_default();
        let path = percent_encode(&remove_dot_segments(path));
        Ok(Self { path, ..self.clone() })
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

/// Parses `host`, `host:port` or `[::1]:port`.
fn parse_authority(authority: &str, default_port: u16) -> Option<CheckTarget> {
    let (host, port) = match authority.rsplit_once(':') {
        // The last colon is part of an IPv6 address in brackets.
        Some((_, rest)) if rest.ends_with(']') => (authority, ""),
        Some((host, port)) => (host, port),
        None => (authority, ""),
    };
    if authority.is_empty() {
        return None;
    }
    let port = if port.is_empty() { default_port } else { port.parse().ok()? };
    CheckTarget::parse(&format!("{host}:{port}")).ok()
}

/// Removes `.` and `..` from a path (RFC 3986 section 5.2.4).
fn remove_dot_segments(path: &str) -> String {
    let (path, query) = path.split_at(path.find('?').unwrap_or(path.len()));
    let mut segments_out: Vec<&str> = Vec::new();
    let mut segments = path.split('/').skip(1).peekable();
    while let Some(segment) = segments.next() {
        let last = segments.peek().is_none();
        match segment {
            "." | ".." => {
                if segment == ".." {
                    segments_out.pop();
                }
                if last {
                    segments_out.push("");
                }
            }
            segment => segments_out.push(segment),
        }
    }
    format!("/{}{query}", segments_out.join("/"))
}

/// Encodes what must not appear in the request line.
fn percent_encode(path: &str) -> String {
    utf8_percent_encode(path, REQUEST_LINE).to_string()
}

fn percent_decode(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(text: &str) -> (Scheme, String, String) {
        let url = Url::parse(text).unwrap();
        (url.scheme, url.target.to_string(), url.path)
    }

    #[test]
    fn urls_are_parsed() {
        for (text, scheme, target, path) in [
            ("http://a", Scheme::Http, "a:80", "/"),
            ("HTTPS://a/b?c#d", Scheme::Https, "a:443", "/b?c"),
            ("http://a:81?q", Scheme::Http, "a:81", "/?q"),
            ("http://[::1]/x", Scheme::Http, "[::1]:80", "/x"),
            ("http://[::1]:8/x", Scheme::Http, "[::1]:8", "/x"),
            ("http://a/b c/ä%20", Scheme::Http, "a:80", "/b%20c/%C3%A4%20"),
        ] {
            assert_eq!(parts(text), (scheme, target.to_owned(), path.to_owned()), "{text}");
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
            let scheme = if url.scheme == Scheme::Http { "http" } else { "https" };
            assert_eq!(format!("{scheme} {} {}", url.target, url.path), joined, "{reference}");
        }
        assert!(base.join("ftp://x/").is_err());
    }
}
