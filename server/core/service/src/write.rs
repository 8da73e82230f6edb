//! Translates protocol requests into commands or queries, and command outcomes
//! into replies.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use protocol::{
    Certainty, Consistency, Error, ErrorCode, KeyRange, Operation, Request, Response, Scan, Watch,
};
use replica::{AcquireWait, MembersRequest, SpaceNeed};
use state::{
    CommandRef, ExpectRef, LeaseCommand, LockTerms, OperationWriter, Origin, Outcome,
    RELEASE_0_2_LEVEL, Wait, encode_command_ref, encode_lock_names,
};
use support::text::counted;

use crate::access::authorizer::Authorizer;
use crate::read::{Count, Query, ReadOnlyTxn, abort_error, needs_whole_reads, results_bytes};

mod bulk;
mod kv;
mod log;
mod reserved_keys;

pub(crate) use bulk::plan_bulk;
pub(crate) use kv::{KvPlan, plan_kv};
pub(crate) use log::{compared_log, encode_partition_write, plan_log};
use reserved_keys::hide_in_request;
pub(crate) use reserved_keys::{hide_reserved_keys, hide_unless_backup};

/// How a connection executes a request.
#[derive(Debug)]
pub(crate) enum Plan {
    /// Propose a command to the Raft log.
    Write {
        /// Whether the command needs disk space or frees it.
        room: SpaceNeed,
        /// The wait parameters, if the command is a lock acquire.
        wait: Option<AcquireWait>,
        /// The minimum cluster feature level (format version) for this command. At a lower level,
        /// some members might be unable to apply it.
        level: u16,
        /// The operations, if the command is a transaction. They are needed to build the reply.
        operations: Option<Arc<[Operation]>>,
    },
    /// Run a query once the state satisfies the consistency level.
    Read(Query, Consistency),
    /// Renew a session.
    KeepAlive {
        /// The session to renew.
        session: u64,
    },
    /// Report this node's status.
    Status,
    /// Report this node's statistics.
    Figures,
    /// List or change the members, or transfer leadership.
    Members(MembersRequest),
    /// Reply immediately.
    Ping,
}

/// Returns whether `request` is a linearizable read of keys or locks, to which admission control
/// applies. A stale read does not wait for the replica, and a waiting watch costs nothing.
pub(crate) fn is_sheddable(request: &Request) -> bool {
    let (Request::Get { consistency, .. }
    | Request::GetAt { consistency, .. }
    | Request::Range { consistency, .. }
    | Request::Scan(Scan { consistency, .. })
    | Request::Count { consistency, .. }
    | Request::History { consistency, .. }
    | Request::Locks { consistency, .. }
    | Request::LockQuery { consistency, .. }) = request
    else {
        return false;
    };
    *consistency == Consistency::Linearizable
}

/// Decides how to execute `request`. For a write, checks permissions and encodes the command into
/// `command`. `reachable_level` is the feature level that the cluster can reach without an upgrade.
///
/// The request must already satisfy the protocol's limits. This function checks the state machine's
/// limits, because a committed command that exceeds them would stop every replica.
pub(crate) fn plan(
    mut request: Request,
    reachable_level: u16,
    authorizer: &Authorizer,
    command: &mut BytesMut,
) -> Result<Plan, Error> {
    hide_in_request(&mut request, authorizer.range_boundaries());
    plan_into(request, reachable_level, &mut CommandWriter { authorizer, bytes: command })
}

