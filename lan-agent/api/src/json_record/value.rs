//! The types of fields.

use std::{collections::BTreeMap, time::Duration};

use primitives::{boolean, duration};
use serde_json::{Map, Value};

use super::{
    FieldError, RecordFields, RecordFormat,
    ignored::IgnoredFields,
    limits::{RECORDS_MAX, check_count, check_len},
};
use crate::catalog::Text;

/// Durations above this are rejected in converted records. Go's type ends at 292 years.
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Clients in Go send durations as nanoseconds. A number below a millisecond comes from a person who has omitted the unit.
const NANOS_MIN: f64 = 1e6;

/// A JSON value with the format of its record.
#[derive(Clone, Copy)]
pub struct JsonField<'a> {
    pub json: &'a Value,
    pub(super) format: RecordFormat,
    pub(super) ignored: Option<&'a IgnoredFields>,
}

/// A type that fields can have.
pub trait FromJson<'a>: Sized {
    /// Reads a value. Null and missing fields are the zero value.
    fn from_json(value: JsonField<'a>) -> Result<Self, FieldError>;
}

impl<'a> JsonField<'a> {
    /// Creates the error for a value of another type.
    pub fn mismatch(self, expected: &str) -> FieldError {
        let found = match self.json {
            Value::Null => "nothing".to_owned(),
            Value::Bool(_) | Value::Number(_) => self.json.to_string(),
            Value::String(text) => format!("the string {text:?}"),
            Value::Array(_) => "a list".to_owned(),
            Value::Object(_) => "an object".to_owned(),
        };
        FieldError::new(format!("expected {expected}, found {found}"))
    }

    /// Creates the error for a number in place of a duration.
    pub(super) fn missing_unit(self) -> FieldError {
        let number = self.json.as_f64().unwrap_or_default();
        FieldError::new(format!("{number} has no unit: use \"{number}s\" for seconds"))
    }

    /// Tells whether a number cannot be meant as nanoseconds.
    fn lacks_unit(self) -> bool {
        let is_small = self.json.as_f64().is_some_and(|nanos| 0.0 < nanos && nanos < NANOS_MIN);
        self.format == RecordFormat::File || (self.format == RecordFormat::Converted && is_small)
    }

    fn is_converted(self) -> bool {
        matches!(self.format, RecordFormat::Converted | RecordFormat::Stored)
    }

    pub(super) fn text(self, len_max: usize) -> Result<Text, FieldError> {
        match self.json {
            Value::Null => Ok(Text::default()),
            Value::String(text) => {
                self.limit(check_len(text, len_max)).map(|()| text.as_str().into())
            }
            // A fraction has lost its spelling: the version 1.10 would become "1.1".
            Value::Number(number) if self.is_converted() && !number.is_f64() => {
                Ok(number.to_string().into())
            }
            Value::Bool(flag) if self.is_converted() => Ok(flag.to_string().into()),
            _ => Err(self.mismatch("a string")),
        }
    }

    fn limit(self, checked: Result<(), FieldError>) -> Result<(), FieldError> {
        if self.format == RecordFormat::Stored { Ok(()) } else { checked }
    }

    /// Returns a whole number that is not negative. In stored records, fractions are cut off.
    fn number(self) -> Option<u64> {
        match self.json {
            Value::Null => Some(0),
            // Larger numbers are not exact.
            Value::Number(number) => number.as_u64().or_else(|| {
                let number = number.as_f64().filter(|number| (0.0..1e15).contains(number))?;
                (self.format == RecordFormat::Stored || number.fract() == 0.0)
                    .then_some(number as u64)
            }),
            Value::Bool(flag) if self.is_converted() => Some(u64::from(*flag)),
            Value::String(text) if self.is_converted() => text.parse().ok(),
            _ => None,
        }
    }

    /// Reads a list. A single object is a list of one in all formats.
    pub(super) fn list<T>(
        self,
        read: impl Fn(Self) -> Result<T, FieldError>,
    ) -> Result<Vec<T>, FieldError> {
        match self.json {
            Value::Null => Ok(Vec::new()),
            Value::Array(items) => {
                let records = items.iter().filter(|item| item.is_object()).count();
                self.limit(check_count(records, RECORDS_MAX))?;
                let items = items.iter().enumerate();
                let item = |(at, json)| {
                    read(Self { json, ..self }).map_err(|error: FieldError| error.in_item(at))
                };
                items.map(item).collect()
            }
            Value::String(text) if text.is_empty() && self.is_converted() => Ok(Vec::new()),
            other => match self.format {
                RecordFormat::Agent | RecordFormat::Catalog if !other.is_object() => {
                    Err(self.mismatch("a list"))
                }
                _ => Ok(vec![read(self)?]),
            },
        }
    }

