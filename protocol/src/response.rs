//! Responses: one variant per result.

#![deny(clippy::indexing_slicing)]

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes, put_list, put_optional};
use crate::error::Error;
use crate::item::{Item, ItemRef, RangeItem};
use crate::lock::LockStatus;
use crate::members::Members;
use crate::page::{EventsReply, HistoryReply, RangeReply};
use crate::status::NodeStatus;
use crate::transaction::OperationResult;
use crate::watch::{ChangePosition, Event};
use crate::{frame, kind};

/// A key's state after a revision that changed it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct KeyChange {
    /// The revision that changed the key.
    pub revision: u64,
    /// The key's value and metadata; `None` if the key was deleted.
    pub item: Option<Item>,
}

/// One metric of a node.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Stat {
    /// The metric's name, including its unit. Clients should ignore unknown names.
    pub name: String,
    /// The metric's value.
    pub value: u64,
}

/// The holder of a lock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LockHolder {
    /// The ID of the holder's session.
    pub session: u64,
    /// The fencing token under which the lock was granted.
    pub token: u64,
}

/// The stored position of a named reader in the change feed, from which the reader resumes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ConsumerOffset {
    /// The name of the change feed reader.
    pub name: Bytes,
    /// The revision up to which the reader has processed all changes.
    pub revision: u64,
}

/// A server response. In each variant, `revision` is the store revision that a write created or
/// that a read observed.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Response {
    /// The node is alive.
    Pong,
    /// The status of a node.
    Status(Box<NodeStatus>),
    /// The cluster's membership, as seen by the leader.
    Members(Box<Members>),
    /// The membership change has started or was already complete. [`Members`] shows its progress.
    ChangingMembers,
    /// The leadership transfer has started. Query the current leader to see whether it has
    /// completed.
    Transferring {
        /// The ID of the node that is to become the leader.
        node: u64,
    },
    /// The node's metrics.
    Figures(Vec<Stat>),
    /// The key was set.
    Put {
        /// The revision of the write.
        revision: u64,
    },
    /// The result of a delete.
    Deleted {
        /// The revision of the delete, or the current revision if nothing was deleted.
        revision: u64,
        /// The number of keys deleted.
        deleted: u64,
    },
    /// The result of a compare-and-set.
    CompareAndSet {
        /// The revision of the write, or the current revision if nothing changed.
        revision: u64,
        /// Whether the comparison succeeded and the key was set or deleted.
        swapped: bool,
        /// The key's modification revision after the request; 0 if the key does not exist.
        mod_revision: u64,
    },
    /// The history was compacted.
    Compacted {
        /// The compaction revision: the oldest revision that can still be read.
        revision: u64,
    },
    /// The transaction was applied.
    Transaction {
        /// The revision of the write, or the current revision if nothing changed.
        revision: u64,
        /// The result of each operation, in order.
        results: Vec<OperationResult>,
    },
    /// The store's counters were advanced: all future revisions, fencing tokens and session IDs are
    /// greater than the requested number.
    JumpedAhead {
        /// The store's revision.
        revision: u64,
    },
    /// The result of reading one key.
    Get {
        /// The store revision at which the read was served.
        revision: u64,
        /// The key's value and metadata; `None` if the key does not exist.
        item: Option<Item>,
    },
    /// One page of a range or a scan.
    Range {
        /// The store revision at which the read was served.
        revision: u64,
        /// The items, in ascending key order unless the scan requested descending order.
        items: Vec<RangeItem>,
        /// Whether more keys follow the last item.
        more: bool,
    },
    /// The result of counting the keys in a range.
    Counted {
        /// The store revision at which the read was served.
        revision: u64,
        /// The number of keys in the range.
        count: u64,
    },
    /// One page of a key's history.
    History {
        /// The store revision at which the read was served.
        revision: u64,
        /// The compaction revision: the oldest revision that can still be read.
        compacted: u64,
        /// The key's changes, newest first.
        changes: Vec<KeyChange>,
        /// Whether older changes exist.
        more: bool,
    },
    /// Changes to the watched keys.
    Events {
        /// A position in the change history. All matching events up to this position have been
        /// delivered, and the next watch request resumes after it.
        upto: ChangePosition,
        /// The events, in revision order.
        events: Vec<Event>,
        /// Whether more events are already available.
        more: bool,
    },
    /// The named reader's cursor in the change feed was stored or deleted.
    PlaceKept,
    /// The named readers of the change feed, each with the revision that it has processed.
    Readers {
        /// The store revision at which the read was served.
        revision: u64,
        /// The stored position of every named reader, sorted by reader name.
        readers: Vec<ConsumerOffset>,
    },
    /// A session was opened.
    SessionOpened {
        /// The session ID, which is never reused.
        session: u64,
        /// A counter that grows with each request to open this session, including retries. Clients
        /// can ignore it.
        generation: u64,
        /// The session's TTL, in milliseconds.
        ttl_ms: u64,
    },
    /// The session was renewed.
    SessionAlive {
        /// The session's TTL, in milliseconds from the time the keep-alive was sent.
        ttl_ms: u64,
    },
    /// The session is closed.
    SessionClosed {
        /// Whether the session existed.
        existed: bool,
    },
    /// The lock was granted.
    LockGranted {
        /// The fencing token, which is greater than that of every earlier grant.
        token: u64,
    },
    /// The lock did not become available within the request's wait.
    LockNotAcquired,
    /// The lock was released.
    LockReleased,
    /// One page of locks, with their holders and waiters.
    Locks {
        /// The node's current time, in milliseconds since the Unix epoch. Compare the locks'
        /// timestamps with this value, not with the local clock.
        now_ms: u64,
        /// The locks, sorted by name.
        locks: Vec<LockStatus>,
        /// Whether more locks follow the last lock of this page.
        more: bool,
    },
    /// The state of one lock.
    LockState {
        /// The store revision at which the read was served.
        revision: u64,
        /// The lock's holder; `None` if the lock is not held.
        holder: Option<LockHolder>,
        /// The number of acquire requests that are waiting for the lock.
        waiters: u32,
    },
    /// The request failed.
    Error(Error),
}

