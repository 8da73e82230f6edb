//! One watch of a stream. Collects pages of events into whole revisions, and decides when the watch
//! gets a progress notification.

use bytes::Bytes;
use etcd_api::WatchCreateRequest;
use etcd_api::watch_create_request::FilterType;
use protocol::{EventKind, Watch};
use service::{EventPage, WatchOpened};

use super::events;
use crate::kv;

/// The options and the delivery state of one watch.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Watcher {
    /// The watch ID. Until the watch is open, 0 means that the server assigns the ID.
    pub(super) id: i64,
    /// Whether the client asked for progress notifications.
    pub(super) wants_progress: bool,
    pub(super) wants_previous: bool,
    /// The requested start revision, or 0.
    start: u64,
    may_fragment: bool,
    /// Whether the filters exclude all events.
    is_muted: bool,
    is_ended: bool,
    /// Whether events were sent in the current interval between progress notifications.
    has_sent_events: bool,
    /// Events up to this revision have no previous value, because that value is compacted.
    hidden_below: u64,
    /// The revision in the header of the last response.
    revision: u64,
    /// The encoded events of a revision whose last page has not arrived.
    buffered: Vec<Bytes>,
    buffered_bytes: usize,
}

/// The content of one watch response. A batch without events is a progress notification.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) watch_id: i64,
    pub(super) revision: u64,
    pub(super) events: Vec<Bytes>,
    pub(super) may_fragment: bool,
}

impl Watcher {
    /// Translates a create request whose start revision is not negative.
    pub(super) fn new(request: &WatchCreateRequest) -> (Watcher, Watch) {
        let excludes = |filter: FilterType| request.filters.contains(&(filter as i32));
        let (no_put, no_delete) = (excludes(FilterType::Noput), excludes(FilterType::Nodelete));
        let kind = match (no_put, no_delete) {
            (false, false) => EventKind::Any,
            (false, true) => EventKind::Set,
            (true, _) => EventKind::Deleted,
        };
        let start = request.start_revision.unsigned_abs();
        let key =
            if request.key.is_empty() { Bytes::from_static(b"\0") } else { request.key.clone() };
        let range = kv::keys(&key, &request.range_end).to_range();
        let watcher = Watcher {
            id: request.watch_id,
            wants_progress: request.progress_notify,
            wants_previous: request.prev_kv,
            start,
            may_fragment: request.fragment,
            is_muted: no_put && no_delete,
            ..Watcher::default()
        };
        let after = start.checked_sub(1).map(Into::into);
        (watcher, Watch { after, kind, previous: request.prev_kv, ..Watch::new(range) })
    }

    pub(super) fn open(&mut self, opened: WatchOpened) {
        (self.revision, self.hidden_below) = (opened.revision, opened.hidden_below);
    }

    /// Marks the watch as ended, discards its incomplete revision, and returns its ID.
    pub(super) fn end(&mut self) -> i64 {
        (self.is_ended, self.buffered, self.buffered_bytes) = (true, Vec::new(), 0);
        self.id
    }

    /// The newest revision that the watch has seen, including an incomplete one.
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    /// Whether the watch has started by `revision`, and has not ended.
    pub(super) fn is_active_at(&self, revision: u64) -> bool {
        !self.is_ended && self.start <= revision
    }

    /// Takes the next page, and returns the response that is due, if any.
    ///
    /// The service sends an empty page when compaction approaches the revision from which the
    /// client would resume. An empty page becomes a progress notification if `may_notify` is true.
    pub(super) fn receive(&mut self, page: &EventPage, may_notify: bool) -> Option<Batch> {
        if let Some(last) = page.events().last().filter(|_| !self.is_muted) {
            let encoded = events::encode(page, self.hidden_below);
            self.revision = self.revision.max(last.revision);
            self.buffered_bytes += encoded.len();
            self.buffered.push(encoded);
        }
        let upto = page.upto();
        if upto.changes > 0 {
            return None;
        }
        if self.buffered.is_empty() {
            let is_news = page.events().is_empty() && upto.revision > self.revision;
            if !(may_notify && self.wants_progress && is_news && self.is_active_at(upto.revision)) {
                return None;
            }
            self.revision = upto.revision;
        } else {
            (self.has_sent_events, self.buffered_bytes) = (true, 0);
        }
        let Watcher { id: watch_id, revision, may_fragment, .. } = *self;
        Some(Batch { watch_id, revision, events: std::mem::take(&mut self.buffered), may_fragment })
    }

    /// Ends an interval between progress notifications. Returns whether the watch gets a
    /// notification for `revision`. Only a watch that sent no events in the interval gets a
    /// notification.
    pub(super) fn end_interval(&mut self, revision: u64) -> bool {
        let was_idle = !std::mem::take(&mut self.has_sent_events);
        let is_due = self.wants_progress && was_idle && self.is_active_at(revision);
        if is_due {
            self.revision = revision;
        }
        is_due
    }
}
