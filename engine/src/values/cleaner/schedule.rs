//! Schedules garbage collection: decides when a run begins and which slots are eligible, and
//! applies the rate limit.

use std::io;

use crate::disk::owner::Owner;
use crate::disk::{Class, Disk, Done, Op, RETRY_US};
use crate::options::Options;
use crate::segment::slots::SlotTable;
use crate::types::{Location, ValuesOwner};
use crate::values::cleaner::{
    Candidate, Cleaner, Next, RateLimiter, Request, Urgency, ValueIndex, choose,
};
use crate::values::writer::ValueLog;

/// How many times the garbage collector searches for files to collect while the log grows by one
/// file.
const SEARCHES_PER_SLOT: u64 = 4;
/// Replaces `Options::clean_below_percent` while the disk is full, so that any amount of dead data
/// triggers garbage collection.
const FULL_PERCENT: u64 = 100;

/// The engine state that the garbage collector needs: the log files, the writer that stores values
/// outside log entries, two progress counters and the disk.
pub(crate) struct CleanContext<'a> {
    pub(crate) slots: &'a mut SlotTable,
    pub(crate) values: &'a mut ValueLog,
    /// Bytes written to the log since the engine was opened.
    pub(crate) written_bytes: u64,
    /// The number of times that the caller has captured its state for a checkpoint since the engine
    /// was opened; see [`crate::ValueSlots`].
    pub(crate) capture_seq: u64,
    pub(crate) disk: &'a mut dyn Disk,
}

/// Schedules and rate-limits the garbage collector.
pub(crate) struct Cleaning {
    cleaner: Cleaner,
    limiter: RateLimiter,
    urgency: Urgency,
    slot_bytes: u64,
    below_percent: u64,
    /// Whether more log files may have become worth collecting since the last search.
    needs_search: bool,
    /// Bytes written to the log at the last search for files to collect.
    searched_at_bytes: u64,
    /// When to search again for log files to collect, however little the log grows.
    search_due_us: u64,
}

impl Cleaning {
    pub(crate) fn new(log_id: u128, options: &Options) -> Cleaning {
        Cleaning {
            cleaner: Cleaner::new(log_id, options.slot_bytes, options.entry_bytes_max()),
            limiter: RateLimiter::new(options.clean_bytes_per_second),
            urgency: Urgency::Steady,
            slot_bytes: options.slot_bytes,
            below_percent: u64::from(options.clean_below_percent),
            needs_search: true,
            searched_at_bytes: 0,
            search_due_us: 0,
        }
    }

    /// Whether garbage collection is enabled.
    pub(crate) fn is_on(&self) -> bool {
        self.below_percent > 0
    }

    /// Number of log files that the garbage collector skips because of an unreadable live value.
    pub(crate) fn skipped_count(&self) -> usize {
        self.cleaner.skipped_count()
    }

    /// The number and total size of the values moved since the engine was opened.
    pub(crate) fn moved(&self) -> (u64, u64) {
        self.cleaner.moved()
    }

    /// Requests a new search for log files to collect, because the set of eligible files has
    /// changed.
    pub(crate) fn request_search(&mut self) {
        self.needs_search = true;
    }

    /// Credits the elapsed time and the new log writes to the current run, if there is one.
    pub(crate) fn observe(&mut self, now_us: u64, written_bytes: u64) {
        if self.cleaner.is_running() {
            self.limiter.earn(now_us, written_bytes);
        }
    }

    /// Whether `work` can run another step immediately.
    pub(crate) fn is_busy(&self) -> bool {
        self.cleaner.next_step().is_some_and(|next| match next {
            Next::Scan => self.limiter.may_scan(self.urgency),
            Next::Copy(bytes) => self.limiter.may_spend(self.urgency, bytes),
            Next::Unlimited => true,
        })
    }

    /// Returns when the rate limiter will allow the next garbage collection step. Returns `None` if
    /// no step is waiting for the limiter, or if time alone cannot unblock the step.
    pub(crate) fn next_due_us(&self) -> Option<u64> {
        match self.cleaner.next_step().filter(|_| !self.is_busy())? {
            Next::Scan => self.limiter.idle_from_us(),
            Next::Copy(bytes) => self.limiter.next_due_us(bytes),
            Next::Unlimited => None,
        }
    }

    /// Handles the completion of a read from a log file that is being garbage-collected.
    pub(crate) fn complete_read(&mut self, result: io::Result<Done>) {
        self.cleaner.complete_read(result);
    }

