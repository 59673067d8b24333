//! All commands: one row for each.
//!
//! ```text
//! GROUP => {
//!     /// What it does.
//!     NUMBER => NAME { FIELDS } => RESULT,
//! }
//! ```
//!
//! - The group is a [`CommandGroup`], or `None`.
//! - The number identifies the command in the log. With [`OPTIONAL`], older servers may skip it.
//! - The fields are encoded as a map. Their names and formats must not change.
//! - The result is that of an expression that changes `state`.

use std::sync::Arc;

use api::{
    acl_record::{AclDefinition, TOKEN},
    catalog::{Deregistration, Registration, SyncFailure, Text, Unconfirmed},
    config_entry::ConfigEntryDefinition,
    mesh_ca::MeshCa,
    prepared_query::PreparedQueryDefinition,
    rpc::{
        TxnOp,
        acl::Confidential,
        coordinate::CoordinateUpdate,
        import::ImportedLocks,
        session::{KvLock, SessionDefinition},
    },
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use topology::{Primary, drain::DatacenterDrain};
use uuid::Uuid;

use super::{ApplyError, CommandGroup, LogCommand, OPTIONAL};
use crate::{
    ApplyResult::{self, AclRecord, Done, Nothing, Refused},
    ChangeSet, ReplicatedState, apply_result,
    autopilot::AutopilotSettings,
    caller_limits::LimitChange,
    catalog::FoldedKey,
    failovers::ServiceFailover,
    kv::KvKey,
    primary::{RecordOrigin, ReplicatedRecords},
    rebuild::RebuildStep,
    record_table::{
        RecordKey,
        changes::{ChangeTime, RecordChanges},
    },
    restore::{Restore, RestoreScope},
    sessions::Session,
    sizes::ServiceSizes,
    txn,
};

/// Generates [`WriteOp`], its encoding, and its effect on the state.
macro_rules! commands {
    (
        |$state:ident, $index:ident, $time:ident, $touched:ident|
        $($group:expr => {$(
            $(#[$attribute:meta])*
            $number:literal $(| $optional:ident)? => $name:ident
                $({ $($(#[$field_attribute:meta])* $field:ident: $field_type:ty,)* })?
                $(($content:ident: $content_type:ty))?
            => $result:expr,
        )*})*
    ) => {
        /// A change of the state.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize)]
        #[serde(untagged)]
        pub enum WriteOp {$($(
            $(#[$attribute])*
            $name
                $({ $($(#[$field_attribute])* $field: $field_type,)* })?
                $(($content_type))?,
        )*)*}

        impl WriteOp {
            /// Returns the number of the command in the log.
            pub(super) fn number(&self) -> u16 {
                match self {$($(
                    Self::$name { .. } => $number $(| $optional)?,
                )*)*}
            }

            /// Decodes the command with a number.
            pub(super) fn read(number: u16, command: &LogCommand) -> Result<Self, ApplyError> {
                $($(
                    if number == ($number $(| $optional)?) {
                        $(
                            #[derive(Deserialize)]
                            struct Body { $($(#[$field_attribute])* $field: $field_type,)* }
                            let Body { $($field,)* } = command.read()?;
                            return Ok(Self::$name { $($field,)* });
                        )?
                        $(
                            let $content: $content_type = command.read()?;
                            return Ok(Self::$name($content));
                        )?
                    }
                )*)*
                Err(ApplyError::UnknownKind { kind: command.kind })
            }

            /// Returns the group of the command with a number.
            pub(super) fn group_of(number: u16) -> Option<CommandGroup> {
                $(if [$($number $(| $optional)?,)*].contains(&number) {
                    return $group;
                })*
                None
            }
        }

        impl ReplicatedState {
            pub(crate) fn execute(
                &mut self,
                $index: u64,
                $time: ChangeTime,
                op: WriteOp,
                $touched: &mut ChangeSet,
            ) -> Result<ApplyResult, ApplyError> {
                let $state = self;
                Ok(match op {$($(
                    WriteOp::$name $({ $($field,)* })? $(($content))? => $result,
                )*)*})
            }
        }
    };
}

commands! {
    |state, index, time, touched|

    None => {
        /// Sets a key.
        1 => KvSet {
            key: KvKey,
            value: Bytes,
            /// An arbitrary number that the client has chosen.
            #[serde(default, skip_serializing_if = "crate::is_zero")]
            flags: u64,
            /// Only if the modify index is this one; 0: only if the key does not exist.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            cas: Option<u64>,
        } => Done(state.kv.set(index, key, value, flags, cas, touched)),

        /// Deletes a key.
        2 => KvDelete {
            key: KvKey,
            /// Only if the modify index is this one.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            cas: Option<u64>,
        } => Done(state.kv.delete(index, &key, cas, touched)),

        /// Deletes all keys below a prefix.
        3 => KvDeleteTree {
            /// Empty for all keys.
            prefix: KvKey,
        } => {
            state.kv.delete_tree(index, &prefix, touched);
            Done(true)
        },

        /// Executes all operations or none. With operations on locks, the number is
        /// [`TXN_WITH_LOCKS`](super::TXN_WITH_LOCKS).
        4 => Txn {
            ops: Vec<TxnOp>,
        } => ApplyResult::Txn(txn::run(state, index, ops, touched).into()),

        /// Removes the tombstones up to and including an index.
        5 => ReapTombstones {
            upto: u64,
        } => {
            state.kv.reap(upto);
            Nothing
        },

        /// Registers a node, a service and checks in the catalog.
        6 => Register(registration: Arc<Registration>)
            => apply_result(state.catalog.register(index, &registration, touched)),

        /// Removes a node, a service or a check from the catalog.
        7 => Deregister(what: Deregistration) => {
            state.catalog.deregister(index, &what, touched);
            Done(true)
        },

        /// Sets a configuration entry.
        8 => ConfigSet {
            #[serde(flatten, with = "crate::record_table::definition_fields")]
            definition: ConfigEntryDefinition,
            /// Only if the modify index is this one; 0: only if there is no such entry.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            cas: Option<u64>,
        } => {
            let touched = &mut touched.config_entries;
            Done(state.config_entries.set(index, time, &definition, cas, touched))
        },

        /// Deletes a configuration entry.
        9 => ConfigDelete {
            #[serde(rename = "k")]
            kind: Text,
            #[serde(rename = "n")]
            name: Text,
            /// Only if the modify index is this one.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            cas: Option<u64>,
        } => {
            let key = RecordKey::new(&kind, &name);
            let touched = &mut touched.config_entries;
            Done(state.config_entries.delete(index, time, &key, cas, touched))
        },

        /// Applies changes of configuration entries from another datacenter, all at once.
        10 => ConfigReplicate(changes: RecordChanges) => {
            state.config_entries.replicate(index, &changes, &mut touched.config_entries);
            Nothing
        },

        /// Sets the ID of the cluster, unless it has one.
        11 => SetClusterId {
            cluster: Uuid,
        } => {
            state.cluster.get_or_insert(cluster);
            Nothing
        },

        /// Sets a prepared query.
        12 => QuerySet {
            id: Text,
            /// `None` if this version cannot read it.
            #[serde(rename = "b", with = "crate::prepared_queries::stored_definition")]
            definition: Option<Box<PreparedQueryDefinition>>,
            /// Whether the query may be created. Otherwise it must exist.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            new: bool,
        } => state.set_query(index, &id, definition.as_deref(), new, touched),

        /// Deletes a prepared query.
        13 => QueryDelete {
            id: Text,
        } => apply_result(state.queries.delete(index, &id, touched)),

        /// Updates the coordinates of nodes. Leaders write this on their own, also while servers are
        /// upgraded.
        20 | OPTIONAL => Coordinates {
            /// At most one per node.
            updates: Vec<CoordinateUpdate>,
        } => {
            state.coordinates.update(index, updates, &state.catalog, touched);
            Nothing
        },

        /// Marks nodes as unconfirmed, or removes their marks.
        46 | OPTIONAL => MarkNodes {
            #[serde(rename = "m")]
            marks: Vec<(Text, Option<Unconfirmed>)>,
        } => {
            state.catalog.mark_nodes(index, &marks, touched);
            Nothing
        },

        /// Records which agents cannot write to the servers.
        47 | OPTIONAL => SetSyncFailures {
            #[serde(rename = "f")]
            failures: Vec<(Text, Option<SyncFailure>)>,
        } => {
            state.catalog.set_sync_failures(index, &failures, touched);
            Nothing
        },

        /// Makes another datacenter the primary one, unless a later promotion is known. Leaders write
        /// this on their own. They repeat it in every term, for servers that were upgraded in the
        /// meantime.
        21 | OPTIONAL => Promote(primary: Primary) => Done(state.primary.promote(primary)),

        /// Records that changes were restored in the primary datacenter. Repeated like `Promote`.
        22 | OPTIONAL => ReportRestored {
            /// Kinds and names of the records.
            names: Vec<Text>,
        } => {
            state.primary.add_restored(names);
            Nothing
        },

        /// Records whether this datacenter has received the records of the primary one. Repeated like
        /// `Promote`.
        39 | OPTIONAL => SetReplicated {
            table: ReplicatedRecords,
            is_complete: bool,
        } => {
            state.primary.set_replicated(table, is_complete);
            Nothing
        },

        /// Records the progress of a cluster that replaces an earlier one. Returns whether something has changed. Servers of
        /// earlier versions skip it, and answer from their state as it is.
        48 | OPTIONAL => AdvanceRebuild {
            step: RebuildStep,
        } => Done(state.rebuild.advance(step)),

        /// Records that tokens from another cluster become valid in the federation.
        49 | OPTIONAL => ReportMergedTokens {
            accessors: Vec<Text>,
        } => {
            state.primary.add_merged_tokens(accessors);
            Nothing
        },

        /// Forgets these tokens. Returns whether there were any.
        50 | OPTIONAL => AcceptMergedTokens {} => Done(state.primary.accept_merged_tokens()),

        /// Records where the global records come from. Repeated like `Promote`.
        51 | OPTIONAL => SetRecordOrigin {
            origin: RecordOrigin,
        } => {
            state.primary.set_origin(origin);
            Nothing
        },

        /// Protects the locks that were granted by servers that are lost for good.
        40 => FenceLocks {} => {
            state.fence_locks(index, time, touched);
            Nothing
        },

        /// Updates the failovers of services. Leaders write this on their own.
        36 | OPTIONAL => SetFailovers {
            /// By service, in lower case. At most one per service.
            #[serde(rename = "s")]
            services: Vec<(FoldedKey, ServiceFailover)>,
        } => {
            state.failovers.update(index, services, touched);
            Nothing
        },

        /// Updates the sizes of services. Leaders write this on their own.
        45 | OPTIONAL => SetSizes {
            /// By service, in lower case. At most one per service.
            #[serde(rename = "s")]
            services: Vec<(FoldedKey, ServiceSizes)>,
        } => {
            state.sizes.update(index, services, touched);
            Nothing
        },

        /// Updates the limits that come from failed paths and from errors. Returns `false` if one of them had changed
        /// meanwhile.
        44 | OPTIONAL => SetCallerLimits {
            #[serde(rename = "c")]
            changes: Vec<LimitChange>,
        } => Done(state.caller_limits.update(changes)),

        /// Stores the drains of datacenters, unless later ones are known. Returns whether one was new.
        37 | OPTIONAL => SetDrains {
            #[serde(rename = "d")]
            drains: Vec<DatacenterDrain>,
        } => Done(state.drains.update(index, drains, touched)),

        /// Replaces the certificate authority of the service mesh.
        38 => SetMeshCa {
            ca: Arc<MeshCa>,
            /// Only if this is the index of the last change; 0 if there was none.
            cas: u64,
        } => Done(state.mesh_ca.set(index, ca, cas, touched)),

        /// Creates a session. The checks that name it pass until it ends.
        43 => SessionCreateWithChecks {
            id: Text,
            #[serde(rename = "d")]
            definition: SessionDefinition,
        } => {
            let session = Session { sets_checks: true, ..Session::new(id, definition, index) };
            state.create_session(session, touched)
        },

        /// Begins to record what users write, or continues. Returns `false` if earlier imports had
        /// another source, and `force` is not set.
        41 => ImportFrom {
            /// The node IDs of Consul's servers.
            source: Vec<Text>,
            #[serde(default)]
            force: bool,
        } => Done(state.import_from(source, force)),

        /// Makes the imported sessions and their locks equal to those of Consul, and restarts their TTLs.
        42 => ImportLocks(locks: Arc<ImportedLocks>) => {
            state.import_locks(index, &locks, touched);
            Done(true)
        },

        /// Replaces all gossip keys.
        31 => SetGossipKeys {
            #[serde(rename = "k")]
            keys: Confidential<Vec<Text>>,
            /// Only if this is the index of the last change; 0 if there was none.
            #[serde(rename = "i")]
            index: u64,
        } => Done(state.gossip_keys.replace(state.applied, index, keys)),

        /// Changes the settings of autopilot.
        32 => SetAutopilot {
            #[serde(rename = "s")]
            settings: AutopilotSettings,
            /// Only if the modify index is this one.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            cas: Option<u64>,
        } => Done(state.autopilot.set(index, settings, cas)),

        /// Transfers a part of a snapshot to all servers.
        33 => StageSnapshot {
            /// Identifies the restore.
            id: Uuid,
            /// The number of the part. The first one is 0.
            #[serde(rename = "n")]
            part: u32,
            #[serde(rename = "d")]
            data: Confidential<Bytes>,
        } => state.stage_snapshot(id, part, data),

        /// Replaces the state with the transferred snapshot.
        34 => RestoreSnapshot {
            id: Uuid,
            /// The number of parts.
            #[serde(rename = "n")]
            parts: u32,
            #[serde(rename = "p")]
            scope: RestoreScope,
            /// The leader's clock, for fencing numbers. `None` while a server does not know this field.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            now_ms: Option<u64>,
            /// Whether the restored nodes need a confirmation. `false` while a server does not know this field.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            marks_nodes: bool,
            /// Whether another cluster than that of the snapshot takes over its sizes and waits. `false` while a server
            /// does not know this field.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            notes_sizes: bool,
        } => {
            let restore = Restore { id, parts, scope, now_ms, marks_nodes, notes_sizes };
            state.restore_snapshot(index, time, restore, touched)?
        },

        /// Deletes the parts of a snapshot that is not going to be restored.
        35 => CancelRestore {
            id: Uuid,
        } => state.cancel_restore(id),
    }

    Some(CommandGroup::Acl) => {
        /// Sets a record of access control.
        14 => AclSet {
            #[serde(flatten, with = "crate::record_table::definition_fields")]
            definition: AclDefinition,
            /// Whether the record must not exist yet. Otherwise it must exist.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            new: bool,
        } => {
            let set = state.acl.set(index, time, &definition, new, &mut touched.acl);
            set.map_or_else(Refused, AclRecord)
        },

        /// Deletes records of access control, and everything that belongs to them.
        15 => AclDelete {
            keys: Vec<RecordKey>,
        } => {
            state.acl.delete(index, time, &keys, &mut touched.acl);
            Done(true)
        },

        /// Applies changes of global records from another datacenter, all at once.
        16 => AclReplicate(changes: RecordChanges) => {
            state.acl.replicate(index, &changes, &mut touched.acl);
            Nothing
        },

        /// Creates the first management token.
        17 => AclBootstrap {
            #[serde(rename = "n")]
            id: Text,
            /// The token in its stored form.
            #[serde(rename = "b")]
            body: Confidential<Text>,
            /// Index of the last time; 0 for the first one.
            #[serde(rename = "reset", default)]
            reset_index: u64,
        } => {
            let token = AclDefinition::from_stored(TOKEN.into(), id, body.0);
            let created = state.acl.bootstrap(index, time, &token, reset_index, &mut touched.acl);
            created.map_or_else(Refused, AclRecord)
        },
    }

    Some(CommandGroup::Sessions) => {
        /// Creates a session, if its node and its checks are available.
        18 => SessionCreate {
            /// A new UUID.
            id: Text,
            #[serde(rename = "d")]
            definition: SessionDefinition,
        } => state.create_session(Session::new(id, definition, index), touched),

        /// Ends sessions, and releases their locks.
        19 => SessionDestroy {
            ids: Vec<Text>,
        } => {
            state.end_sessions(index, &ids, touched);
            Done(true)
        },

        /// Acquires or releases the lock of a key.
        23 => KvLock(lock: KvLock) => state.lock_key(index, lock, touched),

        /// Removes the lock delays that have ended. Also advances the time that determines this.
        25 => EndLockDelays {} => {
            state.lock_delays.remove_ended(state.clock.now_ms());
            Nothing
        },
    }
}
