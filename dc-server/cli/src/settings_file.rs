//! Files with a few settings, in HCL or JSON.

use std::fs;

use anyhow::Context;
use primitives::text;
use serde::de::DeserializeOwned;

use crate::config_text;

/// Reads a configuration file. Unknown keys are rejected by the deserialiser of `T`.
pub fn read<T: DeserializeOwned>(path: &str) -> anyhow::Result<T> {
    let data = fs::read(path).with_context(|| format!("cannot read {path}"))?;
    let value = config_text::parse_value(path, text::decode_lossy(data))?;
    serde_json::from_value(value).with_context(|| path.to_owned())
}
