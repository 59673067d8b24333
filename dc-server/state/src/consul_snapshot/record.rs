//! The records of a snapshot: a header, and then the type and the value of each one.
//!
//! [`read_all`] only finds where each value ends. So a record of an unknown type can be skipped, and
//! no value is larger or more deeply nested than the decoders expect.

use std::{
    fmt,
    io::{BufReader, Read},
};

use api::json_record::{FieldType, ObjectSchema};
use primitives::msgpack;
use rmp::Marker;
use serde::Deserialize;

use super::ConsulSnapshotError;

/// Maximum size of a record. The values of keys have 512 KiB by default.
const RECORD_LEN_MAX: usize = 64 * 1024 * 1024;

/// Maximum depth of a value. Consul's own have about ten levels, and the configuration of proxies a
/// few more.
const DEPTH_MAX: usize = 64;

/// Maximum number of values in a record. Each takes a byte here, and a hundred when it is decoded. Consul
/// accepts records of 512 KiB.
const VALUES_MAX: u64 = 256 * 1024;

/// How much memory is allocated before the data has arrived.
const CHUNK_LEN: usize = 64 * 1024;

/// Size of the buffer for reading.
const BUFFER_LEN: usize = 256 * 1024;

/// The type of a record: a number that never changes its meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordKind(pub u8);

/// The types by number, with the names that `snapshot inspect` shows.
const NAMES: [&str; 44] = [
    "Register",
    "Deregister",
    "KVS",
    "Session",
    "ACL",
    "Tombstone",
    "CoordinateBatchUpdate",
    "PreparedQuery",
    "Txn",
    "Autopilot",
    "Area",
    "ACLBootstrap",
    "Intention",
    "ConnectCA",
    "ConnectCAProviderState",
    "ConnectCAConfig",
    "Index",
    "ACLToken",
    "ACLTokenDelete",
    "ACLPolicy",
    "ACLPolicyDelete",
    "ConnectCALeaf",
    "ConfigEntry",
    "ACLRole",
    "ACLRoleDelete",
    "ACLBindingRule",
    "ACLBindingRuleDelete",
    "ACLAuthMethod",
    "ACLAuthMethodDelete",
    "ChunkingState",
    "FederationState",
    "SystemMetadata",
    "ServiceVirtualIP",
    "FreeVirtualIP",
    "KindServiceNames",
    "Peering",
    "PeeringDelete",
    "PeeringTerminateByID",
    "PeeringTrustBundle",
    "PeeringTrustBundleDelete",
    "PeeringSecrets",
    "RaftLogVerifierCheckpoint",
    "Resource",
    "UpdateVirtualIP",
];

impl RecordKind {
    pub const REGISTER: Self = Self(0);
    pub const KEY: Self = Self(2);
    pub const SESSION: Self = Self(3);
    pub const TOMBSTONE: Self = Self(5);
    pub const COORDINATES: Self = Self(6);
    pub const PREPARED_QUERY: Self = Self(7);
    pub const AUTOPILOT: Self = Self(9);
    pub const INTENTION: Self = Self(12);
    pub const CA_ROOT: Self = Self(13);
    pub const CA_PROVIDER_STATE: Self = Self(14);
    pub const CA_CONFIG: Self = Self(15);
    pub const INDEX: Self = Self(16);
    pub const TOKEN: Self = Self(17);
    pub const POLICY: Self = Self(19);
    pub const CONFIG_ENTRY: Self = Self(22);
    pub const ROLE: Self = Self(23);
    pub const BINDING_RULE: Self = Self(25);
    pub const AUTH_METHOD: Self = Self(27);
    pub const CHUNKING_STATE: Self = Self(29);
    pub const SYSTEM_METADATA: Self = Self(31);

    /// Returns the fields that Consul stores as durations or times, and Causeway as texts.
    pub(super) fn field_types(self) -> ObjectSchema {
        use FieldType::{Duration, Object, Time};
        const CHECK: ObjectSchema = &[
            ("Interval", Duration),
            ("Timeout", Duration),
            ("TTL", Duration),
            ("DeregisterCriticalServiceAfter", Duration),
        ];
        match self {
            Self::REGISTER => &[("Check", Object(&[("Definition", Object(CHECK))]))],
            Self::TOKEN => &[("CreateTime", Time), ("ExpirationTime", Time)],
            Self::AUTH_METHOD => &[("MaxTokenTTL", Duration)],
            Self::INTENTION => &[("CreatedAt", Time), ("UpdatedAt", Time)],
            _ => &[],
        }
    }

    /// Tells whether the record belongs to the certificate authority of the service mesh.
    pub(super) fn is_authority(self) -> bool {
        matches!(self, Self::CA_ROOT | Self::CA_PROVIDER_STATE | Self::CA_CONFIG)
    }
}

impl fmt::Display for RecordKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match NAMES.get(usize::from(self.0)) {
            Some(name) => f.write_str(name),
            None => write!(f, "Unknown({})", self.0),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct ConsulRecord<'a> {
    pub kind: RecordKind,
    /// One value in MessagePack.
    pub value: &'a [u8],
}

