//! Serves watch streams and long polls by reading and delivering their events. A watch that has
//! caught up is parked: it waits in the node's watch hub, which wakes it on a matching change.
//!
//! A progress reply never overtakes an event. Both go to the same sink in order, and the reply
//! waits until all streams have delivered their events up to its revision.

use std::sync::Arc;

use bytes::Bytes;
use engine::ValueRequest;
use protocol::{
    ChangePosition, Consistency, Error, ErrorCode, IfNotLeader, Request, Response, Watch,
};
use replica::{Answer, Input};
use state::{RevisionError, Run, State};

use super::cursors::Cursor;
use super::inflight::{PendingRequest, Read, Route, Slot, Waiter};
use super::reads::fetched_values;
use super::{Dispatcher, no_memory};
use crate::api::event_page::EventPage;
use crate::api::op_result::OpResult;
use crate::api::sink::ReplySink;
use crate::api::watch_policy::{WatchOpened, WatchPolicy, without_reserved_keys};
use crate::clients::Closing;
use crate::limits::budget::SMALL_BYTES;
use crate::queue::{WakeReason, Wakeup, WatchKey};
use crate::read::{
    Events, Fetch, LogWait, PageEnd, Query, Step, Usage, View, last_revision_within,
    revision_error, watch_cost,
};
use crate::service::shutting_down;
use crate::watch::{Advance, Overlap, RunRead};
use crate::write::{hide_reserved_keys, hide_unless_backup};

/// A watch that lags by more than this many revisions keeps reading instead of waiting for new
/// changes. Otherwise the node's shared watch matcher (the hub) would have to rescan old changes,
/// which would delay all other watches.
const PARKED_LAG_MAX: u64 = 1_024;

/// The size at which a stream's page takes no further revision, and at which a connection writes
/// its events to the socket before it reads more. It bounds the buffer of a client that keeps up to
/// 128 KiB instead of 2 MiB, and the delay that one stream causes for the connection's others.
const STREAM_BATCH_BYTES: usize = 64 << 10;

/// The size at which a page from the feed takes no further revision. Each page reads its run again,
/// so it is larger than [`STREAM_BATCH_BYTES`].
const FEED_PAGE_BYTES: usize = 512 << 10;

/// What a watch has just received from the feed.
#[derive(Clone, Copy)]
enum Fetched<'a> {
    Nothing,
    /// A read of a run has completed, but the watch gets no events from it. The read may have
    /// produced a summary.
    Summary,
    Run(&'a ValueRequest, &'a Run),
}

impl<S: ReplySink> Dispatcher<S> {
    /// Opens a watch stream.
    pub(super) fn start_stream(
        &mut self,
        pending: PendingRequest,
        if_not_leader: IfNotLeader,
        watch: Watch,
        policy: WatchPolicy,
    ) {
        if policy == WatchPolicy::Local {
            return self.start_local_watch(pending, without_reserved_keys(&watch));
        }
        let pending = PendingRequest { route: Route::Stream, ..pending };
        if self.remove_stream(pending.id) {
            let message =
                format!("watch stream {} was already open, and is now closed", pending.id);
            return self.fail(pending, Error::not_done(ErrorCode::BadRequest, message));
        }
        self.start_request(pending, if_not_leader, Request::Watch(watch));
    }

    /// Starts a progress request.
    pub(super) fn start_progress(&mut self, pending: PendingRequest, policy: WatchPolicy) {
        if policy == WatchPolicy::Local {
            // The revision is public, like the one in every reply, so no permission is needed.
            return self.begin_barrier(self.service.revision(), pending);
        }
        if let Err(error) = self.admit(false) {
            return self.fail(pending, error);
        }
        let reply_to = self.register(Slot::Progress(pending));
        self.inputs.push(Input::Read(reply_to));
    }

