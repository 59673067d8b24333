//! The ACL token of requests. It is sent in a header and is not part of any message.

use std::fs;

use anyhow::{Context, bail};
use hyper::{HeaderMap, header::HeaderValue};
use primitives::text;

pub(crate) const HEADER: &str = "x-consul-token";

/// Follows permission errors of requests without a token.
const HINT: &str = "\nNo token was given: use -token, -token-file or CONSUL_HTTP_TOKEN.";

pub fn header_value(token: &str) -> anyhow::Result<Option<HeaderValue>> {
    if token.is_empty() {
        return Ok(None);
    }
    let mut value = HeaderValue::from_str(token)
        .context("the token contains a character that is invalid in HTTP headers")?;
    value.set_sensitive(true);
    Ok(Some(value))
}

/// Returns what to add to a permission error of a request with these headers.
pub(crate) fn hint(request: &HeaderMap) -> &'static str {
    if request.contains_key(HEADER) { "" } else { HINT }
}

/// Reads a secret from a file, without the surrounding white space that editors add.
pub fn read_file(path: &str) -> anyhow::Result<String> {
    let text = fs::read(path)
        .and_then(text::decode)
        .with_context(|| format!("Error loading token file {path}"))?;
    match text.trim() {
        "" => bail!("Error loading token file {path}: it is empty"),
        token => Ok(token.to_owned()),
    }
}