fn plan_into(
    request: Request,
    reachable_level: u16,
    command: &mut CommandWriter<'_>,
) -> Result<Plan, Error> {
    Ok(match request {
        Request::Ping => Plan::Ping,
        Request::Status => Plan::Status,
        Request::Members => Plan::Members(MembersRequest::List),
        Request::Survey => Plan::Members(MembersRequest::Survey),
        Request::ChangeMembers(change) => {
            plan_members(command.authorizer, MembersRequest::Change(change))?
        }
        Request::Transfer { node } => {
            plan_members(command.authorizer, MembersRequest::Transfer(node))?
        }
        Request::SessionKeepAlive { session } => Plan::KeepAlive { session },
        Request::Get { consistency, key } => Plan::Read(Query::get(key, 0), consistency),
        Request::Range { consistency, range, limit, keys_only } => {
            Plan::Read(Query::Scan(Scan { limit, keys_only, ..Scan::new(range) }), consistency)
        }
        Request::GetAt { consistency, revision, key } => {
            Plan::Read(Query::get(key, revision), consistency)
        }
        Request::Scan(scan) => {
            let consistency = scan.consistency;
            Plan::Read(Query::Scan(scan), consistency)
        }
        Request::Count { consistency, revision, range } => {
            Plan::Read(Query::Count(Count::new(range, revision.into())), consistency)
        }
        Request::History { consistency, key, before, limit } => {
            Plan::Read(Query::History { key, before, limit }, consistency)
        }
        Request::Watch(watch) => plan_watch(&watch),
        Request::Figures => Plan::Figures,
        Request::Compact { revision } => {
            let compact = CommandRef::Compact { revision, by_leader: false };
            plan_write(protocol::Origin::NONE, SpaceNeed::Frees, &compact, command)?
        }
        Request::JumpAhead { number } => {
            let jump = CommandRef::JumpAhead { number };
            plan_write(protocol::Origin::NONE, SpaceNeed::Needs, &jump, command)?
        }
        Request::KeepPlace { reader, revision } => {
            let keep = CommandRef::KeepPlace { reader: &reader, revision };
            let room = if revision == 0 { SpaceNeed::Frees } else { SpaceNeed::Needs };
            plan_write(protocol::Origin::NONE, room, &keep, command)?
        }
        Request::Readers { consistency } => Plan::Read(Query::Readers, consistency),
        Request::LockQuery { consistency, name } => Plan::Read(Query::Lock { name }, consistency),
        Request::LockAcquire { origin, name, wait } => {
            plan_acquire(origin, &[name], LockTerms::PLAIN, wait, command)?
        }
        Request::LockClaim { origin, mut names, mode, delay_ms, wait } => {
            names.sort_unstable();
            plan_acquire(origin, &names, LockTerms { mode, delay_ms }, wait, command)?
        }
        Request::Locks { consistency, range, limit } => {
            Plan::Read(Query::Locks { range, limit }, consistency)
        }
        Request::LockRelease { origin: protocol::Origin::NONE, name, token } => {
            let revoke = CommandRef::LockRevoke { name: &name, token };
            plan_write(protocol::Origin::NONE, SpaceNeed::Frees, &revoke, command)?
        }
        Request::Put { origin, key, value } => {
            let put = CommandRef::Put { key: &key, value: &value };
            plan_write(origin, SpaceNeed::Needs, &put, command)?
        }
        Request::Delete { origin, key } => {
            plan_write(origin, SpaceNeed::Frees, &CommandRef::Delete { key: &key }, command)?
        }
        Request::DeleteRange { origin, range } => {
            let KeyRange { start, end } = &range;
            let delete = CommandRef::DeleteRange { start, end: end.as_deref() };
            plan_write(origin, SpaceNeed::Frees, &delete, command)?
        }
        Request::CompareAndSet { origin, key, expect, value } => {
            let room = if value.is_some() { SpaceNeed::Needs } else { SpaceNeed::Frees };
            let (expect, value) = (expect_of(&expect), value.as_deref());
            let swap = CommandRef::CompareAndSet { key: &key, expect, value };
            plan_write(origin, room, &swap, command)?
        }
        Request::Transaction { origin, operations } => {
            plan_transaction(origin, operations, reachable_level, command)?
        }
        Request::SessionOpen { nonce, ttl_ms, label } => {
            let open = CommandRef::SessionOpen { ttl_ms, nonce, label: &label };
            plan_write(protocol::Origin::NONE, SpaceNeed::Needs, &open, command)?
        }
        Request::SessionClose { session } => {
            let close = CommandRef::SessionClose { session };
            plan_write(protocol::Origin::NONE, SpaceNeed::Frees, &close, command)?
        }
        Request::LockRelease { origin, name, token } => {
            let release = CommandRef::LockRelease { name: &name, token };
            plan_write(origin, SpaceNeed::Frees, &release, command)?
        }
        _ => unreachable!("the server handles every request of the protocol"),
    })
}

