//! What `service-router`, `service-splitter` and intentions say about HTTP requests: which ones they
//! match, and how they change them.
//!
//! The types have the fields of Consul's JSON. `check` rejects everything that Envoy would reject,
//! because Envoy discards all routes of a service if one of them is invalid.

mod pattern;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::pattern::Pattern;
use crate::{
    catalog::{StrMap, Text},
    go_json::is_default,
    json_record::{FieldError, timeout},
};

/// Services trust the header in which Envoy names the client, so no client may set it. Many servers read `_` as `-`.
pub const CLIENT_CERT_HEADERS: [&str; 8] = [
    "x-forwarded-client-cert",
    "x-forwarded-client_cert",
    "x-forwarded_client-cert",
    "x-forwarded_client_cert",
    "x_forwarded-client-cert",
    "x_forwarded-client_cert",
    "x_forwarded_client-cert",
    "x_forwarded_client_cert",
];

/// Longest value of a header in Envoy's configuration.
const HEADER_VALUE_LEN_MAX: usize = 16 * 1024;

/// Most headers that Envoy changes in one place.
const HEADERS_MAX: usize = 1000;

/// Bytes that a proxy needs for a changed header, in addition to its text.
const HEADER_OVERHEAD: usize = 256;

/// The conditions of `RetryOn`, as Envoy names them.
const RETRY_CONDITIONS: [&str; 12] = [
    "5xx",
    "gateway-error",
    "reset",
    "connect-failure",
    "envoy-ratelimited",
    "retriable-4xx",
    "refused-stream",
    "cancelled",
    "deadline-exceeded",
    "internal",
    "resource-exhausted",
    "unavailable",
];

/// A route of a `service-router`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceRoute {
    #[serde(rename = "Match")]
    pub matcher: RouteMatch,
    pub destination: RouteDestination,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteMatch {
    #[serde(rename = "HTTP")]
    pub http: HttpMatch,
}

/// Conditions that a request must all meet.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HttpMatch {
    #[serde(skip_serializing_if = "is_default")]
    pub path_exact: Text,
    #[serde(skip_serializing_if = "is_default")]
    pub path_prefix: Text,
    #[serde(skip_serializing_if = "is_default")]
    pub path_regex: Option<Pattern>,
    /// Applies to the path, unless that is a regular expression.
    #[serde(skip_serializing_if = "is_default")]
    pub case_insensitive: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub header: Vec<ValueMatch>,
    #[serde(skip_serializing_if = "is_default")]
    pub query_param: Vec<ValueMatch>,
    /// In either case; empty for all.
    #[serde(skip_serializing_if = "is_default")]
    pub methods: Vec<Text>,
}

/// A condition for a header or a query parameter.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ValueMatch {
    pub name: Text,
    #[serde(skip_serializing_if = "is_default")]
    pub present: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub exact: Text,
    #[serde(skip_serializing_if = "is_default")]
    pub prefix: Text,
    #[serde(skip_serializing_if = "is_default")]
    pub suffix: Text,
    #[serde(skip_serializing_if = "is_default")]
    pub contains: Text,
    #[serde(skip_serializing_if = "is_default")]
    pub regex: Option<Pattern>,
    #[serde(skip_serializing_if = "is_default")]
    pub invert: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub ignore_case: bool,
}

