//! Translates the requests of backup, import and administration tools into commands or queries.

use bytes::BytesMut;
use protocol::{
    BulkRequest, Certainty, Consistency, Error, ErrorCode, IMPORT_CHANGES_MAX, ImportBatch,
    ImportChange, Limits, Origin,
};
use replica::SpaceNeed;
use state::{
    CommandRef, LeaseCommand, Metadata, MetadataChange, MetadataKey, MetadataKind, TreeOutcome,
    encode_import_changes, import_problem,
};

use super::{CommandWriter, Plan, plan_write};
use crate::access::authorizer::Authorizer;
use crate::api::znodes::range_in_use;
use crate::read::Query;

/// Decides how to execute `request`. For a write, checks limits and permissions, and encodes the
/// command into `command`.
pub(crate) fn plan_bulk(
    request: &BulkRequest,
    limits: &Limits,
    authorizer: &Authorizer,
    command: &mut BytesMut,
) -> Result<Plan, Error> {
    let mut write = |room, write: &CommandRef<'_>| {
        authorizer.check_admin()?;
        plan_write(Origin::NONE, room, write, &mut CommandWriter { authorizer, bytes: command })
    };
    match *request {
        BulkRequest::Import(ImportBatch { import, sequence, step, ref changes }) => {
            check_changes(changes, limits)?;
            let changes = &encode_import_changes(changes);
            write(SpaceNeed::Needs, &CommandRef::Import { import, sequence, step, changes })
        }
        BulkRequest::ImportTree { ref command } => {
            check_tree_command(command, limits)?;
            write(SpaceNeed::Needs, &CommandRef::Tree { command })
        }
        BulkRequest::GrantLease { id, ttl_s, remaining_ms } => {
            let grant = LeaseCommand::Grant { id, ttl_s, remaining_ms };
            write(SpaceNeed::Needs, &CommandRef::Lease(grant))
        }
        BulkRequest::RevokeLease { id } => {
            write(SpaceNeed::Frees, &CommandRef::Lease(LeaseCommand::Revoke { id }))
        }
        BulkRequest::SetPriority { node, priority } => {
            let key = MetadataKey { kind: MetadataKind::Priority, node };
            let value = Metadata::encode_priority(priority);
            let change = if priority == 0 {
                MetadataChange::Delete
            } else {
                MetadataChange::Put(&value[..])
            };
            // The record is small, and a full disk is a reason to move leadership.
            write(SpaceNeed::Frees, &CommandRef::SetMetadata { key, change, by_node: false })
        }
        BulkRequest::Leases { first_session, limit } => {
            Ok(Plan::Read(Query::LeasePage { first_session, limit }, Consistency::Linearizable))
        }
        BulkRequest::SetQuota(_)
        | BulkRequest::RemoveQuota(_)
        | BulkRequest::Quotas
        | BulkRequest::Clients { .. } => {
            unreachable!("the dispatcher starts these requests itself")
        }
        _ => unreachable!("the protocol crate of this release has no other bulk request"),
    }
}

/// The error for a batch that the state machine did not apply.
pub(super) fn batch_refused() -> Error {
    let message = "the batch does not follow the last batch of the cluster's unfinished import";
    Error::not_done(ErrorCode::ConditionFailed, message)
}

/// The error for a batch of znodes that the state machine did not apply.
pub(super) fn tree_batch_failed(outcome: TreeOutcome) -> Error {
    match outcome {
        TreeOutcome::Failed { failure, .. } if failure.error != znode::Error::Rejected => {
            Error::not_done(ErrorCode::BadRequest, format!("cannot import the znodes: {failure}"))
        }
        TreeOutcome::Failed { .. } => batch_refused(),
        TreeOutcome::RangeInUse => range_in_use(),
        TreeOutcome::Done { .. }
        | TreeOutcome::SessionMoved
        | TreeOutcome::OutOfSequence
        | TreeOutcome::ImportUnfinished => {
            let message = "the native protocol has no reply for this command";
            Error::new(ErrorCode::BadRequest, Certainty::Unknown, message)
        }
    }
}

/// Checks a batch of znodes. An invalid command in the log would stop every replica.
fn check_tree_command(command: &[u8], limits: &Limits) -> Result<(), Error> {
    let (bytes, bytes_max) = (command.len(), limits.value_bytes_max + 2 * limits.key_bytes_max);
    if bytes > bytes_max as usize {
        let message = format!("the import batch has {bytes} bytes; the limit is {bytes_max}");
        return Err(Error::not_done(ErrorCode::TooLarge, message));
    }
    let is_import = matches!(znode::Command::decode(command), Some(znode::Command::Import(_)));
    if !is_import || !znode::Command::is_valid(command) {
        return Err(Error::not_done(ErrorCode::BadRequest, "not a valid command to import znodes"));
    }
    Ok(())
}

/// Checks the limits of an import batch. An invalid command in the log would stop every replica.
fn check_changes(changes: &[ImportChange], limits: &Limits) -> Result<(), Error> {
    let value_bytes_max = limits.value_bytes_max as usize;
    let bytes_max = value_bytes_max + limits.key_bytes_max as usize + ImportChange::OVERHEAD_BYTES;
    let (count, bytes) = (changes.len(), changes.iter().map(ImportChange::bytes).sum::<usize>());
    if count > IMPORT_CHANGES_MAX || bytes > bytes_max {
        let message = format!(
            "the import batch has {count} changes and {bytes} bytes; the limits are \
             {IMPORT_CHANGES_MAX} and {bytes_max}"
        );
        return Err(Error::not_done(ErrorCode::TooLarge, message));
    }
    for (position, change) in changes.iter().enumerate() {
        let (code, problem) = match (change, import_problem(change.to_ref())) {
            (_, Some(problem)) => (ErrorCode::BadRequest, problem),
            (ImportChange::Put { value, .. }, None) if value.len() > value_bytes_max => {
                (ErrorCode::TooLarge, "the value exceeds the size limit")
            }
            (_, None) => continue,
        };
        return Err(Error::not_done(code, format!("change {position} of the import: {problem}")));
    }
    Ok(())
}
