//! Checks that no location in the state or in a run is in a free log file.
//!
//! - After every turn, it checks the slots that the state's totals and the directory of runs name.
//! - At startup, after a checkpoint, and when a file is freed, it checks each location in the keys,
//!   the window and the runs. This finds errors in the totals and in the directory.
//! - It reads the values of a loaded or installed state, and of each run that it checks for the
//!   first time. This finds a file that was reused before its location entered the state.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::bytes_reader::Cursor;
use engine::disk::Disk;
use engine::disk::simulated::SimDisk;
use engine::format::{BLOCK_BYTES, FRAME_HEADER_BYTES, FRAME_MAGIC, slot_path};
use engine::fuzzing::{TestKeyring, frame_in_tail};
use engine::{Location, ValueRequest};
use state::{ChangeRef, Run, State, ValueRef};

use crate::{Outbox, Replica};

/// Checks the locations of one process. It neither changes the replica nor submits I/O.
pub struct LocationChecker {
    disk: SimDisk,
    is_encrypted: bool,
    /// The result of [`engine::Engine::segment_salts`] after the last turn.
    salts: Vec<Option<u64>>,
    /// The slots that are free, or that the last turn has freed and reused.
    free: Vec<u32>,
    /// The end of the frames in each slot that this process has taken. Older data may follow.
    ends: BTreeMap<u32, u64>,
    /// The place and the content of the frame that only the tail file holds.
    open_frame: Option<(Location, Vec<u8>)>,
    /// The reads that wait until the applied entries are durable.
    due_reads: Option<Reads>,
    /// The index of the newest checkpoint after the last turn; `None` before the first turn.
    checkpoint: Option<u64>,
    /// The runs that have been read, by their location and checksum.
    runs: BTreeMap<(Location, u32), RunSlots>,
}

/// Which values are read from the disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reads {
    NewRuns,
    NewRunsAndState,
}

/// The slots that a run points into, each with the last revision whose change does.
#[derive(Default)]
struct RunSlots {
    new_values: BTreeMap<u32, u64>,
    previous_values: BTreeMap<u32, u64>,
    are_values_read: bool,
}

impl LocationChecker {
    /// Creates the checker of a process on `disk`, which a [`TestKeyring`] may encrypt.
    pub fn new(disk: SimDisk, is_encrypted: bool) -> LocationChecker {
        let (salts, free, ends, open_frame, due_reads, checkpoint, runs) = Default::default();
        LocationChecker {
            disk,
            is_encrypted,
            salts,
            free,
            ends,
            open_frame,
            due_reads,
            checkpoint,
            runs,
        }
    }

    /// Checks the replica after each turn. Unless the disk `is_intact`, a value may be unreadable.
    pub fn check(
        &mut self,
        replica: &Replica<impl Disk, impl Outbox>,
        is_intact: bool,
    ) -> Result<(), String> {
        let (engine, state) = (replica.engine(), replica.state());
        let state = state.read();
        let newest = engine.checkpoints().first();
        let checkpoint = newest.map_or(0, |info| info.at.index);
        if checkpoint > state.applied_index() {
            // A snapshot has become durable. The next turn begins by replacing the state.
            return Ok(());
        }
        let has_freed = self.update_free(engine.segment_salts().collect());
        self.check_totals(&state)?;
        let earlier = self.checkpoint.replace(checkpoint);
        let is_installed = earlier != Some(checkpoint) && newest.is_some_and(|it| it.installed);
        let has_changed = has_freed || earlier != Some(checkpoint);
        if has_changed && is_intact {
            let is_new = is_installed || earlier.is_none();
            let reads = if is_new { Reads::NewRunsAndState } else { Reads::NewRuns };
            self.due_reads = self.due_reads.max(Some(reads));
        }
        // An entry can be applied before its own write has reached the disk.
        let is_durable = engine.durable().0.index.max(checkpoint) >= state.applied_index();
        let reads = self.due_reads.take_if(|_| is_durable && is_intact);
        if has_changed || reads.is_some() {
            self.update_ends();
            self.open_frame = frame_in_tail(&self.disk, engine.meta(), engine.durable().1 + 1);
            self.check_items(&state, reads == Some(Reads::NewRunsAndState))?;
            self.check_runs(&state, reads.is_some())?;
        }
        Ok(())
    }

