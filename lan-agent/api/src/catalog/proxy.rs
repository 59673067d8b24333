//! The configuration of a service mesh proxy, as registered.
//!
//! Causeway stores and returns it, and finds the proxies of a service by it. It has the field names
//! of Consul, and its values are validated when it is registered.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A JSON object; `None` for services that are no proxies.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ServiceProxy(Option<Arc<Value>>);

impl ServiceProxy {
    /// `config` must be an object with the field names of Consul.
    pub fn new(config: Value) -> Self {
        Self(Some(Arc::new(config)))
    }

    pub fn is_none(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the value at a JSON pointer (RFC 6901).
    pub fn value(&self, pointer: &str) -> Option<&Value> {
        self.0.as_ref()?.pointer(pointer)
    }

    /// Returns the value at a JSON pointer; empty if there is no text.
    pub fn text(&self, pointer: &str) -> &str {
        self.value(pointer).and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns a copy in which a field has this value.
    pub fn with(&self, name: &str, value: Value) -> Self {
        let mut fields = self.value("").and_then(Value::as_object).cloned().unwrap_or_default();
        fields.insert(name.to_owned(), value);
        Self::new(fields.into())
    }

    /// Returns the size of all texts in bytes.
    pub(super) fn text_len(&self) -> usize {
        self.0.as_deref().map_or(0, texts_len)
    }
}

fn texts_len(value: &Value) -> usize {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(texts_len).sum(),
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| name.len() + texts_len(value)).sum()
        }
    }
}