/// Plans an [`Op::HideHistory`](crate::Op::HideHistory), and encodes its command into `bytes`.
pub(crate) fn plan_hide_history(
    revision: u64,
    authorizer: &Authorizer,
    bytes: &mut BytesMut,
) -> Result<Plan, Error> {
    let (hide, mut out) =
        (CommandRef::HideHistory { revision }, CommandWriter { authorizer, bytes });
    plan_write(protocol::Origin::NONE, SpaceNeed::Frees, &hide, &mut out)
}

/// The buffer for an encoded command, and the authorizer that must allow the command.
struct CommandWriter<'a> {
    authorizer: &'a Authorizer,
    bytes: &'a mut BytesMut,
}

/// Plans a watch and chooses its consistency. A watch that waits for changes after a given position
/// needs no read-index confirmation, because applied changes are always committed. Any other watch
/// reports the current revision, so it must be linearizable.
fn plan_watch(watch: &Watch) -> Plan {
    // Copy the keys: a slice would keep the whole receive buffer alive while the watch waits.
    let end = watch.range.end.as_deref().map(Bytes::copy_from_slice);
    let range = KeyRange { start: Bytes::copy_from_slice(&watch.range.start), end };
    let watch = Watch { range, ..*watch };
    let only_waits = watch.after.is_some() && watch.wait;
    let consistency = if only_waits { Consistency::Stale } else { Consistency::Linearizable };
    Plan::Read(Query::Watch(watch), consistency)
}

fn plan_members(authorizer: &Authorizer, request: MembersRequest) -> Result<Plan, Error> {
    authorizer.check_admin().map(|()| Plan::Members(request))
}

fn plan_write(
    origin: protocol::Origin,
    room: SpaceNeed,
    command: &CommandRef<'_>,
    out: &mut CommandWriter<'_>,
) -> Result<Plan, Error> {
    let origin = origin_of(origin);
    check_command(origin, command, out.authorizer)?;
    encode_command_ref(origin, command, out.bytes);
    Ok(Plan::Write { room, wait: None, level: command.level(), operations: None })
}

/// Checks the client's permissions for `command`, and the state machine's limits.
#[inline]
fn check_command(
    origin: Origin,
    command: &CommandRef<'_>,
    authorizer: &Authorizer,
) -> Result<(), Error> {
    authorizer.check_command(command)?;
    command.check(origin).map_err(|error| Error::not_done(ErrorCode::BadRequest, error.to_string()))
}

/// Checks a lease command and encodes it into `bytes`.
pub(crate) fn plan_lease_command(
    command: LeaseCommand,
    authorizer: &Authorizer,
    bytes: &mut BytesMut,
) -> Result<Plan, Error> {
    // Only a grant needs free disk space. Renewals must succeed on a full disk, so that leases do
    // not expire.
    let is_grant = matches!(command, LeaseCommand::Grant { .. });
    let room = if is_grant { SpaceNeed::Needs } else { SpaceNeed::Frees };
    let out = &mut CommandWriter { authorizer, bytes };
    plan_write(protocol::Origin::NONE, room, &CommandRef::Lease(command), out)
}

