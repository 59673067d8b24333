//! Keeps the global records of a datacenter that has run on its own apart, until an operator of the federation accepts them.
//!
//! ```text
//! origin   Primary(dc2) ──primary_datacenter becomes dc1──▶ Unaccepted ──▶ Primary(dc1)
//!                                                        an operator accepts the records, or dc1 has them already
//! ```
//!
//! While the records are unaccepted, the datacenter sends none of them to others, and copies none: tables
//! with a record in common are merged without asking. Its tokens keep working at home, where they can still change its
//! records. They permit nothing in mirrors, and cannot change the federation (`context::access`).
//!
//! This only applies with ACLs. Without them, anyone may write global records anyway.

use std::sync::Arc;

use api::{
    acl::{ANONYMOUS_ACCESSOR, Access, Permission, Resource},
    acl_record::TOKEN,
    rpc::{Operation, RpcError, RpcRequest, rebuild::AcceptableWarning},
};
use raft::{RaftError, ReadConsistency};
use state::{
    LogCommand, ReplicatedState, WriteOp,
    primary::{RecordOrigin, ReplicatedRecords},
    record_table::{Record, RecordDefinition, RecordText, changes::ChangeTime},
    watch::WatchTopic,
};
use tokio::time::{Duration, timeout};
use topology::{Datacenter, Primary};

use super::{
    merged_tokens,
    plan::{PrimaryTable, shares_history},
    recovery::RemoteCopy,
};
use crate::context::{Context, retry::RetryReason};

/// How long an acceptance waits for the tokens of the federation, so that the operator can use them at once.
const MERGE_TIMEOUT: Duration = Duration::from_secs(3);

/// Records what the `primary` means for the origin of the records. Needs no answer from other datacenters.
pub(super) async fn note_primary(context: &Context, primary: &Primary) -> Result<(), RaftError> {
    let has_acls = context.acl.settings().enabled;
    if !has_acls && !context.is_unaccepted() {
        return Ok(());
    }

    context.raft.confirm_leadership(ReadConsistency::Index).await?;
    let origin = if has_acls {
        origin_under(&context.raft.view().load(), &context.home, primary)
    } else {
        RecordOrigin::Primary(primary.dc.clone())
    };
    set_origin(context, origin).await
}

/// Returns whether the records here belong to the primary's table, by an acceptance or because they come from there.
pub(super) fn is_member(context: &Context, primary: &Primary) -> bool {
    let state = context.raft.view().load();
    state.primary().origin() == Some(&RecordOrigin::Primary(primary.dc.clone()))
}

/// Returns whether records may be merged with the primary's records. `is_foreign` is the result of [`is_foreign`].
pub(super) async fn admit(
    context: &Context,
    primary: &Primary,
    is_foreign: bool,
) -> Result<bool, RaftError> {
    let is_admitted = !is_foreign || is_member(context, primary);
    let member = RecordOrigin::Primary(primary.dc.clone());
    set_origin(context, if is_admitted { member } else { RecordOrigin::Unaccepted }).await?;
    Ok(is_admitted)
}

/// Returns whether this datacenter would bring records of another history to the primary, whose ACL records are `remote`.
pub(super) fn is_foreign(state: &ReplicatedState, remote: &PrimaryTable) -> bool {
    let local = state.acl().global();
    if remote.is_empty() {
        // A datacenter that was promoted before it had a copy needs the records, and has no operator who could accept them.
        return state.primary().is_unaccepted() && has_records(state);
    }
    if local.is_empty() {
        return has_records(state);
    }
    if shares_history(local, remote) {
        return false;
    }

    // Each primary creates the configured token under an accessor ID of its own.
    let has_own_record = local.all().any(|record| {
        record.modified != ChangeTime::CONFIGURED && remote.latest_change(&record.key()).is_none()
    });
    has_own_record || !merged_tokens::unknown_tokens(local, remote).is_empty()
}

