//! Selects the record of a command by its ID, a unique prefix of it, or its name.

use anyhow::bail;
use serde_json::Value;

use super::record::{Lookup, RecordKind};
use crate::{
    api_client::ApiClient,
    flags::{Flag, ParsedArgs},
    response::{ReadResponse, text},
    usage_error,
};

/// Length of a UUID.
const ID_LEN: usize = 36;

/// Names of built-in records that can be used as an ID, as in Consul.
const BUILT_IN: [(&str, &str, &str); 2] = [
    ("/v1/acl/policy", "global-management", "00000000-0000-0000-0000-000000000001"),
    ("/v1/acl/token", "anonymous", "00000000-0000-0000-0000-000000000002"),
];

/// The flags of [`Lookup::IdOrName`].
const ID_OR_NAME: [Flag; 2] =
    [Flag::new("id=id", "ID, or a unique prefix of it."), Flag::new("name=name", "Exact name.")];

/// What the flags select.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Selection {
    Id(String),
    Name(String),
}

impl Lookup {
    pub(super) fn flags(self) -> &'static [Flag] {
        match self {
            Lookup::Name => &ID_OR_NAME[1..],
            Lookup::IdOrName => &ID_OR_NAME,
            Lookup::Id(flags) => flags,
        }
    }
}

/// Returns the record that the flags select.
pub(super) fn select(
    client: &mut ApiClient,
    kind: &RecordKind,
    args: &ParsedArgs,
) -> anyhow::Result<Selection> {
    let flags = kind.lookup.flags();
    let given = |flag: &Flag| Some((flag.name, args.text(flag.name)?));
    let Some((flag, value)) = flags.iter().find_map(given) else {
        let names: Vec<String> = flags.iter().map(|flag| format!("-{}", flag.name)).collect();
        bail!(usage_error(format!("Must specify {}", names.join(" or "))));
    };
    match kind.lookup {
        Lookup::Name => Ok(Selection::Id(value.to_owned())),
        Lookup::IdOrName if flag == "name" => Ok(Selection::Name(value.to_owned())),
        Lookup::IdOrName | Lookup::Id(_) => full_id(client, kind, value).map(Selection::Id),
    }
}

/// Completes a prefix of an ID.
pub(super) fn full_id(
    client: &mut ApiClient,
    kind: &RecordKind,
    prefix: &str,
) -> anyhow::Result<String> {
    let built_in = BUILT_IN.iter().find(|(path, name, _)| *path == kind.path && *name == prefix);
    if let Some((.., id)) = built_in {
        return Ok((*id).to_owned());
    }
    if prefix.len() == ID_LEN {
        return Ok(prefix.to_owned());
    }
    let noun = kind.noun();
    if prefix.is_empty() {
        bail!("the ID of the {noun} is empty");
    }
    let records: Vec<Value> =
        client.get(kind.list_path, &[]).read_json(format!("Error looking up the ID {prefix}"))?;
    let ids = records.iter().map(|record| text(record, kind.id));
    let begins =
        |id: &&str| id.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
    let found: Vec<&str> = ids.filter(begins).collect();
    match found.as_slice() {
        [id] => Ok((*id).to_owned()),
        [] => bail!("No {noun} has an ID that begins with {prefix:?}"),
        [first, second, ..] => {
            bail!("The ID prefix {prefix:?} is not unique: {first} and {second} begin with it")
        }
    }
}

/// Reads the selected record.
pub(super) fn read(
    client: &mut ApiClient,
    kind: &RecordKind,
    selection: &Selection,
    query: &[(&str, &str)],
) -> anyhow::Result<Value> {
    let (path, name) = match selection {
        Selection::Id(id) => (format!("{}/{id}", kind.path), id),
        Selection::Name(name) => (format!("{}/name/{name}", kind.path), name),
    };
    client.get(&path, query).read_json(format!("Error reading {} {name:?}", kind.noun()))
}
