//! Parses the catalog operations of a transaction: `{"Node": {"Verb": "set", "Node": {...}}}` and
//! the like.
//!
//! Records to write are validated as in a registration, except for the address of a node. Records
//! to read or delete only need a name.

use serde_json::Value;

use super::{
    CHECKS, DefinitionError, OPERATION_KINDS, SERVICE_OF_CHECK,
    registration::{check, check_node, check_service, node, service},
};
use crate::{
    json_record::{RecordFields, ignored::IgnoredFields},
    rpc::{CatalogOp, CatalogRecord, CatalogVerb},
};

type OperationReader = fn(RecordFields<'_>) -> Result<CatalogOp, DefinitionError>;

/// Parses an operation; `None` if it is not about the catalog.
pub(super) fn read(
    mut fields: RecordFields<'_>,
    ignored: &IgnoredFields,
) -> Result<Option<CatalogOp>, DefinitionError> {
    let (outer, read_operation): (_, OperationReader) =
        if let Some(outer) = fields.object("node")? {
            (outer, read_node)
        } else if let Some(outer) = fields.object("service")? {
            (outer, read_service)
        } else if let Some(outer) = fields.object("check")? {
            (outer, read_check)
        } else {
            return Ok(None);
        };
    fields.ignore_rest(&["kv"]);
    ignored.guard(OPERATION_KINDS, &Value::Null)?;

    let op = read_operation(outer)?;
    if matches!(op.verb, CatalogVerb::Set | CatalogVerb::Cas) {
        match &op.record {
            CatalogRecord::Check(_, check) if check.service_id.is_empty() => {
                ignored.guard(SERVICE_OF_CHECK, &Value::Null)?;
            }
            CatalogRecord::Check(..) => {}
            CatalogRecord::Node(_) | CatalogRecord::Service(..) => {
                ignored.guard(CHECKS, &Value::Null)?;
            }
        }
    }
    Ok(Some(op))
}

fn read_node(mut outer: RecordFields<'_>) -> Result<CatalogOp, DefinitionError> {
    let verb = verb("Node", &mut outer)?;
    let mut inner: RecordFields<'_> = outer.get("node")?;
    outer.finish(&[])?;
    let index = inner.get("modifyindex")?;
    let node = node(&mut inner, "meta")?;
    inner.finish(&["datacenter"])?;
    if !verb.is_read_only() {
        check_node(&node)?;
    }
    Ok(CatalogOp { verb, record: CatalogRecord::Node(node), index })
}

fn read_service(mut outer: RecordFields<'_>) -> Result<CatalogOp, DefinitionError> {
    let verb = verb("Service", &mut outer)?;
    let node = outer.id("node")?;
    let mut inner: RecordFields<'_> = outer.get("service")?;
    outer.finish(&[])?;
    let index = inner.get("modifyindex")?;
    let service = service(inner)?;
    if matches!(verb, CatalogVerb::Set | CatalogVerb::Cas) {
        check_service(&service)?;
    }
    Ok(CatalogOp { verb, record: CatalogRecord::Service(node, service), index })
}

fn read_check(mut outer: RecordFields<'_>) -> Result<CatalogOp, DefinitionError> {
    let verb = verb("Check", &mut outer)?;
    let mut inner: RecordFields<'_> = outer.get("check")?;
    outer.finish(&[])?;
    let index = inner.get("modifyindex")?;
    let (node, check) = check(inner)?;
    Ok(CatalogOp { verb, record: CatalogRecord::Check(node, check), index })
}

fn verb(of: &str, fields: &mut RecordFields<'_>) -> Result<CatalogVerb, DefinitionError> {
    let name = fields.text("verb")?;
    let known = CatalogVerb::from_name(&name).filter(|verb| *verb != CatalogVerb::GetOrEmpty);
    known.ok_or_else(|| DefinitionError::invalid(format!("unknown {of} verb {name:?}")))
}
