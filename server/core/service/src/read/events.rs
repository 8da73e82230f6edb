//! Builds watch events from the state's change list, or from a run of the feed.
//!
//! This module keeps no per-watcher state: each query carries the position up to which events have
//! been delivered.

use std::borrow::Cow;

use bytes::Bytes;
use protocol::{ChangePosition, Error, Event, EventsReply, Response, Watch};
use smallvec::SmallVec;
use state::{ChangeRef, ItemRef, RevisionError, RevisionMeta, Run, State};

use super::count::CHANGES_PER_KEY;
use super::errors::revision_error;
use super::packed::Packed;
use super::{Page, Query, STEP_COST_MAX, Step, View, check_quarantine, to_item};
use crate::api::watch_policy::WatchPolicy;

/// Where a page of events ends at the latest.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageEnd {
    /// The last revision that the page may include.
    pub(crate) revision: u64,
    /// The page takes no further revision once its events have this size.
    pub(crate) bytes: usize,
}

impl PageEnd {
    /// Ends a page only at the protocol's size limit.
    pub(crate) const FULL: PageEnd = PageEnd { revision: u64::MAX, bytes: usize::MAX };
}

/// What a read of a watch's events finds.
#[derive(Debug)]
pub(crate) enum Events {
    /// A [`Response::Events`].
    Page(Response),
    /// The watch has no events up to this position, and must wait for changes.
    CaughtUp(ChangePosition),
}

impl Events {
    /// Returns the page for a reader that does not wait.
    pub(super) fn into_page(self) -> Response {
        match self {
            Events::Page(page) => page,
            Events::CaughtUp(upto) => Response::Events { upto, events: Vec::new(), more: false },
        }
    }
}

/// The watch events collected under one lock of the state.
struct Collected {
    events: Vec<Event>,
    page: Page,
    /// The position at which collection stopped because of a size or work limit; `None` if it
    /// covered all requested revisions.
    stopped_at: Option<ChangePosition>,
}

/// One read of a watch's events.
#[derive(Clone, Copy)]
struct Reading<'a> {
    watch: &'a Watch,
    policy: WatchPolicy,
    /// The run that holds the watch's position, if that is below the window.
    run: Option<&'a Run>,
}

impl Reading<'_> {
    fn meta(&self, state: &State, revision: u64) -> RevisionMeta {
        self.run.map_or_else(|| state.revision_meta(revision), |run| run.meta(revision))
    }
}

/// The changes that a page reports.
type Selected<'a> = SmallVec<ChangeRef<'a>, 8>;

/// Iterates over the changes after a position, up to revision `until` or the newest one.
fn changes_after(
    state: &State,
    after: ChangePosition,
    until: u64,
) -> Result<impl Iterator<Item = ChangeRef<'_>>, RevisionError> {
    let newest = state.revision().min(until);
    Ok(state.changes_after(after)?.take_while(move |change| change.revision <= newest))
}

fn is_watched(watch: &Watch, change: &ChangeRef<'_>) -> bool {
    watch.kind.includes(change.after.is_some()) && watch.range.contains(&change.key.bytes())
}

/// Returns the name of the user who made a revision. A deleted user is shown by ID, and the name is
/// empty if the change was not authenticated.
fn user_of(state: &State, meta: RevisionMeta) -> Cow<'_, str> {
    match meta.user {
        0 => Cow::default(),
        user => {
            let name = state.access_control().user_name(user);
            name.map_or_else(|| format!("#{user:x}").into(), Cow::Borrowed)
        }
    }
}

/// Returns the encoded size of the event for `change`.
fn event_bytes(state: &State, reading: Reading<'_>, change: &ChangeRef<'_>) -> usize {
    let watch = reading.watch;
    let value_bytes =
        |item: ItemRef<'_>| if watch.keys_only { 0 } else { item.value_bytes as usize };
    let previous = change.before.filter(|_| watch.previous);
    let user = user_of(state, reading.meta(state, change.revision));
    EventsReply::event_bytes(
        (&change.key.bytes(), &user),
        [change.after, previous].map(|item| item.map(value_bytes)),
    )
}

/// Estimates the work of reading the next page of `watch`, from the revisions that it lags.
pub(crate) fn watch_cost(state: &State, watch: &Watch) -> u64 {
    let lag = watch.after.map_or(0, |after| state.revision().saturating_sub(after.revision));
    lag.min(STEP_COST_MAX as u64) / CHANGES_PER_KEY as u64
}

/// Returns the encoded size of each pending event of `watch`. Examines at most [`STEP_COST_MAX`]
/// changes.
pub(super) fn event_sizes(state: &State, watch: &Watch) -> impl Iterator<Item = usize> {
    let changes = watch.after.and_then(|after| changes_after(state, after, u64::MAX).ok());
    let changes = changes.into_iter().flatten().take(STEP_COST_MAX);
    let reading = Reading { watch, policy: WatchPolicy::Native, run: None };
    changes
        .filter(|change| is_watched(watch, change))
        .map(move |change| event_bytes(state, reading, &change))
}

