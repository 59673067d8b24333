//! What tokens and roles grant: policies, roles, identities and templated policies.
//!
//! Each kind of entry has its flags, such as `-policy-id` and `-policy-name`. `update` also has
//! `-append-policy-id` to keep the existing entries, or `-replace-policy-id` to remove them,
//! whichever `-policy-id` does not do.

use anyhow::{Context, anyhow, bail};
use serde_json::{Map, Value, json};

use super::{kinds, lookup, record::ListUpdate, templated_policy};
use crate::{
    api_client::ApiClient,
    flags::{Flag, ParsedArgs},
    response::{capitalized, joined, list, plain, text},
    usage_error,
};

#[derive(Debug)]
pub(super) struct List {
    /// Name of the field in the API.
    pub field: &'static str,
    pub label: &'static str,
    pub flags: &'static [ListFlag],
    /// Former name of the `append` variant for all flags; empty: none.
    pub merge: &'static str,
    /// Fields that distinguish the entries.
    identity: &'static [&'static str],
    /// Formats an entry: a line, and lines below it.
    pub show: fn(&Value) -> Vec<String>,
}

#[derive(Debug)]
pub(super) struct ListFlag {
    plain: Flag,
    append: Flag,
    replace: Flag,
    parse: EntryParser,
}

/// Turns the value of a flag into entries.
type EntryParser = fn(&ParsedArgs, &mut ApiClient, &str) -> anyhow::Result<Vec<Value>>;

macro_rules! list_flag {
    ($name:expr, $value:literal, $about:expr, $parse:expr) => {
        ListFlag {
            plain: Flag::value($name, $value, $about),
            append: Flag::value(
                concat!("append-", $name),
                $value,
                concat!("Like -", $name, ", but keeps the existing ones."),
            ),
            replace: Flag::value(
                concat!("replace-", $name),
                $value,
                concat!("Like -", $name, ", but removes the existing ones."),
            ),
            parse: $parse,
        }
    };
}

/// Defines a list of links to records of a kind.
macro_rules! links {
    ($field:literal, $noun:literal, $kind:ident, merge: $merge:literal) => {
        List {
            field: $field,
            label: $field,
            flags: &[
                list_flag!(
                    concat!($noun, "-id"),
                    "id",
                    concat!("ID of a ", $noun, ", or a unique prefix of it. Can be repeated."),
                    |_, client, id| {
                        Ok(vec![json!({ "ID": lookup::full_id(client, &kinds::$kind, id)? })])
                    }
                ),
                list_flag!(
                    concat!($noun, "-name"),
                    "name",
                    concat!("Name of a ", $noun, ". Can be repeated."),
                    |_, _, name| Ok(vec![json!({ "Name": name })])
                ),
            ],
            merge: $merge,
            identity: &["ID", "Name"],
            show: |entry| vec![format!("{} - {}", text(entry, "ID"), text(entry, "Name"))],
        }
    };
}

pub(super) static POLICIES: List = links!("Policies", "policy", POLICY, merge: "merge-policies");

pub(super) static ROLES: List = links!("Roles", "role", ROLE, merge: "merge-roles");

pub(super) static SERVICE_IDENTITIES: List = List {
    field: "ServiceIdentities",
    label: "Service Identities",
    flags: &[list_flag!(
        "service-identity",
        "service[:dc,...]",
        "Permits to register this service and to discover others, in all or only in these datacenters. Can be repeated.",
        |_, _, text| service_identity(text)
    )],
    merge: "merge-service-identities",
    identity: &["ServiceName"],
    show: |entry| {
        let name = text(entry, "ServiceName");
        vec![format!("{name} (Datacenters: {})", datacenters(entry))]
    },
};

pub(super) static NODE_IDENTITIES: List = List {
    field: "NodeIdentities",
    label: "Node Identities",
    flags: &[list_flag!(
        "node-identity",
        "node:dc",
        "Permits the agent of this node to register it. Can be repeated.",
        |_, _, text| node_identity(text)
    )],
    merge: "merge-node-identities",
    identity: &["NodeName", "Datacenter"],
    show: |entry| {
        let name = text(entry, "NodeName");
        let dc = text(entry, "Datacenter");
        vec![format!("{name} (Datacenter: {dc})")]
    },
};

pub(super) static TEMPLATED_POLICIES: List = List {
    field: "TemplatedPolicies",
    label: "Templated Policies",
    flags: &[
        list_flag!(
            "templated-policy",
            "name",
            "Name of a templated policy, such as builtin/service. Set its variables with -var.",
            |args, _, name| {
                let mut entry = json!({ "TemplateName": name });
                let variables = variables(args, "var")?;
                if !variables.is_empty() {
                    entry["TemplateVariables"] = variables.into();
                }
                Ok(vec![entry])
            }
        ),
        list_flag!(
            "templated-policy-file",
            "path",
            "HCL or JSON file with templated policies and their variables.",
            |_, _, path| templated_policy::read_file(path)
        ),
    ],
    merge: "",
    identity: &["TemplateName", "TemplateVariables"],
    show: |entry| {
        let variables = entry["TemplateVariables"].as_object().into_iter().flatten();
        let variables =
            variables.map(|(name, value)| format!("{}: {}", capitalized(name), plain(value)));
        let name = text(entry, "TemplateName").to_owned();
        let places = format!("Datacenters: {}", datacenters(entry));
        [name].into_iter().chain(variables).chain([places]).collect()
    },
};

