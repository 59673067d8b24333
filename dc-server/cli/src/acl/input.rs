//! Flags of `create` and `update`, and the record that they describe.

use anyhow::{Context, bail, ensure};
use serde_json::{Map, Value, json};

use super::{
    lists,
    record::{Field, FieldValue, RecordKind},
};
use crate::{Invocation, api_client::ApiClient, flags::Flag, usage_error};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteCommand {
    Create,
    Update,
}

impl WriteCommand {
    fn has(self, field: &Field) -> bool {
        self == WriteCommand::Create || !field.is_create_only
    }
}

/// Returns the flags that set fields.
pub(super) fn flags(kind: &RecordKind, command: WriteCommand) -> Vec<Flag> {
    let update = (command == WriteCommand::Update).then_some(kind.list_update);
    let fields = kind.fields.iter().filter(|field| command.has(field));
    let lists = kind.lists().flat_map(|list| list.command_flags(update));
    fields.filter_map(|field| field.flag).chain(lists).collect()
}

/// Sets the fields of a record to the values of the flags. Other fields do not change.
pub(super) fn apply(
    call: &mut Invocation<'_>,
    client: &mut ApiClient,
    kind: &RecordKind,
    command: WriteCommand,
    record: &mut Map<String, Value>,
) -> anyhow::Result<()> {
    for field in kind.fields.iter().filter(|field| command.has(field)) {
        if let FieldValue::List(list) = field.value {
            list.apply(call.args, client, kind.list_update, record)?;
            continue;
        }
        if let (FieldValue::TextOr(text), WriteCommand::Create) = (field.value, command) {
            record.insert(field.name.to_owned(), text.into());
        }
        let Some(flag) = field.flag.filter(|flag| call.args.value(flag.name).is_some()) else {
            continue;
        };
        let value = value(call, field, flag.name).with_context(|| format!("-{}", flag.name))?;
        let (name, value) = match field.name.split_once('.') {
            None => (field.name, value),
            Some((outer, inner)) => {
                let mut object = record.get(outer).and_then(Value::as_object).cloned();
                object.get_or_insert_default().insert(inner.to_owned(), value);
                (outer, json!(object))
            }
        };
        record.insert(name.to_owned(), value);
    }
    if command == WriteCommand::Create { check_required(kind, record) } else { Ok(()) }
}

fn value(call: &mut Invocation<'_>, field: &Field, flag: &str) -> anyhow::Result<Value> {
    let argument = call.args.value(flag).unwrap_or_default();
    Ok(match field.value {
        FieldValue::Boolean => Value::Bool(call.args.is_set(flag)),
        FieldValue::Texts => call.args.values(flag).filter(|text| !text.is_empty()).collect(),
        FieldValue::Variables => lists::variables(call.args, flag)?.into(),
        FieldValue::Document => call.read_text(argument)?.into(),
        FieldValue::Secret => call.read_text(argument)?.trim().into(),
        FieldValue::Json => {
            let json: Value = serde_json::from_str(&call.read_text(argument)?)?;
            ensure!(json.is_object(), "expected a JSON object");
            json
        }
        _ => argument.into(),
    })
}

/// Reports missing fields by the names of their flags.
fn check_required(kind: &RecordKind, record: &Map<String, Value>) -> anyhow::Result<()> {
    let is_set = |name| record.get(name).is_some_and(|value| *value != json!(""));
    for field in kind.fields.iter().filter(|field| field.is_required) {
        if let Some(flag) = field.flag.filter(|_| !is_set(field.name)) {
            bail!(usage_error(format!("Missing required -{} flag", flag.name)));
        }
    }
    if kind.lists().next().is_some() && !kind.lists().any(|list| is_set(list.field)) {
        bail!(usage_error(format!(
            "The {} would not permit anything: add policies, roles or identities, for example with -policy-name",
            kind.noun()
        )));
    }
    Ok(())
}
