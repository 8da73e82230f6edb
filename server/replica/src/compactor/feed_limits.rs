//! Decides how far the feed reaches, given the floor of the window.
//!
//! | Limit | Consumers hold it back | May pass the window |
//! | --- | --- | --- |
//! | Age, revisions, and history that etcd clients have hidden | Yes | No |
//! | Ended leases, which stay in memory for the feed's events | No | No |
//! | Disk space | No | Yes: the window then keeps only the values that it needs itself |

use engine::Engine;
use engine::disk::Disk;
use state::{Command, FEED_LEVEL, HistoryPart, Retention, State};

/// What the feed keeps.
#[derive(Clone, Copy, Debug)]
pub(super) struct FeedLimits {
    /// Changes before this cluster time, in milliseconds, may be compacted.
    pub(super) since_ms: u64,
    /// Changes before this revision may be compacted.
    pub(super) released_below: u64,
    pub(super) ended_leases: u64,
    /// The disk space that the feed may take; see [`kept_bytes`].
    pub(super) bytes: u64,
}

impl FeedLimits {
    /// Returns the commands that compact the window to `window`, and the feed to these limits.
    pub(super) fn commands(
        self,
        state: &State,
        engine: &Engine<impl Disk>,
        window: Option<u64>,
    ) -> [Option<Command>; 2] {
        let feed = self.floor(state, engine, window.unwrap_or(state.feed().window_from()));
        let first = state.feed().first_revision();
        let part = |part| move |revision| Command::CompactPart { part, revision };
        match window {
            Some(revision) if revision == feed || revision <= first => {
                let feed = Some(feed).filter(|feed| *feed > first.max(revision));
                [
                    Some(Command::Compact { revision, by_leader: true }),
                    feed.map(part(HistoryPart::Feed)),
                ]
            }
            Some(_) | None => {
                let feed = Some(feed).filter(|feed| *feed > first);
                [window.map(part(HistoryPart::Window)), feed.map(part(HistoryPart::Feed))]
            }
        }
    }

    /// Returns the first revision that the feed keeps if the window starts at `window_from`.
    fn floor(self, state: &State, engine: &Engine<impl Disk>, window_from: u64) -> u64 {
        // A feed takes at least one slot for its runs and one for its values.
        if state.level() < FEED_LEVEL || self.bytes / 2 < engine.meta().slot_bytes {
            return window_from;
        }
        let (feed, since_ms) = (state.feed(), self.since_ms);
        let in_window =
            state.compactable(&Retention { since_ms, changes: u64::MAX, value_bytes: u64::MAX });
        let expired = in_window.max(feed.compactable_by_age(since_ms)).unwrap_or(0);
        let offsets = state.consumers().map(|(_, revision)| revision);
        let consumed = offsets.filter(|offset| offset + 1 >= feed.first_revision()).min();
        let unneeded = expired.max(self.released_below).min(consumed.unwrap_or(u64::MAX));
        let by_leases = state.compactable_leases(self.ended_leases).unwrap_or(0);
        let by_size = feed.compactable_by_size(self.bytes, |slot| kept_bytes(state, engine, slot));
        unneeded.max(by_leases).min(window_from).max(by_size.unwrap_or(0))
    }
}

/// Returns how far back a watch can start, and what that costs, as named statistics. `now_ms` is
/// the cluster time.
pub(crate) fn feed_figures(
    state: &State,
    engine: &Engine<impl Disk>,
    now_ms: u64,
) -> Vec<(&'static str, u64)> {
    let (feed, Some(window)) = (state.feed(), state.retained()) else { return Vec::new() };
    let on_disk = feed.oldest_ms().filter(|_| feed.first_revision() < feed.window_from());
    let oldest_ms = on_disk.into_iter().chain(window.ms).min().unwrap_or(now_ms);
    vec![
        ("feed_revision", feed.first_revision().min(feed.window_from())),
        ("feed_ms", now_ms.saturating_sub(oldest_ms)),
        ("feed_bytes", feed.runs().slots().map(|slot| kept_bytes(state, engine, slot)).sum()),
    ]
}

/// Returns the disk space that the feed takes by keeping `slot`: all but its current values,
/// because one old value keeps a whole slot.
fn kept_bytes(state: &State, engine: &Engine<impl Disk>, slot: u32) -> u64 {
    engine.meta().slot_bytes.saturating_sub(state.live_bytes(slot))
}