    /// Starts a native watch, as a stream or as a long poll.
    pub(super) fn open_watch(
        &mut self,
        pending: PendingRequest,
        watch: Watch,
        consistency: Consistency,
    ) {
        let cursor = Cursor::new(pending, watch, WatchPolicy::Native);
        if cursor.is_waiting
            && let Err(error) = self.check_waiting(pending.bytes)
        {
            return self.fail(pending, error);
        }
        // Decide whether this node must first catch up with the leader. It must for a linearizable
        // watch, and before it rejects a watch. A node that has just started may not know yet that
        // history is enabled, and a lagging node may not have applied a new permission.
        let needs_confirmation = consistency == Consistency::Linearizable
            || !self.may_watch_unconfirmed(&self.service.replica.read_state())
            || !self.authorizer.may_watch(&cursor.watch.range);
        self.inflight.add_untracked(pending.bytes, cursor.is_waiting);
        let key = self.cursors.insert(cursor);
        if needs_confirmation {
            self.cursors.push_unconfirmed(key);
        } else {
            self.cursors.push_ready(key);
        }
    }

    /// Suspends a read of a log until the log changes, by starting a long poll on its keys.
    pub(super) fn await_messages(&mut self, pending: PendingRequest, wait: LogWait) {
        let watch = Watch { keys_only: true, ..Watch::after(wait.keys, wait.revision) };
        let mut cursor = Cursor::new(pending, watch, WatchPolicy::Native);
        cursor.log_read = Some(Box::new(wait.read));
        self.inflight.add_untracked(pending.bytes, cursor.is_waiting);
        let key = self.cursors.insert(cursor);
        self.cursors.push_ready(key);
    }

    /// See [`Handle::end_wait`](crate::Handle::end_wait).
    pub(crate) fn end_wait(&mut self, id: u64) {
        for key in self.cursors.keys() {
            if self.cursors.get_mut(key).is_some_and(|cursor| cursor.pending.id == id) {
                self.recall(key);
                self.resume_log_read(key, 0);
            }
        }
        for _ in 0..self.confirmed.len() {
            let mut read = self.confirmed.pop().expect("the queue has that many reads");
            if let Query::Await(logs) = &mut read.query
                && read.pending.id == id
            {
                logs.clear();
            }
            self.confirmed.push(read);
        }
    }

    /// If the long poll `key` belongs to a waiting read of a log, ends the poll and queues that
    /// read again. Returns whether it did. The poll's keys have not changed up to `quiet_revision`.
    fn resume_log_read(&mut self, key: WatchKey, quiet_revision: u64) -> bool {
        let Some(mut read) = self.cursors.get_mut(key).and_then(|cursor| cursor.log_read.take())
        else {
            return false;
        };
        if let Query::Prefix(query) = &mut *read {
            query.quiet_revision = quiet_revision;
        }
        let cursor = self.remove_watch(key).expect("the cursor was just found");
        self.confirmed.push(Read { pending: cursor.pending, query: *read });
        true
    }

    /// Starts a local watch. A node that is still replaying its log, or that would deny the watch,
    /// first catches up with the leader.
    fn start_local_watch(&mut self, pending: PendingRequest, mut watch: Watch) {
        let state = self.service.replica.read_state();
        self.authorizer.refresh_from(&state);
        hide_reserved_keys(&mut watch.range, self.authorizer.range_boundaries());
        let is_ready = self.may_watch_unconfirmed(&state);
        drop(state);
        if is_ready && self.authorizer.may_watch(&watch.range) {
            return self.open_local_watch(pending, watch);
        }
        let reply_to = self.register(Slot::LocalWatch { pending, watch: Box::new(watch) });
        self.inputs.push(Input::Read(reply_to));
    }

    /// Whether a watch can start from `state` without a read-index confirmation.
    fn may_watch_unconfirmed(&self, state: &State) -> bool {
        state.retained().is_some() && self.service.is_known(state)
    }

    /// Acknowledges a local watch and opens its stream, or rejects the watch.
    pub(super) fn open_local_watch(&mut self, pending: PendingRequest, mut watch: Watch) {
        let state = self.service.replica.read_state();
        self.authorizer.refresh_from(&state);
        let (revision, hidden_below) = (state.revision(), state.hidden_below().unwrap_or(0));
        let has_history = state.retained().is_some();
        drop(state);
        if let Err(error) = self.admit_local_watch(pending, &watch, has_history) {
            return self.fail(pending, error);
        }
        self.reply_value(pending, OpResult::WatchOpened(WatchOpened { revision, hidden_below }));
        let pending = PendingRequest { route: Route::Stream, ..pending };
        let start = watch.after.get_or_insert(revision.into()).revision.saturating_add(1);
        if start < hidden_below {
            let hidden = RevisionError::Compacted { revision: start, oldest: hidden_below };
            return self.fail(pending, revision_error(&hidden));
        }
        self.inflight.add_untracked(pending.bytes, true);
        let key = self.cursors.insert(Cursor::new(pending, watch, WatchPolicy::Local));
        self.cursors.push_ready(key);
    }

