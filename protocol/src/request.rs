//! Requests: one variant per operation.

#![deny(clippy::indexing_slicing)]

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes, put_list, put_optional};
use crate::consistency::Consistency;
use crate::error::{Error, ErrorCode};
use crate::limits::{
    LABEL_BYTES_MAX, Limits, SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN, SESSION_WINDOW,
};
use crate::lock::{self, LockMode};
use crate::members::MemberChange;
use crate::range::KeyRange;
use crate::scan::Scan;
use crate::transaction::{self, Numbering, Operation};
use crate::validate::{check_deleted_range, check_key, check_length, check_read_range, require};
use crate::watch::Watch;
use crate::{IfNotLeader, PROTOCOL_VERSION_MIN, frame, kind};

/// The session and sequence number of a write, which the server uses to deduplicate retries.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Origin {
    /// The session ID, or 0 for none. A write without a session must not be retried after an
    /// unknown outcome.
    pub session: u64,
    /// The write's sequence number in its session, starting at 1; 0 without a session.
    pub sequence: u64,
    /// The lowest sequence number that the client may still retry. The server discards its cached
    /// responses for lower sequence numbers. At most `sequence`; 0 without a session.
    pub lowest_unanswered: u64,
}

/// The state that the key must have for the compare-and-set to succeed.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Expect {
    /// The key does not exist.
    Absent,
    /// The key has this value.
    Value(Bytes),
    /// The key was last modified at this revision.
    Revision(u64),
}

/// How long to wait for a lock that is not available.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Wait {
    /// Do not wait.
    Try,
    /// Wait at most this many milliseconds from the request's arrival. Must not be 0 or `u64::MAX`.
    Millis(u64),
    /// Wait until the lock is granted or the session ends.
    Forever,
}

