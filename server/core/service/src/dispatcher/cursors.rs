//! Tracks the watches of one connection. A cursor holds the position of one watch. A barrier delays
//! a reply until the watch streams have delivered their earlier events.
//!
//! Watch streams and long polls use the same cursor type. A long poll ends with its first page of
//! events.
//!
//! Invariant: a cursor is in exactly one of these states:
//!
//! - waiting for a read-index confirmation;
//! - ready to read events;
//! - waiting for values from disk;
//! - paused until a barrier is passed, if it belongs to a local watch;
//! - parked: registered with the node's watch hub, which wakes it on a matching change.
//!
//! The queues may also hold keys of cursors that have been removed.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use protocol::{ChangePosition, Watch};
use state::mutant::{self, Mutant};

use super::inflight::{PendingRequest, Route};
use crate::api::watch_policy::WatchPolicy;
use crate::queue::WatchKey;
use crate::read::Query;
use crate::watch::Parked;

/// The position and delivery state of one watch, which is either a stream or a long poll.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Cursor {
    pub(super) pending: PendingRequest,
    /// The parameters for the next read of events. `after` is the last position that the client
    /// knows of. If `wait` is false, the read must deliver a page even if there are no events.
    pub(super) watch: Watch,
    /// The position up to which changes have been checked against this watch. The watch has no
    /// events between `watch.after` and this position.
    pub(super) matched: Option<ChangePosition>,
    /// The watch's next read of events stops after this revision.
    pub(super) until: u64,
    /// Whether the watch counts against the connection's limit on waiting requests. A stream always
    /// counts. A long poll counts once it starts to wait for changes.
    pub(super) is_waiting: bool,
    /// Whether the watch may be sent an empty page to report progress. Such a page needs no
    /// read-index confirmation.
    pub(super) accepts_progress: bool,
    /// Whether the client has received an acknowledgement or a page of events for this watch.
    pub(super) is_answered: bool,
    pub(super) policy: WatchPolicy,
    /// The read of a log that this long poll has suspended. When the poll ends, that read runs
    /// instead of a page of events being sent.
    pub(super) log_read: Option<Box<Query>>,
    is_parked: bool,
}

impl Cursor {
    pub(super) fn new(pending: PendingRequest, mut watch: Watch, policy: WatchPolicy) -> Cursor {
        // Copy the keys: a slice would keep the whole receive buffer alive.
        for key in std::iter::once(&mut watch.range.start).chain(&mut watch.range.end) {
            *key = Bytes::copy_from_slice(key);
        }
        let accepts_progress = watch.wait && watch.after.is_some();
        Cursor {
            pending,
            watch,
            matched: None,
            until: u64::MAX,
            is_waiting: pending.route == Route::Stream,
            accepts_progress,
            is_answered: policy == WatchPolicy::Local,
            policy,
            log_read: None,
            is_parked: false,
        }
    }

    pub(super) fn is_stream(&self) -> bool {
        self.pending.route == Route::Stream
    }

    pub(super) fn is_parked(&self) -> bool {
        self.is_parked
    }

    /// The position at which the next read of events starts. For a watch that starts at the current
    /// revision, it is `None` until the first read.
    pub(super) fn position(&self) -> Option<ChangePosition> {
        self.matched.max(self.watch.after)
    }

    /// Returns the parameters for reading the next events, starting at the cursor's position.
    pub(super) fn next_read(&self) -> Watch {
        Watch { after: self.position(), ..self.watch.clone() }
    }

    /// Returns the position to report as the watch's progress. Returns `None` if the client already
    /// knows that position or does not accept progress reports.
    pub(super) fn unreported_progress(&self) -> Option<ChangePosition> {
        self.matched.filter(|matched| self.accepts_progress && Some(*matched) > self.watch.after)
    }
}

/// A delivery target: every watch stream that was open when the mark was set must deliver its
/// events up to `revision`.
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    revision: u64,
    /// Limits this delivery target to the watch streams whose `WatchKey` is below this value. The
    /// other streams were opened after the target was set.
    next_key: WatchKey,
}

impl Mark {
    fn revision_for(self, key: WatchKey) -> u64 {
        if key < self.next_key { self.revision } else { 0 }
    }
}

