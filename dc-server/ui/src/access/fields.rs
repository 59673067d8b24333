//! The fields of records, as text in forms. All other fields of a record keep their values.

use answers::failure::is_about_acl_field;
use maud::{Markup, html};
use serde_json::{Value, json};

use super::{RecordKind, text};
use crate::{
    api::PageError,
    forms::{FormError, TextField, field_error},
    request::Fields,
};

/// Maximum number of policies or roles in a list of checkboxes. With more, users enter the names.
const CHOICES_MAX: usize = 30;

/// What a field contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldContent {
    Text,
    Rules,
    /// Valid only for new tokens, like `TimeToLive`.
    Locality,
    TimeToLive,
    /// Names of policies or roles.
    Links(RecordKind),
    /// Such as `web` or `web:dc1,dc2`.
    Services,
    /// Such as `node:dc1`.
    Nodes,
    Datacenters,
}

/// A field that can be edited.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordField {
    /// As in the API.
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    hint: &'static str,
    pub(super) content: FieldContent,
}

const fn field(
    name: &'static str,
    label: &'static str,
    hint: &'static str,
    content: FieldContent,
) -> RecordField {
    RecordField { name, label, hint, content }
}

const NAME: RecordField = field("Name", "Name", "Letters, digits, - and _", FieldContent::Text);
const DESCRIPTION: RecordField = field("Description", "Description", "", FieldContent::Text);
const POLICIES: RecordField =
    field("Policies", "Policies", "", FieldContent::Links(RecordKind::Policy));
const ROLES: RecordField = field("Roles", "Roles", "", FieldContent::Links(RecordKind::Role));
const SERVICES: RecordField = field(
    "ServiceIdentities",
    "Service identities",
    "Services that may be registered and found with this, such as web or web:dc1,dc2. Separate several with spaces.",
    FieldContent::Services,
);
const NODES: RecordField = field(
    "NodeIdentities",
    "Node identities",
    "Agents that may register themselves with this, such as node1:dc1. Separate several with spaces.",
    FieldContent::Nodes,
);

/// Returns the fields of existing records, or of new ones.
pub(super) fn fields(kind: RecordKind, is_new: bool) -> Vec<RecordField> {
    let mut fields = match kind {
        RecordKind::Token => vec![DESCRIPTION, POLICIES, ROLES, SERVICES, NODES],
        RecordKind::Role => vec![NAME, DESCRIPTION, POLICIES, SERVICES, NODES],
        RecordKind::Policy => vec![
            NAME,
            DESCRIPTION,
            field(
                "Rules",
                "Rules",
                "Such as key_prefix \"config/\" { policy = \"read\" }",
                FieldContent::Rules,
            ),
            field(
                "Datacenters",
                "Valid datacenters",
                "Separate several with spaces. Empty for all.",
                FieldContent::Datacenters,
            ),
        ],
    };
    if kind == RecordKind::Token && is_new {
        fields.push(field("Local", "Valid only in this datacenter", "", FieldContent::Locality));
        fields.push(field(
            "ExpirationTTL",
            "Expires after",
            "Such as 8h or 30m. Empty for never.",
            FieldContent::TimeToLive,
        ));
    }
    fields
}

/// Assigns an error of the API to the field that it is about.
pub(super) fn locate(fields: &[RecordField], reason: PageError) -> FormError {
    let found = fields.iter().find(|field| is_about_acl_field(&reason.text, field.name));
    FormError { field: found.map_or("", |field| field.name), reason }
}

impl RecordField {
    /// Returns the text for a form.
    pub(super) fn value(&self, record: &Value) -> String {
        let content = &record[self.name];
        let entry: fn(&Value) -> String = match self.content {
            FieldContent::Text | FieldContent::Rules | FieldContent::TimeToLive => {
                return text(record, self.name).to_owned();
            }
            FieldContent::Locality => return content.as_bool().unwrap_or(false).to_string(),
            FieldContent::Links(_) => |link| text(link, "Name").to_owned(),
            FieldContent::Services => |identity| {
                let datacenters = names(&identity["Datacenters"]).join(",");
                with_suffix(text(identity, "ServiceName"), &datacenters)
            },
            FieldContent::Nodes => {
                |identity| with_suffix(text(identity, "NodeName"), text(identity, "Datacenter"))
            }
            FieldContent::Datacenters => |name| name.as_str().unwrap_or_default().to_owned(),
        };
        content.as_array().into_iter().flatten().map(entry).collect::<Vec<_>>().join(" ")
    }

    /// Changes the record unless the form contains the same text.
    pub(super) fn apply(&self, record: &mut Value, form: &Fields) {
        let entered = self.entered(form);
        if entered != self.value(record) {
            record[self.name] = self.parse(&entered);
        }
    }

    fn entered(&self, form: &Fields) -> String {
        match self.content {
            FieldContent::Text | FieldContent::Rules | FieldContent::TimeToLive => {
                form.get(self.name).replace("\r\n", "\n")
            }
            FieldContent::Locality => form.has(self.name).to_string(),
            FieldContent::Links(_)
            | FieldContent::Services
            | FieldContent::Nodes
            | FieldContent::Datacenters => {
                let parts = form.all(self.name).flat_map(str::split_whitespace);
                let parts =
                    parts.map(|part| part.trim_matches(',')).filter(|part| !part.is_empty());
                parts.collect::<Vec<_>>().join(" ")
            }
        }
    }

