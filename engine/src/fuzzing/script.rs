//! Interprets a script of writes, checkpoints and crashes, two bytes per step. For any script,
//! recovery must find every acknowledged write.

use crate::disk::simulated::{Fate, SimFaults, Unsynced};
use crate::error::CheckpointError;
use crate::event::Event;
use crate::options::Options;
use crate::types::{CheckpointOrigin, HardState, Position, ValueSlots};

use super::model::ModelState;
use super::snapshot::Snapshot;
use super::world::{World, small_options};

// Checkpoints contain only committed entries, so scripts never replace an entry that is in a
// durable or pending checkpoint.

/// Maximum steps per script. Further input is ignored.
pub(super) const STEPS_MAX: usize = 48;
/// The threshold for delayed checkpoints in test scripts. If the argument of a checkpoint step
/// exceeds it, the script waits between capturing the state and starting the checkpoint file.
const LATE_FROM: u64 = 200;
/// The threshold for aborted snapshots in test scripts. If the argument of a snapshot step is at
/// least this value, the script aborts the transfer.
const ABORTED_FROM: u8 = 192;
/// The scrubber's rate in test scripts: scrubbing one chunk takes as long as about a dozen log
/// writes.
const SCRUB_BYTES_PER_SECOND: u64 = 256 << 20;

/// A tag bit for the IDs of partially received snapshots. It keeps those IDs distinct from
/// checkpoint indices, because both are keys in `World::checkpoint_models`.
const PART: u64 = 1 << 63;

/// Runs a script, then crashes and reopens the directory.
///
/// Panics if an acknowledged write is lost, the recovered log is not a prefix of the appended
/// writes, or an open fails although no durable data was lost.
pub fn run_script(script: &[u8]) {
    run(script, Options { clean_below_percent: 0, ..small_options() });
}

/// Like [`run_script`], with garbage collection and log files small enough to trigger it.
pub fn run_script_cleaned(script: &[u8]) {
    run(script, Options { slot_bytes: 64 << 10, frame_bytes_max: 12 << 10, ..cleaning_options() });
}

/// Like [`run_script`], with the scrubber running.
///
/// Also panics if the scrubber reports corruption, because the disk is healthy.
pub fn run_script_scrubbed(script: &[u8]) {
    let scrub_bytes_per_second = SCRUB_BYTES_PER_SECOND;
    run(script, Options { scrub_bytes_per_second, clean_below_percent: 0, ..small_options() });
}

/// Options that enable garbage collection with practically no rate limit.
pub(super) fn cleaning_options() -> Options {
    Options { clean_below_percent: 70, clean_bytes_per_second: 1 << 30, ..small_options() }
}

/// Adds the options with which a node recovers: old log is deferred, and the rest stays in memory.
pub(super) fn deferring(options: Options) -> Options {
    Options {
        defers_verification: true,
        caches_segments: true,
        replay_bytes_max: 1 << 20,
        ..options
    }
}

/// Runs a script. Recovery defers old log unless bit 1 of the first step's argument is set. Bit 2
/// lets the engine return log files, and bit 3 gives it a tail file.
fn run(script: &[u8], options: Options) {
    let defers = script.get(1).is_none_or(|amount| amount & 2 == 0);
    let options = if defers { deferring(options) } else { options };
    let world = World::new(script.len() as u64, options, SimFaults::none());
    let mut world = world.encrypted_if(is_encrypted(script));
    world.returns_slots = script.get(1).is_some_and(|amount| amount & 4 != 0);
    world.adds_tail_file = script.get(1).is_some_and(|amount| amount & 8 != 0);
    run_steps(&mut world, script);
    world.open_and_check("an open after a clean one");
}

/// Whether a script runs in an encrypted directory: if the argument of its first step is odd.
pub(super) fn is_encrypted(script: &[u8]) -> bool {
    script.get(1).is_some_and(|amount| amount % 2 == 1)
}

/// Opens a new directory, runs a script and crashes.
pub(super) fn run_steps(world: &mut World, script: &[u8]) {
    world.open_and_check("first open");
    continue_run(world, script);
}

/// Runs a script on an open engine, then crashes.
pub(super) fn continue_run(world: &mut World, script: &[u8]) {
    let mut runner = Runner::resume(world);
    for (number, step) in script.as_chunks::<2>().0.iter().take(STEPS_MAX).enumerate() {
        runner.step(world, step[0], step[1], number);
        world.count_slots();
    }
    runner.crash(world, 5, 0);
}