/// Accepts the records of this datacenter, as its leader. Returns `false` if they need no acceptance.
pub(crate) async fn accept(context: &Context, request: &RpcRequest) -> Result<bool, RetryReason> {
    context.raft.confirm_leadership(ReadConsistency::Lease).await?;
    if !context.is_unaccepted() {
        let token = context.authorizer(&request.token)?;
        token.require(&Permission::new(Resource::Acl, Access::Write))?;
        return Ok(false);
    }

    // Only the primary can check the token. It also lifts its own refusal (`check_recovered`).
    let primary = context.primary.current().dc;
    let operation = Operation::AcceptWarning { warning: AcceptableWarning::MergedTokens };
    let check = RpcRequest { operation, dc: Some(primary.clone()), ..request.clone() };
    context.forward(&check, primary.clone()).await.map_err(|error| match error {
        RpcError::Denied(reason) => {
            RpcError::Denied(format!("{reason}: this needs a token with acl:write in {primary}"))
        }
        error => error,
    })?;
    let remote = RemoteCopy::fetch(context, &primary).await?;
    let conflicts = conflicts(&context.raft.view().load(), &remote.config_entries, &remote.acl);
    if !conflicts.is_empty() {
        let home = &context.home;
        let reason = format!(
            "nothing was accepted: {home} and {primary} disagree on {}. Make these records in {home} the same as in \
             {primary}, with a token of {home}, or change them in {primary}",
            conflicts.join(", ")
        );
        return Err(RpcError::Bad(reason).into());
    }
    set_origin(context, RecordOrigin::Primary(primary)).await?;

    let watch = context.raft.view().watches().watch(vec![WatchTopic::Acl]);
    let merged = async {
        loop {
            let changed = watch.changed();
            if context.authorizer(&request.token).is_ok() {
                return;
            }
            changed.await;
        }
    };
    let _merged_later = timeout(MERGE_TIMEOUT, merged).await;
    Ok(true)
}

/// Names the records that a merge would change on one of the two sides. That could drop a deny, or open the federation to
/// requests without a token.
fn conflicts(state: &ReplicatedState, entries: &PrimaryTable, acl: &PrimaryTable) -> Vec<String> {
    let local = state.config_entries();
    // Otherwise the primary's entry wins over a deletion here.
    let is_related = shares_history(local, entries);
    let differs = |theirs: &&Arc<Record<RecordText>>| {
        let key = theirs.key();
        match local.get(&key.kind, &key.name) {
            Some(ours) => ours.definition.body() != theirs.definition.body(),
            None => {
                is_related && local.latest_change(&key).is_some_and(|it| it.time > theirs.modified)
            }
        }
    };
    let keys = entries.all().filter(differs).map(|record| record.key());
    let mut names = Vec::from_iter(keys.map(|key| format!("{}/{}", key.kind, key.name)));

    // The primary only stores its anonymous token once that has been changed.
    let anonymous =
        state.acl().stored(TOKEN, ANONYMOUS_ACCESSOR).and_then(|it| it.definition.as_token());
    let has_rights = anonymous
        .is_some_and(|token| token.grants != Default::default() || !token.roles.is_empty());
    if has_rights && acl.get(TOKEN, ANONYMOUS_ACCESSOR).is_none() {
        names.push("the permissions of the anonymous token".to_owned());
    }
    names
}

/// Refuses, in the primary, the tokens of a datacenter whose version only announces them and does not wait for an acceptance.
pub(crate) fn check_recovered(state: &ReplicatedState, op: &WriteOp) -> Result<(), RpcError> {
    let WriteOp::AclReplicate(changes) = op else { return Ok(()) };
    let announced = state.primary().merged_tokens();
    let has_foreign_token = changes.keys().any(|key| {
        &*key.kind == TOKEN
            && announced.iter().any(|accessor| accessor.eq_ignore_ascii_case(&key.name))
            && state.acl().global().latest_change(&key).is_none()
    });
    if has_foreign_token {
        let reason = "the tokens of a datacenter that has run on its own need an acceptance: upgrade its servers, \
                      and run causeway operator accept joined-records for it";
        return Err(RpcError::Bad(reason.to_owned()));
    }
    Ok(())
}

fn origin_under(state: &ReplicatedState, home: &Datacenter, primary: &Primary) -> RecordOrigin {
    let member = RecordOrigin::Primary(primary.dc.clone());
    if *home == primary.dc || !has_records(state) {
        return member;
    }

    // No origin is recorded without ACLs, or by earlier versions.
    let is_copy = state.primary().has_followed(ReplicatedRecords::Acl)
        || (state.primary().has_followed(ReplicatedRecords::ConfigEntries)
            && state.acl().global().is_empty());
    let presumed = RecordOrigin::Primary(if is_copy { &primary.dc } else { home }.clone());
    let known = state.primary().origin().cloned().unwrap_or(presumed);

    // A promotion must not restrict any token, so there the comparison with the primary decides.
    if known == member || primary.epoch > 0 { known } else { RecordOrigin::Unaccepted }
}

fn has_records(state: &ReplicatedState) -> bool {
    !state.acl().global().is_empty() || !state.config_entries().is_empty()
}

