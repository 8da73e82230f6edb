//! The worker that verifies new bases and deletes expired objects.
//!
//! It deletes only what precedes a base that it has just read in full. It deletes bases before
//! their changes, and the oldest first, so an interruption leaves no gap.

use std::sync::Arc;

use support::text::counted;

use super::policy::{self, Expired, KeepSource};
use super::shared::{Role, Shared};
use super::worker::{Fault, Step, Worker};
use crate::catalog::{Base, Catalog, FOREVER_MS, Note, Point, Retention};
use crate::deep::{Verdict, verify_base};

/// The time between listings, which reveal objects that another program has deleted.
const LIST_EVERY_MS: u64 = 5 * 60 * 1_000;
/// The time between the listings of a spare that has not yet seen a base.
const SPARE_LIST_EVERY_MS: u64 = 10_000;
/// The number of objects that one step deletes, so that a new base need not wait long.
const DELETES_PER_STEP: usize = 100;

/// See the [module documentation](self).
pub(super) struct Keeper {
    shared: Arc<Shared>,
    /// The objects that are still to be deleted.
    deleting: Option<Expired>,
    /// The retention period, once the archive has recorded it.
    keep_ms: Option<u64>,
}

impl Worker for Keeper {
    fn step(&mut self, now_ms: u64) -> Result<Step, Fault> {
        let state = self.shared.state.lock();
        if !state.is_in_charge() {
            (self.deleting, self.keep_ms) = (None, None);
            let is_unsure = state.role == Role::Spare && state.restorable().is_none();
            if is_unsure && now_ms.abs_diff(state.listed_ms) >= SPARE_LIST_EVERY_MS {
                drop(state);
                self.shared.list(now_ms)?;
                if self.shared.state.lock().restorable().is_none() {
                    tracing::warn!(
                        "another backup agent holds the lock, but this archive has no base; if \
                         that agent writes to another store, give the two different URLs"
                    );
                }
                return Ok(Step::CaughtUp);
            }
            return Ok(Step::Idle);
        }
        let Some(keep_ms) = self.keep_ms else {
            let recorded = state.catalog().retention();
            let keep_ms = policy::keep_ms(state.catalog(), &self.shared.settings);
            drop(state);
            return self.adopt_retention(keep_ms, recorded).map(|()| Step::Busy);
        };
        // The changes up to a base must be in the store before they can be compared with it.
        let base = state.unverified.front().copied().filter(|it| it.revision <= state.archived());
        let is_listing_due = now_ms.abs_diff(state.listed_ms) >= LIST_EVERY_MS;
        let keep_ms = Some(keep_ms).filter(|ms| *ms != FOREVER_MS && self.deleting.is_none());
        let expired = keep_ms.and_then(|keep_ms| {
            let doubtful: Vec<_> = state.failed.iter().chain(&state.unverified).copied().collect();
            // Count from the archive's newest time, in case this clock is far ahead.
            let latest_ms = state.restorable()?.time_ms.min(now_ms);
            policy::expired(state.catalog(), &doubtful, latest_ms.saturating_sub(keep_ms))
        });
        let expired_gap = keep_ms.and_then(|_| state.catalog().expired_log_gap());
        drop(state);

        if let Some(base) = base {
            self.verify(base, now_ms)?;
        } else if is_listing_due {
            self.shared.list(now_ms)?;
        } else if let Some(expired) = expired {
            self.deleting = self.check_alone(expired.anchor)?.then_some(expired);
        } else if let Some(expired) = self.deleting.take() {
            self.delete(expired)?;
        } else if let Some(gap) = expired_gap {
            self.shared.store.delete(&Note::LogGap(gap).name(self.shared.cluster))?;
            self.shared.state.lock().remove_log_gap(gap);
        } else {
            return Ok(Step::Idle);
        }
        Ok(Step::Busy)
    }
}

impl Keeper {
    pub(super) fn new(shared: Arc<Shared>) -> Keeper {
        Keeper { shared, deleting: None, keep_ms: None }
    }