/// A client request, sent after the handshake.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Request {
    /// Checks that the receiving node is alive. Returns [`Response::Pong`](crate::Response::Pong).
    Ping,
    /// Requests the receiving node's [`Response::Status`](crate::Response::Status).
    Status,
    /// Lists the cluster's members.
    Members,
    /// Starts a membership change.
    ChangeMembers(MemberChange),
    /// Starts a leadership transfer.
    Transfer {
        /// The target's node ID; `None` selects the most up-to-date voter.
        node: Option<u64>,
    },
    /// Sets a key's value.
    Put {
        /// The session and sequence number with which the server deduplicates retries.
        origin: Origin,
        /// The key to set.
        key: Bytes,
        /// The value; may be empty.
        value: Bytes,
    },
    /// Deletes a key. A missing key is not an error.
    Delete {
        /// The session and sequence number with which the server deduplicates retries.
        origin: Origin,
        /// The key to delete.
        key: Bytes,
    },
    /// Atomically deletes all keys in a range.
    DeleteRange {
        /// The session and sequence number with which the server deduplicates retries.
        origin: Origin,
        /// The range of keys to delete.
        range: KeyRange,
    },
    /// Atomically sets or deletes a key if it matches an expected state.
    CompareAndSet {
        /// The session and sequence number with which the server deduplicates retries.
        origin: Origin,
        /// The key to compare and then set or delete.
        key: Bytes,
        /// The state that the key must have for the compare-and-set to succeed.
        expect: Expect,
        /// The new value; `None` deletes the key. The new and expected values together must not
        /// exceed the value size limit.
        value: Option<Bytes>,
    },
    /// Runs an atomic transaction.
    Transaction {
        /// The session and sequence number with which the server deduplicates retries.
        origin: Origin,
        /// The operations, which run in order.
        operations: Vec<Operation>,
    },
    /// Reads a key.
    Get {
        /// The consistency level of the read.
        consistency: Consistency,
        /// The key to read.
        key: Bytes,
    },
    /// Reads one page of a range, in ascending byte order.
    Range {
        /// The consistency level of the read.
        consistency: Consistency,
        /// The range of keys to read.
        range: KeyRange,
        /// The maximum number of items in the page; 0 for as many as fit.
        limit: u32,
        /// Whether to return empty values instead of the stored ones.
        keys_only: bool,
    },
    /// Requests the receiving node's metrics, as [`Response::Figures`](crate::Response::Figures).
    Figures,
    /// Asks the leader to test every member and the links between them. It replies with the
    /// statistics about members, as [`Response::Figures`](crate::Response::Figures).
    Survey,
    /// Compacts the history, discarding all revisions below `revision`. Idempotent.
    Compact {
        /// The oldest revision to keep.
        revision: u64,
    },
    /// Advances the counters of a store without keys or locks, so that all future revisions,
    /// fencing tokens and session IDs are greater than `number`. Idempotent.
    JumpAhead {
        /// After the request, all new revisions, fencing tokens and session IDs are greater than
        /// this number.
        number: u64,
    },
    /// Reads a key at a revision.
    GetAt {
        /// The consistency level of the read.
        consistency: Consistency,
        /// The revision to read at; 0 means the latest.
        revision: u64,
        /// The key to read.
        key: Bytes,
    },
    /// Reads one page of a range at a revision, in ascending or descending order.
    Scan(Scan),
    /// Counts the keys of a range.
    Count {
        /// The consistency level of the read.
        consistency: Consistency,
        /// The revision to read at; 0 means the latest.
        revision: u64,
        /// The range of keys to count.
        range: KeyRange,
    },
    /// Reads one page of a key's history, newest first.
    History {
        /// The consistency level of the read.
        consistency: Consistency,
        /// The key whose history is read.
        key: Bytes,
        /// The exclusive upper bound on revisions; 0 for no bound. For the next page, pass the last
        /// revision of the previous page.
        before: u64,
        /// The maximum number of changes in the page; 0 for as many as fit.
        limit: u32,
    },
    /// Reads the changes to a key range, optionally waiting for one (long polling).
    Watch(Watch),
    /// Stores a named reader's cursor: the revision up to which it has processed changes. The
    /// reader can then resume on any machine. The cursor delays the compaction of unread changes.
    /// Idempotent.
    KeepPlace {
        /// The name of the change feed reader whose position is stored, 1 to 255 bytes.
        reader: Bytes,
        /// The last revision that the reader has processed; 0 deletes the reader's stored position.
        revision: u64,
    },
    /// Lists the named readers of the change feed, each with the last revision that it has
    /// processed. [`Request::KeepPlace`] stores these revisions.
    Readers {
        /// The consistency level of the read.
        consistency: Consistency,
    },
    /// Opens a session.
    SessionOpen {
        /// A random number chosen by the client. A retry with the same nonce returns the same
        /// session.
        nonce: u128,
        /// The session's TTL, in milliseconds (1 s to 24 h).
        ttl_ms: u64,
        /// A label that identifies the session to operators; at most 255 bytes.
        label: Bytes,
    },
    /// Renews a session's TTL. The client measures the TTL from the time it sent this request.
    SessionKeepAlive {
        /// The ID of the session to renew.
        session: u64,
    },
    /// Closes a session, which releases its locks and deletes its ephemeral keys. Idempotent.
    SessionClose {
        /// The ID of the session to close.
        session: u64,
    },
    /// Acquires an exclusive lock. Requires a session. The response can take as long as `wait`.
    LockAcquire {
        /// The session and sequence number of the request.
        origin: Origin,
        /// The lock's name.
        name: Bytes,
        /// How long to wait for a lock that is not available.
        wait: Wait,
    },
    /// Atomically acquires one or more locks, in exclusive, shared or semaphore mode. Requires a
    /// session. The responses are the same as for [`Request::LockAcquire`].
    LockClaim {
        /// The session and sequence number of the request.
        origin: Origin,
        /// The lock names, without duplicates; at most [`LOCK_SET_MAX`](crate::LOCK_SET_MAX).
        names: Vec<Bytes>,
        /// The lock mode: exclusive, shared or semaphore.
        mode: LockMode,
        /// The lock delay: how long the locks stay unavailable if the session expires, in
        /// milliseconds.
        delay_ms: u32,
        /// How long to wait for a lock that is not available.
        wait: Wait,
    },
    /// Releases a lock that the session holds, and all locks granted with the same token. Without a
    /// session, revokes the lock from any holder.
    LockRelease {
        /// The session and sequence number of the request.
        origin: Origin,
        /// The lock's name.
        name: Bytes,
        /// The fencing token under which the lock was granted.
        token: u64,
    },
    /// Lists one page of locks, with their holders and waiters.
    Locks {
        /// The consistency level of the read.
        consistency: Consistency,
        /// The range of lock names.
        range: KeyRange,
        /// The maximum number of locks in the page; 0 for as many as fit.
        limit: u32,
    },
    /// Reads the state of one lock.
    LockQuery {
        /// The consistency level of the read.
        consistency: Consistency,
        /// The lock's name.
        name: Bytes,
    },
}