/// Appends a [`Response::Get`] frame to `out` directly from a borrowed item.
pub fn encode_get_reply(
    request_id: u64,
    revision: u64,
    item: Option<ItemRef<'_>>,
    out: &mut BytesMut,
) {
    frame::encode(kind::GOT, request_id, out, |out| {
        encode_get_body(revision, item, out);
    });
}

fn encode_get_body(revision: u64, item: Option<ItemRef<'_>>, out: &mut BytesMut) {
    out.put_u64_le(revision);
    put_optional(out, item, |out, item| item.encode_body(out));
}

impl Response {
    /// Appends this response to `out` as a complete frame.
    ///
    /// Panics if a [`Response::Range`], [`Response::History`] or [`Response::Events`] exceeds one
    /// page.
    pub fn encode_into(&self, request_id: u64, out: &mut BytesMut) {
        if let Response::Range { revision, items, more } = self {
            let mut page = RangeReply::begin(request_id, *revision, out);
            for RangeItem { key, item } in items {
                assert!(page.push(key, item.as_ref()), "a range reply is one page");
            }
            return page.finish(*more);
        }
        if let Response::History { revision, compacted, changes, more } = self {
            let mut page = HistoryReply::begin(request_id, *revision, *compacted, out);
            for KeyChange { revision, item } in changes {
                let item = item.as_ref().map(Item::as_ref);
                assert!(page.push(*revision, item), "a history reply is one page");
            }
            return page.finish(*more);
        }
        if let Response::Events { upto, events, more } = self {
            let mut page = EventsReply::begin(request_id, *upto, out);
            for event in events {
                assert!(page.push(event.into()), "the reply to a watch is one page");
            }
            return page.finish(*more);
        }
        frame::encode(self.kind(), request_id, out, |out| self.encode_body(out));
    }

