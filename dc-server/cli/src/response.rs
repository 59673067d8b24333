//! Reads the responses of an agent. Errors begin with what has failed.

use std::fmt::Display;

use anyhow::anyhow;
use bytes::Bytes;
use hyper::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::Value;

use client::response::ApiResponse;

pub trait ReadResponse {
    /// Returns the body of a successful response.
    fn read_body(self, failed: impl Display) -> anyhow::Result<Bytes>;

    /// Returns whether a change was made. Otherwise, its condition was not met.
    fn read_success(self, failed: impl Display) -> anyhow::Result<bool>;

    /// Parses the body of a successful response.
    fn read_json<T: DeserializeOwned>(self, failed: impl Display) -> anyhow::Result<T>;

    /// Parses the body, and also returns it as it was sent. `-format=json` prints that JSON, so that it shows the
    /// fields of servers of other versions.
    fn read_with_json<T: DeserializeOwned>(
        self,
        failed: impl Display,
    ) -> anyhow::Result<(T, Value)>;

    /// Parses a list. If there is none (status 404), returns an empty one.
    fn read_list<T: DeserializeOwned>(self, failed: impl Display) -> anyhow::Result<Vec<T>>;
}

impl ReadResponse for anyhow::Result<ApiResponse> {
    fn read_body(self, failed: impl Display) -> anyhow::Result<Bytes> {
        self.and_then(ApiResponse::ok).map_err(|error| anyhow!("{failed}: {error:#}"))
    }

    fn read_success(self, failed: impl Display) -> anyhow::Result<bool> {
        Ok(self.read_body(failed)?.trim_ascii() == b"true")
    }

    fn read_json<T: DeserializeOwned>(self, failed: impl Display) -> anyhow::Result<T> {
        self.and_then(ApiResponse::json).map_err(|error| anyhow!("{failed}: {error:#}"))
    }

    fn read_with_json<T: DeserializeOwned>(
        self,
        failed: impl Display,
    ) -> anyhow::Result<(T, Value)> {
        let parse = |response: ApiResponse| Ok((response.clone().json()?, response.json()?));
        self.and_then(parse).map_err(|error| anyhow!("{failed}: {error:#}"))
    }

    fn read_list<T: DeserializeOwned>(self, failed: impl Display) -> anyhow::Result<Vec<T>> {
        match &self {
            Ok(response) if response.status == StatusCode::NOT_FOUND => Ok(Vec::new()),
            _ => self.read_json(failed),
        }
    }
}

/// Returns a string field; empty if missing.
pub fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

/// Returns a list field; empty if missing.
pub fn list<'a>(value: &'a Value, field: &str) -> &'a [Value] {
    value[field].as_array().map_or(&[], Vec::as_slice)
}

/// Formats a value without quotes.
pub(crate) fn plain(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Formats the values in a list without quotes, separated by commas.
pub(crate) fn joined(list: &Value) -> String {
    Vec::from_iter(list.as_array().into_iter().flatten().map(plain)).join(", ")
}

/// Begins a word with a capital letter, as names in the API do.
pub(crate) fn capitalized(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().map_or(String::new(), |first| first.to_uppercase().chain(chars).collect())
}

/// Returns a text in an object, ignoring the case of its name; empty if there is none.
pub(crate) fn text_field<'a>(object: &'a Value, field: &str) -> &'a str {
    let mut fields = object.as_object().into_iter().flatten();
    let found = fields.find(|(name, _)| name.eq_ignore_ascii_case(field));
    found.and_then(|(_, value)| value.as_str()).unwrap_or_default()
}