    fn admit_local_watch(
        &self,
        pending: PendingRequest,
        watch: &Watch,
        has_history: bool,
    ) -> Result<(), Error> {
        self.authorizer.check_watch(&watch.range)?;
        if self.closing != Closing::No {
            return Err(shutting_down());
        }
        if !has_history {
            return Err(revision_error(&RevisionError::NoHistory));
        }
        if self.cursors.stream(pending.id).is_some() {
            let message = format!("watch stream {} is already open", pending.id);
            return Err(Error::not_done(ErrorCode::BadRequest, message));
        }
        // Limit local watches by memory instead of by count, because etcd clients put all their
        // watches on one stream.
        self.check_watch_memory(pending.bytes, ErrorCode::TooLarge)
    }

    /// Closes the watch stream `id` without sending anything to the client. Returns whether the
    /// stream was open.
    pub(super) fn remove_stream(&mut self, id: u64) -> bool {
        let Some(key) = self.cursors.stream(id) else { return false };
        self.recall(key);
        self.remove_watch(key).is_some()
    }

    pub(super) fn request_watch_confirmation(&mut self) {
        let keys = self.cursors.take_unconfirmed();
        if self.is_sole_voter() {
            return self.confirm_watches(&keys, &Answer::ReadNow);
        }
        let reply_to = self.register(Slot::Watches(keys));
        self.inputs.push(Input::Read(reply_to));
    }

    pub(super) fn confirm_watches(&mut self, keys: &[WatchKey], answer: &Answer) {
        for key in keys {
            if let Answer::Error(error) = answer {
                self.interrupt_watch(*key, error.clone());
            } else {
                self.cursors.push_ready(*key);
            }
        }
    }

    pub(super) fn handle_wakeup(&mut self, Wakeup { key, matched, reason }: Wakeup) {
        let Some(cursor) = self.cursors.unpark(key, matched) else { return };
        match reason {
            WakeReason::Changed { until } => {
                cursor.until = until;
                self.cursors.push_ready(key);
            }
            // A quiet watch must not outlive its permission.
            WakeReason::Idle if cursor.policy == WatchPolicy::Local => {
                let service = Arc::clone(&self.service);
                let is_allowed = self.authorize_watch(key, &service.replica.read_state()).is_some();
                if is_allowed {
                    self.park(key);
                }
            }
            // An idle watch reports progress after a read-index confirmation. A node that cannot
            // keep up with its leader fails the confirmation, which sends the client to another
            // node.
            WakeReason::Idle => {
                (cursor.watch.wait, cursor.until) = (false, u64::MAX);
                self.cursors.push_unconfirmed(key);
            }
            WakeReason::Compaction => {
                if self.has_room_for_page() {
                    self.report_progress(key);
                }
                self.park(key);
            }
            WakeReason::Unavailable(error) => self.interrupt_watch(key, *error),
        }
    }

    /// Whether a watch is ready to be read, and the output buffer has room for a page of its
    /// events.
    #[inline]
    pub(super) fn may_serve_watch(&self) -> bool {
        self.cursors.ready() > 0 && self.has_room_for_page()
    }

    /// Whether the output buffer has room for another page of events.
    fn has_room_for_page(&self) -> bool {
        self.watch_output.has_room(self.out.unwritten_bytes(), self.unwritten_bytes_max())
    }

    /// Reads and delivers events for the ready watches, round-robin, while the output buffer has
    /// room. Watches that have caught up are then registered to wait for new changes.
    pub(super) fn serve_watches(&mut self) {
        // Set aside the flag of an interrupted long read, so that such a read does not hold up this
        // connection's watches.
        let was_unfinished = std::mem::take(&mut self.is_unfinished);
        self.read_budget = Usage::BUDGET;
        let batch_end = self.out.unwritten_bytes() + STREAM_BATCH_BYTES;
        while !self.is_unfinished
            && self.may_serve_watch()
            && let Some(key) = self.cursors.pop_ready()
        {
            self.read_watch(key, Fetched::Nothing);
            self.account(self.input_bytes);
            let is_done = self.out.unwritten_bytes() >= batch_end || self.read_budget.is_spent();
            self.is_unfinished |= is_done && self.may_serve_watch();
        }
        self.is_unfinished |= was_unfinished;
        self.hand_to_hub();
        self.finish_barriers();
    }

