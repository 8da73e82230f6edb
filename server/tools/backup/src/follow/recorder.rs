//! Merges the cluster's change feeds into change files. This module does no I/O.
//!
//! A cluster ends every watch at the boundaries of its reserved keys, so there are three feeds. The
//! recorder always asks for the feed that is furthest behind, and so buffers at most one page of
//! each, plus one revision of the tree. The [batches of logs](super::logs) follow once all three
//! feeds have passed their revisions.
//!
//! Invariants:
//! - Every feed has delivered all revisions up to `recorded`, and these are in the open file or in
//!   an earlier one.
//! - A file has whole windows of batches, and so every gap that begins in its revisions.
//! - Each file starts with the revision after the last one of the previous file.

use std::collections::VecDeque;

use bytes::Bytes;
use protocol::{BatchPage, ChangePosition, Event, KeyRange, LogChanges};
use state::RESERVED_KEYS;

use super::cluster::Page;
use super::leases::Leases;
use super::logs::{Appended, LogFeed, Window};
use super::spool::Sealed;
use super::znodes;
use crate::catalog::ChangeFile;
use crate::format::changes::{Change, ChangeHeader, ChangeWriter, LogGap, Stamp};
use crate::format::{KeyRecord, is_excluded};
use crate::import::marker_key;

/// A range of keys that one watch can cover.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Feed {
    Keys,
    Users,
    Tree,
}

/// The changes of one unbroken run of revisions.
pub(super) struct Recorder {
    cluster: u128,
    excluded: Vec<Bytes>,
    pub(super) leases: Leases,
    /// The highest fencing token that is known.
    pub(super) token: u64,
    feeds: [Buffer; 3],
    pub(super) logs: LogFeed,
    writer: ChangeWriter,
    /// The last revision of the previous file.
    sealed: u64,
    /// The last revision that has been written completely.
    recorded: u64,
    /// The last revision whose start has been written.
    begun: u64,
    /// The times of the open file's first revision, and of revision `recorded`.
    first_ms: Option<u64>,
    last_ms: u64,
    /// The time of the last event or batch, or 0 if it is unknown.
    event_ms: u64,
}

/// The events that a feed has delivered, and that are not yet written.
#[derive(Default)]
struct Buffer {
    events: VecDeque<Event>,
    upto: ChangePosition,
    more: bool,
}

impl Feed {
    pub(super) const ALL: [Feed; 3] = [Feed::Keys, Feed::Users, Feed::Tree];

    pub(super) fn range(self) -> KeyRange {
        match self {
            // Only a range with exactly this end includes the keys that store logs.
            Feed::Keys => KeyRange::between(Bytes::new(), RESERVED_KEYS),
            Feed::Users => KeyRange::between(RESERVED_KEYS, znode::keys::PREFIX),
            Feed::Tree => KeyRange::from(znode::keys::PREFIX),
        }
    }
}

impl Recorder {
    /// Starts a run with the revision that follows `after`, whose time is `after_ms` if known.
    pub(super) fn new(cluster: u128, excluded: Vec<Bytes>, after: u64, after_ms: u64) -> Recorder {
        Recorder {
            cluster,
            excluded,
            leases: Leases::default(),
            token: 0,
            feeds: buffers_after(after),
            logs: LogFeed::after(after),
            writer: ChangeWriter::default(),
            sealed: after,
            recorded: after,
            begun: after,
            first_ms: None,
            last_ms: after_ms,
            event_ms: after_ms,
        }
    }

    /// The last revision that has been recorded completely.
    pub(super) fn recorded(&self) -> u64 {
        self.recorded
    }

    /// The cluster time of that revision, or 0 if it is unknown.
    pub(super) fn recorded_ms(&self) -> u64 {
        self.last_ms
    }

    /// The size of the open file, or `None` if it holds no whole revision.
    pub(super) fn open_bytes(&self) -> Option<usize> {
        (self.recorded > self.sealed).then(|| self.writer.bytes())
    }

    /// Whether the open file holds all of `revision`.
    pub(super) fn holds(&self, revision: u64) -> bool {
        self.sealed < revision && revision <= self.recorded
    }

    /// Whether the open file ends with a part of a revision that exceeds one page.
    pub(super) fn is_within_revision(&self) -> bool {
        self.begun > self.recorded
    }

    /// Whether every change has been recorded that existed when [`Feed::Keys`] was last read.
    pub(super) fn is_caught_up(&self) -> bool {
        self.next_read().0 == Feed::Keys
            && !self.feeds[Feed::Keys as usize].more
            && self.next_log_read().is_none()
    }

    /// The gaps in logs that the open file records.
    pub(super) fn log_gaps(&self) -> &[LogGap] {
        &self.writer.gaps
    }

    /// Returns the request for batches that must precede the next read of a feed, if any.
    pub(super) fn next_log_read(&self) -> Option<LogChanges> {
        self.logs.next_read(self.next_read().1.revision)
    }

    /// Returns the feed to read next, and the position to read it from.
    pub(super) fn next_read(&self) -> (Feed, ChangePosition) {
        let positions = Feed::ALL.map(|feed| (feed, self.feeds[feed as usize].upto));
        positions.into_iter().min_by_key(|(_, upto)| *upto).expect("there are three feeds")
    }

    /// Records the response to [`Recorder::next_read`]. The sessions of its keys must have been
    /// [classified](Leases::classify).
    ///
    /// Fails with a description if the run cannot continue. The revisions so far can still be
    /// [sealed](Recorder::seal).
    pub(super) fn record(&mut self, feed: Feed, page: Page) -> Result<(), String> {
        let is_import = |event: &Event| event.item.is_some() && event.key == marker_key();
        if feed == Feed::Users && page.events.iter().any(is_import) {
            return Err("an import or a restore has begun".to_owned());
        }
        let buffer = &mut self.feeds[feed as usize];
        buffer.events.extend(page.events);
        (buffer.upto, buffer.more) = (page.upto.max(buffer.upto), page.more);
        self.write(Window::default())
    }