impl Origin {
    /// The origin of a write outside any session. Such a write is applied at most once, and must
    /// not be retried after an unknown outcome.
    pub const NONE: Origin = Origin { session: 0, sequence: 0, lowest_unanswered: 0 };

    pub(crate) fn encode_body(self, out: &mut BytesMut) {
        out.put_u64_le(self.session);
        out.put_u64_le(self.sequence);
        out.put_u64_le(self.lowest_unanswered);
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Origin, DecodeError> {
        Ok(Origin {
            session: reader.u64("session")?,
            sequence: reader.u64("sequence")?,
            lowest_unanswered: reader.u64("lowest_unanswered")?,
        })
    }

    pub(crate) fn validate(self) -> Result<(), Error> {
        if self.session == 0 {
            return require(self == Origin::NONE, || {
                "a write without a session must not have a sequence number".to_owned()
            });
        }
        require(self.sequence > 0, || "the sequence numbers of a session start at 1".to_owned())?;
        let Origin { sequence, lowest_unanswered, .. } = self;
        require((1..=sequence).contains(&lowest_unanswered), || {
            format!(
                "the field `lowest_unanswered` is {lowest_unanswered}, but must be between 1 and \
                 the request's sequence number, {sequence}"
            )
        })?;
        if sequence - lowest_unanswered < SESSION_WINDOW {
            return Ok(());
        }
        let message = format!(
            "sequence number {sequence} is too far ahead of the session's oldest pending request, \
             {lowest_unanswered}; the difference must be less than {SESSION_WINDOW}"
        );
        Err(Error::not_done(ErrorCode::SequenceTooFar, message))
    }
}

impl Request {
    /// Appends this request to `out` as a complete frame. `request_id` must not be 0.
    pub fn encode_into(&self, request_id: u64, out: &mut BytesMut) {
        self.encode_for(IfNotLeader::Refuse, request_id, out);
    }

    /// Appends this request to `out` as a complete frame. `if_not_leader` tells a node that is not
    /// the leader whether to reject the request or forward it.
    pub fn encode_for(&self, if_not_leader: IfNotLeader, request_id: u64, out: &mut BytesMut) {
        let write_body = |out: &mut BytesMut| self.encode_body(out);
        frame::encode_request(self.kind(), if_not_leader, request_id, out, write_body);
    }

    /// Returns the request's frame type.
    pub fn kind(&self) -> u8 {
        match self {
            Request::Ping => kind::PING,
            Request::Status => kind::STATUS,
            Request::Members => kind::MEMBERS,
            Request::ChangeMembers(_) => kind::CHANGE_MEMBERS,
            Request::Transfer { .. } => kind::TRANSFER,
            Request::Put { .. } => kind::PUT,
            Request::Delete { .. } => kind::DELETE,
            Request::DeleteRange { .. } => kind::DELETE_RANGE,
            Request::CompareAndSet { .. } => kind::COMPARE_AND_SET,
            Request::Transaction { operations, .. } => match Numbering::of(operations) {
                Numbering::Sequential => kind::TRANSACTION,
                Numbering::Numbered => kind::APPEND,
            },
            Request::Get { .. } => kind::GET,
            Request::Range { .. } => kind::RANGE,
            Request::Figures => kind::FIGURES,
            Request::Survey => kind::SURVEY,
            Request::Compact { .. } => kind::COMPACT,
            Request::JumpAhead { .. } => kind::JUMP_AHEAD,
            Request::GetAt { .. } => kind::GET_AT,
            Request::Scan(_) => kind::SCAN,
            Request::Count { .. } => kind::COUNT,
            Request::History { .. } => kind::HISTORY,
            Request::Watch(_) => kind::WATCH,
            Request::KeepPlace { .. } => kind::KEEP_PLACE,
            Request::Readers { .. } => kind::READERS,
            Request::SessionOpen { .. } => kind::SESSION_OPEN,
            Request::SessionKeepAlive { .. } => kind::SESSION_KEEP_ALIVE,
            Request::SessionClose { .. } => kind::SESSION_CLOSE,
            Request::LockAcquire { .. } => kind::LOCK_ACQUIRE,
            Request::LockRelease { .. } => kind::LOCK_RELEASE,
            Request::LockQuery { .. } => kind::LOCK_QUERY,
            Request::LockClaim { .. } => kind::LOCK_CLAIM,
            Request::Locks { .. } => kind::LOCKS,
        }
    }

