//! The fields and parameters of a request that have no effect.
//!
//! Client libraries send fields that Consul ignores, and clients of a later Consul send fields that this version does
//! not know. They must keep working, so such a request is stored, and its sender gets a warning. It is rejected only if
//! ignoring a field would do harm that the sender cannot see: a lock without its timeout or in another datacenter, a
//! wider selection or deletion, an instance without its health check, a lost failover rule.
//!
//! ```text
//! parser ──add──▶ IgnoredFields ──▶ warnings, for a header and the log
//!                       │
//!                     guard(["ttl"], the TTL that the session gets) ──▶ an error if `TLL` or `?ttl` says otherwise
//! ```

use std::sync::Arc;

use parking_lot::Mutex;
use primitives::duration;
use serde_json::Value;

use super::{
    FieldError, namespace,
    spelling::{normalized, resembles},
};

/// The names by which a request may mean its datacenter. `dc` is too short for [`resembles`], so its typos are listed.
pub const DATACENTER: &[&str] = &["datacenter", "dc", "cd", "dcs"];

/// Fields that Consul adds to its answers, or that its clients always send. They deserve no warning.
const ROUTINE: [&str; 10] = [
    "contenthash",
    "createindex",
    "lockfence",
    "lockindex",
    "modifyindex",
    "namespace",
    "partition",
    "peername",
    "raftindex",
    "writerequest",
];

/// Names are cut to this many characters in messages.
const NAME_LEN_SHOWN: usize = 64;

/// Clones share the list.
#[derive(Debug, Clone, Default)]
pub struct IgnoredFields(Arc<Mutex<Vec<IgnoredField>>>);

/// The part of a request that has a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum Place {
    #[display("field")]
    Body,
    #[display("parameter")]
    Query,
}

#[derive(Debug)]
struct IgnoredField {
    place: Place,
    written: String,
    value: Value,
    /// The known name in the same place that it resembles.
    similar: Option<String>,
}

