//! `kv get|put|delete|export|import`

mod transfer;

use answers::kv::KvEntry;
use anyhow::{Context, anyhow, bail, ensure};
use api::wrapped_base64;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub(super) use self::transfer::{EXPORT, IMPORT};
use super::{
    CliCommand, FORMAT, Invocation,
    flags::{ArgumentCount, Flag, ParsedArgs},
    response::ReadResponse,
};

pub(super) const CAS: Flag =
    Flag::new("cas", "Only if the key has not changed since -modify-index.");
pub(super) const MODIFY_INDEX: Flag =
    Flag::new("modify-index=index", "Expected ModifyIndex for -cas.");

pub(super) const GET: CliCommand = CliCommand {
    name: "kv get",
    about: "Read values or list keys",
    usage: "[options] [KEY_OR_PREFIX]",
    arguments: ArgumentCount::One,
    help: "Prints the value of a key.\n\n    $ % kv get config/limit\n\n\
           Print its metadata as well:\n\n    $ % kv get -detailed config/limit\n\n\
           Print all keys with a prefix, or only their names:\n\n    \
           $ % kv get -recurse config/\n    $ % kv get -keys config/\n\n\
           A leading slash is ignored. Write two of them if the key starts with a slash.",
    flags: flags! {
        "base64" => "Print values as base64.",
        "detailed" => "Print flags, session and indexes as well.",
        "keys" => "Print the names of all keys with this prefix.",
        "recurse" => "Print all keys with this prefix and their values.",
        "separator=text" => "Separator at which -keys groups names. The default is \"/\".",
        FORMAT,
    },
    ..CliCommand::for_datacenter(get)
};

fn get(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let all = call.args.is_set("keys") || call.args.is_set("recurse");
    let key = key_or_prefix(call, all)?;
    if call.args.is_set("keys") {
        return keys(call, &key);
    }
    let query: &[(&str, &str)] = if all { &[("recurse", "")] } else { &[] };
    let entries: Vec<Value> = query_keys(call, &key, query)?;
    let pairs: Vec<KvEntry> = serde_json::from_value(entries.clone().into())?;
    if pairs.is_empty() && !all {
        bail!("Error! No key exists at: {key}");
    }
    if call.wants_json()? {
        call.print_json(&entries.into())?;
    } else if call.args.is_set("detailed") {
        for (i, pair) in pairs.iter().enumerate() {
            if i > 0 {
                call.print("")?;
            }
            detailed(call, pair)?;
        }
    } else {
        for pair in &pairs {
            let label = if all { format!("{}:", pair.key) } else { String::new() };
            call.print_value(&label, &value(call, pair)?)?;
        }
    }
    Ok(())
}

fn keys(call: &mut Invocation<'_>, prefix: &str) -> anyhow::Result<()> {
    let separator = call.args.value("separator").unwrap_or("/");
    let keys: Vec<String> = query_keys(call, prefix, &[("keys", ""), ("separator", separator)])?;
    if call.wants_json()? {
        return call.print_json(&keys.into());
    }
    for key in keys {
        call.print_name(&key)?;
    }
    Ok(())
}

fn value(call: &Invocation<'_>, pair: &KvEntry) -> anyhow::Result<Vec<u8>> {
    if call.args.is_set("base64") {
        Ok(pair.base64().as_bytes().to_vec())
    } else {
        Ok(wrapped_base64::decode(pair.base64())?)
    }
}

fn detailed(call: &mut Invocation<'_>, pair: &KvEntry) -> anyhow::Result<()> {
    let session = pair.session.as_deref().filter(|session| !session.is_empty()).unwrap_or("-");
    for (name, text) in [
        ("CreateIndex", pair.create_index.to_string()),
        ("Flags", pair.flags.to_string()),
        ("Key", pair.key.clone()),
        ("LockIndex", pair.lock_index.to_string()),
        ("ModifyIndex", pair.modify_index.to_string()),
        ("Session", session.to_owned()),
    ] {
        call.print_name(&format!("{name:<17}{text}"))?;
    }
    let value = value(call, pair)?;
    let name = if value.is_empty() { "Value".to_owned() } else { format!("{:<17}", "Value") };
    call.print_value(&name, &value)
}

pub(super) const PUT: CliCommand = CliCommand {
    name: "kv put",
    about: "Write a value",
    usage: "[options] KEY [DATA]",
    arguments: ArgumentCount::OneOrTwo,
    help: "Writes a value. Without DATA, the value is empty.\n\n    $ % kv put config/limit 5\n\n\
           Read DATA from a file with \"@\", or from standard input with \"-\":\n\n    \
           $ % kv put license @license.txt\n    $ date | % kv put started -\n\n\
           Write the value only if the key has not changed:\n\n    \
           $ % kv put -cas -modify-index=844 config/limit 6",
    flags: flags! {
        "acquire" => "Acquire the lock of the key with -session.",
        "base64" => "Decode DATA from base64.",
        CAS,
        "flags=number" => "Number to store with the value. The default is 0.",
        MODIFY_INDEX,
        "release" => "Release the lock of the key.",
        "session=id" => "Session for -acquire and -release.",
    },
    data_from: Some(1),
    ..CliCommand::for_datacenter(put)
};