    /// Returns the response's frame type.
    pub fn kind(&self) -> u8 {
        match self {
            Response::Pong => kind::PONG,
            Response::Status(_) => kind::NODE_STATUS,
            Response::Members(_) => kind::MEMBER_LIST,
            Response::ChangingMembers => kind::CHANGING_MEMBERS,
            Response::Transferring { .. } => kind::TRANSFERRING,
            Response::Figures(_) => kind::FIGURE_LIST,
            Response::Put { .. } => kind::PUT_DONE,
            Response::Deleted { .. } => kind::DELETED,
            Response::CompareAndSet { .. } => kind::COMPARED,
            Response::Compacted { .. } => kind::COMPACTED,
            Response::Transaction { .. } => kind::TRANSACTION_DONE,
            Response::JumpedAhead { .. } => kind::JUMPED_AHEAD,
            Response::Get { .. } => kind::GOT,
            Response::Range { .. } => kind::RANGE_PAGE,
            Response::Counted { .. } => kind::COUNTED,
            Response::History { .. } => kind::HISTORY_PAGE,
            Response::Events { .. } => kind::EVENTS,
            Response::PlaceKept => kind::PLACE_KEPT,
            Response::Readers { .. } => kind::READER_LIST,
            Response::SessionOpened { .. } => kind::SESSION_OPENED,
            Response::SessionAlive { .. } => kind::SESSION_ALIVE,
            Response::SessionClosed { .. } => kind::SESSION_CLOSED,
            Response::LockGranted { .. } => kind::LOCK_GRANTED,
            Response::LockNotAcquired => kind::LOCK_NOT_ACQUIRED,
            Response::LockReleased => kind::LOCK_RELEASED,
            Response::LockState { .. } => kind::LOCK_STATE,
            Response::Locks { .. } => kind::LOCK_LIST,
            Response::Error(_) => kind::ERROR,
        }
    }

    /// Encodes the response's body. Writes nothing for a page of a range, a history or watch
    /// events, because those have separate encoders.
    fn encode_body(&self, out: &mut BytesMut) {
        match self {
            Response::Pong
            | Response::ChangingMembers
            | Response::PlaceKept
            | Response::LockNotAcquired
            | Response::LockReleased
            | Response::Range { .. }
            | Response::History { .. }
            | Response::Events { .. } => {}
            Response::Status(status) => status.encode_body(out),
            Response::Members(members) => members.encode_body(out),
            Response::Transferring { node } => out.put_u64_le(*node),
            Response::Figures(figures) => {
                put_list(out, figures, |out, figure| {
                    put_bytes(out, figure.name.as_bytes());
                    out.put_u64_le(figure.value);
                });
            }
            Response::Readers { revision, readers } => {
                out.put_u64_le(*revision);
                put_list(out, readers, |out, reader| {
                    put_bytes(out, &reader.name);
                    out.put_u64_le(reader.revision);
                });
            }
            Response::Put { revision }
            | Response::Compacted { revision }
            | Response::JumpedAhead { revision } => {
                out.put_u64_le(*revision);
            }
            Response::Deleted { revision, deleted } => {
                out.put_u64_le(*revision);
                out.put_u64_le(*deleted);
            }
            Response::CompareAndSet { revision, swapped, mod_revision } => {
                out.put_u64_le(*revision);
                out.put_u8(u8::from(*swapped));
                out.put_u64_le(*mod_revision);
            }
            Response::Transaction { revision, results } => {
                out.put_u64_le(*revision);
                put_list(out, results, |out, result| result.encode_body(out));
            }
            Response::Get { revision, item } => {
                encode_get_body(*revision, item.as_ref().map(Item::as_ref), out);
            }
            Response::Counted { revision, count } => {
                out.put_u64_le(*revision);
                out.put_u64_le(*count);
            }
            Response::SessionOpened { session, generation, ttl_ms } => {
                out.put_u64_le(*session);
                out.put_u64_le(*generation);
                out.put_u64_le(*ttl_ms);
            }
            Response::SessionAlive { ttl_ms } => out.put_u64_le(*ttl_ms),
            Response::SessionClosed { existed } => out.put_u8(u8::from(*existed)),
            Response::LockGranted { token } => out.put_u64_le(*token),
            Response::Locks { now_ms, locks, more } => {
                out.put_u64_le(*now_ms);
                out.put_u8(u8::from(*more));
                put_list(out, locks, |out, lock| lock.encode_body(out));
            }
            Response::LockState { revision, holder, waiters } => {
                out.put_u64_le(*revision);
                put_optional(out, *holder, |out, holder| {
                    out.put_u64_le(holder.session);
                    out.put_u64_le(holder.token);
                });
                out.put_u32_le(*waiters);
            }
            Response::Error(error) => error.encode_body(out),
        }
    }