/// One comparison with a path, a header or a query parameter.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum TextTest<'a> {
    Exact(&'a str),
    Prefix(&'a str),
    Suffix(&'a str),
    Contains(&'a str),
    Regex(&'a Pattern),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteDestination {
    /// Empty for the service of the router.
    #[serde(skip_serializing_if = "is_default")]
    pub service: Text,
    #[serde(skip_serializing_if = "is_default")]
    pub service_subset: Text,
    /// Replaces the part of the path that has matched.
    #[serde(skip_serializing_if = "is_default")]
    pub prefix_rewrite: Text,
    /// Zero if it is not set, or [`timeout::NO_TIMEOUT`], like the next one.
    #[serde(with = "timeout", skip_serializing_if = "is_default")]
    pub request_timeout: Duration,
    #[serde(with = "timeout", skip_serializing_if = "is_default")]
    pub idle_timeout: Duration,
    #[serde(skip_serializing_if = "is_default")]
    pub num_retries: u16,
    #[serde(skip_serializing_if = "is_default")]
    pub retry_on_connect_failure: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub retry_on: Vec<Text>,
    #[serde(skip_serializing_if = "is_default")]
    pub retry_on_status_codes: Vec<u16>,
    #[serde(flatten)]
    pub headers: HeaderChanges,
}

/// A split of a `service-splitter`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceSplit {
    /// In percent.
    pub weight: f64,
    /// Empty for the service of the splitter.
    #[serde(skip_serializing_if = "is_default")]
    pub service: Text,
    #[serde(skip_serializing_if = "is_default")]
    pub service_subset: Text,
    #[serde(flatten)]
    pub headers: HeaderChanges,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HeaderChanges {
    #[serde(skip_serializing_if = "is_default")]
    pub request_headers: HeaderModifiers,
    #[serde(skip_serializing_if = "is_default")]
    pub response_headers: HeaderModifiers,
}

/// Applied in this order: `remove`, `add`, `set`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HeaderModifiers {
    #[serde(skip_serializing_if = "is_default")]
    pub add: StrMap,
    #[serde(skip_serializing_if = "is_default")]
    pub set: StrMap,
    #[serde(skip_serializing_if = "is_default")]
    pub remove: Vec<Text>,
}

/// The parts of a request that routes depend on.
pub trait RoutedRequest {
    fn method(&self) -> &str;

    /// Without the query.
    fn path(&self) -> &str;

    /// Returns all values of a header, joined by commas. The name is case-insensitive.
    fn header(&self, name: &str) -> Option<String>;

    /// Returns the first value of a query parameter, as it was sent.
    fn query_param(&self, name: &str) -> Option<&str>;
}

impl ServiceRoute {
    pub fn check(&self) -> Result<(), FieldError> {
        let Self { matcher: RouteMatch { http }, destination } = self;
        http.check().map_err(|error| error.in_field("HTTP").in_field("Match"))?;
        destination.check(http).map_err(|error| error.in_field("Destination"))
    }

    /// Returns the path that the instance gets for one that has matched; `None` if it is the same.
    pub fn rewrite(&self, path: &str) -> Option<String> {
        let HttpMatch { path_exact, path_prefix, .. } = &self.matcher.http;
        let start = &self.destination.prefix_rewrite;
        let rest = path.get(path_exact.len() + path_prefix.len()..)?;
        (!start.is_empty()).then(|| format!("{start}{rest}"))
    }
}

impl HttpMatch {
    /// Returns `None` if all paths match.
    pub fn path_test(&self) -> Option<TextTest<'_>> {
        self.path_tests().next()
    }

    pub fn matches(&self, request: &impl RoutedRequest) -> bool {
        self.has_path(request.path())
            && self.has_method(request.method())
            && self.header.iter().all(|it| it.matches(request.header(&it.name).as_deref()))
            && self.query_param.iter().all(|it| it.matches(request.query_param(&it.name)))
    }

    pub(crate) fn has_path(&self, path: &str) -> bool {
        self.path_test().is_none_or(|test| test.matches(path, self.ignores_case()))
    }

    pub(crate) fn has_method(&self, method: &str) -> bool {
        self.methods.is_empty() || self.methods.iter().any(|it| it.eq_ignore_ascii_case(method))
    }

    /// Tells whether [`Self::path_test`] ignores the case.
    pub fn ignores_case(&self) -> bool {
        self.case_insensitive && self.path_regex.is_none()
    }

    pub fn check(&self) -> Result<(), FieldError> {
        if self.path_tests().count() > 1 {
            return Err(FieldError::new("set only one of PathExact, PathPrefix and PathRegex"));
        }
        check_path(&self.path_exact).map_err(|error| error.in_field("PathExact"))?;
        check_path(&self.path_prefix).map_err(|error| error.in_field("PathPrefix"))?;
        let pattern = self.path_regex.iter().try_for_each(Pattern::check);
        pattern.map_err(|error| error.in_field("PathRegex"))?;
        check_each("Header", &self.header, |header| {
            let name = header.name.strip_prefix(':').unwrap_or(&header.name);
            check_token(name).map_err(|error| error.in_field("Name"))?;
            header.check()
        })?;
        check_each("QueryParam", &self.query_param, |parameter| match parameter.name.len() {
            1..=1024 => parameter.check(),
            _ => Err(FieldError::new("must have 1 to 1024 bytes").in_field("Name")),
        })?;
        check_each("Methods", &self.methods, |method| check_token(method))
    }

    /// Returns the expressions as they are evaluated.
    pub(crate) fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        let values = self.header.iter().chain(&self.query_param);
        let values = values.map(|it| (&it.regex, it.ignore_case));
        [(&self.path_regex, self.case_insensitive)].into_iter().chain(values).filter_map(
            |(pattern, ignores_case)| {
                pattern.as_ref().map(|it| if ignores_case { it.ignoring_case() } else { it })
            },
        )
    }

    fn path_tests(&self) -> impl Iterator<Item = TextTest<'_>> {
        let exact = filled(&self.path_exact).map(TextTest::Exact);
        let prefix = filled(&self.path_prefix).map(TextTest::Prefix);
        [exact, prefix, self.path_regex.as_ref().map(TextTest::Regex)].into_iter().flatten()
    }
}