    /// Returns the lowest protocol version that has this request. It must not be sent on a
    /// connection with an older version.
    pub fn since(&self) -> u16 {
        if let Request::Transaction { operations, .. } = self {
            return operations.iter().map(Operation::since).fold(PROTOCOL_VERSION_MIN, u16::max);
        }
        if matches!(self, Request::Survey) { 11 } else { PROTOCOL_VERSION_MIN }
    }

    /// Returns the session and sequence number of a put, delete, compare-and-set, transaction, lock
    /// acquisition or lock release. Returns `None` for other requests.
    pub fn origin(&self) -> Option<Origin> {
        match self {
            Request::Put { origin, .. }
            | Request::Delete { origin, .. }
            | Request::DeleteRange { origin, .. }
            | Request::CompareAndSet { origin, .. }
            | Request::Transaction { origin, .. }
            | Request::LockAcquire { origin, .. }
            | Request::LockClaim { origin, .. }
            | Request::LockRelease { origin, .. } => Some(*origin),
            Request::Ping
            | Request::Status
            | Request::Members
            | Request::Survey
            | Request::ChangeMembers(_)
            | Request::Transfer { .. }
            | Request::Get { .. }
            | Request::Range { .. }
            | Request::Figures
            | Request::Compact { .. }
            | Request::JumpAhead { .. }
            | Request::GetAt { .. }
            | Request::Scan(_)
            | Request::Count { .. }
            | Request::History { .. }
            | Request::Watch(_)
            | Request::KeepPlace { .. }
            | Request::Readers { .. }
            | Request::SessionOpen { .. }
            | Request::SessionKeepAlive { .. }
            | Request::SessionClose { .. }
            | Request::Locks { .. }
            | Request::LockQuery { .. } => None,
        }
    }

    /// Returns a mutable reference to the session and sequence number of a put, delete,
    /// compare-and-set, transaction, lock acquisition or lock release. Returns `None` for other
    /// requests.
    pub fn origin_mut(&mut self) -> Option<&mut Origin> {
        match self {
            Request::Put { origin, .. }
            | Request::Delete { origin, .. }
            | Request::DeleteRange { origin, .. }
            | Request::CompareAndSet { origin, .. }
            | Request::Transaction { origin, .. }
            | Request::LockAcquire { origin, .. }
            | Request::LockClaim { origin, .. }
            | Request::LockRelease { origin, .. } => Some(origin),
            Request::Ping
            | Request::Status
            | Request::Members
            | Request::Survey
            | Request::ChangeMembers(_)
            | Request::Transfer { .. }
            | Request::Get { .. }
            | Request::Range { .. }
            | Request::Figures
            | Request::Compact { .. }
            | Request::JumpAhead { .. }
            | Request::GetAt { .. }
            | Request::Scan(_)
            | Request::Count { .. }
            | Request::History { .. }
            | Request::Watch(_)
            | Request::KeepPlace { .. }
            | Request::Readers { .. }
            | Request::SessionOpen { .. }
            | Request::SessionKeepAlive { .. }
            | Request::SessionClose { .. }
            | Request::Locks { .. }
            | Request::LockQuery { .. } => None,
        }
    }

    /// For a lock acquisition, returns the first lock name and how long the request may wait.
    /// Returns `None` for other requests.
    pub fn acquire(&self) -> Option<(&Bytes, Wait)> {
        if let Request::LockAcquire { name, wait, .. } = self {
            return Some((name, *wait));
        }
        let Request::LockClaim { names, wait, .. } = self else { return None };
        Some((names.first()?, *wait))
    }

    /// Returns a mutable reference to how long a lock acquisition may wait. Returns `None` for
    /// other requests.
    pub fn wait_mut(&mut self) -> Option<&mut Wait> {
        let (Request::LockAcquire { wait, .. } | Request::LockClaim { wait, .. }) = self else {
            return None;
        };
        Some(wait)
    }

