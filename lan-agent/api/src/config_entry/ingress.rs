//! Validation rules for the listeners of an ingress gateway.

use serde::Deserialize;
use serde_json::Value;

use super::{list, mesh::ListenerTls};
use crate::{
    http_route::{HeaderChanges, check_each},
    intention::WILDCARD,
    json_record::FieldError,
    protocol::Protocol,
};

/// Like Consul, rejects what a gateway would leave out or serve in another way. `entry` is normalized.
pub(super) fn check(entry: &Value) -> Result<(), FieldError> {
    let listeners = list(&entry["Listeners"]);
    check_each("Listeners", listeners, |listener| {
        let port = &listener["Port"];
        if port.is_null() || listeners.iter().filter(|other| other["Port"] == *port).count() > 1 {
            return Err(FieldError::new("each listener needs a port of its own").in_field("Port"));
        }
        ListenerTls::parse(entry, listener).map_err(|error| error.in_field("TLS"))?;
        check_services(listener)
    })
}

fn check_services(listener: &Value) -> Result<(), FieldError> {
    let protocol = Protocol::parse(listener["Protocol"].as_str().unwrap_or_default())
        .map_err(|reason| FieldError::new(reason).in_field("Protocol"))?;
    let services = list(&listener["Services"]);
    check_each("Services", services, |service| {
        let is_wildcard = service["Name"] == WILDCARD;
        if !protocol.is_http() && (is_wildcard || services.len() > 1) {
            let reason =
                "a TCP listener leads to one service: set Protocol = \"http\", or add listeners";
            return Err(FieldError::new(reason));
        }
        if is_wildcard && !service["Hosts"].is_null() {
            return Err(
                FieldError::new("* is found by DNS names: name a service").in_field("Hosts")
            );
        }
        HeaderChanges::deserialize(service).map_err(FieldError::new)?.check()
    })
}