impl ValueMatch {
    /// Returns `None` if any value matches.
    pub fn test(&self) -> Option<TextTest<'_>> {
        self.tests().next()
    }

    /// As in Envoy, a missing value passes no comparison, not even an inverted one.
    pub(crate) fn matches(&self, value: Option<&str>) -> bool {
        match (self.test(), value) {
            (None, _) => value.is_some() != self.invert,
            (Some(_), None) => false,
            (Some(test), Some(value)) => test.matches(value, self.ignore_case) != self.invert,
        }
    }

    fn check(&self) -> Result<(), FieldError> {
        if self.tests().count() + usize::from(self.present) != 1 {
            return Err(FieldError::new("set exactly one condition, such as Present or Exact"));
        }
        self.regex.iter().try_for_each(Pattern::check).map_err(|error| error.in_field("Regex"))
    }

    fn tests(&self) -> impl Iterator<Item = TextTest<'_>> {
        let tests = [
            filled(&self.exact).map(TextTest::Exact),
            filled(&self.prefix).map(TextTest::Prefix),
            filled(&self.suffix).map(TextTest::Suffix),
            filled(&self.contains).map(TextTest::Contains),
            self.regex.as_ref().map(TextTest::Regex),
        ];
        tests.into_iter().flatten()
    }
}

impl TextTest<'_> {
    fn matches(self, value: &str, ignore_case: bool) -> bool {
        let fold = |text: &str| if ignore_case { text.to_ascii_lowercase() } else { text.into() };
        match self {
            Self::Exact(text) => fold(value) == fold(text),
            Self::Prefix(text) => fold(value).starts_with(&fold(text)),
            Self::Suffix(text) => fold(value).ends_with(&fold(text)),
            Self::Contains(text) => fold(value).contains(&fold(text)),
            Self::Regex(pattern) if ignore_case => pattern.ignoring_case().matches(value),
            Self::Regex(pattern) => pattern.matches(value),
        }
    }
}

impl RouteDestination {
    /// Returns how often a request may be repeated. As in Envoy, a condition alone means once.
    pub fn retries(&self) -> u16 {
        let has_condition = self.retry_on_connect_failure
            || !(self.retry_on.is_empty() && self.retry_on_status_codes.is_empty());
        self.num_retries.max(has_condition.into())
    }

    /// Tells whether a response with this status is a reason to repeat a request.
    pub fn retries_status(&self, status: u16) -> bool {
        let applies = |condition: &Text| match &**condition {
            "5xx" => status >= 500,
            "gateway-error" => (502..=504).contains(&status),
            "retriable-4xx" => status == 409,
            _ => false,
        };
        self.retry_on_status_codes.contains(&status) || self.retry_on.iter().any(applies)
    }

    fn check(&self, matcher: &HttpMatch) -> Result<(), FieldError> {
        let has_prefix =
            matches!(matcher.path_test(), Some(TextTest::Exact(_) | TextTest::Prefix(_)));
        if !self.prefix_rewrite.is_empty() && !has_prefix {
            let reason = "requires PathPrefix or PathExact in the match";
            return Err(FieldError::new(reason).in_field("PrefixRewrite"));
        }
        check_path(&self.prefix_rewrite).map_err(|error| error.in_field("PrefixRewrite"))?;
        check_each("RetryOn", &self.retry_on, |condition| {
            let known = || FieldError::new(format!("use one of {}", RETRY_CONDITIONS.join(", ")));
            RETRY_CONDITIONS.contains(&&**condition).then_some(()).ok_or_else(known)
        })?;
        check_each("RetryOnStatusCodes", &self.retry_on_status_codes, |status| match status {
            100..600 => Ok(()),
            _ => Err(FieldError::new("must be a status from 100 to 599")),
        })?;
        self.headers.check()
    }
}

