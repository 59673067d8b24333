//! Reads records from Consul's JSON: bodies of requests, configuration files and parameters.
//!
//! ```text
//! {"Port": 80, "enable_tag_override": true}      RecordFields
//!     get("port")               ──▶ 80           or an error with the path of the field
//!     get("enabletagoverride")  ──▶ true
//!     finish(&[])                                rejects fields that nobody took
//! ```
//!
//! Field names are accepted in both spellings and any case: `EnableTagOverride`,
//! `enable_tag_override`. As in Go, null counts as missing, and a missing field has the zero value
//! of its type ([`FromJson`]). [`RecordFields::normalize`] reads records that are stored as JSON.

pub mod ignored;
pub mod limits;
pub mod namespace;
pub mod repeated_keys;

mod schema;
pub mod spelling;
pub mod timeout;
mod value;

use std::{collections::BTreeMap, fmt};

use serde_json::{Map, Value};

pub use schema::{FieldType, ObjectSchema, normalize};
pub use value::{FromJson, JsonField};

use self::{
    ignored::{IgnoredFields, Place},
    spelling::normalized,
};
use crate::catalog::Text;

/// Where a record comes from, which determines what is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RecordFormat {
    /// The API of the agent. Numbers are durations in nanoseconds.
    #[default]
    Agent,
    /// A configuration file. Durations need a unit, HCL blocks are lists of one object, and a single
    /// value is a list of one.
    File,
    /// The API of the catalog. Unknown fields are [`ignored`].
    Catalog,
    /// Configuration entries and records of access control. Like Consul, converts texts, numbers
    /// and booleans to the type of their field, and single values to lists.
    Converted,
    /// A converted record that was accepted before: limits do not apply.
    Stored,
}

/// An invalid field, for example `Failover["*"].Datacenters[1]: it is empty`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}{reason}")]
pub struct FieldError {
    /// Ends with a colon and a space if it is not empty.
    path: String,
    reason: String,
}

impl FieldError {
    /// Creates an error for the current value. The callers add the path while they return it.
    pub fn new(reason: impl fmt::Display) -> Self {
        Self { path: String::new(), reason: reason.to_string() }
    }

    /// Prepends a field name to the path.
    pub fn in_field(self, field: &str) -> Self {
        let separator = match self.path.chars().next() {
            None => ": ",
            Some('[') => "",
            Some(_) => ".",
        };
        Self { path: format!("{field}{separator}{}", self.path), ..self }
    }

    /// Prepends a map key to the path.
    pub fn in_key(self, name: &str) -> Self {
        self.in_field(&format!("[{name:?}]"))
    }

    /// Prepends a list index to the path.
    pub fn in_item(self, item: usize) -> Self {
        self.in_field(&format!("[{item}]"))
    }
}

/// An object whose fields are taken out one by one.
#[derive(Clone, Default)]
pub struct RecordFields<'a> {
    /// By [`normalized`] name, with the name as written.
    remaining: BTreeMap<String, (&'a str, &'a Value)>,
    /// A name that is there in another spelling too.
    repeated: Option<&'a str>,
    /// The names that were taken, each followed by a space.
    taken: String,
    format: RecordFormat,
    /// Gets the fields without effect, also of the objects within this one.
    ignored: Option<&'a IgnoredFields>,
}

impl<'a> RecordFields<'a> {
    /// Reads a whole record. Unlike within one, a list does not stand for a block.
    pub fn new(record: &'a Value, format: RecordFormat) -> Result<Self, FieldError> {
        let value = JsonField { json: record, format, ignored: None };
        if record.is_array() { Err(value.mismatch("an object")) } else { Self::from_json(value) }
    }

    pub fn of_object(object: &'a Map<String, Value>, format: RecordFormat) -> Self {
        let mut fields = Self { format, ..Self::default() };
        for (written, value) in object {
            let former = fields.remaining.insert(normalized(written), (written, value));
            fields.repeated = fields.repeated.or(former.map(|_| written.as_str()));
        }
        fields
    }

    /// Records the fields that this object and the objects within it ignore.
    pub fn reporting_to(self, ignored: &'a IgnoredFields) -> Self {
        Self { ignored: Some(ignored), ..self }
    }

    pub fn format(&self) -> RecordFormat {
        self.format
    }

    /// Takes the value of a field. The name is in lower case and without underscores.
    pub fn get<T: FromJson<'a>>(&mut self, name: &str) -> Result<T, FieldError> {
        self.take(name, T::from_json)
    }

    /// Takes a text; empty if it is missing.
    pub fn text(&mut self, name: &str) -> Result<Text, FieldError> {
        self.get(name)
    }

    /// Takes a name; empty if it is missing.
    pub fn name(&mut self, name: &str) -> Result<Text, FieldError> {
        self.take(name, |value| value.text(limits::NAME_LEN_MAX))
    }

    /// Takes a text that identifies a node, an instance or a check; empty if it is missing.
    pub fn id(&mut self, name: &str) -> Result<Text, FieldError> {
        self.take(name, |value| value.text(limits::ID_LEN_MAX))
    }

    /// Takes an object; `None` if it is missing.
    pub fn object(&mut self, name: &str) -> Result<Option<Self>, FieldError> {
        self.get(name)
    }

    fn take<T>(
        &mut self,
        name: &str,
        read: impl FnOnce(JsonField<'a>) -> Result<T, FieldError>,
    ) -> Result<T, FieldError> {
        self.taken.extend([name, " "]);
        let (written, json) = self.remaining.remove(name).unwrap_or((name, &Value::Null));
        read(JsonField { json, format: self.format, ignored: self.ignored })
            .map_err(|error| error.in_field(written))
    }

    /// Rejects the fields that were not taken, except for the `known` ones. The catalog ignores them instead.
    pub fn finish(mut self, known: &[&str]) -> Result<(), FieldError> {
        for (written, value) in self.remaining.values() {
            namespace::check_field(written, value)?;
        }
        if self.format == RecordFormat::Catalog {
            self.ignore_rest(known);
            return Ok(());
        }
        self.remaining.retain(|name, _| !known.contains(&name.as_str()));
        let Some((name, (written, _))) = self.remaining.first_key_value() else { return Ok(()) };
        if self.format != RecordFormat::File {
            // Clients may depend on Consul's wording.
            return Err(FieldError::new(format!("json: unknown field {written:?}")));
        }
        let similar = self.taken.split_whitespace().find(|known| spelling::resembles(name, known));
        let advice = similar.map(|known| format!(", did you mean {known:?}?")).unwrap_or_default();
        Err(FieldError::new(format!("unknown field {written:?}{advice}")))
    }

    /// Accepts a field that has no effect, and reports it as [`ignored`].
    pub fn ignore(&mut self, name: &str) {
        if let (Some((written, value)), Some(ignored)) = (self.remaining.remove(name), self.ignored)
        {
            ignored.add(Place::Body, written, value, []);
        }
    }

    /// Reports the fields that were not taken as [`ignored`], except for the `known` ones.
    pub fn ignore_rest(self, known: &[&str]) {
        let Some(ignored) = self.ignored else { return };
        for (name, (written, value)) in &self.remaining {
            if !known.contains(&name.as_str()) {
                let own = self.taken.split_whitespace().chain(known.iter().copied());
                ignored.add(Place::Body, written, value, own);
            }
        }
    }

    /// Returns the names of the fields that were not taken.
    pub fn unknown(self) -> Vec<&'a str> {
        self.remaining.into_values().map(|(written, _)| written).collect()
    }
}
