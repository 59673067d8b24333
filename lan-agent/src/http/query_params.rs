//! Decodes the parameters and the path of a request.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;
use primitives::boolean;

use super::error::RequestError;

/// The decoded query parameters in their order.
#[derive(Default)]
pub(super) struct QueryParams {
    /// All names and values, one after the other.
    text: String,
    /// Where each name and its value end in `text`.
    ends: Vec<(usize, usize)>,
}

impl QueryParams {
    /// Replaces bytes that are not UTF-8. `datacenter`, the long form of `dc`, is its default.
    pub(super) fn parse(query: &str) -> Self {
        let mut params = Self::default();
        params.text.reserve(query.len());
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            params.push(&name, &value);
        }
        match params.get("datacenter") {
            Some(dc) if params.get("dc").is_none_or(str::is_empty) => params.with_first("dc", dc),
            _ => params,
        }
    }

    /// Returns a copy in which this value takes precedence.
    pub(super) fn with_first(&self, name: &str, value: &str) -> Self {
        let mut params = Self::default();
        for (name, value) in std::iter::once((name, value)).chain(self.pairs()) {
            params.push(name, value);
        }
        params
    }

    fn push(&mut self, name: &str, value: &str) {
        self.text.push_str(name);
        let name_end = self.text.len();
        self.text.push_str(value);
        self.ends.push((name_end, self.text.len()));
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let starts = std::iter::once(0).chain(self.ends.iter().map(|(_, end)| *end));
        let bounds = starts.zip(&self.ends);
        bounds.map(|(start, &(middle, end))| (&self.text[start..middle], &self.text[middle..end]))
    }

    /// Returns the first value of a parameter.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.pairs().find(|(found, _)| *found == name).map(|(_, value)| value)
    }

    /// Like [`Self::get`], but an empty value counts as missing.
    pub(super) fn non_empty(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }

    /// Returns whether a parameter exists, with or without a value.
    pub(super) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Returns whether a parameter exists and is not `false`. As in Consul, it needs no value.
    pub(super) fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| boolean::parse(value) != Some(false))
    }

    /// Parses a numeric parameter.
    pub(super) fn number(&self, name: &str) -> Result<Option<u64>, RequestError> {
        let Some(text) = self.get(name) else { return Ok(None) };
        text.parse().map(Some).map_err(|_| {
            let max = u64::MAX;
            let text = format!("Invalid {name}: {text:?} is not a number from 0 to {max}");
            RequestError::bad_request(text)
        })
    }
}

/// Percent-decodes a path; `None` if the result is not UTF-8.
pub(super) fn decode_path(path: &str) -> Option<Cow<'_, str>> {
    percent_decode_str(path).decode_utf8().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_parameters_are_decoded() {
        let query = QueryParams::parse("a=1%202&b=x+y&&flag&a=3&bad=%ff&half=%2");
        assert_eq!(query.get("a"), Some("1 2"));
        assert_eq!(query.get("b"), Some("x y"));
        assert!(query.has("flag"));
        assert_eq!(query.get("bad"), Some("\u{fffd}"));
        assert_eq!(query.get("half"), Some("%2"));
    }
}