    /// Returns whether the request is safe to retry, whatever the outcome of earlier attempts.
    pub fn is_idempotent(&self) -> bool {
        self.origin().is_none_or(|origin| origin.session != 0)
    }

    /// Validates the request. Checks its sizes against `limits`, and its other arguments, such as
    /// sequence numbers, TTLs, revision bounds and lock options, against their allowed ranges.
    ///
    /// Clients call this before they send a request, and servers before they execute it.
    pub fn validate(&self, limits: &Limits) -> Result<(), Error> {
        if let Some(origin) = self.origin() {
            origin.validate()?;
        }
        match self {
            Request::Ping
            | Request::Status
            | Request::Members
            | Request::Survey
            | Request::ChangeMembers(_)
            | Request::Transfer { .. }
            | Request::JumpAhead { .. }
            | Request::Readers { .. }
            | Request::Figures => Ok(()),
            Request::KeepPlace { reader, .. } => check_reader(reader),
            Request::Put { key, value, .. } => {
                check_key(key, limits)?;
                check_value(value.len(), limits)
            }
            Request::Delete { key, .. }
            | Request::Get { key, .. }
            | Request::GetAt { key, .. }
            | Request::History { key, .. } => check_key(key, limits),
            Request::DeleteRange { range, .. } => check_deleted_range(range, limits.key_bytes_max),
            Request::Range { range, .. } | Request::Count { range, .. } => {
                check_read_range(range, limits)
            }
            Request::Scan(scan) => {
                check_read_range(&scan.range, limits)?;
                scan.filter.validate()
            }
            Request::Watch(watch) => check_read_range(&watch.range, limits),
            Request::Compact { revision } => require(*revision > 0, || {
                "the revision to compact to is 0; revisions start at 1".to_owned()
            }),
            Request::CompareAndSet { key, expect, value, .. } => {
                check_key(key, limits)?;
                check_value(expect.value_bytes() + value.as_ref().map_or(0, Bytes::len), limits)
            }
            Request::Transaction { operations, .. } => transaction::validate(operations, limits),
            Request::SessionOpen { ttl_ms, label, .. } => check_session(*ttl_ms, label),
            Request::SessionKeepAlive { session } | Request::SessionClose { session } => {
                check_session_id(*session)
            }
            Request::LockAcquire { origin, name, .. } => {
                check_session_id(origin.session)?;
                check_key(name, limits)
            }
            Request::LockClaim { origin, names, mode, delay_ms, .. } => {
                check_session_id(origin.session)?;
                lock::validate_names(names, limits)?;
                mode.validate()?;
                lock::validate_delay(*delay_ms)
            }
            Request::Locks { range, .. } => check_read_range(range, limits),
            Request::LockRelease { name, .. } | Request::LockQuery { name, .. } => {
                check_key(name, limits)
            }
        }
    }