impl IgnoredFields {
    /// Records a name without effect. `known` has the names that it may be a misspelling of.
    pub fn add<'a>(
        &self,
        place: Place,
        written: &str,
        value: &Value,
        known: impl IntoIterator<Item = &'a str>,
    ) {
        let name = normalized(written);
        let is_routine =
            ROUTINE.contains(&name.as_str()) && namespace::check_field(written, value).is_ok();
        if value.is_null() || is_routine {
            return;
        }
        let similar = known.into_iter().find(|known| resembles(&name, &normalized(known)));
        if similar.is_none() && is_empty(value) {
            return;
        }
        self.0.lock().push(IgnoredField {
            place,
            written: written.to_owned(),
            value: value.clone(),
            similar: similar.map(str::to_owned),
        });
    }

    /// Takes over the fields of one part of the request, which has had guards of its own.
    pub fn extend(&self, part: Self) {
        let fields = std::mem::take(&mut *part.0.lock());
        self.0.lock().extend(fields);
    }

    /// Protects a setting whose loss would do harm. Fails if an ignored field has or resembles one of the
    /// `names`, and has another value than the request has without it. `effective` is null if the request has none.
    pub fn guard(&self, names: &[&str], effective: &Value) -> Result<(), FieldError> {
        let fields = self.0.lock();
        let mut meant =
            fields.iter().filter(|field| field.stands_for(names) && !is_empty(&field.value));
        match meant.find(|field| !is_same(&field.value, effective)) {
            Some(field) => Err(field.rejection()),
            None => Ok(()),
        }
    }

    /// Fails if an ignored field selects a [`namespace`].
    pub fn guard_namespace(&self) -> Result<(), FieldError> {
        let fields = self.0.lock();
        fields.iter().try_for_each(|field| namespace::check_field(&field.written, &field.value))
    }

    /// Fails if any ignored field has a value.
    pub fn guard_all(&self) -> Result<(), FieldError> {
        let fields = self.0.lock();
        let filled = fields.iter().find(|field| !is_empty(&field.value));
        filled.map_or(Ok(()), |field| Err(field.rejection()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Describes the fields in ASCII, without their values, which may be secret. Returns at most `count_max` texts,
    /// each of them once.
    pub fn warnings(&self, count_max: usize) -> Vec<String> {
        let mut warnings = Vec::new();
        for warning in self.0.lock().iter().map(IgnoredField::warning) {
            if warnings.len() == count_max {
                break;
            }
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
        warnings
    }
}

impl IgnoredField {
    fn stands_for(&self, names: &[&str]) -> bool {
        let plain = |name: &str| normalized(name).replace('-', "");
        let mut spellings = [&self.written].into_iter().chain(&self.similar);
        spellings.any(|spelling| names.iter().any(|name| plain(name) == plain(spelling)))
    }

    fn rejection(&self) -> FieldError {
        let unknown = match self.place {
            Place::Body => "json: unknown field",
            Place::Query => "Unknown parameter",
        };
        let advice = match &self.similar {
            Some(similar) => format!("did you mean {similar:?}?"),
            None if self.stands_for(DATACENTER) => "name the datacenter with ?dc".to_owned(),
            None => "it has no effect in this place; move or remove it".to_owned(),
        };
        FieldError::new(format!("{unknown} {}: {advice}", self.quoted_name()))
    }

    fn warning(&self) -> String {
        let advice = self.similar.as_ref().map(|similar| format!(" (did you mean {similar:?}?)"));
        format!("{} {} is ignored{}", self.place, self.quoted_name(), advice.unwrap_or_default())
    }

    fn quoted_name(&self) -> String {
        let shown = self.written.chars().take(NAME_LEN_SHOWN).flat_map(char::escape_default);
        format!("\"{}\"", shown.collect::<String>())
    }
}

/// Clients in Go send the zero value for fields that were not set.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
    }
}

/// Compares values as their sender means them: parameters are always texts, a list of one item is that item, names
/// have any letter case, and `60s` is `1m`.
fn is_same(value: &Value, other: &Value) -> bool {
    fn text(value: &Value) -> String {
        match value {
            Value::String(text) => text.clone(),
            Value::Array(items) if items.len() == 1 => text(&items[0]),
            other => other.to_string(),
        }
    }
    let time = |value| duration::parse(&text(value)).ok();
    let is_same_time = time(value).is_some() && time(value) == time(other);
    let is_same_text = text(value).eq_ignore_ascii_case(&text(other));
    !other.is_null() && (value == other || is_same_text || is_same_time)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn ignoring(written: &str, value: &Value) -> IgnoredFields {
        let ignored = IgnoredFields::default();
        ignored.add(Place::Body, written, value, ["id", "tags"]);
        ignored
    }

    #[test]
    fn a_misspelled_name_that_is_guarded_is_rejected_with_the_right_one() {
        for written in ["Tag", "Tgas", "tag_s1", "Tabs"] {
            let error = ignoring(written, &json!(["a"])).guard(&["tags"], &Value::Null);
            let expected = format!("json: unknown field {written:?}: did you mean \"tags\"?");
            assert_eq!(error.unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn a_guarded_name_may_only_repeat_what_the_request_says() {
        let guard = |value: Value| ignoring("DC", &value).guard(DATACENTER, &json!("dc1"));
        assert_eq!(
            [json!("dc1"), json!("DC1"), json!(["dc1"])].map(guard),
            [Ok(()), Ok(()), Ok(())]
        );
        assert!(guard(json!("dc2")).is_err());
    }

    #[test]
    fn other_names_only_get_a_warning() {
        let ignored = ignoring("Tag", &json!("a"));
        ignored.add(Place::Body, "Tag", &json!("b"), ["tags"]);
        ignored.add(Place::Query, "gr\u{fc}n\n", &json!("a"), []);
        assert_eq!(ignored.guard(&["id"], &Value::Null), Ok(()));
        let expected = [
            r#"field "Tag" is ignored (did you mean "tags"?)"#,
            r#"parameter "gr\u{fc}n\n" is ignored"#,
        ];
        assert_eq!(ignored.warnings(5), expected);
        assert_eq!(ignored.warnings(1), expected[..1]);
    }

    #[test]
    fn empty_values_and_routine_fields_get_no_warning() {
        assert!(ignoring("Failover", &json!({ "NearestN": 0, "Datacenters": null })).is_empty());
        assert!(ignoring("CreateIndex", &json!(7)).is_empty());
    }

    #[test]
    fn a_misspelled_name_with_an_empty_value_only_gets_a_warning() {
        let ignored = ignoring("Tgas", &json!([]));
        assert!(!ignored.is_empty() && ignored.guard(&["tags"], &Value::Null).is_ok());
    }
}
