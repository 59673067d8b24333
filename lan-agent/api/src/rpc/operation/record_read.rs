//! The operations that `server::query::reads` answers from the stored records alone.
//!
//! [`super`] describes the format of the entries, whose numbers are unique among all kinds.

use super::{
    Effect::Read,
    Place::Leader,
    Priority::{Internal, LockMonitor, Normal},
    table::operations,
};
use crate::{
    acl::{Access, Resource},
    catalog::Text,
    rpc::{
        coordinate::CoordinateRead,
        feed::KnownRecords,
        mesh::MeshRead,
        requirement::{
            Requirement::{Filtered, Records, Server},
            config_read, exact,
        },
        session::SessionSelect,
    },
};

operations! {
    enum RecordRead;

    /// Reads one key: a JSON list of one entry, or the raw value. Absent if the key does not exist.
    1 KvGet {
        /// Without a leading slash.
        key: String,
        /// Return only the bytes of the value.
        #[serde(default)]
        raw: bool,
    } =>
        effect: Read, place: Leader, priority: LockMonitor,
        needs: exact(Resource::Key, Access::Read, key), len: key.len();

    /// Lists all entries below a prefix as JSON. Absent if there are none.
    2 KvList {
        /// Empty for all keys.
        prefix: String,
    } =>
        effect: Read, place: Leader, priority: LockMonitor, needs: Filtered, len: prefix.len();

    /// Lists the keys below a prefix, up to and including the first separator after it.
    3 KvKeys {
        /// Empty for all keys.
        prefix: String,
        /// Empty for complete keys.
        #[serde(default)]
        separator: String,
    } =>
        effect: Read, place: Leader, priority: Normal, needs: Filtered,
        len: prefix.len() + separator.len();

    /// Lists sessions as JSON.
    74 SessionRead(select: SessionSelect) =>
        effect: Read, place: Leader, priority: Normal, needs: Filtered;

    /// Reads a configuration entry, which may be absent, or lists the entries of a kind as JSON.
    19 ConfigRead {
        /// `None` for all kinds.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        kind: Option<Text>,
        /// `None` for all entries of the kind.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        name: Option<Text>,
        /// Return all entries and the deleted ones, for their replication by servers.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        replicate: bool,
        /// With `replicate`: `None` for the whole table.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        known: Option<KnownRecords>,
    } =>
        effect: Read, place: Leader, priority: if *replicate { Internal } else { Normal },
        needs: if *replicate { Server } else { config_read(kind.as_deref(), name.as_deref()) };

    /// Lists one prepared query, which may be absent, or all of them as JSON.
    27 QueryRead {
        /// `None` for all queries.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<Text>,
    } =>
        effect: Read, place: Leader, priority: Normal, needs: Records;

    /// Returns a prepared query as it would run for a name, with its template rendered.
    28 QueryExplain {
        /// A name or an ID.
        name: Text,
    } =>
        effect: Read, place: Leader, priority: Normal, needs: Records;

    /// Lists the coordinates of nodes as JSON. Absent if a single node has none.
    41 CoordinateRead(wanted: CoordinateRead) =>
        effect: Read, place: Leader, priority: Normal,
        needs: match &wanted.node {
            Some(node) => exact(Resource::Node, Access::Read, node),
            None => Filtered,
        };

    /// Returns all global records and the deleted ones. Used only by servers that replicate them.
    57 AclReplicate {
        /// `None` for the whole table.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        known: Option<KnownRecords>,
    } =>
        effect: Read, place: Leader, priority: Internal, needs: Server;

    /// Reads the certificate authority of the service mesh, or intentions, as JSON.
    100 MeshRead(wanted: MeshRead) =>
        effect: Read, place: Leader,
        priority: if *wanted == MeshRead::TrustBundle { Internal } else { Normal },
        needs: wanted.requirement();
}
