//! Crash images. Runs a scripted scenario once and, at each crash point (including those within an
//! open), generates the disk states that a power loss could leave. Each image is opened and
//! checked.
//!
//! If at most [`EXHAUSTIVE_MAX`] unsynced sectors, file sizes and names differ from their durable
//! state, every subset of them is an image. Larger sets, and sectors that turn into garbage or
//! zeros, are sampled from a seed.
//!
//! | Invariant | Property of an image | Checked by |
//! |---|---|---|
//! | I4 | Contains every acknowledged write | [`Oracle::recovered`](super::Oracle::recovered) |
//! | I5 | Is a prefix of the appended entries and hard states | `Oracle::recovered` |
//! | I6 | Has no data from a slot's earlier use (payloads encode write, index and term) | `Oracle::recovered` |
//! | I8 | Gives each entry after the checkpoint the same location as a full replay | `World::check_values` |
//! | I9 | Has each retained checkpoint's values at their recorded locations, despite garbage collection | `World::check_values` |
//! | I10 | Recovers identically after a power loss during the open | [`Explorer::cut_in_open`] |
//! | I4, I8, I9 | Has the same log with either checkpoint corrupt or missing | [`Explorer::lose_checkpoint`] |
//! | I9, I8 | Still passes after free slots are reused | [`Explorer::continue_run`] |
//!
//! `engine/src/log.rs` asserts I1 to I3, and each recovery checks them for every frame. The
//! `damage` and `faults` tests cover I7 and I11.

use std::fmt;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use crate::disk::simulated::{Fate, SimFaults, Unsynced};
use crate::format::checkpoint_path;
use crate::opening::inspect::{Dumped, dump_with};
use crate::options::Options;
use crate::random::Random;
use crate::report::Recovered;
use crate::types::CheckpointInfo;

use super::oracle::Content;
use super::points::{CrashPoint, Recorder};
use super::script::{cleaning_options, continue_run, deferring, run_steps};
use super::slot_stats::{SlotStats, is_returning};
use super::world::World;

/// The limit for exhaustive crash testing. If at most this many changes (sectors, file sizes and
/// names) are unsynced, the test tries every combination of surviving changes.
const EXHAUSTIVE_MAX: usize = 12;
/// The number of random power-loss outcomes to try at each crash point. `DRAWS` applies if there
/// are too many unsynced changes to try every combination. Otherwise `DRAWS_IF_EXHAUSTIVE` applies.
const DRAWS: u64 = 256;
const DRAWS_IF_EXHAUSTIVE: u64 = 24;
/// Expensive checks run on only every nth crash image (disk state after a power loss). These three
/// constants give n for each check: a second power loss during recovery, reading all values, and
/// appending more entries.
const CUT_IN_OPEN_EVERY: u64 = 16;
const VALUES_EVERY: u64 = 8;
const CONTINUE_EVERY: u64 = 64;
/// A bit in the header of a checkpoint. Recovery reads the headers of both checkpoints.
const CHECKPOINT_HEADER_BIT: u64 = 100 * 8;
/// A test script that fills log files before and after a checkpoint, so that freed files are
/// reused.
const REUSE_SLOTS_SCRIPT: [u8; 8] = [13, 7, 11, 0, 10, 0, 13, 7];

/// Selects what happens to the unsynced data in a simulated power loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Choice {
    /// A bit mask: the nth unsynced change survives the power loss if bit n is set.
    Subset(u64),
    /// Random outcomes from this seed, including garbage, zeros and older versions of a sector.
    Draw(u64),
}

impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Choice::Subset(mask) => write!(f, "subset:{mask:x}"),
            Choice::Draw(seed) => write!(f, "draw:{seed:x}"),
        }
    }
}

