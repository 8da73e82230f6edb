//! Test harness that steps one engine on a simulated disk and checks it against an oracle.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;

use super::fuse::{Fuse, FusedDisk, PowerCut};
use super::keyring::TestKeyring;
use super::model::{ModelState, Value};
use super::oracle::{Content, MARKED_KIND, Oracle, payload};
use super::points::{Expected, Recorder};
use super::slot_stats::SlotStats;
use crate::disk::simulated::{SimDisk, SimFaults};
use crate::engine::Engine;
use crate::error::{CheckpointError, EngineError, OpenError, ReadError};
use crate::event::Event;
use crate::opening::{Opened, open};
use crate::options::Options;
use crate::report::Recovered;
use crate::types::{
    Append, CheckpointInfo, CheckpointOrigin, Entry, HardState, Identity, Location, Position,
    ValueRequest,
};
use crate::values::batch::ValueBatch;
use crate::values::read::CachePolicy;

/// Number of event-loop iterations after which a test considers the engine stuck.
const TURNS_MAX: usize = 200_000;
/// The limit on all iterations since the engine was opened, which ends any loop around a turn.
const TURNS_PER_OPEN_MAX: usize = 50 * TURNS_MAX;

/// Engine options for tests, with small log files and short timeouts.
pub fn small_options() -> Options {
    Options {
        slot_bytes: 1 << 20,
        frame_bytes_max: 64 << 10,
        further_frame_bytes: 8 << 10,
        overdue_us: 200,
        note_after_us: 5_000,
        tail_bytes_max: 128 << 10,
        cache_bytes_max: 256 << 10,
        slots_ready: 1,
        slots_to_free: 0,
        slots_to_keep: 0,
        marked_kind: Some(MARKED_KIND),
        ..Options::default()
    }
}

fn kind_of(index: u64, term: u64) -> u8 {
    if (index + term).is_multiple_of(3) { MARKED_KIND } else { 1 }
}

/// The identity of the node in every simulation.
pub const IDENTITY: Identity = Identity { node: 1, incarnation: 11, log_id: 0x5151 };

/// A test harness: an engine, its simulated disk, and an oracle that tracks what recovery must
/// find.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct World {
    /// The simulated device, which survives process restarts.
    pub disk: SimDisk,
    /// Triggers a power loss at a chosen disk operation.
    pub fuse: Fuse,
    /// The engine; `None` while the simulated process is down.
    pub engine: Option<Engine<FusedDisk>>,
    /// Tracks the content that recovery must find.
    pub oracle: Oracle,
    /// The options with which the engine is next opened.
    pub options: Options,
    /// Whether the file system reserves blocks on allocation. If not, each new log file is
    /// zero-filled before it gets its name.
    pub preallocates: bool,
    /// Whether the engine may return surplus log files to the file system.
    pub returns_slots: bool,
    /// Whether the engine adds a tail file after it is opened.
    pub adds_tail_file: bool,
    /// The newest checkpoint that was reported durable.
    pub checkpoint: Option<CheckpointInfo>,
    /// The log files that the next checkpoint declares as storing its values.
    pub slots: Vec<u32>,
    /// Engine events that the test has not consumed yet.
    pub events: Vec<Event>,
    /// A model of the application's state, as far as the test script has applied the log.
    pub(super) model: ModelState,
    /// The model states that recovery may restore. The key is the index of a checkpoint that was
    /// begun, or the ID of a stored part of an incoming snapshot.
    pub(super) checkpoint_models: BTreeMap<u64, ModelState>,
    /// If set, copies the disk whenever its state changes, so that a test can later simulate a
    /// power loss at each of those moments.
    pub(super) recorder: Option<Recorder>,
    /// Statistics on garbage-collected and reused log files.
    pub(super) slot_stats: SlotStats,
    /// Whether every open rotates the key.
    rotates_key: bool,
    opens: u64,
    turns: usize,
    seed: u64,
}

impl World {
    /// Creates an empty simulated disk without opening it.
    pub fn new(seed: u64, options: Options, faults: SimFaults) -> World {
        // A run opens thousands of engines. The kernel would clear a huge page for each of them,
        // which takes longer than recovery does. The setting applies to the whole process.
        rustix::thread::disable_transparent_huge_pages(true).ok();
        World {
            disk: SimDisk::new(seed, faults),
            fuse: Fuse::default(),
            engine: None,
            oracle: Oracle::default(),
            options,
            preallocates: true,
            returns_slots: false,
            adds_tail_file: false,
            checkpoint: None,
            slots: Vec::new(),
            events: Vec::new(),
            model: ModelState::default(),
            checkpoint_models: BTreeMap::new(),
            recorder: None,
            slot_stats: SlotStats::default(),
            rotates_key: false,
            opens: 0,
            turns: 0,
            seed,
        }
    }

