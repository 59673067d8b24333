//! Asks all other datacenters for their global records, for a datacenter that may have lost its own.
//!
//! Each datacenter has a complete copy, so the primary need not be among those that answer. Of several copies of a record,
//! the latest change applies, so a token stays revoked if one of the datacenters knows of that.

use std::{collections::BTreeSet, time::Duration};

use api::{
    acl_record::TOKEN,
    rpc::{RpcError, RpcRequest},
};
use futures::future::join_all;
use host::blocking::in_place;
use raft::{RaftError, ReadConsistency};
use state::{LogCommand, WriteOp, record_table::changes::ChangeTime};
use tokio::time::Instant;
use topology::Datacenter;
use tracing::{debug, info};

use super::{
    merged_tokens,
    plan::{self, PrimaryTable},
    table::ReplicatedTable,
};
use crate::context::Context;

/// Time for an answer to begin. It may take longer to arrive ([`transport::progress`]).
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct RemoteCopies {
    copies: Vec<RemoteCopy>,
    silent: Vec<Datacenter>,
}

pub(super) struct RemoteCopy {
    dc: Datacenter,
    pub(super) config_entries: PrimaryTable,
    pub(super) acl: PrimaryTable,
}

impl RemoteCopies {
    /// Asks the datacenters in the WAN pool. The primary counts as silent if it is not among them.
    pub(crate) async fn fetch(context: &Context) -> Self {
        let mut datacenters = BTreeSet::from_iter(context.remote_datacenters());
        datacenters.insert(context.primary.current().dc);
        datacenters.remove(&context.home);

        let answers = join_all(datacenters.iter().map(|dc| RemoteCopy::fetch(context, dc))).await;
        let mut all = Self { copies: Vec::new(), silent: Vec::new() };
        for (dc, answer) in datacenters.into_iter().zip(answers) {
            match answer {
                Ok(copy) => all.copies.push(copy),
                Err(error) => {
                    debug!(%dc, %error, "a datacenter did not send its global records");
                    all.silent.push(dc);
                }
            }
        }
        all
    }

    pub(crate) fn answered(&self) -> usize {
        self.copies.len()
    }

    pub(crate) fn silent(&self) -> &[Datacenter] {
        &self.silent
    }

    /// Returns a datacenter that has global tokens.
    pub(crate) fn token_holder(&self) -> Option<&Datacenter> {
        let holder = self.copies.iter().find(|copy| copy.acl.of_kind(TOKEN).next().is_some());
        holder.map(|copy| &copy.dc)
    }

    /// Applies the changes that this datacenter lacks, as its leader. Returns whether another datacenter had any records.
    pub(crate) async fn merge(&self, context: &Context) -> Result<bool, RaftError> {
        let Context { raft, primary, home, .. } = context;
        if context.is_unaccepted() {
            return Ok(false);
        }

        let sources = Vec::from_iter(self.copies.iter().filter(|copy| copy.has_written_records()));
        for source in &sources {
            // The comparison must include everything that earlier leaders wrote.
            raft.confirm_leadership(ReadConsistency::Index).await?;
            let state = raft.view().load();
            let (tokens, entries, acl) = in_place(|| {
                (
                    merged_tokens::find(&state, &source.acl),
                    plan::later_changes(state.config_entries(), &source.config_entries),
                    plan::later_changes(state.acl().global(), &source.acl),
                )
            });
            drop(state);

            merged_tokens::record(context, tokens).await?;
            let changes = entries.changes() + acl.changes();
            for (table, batches) in
                [(ReplicatedTable::ConfigEntries, entries), (ReplicatedTable::Acl, acl)]
            {
                for batch in batches.iter() {
                    let op = table.write(batch.clone().recovered());
                    raft.write(LogCommand::new(None, &op)).await?;
                }
            }
            if changes > 0 {
                info!(from = %source.dc, changes, "copied global records from another datacenter");
            }
        }

        if !sources.is_empty() && primary.current().dc != *home {
            for table in [ReplicatedTable::ConfigEntries, ReplicatedTable::Acl] {
                let op = WriteOp::SetReplicated { table: table.into(), is_complete: true };
                raft.write(LogCommand::new(None, &op)).await?;
            }
        }
        Ok(!sources.is_empty())
    }
}

impl RemoteCopy {
    pub(super) async fn fetch(context: &Context, dc: &Datacenter) -> Result<Self, RpcError> {
        let fetch = async |table: ReplicatedTable| {
            let request = RpcRequest {
                dc: Some(dc.clone()),
                deadline: Instant::now() + RESPONSE_TIMEOUT,
                ..context.internal_request(table.read())
            };
            let answer = context.forward_by_any_server(&request, dc.clone()).await?;
            in_place(|| plan::parse(&answer.body))
                .map_err(|error| RpcError::Failed(error.to_string()))
        };
        let (config_entries, acl) =
            tokio::join!(fetch(ReplicatedTable::ConfigEntries), fetch(ReplicatedTable::Acl));
        Ok(Self { dc: dc.clone(), config_entries: config_entries?, acl: acl? })
    }

    /// A datacenter that was rebuilt, too, only has what its configuration defines.
    fn has_written_records(&self) -> bool {
        [&self.config_entries, &self.acl].into_iter().any(|table| {
            table.deletions().next().is_some()
                || table.all().any(|record| record.modified != ChangeTime::CONFIGURED)
        })
    }
}