/// Counts of the crash images (disk states after a simulated power loss) that were tried, and of
/// their outcomes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Counters {
    /// Number of scripted workloads that were run.
    pub scenarios: u64,
    /// Scenarios that ran in an encrypted directory.
    pub scenarios_encrypted: u64,
    /// Number of moments at which a power loss was simulated.
    pub points: u64,
    /// Number of simulated power losses that occurred while the engine was opening its directory.
    pub points_in_open: u64,
    /// Number of crash points (moments of power loss) at which every combination of surviving
    /// unsynced changes was tried.
    pub points_exhausted: u64,
    /// Post-crash disk states that were recovered and checked.
    pub images: u64,
    /// Number of post-crash disk states whose log ended with a complete write.
    pub whole: u64,
    /// Number of post-crash disk states in which recovery truncated a torn write.
    pub torn: u64,
    /// Number of post-crash disk states in which recovery reset the log to a peer's snapshot.
    pub replaced: u64,
    /// Number of post-crash disk states in which recovery left old log unread.
    pub deferred: u64,
    /// Number of post-crash disk states that were also tested with a second power loss during
    /// recovery.
    pub cut_in_open: u64,
    /// Number of post-crash disk states whose stored values were all read back after recovery.
    pub values_read: u64,
    /// Number of post-crash disk states that were recovered, appended to, and recovered again.
    pub gone_on: u64,
    /// Number of times that a post-crash disk state was opened without one of its checkpoints.
    pub fallbacks: u64,
    /// Fallbacks in which the newest segment header named log whose files had been reused.
    pub fallbacks_after_reuse: u64,
    /// Scenarios in which the garbage collector emptied at least one log file.
    pub scenarios_cleaned: u64,
    /// Log files that the garbage collector emptied.
    pub slots_cleaned: u64,
    /// Log files that were reused after the garbage collector emptied them.
    pub cleaned_reused: u64,
    /// Log files that were reused after holding a value segment, which stores values outside log
    /// entries.
    pub values_reused: u64,
    /// Log files that were returned to the file system.
    pub slots_returned: u64,
    /// Returned log files that were created again.
    pub slots_recreated: u64,
    /// Number of post-crash disk states from a power loss during the return of a log file.
    pub while_returning: u64,
}

impl Counters {
    fn add_scenario(&mut self, scenario: u64, slot_stats: &SlotStats) {
        self.scenarios += 1;
        self.scenarios_encrypted += u64::from(is_encrypted(scenario));
        self.scenarios_cleaned += u64::from(slot_stats.slots_cleaned > 0);
        self.slots_cleaned += slot_stats.slots_cleaned;
        self.cleaned_reused += slot_stats.cleaned_reused;
        self.values_reused += slot_stats.values_reused;
        self.slots_returned += slot_stats.slots_returned;
        self.slots_recreated += slot_stats.slots_recreated;
    }
}

/// A crash image (disk state after a simulated power loss) that recovered incorrectly.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImageFailure {
    /// The number of the failing scenario, which seeds its workload.
    pub scenario: u64,
    /// Index of the crash point, the moment of the simulated power loss, among those of the
    /// scripted workload.
    pub point: usize,
    /// What the power loss did to the unsynced data; `None` if the scripted workload failed before
    /// any power loss was checked.
    pub choice: Option<Choice>,
    /// The panic message.
    pub what: String,
}

/// Runs the workload seeded by `scenario`, then checks recovery after simulated power losses. Tries
/// about `images_max` post-crash disk states, and counts them in `counters`. The first crash point
/// is derived from `scenario`, and the later ones follow in order, wrapping around.
pub fn crash_images(
    scenario: u64,
    images_max: u64,
    counters: &mut Counters,
) -> Result<(), ImageFailure> {
    let (points, slot_stats) = points_of(scenario)?;
    counters.add_scenario(scenario, &slot_stats);
    let mut explorer = Explorer::new(scenario);
    let end = counters.images.saturating_add(images_max);
    let begin = usize::try_from(scenario % 1_009).expect("the value is small") * 13 % points.len();
    let numbered = points.iter().enumerate();
    for (number, point) in numbered.clone().skip(begin).chain(numbered.take(begin)) {
        if counters.images >= end {
            break;
        }
        explorer.explore(number, point, counters)?;
    }
    Ok(())
}