/// Returns the last revision that the watch's next page can include without exceeding `bytes_max`
/// bytes of events. Returns `None` if even the first revision with events is too large.
pub(crate) fn last_revision_within(state: &State, watch: &Watch, bytes_max: usize) -> Option<u64> {
    let changes = watch.after.and_then(|after| changes_after(state, after, u64::MAX).ok());
    let changes = changes.into_iter().flatten().take(STEP_COST_MAX);
    let reading = Reading { watch, policy: WatchPolicy::Native, run: None };
    let (mut bytes, mut first) = (0, None);
    for change in changes.filter(|change| is_watched(watch, change)) {
        let first = *first.get_or_insert(change.revision);
        bytes += event_bytes(state, reading, &change);
        if bytes > bytes_max {
            return (change.revision > first).then(|| change.revision - 1);
        }
    }
    Some(u64::MAX)
}

impl View<'_> {
    /// Reads the next page of a watch, which ends at `end` at the latest. `policy` selects the
    /// format of the events.
    pub(crate) fn read_events(
        &self,
        watch: &Watch,
        end: PageEnd,
        policy: WatchPolicy,
    ) -> Result<Step<Events>, Error> {
        check_quarantine(self.state)?;
        let unreadable = |error| revision_error(&error);
        let newest = ChangePosition::from(self.state.revision().min(end.revision));
        let after = watch.after.unwrap_or(newest);
        let Collected { events, page, stopped_at } = self
            .collect_events(Reading { watch, policy, run: None }, after, end)
            .map_err(unreadable)?;
        let (upto, more) = match stopped_at {
            Some(position) => (position, true),
            None => (newest.max(after), false),
        };
        if !watch.wait {
            self.state.readable(upto.max(newest).revision).map_err(unreadable)?;
        }
        if events.is_empty() && watch.after.is_some() && (more || watch.wait) {
            return Ok(if more {
                Step::Unfinished(Query::Watch(Watch { after: Some(upto), ..watch.clone() }))
            } else {
                Step::Done(Events::CaughtUp(upto))
            });
        }
        Ok(self.finish(page, Response::Events { upto, events, more }).map(Events::Page))
    }

    /// Like [`View::read_events`], for a watch whose position is in `run`. The page ends with the
    /// run at the latest.
    ///
    /// Requires: the run is still in the feed.
    pub(crate) fn read_run_events(
        &self,
        watch: &Watch,
        run: &Run,
        end: PageEnd,
        policy: WatchPolicy,
    ) -> Result<Step<Events>, Error> {
        check_quarantine(self.state)?;
        let (after, reading) =
            (watch.after.unwrap_or_default(), Reading { watch, policy, run: Some(run) });
        let collected =
            self.collect_events(reading, after, end).map_err(|error| revision_error(&error))?;
        Ok(self.finish_run_page(watch, collected, run.end().min(end.revision.into()), policy))
    }

    /// Like [`View::read_run_events`], for runs that are known to have no events up to `end`.
    pub(crate) fn skip_runs(
        &self,
        watch: &Watch,
        end: ChangePosition,
        policy: WatchPolicy,
    ) -> Result<Step<Events>, Error> {
        check_quarantine(self.state)?;
        let nothing = Collected { events: Vec::new(), page: Page::new(0), stopped_at: None };
        Ok(self.finish_run_page(watch, nothing, end, policy))
    }

    /// Completes a page from the feed, which ends at `end` unless its collection stopped earlier.
    fn finish_run_page(
        &self,
        watch: &Watch,
        Collected { events, page, stopped_at }: Collected,
        end: ChangePosition,
        policy: WatchPolicy,
    ) -> Step<Events> {
        let after = watch.after.unwrap_or_default();
        let upto = stopped_at.unwrap_or(end.max(after));
        // A waiting native watch gets a page even without events, because a scan of a long feed
        // could outlast its request. Without `wait`, an empty page would mean "caught up".
        let needs_page = if policy == WatchPolicy::Local { after.changes > 0 } else { watch.wait };
        if events.is_empty() && !needs_page {
            return Step::Unfinished(Query::Watch(Watch { after: Some(upto), ..watch.clone() }));
        }
        self.finish(page, Response::Events { upto, events, more: true }).map(Events::Page)
    }

    /// Collects the watch's events after the position `after`, up to `end`. Stops at a revision
    /// boundary, unless a single revision exceeds the page size or the limit on work under one
    /// state lock.
    fn collect_events(
        &self,
        reading: Reading<'_>,
        after: ChangePosition,
        end: PageEnd,
    ) -> Result<Collected, RevisionError> {
        let mut events_max = 0;
        loop {
            let (mut changes, mut page) = (Selected::new(), Page::new(events_max));
            let stopped_at = if let Some(run) = reading.run {
                let source = run.changes_after(after).take_while(|it| it.revision <= end.revision);
                self.select_changes(reading, source, after, end.bytes, &mut page, &mut changes)
            } else {
                let source = changes_after(self.state, after, end.revision)?;
                self.select_changes(reading, source, after, end.bytes, &mut page, &mut changes)
            };
            match self.build_events(reading, &changes, &mut page) {
                Ok(events) => return Ok(Collected { events, page, stopped_at }),
                Err(fitting) => events_max = fitting,
            }
        }
    }

    /// Selects the changes for one page of events. `source` yields the changes after the position
    /// `after`, and each one that matches the watch is added to `changes`. The selection stops when
    /// `page` is full, at the work limit, or at the end of the revision that brings the events to
    /// `bytes_max`. Returns the position at which it stopped, or `None` if it consumed all of
    /// `source`.
    fn select_changes<'c>(
        &'c self,
        reading: Reading<'_>,
        source: impl Iterator<Item = ChangeRef<'c>>,
        after: ChangePosition,
        bytes_max: usize,
        page: &mut Page,
        changes: &mut Selected<'c>,
    ) -> Option<ChangePosition> {
        let Reading { watch, policy, .. } = reading;
        let (mut at, mut bytes) = (after, 0);
        // The number of changes and the position at the start of the revision being collected.
        let (mut complete, mut revision_start) = (0, after);
        for (visited, change) in (0..).zip(source) {
            if change.revision > at.revision + 1 {
                at = ChangePosition::from(change.revision - 1);
                (complete, revision_start) = (changes.len(), at);
                if bytes >= bytes_max {
                    return Some(at);
                }
            }
            let is_watched = is_watched(watch, &change);
            let change = if is_watched && policy == WatchPolicy::Local {
                self.since_last_revision(change)
            } else {
                change
            };
            let size = is_watched.then(|| event_bytes(self.state, reading, &change));
            if visited == STEP_COST_MAX || size.is_some_and(|size| !page.try_add(size)) {
                // The page is full or the work limit is reached. If earlier revisions are complete,
                // drop the partly collected revision, so that the next page can deliver it whole.
                if revision_start > after {
                    changes.truncate(complete);
                    at = revision_start;
                }
                return Some(at);
            }
            if let Some(size) = size {
                bytes += size;
                changes
                    .push(ChangeRef { before: change.before.filter(|_| watch.previous), ..change });
            }
            at.changes += 1;
        }
        None
    }

    /// Returns `change` with its previous item set to the key's item at the preceding revision. The
    /// result differs from `change` only if the same revision changed the key earlier.
    fn since_last_revision<'c>(&'c self, change: ChangeRef<'c>) -> ChangeRef<'c> {
        if change.before.is_none_or(|before| before.mod_revision < change.revision) {
            return change;
        }
        let preceding = self.state.readable(change.revision - 1).ok();
        ChangeRef {
            before: preceding.and_then(|at| self.state.get_at(&change.key.bytes(), at)),
            ..change
        }
    }

    /// Builds the events of `changes`, whose keys and values share one buffer. If they need more
    /// values from disk than a page may, fails with the number of events that fit.
    fn build_events(
        &self,
        reading: Reading<'_>,
        changes: &[ChangeRef<'_>],
        page: &mut Page,
    ) -> Result<Vec<Event>, u32> {
        let Reading { watch, policy, .. } = reading;
        let mut slices = self.copy_changes(changes, watch.keys_only, page)?.finish();
        let build = |change: &ChangeRef<'_>| {
            let key = slices.take();
            let [item, previous] = [change.after, change.before].map(|stored| {
                let stored = stored?;
                let value = if watch.keys_only { Bytes::new() } else { slices.take() };
                let mut item = to_item(&stored, value);
                if policy == WatchPolicy::Local {
                    item.session = self.state.lease_id(stored.end).cast_unsigned();
                }
                Some(item)
            });
            let (revision, meta) = (change.revision, reading.meta(self.state, change.revision));
            let user = user_of(self.state, meta).into();
            Event { revision, time_ms: meta.ms, user, key, item, previous }
        };
        Ok(changes.iter().map(build).collect())
    }

    /// Copies the key, the new value and the previous value of each change, and records the items
    /// in `page`. Fails as [`View::build_events`] does.
    fn copy_changes(
        &self,
        changes: &[ChangeRef<'_>],
        keys_only: bool,
        page: &mut Page,
    ) -> Result<Packed, u32> {
        let bytes = changes.iter().map(|change| {
            let items = change.after.iter().chain(&change.before).filter(|_| !keys_only);
            change.key.len() + items.map(|item| item.value_bytes as usize).sum::<usize>()
        });
        let mut packed = Packed::with_capacity(3 * changes.len(), bytes.sum());
        for (number, change) in (0..).zip(changes) {
            if !page.may_read_more() {
                return Err(number);
            }
            let key = change.key.bytes();
            packed.push(&key);
            for item in change.after.iter().chain(&change.before) {
                let is_missing =
                    !keys_only && self.value(&key, item, |value| packed.push(value)).is_none();
                if is_missing {
                    packed.push(&[]);
                }
                page.record_item(if is_missing { item.value_request(&key) } else { None });
            }
        }
        Ok(packed)
    }
}
