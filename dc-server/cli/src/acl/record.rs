//! Description of a kind of ACL records: its routes, fields and output.

use super::lists::List;
use crate::flags::Flag;

/// A kind of records below `/v1/acl`.
#[derive(Debug)]
pub(super) struct RecordKind {
    /// Begins messages, for example `Binding rule`.
    pub title: &'static str,
    /// Path of a record, without its ID.
    pub path: &'static str,
    /// Path of all records.
    pub list_path: &'static str,
    /// Field that identifies a record in paths.
    pub id: &'static str,
    pub lookup: Lookup,
    /// In the order of the output.
    pub fields: &'static [Field],
    /// What `update` does with the flags of a [`List`].
    pub list_update: ListUpdate,
    /// Width of the labels in the output.
    pub label_width: usize,
    /// Field that is the heading of a record in lists. Without one, records are separated by empty
    /// lines.
    pub heading: Option<&'static str>,
}

impl RecordKind {
    /// Returns the name within a sentence.
    pub(super) fn noun(&self) -> String {
        self.title.to_lowercase()
    }

    pub(super) fn lists(&self) -> impl Iterator<Item = &'static List> {
        self.fields.iter().filter_map(|field| match field.value {
            FieldValue::List(list) => Some(list),
            _ => None,
        })
    }
}

/// How commands select a record.
#[derive(Debug, Clone, Copy)]
pub(super) enum Lookup {
    /// `-name`, which is the ID.
    Name,
    /// `-id`, which can be a unique prefix, or `-name`.
    IdOrName,
    /// One of these flags, whose value can be a unique prefix.
    Id(&'static [Flag]),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListUpdate {
    /// `-policy-name` replaces the policies, and `-append-policy-name` adds one.
    Replace,
    /// `-policy-name` adds a policy, and `-replace-policy-name` replaces them.
    Append,
}

/// A field of a record.
#[derive(Debug, Clone, Copy)]
pub(super) struct Field {
    /// Name in the API. A dot separates the name of an inner field.
    pub name: &'static str,
    /// Label in the output.
    pub label: &'static str,
    pub shown: Shown,
    pub value: FieldValue,
    /// Flag that sets the field; `None`: the servers set it, or the flags are in the [`List`].
    pub flag: Option<Flag>,
    /// Whether `create` requires the flag.
    pub is_required: bool,
    /// Whether `update` does not have the flag.
    pub is_create_only: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shown {
    Always,
    IfSet,
    /// With `-meta`.
    AsMetadata,
    /// Not in lists.
    InDetails,
    Never,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum FieldValue {
    Text,
    /// The same; `create` without the flag sets this one.
    TextOr(&'static str),
    /// Text from the argument, a file (`@path`) or standard input (`-`).
    Document,
    /// The same without white space around it.
    Secret,
    /// The same, but an object in JSON.
    Json,
    Boolean,
    /// Values of a repeated flag.
    Texts,
    /// `name:value` of a repeated flag.
    Variables,
    /// RFC 3339.
    Time,
    /// Base64; shown in hexadecimal.
    Hash,
    List(&'static List),
}

impl Field {
    /// A text that the servers set.
    pub(super) const fn assigned(name: &'static str) -> Self {
        Self {
            name,
            label: name,
            shown: Shown::Always,
            value: FieldValue::Text,
            flag: None,
            is_required: false,
            is_create_only: false,
        }
    }

    /// A text that a flag sets ([`Flag::new`]).
    pub(super) const fn set_by(
        name: &'static str,
        usage: &'static str,
        about: &'static str,
    ) -> Self {
        Self { flag: Some(Flag::new(usage, about)), ..Self::assigned(name) }
    }

    pub(super) const fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    pub(super) const fn create_only(self) -> Self {
        Self { is_create_only: true, ..self }
    }

    pub(super) const fn list(list: &'static List) -> Self {
        Self {
            label: list.label,
            shown: Shown::IfSet,
            value: FieldValue::List(list),
            ..Self::assigned(list.field)
        }
    }

    pub(super) const fn label(self, label: &'static str) -> Self {
        Self { label, ..self }
    }

    pub(super) const fn shown(self, shown: Shown) -> Self {
        Self { shown, ..self }
    }

    pub(super) const fn value(self, value: FieldValue) -> Self {
        Self { value, ..self }
    }
}