/// Variables for `-templated-policy`.
pub(super) const VARIABLE: Flag = Flag::new(
    "var=name:value",
    "Variable of the templated policy, such as name:web. Can be repeated.",
);

impl List {
    /// Returns the flags of `create`, or of `update` for kinds with this update rule.
    pub(super) fn command_flags(&self, update: Option<ListUpdate>) -> Vec<Flag> {
        // Consul has both variants of these flags for tokens and roles.
        let has_both = self.field == TEMPLATED_POLICIES.field;
        let mut flags: Vec<Flag> = self.flags.iter().map(|flag| flag.plain).collect();
        if let Some(update) = update {
            for flag in self.flags {
                flags.extend((has_both || update == ListUpdate::Replace).then_some(flag.append));
                flags.extend((has_both || update == ListUpdate::Append).then_some(flag.replace));
            }
            if !self.merge.is_empty() {
                flags.push(Flag::bool(self.merge, "Deprecated: use the append flags."));
            }
        }
        if has_both {
            flags.push(VARIABLE);
        }
        flags
    }

    /// Adds the entries in the flags to those of a record, or replaces them.
    pub(super) fn apply(
        &self,
        args: &ParsedArgs,
        client: &mut ApiClient,
        update: ListUpdate,
        record: &mut Map<String, Value>,
    ) -> anyhow::Result<()> {
        let plain = if args.is_set(self.merge) { ListUpdate::Append } else { update };
        let mut append = Vec::new();
        let mut replace = Vec::new();
        for flag in self.flags {
            for (name, update) in [
                (flag.plain.name, plain),
                (flag.append.name, ListUpdate::Append),
                (flag.replace.name, ListUpdate::Replace),
            ] {
                for value in args.values(name) {
                    let entries = (flag.parse)(args, client, value)
                        .with_context(|| format!("-{name}={value}"))?;
                    match update {
                        ListUpdate::Append => append.extend(entries),
                        ListUpdate::Replace => replace.extend(entries),
                    }
                }
            }
        }
        if !append.is_empty() && !replace.is_empty() {
            let label = self.label.to_lowercase();
            let text = format!("Cannot both replace the {label} and keep the existing ones.");
            bail!(usage_error(text));
        }
        let mut entries = match record.remove(self.field) {
            Some(Value::Array(existing)) if replace.is_empty() => existing,
            _ => Vec::new(),
        };
        for entry in append.into_iter().chain(replace) {
            match entries.iter_mut().find(|existing| self.is_same(existing, &entry)) {
                Some(existing) => *existing = entry,
                None => entries.push(entry),
            }
        }
        if !entries.is_empty() {
            record.insert(self.field.to_owned(), entries.into());
        }
        Ok(())
    }

    /// Returns whether a new entry replaces an existing one. Links have an ID or a name.
    fn is_same(&self, existing: &Value, new: &Value) -> bool {
        let mut fields = self.identity.iter().filter(|field| !new[**field].is_null());
        fields.all(|field| existing[*field] == new[*field])
    }
}

/// Parses the values of a repeated flag, each `name:value`. Names begin with a capital letter in the
/// API.
pub(super) fn variables(args: &ParsedArgs, flag: &str) -> anyhow::Result<Map<String, Value>> {
    let mut variables = Map::new();
    for pair in args.values(flag) {
        let (name, value) = pair
            .split_once(':')
            .filter(|(name, _)| !name.is_empty())
            .ok_or_else(|| anyhow!("-{flag}: {pair:?} is not of the form name:value"))?;
        variables.insert(capitalized(name), value.into());
    }
    Ok(variables)
}

fn service_identity(text: &str) -> anyhow::Result<Vec<Value>> {
    let (name, places) = text.split_once(':').unwrap_or((text, ""));
    if name.is_empty() {
        bail!("expected a service, or service:datacenter,datacenter");
    }
    let mut entry = json!({ "ServiceName": name });
    let places: Vec<&str> = places.split(',').filter(|dc| !dc.is_empty()).collect();
    if !places.is_empty() {
        entry["Datacenters"] = places.into();
    }
    Ok(vec![entry])
}

fn node_identity(text: &str) -> anyhow::Result<Vec<Value>> {
    match text.split_once(':') {
        Some((node, dc)) if !node.is_empty() && !dc.is_empty() => {
            Ok(vec![json!({ "NodeName": node, "Datacenter": dc })])
        }
        _ => bail!("expected node:datacenter"),
    }
}

/// Lists the datacenters of an identity.
pub(super) fn datacenters(entry: &Value) -> String {
    if list(entry, "Datacenters").is_empty() {
        "all".to_owned()
    } else {
        joined(&entry["Datacenters"])
    }
}