#[derive(Deserialize)]
struct StateHeader {
    #[serde(rename = "LastIndex", default)]
    last_index: u64,
}

/// Reads all records. Returns the index of the last change.
pub(super) fn read_all(
    input: impl Read,
    mut visit: impl FnMut(ConsulRecord<'_>),
) -> Result<u64, ConsulSnapshotError> {
    let mut input = BufReader::with_capacity(BUFFER_LEN, input);
    let mut value = Vec::new();
    read_value(&mut input, &mut value)?;
    let header: StateHeader = msgpack::decode(&value)
        .map_err(|error| ConsulSnapshotError::Damaged(format!("invalid header: {error}")))?;
    let mut kind = [0];
    while input.read(&mut kind)? > 0 {
        value.clear();
        read_value(&mut input, &mut value)?;
        visit(ConsulRecord { kind: RecordKind(kind[0]), value: &value });
    }
    Ok(header.last_index)
}

/// Returns the first value of several ones, and the others.
pub(super) fn split_value(mut data: &[u8]) -> Result<(Vec<u8>, &[u8]), ConsulSnapshotError> {
    let mut value = Vec::new();
    read_value(&mut data, &mut value)?;
    Ok((value, data))
}

/// Appends the next value to `out`.
fn read_value(input: &mut impl Read, out: &mut Vec<u8>) -> Result<(), ConsulSnapshotError> {
    // The number of values that are left at each level.
    let mut levels = vec![1_u64];
    let mut count = 0;
    while let Some(left) = levels.last_mut() {
        if *left == 0 {
            levels.pop();
            continue;
        }
        *left -= 1;
        let inner = read_item(input, out)?;
        count += inner;
        if count > VALUES_MAX {
            let text = format!("a record has more than {VALUES_MAX} values");
            return Err(ConsulSnapshotError::TooLarge(text));
        }
        if inner > 0 {
            if levels.len() == DEPTH_MAX {
                let text = format!("a record has more than {DEPTH_MAX} levels");
                return Err(ConsulSnapshotError::TooLarge(text));
            }
            levels.push(inner);
        }
    }
    Ok(())
}

/// Appends a scalar value, or the start of a list or a map. Returns the number of values in it.
fn read_item(input: &mut impl Read, out: &mut Vec<u8>) -> Result<u64, ConsulSnapshotError> {
    let marker = Marker::from_u8(read_number(input, out, 1)? as u8);
    let len = match marker {
        Marker::Null | Marker::True | Marker::False | Marker::FixPos(_) | Marker::FixNeg(_) => 0,
        Marker::U8 | Marker::I8 => 1,
        Marker::U16 | Marker::I16 | Marker::FixExt1 => 2,
        Marker::FixExt2 => 3,
        Marker::U32 | Marker::I32 | Marker::F32 => 4,
        Marker::FixExt4 => 5,
        Marker::U64 | Marker::I64 | Marker::F64 => 8,
        Marker::FixExt8 => 9,
        Marker::FixExt16 => 17,
        Marker::FixStr(len) => len.into(),
        Marker::Str8 | Marker::Bin8 => read_number(input, out, 1)?,
        Marker::Str16 | Marker::Bin16 => read_number(input, out, 2)?,
        Marker::Str32 | Marker::Bin32 => read_number(input, out, 4)?,
        Marker::Ext8 => read_number(input, out, 1)? + 1,
        Marker::Ext16 => read_number(input, out, 2)? + 1,
        Marker::Ext32 => read_number(input, out, 4)? + 1,
        Marker::FixArray(len) => return Ok(len.into()),
        Marker::Array16 => return read_number(input, out, 2),
        Marker::Array32 => return read_number(input, out, 4),
        Marker::FixMap(len) => return Ok(2 * u64::from(len)),
        Marker::Map16 => return Ok(2 * read_number(input, out, 2)?),
        Marker::Map32 => return Ok(2 * read_number(input, out, 4)?),
        Marker::Reserved => {
            return Err(ConsulSnapshotError::Damaged("a record is not MessagePack".to_owned()));
        }
    };
    copy(input, out, len as usize).map(|()| 0)
}

/// Appends a big-endian number of `len` bytes, and returns it.
fn read_number(
    input: &mut impl Read,
    out: &mut Vec<u8>,
    len: usize,
) -> Result<u64, ConsulSnapshotError> {
    let start = out.len();
    copy(input, out, len)?;
    Ok(out[start..].iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

fn copy(input: &mut impl Read, out: &mut Vec<u8>, len: usize) -> Result<(), ConsulSnapshotError> {
    let end = out.len() + len;
    if end > RECORD_LEN_MAX {
        let text = format!("a record has more than {RECORD_LEN_MAX} bytes");
        return Err(ConsulSnapshotError::TooLarge(text));
    }
    while out.len() < end {
        let start = out.len();
        out.resize(end.min(start + CHUNK_LEN), 0);
        input.read_exact(&mut out[start..])?;
    }
    Ok(())
}