fn plan_transaction(
    origin: protocol::Origin,
    mut operations: Vec<Operation>,
    reachable_level: u16,
    command: &mut CommandWriter<'_>,
) -> Result<Plan, Error> {
    log::prepare_appends(&mut operations)?;
    command.authorizer.check_reads(&operations)?;
    // A transaction with a session goes through the log, where it uses up its sequence number.
    if origin == protocol::Origin::NONE && ReadOnlyTxn::accepts(&operations) {
        let transaction = Box::new(ReadOnlyTxn::new(operations));
        check_command(Origin::NONE, &transaction.command(), command.authorizer)?;
        return Ok(Plan::Read(Query::ReadOnly(transaction), Consistency::Linearizable));
    }
    let room =
        if operations.iter().any(Operation::stores) { SpaceNeed::Needs } else { SpaceNeed::Frees };
    let mut writer = writer_for(&operations, reachable_level);
    writer.write_request(&operations);
    let encoded = writer.finish();
    let transaction = CommandRef::Transaction { operations: &encoded };
    plan_write(origin, room, &transaction, command)?;
    let operations = Some(operations.into());
    Ok(Plan::Write { room, wait: None, level: transaction.level(), operations })
}

/// Returns the writer for a native transaction. Its command has reads only if they may abort it, and
/// not during an upgrade, which must refuse no request that the earlier release accepts.
fn writer_for(operations: &[Operation], reachable_level: u16) -> OperationWriter {
    if reachable_level >= RELEASE_0_2_LEVEL
        && needs_whole_reads(operations)
        && !ReadOnlyTxn::accepts(operations)
    {
        OperationWriter::with_page_checks(results_bytes(operations))
    } else {
        OperationWriter::default()
    }
}

fn plan_acquire(
    origin: protocol::Origin,
    names: &[Bytes],
    terms: LockTerms,
    wait: protocol::Wait,
    command: &mut CommandWriter<'_>,
) -> Result<Plan, Error> {
    // Translate the wait mode into a queueing choice and a timeout. A retried acquire uses the
    // timeout of its latest attempt.
    let (in_queue, wait_ms) = match wait {
        protocol::Wait::Try => (Wait::Try, 0),
        protocol::Wait::Millis(wait_ms) => (Wait::Queue, wait_ms),
        protocol::Wait::Forever => (Wait::Queue, u64::MAX),
    };
    // Only an acquire that withdraws from the wait queue counts as freeing disk space; waiting for
    // a lock and holding one both use space. Withdrawing must succeed even on a full disk.
    // Otherwise the lock could be granted to a client that no longer wants it.
    let room = if wait == protocol::Wait::NO_LONGER { SpaceNeed::Frees } else { SpaceNeed::Needs };
    let (name, others) = names.split_first().expect("the protocol requires at least one name");
    let others = encode_lock_names(others.iter().map(Bytes::as_ref));
    let acquire = CommandRef::LockAcquire { name, others: &others, terms, wait: in_queue };
    plan_write(origin, room, &acquire, command)?;
    let (session, sequence) = (origin.session, origin.sequence);
    // Copy the name: a slice would keep the whole receive buffer alive while the acquire waits.
    let name = Bytes::copy_from_slice(name);
    let wait = AcquireWait { session, sequence, name, wait_ms: Some(wait_ms) };
    Ok(Plan::Write { room, wait: Some(wait), level: acquire.level(), operations: None })
}

fn origin_of(origin: protocol::Origin) -> Origin {
    Origin {
        session: origin.session,
        sequence: origin.sequence,
        lowest_unanswered: origin.lowest_unanswered,
    }
}

fn expect_of(expect: &protocol::Expect) -> ExpectRef<'_> {
    match expect {
        protocol::Expect::Absent => ExpectRef::Absent,
        protocol::Expect::Value(value) => ExpectRef::Value(value),
        protocol::Expect::Revision(revision) => ExpectRef::Revision(*revision),
    }
}