    /// Records the retention period in the archive, and logs it.
    fn adopt_retention(&mut self, keep_ms: u64, recorded: Option<Retention>) -> Result<(), Fault> {
        let Shared { cluster, store, settings, .. } = &*self.shared;
        if recorded.is_none_or(|it| it.keep_ms != keep_ms) {
            let sequence = recorded.map_or(1, |it| it.sequence.saturating_add(1));
            store.put(&Note::Retention(Retention { sequence, keep_ms }).name(*cluster), &[])?;
        }
        tracing::info!("keeping every revision restorable {}", period(keep_ms));
        let is_inherited = settings.keep_source == KeepSource::Default && recorded.is_some();
        if keep_ms > settings.keep_ms && !is_inherited {
            tracing::warn!(
                "the archive was written with a longer retention, which stays in effect; to keep \
                 revisions only {}, pass that time as both --keep and --confirm-keep",
                period(settings.keep_ms)
            );
        }
        self.keep_ms = Some(keep_ms);
        Ok(())
    }

    fn verify(&self, point: Point, now_ms: u64) -> Result<(), Fault> {
        self.shared.list(now_ms)?;
        let (catalog, fresh_start) = {
            let state = self.shared.state.lock();
            (state.catalog().clone(), state.fresh_start)
        };
        let is_verified = match catalog.bases().iter().find(|base| base.point() == point) {
            Some(base) if fresh_start == Some(point) => self.check_alone(*base)?,
            Some(base) => self.check(&catalog, *base)?,
            // Another agent's retention has deleted the base.
            None => false,
        };
        let mut state = self.shared.state.lock();
        state.unverified.retain(|other| *other != point);
        if is_verified {
            state.verified_ms = now_ms;
        }
        Ok(())
    }

    /// Reads `base` in full, and records a failure.
    fn check_alone(&self, base: Base) -> Result<bool, Fault> {
        let mut alone = Catalog::new(self.shared.cluster);
        alone.add_base(base);
        self.check(&alone, base)
    }

    /// Verifies `base` against whatever precedes it in `catalog`, and records a failure.
    fn check(&self, catalog: &Catalog, base: Base) -> Result<bool, Fault> {
        let Shared { store, settings, state, .. } = &*self.shared;
        let revision = base.revision;
        match verify_base(store, catalog, base, &settings.spool_dir).map_err(Fault::Store)? {
            Verdict::Equal { previous: Base { revision: previous, .. } } => tracing::info!(
                "the base at revision {revision} equals the one at {previous} with the changes since"
            ),
            Verdict::Readable => tracing::info!("the base at revision {revision} is intact"),
            Verdict::Failed(problem) => {
                tracing::error!(
                    "verification up to the base at revision {revision} failed: {problem}"
                );
                let mut state = state.lock();
                state.failed.push(base.point());
                state.counters.verification_failures += 1;
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Deletes the next objects. After an error, it continues with the same ones, and does not read
    /// the anchor again.
    fn delete(&mut self, mut expired: Expired) -> Result<(), Fault> {
        let Shared { cluster, store, state, .. } = &*self.shared;
        // A base goes before its exclusions, so that it never appears to be complete.
        let bases =
            expired.bases.iter().map(|it| vec![it.name(*cluster), it.exclusions_name(*cluster)]);
        let objects = bases.chain(expired.changes.iter().map(|file| vec![file.name(*cluster)]));
        let mut deleted = 0;
        let outcome = objects.take(DELETES_PER_STEP).try_for_each(|names| {
            names.iter().try_for_each(|name| store.delete(name))?;
            deleted += 1;
            Ok::<(), objects::Error>(())
        });
        let bases: Vec<_> = expired.bases.drain(..deleted.min(expired.bases.len())).collect();
        let changes: Vec<_> = expired.changes.drain(..deleted - bases.len()).collect();
        state.lock().remove(&bases, &changes);
        if expired.bases.is_empty() && expired.changes.is_empty() {
            tracing::info!("deleted the objects before revision {}", expired.anchor.revision);
        } else {
            self.deleting = Some(expired);
        }
        outcome.map_err(|error| {
            let failure = Fault::from(error).failure().clone();
            Fault::Store(failure.hint("if the bucket forbids deletes, use `--keep forever`"))
        })
    }
}

/// Spells out a retention period, so that an operator who meant months sees the minutes.
fn period(keep_ms: u64) -> String {
    if keep_ms == FOREVER_MS {
        return "forever".to_owned();
    }
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute"), (1_000, "second")];
    let unit = units.into_iter().find(|(ms, _)| keep_ms.is_multiple_of(*ms));
    let (ms, name) = unit.unwrap_or((1, "millisecond"));
    format!("for {}", counted(keep_ms / ms, name))
}