    /// Records the response to [`Recorder::next_log_read`]. Fails like [`Recorder::record`].
    pub(super) fn record_batches(
        &mut self,
        read: &LogChanges,
        page: BatchPage,
    ) -> Result<(), String> {
        self.logs.record(read, page, &self.excluded)?.map_or(Ok(()), |window| self.write(window))
    }

    /// Writes the revisions that are complete. `window` has their batches.
    fn write(&mut self, mut window: Window) -> Result<(), String> {
        window.gaps.drain(..).for_each(|gap| self.add_gap(gap));
        let whole = self.logs.upto;
        while let Some(revision) = self.next_revision(&window).filter(|next| *next <= whole) {
            self.write_keys(Feed::Keys, revision);
            self.write_keys(Feed::Users, revision);
            self.write_tree(revision)?;
            // The conversion of a batch deletes its keys, and this puts the same keys again.
            if let Some(appended) = window.revisions.remove(&revision) {
                self.write_batches(revision, appended);
            }
            self.commit(revision);
        }
        if whole > self.recorded {
            self.commit(whole);
        }
        // A range delete can have millions of events, which are far smaller once encoded.
        let (slowest, upto) = self.next_read();
        if slowest == Feed::Keys && upto.revision == whole && upto.changes > 0 {
            self.write_keys(Feed::Keys, whole + 1);
        }
        Ok(())
    }

    /// Closes the open file, if it holds a whole revision. The part of a revision that may follow is
    /// discarded, and will be read again. No change older than `current_ms` may be unrecorded.
    pub(super) fn seal(&mut self, current_ms: u64) -> Option<Sealed> {
        let first_ms = self.first_ms.take()?;
        if self.is_within_revision() {
            (self.feeds, self.begun) = (buffers_after(self.recorded), self.recorded);
            self.logs.abandon();
        }
        let (first, last, last_ms) = (self.sealed + 1, self.recorded, self.last_ms);
        let (cluster, token, excluded) = (self.cluster, self.token, self.excluded.clone());
        let header = ChangeHeader { cluster, first, last, first_ms, last_ms, token, excluded };
        let writer = std::mem::take(&mut self.writer);
        let mut contents = Vec::with_capacity(writer.bytes() + 4_096);
        let written = writer.finish(&header, &self.leases.take_pending(), &mut contents);
        written.expect("writing to a `Vec` cannot fail");
        self.sealed = last;
        let file = ChangeFile { first, last, time_ms: last_ms, bytes: contents.len() as u64 };
        Some(Sealed { file, current_ms, contents: contents.into() })
    }

    fn next_revision(&self, window: &Window) -> Option<u64> {
        let events = self.feeds.iter().filter_map(|feed| Some(feed.events.front()?.revision));
        events.chain(window.revisions.keys().next().copied()).min()
    }

    /// Adds a gap to the open file, or extends the gap that the file has in that log.
    fn add_gap(&mut self, gap: LogGap) {
        match self.writer.gaps.iter_mut().find(|it| it.id == gap.id && it.log == gap.log) {
            Some(it) => {
                (it.position, it.last) = (it.position.max(gap.position), it.last.max(gap.last));
            }
            None => self.writer.gaps.push(gap),
        }
    }

    fn write_batches(&mut self, revision: u64, Appended { time_ms, records }: Appended) {
        self.event_ms = self.event_ms.max(time_ms);
        self.begin(revision, String::new());
        for record in records {
            self.writer.push(&Change::Put(record));
        }
    }

    fn take_event(&mut self, feed: Feed, revision: u64) -> Option<Event> {
        let event = self.feeds[feed as usize].events.pop_front_if(|it| it.revision == revision)?;
        self.event_ms = self.event_ms.max(event.time_ms);
        Some(event)
    }

    fn write_keys(&mut self, feed: Feed, revision: u64) {
        while let Some(Event { user, key, item, .. }) = self.take_event(feed, revision) {
            if feed == Feed::Keys && is_excluded(&self.excluded, &key) {
                continue;
            }
            self.begin(revision, user);
            let lease_of = |session| self.leases.reference(session);
            let record = item.and_then(|item| KeyRecord::of(key.clone(), item, lease_of));
            // A backup omits the keys of native sessions, but such a key may have existed before.
            self.writer.push(&record.map_or(Change::Delete(key), Change::Put));
        }
    }

    fn write_tree(&mut self, revision: u64) -> Result<(), String> {
        let Some(mut first) = self.take_event(Feed::Tree, revision) else { return Ok(()) };
        self.begin(revision, std::mem::take(&mut first.user));
        let rest = std::iter::from_fn(|| self.take_event(Feed::Tree, revision));
        for change in znodes::changes_of([first].into_iter().chain(rest))? {
            self.writer.push(&change);
        }
        Ok(())
    }

    fn begin(&mut self, revision: u64, user: String) {
        if self.begun < revision {
            self.begun = revision;
            self.writer.begin(&Stamp { revision, time_ms: self.event_ms, user: user.into() });
        }
    }

    fn commit(&mut self, revision: u64) {
        self.writer.commit();
        // A run can begin with revisions that have neither an event nor a batch.
        let time_ms = if self.event_ms == 0 { self.logs.time_ms } else { self.event_ms };
        (self.recorded, self.last_ms) = (revision, time_ms);
        self.first_ms.get_or_insert(time_ms);
    }
}

fn buffers_after(revision: u64) -> [Buffer; 3] {
    [(); 3].map(|()| Buffer { events: VecDeque::new(), upto: revision.into(), more: true })
}