impl HeaderChanges {
    pub fn check(&self) -> Result<(), FieldError> {
        self.request_headers.check().map_err(|error| error.in_field("RequestHeaders"))?;
        self.response_headers.check().map_err(|error| error.in_field("ResponseHeaders"))
    }

    /// Returns roughly how many bytes a proxy needs for them.
    pub(crate) fn size(&self) -> usize {
        let size = |HeaderModifiers { add, set, remove }: &HeaderModifiers| {
            let lens = add.iter().chain(set).map(|(name, value)| name.len() + value.len());
            lens.chain(remove.iter().map(|name| name.len()))
                .map(|len| len + HEADER_OVERHEAD)
                .sum::<usize>()
        };
        size(&self.request_headers) + size(&self.response_headers)
    }

    /// Combines the changes of two splitters. If both name a header, the inner one wins.
    pub(crate) fn followed_by(&self, inner: &Self) -> Self {
        Self {
            request_headers: self.request_headers.followed_by(&inner.request_headers),
            response_headers: self.response_headers.followed_by(&inner.response_headers),
        }
    }
}

impl HeaderModifiers {
    fn check(&self) -> Result<(), FieldError> {
        if self.add.len() + self.set.len() + self.remove.len() > HEADERS_MAX {
            return Err(FieldError::new(format!("more than {HEADERS_MAX} headers")));
        }
        for (field, headers) in [("Add", &self.add), ("Set", &self.set)] {
            for (name, value) in headers {
                let checked = check_changeable(name).and_then(|()| check_header_value(value));
                checked.map_err(|error| error.in_key(name).in_field(field))?;
            }
        }
        check_each("Remove", &self.remove, |name| check_changeable(name))
    }

    fn followed_by(&self, inner: &Self) -> Self {
        let mut both = self.clone();
        both.add.extend(inner.add.clone());
        both.set.extend(inner.set.clone());
        both.remove.extend(inner.remove.iter().filter(|it| !self.remove.contains(it)).cloned());
        both
    }
}

/// Checks the items of a list, and adds the position to the first error.
pub(crate) fn check_each<T>(
    field: &str,
    items: &[T],
    check: impl Fn(&T) -> Result<(), FieldError>,
) -> Result<(), FieldError> {
    let mut items = items.iter().enumerate();
    items.try_for_each(|(at, item)| check(item).map_err(|error| error.in_item(at).in_field(field)))
}

fn filled(text: &Text) -> Option<&str> {
    Some(&**text).filter(|text| !text.is_empty())
}

fn check_path(path: &str) -> Result<(), FieldError> {
    let is_plain = path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte));
    match path.chars().next() {
        None | Some('/') if is_plain => Ok(()),
        Some('/') => Err(FieldError::new("must be percent-encoded, and have no query")),
        _ => Err(FieldError::new("must begin with /")),
    }
}

/// Checks the name of a header or a method (RFC 9110, section 5.6.2).
fn check_token(name: &str) -> Result<(), FieldError> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    if !name.is_empty() && name.len() <= HEADER_VALUE_LEN_MAX && name.bytes().all(is_valid) {
        return Ok(());
    }
    Err(FieldError::new(format!("{name:?} is not a valid name in HTTP")))
}

/// The other headers tell where a message goes, and where it ends.
fn check_changeable(name: &str) -> Result<(), FieldError> {
    let fixed = ["host", "content-length", "transfer-encoding"];
    if fixed.iter().any(|fixed| name.eq_ignore_ascii_case(fixed)) {
        return Err(FieldError::new(format!("the header {name} cannot be changed")));
    }
    check_token(name)
}

fn check_header_value(value: &str) -> Result<(), FieldError> {
    // Escapes for Envoy may double the length.
    let len_max = HEADER_VALUE_LEN_MAX / 2;
    if value.len() > len_max || value.chars().any(|c| c.is_control() && c != '\t') {
        let reason = format!("must have at most {len_max} bytes, and no control characters");
        return Err(FieldError::new(reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