    /// If `is_encrypted`, encrypts the directory and rotates its key at every open.
    ///
    /// Requires: the directory has not been created yet.
    #[must_use]
    pub fn encrypted_if(mut self, is_encrypted: bool) -> World {
        self.rotates_key = is_encrypted;
        self.options.keyring = is_encrypted.then(|| TestKeyring::rotating(0));
        self
    }

    /// Creates and opens a new directory on a healthy disk.
    pub fn opened(seed: u64) -> World {
        let mut world = World::new(seed, small_options(), SimFaults::none());
        world.open_and_check("first open");
        world
    }

    /// The running engine.
    ///
    /// Panics when there is none.
    pub fn engine(&mut self) -> &mut Engine<FusedDisk> {
        self.engine.as_mut().expect("the engine runs")
    }

    /// Runs `work` and cuts the power at disk operation number `operations`. Returns whether `work`
    /// finished first.
    pub fn with_power_for(&mut self, operations: u64, work: impl FnOnce(&mut World)) -> bool {
        self.fuse.set(operations);
        let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(self)));
        self.fuse.disarm();
        match ended {
            Ok(()) => true,
            Err(payload) if payload.is::<PowerCut>() => {
                self.engine = None;
                self.events.clear();
                false
            }
            Err(payload) => std::panic::resume_unwind(payload),
        }
    }

    /// Opens the directory without checking the result. Kills the running engine first, if any.
    pub fn try_open(&mut self) -> Result<Recovered, OpenError> {
        self.engine = None;
        self.events.clear();
        self.opens += 1;
        self.turns = 0;
        if self.rotates_key {
            self.options.keyring = Some(TestKeyring::rotating(self.opens));
        }
        let options = Options { seed: [self.seed, self.opens], ..self.options.clone() };
        self.update_recorder(true);
        let disk = FusedDisk::new(&self.disk, &self.fuse, self.recorder.clone(), self.preallocates);
        let opened = open(disk, Path::new("data"), options, IDENTITY);
        self.update_recorder(false);
        let Opened { mut engine, recovered } = opened?;
        if self.returns_slots {
            engine.allow_returning_slots();
        }
        self.engine = Some(engine);
        Ok(recovered)
    }

    fn update_recorder(&self, in_open: bool) {
        if let Some(recorder) = &self.recorder {
            recorder.expect(self.expected(), in_open);
        }
    }

    pub(super) fn expected(&self) -> Expected {
        let (oracle, checkpoint_models) = (self.oracle.clone(), self.checkpoint_models.clone());
        Expected { oracle, checkpoint: self.checkpoint, checkpoint_models }
    }

    /// Replaces the state that the next recovery must find.
    pub(super) fn set_expected(&mut self, expected: &Expected) {
        let Expected { oracle, checkpoint, checkpoint_models } = expected.clone();
        self.oracle = oracle;
        self.checkpoint = checkpoint;
        self.checkpoint_models = checkpoint_models;
        self.events.clear();
    }

    /// Opens the directory and checks the recovered state against the oracle, the test's record of
    /// appended and acknowledged writes.
    ///
    /// Panics if the open fails or the state is wrong.
    pub fn open_and_check(&mut self, what: &str) -> Recovered {
        let recovered = match self.try_open() {
            Ok(recovered) => recovered,
            Err(error) => panic!("{what}: rejected: {error}"),
        };
        self.check(&recovered, what);
        recovered
    }

    /// Opens a directory that has lost a checkpoint. `intact` is the log that recovery finds with
    /// that checkpoint. Only the log start may differ, up to the remaining checkpoint.
    ///
    /// Panics if the open fails or the state is wrong.
    pub fn open_degraded(&mut self, intact: &Content, what: &str) -> Recovered {
        let recovered = match self.try_open() {
            Ok(recovered) => recovered,
            Err(error) => panic!("{what}: rejected: {error}"),
        };
        let found = self.read_content(&recovered);
        let applied = recovered.checkpoint.map_or(0, |info| info.at.index);
        assert!(found.start.index <= applied, "{what}: the log starts at {}", found.start);
        assert_eq!((found.last(), found.hard_state), (intact.last(), intact.hard_state), "{what}");
        let common = found.start.index.max(intact.start.index) + 1..;
        assert!(found.entries.range(common.clone()).eq(intact.entries.range(common)), "{what}");
        check_runs(&found, &recovered.terms);
        assert_eq!(recovered.marked, found.marked_after(applied), "{what}: marked entries");
        self.oracle = Oracle::starting_from(found);
        self.checkpoint = recovered.checkpoint;
        self.model = self.model_at(applied);
        recovered
    }

    /// Like [`World::open_and_check`], but makes the next log write open a new segment, as after a
    /// torn write.
    pub fn open_and_roll(&mut self, what: &str) -> Recovered {
        let recovered = self.open_and_check(what);
        // The check's reads may have given the log time to begin a NOTE frame.
        self.turn_until("the NOTE frame", |world| world.engine().in_flight() == 0);
        self.roll();
        recovered
    }

    /// Makes the next log write open a new segment.
    pub fn roll(&mut self) {
        self.engine().end_segment();
    }

    /// Checks the recovered state by reading back the whole log and loading the checkpoint.
    pub fn check(&mut self, recovered: &Recovered, what: &str) {
        let known = self.checkpoint.map_or(0, |info| info.at.index);
        let found = recovered.checkpoint.map_or(0, |info| info.at.index);
        assert!(
            found >= known,
            "{what}: checkpoint {known} was durable, but recovery found {found}"
        );
        if let Some(info) = recovered.checkpoint {
            self.check_body(&info);
        }
        let content = self.read_content(recovered);
        assert_eq!(content.last(), recovered.last, "{what}");
        if let Some(CheckpointInfo { at, .. }) = recovered.checkpoint {
            assert_eq!(
                content.term_at(at.index),
                Some(at.term),
                "{what}: the log contradicts {at}"
            );
        }
        check_runs(&content, &recovered.terms);
        assert_eq!(recovered.marked, content.marked_after(found), "{what}: marked entries");
        self.oracle.recovered(&content, recovered.checkpoint, what);
        self.checkpoint = recovered.checkpoint;
        let applied = self.checkpoint.map_or(0, |info| info.at.index);
        self.model = self.model_at(applied);
    }

    /// Returns the test's model of the application state, as saved for the checkpoint at `index`.
    /// Returns an empty state if the test saved none.
    fn model_at(&self, index: u64) -> ModelState {
        let known = self.checkpoint_models.get(&index).cloned();
        known.unwrap_or_else(|| ModelState::of_snapshot(index, Vec::new()))
    }

    fn check_body(&mut self, info: &CheckpointInfo) {
        let mut body = Vec::new();
        let engine = self.engine();
        engine
            .load_checkpoint(info, &mut |bytes| {
                body.extend_from_slice(bytes);
                Ok(())
            })
            .expect("a checkpoint that was recovered can be loaded");
        assert_eq!(body, body_of(info.at, body.len()), "the body of {info:?}");
    }

    /// Returns whether the entry at `at` would survive if power failed now and all unsynced data
    /// were lost.
    pub fn survives_power_loss(&self, at: Position) -> bool {
        let copy = SimDisk::new(self.seed, SimFaults::none());
        copy.restore(&self.disk.snapshot());
        copy.crash_drop_all();
        let options = Options { seed: [self.seed, u64::MAX], ..self.options.clone() };
        let opened = open(copy.handle(), Path::new("data"), options, IDENTITY);
        let Recovered { log_start, last, terms, .. } =
            opened.expect("the disk is intact").recovered;
        let run = terms.iter().rev().find(|run| run.1 <= at.index);
        at == log_start || at.index <= last.index && run.is_some_and(|run| run.0 == at.term)
    }

    /// Reads all recovered entries.
    pub fn read_content(&mut self, recovered: &Recovered) -> Content {
        let mut content = Content {
            hard_state: recovered.hard_state,
            start: recovered.log_start,
            ..Content::default()
        };
        let mut next = recovered.log_start.index + 1;
        while next <= recovered.last.index {
            let entries = self.read(next, recovered.last.index, 300_000).expect("a stored entry");
            next = entries.last().expect("never empty").index + 1;
            content.entries.extend(entries.into_iter().map(|entry| (entry.index, entry)));
        }
        content
    }

    /// Reads entries and waits for the result.
    pub fn read(&mut self, first: u64, last: u64, bytes: usize) -> Result<Vec<Entry>, ReadError> {
        self.engine().read_entries(77, first, last, bytes);
        loop {
            let at = self.events.iter().position(|event| matches!(event, Event::Entries { .. }));
            if let Some(at) = at
                && let Event::Entries { result, .. } = self.events.remove(at)
            {
                return result;
            }
            self.turn().expect("a read does not halt the engine");
        }
    }

    /// Reads values and waits for the results.
    pub fn read_values(&mut self, wanted: Vec<ValueRequest>) -> Vec<Result<Bytes, ReadError>> {
        self.read_values_with(wanted, CachePolicy::Again)
    }

    /// Like [`World::read_values`], with the given cache `policy`.
    pub fn read_values_with(
        &mut self,
        wanted: Vec<ValueRequest>,
        policy: CachePolicy,
    ) -> Vec<Result<Bytes, ReadError>> {
        self.engine().read_values(79, wanted, policy);
        loop {
            let is_match = |event: &Event| matches!(event, Event::Values { .. });
            if let Some(at) = self.events.iter().position(is_match)
                && let Event::Values { results, .. } = self.events.remove(at)
            {
                return results;
            }
            self.turn().expect("a read does not halt the engine");
        }
    }

    /// Returns the test's model of the application state after applying the log up to `index`, or
    /// `None` if an entry has no disk location yet.
    ///
    /// Requires: `index` is not below the applied index.
    pub(super) fn model_after(&mut self, index: u64) -> Option<ModelState> {
        let mut model = self.model.clone();
        let entries = self.oracle.newest().entries;
        for next in model.applied + 1..=index {
            model.apply(self.engine().location(next)?, &entries.get(&next)?.payload);
        }
        Some(model)
    }

    /// Updates the statistics on log file reuse. Does so only while the test records disk states
    /// for simulated power losses.
    pub(super) fn count_slots(&mut self) {
        if self.recorder.is_some() {
            let live = self.model.slots();
            self.slot_stats.take(&self.disk, IDENTITY.log_id, &self.options, &live);
        }
    }

    /// Runs one garbage collection step, if one is due. The step updates the locations of moved
    /// values in the test's model of the application state.
    pub(super) fn clean(&mut self) {
        let now_us = self.disk.now_us();
        let engine = self.engine.as_mut().expect("the engine runs");
        if engine.is_cleaning_due(now_us) {
            let before = self.model.slots();
            engine.clean(&mut self.model);
            let after = self.model.slots();
            self.slot_stats.emptied(before.difference(&after).copied());
        }
    }

    /// Checks that every value of the model state and of each retained checkpoint is readable at
    /// its recorded location (invariant I9). Also checks that every unapplied entry has a location,
    /// because a state machine relies on these locations when it replays the log (invariant I8).
    pub(super) fn check_values(&mut self, what: &str) {
        let kept = self.engine().checkpoints().to_vec();
        let kept = kept.iter().map(|info| self.model_at(info.at.index));
        let mut checkpoint_models: Vec<ModelState> = kept.chain([self.model.clone()]).collect();
        // Load the stored files (parts) of an incoming snapshot. The body of each part is an ID,
        // which is the part's key in `self.checkpoint_models`.
        let mut bodies = Vec::new();
        let loaded = self.engine().load_parts(&mut |body| bodies.push(body.to_vec()));
        assert_eq!(loaded, Ok(()), "{what}: a part is corrupt");
        checkpoint_models.extend(bodies.into_iter().map(|body| {
            let name = body.try_into().expect("a part was written completely");
            self.checkpoint_models[&u64::from_le_bytes(name)].clone()
        }));
        let mut values: Vec<Value> =
            checkpoint_models.iter().flat_map(ModelState::values).cloned().collect();
        let entries = self.oracle.certain().entries;
        for (index, Entry { payload, .. }) in entries.range(self.model.applied + 1..) {
            let Some(place) = self.engine().location(*index) else {
                panic!("{what}: entry {index} after {} has no location", self.model.applied);
            };
            values.extend(Value::of(place, payload));
        }
        let wanted = values.iter().map(|value| value.wanted.clone()).collect();
        for (result, value) in self.read_values(wanted).into_iter().zip(&values) {
            match result {
                Ok(bytes) => assert!(bytes == value.bytes, "{what}: {:?}", value.wanted),
                Err(error) => panic!("{what}: {:?}: {error}", value.wanted),
            }
        }
    }

    /// Appends a batch of snapshot values and waits for its location.
    pub fn place_values(&mut self, batch: ValueBatch) -> Location {
        let appended = self.engine().append_values(batch);
        loop {
            let is_match = |event: &Event| matches!(event, Event::ValuesPlaced { .. });
            if let Some(at) = self.events.iter().position(is_match)
                && let Event::ValuesPlaced { id, location } = self.events.remove(at)
            {
                assert_eq!(id, appended, "batches become durable in order");
                return location;
            }
            self.turn().expect("values do not halt the engine");
        }
    }

    /// Reads from a checkpoint's body and waits for the result.
    pub fn read_body(&mut self, index: u64, offset: u64, bytes: usize) -> Result<Bytes, ReadError> {
        self.engine().read_checkpoint(78, index, offset, bytes);
        loop {
            let is_match = |event: &Event| matches!(event, Event::CheckpointBytes { .. });
            if let Some(at) = self.events.iter().position(is_match)
                && let Event::CheckpointBytes { result, .. } = self.events.remove(at)
            {
                return result;
            }
            self.turn().expect("a read does not halt the engine");
        }
    }

    /// Advances simulated time to the next disk completion or timer, then runs one iteration of the
    /// engine's event loop.
    pub fn turn(&mut self) -> Result<(), EngineError> {
        let now_us = self.disk.now_us();
        let due = [self.disk.next_due(), self.engine().next_due_us()];
        match due.into_iter().flatten().min() {
            Some(due) => self.disk.advance(due.max(now_us)),
            None => self.disk.advance(now_us + 1),
        }
        self.turn_now()
    }

    /// Runs one iteration of the engine's event loop without advancing simulated time.
    pub fn turn_now(&mut self) -> Result<(), EngineError> {
        self.turns += 1;
        assert!(self.turns <= TURNS_PER_OPEN_MAX, "the engine is stuck");
        let now_us = self.disk.now_us();
        if self.adds_tail_file {
            self.engine().add_tail_file(now_us);
        }
        let mut events = Vec::new();
        let result = self.engine().turn(now_us, &mut events);
        for event in events {
            self.note(&event);
            self.events.push(event);
        }
        if let Some(recorder) = &self.recorder {
            recorder.expect(self.expected(), false);
            recorder.note(&self.disk);
        }
        result
    }

    fn note(&mut self, event: &Event) {
        match event {
            Event::Durable { write } => self.oracle.durable(*write),
            // A part of an incoming snapshot is not a checkpoint that recovery can restore.
            Event::CheckpointDurable { origin, info } if *origin != CheckpointOrigin::Part => {
                self.checkpoint = Some(*info);
            }
            Event::CheckpointDurable { .. }
            | Event::Entries { .. }
            | Event::Values { .. }
            | Event::ValuesPlaced { .. }
            | Event::CheckpointFailed { .. }
            | Event::CheckpointBytes { .. }
            | Event::LogStart { .. }
            | Event::Repaired { .. }
            | Event::RoomChanged(_)
            | Event::Damaged(_)
            | Event::SlowWrite { .. } => {}
        }
    }

    /// Runs the engine until every write is durable and a later frame on disk records that fact.
    pub fn settle(&mut self) {
        self.turn_until("settle", |world| world.engine().is_idle());
        assert!(self.oracle.is_settled());
    }

    /// Runs the engine until `done` returns true.
    ///
    /// Panics if the engine halts or `TURNS_MAX` event-loop iterations pass first.
    pub fn turn_until(&mut self, what: &str, mut done: impl FnMut(&mut World) -> bool) {
        for _ in 0..TURNS_MAX {
            if done(self) {
                return;
            }
            if let Err(error) = self.turn() {
                panic!("{what}: {error}");
            }
        }
        panic!("{what}: the engine is stuck");
    }

    /// Appends a write to the engine, and records it in the oracle, which tracks what recovery must
    /// find.
    pub fn append(
        &mut self,
        hard_state: Option<HardState>,
        reset: Option<Position>,
        entries: Vec<Entry>,
    ) {
        let write = self.oracle.next_write();
        let append = Append { write, hard_state, reset, repairs: Vec::new(), entries };
        self.oracle.append(&append);
        self.engine().append(append);
    }

    /// Appends replacement copies of corrupt entries. Repairs do not change the log content that
    /// the test expects recovery to find.
    pub fn repair(&mut self, repairs: Vec<Entry>) {
        let append = Append { write: self.oracle.next_write(), repairs, ..Append::default() };
        self.oracle.append(&append);
        self.engine().append(append);
    }

    /// Appends `count` entries of `bytes` each after index `after`, in `term`.
    pub fn append_after(&mut self, after: u64, term: u64, count: u64, bytes: usize) {
        let write = self.oracle.next_write();
        let entries = (after + 1..=after + count).map(|index| {
            let payload = payload(write, Position { index, term }, bytes);
            Entry { index, term, kind: kind_of(index, term), payload }
        });
        self.append(None, None, entries.collect());
    }

    /// Appends `count` entries of `bytes` each to the end of the log.
    pub fn append_entries(&mut self, term: u64, count: u64, bytes: usize) {
        let after = self.engine().status().last.index;
        self.append_after(after, term, count, bytes);
    }

    /// Appends a new term and vote.
    pub fn vote(&mut self, term: u64, vote: u64) {
        self.append(Some(HardState { term, vote }), None, Vec::new());
    }

    /// Begins a checkpoint whose values are stored in the log files `self.slots`. The caller pushes
    /// the body.
    pub fn checkpoint_begin(
        &mut self,
        at: Position,
        origin: CheckpointOrigin,
    ) -> Result<(), CheckpointError> {
        let slots = self.slots.clone();
        let slots = self.engine().value_slots(slots);
        self.engine().checkpoint_begin(at, origin, 1 << 16, slots)
    }

    /// Pushes as much of a test checkpoint's body as the engine accepts. Returns whether the body
    /// is complete.
    pub fn checkpoint_push(
        &mut self,
        at: Position,
        origin: CheckpointOrigin,
        pushed: &mut usize,
        body_bytes: usize,
    ) -> bool {
        let body = body_of(at, body_bytes);
        let count = self.engine().checkpoint_room(origin).min(body_bytes - *pushed);
        let part = &body[*pushed..*pushed + count];
        self.engine().checkpoint_push(origin, part);
        *pushed += count;
        if *pushed == body_bytes {
            self.engine().checkpoint_finish(origin);
        }
        *pushed == body_bytes
    }

    /// Writes a checkpoint and waits until it is durable or fails.
    pub fn checkpoint(
        &mut self,
        at: Position,
        origin: CheckpointOrigin,
        body_bytes: usize,
    ) -> Result<CheckpointInfo, CheckpointError> {
        self.checkpoint_begin(at, origin)?;
        let (mut pushed, mut is_complete) = (0, false);
        for _ in 0..TURNS_MAX {
            is_complete = is_complete || self.checkpoint_push(at, origin, &mut pushed, body_bytes);
            self.turn().expect("the disk is healthy");
            let ended = self.events.iter().position(|event| {
                matches!(event, Event::CheckpointDurable { .. } | Event::CheckpointFailed { .. })
            });
            if let Some(ended) = ended {
                if let Event::CheckpointFailed { error, .. } = self.events.remove(ended) {
                    return Err(error);
                }
                return Ok(self.checkpoint.expect("the checkpoint was reported durable"));
            }
        }
        panic!("the checkpoint at {at} never completes");
    }

    /// Waits until the log is durable, then writes a local checkpoint at its last entry.
    pub fn checkpoint_here(&mut self) -> CheckpointInfo {
        self.settle();
        let at = self.oracle.certain().last();
        self.checkpoint(at, CheckpointOrigin::Local, 5_000).expect("the disk has space")
    }

    /// Installs a snapshot at `at` and resets the log to it.
    pub fn install(&mut self, at: Position, body_bytes: usize) -> CheckpointInfo {
        let info = self.checkpoint(at, CheckpointOrigin::Installed, body_bytes).expect("room");
        self.append(None, Some(at), Vec::new());
        info
    }
}

fn check_runs(content: &Content, runs: &[(u64, u64)]) {
    let mut expected: Vec<(u64, u64)> = Vec::new();
    for entry in content.entries.values() {
        if expected.last().is_none_or(|run| run.0 != entry.term) {
            expected.push((entry.term, entry.index));
        }
    }
    assert_eq!(runs, expected, "term runs");
}

/// The deterministic body of the test checkpoint at `at`.
pub fn body_of(at: Position, bytes: usize) -> Vec<u8> {
    payload(0, at, bytes).to_vec()
}
