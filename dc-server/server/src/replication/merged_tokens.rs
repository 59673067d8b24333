//! Finds the tokens that become valid in the whole federation when two independent sets of ACL records are merged.
//!
//! | this datacenter | the foreign tokens are |
//! | --- | --- |
//! | has always been its own primary | its own: it was bootstrapped before it knew of its rebuild |
//! | has copied its tokens from a primary | those of the other side: that is a new primary, which was bootstrapped again |
//!
//! They are merged like all records, so that no application loses its token. The status names them until an operator has
//! accepted them, also after their deletion, because a management token can create other tokens.

use std::collections::BTreeSet;

use api::{
    acl::Secret,
    acl_record::{AclDefinition, TOKEN},
    catalog::Text,
    rpc::{Operation, RpcRequest},
};
use raft::RaftError;
use state::{
    LogCommand, ReplicatedState, WriteOp,
    primary::{MERGED_TOKENS_MAX, ReplicatedRecords},
    record_table::{RecordDefinition, RecordTable, changes::ChangeTime},
};
use tracing::warn;

use super::plan::{PrimaryTable, shares_history};
use crate::context::Context;

/// Returns the accessor IDs of the foreign tokens that the state does not list yet.
pub(super) fn find(state: &ReplicatedState, remote: &PrimaryTable) -> Vec<Text> {
    let local = state.acl().global();
    if shares_history(local, remote) {
        return Vec::new();
    }

    let mut foreign = unknown_tokens(local, remote);
    if !foreign.is_empty() && state.primary().has_followed(ReplicatedRecords::Acl) {
        foreign = unknown_tokens(remote, local);
        // An operator has written this secret into the configuration of the primary.
        foreign.retain(|(_, created)| *created != ChangeTime::CONFIGURED);
    }

    let accessors = foreign.into_iter().map(|(accessor, _)| accessor).take(MERGED_TOKENS_MAX);
    accessors.filter(|accessor| !state.primary().merged_tokens().contains(accessor)).collect()
}

/// Stores the result of [`find`]. It must come before the merge, after which the tables share history.
///
/// The tokens stay valid if this datacenter is removed again, so the primary stores them.
pub(super) async fn record(context: &Context, accessors: Vec<Text>) -> Result<(), RaftError> {
    if accessors.is_empty() {
        return Ok(());
    }
    warn!(?accessors, "tokens from another cluster become valid in all datacenters");

    let primary = context.primary.current().dc;
    let operation = Operation::ReportMergedTokens { accessors: accessors.clone() };
    let request = RpcRequest { dc: Some(primary.clone()), ..context.internal_request(operation) };
    if primary == context.home || context.forward_by_any_server(&request, primary).await.is_err() {
        let op = WriteOp::ReportMergedTokens { accessors };
        context.raft.write(LogCommand::new(None, &op)).await?;
    }
    Ok(())
}

/// Returns the tokens of `table` of which `other` knows neither the accessor ID nor the secret, with their times of creation.
pub(super) fn unknown_tokens<A: RecordDefinition, B: RecordDefinition>(
    table: &RecordTable<A>,
    other: &RecordTable<B>,
) -> Vec<(Text, ChangeTime)> {
    let known = BTreeSet::from_iter(other.of_kind(TOKEN).map(|record| secret(&record.definition)));
    let unknown = table.of_kind(TOKEN).filter(|record| {
        other.latest_change(&record.key()).is_none() && !known.contains(&secret(&record.definition))
    });
    unknown.map(|record| (record.definition.name().clone(), record.created)).collect()
}

fn secret(token: &impl RecordDefinition) -> Option<Secret> {
    let definition =
        AclDefinition::from_stored(TOKEN.into(), token.name().clone(), token.body().clone());
    definition.as_token().map(|token| token.secret_id.clone())
}

#[cfg(test)]
mod tests {
    use api::acl_record::Token;
    use state::{ChangeSet, record_table::RecordKey};

    use super::{super::plan::parse, *};

    /// `None` is the time of a token from the configuration.
    fn create(state: &mut ReplicatedState, accessor: &str, secret: &str, time: Option<u64>) {
        let token = Token {
            accessor_id: accessor.into(),
            secret_id: Secret::new(secret),
            ..Token::default()
        };
        apply(state, &WriteOp::AclSet { definition: AclDefinition::token(token), new: true }, time);
    }

    fn apply(state: &mut ReplicatedState, op: &WriteOp, written_ms: Option<u64>) {
        let command = LogCommand { written_ms, ..LogCommand::new(None, op) };
        state.apply(state.applied() + 1, &command, &mut ChangeSet::default()).unwrap();
    }

    fn follow(state: &mut ReplicatedState) {
        let op = WriteOp::SetReplicated { table: ReplicatedRecords::Acl, is_complete: true };
        apply(state, &op, None);
    }

    fn found(local: &ReplicatedState, primary: &ReplicatedState) -> Vec<String> {
        let table = parse(&primary.acl().global().encode()).unwrap();
        find(local, &table).iter().map(Text::to_string).collect()
    }

    #[test]
    fn the_tokens_of_a_new_primary_are_foreign_unless_the_others_have_their_secret() {
        let [mut rebuilt, mut secondary] = [(); 2].map(|()| ReplicatedState::default());
        create(&mut secondary, "configured-1", "shared", None);
        create(&mut rebuilt, "configured-2", "shared", None);
        create(&mut rebuilt, "own", "own", Some(1_000));
        assert_eq!(found(&rebuilt, &secondary), ["own"]);
    }

    #[test]
    fn a_rebuilt_primary_only_has_foreign_tokens_if_it_was_bootstrapped_again() {
        let [mut secondary, mut rebuilt] = [(); 2].map(|()| ReplicatedState::default());
        create(&mut secondary, "old", "old", Some(1_000));
        follow(&mut secondary);
        create(&mut rebuilt, "configured", "configured", None);
        assert_eq!(found(&secondary, &rebuilt), [""; 0]);

        create(&mut rebuilt, "bootstrap", "bootstrap", Some(2_000));
        assert_eq!(found(&secondary, &rebuilt), ["bootstrap"]);
    }

    #[test]
    fn replacing_the_only_token_is_no_merge() {
        let mut primary = ReplicatedState::default();
        create(&mut primary, "old", "old", Some(1_000));
        let mut secondary = primary.clone();
        follow(&mut secondary);

        create(&mut primary, "new", "new", Some(2_000));
        let keys = vec![RecordKey::new(&TOKEN.into(), "old")];
        apply(&mut primary, &WriteOp::AclDelete { keys }, Some(3_000));
        assert_eq!(found(&secondary, &primary), [""; 0]);
    }
}