    /// Decodes a response from the body of a frame of type `kind`. Keys and values share the body's
    /// buffer.
    pub fn decode(kind: u8, body: Bytes) -> Result<Response, DecodeError> {
        Response::read_all(kind, Reader::new(body))
    }

    /// Like [`Response::decode`], but copies each key and value, so that keeping one does not keep
    /// the body's buffer allocated.
    #[inline]
    pub fn decode_copied(kind: u8, body: &[u8]) -> Result<Response, DecodeError> {
        match Response::read_get_or_put(kind, body) {
            Some(response) => Ok(response),
            None => Response::read_all(kind, Reader::copying(Bytes::copy_from_slice(body))),
        }
    }

    /// Decodes the two most frequent responses without a `Reader`. Returns `None` for any other
    /// response, and for a malformed one.
    #[inline]
    fn read_get_or_put(kind: u8, body: &[u8]) -> Option<Response> {
        let (revision, rest) = body.split_first_chunk()?;
        let revision = u64::from_le_bytes(*revision);
        match (kind, rest) {
            (kind::PUT_DONE, []) => Some(Response::Put { revision }),
            (kind::GOT, [0]) => Some(Response::Get { revision, item: None }),
            (kind::GOT, [1, item @ ..]) => {
                Some(Response::Get { revision, item: Some(Item::copy_from(item)?) })
            }
            _ => None,
        }
    }

    fn read_all(kind: u8, mut reader: Reader) -> Result<Response, DecodeError> {
        if kind == kind::ERROR {
            return Error::decode(reader.into_rest()).map(Response::Error);
        }
        let response = Response::read(kind, &mut reader)?;
        reader.finish()?;
        Ok(response)
    }

    fn read(kind: u8, reader: &mut Reader) -> Result<Response, DecodeError> {
        match kind {
            kind::PONG => Ok(Response::Pong),
            kind::NODE_STATUS => Ok(Response::Status(Box::new(NodeStatus::read(reader)?))),
            kind::MEMBER_LIST => Ok(Response::Members(Box::new(Members::read(reader)?))),
            kind::CHANGING_MEMBERS => Ok(Response::ChangingMembers),
            kind::TRANSFERRING => Ok(Response::Transferring { node: reader.u64("node")? }),
            kind::FIGURE_LIST => Ok(Response::Figures(reader.list("figure count", |reader| {
                Ok(Stat { name: reader.text("figure name")?, value: reader.u64("figure")? })
            })?)),
            kind::PUT_DONE => Ok(Response::Put { revision: reader.u64("revision")? }),
            kind::DELETED => Ok(Response::Deleted {
                revision: reader.u64("revision")?,
                deleted: reader.u64("deleted")?,
            }),
            kind::COMPARED => Ok(Response::CompareAndSet {
                revision: reader.u64("revision")?,
                swapped: reader.bool("swapped")?,
                mod_revision: reader.u64("mod_revision")?,
            }),
            kind::COMPACTED => Ok(Response::Compacted { revision: reader.u64("revision")? }),
            kind::TRANSACTION_DONE => Ok(Response::Transaction {
                revision: reader.u64("revision")?,
                results: OperationResult::read_list(reader, 0)?,
            }),
            kind::JUMPED_AHEAD => Ok(Response::JumpedAhead { revision: reader.u64("revision")? }),
            kind::GOT => Ok(Response::Get {
                revision: reader.u64("revision")?,
                item: reader.optional("item", Item::read)?,
            }),
            kind::COUNTED => Ok(Response::Counted {
                revision: reader.u64("revision")?,
                count: reader.u64("count")?,
            }),
            kind::PLACE_KEPT => Ok(Response::PlaceKept),
            kind::READER_LIST => Ok(Response::Readers {
                revision: reader.u64("revision")?,
                readers: reader.list("count", |reader| {
                    let (name, revision) = (reader.bytes("reader")?, reader.u64("revision")?);
                    Ok(ConsumerOffset { name, revision })
                })?,
            }),
            kind::RANGE_PAGE | kind::HISTORY_PAGE | kind::EVENTS => {
                Response::read_page(kind, reader)
            }
            kind::SESSION_OPENED
            | kind::SESSION_ALIVE
            | kind::SESSION_CLOSED
            | kind::LOCK_GRANTED
            | kind::LOCK_NOT_ACQUIRED
            | kind::LOCK_RELEASED
            | kind::LOCK_STATE
            | kind::LOCK_LIST => Response::read_session_or_lock(kind, reader),
            _ => Err(DecodeError::UnknownKind { kind }),
        }
    }

