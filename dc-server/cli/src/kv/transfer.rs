//! `kv export` and `kv import`: copy keys between stores as JSON.
//!
//! Imported JSON often comes from other tools. Like Go, `kv import` ignores the case of field names
//! and unknown fields, and accepts null and missing values. It also reads the output of `/v1/kv/`,
//! and a single entry without a list, which PowerShell creates.

use answers::kv::KvEntry;
use anyhow::anyhow;
use api::json_record::namespace;
use api::wrapped_base64;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{key_or_prefix, query_keys, strip_leading_slash};
use crate::{ArgumentCount, CliCommand, Invocation, response::ReadResponse};

pub(crate) const EXPORT: CliCommand = CliCommand {
    name: "kv export",
    about: "Export keys as JSON",
    usage: "[options] [PREFIX]",
    arguments: ArgumentCount::One,
    help: "Prints all keys with a prefix and their values as JSON, which kv import reads.\n\n    \
           $ % kv export config/ > config.json",
    ..CliCommand::for_datacenter(export)
};

pub(crate) const IMPORT: CliCommand = CliCommand {
    name: "kv import",
    about: "Import keys from JSON",
    usage: "[options] DATA",
    arguments: ArgumentCount::One,
    help: "Writes keys that were exported with kv export. DATA is \"@file\", \"-\" for standard\n\
           input, or the JSON itself.\n\n    $ % kv import @config.json",
    flags: flags! {
        "prefix=prefix" => "Prefix to add to every key.",
    },
    ..CliCommand::for_datacenter(import)
};

#[derive(Debug, Serialize, Deserialize)]
struct ExportedKey {
    key: String,
    #[serde(default)]
    flags: u64,
    /// Base64.
    #[serde(default)]
    value: String,
}

fn export(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let prefix = key_or_prefix(call, true)?;
    let pairs: Vec<KvEntry> = query_keys(call, &prefix, &[("recurse", "")])?;
    let entries: Vec<ExportedKey> = pairs
        .into_iter()
        .map(|pair| ExportedKey {
            value: pair.base64().to_owned(),
            key: pair.key,
            flags: pair.flags,
        })
        .collect();
    call.print_indented(&entries, "\t")
}

fn import(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let argument = call.required_argument("DATA")?;
    let json = call.read_text(argument).map_err(|error| anyhow!("Error! {error:#}"))?;
    let entries =
        parse_entries(&json).map_err(|error| anyhow!("Cannot unmarshal data: {error}"))?;
    let prefix = call.args.text("prefix");
    let mut client = call.client()?;
    for entry in entries {
        let key = match prefix {
            Some(prefix) => format!("{prefix}{}", strip_leading_slash(&entry.key)),
            None => entry.key,
        };
        let value = wrapped_base64::decode(&entry.value)
            .map_err(|error| anyhow!("Error base 64 decoding value for key {key}: {error}"))?;
        let flags = entry.flags.to_string();
        let query: &[(&str, &str)] = if entry.flags == 0 { &[] } else { &[("flags", &flags)] };
        client
            .put(&format!("/v1/kv/{key}"), query, value)
            .read_body(format!("Error! Failed writing data for key {key}"))?;
        call.print_name(&format!("Imported: {key}"))?;
    }
    Ok(())
}

fn parse_entries(json: &str) -> serde_json::Result<Vec<ExportedKey>> {
    let entries = match serde_json::from_str(json)? {
        Value::Null => Vec::new(),
        Value::Array(entries) => entries,
        entry => vec![entry],
    };
    let parse = |(at, entry): (usize, Value)| {
        let entry = with_plain_names(entry);
        let placed = namespace::check_fields(&entry).map_err(serde::de::Error::custom);
        placed.and_then(|()| ExportedKey::deserialize(&entry)).map_err(|error| {
            let key = entry["key"].as_str().map(|key| format!(" (key {key})")).unwrap_or_default();
            serde::de::Error::custom(format!("entry {}{key}: {error}", at + 1))
        })
    };
    entries.into_iter().enumerate().map(parse).collect()
}

/// Converts the field names of an object to lower case and removes fields that are null.
fn with_plain_names(value: Value) -> Value {
    let Value::Object(fields) = value else { return value };
    let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
    fields.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect()
}