/// Holds back a reply until the connection's watch streams have delivered all their events up to a
/// revision.
#[derive(Debug)]
struct Barrier {
    mark: Mark,
    /// The client's watch progress request, which is answered once the streams have caught up.
    request: PendingRequest,
}

/// The watches of one connection.
#[derive(Debug, Default)]
pub(super) struct Cursors {
    by_key: BTreeMap<WatchKey, Cursor>,
    /// Maps the client-chosen ID of each watch stream to its internal key.
    streams: BTreeMap<u64, WatchKey>,
    next_key: WatchKey,
    /// The number of watches that are waiting for new changes. This includes those in `to_park`,
    /// which are not yet registered with the node's watch hub.
    parked: usize,
    unconfirmed: Vec<WatchKey>,
    ready: VecDeque<WatchKey>,
    /// The local watches that have reached the oldest progress barrier, and must not deliver events
    /// beyond it.
    paused: Vec<WatchKey>,
    /// Watches that have caught up and must now wait for changes. Once the state is unlocked, they
    /// are registered in one batch with the watch hub, the node's table of waiting watches.
    to_park: Vec<Parked>,
    /// Pending barriers, in revision order. Each one delays a reply until the watch streams have
    /// delivered their events up to a revision.
    barriers: VecDeque<Barrier>,
    /// The latest delivery target that was met: the watch streams that were open when the target
    /// was set have delivered all events up to its revision.
    reached: Mark,
}

