//! Merges lists of instances from several datacenters.

use api::{
    catalog::{AnswerFormat, InstanceWithChecks},
    rpc::RpcError,
};
use bytes::{BufMut, Bytes, BytesMut};
use primitives::msgpack;

pub fn lists(form: AnswerFormat, mut bodies: Vec<Bytes>) -> Result<Bytes, RpcError> {
    if bodies.len() == 1 {
        return Ok(bodies.remove(0));
    }
    match form {
        AnswerFormat::Json => Ok(json(&bodies)),
        AnswerFormat::Records => records(&bodies),
    }
}

/// Joins JSON lists without parsing them. The servers of all datacenters encode a list with its
/// brackets as the first and the last byte.
fn json(bodies: &[Bytes]) -> Bytes {
    let mut list = BytesMut::with_capacity(2 + bodies.iter().map(Bytes::len).sum::<usize>());
    list.put_u8(b'[');
    for body in bodies {
        let rows = body.strip_prefix(b"[").and_then(|rows| rows.strip_suffix(b"]"));
        let rows = rows.unwrap_or_default();
        if !rows.is_empty() {
            if list.len() > 1 {
                list.put_u8(b',');
            }
            list.put_slice(rows);
        }
    }
    list.put_u8(b']');
    list.freeze()
}

fn records(bodies: &[Bytes]) -> Result<Bytes, RpcError> {
    let failed = |error: String| RpcError::Failed(format!("could not merge the records: {error}"));
    let mut all: Vec<InstanceWithChecks> = Vec::new();
    for body in bodies {
        let rows: Vec<InstanceWithChecks> =
            msgpack::decode(body).map_err(|error| failed(error.to_string()))?;
        all.extend(rows);
    }
    let written = msgpack::encode(&all).map_err(|error| failed(error.to_string()))?;
    Ok(written.into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::catalog::{CatalogNode, CatalogService};

    use super::*;

    #[test]
    fn json_lists_are_merged() {
        let merged = |bodies: &[&'static str]| {
            let bodies = bodies.iter().map(|body| Bytes::from_static(body.as_bytes())).collect();
            lists(AnswerFormat::Json, bodies).unwrap()
        };
        assert_eq!(merged(&[]), "[]");
        assert_eq!(merged(&["[1]"]), "[1]");
        assert_eq!(merged(&["[]", "[]"]), "[]");
        assert_eq!(merged(&["[]", "[1,[2]]", "[]", "[3]"]), "[1,[2],3]");
    }

    #[test]
    fn record_lists_are_merged() {
        let instance = |name: &str| InstanceWithChecks {
            node: Arc::new(CatalogNode { name: name.into(), ..CatalogNode::default() }),
            service: Arc::new(CatalogService::default()),
            checks: Vec::new(),
            dc: None,
        };
        let body = |names: &[&str]| {
            let rows: Vec<InstanceWithChecks> = names.iter().map(|name| instance(name)).collect();
            Bytes::from(msgpack::encode(&rows).unwrap())
        };
        let merged = lists(AnswerFormat::Records, vec![body(&["a"]), body(&[]), body(&["b", "c"])]);
        assert_eq!(merged.unwrap(), body(&["a", "b", "c"]));
        let invalid = lists(AnswerFormat::Records, vec![Bytes::from_static(b"x"), body(&[])]);
        assert!(matches!(invalid, Err(RpcError::Failed(_))));
    }
}