/// Converts the outcome of a command into its reply.
pub(crate) fn reply_for(outcome: Outcome) -> Response {
    match outcome {
        Outcome::Put { revision } => Response::Put { revision },
        Outcome::Deleted { revision, deleted } => Response::Deleted { revision, deleted },
        Outcome::CompareAndSet { revision, swapped, mod_revision } => {
            Response::CompareAndSet { revision, swapped, mod_revision }
        }
        Outcome::TransactionUndone { operation, why, .. } => {
            Response::Error(abort_error(operation, why))
        }
        Outcome::Compacted { revision } => Response::Compacted { revision },
        Outcome::AlreadyHidden { revision } => {
            let message = format!("the history is already compacted up to revision {revision}");
            error_reply(ErrorCode::Compacted, Certainty::NotDone, &message)
        }
        Outcome::RevisionAhead { revision } => {
            let message = format!(
                "the requested revision is in the future; the current revision is {revision}"
            );
            error_reply(ErrorCode::FutureRevision, Certainty::NotDone, &message)
        }
        Outcome::JumpedAhead { revision } => Response::JumpedAhead { revision },
        Outcome::NotEmpty { keys, locks } => {
            let (keys, locks) = (counted(keys, "key"), counted(locks, "lock"));
            let message = format!("the cluster holds {keys} and {locks}");
            error_reply(ErrorCode::NotEmpty, Certainty::NotDone, &message)
        }
        Outcome::PlaceKept => Response::PlaceKept,
        Outcome::TooManyReaders => {
            let message = format!(
                "the limit of {} change feed readers is reached; remove one with `holdfast tail \
                 --forget`",
                state::CONSUMERS_MAX
            );
            error_reply(ErrorCode::TooLarge, Certainty::NotDone, &message)
        }
        Outcome::Forbidden(forbidden) => error_reply(
            ErrorCode::PermissionDenied,
            Certainty::NotDone,
            &format!("permission denied: the user may not {forbidden}"),
        ),
        // A transaction's reply is normally built by a query. Its outcome arrives here only if
        // another kind of request reused the transaction's sequence number.
        Outcome::SequenceReused | Outcome::Transaction { .. } | Outcome::Appended { .. } => {
            let message =
                "the session has already used this sequence number for a different request";
            error_reply(ErrorCode::SequenceReused, Certainty::NotDone, message)
        }
        Outcome::SessionOpened { session, generation, ttl_ms } => {
            Response::SessionOpened { session, generation, ttl_ms }
        }
        Outcome::SessionClosed { existed, .. } => Response::SessionClosed { existed },
        Outcome::Granted { token } => Response::LockGranted { token },
        Outcome::NotAcquired | Outcome::Cancelled { .. } => Response::LockNotAcquired,
        Outcome::Released | Outcome::Revoked { .. } => Response::LockReleased,
        Outcome::NotHolder => error_reply(
            ErrorCode::NotHolder,
            Certainty::NotDone,
            "the session does not hold the lock with this token",
        ),
        Outcome::LimitDiffers => error_reply(
            ErrorCode::LimitDiffers,
            Certainty::NotDone,
            "other holders or waiters use another limit for this semaphore; all clients must \
             specify the same limit",
        ),
        Outcome::SessionUnknown => error_reply(
            ErrorCode::SessionUnknown,
            Certainty::NotDone,
            "no such session; open a new session",
        ),
        Outcome::SessionEnded => error_reply(
            ErrorCode::SessionExpired,
            Certainty::NotDone,
            "the session ended while the acquire was queued",
        ),
        Outcome::SequenceStale => error_reply(
            ErrorCode::SequenceStale,
            Certainty::Unknown,
            "the client has already acknowledged this sequence number, so its response was \
             discarded",
        ),
        Outcome::SequenceTooFar => error_reply(
            ErrorCode::SequenceTooFar,
            Certainty::NotDone,
            "the sequence number is too far ahead of the session's oldest pending request",
        ),
        Outcome::Imported { .. } => Response::Error(bulk::batch_refused()),
        Outcome::Tree(outcome) => Response::Error(bulk::tree_batch_failed(outcome)),
        Outcome::MetadataFull => {
            let message = format!(
                "the cluster metadata has reached its limit of {} records; deactivate alarms",
                state::METADATA_RECORDS_MAX
            );
            error_reply(ErrorCode::BadRequest, Certainty::NotDone, &message)
        }
        Outcome::Lease(_) | Outcome::MetadataSet { .. } => error_reply(
            ErrorCode::BadRequest,
            Certainty::Unknown,
            "the native protocol has no reply for this command",
        ),
        Outcome::Queued | Outcome::SessionClosing { .. } => unreachable!("the client still waits"),
    }
}