    /// Makes all open watch streams deliver their events up to `revision`, and then answers the
    /// progress `request`. This node must already have applied `revision`.
    pub(super) fn begin_barrier(&mut self, revision: u64, request: PendingRequest) {
        self.inflight.add_untracked(request.bytes, false);
        self.cursors.add_barrier(revision, request);
        // The barrier is recorded first, so that a woken stream keeps reading up to it instead of
        // going back to waiting.
        self.match_parked(revision);
        self.finish_barriers();
    }

    /// Answers each pending watch progress request once the streams have delivered all events up to
    /// its revision.
    pub(super) fn finish_barriers(&mut self) {
        while let Some((revision, request)) = self.cursors.pop_barrier() {
            self.inflight.remove_untracked(request.bytes, false);
            self.out.progress(request.id, revision);
            self.count_done(request);
        }
    }

    /// Ends all watches with `error`, after reporting their progress.
    pub(super) fn interrupt_watches(&mut self, error: &Error) {
        for key in self.cursors.keys() {
            self.recall(key);
            self.interrupt_watch(key, error.clone());
        }
        self.finish_barriers();
    }

    /// Delivers a page whose values have come from disk.
    pub(super) fn finish_watch_fetch(&mut self, key: WatchKey, fetch: Fetch, mut answer: Answer) {
        self.watch_output.fetching_bytes -= fetch.bytes();
        if let Answer::Values(values) = &mut answer {
            // Copy the values. Each is a slice of a disk block, which a cached page of events must
            // not keep alive.
            values.iter_mut().flatten().for_each(|value| *value = Bytes::copy_from_slice(value));
        }
        let reply = match fetched_values(answer) {
            Ok(values) => fetch.finish(values),
            Err(error) => fetch.fail(error),
        };
        self.finish_watch_read(key, reply);
    }

    /// Continues a watch with the result of `read`, for which `bytes` were reserved.
    pub(super) fn finish_run_fetch(
        &mut self,
        key: WatchKey,
        read: &RunRead,
        bytes: usize,
        answer: Answer,
    ) {
        self.watch_output.fetching_bytes -= bytes;
        let Some(cursor) = self.cursors.get_mut(key) else { return };
        let (range, summaries) = (&cursor.watch.range, &self.service.clients.watches.summaries);
        // Another watch may have summarized the run meanwhile.
        let overlap = summaries.overlap(read, range);
        if overlap == Overlap::None || overlap == Overlap::Likely && read.is_ahead {
            return self.read_watch(key, Fetched::Summary);
        }
        match decode_run(answer) {
            Ok(run) => {
                // A watch that has events in every run, such as a backup, pays for no summary.
                let is_quiet =
                    || !run.changes_after(run.start()).any(|it| range.contains(&it.key.bytes()));
                if overlap == Overlap::Unknown && (read.is_ahead || is_quiet()) {
                    summaries.insert(read, &run);
                }
                self.read_watch(key, Fetched::Run(&read.request, &run));
            }
            // The watch must first deliver the events that precede the unreadable run.
            Err(_) if read.is_ahead => self.read_watch(key, Fetched::Summary),
            Err(error) => self.interrupt_watch(key, error),
        }
    }

    /// Reads a run for a watch that has no events up to `from`. The state must still be locked.
    fn fetch_run(
        &mut self,
        key: WatchKey,
        from: ChangePosition,
        read: Arc<RunRead>,
        page_bytes: usize,
    ) {
        self.cursors.get_mut(key).expect("the cursor has just been authorized").matched =
            Some(from);
        let bytes = read.request.value_bytes as usize + page_bytes;
        self.watch_output.fetching_bytes += bytes;
        let pin = self.service.replica.reader.pin();
        let (wanted, run) = (vec![read.request.clone()], Box::new(read.request.clone()));
        let reply_to = self.register(Slot::Run { key, run: read, bytes });
        self.inputs.push(Input::FetchFeed { reply_to, run, wanted, pin });
    }

