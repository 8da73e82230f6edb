//! The watches of one connection: their positions, their queues, and the barriers that hold back a
//! progress reply until the watches have delivered their earlier events.
//!
//! A watch stream and a long poll are the same kind of cursor; a long poll ends with its first page
//! of events.
//!
//! Invariant: a cursor is in exactly one state. It awaits a read-index confirmation, is ready to be
//! read, awaits values from disk, or is parked: registered with the node's watch hub to wait for
//! changes. The queues may also hold keys of cursors that have been removed.

use std::collections::{BTreeMap, VecDeque};

use protocol::{ChangePosition, Watch};
use state::mutant::{self, Mutant};

use super::inflight::{PendingRequest, Route};
use crate::queue::WatchKey;
use crate::watch::Parked;

/// The position and delivery state of one watch, which is either a stream or a long poll.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Cursor {
    pub(super) pending: PendingRequest,
    /// The parameters for the next read of events. `after` is the position that the client knows,
    /// and `wait` is false if the read must deliver a page even without events.
    pub(super) watch: Watch,
    /// The watch has no events between `watch.after` and this position.
    pub(super) matched: Option<ChangePosition>,
    /// The watch's next read of events stops after this revision.
    pub(super) until: u64,
    /// Whether the watch counts against the connection's limit on waiting requests. A stream always
    /// does, and a long poll does once it has begun to wait for changes.
    pub(super) is_waiting: bool,
    /// Whether the client accepts an empty page that only reports progress, without a read-index
    /// confirmation.
    pub(super) accepts_progress: bool,
    /// Whether the client has received a page of events for this watch.
    pub(super) is_answered: bool,
    is_parked: bool,
}

impl Cursor {
    pub(super) fn new(pending: PendingRequest, watch: Watch) -> Cursor {
        let accepts_progress = watch.wait && watch.after.is_some();
        Cursor {
            pending,
            watch,
            matched: None,
            until: u64::MAX,
            is_waiting: pending.route == Route::Stream,
            accepts_progress,
            is_answered: false,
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

    /// The position to report as progress, if it is newer than the one that the client knows.
    pub(super) fn unreported_progress(&self) -> Option<ChangePosition> {
        self.matched.filter(|matched| self.accepts_progress && Some(*matched) > self.watch.after)
    }
}

/// A revision up to which events must be delivered, and the set of watch streams that must deliver
/// them.
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    revision: u64,
    /// Only streams with a lower key are covered, because later streams were opened after this mark
    /// was set.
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
    /// The progress request to answer when the barrier completes; `None` if the barrier holds back
    /// a reply of a FIFO connection instead.
    request: Option<PendingRequest>,
}

/// The watches of one connection.
#[derive(Debug, Default)]
pub(super) struct Cursors {
    by_key: BTreeMap<WatchKey, Cursor>,
    /// The internal key of each watch stream, by the stream ID that the client chose.
    streams: BTreeMap<u64, WatchKey>,
    next_key: WatchKey,
    /// The [`WatchKey`] of the most recently opened watch stream.
    newest_stream: WatchKey,
    /// The number of cursors that wait for changes, whether in the watch hub or still in `to_park`.
    parked: usize,
    unconfirmed: Vec<WatchKey>,
    ready: VecDeque<WatchKey>,
    /// Watches that have caught up. They are handed to the node's watch hub in one batch once the
    /// state is unlocked.
    to_park: Vec<Parked>,
    /// The barriers that still wait for watch streams to deliver their events, in revision order.
    barriers: VecDeque<Barrier>,
    /// The revision and the streams of the last completed barrier: those streams have delivered all
    /// events up to that revision.
    reached: Mark,
}

impl Cursors {
    /// Whether no watch is ready to be read or handed to the watch hub, and no progress barrier is
    /// pending.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.to_park.is_empty() && self.barriers.is_empty()
    }

    /// The number of cursors that are ready to be read.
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

    /// Adds a cursor and returns its key. The caller must then queue the key with `push_ready` or
    /// `push_unconfirmed`.
    pub(super) fn insert(&mut self, cursor: Cursor) -> WatchKey {
        let key = self.next_key;
        self.next_key.0 += 1;
        if cursor.is_stream() {
            let earlier = self.streams.insert(cursor.pending.id, key);
            assert!(earlier.is_none(), "a stream's ID is free before it is opened");
            self.newest_stream = key;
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
        // A client that opens and cancels streams without reading must not grow the queue.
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

    /// Makes a cursor that has finished its read wait for new changes. If a pending progress
    /// barrier needs events beyond the cursor's position, queues the cursor for another read
    /// instead.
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
        cursor.is_parked = true;
        self.parked += 1;
        let (range, kind) = (cursor.watch.range.clone(), cursor.watch.kind);
        self.to_park.push(Parked { key, range, kind, delivered, matched });
    }

    /// The watches that have caught up and must be handed to the node's watch hub to wait for
    /// changes.
    pub(super) fn parking_mut(&mut self) -> &mut Vec<Parked> {
        &mut self.to_park
    }

    /// Takes a waiting cursor back from the watch hub, which found no events for it up to
    /// `matched`. The caller must then queue the cursor.
    pub(super) fn unpark(&mut self, key: WatchKey, matched: ChangePosition) -> Option<&mut Cursor> {
        let cursor = self.by_key.get_mut(&key)?;
        assert!(std::mem::take(&mut cursor.is_parked), "only a parked cursor is woken");
        self.parked -= 1;
        // A progress reply may have moved the client's position up to the last barrier's revision,
        // so the cursor must not be behind that revision.
        let reached = if cursor.is_stream() { self.reached.revision_for(key) } else { 0 };
        cursor.matched = cursor.matched.max(Some(matched.max(reached.into())));
        Some(cursor)
    }

    /// Adds a barrier that completes when all open streams have delivered their events up to
    /// `revision`.
    ///
    /// Before the next [`Cursors::pop_barrier`], the caller must wake every stream in the watch hub
    /// that has an undelivered event up to `revision`.
    pub(super) fn add_barrier(&mut self, revision: u64, request: Option<PendingRequest>) {
        let earlier = self.barriers.back().map_or(self.reached, |barrier| barrier.mark);
        let mark = Mark { revision: revision.max(earlier.revision), next_key: self.next_key };
        self.barriers.push_back(Barrier { mark, request });
    }

    /// Removes the oldest barrier if all its streams have delivered their events. Returns the
    /// barrier's revision and the progress request to answer, if any.
    pub(super) fn pop_barrier(&mut self) -> Option<(u64, Option<PendingRequest>)> {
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
        Some((mark.revision, barrier.request))
    }

    /// Whether all streams are known to have delivered their events up to `revision`.
    pub(super) fn have_reached(&self, revision: u64) -> bool {
        self.streams.is_empty() || self.reached.revision_for(self.newest_stream) >= revision
    }

    /// Whether a pending barrier will make [`Cursors::have_reached`] true for `revision`.
    pub(super) fn will_reach(&self, revision: u64) -> bool {
        let last = self.barriers.back();
        last.is_some_and(|barrier| barrier.mark.revision_for(self.newest_stream) >= revision)
    }
}