fn error_reply(code: ErrorCode, certainty: Certainty, message: &str) -> Response {
    Response::Error(Error::new(code, certainty, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space_need(request: Request) -> SpaceNeed {
        match plan(request, RELEASE_0_2_LEVEL, &Authorizer::default(), &mut BytesMut::new()) {
            Ok(Plan::Write { room, .. }) => room,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn command_has_reads_only_if_they_may_not_fit_and_every_member_can_check_them() {
        let command = |operations: &[Operation], reachable_level| {
            let origin = protocol::Origin { session: 1, sequence: 1, lowest_unanswered: 1 };
            let request = Request::Transaction { origin, operations: operations.into() };
            let mut bytes = BytesMut::new();
            plan(request, reachable_level, &Authorizer::default(), &mut bytes).unwrap();
            bytes
        };
        let is_checked = |operations: &[Operation]| {
            command(operations, RELEASE_0_2_LEVEL) != command(operations, RELEASE_0_2_LEVEL - 1)
        };
        let read = |limit| Operation::Read(Scan { limit, ..Scan::new(KeyRange::all()) });
        let (get, put) = (|| Operation::get("a"), || Operation::put("a", "1"));
        let choose = |then, otherwise| Operation::If { conditions: Vec::new(), then, otherwise };
        assert!(is_checked(&[read(0), put()]));
        assert!(is_checked(&[get(), get(), put()]));
        assert!(is_checked(&[read(9), choose(vec![put()], vec![get()])]));
        assert!(!is_checked(&[read(0), read(0)]));
        assert!(!is_checked(&[read(9), read(9), put()]));
        assert!(!is_checked(&[choose(vec![get(), put()], vec![get()])]));
    }

    /// Regression test: lock acquires were classed as freeing space, and filled the reserve of a
    /// full disk. After that was fixed, withdrawals from a lock's wait queue were rejected too, so
    /// locks were granted to clients that had stopped waiting.
    #[test]
    fn only_commands_that_store_data_need_space() {
        let origin = protocol::Origin { session: 1, sequence: 1, lowest_unanswered: 1 };
        let bytes = || Bytes::from_static(b"b");
        let compare = |value| Request::CompareAndSet {
            origin,
            key: bytes(),
            expect: protocol::Expect::Absent,
            value,
        };
        let acquire = |wait| Request::LockAcquire { origin, name: bytes(), wait };
        let stores = [
            Request::Put { origin, key: bytes(), value: bytes() },
            compare(Some(bytes())),
            Request::SessionOpen { nonce: 1, ttl_ms: 10_000, label: bytes() },
            acquire(protocol::Wait::Try),
            acquire(protocol::Wait::Millis(2)),
            acquire(protocol::Wait::Forever),
        ];
        let frees = [
            Request::Delete { origin, key: bytes() },
            Request::DeleteRange { origin, range: KeyRange::all() },
            compare(None),
            Request::SessionClose { session: 1 },
            acquire(protocol::Wait::Millis(1)),
            Request::LockRelease { origin, name: bytes(), token: 1 },
        ];
        assert!(stores.into_iter().all(|request| space_need(request) == SpaceNeed::Needs));
        assert!(frees.into_iter().all(|request| space_need(request) == SpaceNeed::Frees));
    }
}