    /// Returns whether the last turn has freed a slot.
    fn update_free(&mut self, salts: Vec<Option<u64>>) -> bool {
        let mut has_freed = false;
        self.free.clear();
        for (slot, salt) in (0_u32..).zip(&salts) {
            let is_freed =
                self.salts.get(slot as usize).is_some_and(|it| it.is_some() && it != salt);
            has_freed |= is_freed;
            if is_freed || salt.is_none() {
                self.free.push(slot);
                self.ends.remove(&slot);
            }
        }
        self.salts = salts;
        has_freed
    }

    /// Follows the frames that were written since the last call.
    fn update_ends(&mut self) {
        for (slot, salt) in (0..).zip(&self.salts) {
            // The segments of earlier processes have the salt 0.
            let Some(salt @ 1..) = *salt else { continue };
            let mut end = self.ends.get(&slot).copied().unwrap_or(BLOCK_BYTES as u64);
            while let Some(bytes) = frame_bytes(&self.read_blocks(slot, end, BLOCK_BYTES), salt) {
                end += bytes;
            }
            self.ends.insert(slot, end);
        }
    }

    fn check_totals(&self, state: &State) -> Result<(), String> {
        for &slot in &self.free {
            if state.live_bytes(slot) + state.superseded_bytes(slot) > 0 {
                return Err(in_free_file("a value of the state", slot));
            }
            if state.feed().runs().keeps_slot(slot) {
                return Err(in_free_file("a run or one of its values", slot));
            }
        }
        Ok(())
    }

    /// Checks the keys, the logs, and the part of the window that this node has.
    fn check_items(&self, state: &State, reads_values: bool) -> Result<(), String> {
        let first = state.missing_history().map_or(state.feed().window_from(), |it| it.end);
        let changes = state.changes_after(first.saturating_sub(1).into()).into_iter().flatten();
        let window = changes.flat_map(|ChangeRef { key, before, after, .. }| {
            before.into_iter().chain(after).map(move |item| (key, item))
        });
        for (key, item) in state.scan(b"", None).chain(window) {
            if let ValueRef::At(location) = item.value {
                self.check_slot("a value of the state", location.slot())?;
            }
            if reads_values && let Some(value) = item.value_request(&key.bytes()) {
                self.read(&value)?;
            }
        }
        let of_logs = state.stored_logs(b"").flat_map(|log| log.values_from(0));
        for value in of_logs.filter_map(|value| value.request()) {
            self.check_slot("a value of a log", value.location.slot())?;
            if reads_values {
                self.read(&value)?;
            }
        }
        Ok(())
    }

    fn check_runs(&mut self, state: &State, reads_values: bool) -> Result<(), String> {
        let (feed, mut known) = (state.feed(), std::mem::take(&mut self.runs));
        for (run, is_trusted) in feed.runs().requests() {
            self.check_slot("a run", run.location.slot())?;
            // Watches read the new values of the feed. A restart rebuilds the window from the
            // previous values in trusted runs.
            let floors =
                [feed.first_revision(), if is_trusted { feed.window_from() } else { u64::MAX }];
            let id = (run.location, run.checksum);
            let slots = match known.remove(&id).filter(|it| it.are_values_read || !reads_values) {
                Some(slots) => slots,
                None => self.read_run(&run, floors, reads_values)?,
            };
            for (slots, floor) in
                [&slots.new_values, &slots.previous_values].into_iter().zip(floors)
            {
                let mut needed = slots.iter().filter(|(_, revision)| **revision >= floor);
                needed.try_for_each(|(slot, _)| self.check_slot("a value of a run", *slot))?;
            }
            self.runs.insert(id, slots);
        }
        Ok(())
    }