#[derive(Default)]
pub(super) struct Runner {
    term: u64,
    /// The number of snapshots that the test script has received so far. It makes the payloads of
    /// each snapshot unique.
    snapshots: u64,
    /// The incoming snapshot whose values are being written, and how many entries it is ahead of
    /// the log.
    incoming: Option<(Snapshot, u64)>,
    /// The checkpoint in progress: position, origin and bytes pushed.
    pushing: Option<(Position, CheckpointOrigin, usize)>,
    /// Whether the test script also stores the incoming snapshot as a part
    /// ([`CheckpointOrigin::Part`]), a file from which an interrupted transfer can resume.
    keeps_part: bool,
    /// Event-loop iterations left until the incoming snapshot is aborted.
    abort_in: Option<u64>,
    /// Position of a durable snapshot to which the log has not been reset yet.
    pending_reset: Option<Position>,
}

/// The body size of test checkpoints: 70,000 bytes, which is more than one 64 KiB block, or 700
/// bytes if the log files are smaller than 1 MiB.
fn body_bytes(world: &World) -> usize {
    if world.options.slot_bytes < 1 << 20 { 700 } else { 70_000 }
}

impl Runner {
    /// Creates a runner for test scripts that continues the recovered log as leader of a new term.
    pub(super) fn resume(world: &mut World) -> Runner {
        let last = world.engine().status().last;
        let term = world.oracle.certain().hard_state.term.max(last.term) + 1;
        Runner { term, ..Runner::default() }
    }

    pub(super) fn step(&mut self, world: &mut World, op: u8, amount: u8, number: usize) {
        let many = u64::from(amount);
        match op % 16 {
            0..=2 if op >= 96 && world.adds_tail_file => self.trickle(world, amount),
            0..=3 => world.append_entries(self.term, many % 5 + 1, usize::from(amount) * 9),
            4 => self.append_one(world, usize::from(amount) * 900),
            5 => self.replace(world, many),
            6 => self.vote(world, many),
            7..=9 => self.turns(world, many % 12 + 1),
            10 => self.turns(world, 60 + many),
            11 => self.begin(world, many),
            12 => self.receive(world, amount),
            13 => self.fill(world, many),
            _ => self.crash(world, amount, number),
        }
    }

    /// Replaces a suffix of the log with entries of a new term. Never replaces an entry that is
    /// applied or checkpointed.
    fn replace(&mut self, world: &mut World, back: u64) {
        self.term += 1;
        let last = world.engine().status().last.index;
        let newest = world.engine().checkpoints().first().map_or(0, |info| info.at.index);
        let begun = self.pushing.map_or(0, |(at, ..)| at.index.min(last));
        let floor = newest.min(last).max(begun).max(world.model.applied);
        world.append_after(last.saturating_sub(back % 7).max(floor), self.term, back % 3 + 1, 40);
    }

    fn vote(&mut self, world: &mut World, vote: u64) {
        self.term += vote % 2;
        world.append(Some(HardState { term: self.term, vote }), None, Vec::new());
    }

    /// Appends one entry of `bytes`, capped at the maximum entry size.
    fn append_one(&mut self, world: &mut World, bytes: usize) {
        let bytes = bytes.min(world.engine().entry_bytes_max());
        world.append_entries(self.term, 1, bytes);
    }

    /// Appends small entries one by one, so that they join the open frame.
    fn trickle(&mut self, world: &mut World, amount: u8) {
        for count in 0..=amount % 8 {
            world.append_entries(self.term, 1, usize::from(amount) * usize::from(count % 4));
            self.turns(world, 2 + u64::from(amount % 3));
        }
    }

    /// Appends enough large entries to fill and reuse log files.
    fn fill(&mut self, world: &mut World, amount: u64) {
        for _ in 0..=amount % 8 {
            self.append_one(world, 200_000);
            self.turns(world, 3);
        }
    }

    fn turns(&mut self, world: &mut World, count: u64) {
        for _ in 0..count {
            world.turn().expect("the disk is healthy");
            world.clean();
            for event in std::mem::take(&mut world.events) {
                self.take(world, &event);
            }
            self.abort_if_due(world);
            self.push(world);
            self.reset_if_durable(world);
        }
    }