    fn finish_watch_read(&mut self, key: WatchKey, reply: Response) {
        let limit = self.cursors.delivery_limit(key);
        let Some(cursor) = self.cursors.get_mut(key) else { return };
        if let Response::Events { upto, events, more } = reply {
            let own = EventPage::new(events, upto, more);
            let pages = self.service.clients.watches.pages(cursor.policy);
            let shared = pages.share(&cursor.next_read(), Arc::clone(&own));
            self.deliver(key, if shared.upto() <= limit.into() { &shared } else { &own });
        } else if let Response::Error(error) = reply {
            self.interrupt_watch(key, error);
        } else {
            unreachable!("a watch reads events or fails");
        }
    }

    /// Reads a watch's next page.
    fn read_watch(&mut self, key: WatchKey, fetched: Fetched<'_>) {
        let service = Arc::clone(&self.service);
        let state = service.replica.read_state();
        let limit = self.cursors.delivery_limit(key);
        let Some(cursor) = self.authorize_watch(key, &state) else { return };
        if let Some((read, after)) = cursor.log_read.as_ref().zip(cursor.watch.after)
            && read.may_have_appends(&state, after.revision)
        {
            let quiet_revision = cursor.position().map_or(0, |it| it.revision);
            drop(state);
            self.resume_log_read(key, quiet_revision);
            return;
        }
        let (watch, policy) = (cursor.next_read(), cursor.policy);
        let mut until = cursor.until.min(limit);
        if policy == WatchPolicy::Local && watch.after >= Some(limit.into()) {
            return self.cursors.pause(key);
        }
        let bytes = if cursor.is_stream() && watch.wait { STREAM_BATCH_BYTES } else { usize::MAX };
        let bytes_max = if self.share.is_nearly_full() { SMALL_BYTES } else { usize::MAX };
        if let Some(page) = service.clients.watches.pages(policy).get(&watch)
            && page.upto() <= limit.into()
            && page.bytes() <= bytes_max
            && !state.is_quarantined()
        {
            drop(state);
            return self.deliver(key, &page);
        }
        if bytes_max < usize::MAX {
            // Memory is short, so read only as many whole revisions as fit in a small page. A watch
            // with `wait` unset must reach the current revision in one page, and fails if it
            // cannot.
            match last_revision_within(&state, &watch, bytes_max) {
                Some(last) if last >= until || watch.wait => until = until.min(last),
                _ => {
                    drop(state);
                    return self.interrupt_watch(key, no_memory());
                }
            }
        }
        let (reader, now_ms) = (&service.replica.reader.for_batch(), self.cluster_time_ms());
        let view = View { state: &state, reader, now_ms };
        let after = watch.after.filter(|_| !watch.previous);
        let run = after.map_or(Ok(None), |after| state.feed().run_after(after));
        let page_bytes = FEED_PAGE_BYTES.min(bytes_max);
        let step = match (&run, fetched) {
            (Ok(None), _) => view.read_events(&watch, PageEnd { revision: until, bytes }, policy),
            (Ok(Some(request)), Fetched::Run(read, run)) if request == read => {
                // A wakeup's revision may be behind a watch that has fallen out of the window.
                let end = PageEnd { revision: limit, bytes: page_bytes };
                view.read_run_events(&watch, run, end, policy)
            }
            (Ok(Some(_)), _) => {
                let (summaries, has_waited) =
                    (&service.clients.watches.summaries, !matches!(fetched, Fetched::Nothing));
                let positions = after.unwrap_or_default()..limit.into();
                match summaries.advance(state.feed(), positions, &watch.range, has_waited) {
                    Advance::Skip(end) => view.skip_runs(&watch, end, policy),
                    Advance::Read(from, read) => {
                        return self.fetch_run(key, from, read, page_bytes);
                    }
                }
            }
            (Err(error), _) => Err(revision_error(error)),
        };
        self.read_budget.spend(watch_cost(&state, &watch));
        let lacks_history = run.is_err() || state.missing_history().is_some();
        let lacks_history = lacks_history && !state.is_quarantined();
        drop(state);
        self.continue_watch(key, step, run.ok().flatten(), lacks_history);
    }

