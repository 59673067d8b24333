//! `AccessLogs` of `proxy-defaults` or of a registration. Formats have Envoy's variables, also for the
//! built-in proxy.

use serde_json::Value;

use crate::json_record::{FieldError, RecordFields, RecordFormat};

/// The keys and variables of the default format. The keys are those that Consul documents.
const DEFAULT_FORMAT: [(&str, &str); 23] = [
    ("start_time", "START_TIME"),
    ("duration", "DURATION"),
    ("downstream_remote_address", "DOWNSTREAM_REMOTE_ADDRESS"),
    ("downstream_local_address", "DOWNSTREAM_LOCAL_ADDRESS"),
    ("requested_server_name", "REQUESTED_SERVER_NAME"),
    ("protocol", "PROTOCOL"),
    ("method", "REQ(:METHOD)"),
    ("authority", "REQ(:AUTHORITY)"),
    ("path", "REQ(:PATH)"),
    ("user_agent", "REQ(USER-AGENT)"),
    ("request_id", "REQ(X-REQUEST-ID)"),
    ("x_forwarded_for", "REQ(X-FORWARDED-FOR)"),
    ("route_name", "ROUTE_NAME"),
    ("upstream_cluster", "UPSTREAM_CLUSTER"),
    ("upstream_host", "UPSTREAM_HOST"),
    ("upstream_local_address", "UPSTREAM_LOCAL_ADDRESS"),
    ("upstream_service_time", "RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)"),
    ("upstream_transport_failure_reason", "UPSTREAM_TRANSPORT_FAILURE_REASON"),
    ("response_code", "RESPONSE_CODE"),
    ("response_code_details", "RESPONSE_CODE_DETAILS"),
    ("response_flags", "RESPONSE_FLAGS"),
    ("bytes_received", "BYTES_RECEIVED"),
    ("bytes_sent", "BYTES_SENT"),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessLogs {
    pub sink: AccessLogSink,
    /// An object for lines of JSON, or a text without the end of its line.
    pub format: Value,
    /// Whether Envoy also logs connections that match nothing of their listener.
    pub has_listener_logs: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessLogSink {
    Stdout,
    Stderr,
    File(String),
}

impl AccessLogs {
    /// Returns `None` unless they are enabled.
    pub fn parse(settings: &Value) -> Result<Option<Self>, FieldError> {
        // A block of HCL is a list of one object.
        let Some(object) = settings.get(0).unwrap_or(settings).as_object() else { return Ok(None) };
        Self::read(RecordFields::of_object(object, RecordFormat::Converted))
            .map_err(|error| error.in_field("AccessLogs"))
    }

    fn read(mut fields: RecordFields<'_>) -> Result<Option<Self>, FieldError> {
        if !fields.get::<bool>("enabled")? {
            return Ok(None);
        }
        let sink = match (&*fields.text("type")?, &*fields.text("path")?) {
            ("" | "stdout", "") => AccessLogSink::Stdout,
            ("stderr", "") => AccessLogSink::Stderr,
            ("file", path) if !path.is_empty() => AccessLogSink::File(path.to_owned()),
            _ => return Err(FieldError::new("Type must be stdout, stderr, or file with a Path")),
        };
        let format = match (&*fields.text("jsonformat")?, &*fields.text("textformat")?) {
            ("", "") => {
                DEFAULT_FORMAT.iter().map(|(key, name)| (*key, format!("%{name}%"))).collect()
            }
            ("", text) => text.trim_end_matches('\n').into(),
            (json, "") => Value::Object(
                serde_json::from_str(json)
                    .map_err(|error| FieldError::new(error).in_field("JSONFormat"))?,
            ),
            _ => return Err(FieldError::new("set only one of JSONFormat and TextFormat")),
        };
        Ok(Some(Self {
            sink,
            format,
            has_listener_logs: !fields.get::<bool>("disablelistenerlogs")?,
        }))
    }
}
