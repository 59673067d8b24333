//! Filters (`?filter=`) for JSON records without a schema: members and configuration entries.
//!
//! Selectors are the names in the records (`Tags.role`). The type of each value determines which
//! operators are valid.

use api::{
    filter::{self, Expression, FilterError, Match, MatchTest, PatternCompiler, Selector},
    re2::Matcher,
    rpc::RpcError,
};
use serde_json::Value;

use super::{context::RequestContext, error::RequestError};

/// The meaning of a field that a record does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingField {
    /// Records omit empty fields.
    Empty,
    /// Records have all fields, so the selector is wrong. Keys of maps may be missing.
    Invalid,
}

pub(super) struct JsonFilter {
    missing: MissingField,
    /// `None` matches everything.
    expression: Option<Expression<JsonTest>>,
}

/// A test with its compiled regular expression, if it has one.
struct JsonTest {
    written: Match,
    pattern: Option<Matcher>,
}

impl JsonFilter {
    /// Compiles the `filter` parameter of a request.
    pub(super) async fn from_request(
        cx: &RequestContext,
        missing: MissingField,
    ) -> Result<Self, RequestError> {
        cx.compile_filter(move |text| Self::compile(text, missing)).await?.map_err(request_error)
    }

    fn compile(text: &str, missing: MissingField) -> Result<Self, FilterError> {
        if text.is_empty() {
            return Ok(Self { missing, expression: None });
        }
        let expression = filter::parse(text)?;
        let patterns = PatternCompiler::new(&expression, filter::PATTERNS_LEN_MAX)?;
        let expression = expression.compile(&mut |written| {
            let pattern = match &written.test {
                MatchTest::Matches(pattern) => Some(patterns.compile(pattern)?),
                _ => None,
            };
            Ok::<_, FilterError>(JsonTest { written: written.clone(), pattern })
        })?;
        Ok(Self { missing, expression: Some(expression) })
    }

    /// Returns whether there is no filter.
    pub(super) fn is_empty(&self) -> bool {
        self.expression.is_none()
    }

    /// Returns the records that match.
    pub(super) fn select(&self, records: Vec<Value>) -> Result<Vec<Value>, RequestError> {
        let Some(expression) = &self.expression else { return Ok(records) };
        let mut selected = Vec::new();
        for record in records {
            let matches = expression.evaluate(&|test| test.matches(&record, self.missing));
            if matches.map_err(request_error)? {
                selected.push(record);
            }
        }
        Ok(selected)
    }
}

impl JsonTest {
    fn matches(&self, record: &Value, missing: MissingField) -> Result<bool, FilterError> {
        let selector = &self.written.selector;
        if missing == MissingField::Invalid {
            check_selector(record, selector)?;
        }
        let value = selector.0.iter().try_fold(record, |value, name| value.get(name));
        Ok(self.passes(value.unwrap_or(&Value::Null))? != self.written.negated)
    }