fn put(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let key = call.required_argument("KEY")?;
    if key.starts_with('/') {
        bail!("Error! Failed writing data: Invalid key. Key must not begin with a '/': {key}");
    }
    let mut data = match call.data.first() {
        Some(data) => call.read_data(data).map_err(|error| anyhow!("Error! {error:#}"))?,
        None => Vec::new(),
    };
    if call.args.is_set("base64") {
        data = wrapped_base64::decode(data)
            .map_err(|error| anyhow!("Error! Cannot base 64 decode data: {error}"))?;
    }
    let query = query(call.args)?;
    let query: Vec<(&str, &str)> = query.iter().map(|(n, v)| (*n, v.as_str())).collect();
    let is_written = call
        .client()?
        .put(&format!("/v1/kv/{key}"), &query, data)
        .read_success("Error! Failed writing data")?;
    let (action, refusal) = match () {
        () if call.args.is_set("acquire") => ("Lock acquired on", "Lock not acquired"),
        () if call.args.is_set("release") => ("Lock released on", "Lock not released"),
        () => ("Data written to", "rejected by the agent"),
    };
    let refusal = if call.args.is_set("cas") { "CAS failed" } else { refusal };
    ensure!(is_written, "Error! Did not write to {key}: {refusal}");
    call.print(format!("Success! {action}: {key}"))
}

fn query(args: &ParsedArgs) -> anyhow::Result<Vec<(&'static str, String)>> {
    let mut query = Vec::new();
    query.extend(args.number::<u64>("flags")?.map(|flags| ("flags", flags.to_string())));
    query.extend(cas(args)?.map(|index| ("cas", index)));
    for lock in ["acquire", "release"].into_iter().filter(|lock| args.is_set(lock)) {
        let missing = "Error! Missing -session (required with -acquire and -release)";
        query.push((lock, args.text("session").context(missing)?.to_owned()));
    }
    Ok(query)
}

pub(super) const DELETE: CliCommand = CliCommand {
    name: "kv delete",
    about: "Delete keys",
    usage: "[options] KEY_OR_PREFIX",
    arguments: ArgumentCount::One,
    help: "Deletes a key. Succeeds if the key does not exist.\n\n    $ % kv delete config/limit\n\n\
           Delete all keys with a prefix:\n\n    $ % kv delete -recurse config/",
    flags: flags! {
        CAS,
        MODIFY_INDEX,
        "recurse" => "Delete all keys with this prefix.",
    },
    ..CliCommand::for_datacenter(delete)
};

fn delete(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let recurse = call.args.is_set("recurse");
    let key = key_or_prefix(call, recurse)?;
    let cas = strict_cas(call.args)?;
    ensure!(!recurse || cas.is_none(), "Cannot specify both -cas and -recurse!");
    let (query, failed, deleted) = if recurse {
        (Some(("recurse", "")), "Error! Did not delete prefix", "keys with prefix")
    } else {
        (cas.as_deref().map(|index| ("cas", index)), "Error deleting key", "key")
    };
    let is_deleted = call
        .client()?
        .delete(&format!("/v1/kv/{key}"), query.as_slice())
        .read_success(format!("{failed} {key}"))?;
    ensure!(is_deleted || cas.is_none(), "Error! Did not delete key {key}: CAS failed");
    call.print(format!("Success! Deleted {deleted}: {key}"))
}

/// Returns `-modify-index` if `-cas` is given.
fn cas(args: &ParsedArgs) -> anyhow::Result<Option<String>> {
    if !args.is_set("cas") {
        return Ok(None);
    }
    let index = args.number::<u64>("modify-index")?;
    Ok(Some(index.context("Must specify -modify-index with -cas!")?.to_string()))
}

/// Same, but rejects `-modify-index` without `-cas`.
pub(super) fn strict_cas(args: &ParsedArgs) -> anyhow::Result<Option<String>> {
    if args.value("modify-index").is_some() && !args.is_set("cas") {
        bail!("Cannot specify -modify-index without -cas!");
    }
    cas(args)
}

/// Returns the key in the arguments. Only a prefix can be empty or missing.
fn key_or_prefix(call: &Invocation<'_>, is_prefix: bool) -> anyhow::Result<String> {
    if is_prefix && call.args.positional.is_empty() {
        return Ok(String::new());
    }
    let key = strip_leading_slash(call.required_argument("KEY")?);
    if key.is_empty() && !is_prefix {
        bail!("Error! Missing KEY argument");
    }
    Ok(key.to_owned())
}

/// Reads keys. Returns an empty list if there are none.
fn query_keys<T: DeserializeOwned>(
    call: &Invocation<'_>,
    key: &str,
    query: &[(&str, &str)],
) -> anyhow::Result<Vec<T>> {
    let response = call.client()?.get(&format!("/v1/kv/{key}"), query);
    response.read_list("Error querying Consul agent")
}

/// Removes a leading slash, because users write keys like paths.
fn strip_leading_slash(key: &str) -> &str {
    key.strip_prefix('/').unwrap_or(key)
}
