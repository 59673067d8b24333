//! A request for a page: path, parameters, form and browser session.
//!
//! The token is in a cookie that only exists until the browser is closed, that scripts cannot read, and
//! that browsers send only with requests from pages of this agent. Its name contains the port, because
//! agents on one machine would otherwise share it.
//!
//! The agent accepts only forms of its own pages (`lan_agent::http::pages`), so that other sites
//! cannot make the browser of an operator change anything.

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Method, Response, header},
};
use host::web_pages::FormRequest;
use percent_encoding::percent_decode_str;

use crate::{api::PageError, links::encode};

/// Names with their values, in order.
#[derive(Debug, Default)]
pub(crate) struct Fields(Vec<(String, String)>);

impl Fields {
    /// Parses a query string or a form.
    pub(crate) fn parse(text: &str) -> Self {
        Self(form_urlencoded::parse(text.as_bytes()).into_owned().collect())
    }

    /// Returns the first value; empty if there is none.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(found, _)| found == name).map_or("", |(_, value)| value)
    }

    pub(crate) fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let named: Vec<&str> =
            self.0.iter().filter(|(found, _)| found == name).map(|(_, value)| &**value).collect();
        named.into_iter()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.all(name).next().is_some()
    }
}

/// What the browser stores.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Cookie {
    /// The token, until the browser is closed.
    Token,
    /// What the last change has done, for the next page.
    Done,
}

#[derive(Debug)]
pub(crate) struct PageRequest {
    pub(crate) method: Method,
    /// Below the root, still encoded.
    pub(crate) path: String,
    /// The same with the parameters, to come back to this page.
    pub(crate) path_and_query: String,
    pub(crate) query: Fields,
    /// Empty unless the request changes something.
    pub(crate) form: Fields,
    /// Why the form must not be used.
    refusal: Option<PageError>,
    headers: HeaderMap,
}

impl PageRequest {
    pub(crate) fn new(request: FormRequest, root: &str) -> Self {
        let (parts, form) = request.into_parts();
        let target = parts.uri.path_and_query().and_then(|it| it.as_str().strip_prefix(root));
        let mut request = Self {
            path_and_query: target.unwrap_or_default().to_owned(),
            path: parts.uri.path().strip_prefix(root).unwrap_or_default().to_owned(),
            query: Fields::parse(parts.uri.query().unwrap_or_default()),
            method: parts.method,
            form: Fields::default(),
            refusal: None,
            headers: parts.headers,
        };
        match form {
            Ok(form) => request.form = Fields::parse(&String::from_utf8_lossy(&form)),
            Err(refusal) => request.refusal = Some(PageError::new(refusal.status, refusal.text)),
        }
        request
    }

    /// Returns an error if the form must not be used. Every change begins with this check.
    pub(crate) fn check_form(&self) -> Result<(), PageError> {
        self.refusal.clone().map_or(Ok(()), Err)
    }

    /// Returns the decoded names in the path.
    pub(crate) fn segments(&self) -> Vec<String> {
        let segments = self.path.split('/').filter(|segment| !segment.is_empty());
        segments.map(decode).collect()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the token of the browser session; empty without one.
    pub(crate) fn token(&self) -> String {
        self.cookie(Cookie::Token)
    }

    /// Returns the value of a cookie; empty without one.
    pub(crate) fn cookie(&self, cookie: Cookie) -> String {
        let name = self.cookie_name(cookie);
        let cookies = self.headers.get_all(header::COOKIE).iter();
        let cookies = cookies.filter_map(|value| value.to_str().ok()).flat_map(|it| it.split(';'));
        let mut pairs = cookies.filter_map(|cookie| cookie.trim().split_once('='));
        let found = pairs.find(|(found, _)| *found == name);
        found.map(|(_, value)| decode(value)).unwrap_or_default()
    }

    fn cookie_name(&self, cookie: Cookie) -> String {
        let host = self.header("host").unwrap_or_default();
        let port = host.rsplit_once(':').map_or("", |(_, port)| port);
        let port: String = port.chars().filter(char::is_ascii_digit).collect();
        match cookie {
            Cookie::Token => format!("causeway-token-{port}"),
            Cookie::Done => format!("causeway-done-{port}"),
        }
    }

    /// Stores a cookie for the pages below `root`; an empty value removes it.
    pub(crate) fn with_cookie(
        &self,
        mut response: Response<Body>,
        root: &str,
        cookie: Cookie,
        value: &str,
    ) -> Response<Body> {
        let name = self.cookie_name(cookie);
        let encoded = encode(value);
        let secure = if self.is_secure() { "; Secure" } else { "" };
        let expiry = match cookie {
            _ if value.is_empty() => "; Max-Age=0",
            Cookie::Token => "",
            Cookie::Done => "; Max-Age=5",
        };
        let text = format!("{name}={encoded}; Path={root}; HttpOnly; SameSite=Lax{secure}{expiry}");
        if let Ok(text) = HeaderValue::from_str(&text) {
            response.headers_mut().insert(header::SET_COOKIE, text);
        }
        response
    }

    /// Tells whether the browser uses HTTPS, possibly through a proxy.
    fn is_secure(&self) -> bool {
        let origin = self.header("origin").or_else(|| self.header("referer"));
        origin.is_some_and(|origin| origin.starts_with("https://"))
    }
}

pub(crate) fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use axum::http::{Request, StatusCode};
    use host::web_pages::FormRefusal;

    use super::*;

    fn receive(headers: &[(&str, &str)], form: &str) -> PageRequest {
        let mut request = Request::post("/ui/dc1/kv/a%2Fb?x=1+2&x=3");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        PageRequest::new(request.body(Ok(form.to_owned().into())).unwrap(), "/ui/")
    }

    #[test]
    fn rejected_forms_are_not_read() {
        let refusal =
            FormRefusal { status: StatusCode::FORBIDDEN, text: "another site".to_owned() };
        let request = Request::post("/ui/dc1/kv/a").body(Err(refusal)).unwrap();
        let request = PageRequest::new(request, "/ui/");
        let error = request.check_form().unwrap_err();
        assert_eq!((error.status, request.form.get("a")), (StatusCode::FORBIDDEN, ""));
        let request = receive(&[], "a=1%262");
        assert_eq!((request.check_form(), request.form.get("a")), (Ok(()), "1&2"));
    }

    #[test]
    fn parameters_and_names_are_decoded() {
        let request = receive(&[], "");
        assert_eq!(request.segments(), ["dc1", "kv", "a/b"]);
        assert_eq!(request.query.all("x").collect::<Vec<_>>(), ["1 2", "3"]);
        assert!(!request.query.has("y"));
    }

    #[test]
    fn agents_on_one_machine_have_different_cookies() {
        let cookies = ("cookie", "causeway-token-8500=one%3B; causeway-token-9500=two");
        let token = |host| receive(&[("host", host), cookies], "").token();
        assert_eq!(token("127.0.0.1:8500"), "one;");
        assert_eq!(token("127.0.0.1:9500"), "two");
        assert_eq!(token("a"), "");
    }
}