    fn encode_body(&self, out: &mut BytesMut) {
        match self {
            Request::Ping
            | Request::Status
            | Request::Members
            | Request::Figures
            | Request::Survey => {}
            Request::ChangeMembers(change) => change.encode_body(out),
            Request::Transfer { node } => put_optional(out, *node, BytesMut::put_u64_le),
            Request::Put { origin, key, value } => encode_put_body(*origin, key, value, out),
            Request::Delete { origin, key } => {
                origin.encode_body(out);
                put_bytes(out, key);
            }
            Request::DeleteRange { origin, range } => {
                origin.encode_body(out);
                range.encode_body(out);
            }
            Request::CompareAndSet { origin, key, expect, value } => {
                origin.encode_body(out);
                put_bytes(out, key);
                expect.encode_body(out);
                put_optional(out, value.as_ref(), |out, value| put_bytes(out, value));
            }
            Request::Transaction { origin, operations } => {
                origin.encode_body(out);
                Operation::encode_list(out, operations, Numbering::of(operations));
            }
            Request::Get { consistency, key } => encode_get_body(*consistency, key, out),
            Request::Compact { revision: number } | Request::JumpAhead { number } => {
                out.put_u64_le(*number);
            }
            Request::GetAt { consistency, revision, key } => {
                consistency.encode_body(out);
                out.put_u64_le(*revision);
                put_bytes(out, key);
            }
            Request::Scan(scan) => scan.encode_body(out),
            Request::Watch(watch) => watch.encode_body(out),
            Request::KeepPlace { reader, revision } => {
                put_bytes(out, reader);
                out.put_u64_le(*revision);
            }
            Request::Readers { consistency } => consistency.encode_body(out),
            Request::Count { consistency, revision, range } => {
                consistency.encode_body(out);
                out.put_u64_le(*revision);
                range.encode_body(out);
            }
            Request::History { consistency, key, before, limit } => {
                encode_get_body(*consistency, key, out);
                out.put_u64_le(*before);
                out.put_u32_le(*limit);
            }
            Request::Range { consistency, range, limit, keys_only } => {
                consistency.encode_body(out);
                range.encode_body(out);
                out.put_u32_le(*limit);
                out.put_u8(u8::from(*keys_only));
            }
            Request::SessionOpen { nonce, ttl_ms, label } => {
                out.put_u128_le(*nonce);
                out.put_u64_le(*ttl_ms);
                put_bytes(out, label);
            }
            Request::SessionKeepAlive { session } | Request::SessionClose { session } => {
                out.put_u64_le(*session);
            }
            Request::LockAcquire { origin, name, wait } => {
                origin.encode_body(out);
                put_bytes(out, name);
                out.put_u64_le(wait.to_millis());
            }
            Request::LockRelease { origin, name, token } => {
                origin.encode_body(out);
                put_bytes(out, name);
                out.put_u64_le(*token);
            }
            Request::LockQuery { consistency, name } => encode_get_body(*consistency, name, out),
            Request::LockClaim { origin, names, mode, delay_ms, wait } => {
                origin.encode_body(out);
                put_list(out, names, |out, name| put_bytes(out, name));
                out.put_u32_le(mode.to_word());
                out.put_u32_le(*delay_ms);
                out.put_u64_le(wait.to_millis());
            }
            Request::Locks { consistency, range, limit } => {
                consistency.encode_body(out);
                range.encode_body(out);
                out.put_u32_le(*limit);
            }
        }
    }

    /// Decodes a request from the body of a frame of type `kind`. Keys and values share the body's
    /// buffer.
    pub fn decode(kind: u8, body: Bytes) -> Result<Request, DecodeError> {
        let mut reader = Reader::new(body);
        let request = Request::read(kind, &mut reader)?;
        reader.finish()?;
        Ok(request)
    }

    fn read(kind: u8, reader: &mut Reader) -> Result<Request, DecodeError> {
        match kind {
            kind::PING => Ok(Request::Ping),
            kind::STATUS => Ok(Request::Status),
            kind::MEMBERS => Ok(Request::Members),
            kind::SURVEY => Ok(Request::Survey),
            kind::CHANGE_MEMBERS => MemberChange::read(reader).map(Request::ChangeMembers),
            kind::TRANSFER => Ok(Request::Transfer {
                node: reader.optional("node", |reader| reader.u64("node"))?,
            }),
            kind::PUT => Ok(Request::Put {
                origin: Origin::read(reader)?,
                key: reader.bytes("key")?,
                value: reader.bytes("value")?,
            }),
            kind::DELETE => {
                Ok(Request::Delete { origin: Origin::read(reader)?, key: reader.bytes("key")? })
            }
            kind::DELETE_RANGE => Ok(Request::DeleteRange {
                origin: Origin::read(reader)?,
                range: KeyRange::read(reader)?,
            }),
            kind::COMPARE_AND_SET => Ok(Request::CompareAndSet {
                origin: Origin::read(reader)?,
                key: reader.bytes("key")?,
                expect: Expect::read(reader)?,
                value: reader.optional("value", |reader| reader.bytes("value"))?,
            }),
            kind::TRANSACTION => Ok(Request::Transaction {
                origin: Origin::read(reader)?,
                operations: Operation::read_list(reader, Numbering::Sequential, 0)?,
            }),
            kind::APPEND => {
                let origin = Origin::read(reader)?;
                let operations = Operation::read_list(reader, Numbering::Numbered, 0)?;
                match Numbering::of(&operations) {
                    Numbering::Numbered => Ok(Request::Transaction { origin, operations }),
                    Numbering::Sequential => Err(DecodeError::NoNumberedPut),
                }
            }
            kind::GET => Ok(Request::Get {
                consistency: Consistency::read(reader)?,
                key: reader.bytes("key")?,
            }),
            kind::RANGE => Ok(Request::Range {
                consistency: Consistency::read(reader)?,
                range: KeyRange::read(reader)?,
                limit: reader.u32("limit")?,
                keys_only: reader.bool("keys_only")?,
            }),
            kind::FIGURES
            | kind::COMPACT
            | kind::JUMP_AHEAD
            | kind::GET_AT
            | kind::SCAN
            | kind::COUNT
            | kind::HISTORY
            | kind::WATCH
            | kind::KEEP_PLACE
            | kind::READERS => Request::read_mvcc_request(kind, reader),
            kind::SESSION_OPEN
            | kind::SESSION_KEEP_ALIVE
            | kind::SESSION_CLOSE
            | kind::LOCK_ACQUIRE
            | kind::LOCK_RELEASE
            | kind::LOCK_QUERY
            | kind::LOCK_CLAIM
            | kind::LOCKS => Request::read_session_or_lock(kind, reader),
            _ => Err(DecodeError::UnknownKind { kind }),
        }
    }