/// Like [`crash_images`], but tries one image of every crash point, and opens it with each
/// checkpoint corrupt and with each missing. A slot's reuse can endanger the fallback for only a
/// few points, which a sample of neighboring points would miss.
pub fn fallback_images(scenario: u64, counters: &mut Counters) -> Result<(), ImageFailure> {
    let (points, slot_stats) = points_of(scenario)?;
    counters.add_scenario(scenario, &slot_stats);
    let mut explorer = Explorer { tries_all_losses: true, ..Explorer::new(scenario) };
    for (number, point) in points.iter().enumerate() {
        counters.points += 1;
        let choice = Choice::Draw(scenario.rotate_left(32) ^ number as u64);
        explorer.check_image(number, point, &differing(point), choice, counters)?;
    }
    Ok(())
}

/// Reproduces one crash image, the disk state after a simulated power loss. Prints its content and
/// expected state through `show`, then checks its recovery again.
///
/// Panics if the check fails.
pub fn replay(
    scenario: u64,
    point: usize,
    choice: Choice,
    show: &mut dyn FnMut(String),
) -> Result<(), ImageFailure> {
    let (points, _) = points_of(scenario)?;
    let point = points.get(point).expect("the scenario has this crash point");
    let mut explorer = Explorer { tries_all_losses: true, ..Explorer::new(scenario) };
    let differing = differing(point);
    explorer.world.disk.restore(&point.image);
    let items = explorer.world.disk.unsynced();
    for at in &differing {
        show(format!("differs: {:?}", items[*at]));
    }
    explorer.cut_power(point, &differing, choice);
    point.expected.oracle.describe(show);
    show(format!("in an open: {}, checkpoint: {:?}", point.in_open, point.expected.checkpoint));
    let (disk, keyring) = (explorer.world.disk.handle(), explorer.world.options.keyring.as_deref());
    let shown = dump_with(disk, Path::new("data"), keyring, &mut |dumped| {
        show(match dumped {
            Dumped::Record(record) => format!("  {} {}", record.kind, record.at),
            Dumped::Meta(_)
            | Dumped::Checkpoint(..)
            | Dumped::NoSegment(..)
            | Dumped::Segment(_)
            | Dumped::Frame(_)
            | Dumped::Hole(_)
            | Dumped::End { .. } => format!("{dumped:?}"),
        });
        ControlFlow::Continue(())
    });
    if let Err(error) = shown {
        show(error.to_string());
    }
    explorer.try_image(point, &differing, choice, 0, &mut Counters::default());
    Ok(())
}

/// Three in seven scenarios encrypt their directory.
fn is_encrypted(scenario: u64) -> bool {
    scenario % 7 < 3
}

fn world_of(scenario: u64, seed: u64) -> World {
    let mut world = World::new(seed, options(scenario), SimFaults::none());
    world.preallocates = scenario % 3 != 1;
    world.returns_slots = scenario % 13 < 9;
    world.adds_tail_file = scenario % 17 < 13;
    world.encrypted_if(is_encrypted(scenario))
}

/// Engine options with log files so small that a short script fills and reuses them. Three in eight
/// scenarios enable garbage collection, and eight in eleven defer old log.
fn options(scenario: u64) -> Options {
    let options = Options {
        slot_bytes: 64 << 10,
        frame_bytes_max: 12 << 10,
        further_frame_bytes: 1 << 10,
        slots_ready: 1 + usize::from(scenario.is_multiple_of(5)),
        clean_below_percent: if matches!(scenario % 8, 3 | 4 | 7) { 70 } else { 0 },
        zero_fill_below_bytes: if scenario.is_multiple_of(3) { 0 } else { u64::MAX },
        ..cleaning_options()
    };
    if scenario % 11 < 8 { deferring(options) } else { options }
}

/// Generates a random test script. In three of four scenarios, the script is biased toward one
/// activity: filling and freeing log files, receiving snapshots, or garbage collection. At least
/// half of the steps then come from that activity.
fn script_of(scenario: u64) -> Vec<u8> {
    let (steps, chosen_below, chosen): (_, _, &[u8]) = match scenario % 4 {
        0 => (30, 128, &[2, 12, 10, 8]),
        1 => (30, 0, &[0]),
        2 => (30, 128, &[11, 10, 13, 2]),
        _ => (45, 208, &[13, 11, 10]),
    };
    let mut random = Random::new([scenario, 0x1A6E]);
    let mut script = Vec::new();
    for step in 0..steps {
        let [op, amount, chance, ..] = random.nonzero().to_le_bytes();
        let is_chosen = chance < chosen_below;
        script.push(if is_chosen { chosen[step % chosen.len()] } else { op });
        script.push(amount);
    }
    script
}

