//! The fields that requests may contain. Those that only answers have are ignored, so that clients
//! can send back what they have read.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::{
    error::RpcError,
    json_record::{
        FieldType::{
            Bool, Duration, Ignored, Name, Object, ObjectList, OnlyDefault, Opaque, Text, TextList,
            Time, Unsupported,
        },
        ObjectSchema, normalize,
    },
};

const LINK: ObjectSchema = &[("ID", Name), ("Name", Name)];

const SERVICE_IDENTITY: ObjectSchema = &[("ServiceName", Name), ("Datacenters", TextList)];

const NODE_IDENTITY: ObjectSchema = &[("NodeName", Name), ("Datacenter", Name)];

const TEMPLATED_POLICY: ObjectSchema = &[
    ("TemplateID", Ignored),
    ("TemplateName", Name),
    ("TemplateVariables", Object(TEMPLATE_VARIABLES)),
    ("Datacenters", TextList),
];

pub const TEMPLATE_VARIABLES: ObjectSchema = &[("Name", Name)];

pub const TOKEN: ObjectSchema = &[
    ("AccessorID", Name),
    ("SecretID", Name),
    ("Name", Text),
    ("Description", Text),
    ("Policies", ObjectList(LINK)),
    ("Roles", ObjectList(LINK)),
    ("ServiceIdentities", ObjectList(SERVICE_IDENTITY)),
    ("NodeIdentities", ObjectList(NODE_IDENTITY)),
    ("TemplatedPolicies", ObjectList(TEMPLATED_POLICY)),
    ("Local", Bool),
    ("AuthMethod", Name),
    ("ExpirationTime", Time),
    ("ExpirationTTL", Duration),
    ("Rules", Unsupported("rules of tokens")),
    ("Type", Unsupported("types of tokens")),
    ("AuthMethodNamespace", OnlyDefault("namespaces")),
    ("CreateTime", Ignored),
    ("Legacy", Ignored),
];

pub const POLICY: ObjectSchema = &[
    ("ID", Name),
    ("Name", Name),
    ("Description", Text),
    ("Rules", Text),
    ("Datacenters", TextList),
];

pub const ROLE: ObjectSchema = &[
    ("ID", Name),
    ("Name", Name),
    ("Description", Text),
    ("Policies", ObjectList(LINK)),
    ("ServiceIdentities", ObjectList(SERVICE_IDENTITY)),
    ("NodeIdentities", ObjectList(NODE_IDENTITY)),
    ("TemplatedPolicies", ObjectList(TEMPLATED_POLICY)),
];

pub const AUTH_METHOD: ObjectSchema = &[
    ("Name", Name),
    ("Type", Text),
    ("DisplayName", Text),
    ("Description", Text),
    ("MaxTokenTTL", Duration),
    ("TokenLocality", Text),
    ("TokenNameFormat", Ignored),
    ("Config", Opaque),
    ("NamespaceRules", Ignored),
];

pub const BINDING_RULE: ObjectSchema = &[
    ("ID", Name),
    ("Description", Text),
    ("AuthMethod", Name),
    ("Selector", Text),
    ("BindType", Text),
    ("BindName", Text),
    ("BindVars", Object(TEMPLATE_VARIABLES)),
];

pub const BOOTSTRAP: ObjectSchema = &[("BootstrapSecret", Text)];

/// Parses the JSON of a client: all spellings of the names, and texts for numbers and booleans.
pub fn parse(body: &str, fields: ObjectSchema) -> Result<Map<String, Value>, RpcError> {
    let invalid = |reason: String| RpcError::Bad(format!("Request decode failed: {reason}"));
    // An empty body stands for an object without fields.
    let body = if body.trim().is_empty() { "{}" } else { body };
    // Texts of the body may be secret, so the error only contains the position.
    let object: Map<String, Value> = serde_json::from_str(body).map_err(|error| {
        invalid(format!(
            "expected a JSON object (line {}, column {})",
            error.line(),
            error.column()
        ))
    })?;
    normalize(&object, fields).map_err(|error| invalid(error.to_string()))
}

/// Converts parsed fields to the type of a record.
pub fn convert<T: DeserializeOwned>(fields: Map<String, Value>) -> Result<T, RpcError> {
    serde_json::from_value(Value::Object(fields))
        .map_err(|error| RpcError::Bad(format!("Request decode failed: {error}")))
}