    fn read_mvcc_request(kind: u8, reader: &mut Reader) -> Result<Request, DecodeError> {
        match kind {
            kind::FIGURES => Ok(Request::Figures),
            kind::COMPACT => Ok(Request::Compact { revision: reader.u64("revision")? }),
            kind::JUMP_AHEAD => Ok(Request::JumpAhead { number: reader.u64("number")? }),
            kind::GET_AT => Ok(Request::GetAt {
                consistency: Consistency::read(reader)?,
                revision: reader.u64("revision")?,
                key: reader.bytes("key")?,
            }),
            kind::SCAN => Scan::read(reader).map(Request::Scan),
            kind::WATCH => Watch::read(reader).map(Request::Watch),
            kind::KEEP_PLACE => Ok(Request::KeepPlace {
                reader: reader.bytes("reader")?,
                revision: reader.u64("revision")?,
            }),
            kind::READERS => Ok(Request::Readers { consistency: Consistency::read(reader)? }),
            kind::COUNT => Ok(Request::Count {
                consistency: Consistency::read(reader)?,
                revision: reader.u64("revision")?,
                range: KeyRange::read(reader)?,
            }),
            kind::HISTORY => Ok(Request::History {
                consistency: Consistency::read(reader)?,
                key: reader.bytes("key")?,
                before: reader.u64("before")?,
                limit: reader.u32("limit")?,
            }),
            _ => Err(DecodeError::UnknownKind { kind }),
        }
    }

    fn read_session_or_lock(kind: u8, reader: &mut Reader) -> Result<Request, DecodeError> {
        match kind {
            kind::SESSION_OPEN => Ok(Request::SessionOpen {
                nonce: reader.u128("nonce")?,
                ttl_ms: reader.u64("ttl")?,
                label: reader.bytes("label")?,
            }),
            kind::SESSION_KEEP_ALIVE => {
                Ok(Request::SessionKeepAlive { session: reader.u64("session")? })
            }
            kind::SESSION_CLOSE => Ok(Request::SessionClose { session: reader.u64("session")? }),
            kind::LOCK_ACQUIRE => Ok(Request::LockAcquire {
                origin: Origin::read(reader)?,
                name: reader.bytes("name")?,
                wait: Wait::from_millis(reader.u64("wait")?),
            }),
            kind::LOCK_RELEASE => Ok(Request::LockRelease {
                origin: Origin::read(reader)?,
                name: reader.bytes("name")?,
                token: reader.u64("token")?,
            }),
            kind::LOCK_QUERY => Ok(Request::LockQuery {
                consistency: Consistency::read(reader)?,
                name: reader.bytes("name")?,
            }),
            kind::LOCK_CLAIM => Ok(Request::LockClaim {
                origin: Origin::read(reader)?,
                names: reader.list("names", |reader| reader.bytes("name"))?,
                mode: LockMode::from_word(reader.u32("mode")?),
                delay_ms: reader.u32("delay")?,
                wait: Wait::from_millis(reader.u64("wait")?),
            }),
            kind::LOCKS => Ok(Request::Locks {
                consistency: Consistency::read(reader)?,
                range: KeyRange::read(reader)?,
                limit: reader.u32("limit")?,
            }),
            _ => Err(DecodeError::UnknownKind { kind }),
        }
    }
}

/// Appends a [`Request::Put`] frame to `out` directly from borrowed bytes, which avoids a copy.
pub fn encode_put_request(
    request_id: u64,
    origin: Origin,
    key: &[u8],
    value: &[u8],
    out: &mut BytesMut,
) {
    frame::encode(kind::PUT, request_id, out, |out| {
        encode_put_body(origin, key, value, out);
    });
}

/// Appends a [`Request::Get`] frame to `out` directly from a borrowed key.
pub fn encode_get_request(
    request_id: u64,
    consistency: Consistency,
    key: &[u8],
    out: &mut BytesMut,
) {
    frame::encode(kind::GET, request_id, out, |out| {
        encode_get_body(consistency, key, out);
    });
}

fn encode_put_body(origin: Origin, key: &[u8], value: &[u8], out: &mut BytesMut) {
    origin.encode_body(out);
    put_bytes(out, key);
    put_bytes(out, value);
}

fn encode_get_body(consistency: Consistency, key: &[u8], out: &mut BytesMut) {
    consistency.encode_body(out);
    put_bytes(out, key);
}

impl Expect {
    fn value_bytes(&self) -> usize {
        match self {
            Expect::Value(value) => value.len(),
            Expect::Absent | Expect::Revision(_) => 0,
        }
    }