    fn take(&mut self, world: &mut World, event: &Event) {
        // The disk is healthy, so the scrubber must find nothing.
        assert!(!matches!(event, Event::Damaged(_)), "{event:?}");
        if let Event::ValuesPlaced { id, location } = event {
            self.incoming.iter_mut().for_each(|(snapshot, _)| snapshot.place(*id, *location));
            self.begin_if_arrived(world);
        }
        if let Event::CheckpointFailed { origin, .. } = event
            && *origin != CheckpointOrigin::Part
        {
            // On a healthy disk, a checkpoint fails only because the script aborted it.
            self.pushing = None;
        }
    }

    fn is_checkpointing(&self) -> bool {
        self.incoming.is_some() || self.pushing.is_some() || self.pending_reset.is_some()
    }

    /// Begins a local checkpoint. If `amount` exceeds `LATE_FROM`, the start is delayed: after the
    /// state is captured, `amount - LATE_FROM` event-loop iterations run before the checkpoint file
    /// is created.
    fn begin(&mut self, world: &mut World, amount: u64) {
        if self.is_checkpointing() {
            return;
        }
        // Submit queued writes first, because checkpoints at entries in flight are the interesting
        // case.
        world.turn_now().expect("the disk is healthy");
        let at = applied(world, amount);
        // Compute the model's state at `at`. Skip the checkpoint if the engine has not yet assigned
        // a disk location to every entry up to `at`, because the model needs those locations.
        let Some(model) = world.model_after(at.index) else { return };
        let slots = capture(world, &model);
        world.model = model.clone();
        self.turns(world, amount.saturating_sub(LATE_FROM));
        let is_acknowledged = world.oracle.certain().term_at(at.index) == Some(at.term);
        match self.begin_of(world, at, CheckpointOrigin::Local, model, slots) {
            Ok(()) => {
                assert!(
                    world.survives_power_loss(at),
                    "the checkpoint at {at} is ahead of the durable log"
                );
            }
            Err(CheckpointError::NotDurable { .. }) => {
                // The engine may reject the checkpoint as not durable only if the entry at `at` is
                // unacknowledged or is being replaced. While the replacing write is in flight,
                // either version of the entry may be the durable one.
                let is_settled = is_acknowledged && !world.oracle.is_being_replaced(at.index);
                assert!(!is_settled, "{at} is acknowledged but not durable");
            }
            Err(_) => {}
        }
    }

    fn begin_of(
        &mut self,
        world: &mut World,
        at: Position,
        origin: CheckpointOrigin,
        model: ModelState,
        slots: ValueSlots,
    ) -> Result<(), CheckpointError> {
        world.engine().checkpoint_begin(at, origin, 1 << 16, slots)?;
        world.checkpoint_models.insert(at.index, model);
        self.pushing = Some((at, origin, 0));
        Ok(())
    }

    /// Receives a snapshot from a peer. A large `amount` aborts the transfer after some event-loop
    /// iterations, at whatever stage it has reached.
    fn receive(&mut self, world: &mut World, amount: u8) {
        if self.is_checkpointing() {
            return;
        }
        self.snapshots += 1;
        let name = Position { index: self.snapshots, term: self.term };
        let (count, bytes) = (u64::from(amount % 5) * 3, usize::from(amount) * 61);
        let snapshot = Snapshot::queue(world, name, count, bytes);
        self.incoming = Some((snapshot, u64::from(amount % 9 + 1)));
        self.keeps_part = amount % 4 == 3;
        self.abort_in = (amount >= ABORTED_FROM).then_some(u64::from(amount % 32));
        self.begin_if_arrived(world);
    }

    fn begin_if_arrived(&mut self, world: &mut World) {
        let arrived = self.incoming.take_if(|(snapshot, _)| snapshot.is_placed());
        let Some((snapshot, ahead)) = arrived else { return };
        let index = world.engine().status().last.index + ahead;
        let at = Position { index, term: self.term };
        let model = snapshot.into_model(index);
        let slots = capture(world, &model);
        // Delete any partially received snapshot that recovery found, because parts of two
        // snapshots must not mix.
        world.engine().drop_parts();
        if self.keeps_part {
            keep_part(world, at, &model);
        }
        if self.begin_of(world, at, CheckpointOrigin::Installed, model, slots).is_err() {
            world.engine().drop_parts();
            world.engine().drop_snapshot_values();
        }
    }