    /// Reads a run. `floors` are the first revisions whose new and previous values are needed.
    fn read_run(
        &self,
        request: &ValueRequest,
        [new_from, previous_from]: [u64; 2],
        reads_values: bool,
    ) -> Result<RunSlots, String> {
        let run = match self.read(request) {
            Err(_) if !reads_values => return Ok(RunSlots::default()),
            bytes => Run::decode(bytes?).map_err(|error| error.to_string())?,
        };
        let slots_of = |values: Vec<(u64, ValueRequest)>, floor: u64| {
            let mut slots = BTreeMap::new();
            for (revision, value) in values.into_iter().filter(|(revision, _)| *revision >= floor) {
                if reads_values {
                    self.read(&value)?;
                }
                slots.insert(value.location.slot(), revision);
            }
            Ok::<_, String>(slots)
        };
        let changes = run.changes_after(run.start());
        let new =
            changes.filter_map(|it| Some((it.revision, it.after?.value_request(&it.key.bytes())?)));
        let new_values = slots_of(new.collect(), new_from)?;
        Ok(RunSlots {
            new_values,
            previous_values: slots_of(run.previous_values(), previous_from)?,
            are_values_read: reads_values,
        })
    }

    fn check_slot(&self, what: &str, slot: u32) -> Result<(), String> {
        let is_free = self.free.contains(&slot) || slot as usize >= self.salts.len();
        if is_free { Err(in_free_file(what, slot)) } else { Ok(()) }
    }

    /// Reads and verifies a value without the engine.
    fn read(&self, request: &ValueRequest) -> Result<Bytes, String> {
        let ValueRequest { location, key, value_bytes, checksum } = request;
        let skipped = location.offset() % BLOCK_BYTES as u64;
        let (slot, offset) = (location.slot(), location.offset() - skipped);
        let start = usize::try_from(skipped).expect("a block is small") + key.len();
        let end = start + *value_bytes as usize;
        let is_here = |(at, _): &&(Location, _)| (at.slot(), at.offset()) == (slot, offset);
        let open = self.open_frame.as_ref().filter(is_here).filter(|_| end <= BLOCK_BYTES);
        let blocks = open.map_or_else(|| self.read_blocks(slot, offset, end), |it| it.1.clone());
        let is_in_segment = open.is_some() || self.ends.get(&slot).is_none_or(|end| offset < *end);
        if is_in_segment
            && blocks[..start].ends_with(key)
            && engine::crc(&blocks[start..end]) == *checksum
        {
            Ok(Bytes::from(blocks).slice(start..end))
        } else {
            Err(format!("the value of {key:?} is not at {location:?}; was its log file reused?"))
        }
    }

    fn read_blocks(&self, slot: u32, offset: u64, bytes: usize) -> Vec<u8> {
        let (path, mut blocks) = (slot_path(slot), vec![0; bytes.next_multiple_of(BLOCK_BYTES)]);
        self.disk.read_at(&path, offset, &mut blocks);
        if self.is_encrypted {
            TestKeyring::decrypt_at(&path, offset, &mut blocks);
        }
        blocks
    }
}

/// Returns the size of the frame that begins with `block`, if it belongs to the segment `salt`.
/// `docs/internals/log-format.md` specifies the offsets.
fn frame_bytes(block: &[u8], salt: u64) -> Option<u64> {
    let belongs = block.starts_with(&FRAME_MAGIC) && Cursor::new(&block[8..]).u64()? == salt;
    let bytes = FRAME_HEADER_BYTES as u64 + u64::from(Cursor::new(&block[40..]).u32()?);
    belongs.then(|| bytes.next_multiple_of(BLOCK_BYTES as u64))
}

fn in_free_file(what: &str, slot: u32) -> String {
    format!("{what} is in the free log file {slot}")
}