    fn parse(&self, entered: &str) -> Value {
        let entry: fn(&str) -> Value = match self.content {
            FieldContent::Text | FieldContent::Rules | FieldContent::TimeToLive => {
                return entered.into();
            }
            FieldContent::Locality => return (entered == "true").into(),
            FieldContent::Links(_) => |name| json!({ "Name": name }),
            FieldContent::Services => |text| {
                let (name, datacenters) = text.split_once(':').unwrap_or((text, ""));
                let datacenters = datacenters.split(',').filter(|name| !name.is_empty());
                json!({ "ServiceName": name, "Datacenters": datacenters.collect::<Vec<_>>() })
            },
            FieldContent::Nodes => |text| {
                let (name, dc) = text.split_once(':').unwrap_or((text, ""));
                json!({ "NodeName": name, "Datacenter": dc })
            },
            FieldContent::Datacenters => |name| name.into(),
        };
        entered.split(' ').filter(|part| !part.is_empty()).map(entry).collect()
    }

    /// `known` are the names of all records that the field can link to.
    pub(super) fn show(
        &self,
        record: &Value,
        known: &[String],
        error: Option<&FormError>,
    ) -> Markup {
        let value = self.value(record);
        let input = TextField {
            name: self.name,
            label: self.label,
            hint: self.hint,
            value: &value,
            error,
            ..TextField::default()
        };
        match self.content {
            FieldContent::Links(_) => self.choices(&value, known, error),
            FieldContent::Locality => html! {
                label { input type="checkbox" name=(self.name) checked[value == "true"]; " " (self.label) }
            },
            FieldContent::Rules => html! { (TextField { lines: 14, ..input }) },
            _ => html! { (TextField { is_required: self.name == NAME.name, ..input }) },
        }
    }

    /// Linked records can be removed. Others can be selected, or entered if there are many.
    fn choices(&self, value: &str, known: &[String], error: Option<&FormError>) -> Markup {
        let linked: Vec<&str> = value.split(' ').filter(|name| !name.is_empty()).collect();
        let others = known.iter().filter(|name| !linked.contains(&name.as_str()));
        let is_complete = known.len() <= CHOICES_MAX;
        let list = format!("{}-known", self.name);
        html! {
            fieldset.field {
                legend { (self.label) }
                @for name in &linked {
                    label { input type="checkbox" name=(self.name) value=(name) checked; " " (name) }
                }
                @if is_complete {
                    @for name in others {
                        label { input type="checkbox" name=(self.name) value=(name); " " (name) }
                    }
                    @if known.is_empty() && linked.is_empty() { span.note { "There are none." } }
                } @else {
                    input name=(self.name) list=(list) aria-label={ "Add to " (self.label) } placeholder="Add names, separated by spaces" autocomplete="off";
                    datalist id=(list) { @for name in others { option value=(name) {} } }
                }
                (field_error(self.name, error))
            }
        }
    }
}

pub(super) fn names(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

fn with_suffix(name: &str, suffix: &str) -> String {
    if suffix.is_empty() { name.to_owned() } else { format!("{name}:{suffix}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(kind: RecordKind, mut record: Value, form: &str) -> Value {
        let is_new = record["ID"].is_null();
        let form = Fields::parse(form);
        fields(kind, is_new).iter().for_each(|field| field.apply(&mut record, &form));
        record
    }

    #[test]
    fn only_changed_fields_are_written() {
        let role = json!({
            "ID": "r", "Name": "old", "Policies": [{ "ID": "1", "Name": "a" }],
            "ServiceIdentities": [{ "ServiceName": "web", "Datacenters": ["dc1", "dc2"], "Other": 1 }],
            "TemplatedPolicies": [{ "TemplateName": "builtin/dns" }],
        });
        let form = "Name=old&Description=x&Policies=a&Policies=b+c,&ServiceIdentities=web:dc1,dc2&NodeIdentities=n1:dc1";
        assert_eq!(
            change(RecordKind::Role, role, form),
            json!({
                "ID": "r", "Name": "old", "Description": "x",
                "Policies": [{ "Name": "a" }, { "Name": "b" }, { "Name": "c" }],
                "ServiceIdentities": [{ "ServiceName": "web", "Datacenters": ["dc1", "dc2"], "Other": 1 }],
                "NodeIdentities": [{ "NodeName": "n1", "Datacenter": "dc1" }],
                "TemplatedPolicies": [{ "TemplateName": "builtin/dns" }],
            })
        );
    }

    #[test]
    fn new_tokens_have_only_what_was_entered() {
        let form = "Description=ci&Policies=read&Policies=&Roles=&Local=on&ExpirationTTL=";
        assert_eq!(
            change(RecordKind::Token, json!({}), form),
            json!({ "Description": "ci", "Policies": [{ "Name": "read" }], "Local": true })
        );
    }

    #[test]
    fn errors_are_assigned_to_fields() {
        let at = |text: &str| {
            let reason = PageError::new(axum::http::StatusCode::BAD_REQUEST, text);
            locate(&fields(RecordKind::Policy, true), reason).field
        };
        assert_eq!(at("Failed to parse ACL rules: line 1"), "Rules");
        assert_eq!(at("Invalid Policy: A Policy with Name \"a\" already exists"), "Name");
        assert_eq!(at("No cluster leader"), "");
    }
}
