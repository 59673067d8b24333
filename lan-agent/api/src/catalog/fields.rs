//! The fields of catalog records with their names in Consul's JSON. Answers and filters are made
//! from these lists.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::go_json;

use super::{
    CatalogNode, HealthCheck, ServiceAddress, ServicePort, ServiceProxy, StrMap, Text, Weights,
};

/// A field of a record.
#[derive(Debug, Clone, Copy)]
pub struct Field<'a> {
    pub name: &'static str,
    pub value: FieldValue<'a>,
    /// Whether answers omit it if it is empty.
    pub optional: bool,
}

#[derive(Debug, Clone, Copy)]
pub enum FieldValue<'a> {
    Text(&'a str),
    Number(u64),
    Flag(bool),
    Texts(&'a [Text]),
    Map(&'a StrMap),
    Lists(&'a BTreeMap<Text, Vec<Text>>),
    Addresses(&'a BTreeMap<Text, ServiceAddress>),
    Ports(&'a [ServicePort]),
    Weights(Weights),
    Proxy(&'a ServiceProxy),
    /// `Connect`: whether a service accepts connections of the service mesh itself.
    Native(bool),
    /// An object as JSON; empty for `{}`.
    Json(&'a str),
}

/// A node with its datacenter.
#[derive(Debug, Clone, Copy)]
pub struct NodeView<'a> {
    pub datacenter: &'a str,
    pub node: &'a CatalogNode,
}

/// A check with its node and the tags of its service.
#[derive(Debug, Clone, Copy)]
pub struct CheckView<'a> {
    pub node: &'a str,
    pub check: &'a HealthCheck,
    /// Tags of the service that the check belongs to.
    pub tags: &'a [Text],
}

impl<'a> Field<'a> {
    /// For filters: no record is imported from a cluster peer.
    pub(super) const NO_PEER: Self =
        Self { name: "PeerName", value: FieldValue::Text(""), optional: true };

    pub fn new(name: &'static str, value: FieldValue<'a>) -> Self {
        Self { name, value, optional: false }
    }

    pub fn optional(name: &'static str, value: FieldValue<'a>) -> Self {
        Self { name, value, optional: true }
    }
}

impl<'a> NodeView<'a> {
    /// Returns the fields in the order of answers.
    pub fn fields(self) -> [Field<'a>; 7] {
        let CatalogNode { name, id, address, tagged_addresses, meta, .. } = self.node;
        [
            Field::new("ID", FieldValue::Text(id)),
            Field::new("Node", FieldValue::Text(name)),
            Field::new("Address", FieldValue::Text(address)),
            Field::new("Datacenter", FieldValue::Text(self.datacenter)),
            Field::new("TaggedAddresses", FieldValue::Map(tagged_addresses)),
            Field::new("Meta", FieldValue::Map(meta)),
            Field::NO_PEER,
        ]
    }
}

impl<'a> CheckView<'a> {
    /// Returns the fields in the order of answers.
    pub fn fields(self) -> [Field<'a>; 14] {
        let check = self.check;
        [
            Field::new("Node", FieldValue::Text(self.node)),
            Field::new("CheckID", FieldValue::Text(&check.id)),
            Field::new("Name", FieldValue::Text(&check.name)),
            Field::new("Status", FieldValue::Text(check.status.as_str())),
            Field::new("Notes", FieldValue::Text(&check.notes)),
            Field::new("Output", FieldValue::Text(&check.output)),
            Field::new("ServiceID", FieldValue::Text(&check.service_id)),
            Field::new("ServiceName", FieldValue::Text(&check.service_name)),
            Field::new("ServiceTags", FieldValue::Texts(self.tags)),
            Field::new("Type", FieldValue::Text(&check.kind)),
            Field::optional("Interval", FieldValue::Text(&check.interval)),
            Field::optional("Timeout", FieldValue::Text(&check.timeout)),
            Field::NO_PEER,
            Field::new("Definition", FieldValue::Json(&check.definition)),
        ]
    }
}

impl FieldValue<'_> {
    pub fn is_empty(&self) -> bool {
        match self {
            FieldValue::Text(text) | FieldValue::Json(text) => text.is_empty(),
            FieldValue::Texts(texts) => texts.is_empty(),
            FieldValue::Map(map) => map.is_empty(),
            FieldValue::Lists(lists) => lists.is_empty(),
            FieldValue::Addresses(addresses) => addresses.is_empty(),
            FieldValue::Ports(ports) => ports.is_empty(),
            FieldValue::Proxy(proxy) => proxy.is_none(),
            FieldValue::Native(native) => !native,
            FieldValue::Number(_) | FieldValue::Flag(_) | FieldValue::Weights(_) => false,
        }
    }
}

/// How empty maps and lists are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EmptyValues {
    /// `null` and `[]`.
    NullMaps,
    /// `{}` and `[]`.
    Collections,
    /// `null`.
    Null,
}

/// Appends fields as JSON, each followed by a comma. `prefix` is part of their names.
pub fn write_fields(out: &mut Vec<u8>, prefix: &str, fields: &[Field<'_>], empty: EmptyValues) {
    for Field { name, value, optional } in fields {
        let is_empty = value.is_empty();
        if *optional && is_empty {
            continue;
        }
        out.push(b'"');
        out.extend_from_slice(prefix.as_bytes());
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(b"\":");
        match value {
            FieldValue::Map(_) if is_empty && empty != EmptyValues::Collections => {
                out.extend_from_slice(b"null")
            }
            FieldValue::Texts(_) if is_empty && empty == EmptyValues::Null => {
                out.extend_from_slice(b"null")
            }
            value => value.write(out),
        }
        out.push(b',');
    }
}

/// Returns fields as a JSON object.
pub fn to_json(fields: &[Field<'_>]) -> Value {
    let mut out = vec![b'{'];
    write_fields(&mut out, "", fields, EmptyValues::Collections);
    close(&mut out, b'}');
    serde_json::from_slice(&out).unwrap_or_default()
}

/// Ends a list or an object, whose items are followed by commas.
fn close(out: &mut Vec<u8>, bracket: u8) {
    out.pop_if(|last| *last == b',');
    out.push(bracket);
}

fn text(out: &mut Vec<u8>, label: &[u8], text: &str) {
    out.extend_from_slice(label);
    go_json::write_text(out, text);
}

fn number(out: &mut Vec<u8>, label: &[u8], number: u16) {
    out.extend_from_slice(label);
    go_json::write(out, &number);
}

impl FieldValue<'_> {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            FieldValue::Text(text) => go_json::write_text(out, text),
            FieldValue::Number(number) => go_json::write(out, number),
            FieldValue::Flag(flag) => go_json::write(out, flag),
            FieldValue::Texts(texts) => {
                out.push(b'[');
                for item in *texts {
                    text(out, b"", item);
                    out.push(b',');
                }
                close(out, b']');
            }
            FieldValue::Map(map) => {
                out.push(b'{');
                for (name, value) in *map {
                    text(out, b"", name);
                    text(out, b":", value);
                    out.push(b',');
                }
                close(out, b'}');
            }
            FieldValue::Lists(lists) => go_json::write(out, lists),
            FieldValue::Addresses(all) => {
                out.push(b'{');
                for (tag, ServiceAddress { address, port }) in *all {
                    text(out, b"", tag);
                    text(out, b":{\"Address\":", address);
                    number(out, b",\"Port\":", *port);
                    out.extend_from_slice(b"},");
                }
                close(out, b'}');
            }
            FieldValue::Ports(ports) => {
                out.push(b'[');
                for ServicePort { name, port, is_default } in *ports {
                    text(out, b"{\"Name\":", name);
                    number(out, b",\"Port\":", *port);
                    out.extend_from_slice(b",\"Default\":");
                    go_json::write(out, is_default);
                    out.extend_from_slice(b"},");
                }
                close(out, b']');
            }
            FieldValue::Weights(Weights { passing, warning }) => {
                number(out, b"{\"Passing\":", *passing);
                number(out, b",\"Warning\":", *warning);
                out.push(b'}');
            }
            FieldValue::Proxy(proxy) => match proxy.value("") {
                Some(config) => go_json::write(out, config),
                None => out.extend_from_slice(b"{\"MeshGateway\":{},\"Expose\":{}}"),
            },
            FieldValue::Native(true) => out.extend_from_slice(b"{\"Native\":true}"),
            FieldValue::Native(false) | FieldValue::Json("") => out.extend_from_slice(b"{}"),
            FieldValue::Json(text) => out.extend_from_slice(text.as_bytes()),
        }
    }
}
