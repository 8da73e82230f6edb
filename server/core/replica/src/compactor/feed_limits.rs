//! Decides how far the feed reaches, given the floor of the window.
//!
//! | Limit | Consumers hold it back | May pass the window |
//! | --- | --- | --- |
//! | Age, revisions, and history that etcd clients have hidden | Yes | No |
//! | Ended leases, which stay in memory for the feed's events | No | No |
//! | [Size](super::size_limit) | No | Yes: the window then keeps only the values that it needs itself |

use engine::Engine;
use engine::disk::Disk;
use state::{Command, HistoryPart, Retention, State};

use super::losses::Cause;
use super::size_limit::kept_bytes;

/// What the feed keeps.
#[derive(Clone, Copy, Debug)]
pub(super) struct FeedLimits {
    /// Changes before this cluster time, in milliseconds, may be compacted.
    pub(super) since_ms: u64,
    /// Changes before this revision may be compacted.
    pub(super) released_below: u64,
    pub(super) ended_leases: u64,
    /// The first revision that fits in the size limit.
    pub(super) fits_from: u64,
    /// Whether an age or a number of revisions is configured, which the size limit can cut short.
    pub(super) has_length: bool,
}

impl FeedLimits {
    /// Returns the first revision that the feed keeps if the window is compacted to `window`. Also
    /// returns the cause if the feed then ends earlier than configured.
    pub(super) fn floor(self, state: &State, window: Option<u64>) -> (u64, Option<Cause>) {
        let (feed, since_ms) = (state.feed(), self.since_ms);
        let window_from = window.unwrap_or(feed.window_from());
        let in_window =
            state.compactable(&Retention { since_ms, changes: u64::MAX, value_bytes: u64::MAX });
        let expired = in_window.max(feed.compactable_by_age(since_ms)).unwrap_or(0);
        let expired = expired.max(self.released_below);
        let offsets = state.consumers().map(|(_, revision)| revision);
        let consumed = offsets.filter(|offset| offset + 1 >= feed.first_revision()).min();
        let unneeded = expired.min(consumed.unwrap_or(u64::MAX)).min(window_from);
        let by_leases = state.compactable_leases(self.ended_leases).unwrap_or(0).min(window_from);
        // Watches also read the window, so the feed's floor ends the history only up to there.
        let is_early = |floor: u64| {
            floor.min(window_from) > expired.max(feed.first_revision().min(feed.window_from()))
        };
        let floor = unneeded.max(by_leases).max(self.fits_from);
        let cause = if is_early(by_leases) {
            Some(Cause::EndedLeases)
        } else {
            (self.has_length && is_early(floor.max(feed.first_revision())))
                .then_some(Cause::SizeLimit)
        };
        (floor, cause)
    }
}

/// Returns the commands that compact the window to `window`, and the feed to `feed`.
pub(super) fn commands(state: &State, window: Option<u64>, feed: u64) -> [Option<Command>; 2] {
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