impl Cursors {
    /// Returns true if there is no watch work to do. Work is a watch that is ready to read events,
    /// a watch that must be registered to wait for changes, or a reply that waits for events to be
    /// delivered.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.to_park.is_empty() && self.barriers.is_empty()
    }

    /// Returns the number of watches that are ready to read events.
    #[inline]
    pub(super) fn ready(&self) -> usize {
        self.ready.len()
    }

    #[inline]
    pub(super) fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    pub(super) fn keys(&self) -> Vec<WatchKey> {
        self.by_key.keys().copied().collect()
    }

    pub(super) fn stream(&self, id: u64) -> Option<WatchKey> {
        self.streams.get(&id).copied()
    }

    pub(super) fn get_mut(&mut self, key: WatchKey) -> Option<&mut Cursor> {
        self.by_key.get_mut(&key)
    }

    /// Adds a watch and returns its `WatchKey`, an ID within this connection. The caller must then
    /// queue that ID with `push_ready` or `push_unconfirmed`.
    pub(super) fn insert(&mut self, cursor: Cursor) -> WatchKey {
        let key = self.next_key;
        self.next_key.0 += 1;
        if cursor.is_stream() {
            let earlier = self.streams.insert(cursor.pending.id, key);
            assert!(earlier.is_none(), "a stream's ID is free before it is opened");
        }
        self.by_key.insert(key, cursor);
        key
    }

    pub(super) fn remove(&mut self, key: WatchKey) -> Option<Cursor> {
        let cursor = self.by_key.remove(&key)?;
        if cursor.is_stream() {
            self.streams.remove(&cursor.pending.id);
        }
        self.parked -= usize::from(cursor.is_parked);
        // Purge removed watches from the ready queue once it has more than twice as many entries as
        // there are watches. Otherwise a client that opens and cancels streams without reading
        // would grow the queue without bound.
        if self.ready.len() > 2 * self.by_key.len() {
            self.ready.retain(|key| self.by_key.contains_key(key));
        }
        Some(cursor)
    }

    pub(super) fn push_unconfirmed(&mut self, key: WatchKey) {
        self.unconfirmed.push(key);
    }

    pub(super) fn take_unconfirmed(&mut self) -> Vec<WatchKey> {
        std::mem::take(&mut self.unconfirmed)
    }

    pub(super) fn push_ready(&mut self, key: WatchKey) {
        self.ready.push_back(key);
    }

    pub(super) fn pop_ready(&mut self) -> Option<WatchKey> {
        self.ready.pop_front()
    }

    /// Returns the last revision that a watch may deliver now. A local watch stops at the oldest
    /// progress barrier, so that the progress reply is not older than an event that precedes it.
    pub(super) fn delivery_limit(&self, key: WatchKey) -> u64 {
        let applies = |barrier: &&Barrier| {
            key < barrier.mark.next_key
                && self.by_key.get(&key).is_some_and(|it| it.policy == WatchPolicy::Local)
        };
        self.barriers.iter().find(applies).map_or(u64::MAX, |barrier| barrier.mark.revision)
    }

    /// Pauses a watch that has reached its [`Cursors::delivery_limit`], until the barrier is
    /// passed.
    pub(super) fn pause(&mut self, key: WatchKey) {
        self.paused.push(key);
    }

    /// Makes a watch wait for new changes after it has read its events. If a delayed reply needs
    /// the stream to reach a later revision, queues the stream for another read instead.
    pub(super) fn park(&mut self, key: WatchKey) {
        let goal = self.barriers.back().map_or(0, |barrier| barrier.mark.revision_for(key));
        let cursor = self.by_key.get_mut(&key).expect("the cursor has just been read");
        let (Some(delivered), Some(matched)) = (cursor.watch.after, cursor.position()) else {
            unreachable!("a watch without a position gets a page before it waits")
        };
        if cursor.is_stream() && matched.revision < goal {
            cursor.until = goal;
            return self.ready.push_back(key);
        }
        assert!(!std::mem::replace(&mut cursor.is_parked, true), "a cursor is parked once");
        self.parked += 1;
        let (range, kind, policy) = (cursor.watch.range.clone(), cursor.watch.kind, cursor.policy);
        self.to_park.push(Parked { key, range, kind, policy, delivered, matched });
    }

    /// Returns the watches that have caught up. The caller must register them with the node's watch
    /// hub, which wakes them on new changes.
    pub(super) fn parking_mut(&mut self) -> &mut Vec<Parked> {
        &mut self.to_park
    }

    /// Marks a watch as no longer waiting for changes. The watch is known to have no events up to
    /// `matched`. The caller must then queue the watch.
    pub(super) fn unpark(&mut self, key: WatchKey, matched: ChangePosition) -> Option<&mut Cursor> {
        let cursor = self.by_key.get_mut(&key)?;
        assert!(std::mem::take(&mut cursor.is_parked), "only a parked cursor is woken");
        self.parked -= 1;
        // Look up the revision that an earlier progress reply may have reported for this stream.
        // The stream's position must advance to at least that revision.
        let reached = if cursor.is_stream() { self.reached.revision_for(key) } else { 0 };
        cursor.matched = cursor.matched.max(Some(matched.max(reached.into())));
        Some(cursor)
    }

    /// Adds a barrier, which delays a reply until all open watch streams have delivered their
    /// events up to `revision`.
    ///
    /// Some waiting streams may have undelivered events up to `revision`. The caller must wake
    /// those streams before the next [`Cursors::pop_barrier`].
    pub(super) fn add_barrier(&mut self, revision: u64, request: PendingRequest) {
        let earlier = self.barriers.back().map_or(self.reached, |barrier| barrier.mark);
        let mark = Mark { revision: revision.max(earlier.revision), next_key: self.next_key };
        self.barriers.push_back(Barrier { mark, request });
    }

    /// Removes the oldest barrier, a delay on a reply, if its watch streams have delivered all
    /// events up to its revision. Returns that revision, and the progress request that the
    /// barrier was delaying.
    pub(super) fn pop_barrier(&mut self) -> Option<(u64, PendingRequest)> {
        let mark = self.barriers.front()?.mark;
        let has_passed = |(_, cursor): (_, &Cursor)| {
            !cursor.is_stream()
                || cursor.is_parked
                || cursor.position().is_some_and(|position| position.revision >= mark.revision)
        };
        let is_complete = self.parked == self.by_key.len()
            || self.by_key.range(..mark.next_key).all(has_passed)
            || mutant::is(Mutant::ProgressOvertakesEvents);
        let barrier = self.barriers.pop_front_if(|_| is_complete)?;
        self.reached = mark;
        self.ready.extend(self.paused.drain(..));
        Some((mark.revision, barrier.request))
    }
}