    /// Reads an object with values of one type. Repeated HCL blocks arrive as a list of objects and
    /// are merged.
    pub(super) fn map<T>(
        self,
        read: impl Fn(Self) -> Result<T, FieldError>,
    ) -> Result<BTreeMap<Text, T>, FieldError> {
        let objects: Option<Vec<&Map<String, Value>>> = match self.json {
            Value::Null => Some(Vec::new()),
            Value::Object(object) => Some(vec![object]),
            Value::Array(items) => items.iter().map(Value::as_object).collect(),
            _ => None,
        };
        let objects = objects.ok_or_else(|| self.mismatch("an object"))?;
        let mut entries = BTreeMap::new();
        for (name, json) in objects.into_iter().flatten() {
            let entry = read(Self { json, ..self }).map_err(|error| error.in_key(name))?;
            if entries.insert(name.as_str().into(), entry).is_some() {
                return Err(FieldError::new("set twice").in_key(name));
            }
        }
        Ok(entries)
    }

    /// Returns a value that is not interpreted, with sorted keys, so that equal objects have equal
    /// text. In files, lists of one object stand for blocks.
    pub(super) fn any(self) -> Value {
        let inner = |json| Self { json, ..self }.any();
        match self.json {
            Value::Array(items) => match items.as_slice() {
                [block @ Value::Object(_)] if self.format == RecordFormat::File => inner(block),
                items => items.iter().map(inner).collect(),
            },
            Value::Object(fields) => {
                let fields = fields.iter().map(|(name, json)| (name.clone(), inner(json)));
                fields.collect::<BTreeMap<_, _>>().into_iter().collect()
            }
            other => other.clone(),
        }
    }
}

impl FromJson<'_> for Text {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        value.text(usize::MAX)
    }
}

impl FromJson<'_> for String {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        Text::from_json(value).map(|text| text.to_string())
    }
}

impl FromJson<'_> for bool {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        let flag = match value.json {
            Value::Null => Some(false),
            Value::Bool(flag) => Some(*flag),
            Value::Number(number) if value.is_converted() => Some(number.as_f64() != Some(0.0)),
            Value::String(text) if value.is_converted() => {
                if text.is_empty() {
                    Some(false)
                } else {
                    boolean::parse(text)
                }
            }
            _ => None,
        };
        flag.ok_or_else(|| value.mismatch("true or false"))
    }
}

impl FromJson<'_> for u16 {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        let number = value.number().and_then(|number| u16::try_from(number).ok());
        number.ok_or_else(|| value.mismatch("a whole number from 0 to 65535"))
    }
}

impl FromJson<'_> for u64 {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        value.number().ok_or_else(|| value.mismatch("a whole number that is not negative"))
    }
}

/// A text as in Go, or nanoseconds.
impl FromJson<'_> for Duration {
    fn from_json(value: JsonField<'_>) -> Result<Self, FieldError> {
        let time = match value.json {
            Value::String(text) if text.is_empty() => Some(Duration::ZERO),
            Value::String(text) => Some(duration::parse(text).map_err(FieldError::new)?),
            Value::Number(_) if value.lacks_unit() => return Err(value.missing_unit()),
            // Scripts calculate large numbers, with fractions.
            Value::Number(number) if !value.is_converted() => {
                let nanos = number.as_f64().filter(|nanos| (0.0..9.3e18).contains(nanos));
                nanos.map(|nanos| Duration::from_nanos(number.as_u64().unwrap_or(nanos as u64)))
            }
            Value::Null | Value::Number(_) => value.number().map(Duration::from_nanos),
            _ => None,
        };
        match time {
            Some(time) if time > DURATION_MAX && value.is_converted() => {
                Err(FieldError::new("longer than a year"))
            }
            Some(time) => Ok(time),
            None => Err(value.mismatch("a duration such as \"10s\"")),
        }
    }
}

/// `None` if the field is missing.
impl<'a, T: FromJson<'a>> FromJson<'a> for Option<T> {
    fn from_json(value: JsonField<'a>) -> Result<Self, FieldError> {
        if value.json.is_null() { Ok(None) } else { T::from_json(value).map(Some) }
    }
}

impl<'a, T: FromJson<'a>> FromJson<'a> for Vec<T> {
    fn from_json(value: JsonField<'a>) -> Result<Self, FieldError> {
        value.list(T::from_json)
    }
}

impl<'a, T: FromJson<'a>> FromJson<'a> for BTreeMap<Text, T> {
    fn from_json(value: JsonField<'a>) -> Result<Self, FieldError> {
        value.map(T::from_json)
    }
}

/// HCL represents a block as a list of one object.
impl<'a> FromJson<'a> for RecordFields<'a> {
    fn from_json(value: JsonField<'a>) -> Result<Self, FieldError> {
        match (value.json, value.json.as_array().map(Vec::as_slice)) {
            (Value::Null, _) => Ok(Self { format: value.format, ..Self::default() }),
            (Value::Object(object), _) | (_, Some([Value::Object(object)])) => {
                Ok(Self { ignored: value.ignored, ..Self::of_object(object, value.format) })
            }
            _ => Err(value.mismatch("an object")),
        }
    }
}