    /// Records that batch `id`, a write of values copied by the garbage collector, is durable at
    /// `location`.
    pub(crate) fn placed(&mut self, id: u64, location: Location) {
        self.cleaner.placed(id, location);
    }

    /// Updates the rate limiter and returns whether `work` has something to do. `written_bytes` is
    /// the total written to the log, and `is_starved` means that the disk is full.
    pub(crate) fn is_due(&mut self, now_us: u64, written_bytes: u64, is_starved: bool) -> bool {
        self.urgency = if is_starved { Urgency::Full } else { Urgency::Steady };
        if now_us >= self.search_due_us {
            // Deletions can make files worth collecting while they add almost nothing to the log.
            self.needs_search = true;
            self.search_due_us = now_us.saturating_add(RETRY_US);
        }
        self.limiter.earn(now_us, written_bytes);
        if self.cleaner.is_running() {
            return self.is_busy();
        }
        let since = written_bytes - self.searched_at_bytes;
        self.needs_search |= since >= self.slot_bytes / SEARCHES_PER_SLOT;
        self.is_on() && self.needs_search
    }

    /// Runs one step of the current garbage collection run, or searches for log files to collect if
    /// there is no run.
    ///
    /// Requires: `is_due` returned true.
    pub(crate) fn work(&mut self, index: &mut dyn ValueIndex, context: &mut CleanContext<'_>) {
        if !self.cleaner.is_running() {
            return self.search_victims(index, context);
        }
        match self.cleaner.step(index) {
            None => {}
            Some(Request::Read { slot, offset, buf }) => {
                context.slots.begin_read(slot);
                let file = context.slots.file(slot);
                let op = Op::Read { file, offset, buf };
                context.disk.submit(Class::Cleaning, Owner::Cleaner(slot).tag(), op);
            }
            Some(Request::Scanned(bytes)) => self.limiter.record_scan(bytes),
            Some(Request::Append(mut batch)) => {
                self.limiter.spend(batch.len());
                let id = context.values.append(ValuesOwner::Cleaner, batch.take());
                self.cleaner.appended(id);
            }
            Some(Request::Commit(id)) => {
                context.values.commit(ValuesOwner::Cleaner, id, context.capture_seq);
            }
            Some(Request::End { victims }) => {
                for_each_victim(context.slots, &victims, SlotTable::end_read);
                self.needs_search = true;
            }
        }
    }

    /// Begins a garbage collection run if the eligible log files contain too much dead data.
    /// Otherwise, on a full disk, gives up the open value segments that hold only dead values.
    fn search_victims(&mut self, index: &dyn ValueIndex, context: &mut CleanContext<'_>) {
        (self.needs_search, self.searched_at_bytes) = (false, context.written_bytes);
        let is_useful = |slot| self.urgency == Urgency::Full || !index.is_retained(slot);
        let candidates =
            context.slots.held().filter(|(slot, _)| !self.cleaner.skips(*slot) && is_useful(*slot));
        let candidates = candidates.map(|(slot, since)| Candidate {
            slot,
            live_bytes: index.live_bytes(slot),
            age_bytes: context.written_bytes - since,
        });
        let percent = match self.urgency {
            Urgency::Steady => self.below_percent,
            Urgency::Full => FULL_PERCENT,
        };
        let victims = choose(candidates.collect(), self.slot_bytes, percent);
        if victims.is_empty() {
            // Only now, because a run would need the rest of the collector's own segment.
            if self.urgency == Urgency::Full {
                let is_dead = |slot| {
                    index.live_bytes(slot) + index.superseded_bytes(slot) == 0
                        && !index.is_retained(slot)
                };
                context.values.seal_dead(is_dead, context.capture_seq);
            }
            return;
        }
        let live = victims.iter().map(|slot| index.live_bytes(*slot)).sum();
        self.limiter.begin(live, victims.len() as u64 * self.slot_bytes);
        for_each_victim(context.slots, &victims, SlotTable::begin_read);
        self.cleaner.begin(victims);
    }
}

/// Applies `change` (`begin_read` or `end_read`) to each log file of a garbage collection run.
/// These files count as being read for the whole run, which prevents their reuse.
fn for_each_victim(slots: &mut SlotTable, victims: &[u32], change: fn(&mut SlotTable, u32)) {
    for slot in victims {
        change(slots, *slot);
    }
}
