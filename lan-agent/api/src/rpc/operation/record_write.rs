//! The operations that become one Raft command without preparation by a server (`state::command::request`).
//!
//! [`super`] describes the format of the entries, whose numbers are unique among all kinds.

use std::sync::Arc;

use bytes::Bytes;
use topology::Datacenter;

use super::{
    Effect::Write,
    Place::{Leader, Primary},
    Priority::{Essential, Internal, Normal},
    table::operations,
};
use crate::{
    acl::{Access, Resource},
    catalog::{Deregistration, Registration, Text},
    rpc::{
        acl::Confidential,
        requirement::{
            Requirement::{Records, Server},
            config_write, exact, keys_below,
        },
        session::{KvLock, LockVerb},
    },
};

operations! {
    enum RecordWrite;

    /// Sets a key. Returns `true`, or `false` if the comparison failed.
    4 KvPut {
        key: String,
        /// At most [`super::WRITE_LEN_MAX`] bytes.
        value: Bytes,
        /// Application-defined.
        #[serde(default)]
        flags: u64,
        /// Set the key only if its modify index has this value; 0: only if it does not exist.
        #[serde(default)]
        cas: Option<u64>,
    } =>
        effect: Write, place: Leader, priority: Normal,
        needs: exact(Resource::Key, Access::Write, key), len: key.len() + value.len();

    /// Deletes a key. Returns `true`, or `false` if the comparison failed.
    5 KvDelete {
        key: String,
        /// Delete the key only if its modify index has this value.
        #[serde(default)]
        cas: Option<u64>,
    } =>
        effect: Write, place: Leader, priority: Normal,
        needs: exact(Resource::Key, Access::Write, key), len: key.len();

    /// Deletes all keys below a prefix. Returns `true`.
    6 KvDeleteTree {
        /// Empty for all keys.
        prefix: String,
    } =>
        effect: Write, place: Leader, priority: Normal, needs: keys_below(prefix),
        len: prefix.len();

    /// Acquires or releases the lock of a key. Returns `true`, or `false` if another session holds it.
    70 KvLock(lock: KvLock) =>
        effect: Write, place: Leader,
        // Otherwise the key would stay locked.
        priority: if lock.verb == LockVerb::Release { Essential } else { Normal },
        needs: exact(Resource::Key, Access::Write, &lock.key), len: lock.written_len();

    /// Ends a session and releases its locks. Returns `true`, also if there is no such session.
    72 SessionDestroy { id: Text } =>
        effect: Write, place: Leader, priority: Essential, needs: Records, len: id.len();

    /// Registers a node, a service or checks with at most [`super::WRITE_LEN_MAX`] bytes of text. Returns
    /// `true`.
    12 Register(new: Arc<Registration>) =>
        effect: Write, place: Leader, priority: Essential, needs: Records, len: new.text_len();

    /// Removes a node, a service or a check. Returns `true`, even if it does not exist.
    13 Deregister(what: Deregistration) =>
        effect: Write, place: Leader, priority: Essential, needs: Records, len: what.text_len();

    /// Sets a configuration entry in the primary datacenter. Returns `true`, or `false` if the
    /// comparison failed.
    17 ConfigSet {
        /// The entry as JSON, as provided by the client; at most [`super::CONFIG_ENTRY_LEN_MAX`] bytes.
        entry: Text,
        /// Set the entry only if its modify index has this value; 0: only if it does not exist.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cas: Option<u64>,
    } =>
        effect: Write, place: Primary, priority: Normal, needs: Records, len: entry.len();

    /// Deletes a configuration entry in the primary datacenter. Returns `true`, or `false` if the
    /// comparison failed.
    18 ConfigDelete {
        kind: Text,
        name: Text,
        /// Delete the entry only if its modify index has this value.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cas: Option<u64>,
    } =>
        effect: Write, place: Primary, priority: Normal, needs: config_write(kind, name),
        len: kind.len() + name.len();

    /// Restores configuration entry changes that the primary datacenter has lost. Returns `true`.
    /// Used only by servers of other datacenters.
    29 ConfigRecover {
        /// The datacenter that still has the changes.
        from: Datacenter,
        /// The changes in the format of the servers; at most [`super::WRITE_LEN_MAX`] bytes.
        changes: Bytes,
    } =>
        effect: Write, place: Primary, priority: Internal, needs: Server, len: changes.len();

    /// Creates or updates a prepared query. Returns `true`.
    25 QuerySet {
        /// A UUID.
        id: Text,
        /// The query as JSON, as provided by the client.
        query: Text,
        /// `true` to create a query, `false` to update an existing one.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        new: bool,
    } =>
        effect: Write, place: Leader, priority: Normal, needs: Records, len: id.len() + query.len();

    /// Deletes a prepared query. Returns `true`.
    26 QueryDelete { id: Text } =>
        effect: Write, place: Leader, priority: Normal, needs: Records, len: id.len();

    /// Restores changes of global records that the primary datacenter has lost. Returns `true`.
    /// Used only by servers of other datacenters.
    58 AclRecover {
        /// The datacenter that still has the changes.
        from: Datacenter,
        /// The changes in the format of the servers; at most [`super::WRITE_LEN_MAX`] bytes.
        changes: Confidential<Bytes>,
        /// Nothing was lost: an auth method of a former primary creates or deletes global tokens.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        for_logins: bool,
    } =>
        effect: Write, place: Primary, priority: Internal, needs: Server, len: changes.len();
}
