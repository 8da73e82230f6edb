//! The agent's decisions: where to resume, when to take a base, and what to delete. They are
//! functions of the catalog, and do no I/O.

use std::path::PathBuf;

use bytes::Bytes;

use super::cluster::Status;
use crate::catalog::{Base, Catalog, ChangeFile, FOREVER_MS, Point};

/// The changes since a base outweigh it once they are this many times as large.
const OUTWEIGH_FACTOR: u64 = 4;
/// The size below which changes never outweigh a base, because a restore applies them in seconds.
const OUTWEIGH_BYTES_MIN: u64 = 1 << 30;
/// The time between bases while every new base fails its verification.
const FAILED_BASES_INTERVAL_MS: u64 = 15 * 60 * 1_000;

/// The operator's settings.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) every_ms: u64,
    pub(super) base_every_ms: u64,
    /// How far back every revision must stay restorable, or [`FOREVER_MS`].
    pub(super) keep_ms: u64,
    pub(super) keep_source: KeepSource,
    /// The excluded prefixes, sorted.
    pub(super) excluded: Vec<Bytes>,
    pub(super) spool_dir: PathBuf,
    pub(super) spool_bytes_max: u64,
}

/// How the operator has chosen [`Settings::keep_ms`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum KeepSource {
    Default,
    Given,
    Confirmed,
}

/// The objects that retention deletes, in that order, once it has checked the `anchor`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Expired {
    /// The oldest base that remains.
    pub(super) anchor: Base,
    /// The earlier bases, including those of which only the exclusions remain.
    pub(super) bases: Vec<Base>,
    pub(super) changes: Vec<ChangeFile>,
}

/// Returns the revision after which an agent reads. `lost` is the end of its previous run, if that
/// run broke off.
///
/// An agent reads from the first revision that the history has and the archive lacks. It so closes
/// the gap that arises if its predecessor died just after uploading a base.
///
/// | the archive | read after |
/// | --- | --- |
/// | ends or has a gap before the oldest revision, on the first run | the oldest revision, because the listing may lack recent uploads that reach it |
/// | has a span that ends within the history, and after `lost` | the end of the first such span |
/// | otherwise | the current revision |
pub(super) fn resume_after(catalog: &Catalog, status: &Status, lost: Option<u64>) -> u64 {
    let (spans, oldest) = (catalog.spans(), status.oldest_revision);
    let last_begun = spans.iter().rfind(|span| span.first.revision <= oldest);
    if lost.is_none() && last_begun.is_some_and(|span| span.last.revision < oldest) {
        return oldest;
    }
    let mut ends = spans.iter().map(|span| span.last.revision);
    ends.find(|end| *end >= oldest && Some(*end) > lost).unwrap_or(status.revision)
}

/// Returns the last revision before the gap that reading after `after` leaves, if it leaves one.
/// A base that was taken while the previous run was stalled at `lost` ends such a gap.
pub(super) fn gap_before(catalog: &Catalog, after: u64, lost: Option<u64>) -> Option<u64> {
    let latest = catalog.latest()?.revision;
    if latest < after {
        return Some(latest.max(lost.unwrap_or(0)));
    }
    let spans = catalog.spans();
    let resumed = spans.iter().find(|span| span.last.revision >= after)?;
    lost.filter(|lost| *lost < resumed.first.revision)
}

/// Returns why a base is due, provided that the archive reaches the agent's position.
///
/// | the newest base | a base is due |
/// | --- | --- |
/// | failed its verification | at once, or after 15 minutes if its predecessor failed too |
/// | is older than `--base-every` | at once |
/// | is followed by changes of four times its size, and at least 1 GiB | at once |
pub(super) fn base_due(
    catalog: &Catalog,
    failed: &[Point],
    settings: &Settings,
    now_ms: u64,
) -> Option<&'static str> {
    let (newest, older) = catalog.bases().split_last()?;
    let age_ms = now_ms.saturating_sub(newest.time_ms);
    let keeps_failing = older.last().is_some_and(|base| failed.contains(&base.point()));
    let since = catalog.changes().iter().rev().take_while(|file| file.last > newest.revision);
    let bytes_max = newest.bytes.saturating_mul(OUTWEIGH_FACTOR).max(OUTWEIGH_BYTES_MIN);
    if failed.contains(&newest.point()) && (!keeps_failing || age_ms >= FAILED_BASES_INTERVAL_MS) {
        Some("the newest base failed its verification")
    } else if age_ms >= settings.base_every_ms {
        Some("the newest base is older than --base-every")
    } else if since.map(|file| file.bytes).sum::<u64>() >= bytes_max {
        Some("the changes outweigh the newest base")
    } else {
        None
    }
}

/// Returns the retention period that an agent applies. Only a confirmation shortens it.
///
/// An archive of an earlier release records no retention. Its agent has left nothing to delete,
/// so the period must have been longer if several bases would expire at once.
pub(super) fn keep_ms(catalog: &Catalog, settings: &Settings) -> u64 {
    let was_longer = || {
        let expired = expired(catalog, &[], catalog.newest_ms().saturating_sub(settings.keep_ms))?;
        (catalog.bases().partition_point(|base| *base < expired.anchor) > 1).then_some(FOREVER_MS)
    };
    match (catalog.retention().map(|it| it.keep_ms).or_else(was_longer), settings.keep_source) {
        (Some(previous_ms), KeepSource::Default) => previous_ms,
        (Some(previous_ms), KeepSource::Given) => previous_ms.max(settings.keep_ms),
        (None, _) | (_, KeepSource::Confirmed) => settings.keep_ms,
    }
}

/// Returns the objects that no restore to `cutoff_ms` or later needs, if there are any.
///
/// The anchor is the newest good base from before the cutoff that another good base follows.
/// Everything from the anchor on remains. A base is good unless it is `doubtful`.
pub(super) fn expired(catalog: &Catalog, doubtful: &[Point], cutoff_ms: u64) -> Option<Expired> {
    // Stop at the first recent base, because the clocks of two agents may disagree.
    let old = catalog.bases().iter().take_while(|base| base.time_ms <= cutoff_ms).last()?;
    let good = catalog.bases().iter().rev().filter(|base| !doubtful.contains(&base.point()));
    let anchor = *good.skip(1).find(|base| *base <= old)?;
    // An orphan has no size, so it would precede the anchor even if it had the same name.
    let orphans = catalog.orphans().iter().filter(|it| **it < Base { bytes: 0, ..anchor });
    let bases = catalog.bases().iter().take_while(|base| **base < anchor);
    let bases: Vec<_> = orphans.chain(bases).copied().collect();
    let before = catalog.changes().iter().take_while(|file| file.first <= anchor.revision);
    let changes: Vec<_> = before.filter(|file| file.last <= anchor.revision).copied().collect();
    (!bases.is_empty() || !changes.is_empty()).then_some(Expired { anchor, bases, changes })
}

#[cfg(test)]
mod tests;