    fn passes(&self, value: &Value) -> Result<bool, FilterError> {
        let written = &self.written;
        let unsupported = |hint: &str| FilterError::Operator {
            operator: written.operator(),
            selector: written.selector.dotted(),
            hint: hint.to_owned(),
        };
        match (&written.test, value) {
            (MatchTest::Empty, Value::Null) => Ok(true),
            (MatchTest::Empty, Value::Array(items)) => Ok(items.is_empty()),
            (MatchTest::Empty, Value::Object(fields)) => Ok(fields.is_empty()),
            (MatchTest::Equal(wanted), Value::Null) => Ok(wanted.is_empty()),
            (MatchTest::Equal(wanted), Value::String(text)) => Ok(text == wanted),
            (MatchTest::Equal(wanted), value @ (Value::Bool(_) | Value::Number(_))) => {
                let wanted: Value =
                    serde_json::from_str(wanted).map_err(|_| FilterError::Value {
                        value: wanted.clone(),
                        selector: written.selector.dotted(),
                        why: format!("expected a value such as {value}"),
                    })?;
                Ok(wanted == *value)
            }
            (MatchTest::Contains(_) | MatchTest::Matches(_), Value::Null) => Ok(false),
            (MatchTest::Contains(part), Value::String(text)) => Ok(text.contains(part)),
            (MatchTest::Contains(wanted), Value::Array(items)) => {
                Ok(items.iter().any(|item| item.as_str() == Some(wanted)))
            }
            (MatchTest::Contains(key), Value::Object(fields)) => Ok(fields.contains_key(key)),
            (MatchTest::Matches(_), Value::String(text)) => {
                let matches = self.pattern.as_ref().and_then(|pattern| pattern.matches(text));
                matches.ok_or(FilterError::TooExpensive)
            }
            (_, Value::String(_)) => Err(unsupported("it is a text")),
            (_, Value::Array(_)) => Err(unsupported("it is a list")),
            (_, Value::Object(_)) => Err(unsupported("it has fields: test one of them")),
            (_, Value::Bool(_) | Value::Number(_)) => Err(unsupported("it supports ==, !=")),
        }
    }
}

/// Returns an error if the record has no field with the first name of the selector.
fn check_selector(record: &Value, selector: &Selector) -> Result<(), FilterError> {
    let (Value::Object(fields), Some(name)) = (record, selector.0.first()) else { return Ok(()) };
    if fields.contains_key(name) {
        return Ok(());
    }
    let known: Vec<&str> = fields.keys().map(String::as_str).collect();
    let hint = format!("use one of {}", known.join(", "));
    Err(FilterError::Selector { selector: selector.dotted(), hint })
}

fn request_error(error: FilterError) -> RequestError {
    RpcError::from(error).into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn names(filter: &str) -> Result<String, String> {
        names_with(filter, MissingField::Empty)
    }

    fn names_with(filter: &str, missing: MissingField) -> Result<String, String> {
        let records = vec![
            json!({ "Name": "a", "Status": 1, "Tags": { "role": "consul" }, "List": ["x"] }),
            json!({ "Name": "b", "Status": 4, "Tags": { "role": "node" }, "On": true }),
        ];
        let filter = JsonFilter::compile(filter, missing).map_err(|error| error.to_string())?;
        let selected = filter.select(records).map_err(|error| error.text.into_owned())?;
        Ok(selected.iter().filter_map(|it| it["Name"].as_str()).collect())
    }

    #[test]
    fn records_are_selected_by_their_fields() {
        for (filter, expected) in [
            ("", "ab"),
            ("Name == a", "a"),
            ("Name != a", "b"),
            ("Status == 4", "b"),
            ("Tags.role == consul or Status == 4", "ab"),
            ("Tags.role == consul and Status == 4", ""),
            ("not Tags.role == consul", "b"),
            ("Tags.role matches `^no`", "b"),
            ("x in List", "a"),
            ("List is empty", "b"),
            ("On == true", "b"),
            ("Zone == \"\"", "ab"),
            ("role in Tags", "ab"),
            ("od in Tags.role", "b"),
        ] {
            assert_eq!(names(filter).as_deref(), Ok(expected), "{filter}");
        }
    }

    #[test]
    fn invalid_filters_are_errors() {
        for (filter, part) in [
            ("Name ==", "1:8"),
            ("Status == alive", "expected a value such as 1"),
            ("Tags == x", "test one of them"),
            ("Name matches `(`", "regular expression"),
        ] {
            let error = names(filter).unwrap_err();
            assert!(error.contains(part), "{filter}: {error}");
        }
        let error = names_with("Nmae == a", MissingField::Invalid).unwrap_err();
        assert!(error.ends_with("use one of Name, Status, Tags, List"), "{error}");
        assert_eq!(names_with("Tags.x == a", MissingField::Invalid).as_deref(), Ok(""));
    }
}