    /// Acts on the result of reading a page, from `run` or else from the window. If this node
    /// `lacks_history`, an unavailable position may become available soon.
    fn continue_watch(
        &mut self,
        key: WatchKey,
        step: Result<Step<Events>, Error>,
        run: Option<ValueRequest>,
        lacks_history: bool,
    ) {
        let cursor = self.cursors.get_mut(key).expect("the cursor has just been authorized");
        let (policy, position) = (cursor.policy, cursor.position());
        if run.is_some() {
            cursor.until = u64::MAX;
        }
        match step {
            Ok(Step::Done(Events::Page(reply))) => self.finish_watch_read(key, reply),
            Ok(Step::NeedsValues(mut fetch)) => {
                self.watch_output.fetching_bytes += fetch.bytes();
                let Some(run) = run else { return self.fetch(Waiter::Watch(key), fetch) };
                let (wanted, pin) = fetch.take_requests();
                let reply_to = self.register(Slot::Fetch { waiter: Waiter::Watch(key), fetch });
                self.inputs.push(Input::FetchFeed { reply_to, run: run.into(), wanted, pin });
            }
            Ok(Step::Done(Events::CaughtUp(position))) => {
                cursor.matched = Some(position);
                if policy == WatchPolicy::Local
                    && cursor.watch.after.is_some_and(|after| after.changes > 0)
                {
                    // The last page ended within a revision, and the rest of that revision has no
                    // events. An empty page tells the front end that the revision is complete.
                    self.report_progress(key);
                }
                self.park(key);
            }
            Ok(Step::Unfinished(Query::Watch(rest))) => {
                cursor.matched = rest.after;
                self.cursors.push_ready(key);
                self.is_unfinished = true;
            }
            Ok(Step::Unfinished(_) | Step::Unlocked(_)) => {
                unreachable!("a watch continues as a watch")
            }
            Err(error) if lacks_history && error.code == ErrorCode::Unavailable => {
                let revision = position.unwrap_or_default().revision + 1;
                let reply_to = self.register(Slot::Watches(vec![key]));
                self.inputs.push(Input::AwaitHistory { reply_to, revision });
            }
            Err(error) => self.interrupt_watch(key, error),
        }
    }

    /// Checks a watch against the permissions in `state`, and fails the watch if it is denied.
    /// Returns the watch's cursor, or `None` if the watch was denied or no longer exists.
    /// Permissions can change while a stream is open, so every read repeats this check.
    fn authorize_watch(&mut self, key: WatchKey, state: &State) -> Option<&mut Cursor> {
        self.authorizer.refresh_from(state);
        let Cursor { watch: Watch { range, .. }, policy, log_read, .. } =
            self.cursors.get_mut(key)?;
        let hide =
            if *policy == WatchPolicy::Native { hide_unless_backup } else { hide_reserved_keys };
        hide(range, self.authorizer.range_boundaries());
        let allowed = match log_read {
            Some(read) => self.authorizer.check_query(read),
            None => self.authorizer.check_watch(range),
        };
        if let Err(error) = allowed {
            self.is_logged_out |= error.code == ErrorCode::Unauthenticated;
            self.fail_watch(key, error);
        }
        self.cursors.get_mut(key)
    }

    fn deliver(&mut self, key: WatchKey, page: &Arc<EventPage>) {
        if let Some(cursor) = self.send_page(key, page) {
            // `until` is the revision that this watch must reach. The page may have been built for
            // another watch and may end earlier, in which case the watch reads again.
            let until = cursor.until;
            if page.more() || until != u64::MAX && page.upto().revision < until {
                self.cursors.push_ready(key);
            } else {
                self.park(key);
            }
        }
    }

    /// Makes a watch that has no events to deliver wait for changes. A watch that lags far behind
    /// is queued for another read instead.
    fn park(&mut self, key: WatchKey) {
        let revision = self.service.revision();
        let Some(cursor) = self.cursors.get_mut(key) else { return };
        if revision.saturating_sub(cursor.position().unwrap_or_default().revision) > PARKED_LAG_MAX
        {
            cursor.until = u64::MAX;
            return self.cursors.push_ready(key);
        }
        let bytes = cursor.pending.bytes;
        if !cursor.is_waiting {
            if let Err(error) = self.check_waiting(bytes) {
                return self.fail_watch(key, error);
            }
            self.cursors.get_mut(key).expect("the cursor was just found").is_waiting = true;
            self.inflight.remove_untracked(bytes, false);
            self.inflight.add_untracked(bytes, true);
        }
        self.cursors.park(key);
    }