fn points_of(scenario: u64) -> Result<(Vec<CrashPoint>, SlotStats), ImageFailure> {
    let script = script_of(scenario);
    let ran = catch_unwind(|| {
        let mut world = world_of(scenario, scenario);
        let recorder = Recorder::default();
        world.recorder = Some(recorder.clone());
        run_steps(&mut world, &script);
        (recorder.take(), world.slot_stats)
    });
    ran.map_err(|panic| difference(scenario, 0, None, panic.as_ref()))
}

/// Indices of the [`Unsynced`] items that differ from their durable state.
fn differing(point: &CrashPoint) -> Vec<usize> {
    let disk = crate::disk::simulated::SimDisk::new(0, SimFaults::none());
    disk.restore(&point.image);
    let items = disk.unsynced();
    let differs = |item: &Unsynced| match item {
        Unsynced::Sector { changes, versions, .. } => *changes || *versions > 1,
        Unsynced::Size { .. } | Unsynced::Entry { .. } => true,
    };
    items.iter().enumerate().filter(|(_, item)| differs(item)).map(|(at, _)| at).collect()
}

struct Explorer {
    scenario: u64,
    world: World,
    /// Whether each image gets every [`Loss`]. Otherwise, consecutive images take turns.
    tries_all_losses: bool,
}

impl Explorer {
    fn new(scenario: u64) -> Explorer {
        let world = world_of(scenario, scenario ^ 0xE8);
        Explorer { scenario, world, tries_all_losses: false }
    }

    fn explore(
        &mut self,
        number: usize,
        point: &CrashPoint,
        counters: &mut Counters,
    ) -> Result<(), ImageFailure> {
        let differing = differing(point);
        counters.points += 1;
        counters.points_in_open += u64::from(point.in_open);
        let is_small = differing.len() <= EXHAUSTIVE_MAX;
        counters.points_exhausted += u64::from(is_small);
        let subsets = if is_small { 1 << differing.len() } else { 0 };
        let draws = match differing.len() {
            0 => 0,
            _ if is_small => DRAWS_IF_EXHAUSTIVE,
            _ => DRAWS,
        };
        let seed = self.scenario.rotate_left(32) ^ (number as u64) << 16;
        let choices = (0..subsets).map(Choice::Subset);
        for choice in choices.chain((0..draws).map(|draw| Choice::Draw(seed ^ draw))) {
            self.check_image(number, point, &differing, choice, counters)?;
        }
        Ok(())
    }

    /// Runs [`Explorer::try_image`] on crash point `number`, and turns a panic into an error.
    fn check_image(
        &mut self,
        number: usize,
        point: &CrashPoint,
        differing: &[usize],
        choice: Choice,
        counters: &mut Counters,
    ) -> Result<(), ImageFailure> {
        let count = counters.images;
        catch_unwind(AssertUnwindSafe(|| self.try_image(point, differing, choice, count, counters)))
            .map_err(|panic| difference(self.scenario, number, Some(choice), panic.as_ref()))
    }

