//! What became of the keys that a client watches, read from the list of changes.
//!
//! Nothing is kept for a client between its requests: each says up to where everything was told.

use std::borrow::Cow;

use bytes::Bytes;
use protocol::{ChangePosition, Event, EventsReply, Response, Watch};
use state::mutant::{self, Mutant};
use state::{ChangeRef, ItemRef, RevisionError, State};

use super::{LOOK_COST_MAX, Page, Query, QueryStep, View};

/// What a look has gathered.
struct Gathered {
    events: Vec<Event>,
    page: Page,
    /// Where it has stopped before the end.
    stopped_at: Option<ChangePosition>,
}

/// The changes after a moment, up to the newest revision.
fn changes_after(
    state: &State,
    after: ChangePosition,
) -> Result<impl Iterator<Item = ChangeRef<'_>>, RevisionError> {
    let newest = state.revision();
    Ok(state.changes_after(after)?.take_while(move |change| change.revision <= newest))
}

fn is_wanted(watch: &Watch, change: &ChangeRef<'_>) -> bool {
    watch.kind.includes(change.after.is_some()) && watch.range.contains(change.key)
}

/// Who made a revision. Of a user who is no longer there the number is left; there is no name where nobody had to say who he is.
fn user_of(state: &State, revision: u64) -> Cow<'_, str> {
    match state.revision_meta(revision).user {
        0 => Cow::default(),
        user => {
            let name = state.access_control().user_name(user);
            name.map_or_else(|| format!("#{user:x}").into(), Cow::Borrowed)
        }
    }
}

/// What the event adds to a page.
fn event_bytes(state: &State, watch: &Watch, change: &ChangeRef<'_>) -> usize {
    let value_bytes =
        |item: ItemRef<'_>| if watch.keys_only { 0 } else { item.value_bytes as usize };
    let previous = change.before.filter(|_| watch.previous);
    let user = user_of(state, change.revision);
    EventsReply::event_bytes(
        (change.key, &user),
        [change.after, previous].map(|item| item.map(value_bytes)),
    )
}

/// How long the events of a watch would be, one after the other.
pub(super) fn lengths(state: &State, watch: &Watch) -> impl Iterator<Item = usize> {
    let changes = watch.after.and_then(|after| changes_after(state, after).ok());
    let changes = changes.into_iter().flatten().take(LOOK_COST_MAX);
    changes
        .filter(|change| is_wanted(watch, change))
        .map(|change| event_bytes(state, watch, &change))
}

impl View<'_> {
    pub(super) fn answer_watch(&self, watch: &Watch) -> Result<QueryStep, RevisionError> {
        let newest = ChangePosition::from(self.state.revision());
        let after = watch.after.unwrap_or(newest);
        let Gathered { events, page, stopped_at } = self.gather(watch, after)?;
        let (upto, more) = match stopped_at {
            Some(moment) if mutant::is(Mutant::RestOfRevisionSkipped) => {
                (ChangePosition::from(moment.revision + u64::from(moment.changes > 0)), true)
            }
            Some(moment) => (moment, true),
            None => (newest.max(after), false),
        };
        if !watch.wait {
            self.state.readable(upto.max(newest).revision)?;
        }
        if events.is_empty() && watch.after.is_some() && (more || watch.wait) {
            let rest = Watch { after: Some(upto), ..watch.clone() };
            return Ok(if more {
                QueryStep::Unfinished(Query::Watch(rest))
            } else {
                QueryStep::Waits(rest)
            });
        }
        Ok(page.finish(Response::Events { upto, events, more }, self.reader))
    }

    /// What there is to tell. The look stops between two revisions, unless one has too many changes for a page or for a look.
    fn gather(&self, watch: &Watch, after: ChangePosition) -> Result<Gathered, RevisionError> {
        let (mut events, mut page, mut at) = (Vec::new(), Page::of(0), after);
        // What was gathered when the present revision began, and where that was.
        let (mut whole, mut whole_items, mut begin) = (0, 0, after);
        for (looked_at, change) in (0..).zip(changes_after(self.state, after)?) {
            if change.revision > at.revision + 1 {
                at = ChangePosition::from(change.revision - 1);
                (whole, whole_items, begin) = (events.len(), page.items(), at);
            }
            let is_wanted = is_wanted(watch, &change);
            if looked_at == LOOK_COST_MAX
                || is_wanted && !page.take(event_bytes(self.state, watch, &change))
            {
                // Then the next one begins with this revision, and has all of it if it can.
                if begin > after {
                    events.truncate(whole);
                    page.truncate(whole_items);
                    at = begin;
                }
                return Ok(Gathered { events, page, stopped_at: Some(at) });
            }
            if is_wanted {
                events.push(self.see_change(watch, &change, &mut page));
            }
            at.changes += 1;
        }
        Ok(Gathered { events, page, stopped_at: None })
    }

    fn see_change(&self, watch: &Watch, change: &ChangeRef<'_>, page: &mut Page) -> Event {
        let mut see = |item: ItemRef<'_>| {
            if watch.keys_only {
                View::see_key(&item, page)
            } else {
                self.see(change.key, &item, page)
            }
        };
        Event {
            revision: change.revision,
            time_ms: self.state.revision_meta(change.revision).ms,
            user: user_of(self.state, change.revision).into(),
            key: Bytes::copy_from_slice(change.key),
            item: change.after.map(&mut see),
            previous: change.before.filter(|_| watch.previous).map(&mut see),
        }
    }
}