    /// Sends a page of events and advances the watch's cursor. Returns the cursor of a stream, or
    /// `None` for a long poll, which ends with this page.
    fn send_page(&mut self, key: WatchKey, page: &Arc<EventPage>) -> Option<&mut Cursor> {
        let before_events = page.events().first().map(|first| first.revision - 1);
        if self.resume_log_read(key, before_events.unwrap_or(page.upto().revision)) {
            return None;
        }
        let cursor = self.cursors.get_mut(key).expect("the caller has checked the cursor");
        assert!(Some(page.upto()) >= cursor.position(), "a watch never moves back");
        if let (Some(first), Some(position)) = (page.events().first(), cursor.position()) {
            assert!(first.revision > position.revision, "no complete revision is delivered twice");
        }
        let (pending, is_stream) = (cursor.pending, cursor.is_stream());
        (cursor.watch.after, cursor.matched) = (Some(page.upto()), None);
        (cursor.watch.wait, cursor.accepts_progress) = (true, true);
        if !std::mem::replace(&mut cursor.is_answered, true) {
            self.count_done(pending);
        }
        let output_bytes = self.out.unwritten_bytes();
        self.out.events(pending.id, page);
        self.watch_output.add(self.out.unwritten_bytes() - output_bytes);
        if !is_stream {
            self.remove_watch(key);
        }
        self.cursors.get_mut(key)
    }

    /// Reports a watch's progress and then ends the watch with `error`, so that the client can
    /// resume on another node. A long poll has only one reply: if there is progress to report, the
    /// client gets the error on its next request.
    fn interrupt_watch(&mut self, key: WatchKey, error: Error) {
        self.report_progress(key);
        self.fail_watch(key, error);
    }

    /// Reports a watch's progress with an empty page, if the watch has advanced past the client's
    /// last known position.
    fn report_progress(&mut self, key: WatchKey) {
        let service = Arc::clone(&self.service);
        let Some(cursor) = self.cursors.get_mut(key) else { return };
        if let Some(upto) = cursor.unreported_progress()
            && self.authorize_watch(key, &service.replica.read_state()).is_some()
        {
            self.send_page(key, &EventPage::new(Vec::new(), upto, false));
        }
    }

    fn fail_watch(&mut self, key: WatchKey, error: Error) {
        // Reading a log does not depend on the history, so a compaction only repeats the read.
        if error.code == ErrorCode::Compacted && self.resume_log_read(key, 0) {
            return;
        }
        if let Some(cursor) = self.remove_watch(key) {
            self.fail(cursor.pending, error);
        }
    }

    fn remove_watch(&mut self, key: WatchKey) -> Option<Cursor> {
        let cursor = self.cursors.remove(key)?;
        self.inflight.remove_untracked(cursor.pending.bytes, cursor.is_waiting);
        Some(cursor)
    }

    fn hand_to_hub(&mut self) {
        let watches = self.cursors.parking_mut();
        if !watches.is_empty() {
            let clients = &self.service.clients;
            clients.watches.park(&self.registration.queue, watches, &clients.availability);
        }
    }

    /// Wakes each waiting watch of this connection that has events up to `revision`.
    fn match_parked(&mut self, revision: u64) {
        self.hand_to_hub();
        self.service.clients.watches.match_through(revision, &self.service.replica.state);
        for wakeup in self.registration.queue.take_wakeups() {
            self.handle_wakeup(wakeup);
        }
    }

    /// Unregisters a watch from the node's table of waiting watches (the hub), if it is there. Call
    /// this before removing the watch.
    fn recall(&mut self, key: WatchKey) {
        self.hand_to_hub();
        let Some(cursor) = self.cursors.get_mut(key).filter(|it| it.is_parked()) else { return };
        let hub = &self.service.clients.watches;
        if let Some(matched) = hub.unpark(&cursor.watch.range, self.registration.client, key) {
            self.cursors.unpark(key, matched);
        }
    }
}

fn decode_run(answer: Answer) -> Result<Run, Error> {
    let bytes = fetched_values(answer)?.pop().and_then(Result::ok);
    Run::decode(bytes.expect("a failed read is an error"))
        .map_err(|error| Error::not_done(ErrorCode::Corrupt, error.to_string()))
}