    /// Simulates one power loss, then recovers and checks the result. `count` is the serial number
    /// of this attempt. It decides which of the expensive checks also run.
    fn try_image(
        &mut self,
        point: &CrashPoint,
        differing: &[usize],
        choice: Choice,
        count: u64,
        counters: &mut Counters,
    ) {
        self.cut_power(point, differing, choice);
        counters.while_returning += u64::from(is_returning(&self.world.disk));
        let found = self.world.open_and_check("the image");
        let (log, kept) = (self.world.oracle.certain(), self.world.engine().checkpoints().to_vec());
        counters.images += 1;
        let report = &found.report;
        assert!(
            report.quarantined.is_empty(),
            "a power loss must not corrupt a checkpoint: {report}"
        );
        counters.deferred += u64::from(report.bytes_deferred > 0);
        match (report.was_reset, report.torn) {
            (true, _) => counters.replaced += 1,
            (false, Some(_)) => counters.torn += 1,
            (false, None) => counters.whole += 1,
        }
        if count.is_multiple_of(VALUES_EVERY) {
            self.world.check_values("the image's values");
            counters.values_read += 1;
        }
        if count.is_multiple_of(CUT_IN_OPEN_EVERY) {
            self.cut_in_open(point, differing, choice, count, &found);
            counters.cut_in_open += 1;
        }
        if count.is_multiple_of(CONTINUE_EVERY) {
            self.continue_run();
            counters.gone_on += 1;
        }
        let mut losses = Loss::all(&kept);
        if !self.tries_all_losses && !losses.is_empty() {
            // The prime keeps the choice independent of the expensive checks.
            let turn = usize::try_from(count % 13).expect("the value is small");
            losses = vec![losses[turn % losses.len()]];
        }
        for loss in losses {
            self.cut_power(point, differing, choice);
            self.lose_checkpoint(loss, &log, count, counters);
        }
    }

    /// Opens the image without one of its checkpoints. `log` is the content of the intact image.
    fn lose_checkpoint(&mut self, loss: Loss, log: &Content, count: u64, counters: &mut Counters) {
        let (world, what) = (&mut self.world, format!("the image with {loss:?}"));
        let path = checkpoint_path(loss.index);
        if loss.is_missing {
            world.disk.remove_file(&path);
        } else {
            world.disk.flip_bit(&path, CHECKPOINT_HEADER_BIT);
        }
        let found = world.open_degraded(log, &what);
        assert_eq!(found.report.quarantined.len(), usize::from(!loss.is_missing), "{what}");
        assert!(found.checkpoint.map_or(0, |info| info.at.index) >= loss.other_index, "{what}");
        counters.fallbacks += 1;
        counters.fallbacks_after_reuse += u64::from(found.report.lost_segment.is_some());
        if count.is_multiple_of(VALUES_EVERY) {
            world.check_values(&what);
        }
        if count.is_multiple_of(CONTINUE_EVERY) {
            self.continue_run();
        }
    }

    fn cut_power(&mut self, point: &CrashPoint, differing: &[usize], choice: Choice) {
        self.world.disk.restore(&point.image);
        self.world.disk.reseed(1);
        self.world.set_expected(&point.expected);
        let (mut at, mut next) = (0, 0);
        let mut fates = Fates::of(choice);
        self.world.disk.crash_with(|item| {
            let differs = differing.get(next) == Some(&at);
            at += 1;
            if !differs {
                return Fate::New;
            }
            next += 1;
            fates.next(item)
        });
    }

    /// Cuts the power a second time, during recovery from the first power loss. The next recovery
    /// must find the same state as an uninterrupted one.
    fn cut_in_open(
        &mut self,
        point: &CrashPoint,
        differing: &[usize],
        choice: Choice,
        count: u64,
        found: &Recovered,
    ) {
        self.cut_power(point, differing, choice);
        let operations = count / CUT_IN_OPEN_EVERY % 24;
        self.world.with_power_for(operations, |world| {
            world.try_open().expect("an image that can be opened");
        });
        let again = self.world.open_and_check("the image after a power cut during recovery");
        assert_eq!(again.last, found.last);
        assert_eq!(again.terms, found.terms);
        assert_eq!(again.hard_state, found.hard_state);
        assert_eq!(again.checkpoint, found.checkpoint);
        self.world.check_values("the image's values after a power cut during recovery");
    }

    /// Appends to the recovered log, simulates a crash, and verifies recovery again. If garbage
    /// collection is enabled, the appends come from a fixed script that fills log files before and
    /// after a checkpoint, so that freed files are reused.
    fn continue_run(&mut self) {
        let world = &mut self.world;
        if world.options.clean_below_percent > 0 {
            return continue_run(world, &REUSE_SLOTS_SCRIPT);
        }
        let term = world.oracle.certain().hard_state.term.max(world.engine().status().last.term);
        world.append_entries(term + 1, 2, 700);
        world.settle();
        world.append_entries(term + 1, 1, 9_000);
        world.turn_now().expect("the disk is healthy");
        world.disk.crash();
        world.open_and_check("the image after more work");
        world.check_values("the values after more work");
    }
}