async fn set_origin(context: &Context, origin: RecordOrigin) -> Result<(), RaftError> {
    if context.raft.view().load().primary().origin() != Some(&origin) {
        context.raft.write(LogCommand::new(None, &WriteOp::SetRecordOrigin { origin })).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use api::{
        acl::Secret,
        acl_record::{AclDefinition, POLICY, Token},
        config_entry::ConfigEntryDefinition,
    };
    use state::{ChangeSet, record_table::changes::RecordChanges};

    use super::{super::plan::parse, *};

    /// `None` is the time of a record from the configuration.
    fn after(mut state: ReplicatedState, op: &WriteOp, written_ms: Option<u64>) -> ReplicatedState {
        let command = LogCommand { written_ms, ..LogCommand::new(None, op) };
        state.apply(state.applied() + 1, &command, &mut ChangeSet::default()).unwrap();
        state
    }

    fn token(accessor: &str, secret: &str) -> WriteOp {
        let token = Token {
            accessor_id: accessor.into(),
            secret_id: Secret::new(secret),
            ..Token::default()
        };
        WriteOp::AclSet { definition: AclDefinition::token(token), new: true }
    }

    fn with(op: &WriteOp, written_ms: Option<u64>) -> ReplicatedState {
        after(ReplicatedState::default(), op, written_ms)
    }

    #[test]
    fn every_record_that_can_widen_rights_is_foreign() {
        let configured = with(&token("configured-1", "shared"), None);
        let primary = after(configured, &token("later", "later"), Some(1_000));
        let remote = parse(&primary.acl().global().encode()).unwrap();
        let same_secret = with(&token("configured-2", "shared"), None);
        let definition = AclDefinition::from_stored(POLICY.into(), "id".into(), "{}".into());
        let policy = WriteOp::AclSet { definition, new: true };
        let kind = "service-intentions".into();
        let definition = ConfigEntryDefinition::from_stored(kind, "*".into(), "{}".into());
        let intentions = WriteOp::ConfigSet { definition, cas: None };

        for foreign in [
            with(&token("own", "own"), None),
            with(&token("own", "later"), Some(2_000)),
            after(same_secret.clone(), &policy, Some(2_000)),
            with(&intentions, Some(2_000)),
        ] {
            assert!(is_foreign(&foreign, &remote), "{foreign:?}");
        }
        let former_primary = after(primary, &token("missed", "missed"), Some(3_000));
        for related in [ReplicatedState::default(), same_secret, former_primary] {
            assert!(!is_foreign(&related, &remote), "{related:?}");
        }
    }

    #[test]
    fn only_another_configured_primary_makes_records_unaccepted() {
        let [dc1, dc2, dc3] = ["dc1", "dc2", "dc3"].map(|name| Datacenter::new(name).unwrap());
        let of = |dc: &Datacenter| RecordOrigin::Primary(dc.clone());
        let under = |state: &ReplicatedState, dc: &Datacenter, epoch| {
            origin_under(state, &dc2, &Primary { epoch, dc: dc.clone() })
        };
        let alone = with(&token("own", "own"), Some(1_000));
        let follow = WriteOp::SetReplicated { table: ReplicatedRecords::Acl, is_complete: true };
        let upgraded = after(alone.clone(), &follow, None);
        let of_dc3 = after(upgraded.clone(), &WriteOp::SetRecordOrigin { origin: of(&dc3) }, None);

        assert_eq!(under(&ReplicatedState::default(), &dc1, 0), of(&dc1));
        assert_eq!(under(&alone, &dc2, 0), of(&dc2));
        assert_eq!(under(&alone, &dc1, 0), RecordOrigin::Unaccepted);
        assert_eq!(under(&upgraded, &dc1, 0), of(&dc1));
        assert_eq!(under(&of_dc3, &dc1, 0), RecordOrigin::Unaccepted);
        assert_eq!(under(&of_dc3, &dc1, 1), of(&dc3));
    }

    #[test]
    fn the_primary_refuses_announced_tokens_until_they_are_accepted() {
        let mut changes = RecordChanges::default();
        for record in with(&token("own", "own"), Some(1_000)).acl().global().all() {
            changes.set(record);
        }
        let recovery = WriteOp::AclReplicate(changes.recovered());

        let primary = with(&WriteOp::ReportMergedTokens { accessors: vec!["own".into()] }, None);
        assert!(check_recovered(&primary, &recovery).is_err());
        let primary = after(primary, &WriteOp::AcceptMergedTokens {}, None);
        assert_eq!(check_recovered(&primary, &recovery), Ok(()));
    }
}