    fn encode_body(&self, out: &mut BytesMut) {
        match self {
            Expect::Absent => out.put_u8(0),
            Expect::Value(value) => {
                out.put_u8(1);
                put_bytes(out, value);
            }
            Expect::Revision(revision) => {
                out.put_u8(2);
                out.put_u64_le(*revision);
            }
        }
    }

    fn read(reader: &mut Reader) -> Result<Expect, DecodeError> {
        match reader.u8("expect")? {
            0 => Ok(Expect::Absent),
            1 => Ok(Expect::Value(reader.bytes("expected value")?)),
            2 => Ok(Expect::Revision(reader.u64("expected revision")?)),
            value => Err(DecodeError::BadField { field: "expect", value: u64::from(value) }),
        }
    }
}

impl Wait {
    /// A wait of 1 ms, used to cancel a pending lock acquisition. The client resends the request
    /// with this wait. With [`Wait::Try`], the server would treat the resend as a different
    /// request.
    pub const NO_LONGER: Wait = Wait::Millis(1);

    /// Converts the wait to milliseconds: 0 means no wait, and `u64::MAX` means no limit.
    pub fn to_millis(self) -> u64 {
        match self {
            Wait::Try => 0,
            Wait::Millis(millis) => millis,
            Wait::Forever => u64::MAX,
        }
    }

    /// Creates a wait from milliseconds: 0 means no wait, and `u64::MAX` means no limit.
    pub fn from_millis(millis: u64) -> Wait {
        match millis {
            0 => Wait::Try,
            u64::MAX => Wait::Forever,
            millis => Wait::Millis(millis),
        }
    }
}

fn check_reader(name: &[u8]) -> Result<(), Error> {
    require(!name.is_empty(), || "a reader's name must have at least one byte".to_owned())?;
    check_label("a reader's name", name)
}

fn check_value(bytes: usize, limits: &Limits) -> Result<(), Error> {
    check_length("a value (plus any expected value)", bytes, limits.value_bytes_max)
}

fn check_session_id(session: u64) -> Result<(), Error> {
    require(session != 0, || "this request needs a session".to_owned())
}

fn check_session(ttl_ms: u64, label: &[u8]) -> Result<(), Error> {
    require((SESSION_TTL_MS_MIN..=SESSION_TTL_MS_MAX).contains(&ttl_ms), || {
        format!(
            "a session's TTL must be {SESSION_TTL_MS_MIN} to {SESSION_TTL_MS_MAX} ms, \
             not {ttl_ms} ms"
        )
    })?;
    check_label("a label", label)
}

fn check_label(what: &str, label: &[u8]) -> Result<(), Error> {
    let label_bytes_max = u32::try_from(LABEL_BYTES_MAX).expect("a label is short");
    check_length(what, label.len(), label_bytes_max)
}