/// The loss of one checkpoint of an image.
#[derive(Clone, Copy, Debug)]
struct Loss {
    index: u64,
    /// The index of the other checkpoint; 0 if there is none.
    other_index: u64,
    /// Whether the file is missing, rather than corrupt.
    is_missing: bool,
}

impl Loss {
    /// Returns the losses that recovery must survive, given the checkpoints, newest first. Nothing
    /// replaces the newest checkpoint if it came from a peer, because the log lacks its entries.
    fn all(kept: &[CheckpointInfo]) -> Vec<Loss> {
        let mut losses = Vec::new();
        for (at, info) in kept.iter().enumerate().filter(|(at, info)| *at > 0 || !info.installed) {
            let other_index = kept.get(at ^ 1).map_or(0, |other| other.at.index);
            let index = info.at.index;
            losses.extend([false, true].map(|is_missing| Loss { index, other_index, is_missing }));
        }
        losses
    }
}

/// Decides, one unsynced change at a time, what a power loss does to each.
enum Fates {
    Subset(u64),
    Draw { style: u64, random: Random, last: Fate },
}

impl Fates {
    fn of(choice: Choice) -> Fates {
        match choice {
            Choice::Subset(mask) => Fates::Subset(mask),
            Choice::Draw(seed) => {
                let mut random = Random::new([seed, 0xFA7E]);
                Fates::Draw { style: random.nonzero() % 8, random, last: Fate::New }
            }
        }
    }

    fn next(&mut self, item: &Unsynced) -> Fate {
        match self {
            Fates::Subset(mask) => {
                let survives = *mask & 1 == 1;
                *mask >>= 1;
                if survives { Fate::New } else { Fate::Old }
            }
            Fates::Draw { style, random, last } => {
                let draw = random.nonzero() >> 8;
                *last = drawn(*style, draw % 16, *last);
                match item {
                    Unsynced::Sector { .. } => *last,
                    Unsynced::Size { .. } | Unsynced::Entry { .. } if *last == Fate::New => {
                        Fate::New
                    }
                    Unsynced::Size { .. } | Unsynced::Entry { .. } => Fate::Old,
                }
            }
        }
    }
}

/// Picks what a power loss does to an unsynced sector. `style` selects a device behavior, `last` is
/// the previous sector's outcome, and `draw` is a random number below 16.
fn drawn(style: u64, draw: u64, last: Fate) -> Fate {
    let survives = |is_kept| if is_kept { Fate::New } else { Fate::Old };
    match style {
        // The simulated device behaviors (styles) 3 and 4 usually give a sector the same outcome as
        // the previous one. Log writes therefore tend to survive or vanish whole, and tear only
        // where the outcome changes.
        3 | 4 if draw > 2 => last,
        // The simulated device behavior (style) 0 loses few unsynced sectors. Styles 1 and 3 keep
        // few, and style 2 keeps half.
        0 => survives(draw > 0),
        1 | 3 => survives(draw == 0),
        2 => survives(draw < 8),
        4 if draw < 2 => Fate::Zero,
        4 => Fate::New,
        _ => match draw {
            0..6 => Fate::New,
            6..10 => Fate::Old,
            10..12 => Fate::Garbage,
            12..14 => Fate::Zero,
            _ => Fate::Version(usize::from(draw == 15)),
        },
    }
}

fn difference(
    scenario: u64,
    point: usize,
    choice: Option<Choice>,
    panic: &(dyn std::any::Any + Send),
) -> ImageFailure {
    let what = panic
        .downcast_ref::<String>()
        .cloned()
        .or_else(|| panic.downcast_ref::<&str>().map(|what| (*what).to_owned()));
    let what = what.unwrap_or_else(|| "unknown panic".to_owned());
    ImageFailure { scenario, point, choice, what }
}