    fn abort_if_due(&mut self, world: &mut World) {
        match &mut self.abort_in {
            Some(0) => {
                (self.abort_in, self.incoming) = (None, None);
                world.engine().checkpoint_abort(CheckpointOrigin::Installed);
                world.engine().drop_parts();
                world.engine().drop_snapshot_values();
            }
            Some(turns) => *turns -= 1,
            None => {}
        }
    }

    fn push(&mut self, world: &mut World) {
        if let Some((at, origin, mut pushed)) = self.pushing {
            let bytes = body_bytes(world);
            let is_complete =
                pushed == bytes || world.checkpoint_push(at, origin, &mut pushed, bytes);
            self.pushing = Some((at, origin, pushed));
            if is_complete && world.checkpoint.is_some_and(|info| info.at == at) {
                (self.pushing, self.abort_in) = (None, None);
                let is_installed = origin == CheckpointOrigin::Installed;
                self.pending_reset = is_installed.then_some(at);
            }
        }
    }

    /// Resets the log to an installed snapshot, once that snapshot is durable.
    fn reset_if_durable(&mut self, world: &mut World) {
        if let Some(at) = self.pending_reset.take() {
            world.append(None, Some(at), Vec::new());
            world.model = world.checkpoint_models[&at.index].clone();
            world.engine().drop_parts();
        }
    }

    /// Cuts the power or kills only the process, then reopens the directory. `chance` selects
    /// whether the unsynced changes all survive, are all lost, or have random outcomes.
    pub(super) fn crash(&mut self, world: &mut World, chance: u8, number: usize) {
        let mut state = u64::from(chance) << 8 | number as u64;
        if chance % 8 == 7 {
            world.disk.kill();
        } else {
            world.disk.crash_with(|unsynced| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                fate(chance, state >> 33, unsynced)
            });
        }
        self.reopen(world, "an open after a crash");
    }

    /// Reopens and checks the directory, and discards the operations that were in progress.
    pub(super) fn reopen(&mut self, world: &mut World, what: &str) {
        world.open_and_check(what);
        world.check_values(what);
        *self = Runner { term: self.term, snapshots: self.snapshots, ..Runner::default() };
        let status = world.engine().status();
        self.term = self.term.max(status.last.term) + 1;
    }
}

/// Stores a whole snapshot as one part, a file from which an interrupted transfer can resume. The
/// part's body is a unique ID that identifies the snapshot. The index would not be enough: another
/// snapshot may arrive at the same index, and a crash may bring back a deleted part.
fn keep_part(world: &mut World, at: Position, model: &ModelState) {
    let (slots, origin) = (capture(world, model), CheckpointOrigin::Part);
    if world.engine().checkpoint_begin(at, origin, 1 << 12, slots).is_ok() {
        let name = PART | world.checkpoint_models.len() as u64;
        world.checkpoint_models.insert(name, model.clone());
        world.engine().checkpoint_push(origin, &name.to_le_bytes());
        world.engine().checkpoint_finish(origin);
    }
}

/// Tells the engine that `model` is captured for a checkpoint, and which log files store its
/// values.
fn capture(world: &mut World, model: &ModelState) -> ValueSlots {
    world.engine().value_slots(model.slots().into_iter().collect())
}

/// Picks a position near the end of the log for the model to apply up to. The entry need not be
/// durable locally, because other nodes may have committed it.
fn applied(world: &World, back: u64) -> Position {
    let newest = world.oracle.newest();
    let last = newest.last().index;
    let index = last.saturating_sub(back % 4).max(newest.start.index).max(world.model.applied);
    let term = newest.term_at(index).expect("the log is contiguous from start to end");
    Position { index, term }
}

fn fate(chance: u8, draw: u64, unsynced: &Unsynced) -> Fate {
    let is_sector = matches!(unsynced, Unsynced::Sector { .. });
    match (chance % 8, draw % 5) {
        (0, _) | (2.., 0 | 1) => Fate::New,
        (1, _) | (_, 2) => Fate::Old,
        (_, 3) if is_sector => Fate::Garbage,
        (_, 4) if is_sector => Fate::Zero,
        _ => Fate::Old,
    }
}
