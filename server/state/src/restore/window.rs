//! Rebuilds the window at startup, from the runs and from the changes that the checkpoint holds.

use bytes::Bytes;
use engine::ValueRequest;

use super::history::HistoryBuilder;
use crate::feed::run::{InvalidRun, Run};
use crate::history::{History, RevisionMeta};
use crate::item::Item;
use crate::keys::Keys;
use crate::machine::State;
use crate::snapshot::records::HistoryBounds;

/// Completes a state that was restored from a checkpoint: rebuilds the part of the window that the
/// checkpoint has omitted, from the runs that `read` returns. After an error, the state is valid,
/// but [lacks](State::missing_history) that part.
pub fn restore_window(
    state: &mut State,
    read: impl FnMut(&ValueRequest) -> Option<Bytes>,
) -> Result<(), InvalidRun> {
    let (store, runs) = state.store_and_runs();
    let Some(partial) = store.history.as_ref().filter(|it| !it.is_complete()) else {
        return Ok(());
    };
    let kept_from = partial.kept_from();
    let Some(requests) = runs.covering(kept_from, partial.held_from()) else { return Ok(()) };
    let rebuilt = rebuild_window(partial, &store.keys, store.revision, requests.iter().map(read));
    store.history = Some(rebuilt.inspect_err(|_| runs.distrust_from(kept_from))?);
    Ok(())
}

/// Returns the complete window of a store at `revision`. `runs` yields the consecutive runs that
/// hold the revisions which `partial` lacks, or `None` for a run that is unreadable.
fn rebuild_window(
    partial: &History,
    keys: &Keys,
    revision: u64,
    runs: impl Iterator<Item = Option<Bytes>>,
) -> Result<History, InvalidRun> {
    let (floor, kept_from, feed_from) = (partial.floor(), partial.kept_from(), partial.feed_from());
    let bounds = HistoryBounds { floor, kept_from, held_from: kept_from, feed_from };
    let (mut builder, mut last_meta) = (HistoryBuilder::new(bounds, revision), None);
    let mut add = |key: &[u8], before: Option<Item>, after: Item, meta: RevisionMeta| {
        if last_meta.replace(meta) != Some(meta) {
            builder.add_revision_meta(meta);
        }
        builder.add_whole(keys, key, before, after)
    };
    let missing = kept_from..partial.held_from();
    for bytes in runs {
        let run = Run::decode(bytes.ok_or(InvalidRun("it is unreadable"))?)?;
        run.for_each_whole(|key, before, after| {
            let revision = after.mod_revision;
            if missing.contains(&revision) {
                add(key, before, after, run.meta(revision))
            } else {
                Ok(())
            }
        })?;
    }
    for change in partial.changes().from(0) {
        let before = Some(&change.before).filter(|item| !item.is_absent()).cloned();
        let meta = partial.revision_meta(change.revision()).unwrap_or_default();
        add(&change.key.bytes(), before, change.after.clone(), meta).map_err(InvalidRun)?;
    }
    let history = builder.finish(keys, None).map_err(InvalidRun)?;
    match history.changes().last() {
        Some(last) if last.revision() == revision => Ok(history),
        Some(_) | None => Err(InvalidRun("the history ends before the current revision")),
    }
}