    fn read_page(kind: u8, reader: &mut Reader) -> Result<Response, DecodeError> {
        if kind == kind::EVENTS {
            let upto = ChangePosition::read(reader)?;
            let more = reader.bool("more")?;
            let events = reader.list("count", Event::read)?;
            return Ok(Response::Events { upto, events, more });
        }
        let revision = reader.u64("revision")?;
        if kind == kind::RANGE_PAGE {
            let more = reader.bool("more")?;
            let items = reader.list("count", |reader| {
                Ok(RangeItem { key: reader.bytes("key")?, item: Item::read(reader)? })
            })?;
            return Ok(Response::Range { revision, items, more });
        }
        let compacted = reader.u64("compacted")?;
        let more = reader.bool("more")?;
        let changes = reader.list("count", |reader| {
            let revision = reader.u64("change revision")?;
            Ok(KeyChange { revision, item: reader.optional("item", Item::read)? })
        })?;
        Ok(Response::History { revision, compacted, changes, more })
    }

    fn read_session_or_lock(kind: u8, reader: &mut Reader) -> Result<Response, DecodeError> {
        match kind {
            kind::SESSION_OPENED => Ok(Response::SessionOpened {
                session: reader.u64("session")?,
                generation: reader.u64("generation")?,
                ttl_ms: reader.u64("ttl")?,
            }),
            kind::SESSION_ALIVE => Ok(Response::SessionAlive { ttl_ms: reader.u64("ttl")? }),
            kind::SESSION_CLOSED => {
                Ok(Response::SessionClosed { existed: reader.bool("existed")? })
            }
            kind::LOCK_GRANTED => Ok(Response::LockGranted { token: reader.u64("token")? }),
            kind::LOCK_NOT_ACQUIRED => Ok(Response::LockNotAcquired),
            kind::LOCK_RELEASED => Ok(Response::LockReleased),
            kind::LOCK_LIST => Ok(Response::Locks {
                now_ms: reader.u64("now")?,
                more: reader.bool("more")?,
                locks: reader.list("locks", LockStatus::read)?,
            }),
            kind::LOCK_STATE => Ok(Response::LockState {
                revision: reader.u64("revision")?,
                holder: reader.optional("holder", |reader| {
                    Ok(LockHolder {
                        session: reader.u64("holder session")?,
                        token: reader.u64("holder token")?,
                    })
                })?,
                waiters: reader.u32("waiters")?,
            }),
            _ => Err(DecodeError::UnknownKind { kind }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copying_decoder_agrees_with_the_sharing_one_on_valid_and_damaged_bodies() {
        let value = Bytes::from_static(b"value");
        let item = Item { value, create_revision: 2, mod_revision: 3, version: 4, session: 5 };
        let get = |item| Response::Get { revision: 7, item };
        for response in [Response::Put { revision: 7 }, get(None), get(Some(item))] {
            let mut body = BytesMut::new();
            response.encode_body(&mut body);
            assert_eq!(Response::read_get_or_put(response.kind(), &body), Some(response.clone()));
            body.put_u8(1);
            for length in 0..=body.len() {
                let body = body.clone().freeze().slice(..length);
                let copied = Response::decode_copied(response.kind(), &body);
                assert_eq!(copied, Response::decode(response.kind(), body));
            }
        }
    }
}
