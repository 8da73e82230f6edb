//! Injects disk and memory corruption.
//!
//! Persistent corruption hits only victims of the [`Atlas`](super::atlas::Atlas), and only data
//! covered by a later frame's durability watermark, because a bad frame without such cover counts
//! as a torn write. A bad read leaves the disk unchanged, so it may hit any node, but only one at a
//! time: a device that returns the same wrong bytes twice cannot be detected.
//!
//! Memory bit flips may hit any node. They affect only data that clients cannot observe before the
//! node can detect the flip, and they persist until then.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use engine::disk::simulated::{OpKind, SimDisk, SimFaults};
use engine::format::{BLOCK_BYTES, META_PATH, SEGMENT_HEADER_BYTES, slot_path};
use engine::{Dumped, FrameView, SegmentKind};
use state::Flip;

use super::ground::Ground;
use super::nemesis::Blow;
use super::node::Node;
use super::random::Random;
use super::trace::digest;

/// Probability of rebuilding an unhealed victim to make room for another, in parts per million.
const REBUILT_PPM: u32 = 200_000;

/// Probability of restarting a node after corrupting its disk, in parts per million.
const RESTARTED_PPM: u32 = 600_000;

/// A type of disk or memory corruption.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Rot {
    /// Bits flip in consecutive frames.
    Frames,
    /// Bits flip in a segment header.
    Segment,
    /// Bits flip in a checkpoint.
    Checkpoint,
    /// Bits flip in `META`, the file that identifies the data directory.
    Meta,
    /// A block becomes unreadable: every read fails until the block is rewritten.
    Block,
    /// A write reports success and changes nothing.
    LostWrite,
    /// A write reports success but goes to the wrong location.
    StrayWrite,
    /// A read returns flipped bits.
    FlippedRead,
    /// A read returns bytes from the wrong location.
    StrayRead,
    /// A read fails.
    ReadError,
    /// A bit of the state flips in memory.
    Memory,
}

impl Rot {
    /// Every corruption type with its relative weight.
    pub const ALL: [(Rot, u32); 11] = [
        (Rot::Frames, 24),
        (Rot::Segment, 3),
        (Rot::Checkpoint, 8),
        (Rot::Meta, 2),
        (Rot::Block, 8),
        (Rot::LostWrite, 6),
        (Rot::StrayWrite, 6),
        (Rot::FlippedRead, 8),
        (Rot::StrayRead, 8),
        (Rot::ReadError, 5),
        (Rot::Memory, 8),
    ];

    /// The fault's name in the summary.
    pub fn name(self) -> &'static str {
        match self {
            Rot::Frames => "rotten-frames",
            Rot::Segment => "rotten-segment",
            Rot::Checkpoint => "rotten-checkpoint",
            Rot::Meta => "rotten-meta",
            Rot::Block => "lost-block",
            Rot::LostWrite => "lost-write",
            Rot::StrayWrite => "stray-write",
            Rot::FlippedRead => "flipped-read",
            Rot::StrayRead => "stray-read",
            Rot::ReadError => "read-error",
            Rot::Memory => "flipped-memory",
        }
    }

    /// Whether the fault changes data already on the disk.
    fn is_of_disk(self) -> bool {
        matches!(self, Rot::Frames | Rot::Segment | Rot::Checkpoint | Rot::Meta | Rot::Block)
    }

    /// Whether the fault is transient and leaves the disk unchanged.
    fn is_passing(self) -> bool {
        matches!(self, Rot::FlippedRead | Rot::StrayRead | Rot::ReadError | Rot::Memory)
    }
}

/// Injects corruption faults.
#[derive(Clone, Debug)]
pub struct Rotter {
    random: Random,
}

impl Rotter {
    /// Creates an injector that draws from `random`.
    pub fn new(random: Random) -> Rotter {
        Rotter { random }
    }

    /// Injects a corruption into `nodes[at]`, if the fault budget allows it and the node has
    /// suitable data.
    pub fn strike(
        &mut self,
        rot: Rot,
        at: usize,
        nodes: &[Node],
        ground: &mut Ground,
    ) -> Option<Blow> {
        let node = nodes.get(at).filter(|node| node.is_founded())?;
        if !rot.is_passing() && !ground.atlas.admit(node.id()) {
            return self.relieve(nodes, ground);
        }
        let is_done = match rot {
            Rot::Frames => self.rot_frames(node, ground),
            Rot::Segment => self.rot_segment(node),
            Rot::Checkpoint => self.rot_checkpoint(node),
            Rot::Meta => {
                ground.atlas.lasts(node.id());
                self.rot_file(node.disk(), META_PATH)
            }
            Rot::Block => self.lose_block(node, ground),
            Rot::LostWrite | Rot::StrayWrite => lie(rot, node, ground),
            Rot::FlippedRead | Rot::StrayRead | Rot::ReadError => self.misread(rot, node),
            Rot::Memory => self.flip_memory(node, ground),
        };
        if is_done {
            let (name, id) = (rot.name(), node.id());
            ground.counters.count_fault(name);
            ground.note(&[digest(name.as_bytes()), id.0], || format!("fault: {name} (node {id})"));
        }
        // Most data on disk is read only at startup.
        let restarts = is_done && rot.is_of_disk() && self.random.chance(RESTARTED_PPM);
        restarts.then(|| Blow::Down {
            node: node.id(),
            is_power: self.random.chance(500_000),
            for_us: self.random.skewed(&(10_000..=1_000_000)),
        })
    }

    /// Tries to make room in the fault budget: releases a victim that has healed, or sometimes
    /// rebuilds one.
    fn relieve(&mut self, nodes: &[Node], ground: &mut Ground) -> Option<Blow> {
        let victims = nodes.iter().filter(|node| ground.atlas.is_victim(node.id()));
        let victims: Vec<&Node> = victims.collect();
        if victims.is_empty() {
            return None;
        }
        let node = *self.random.pick(&victims);
        let id = node.id();
        if !ground.atlas.is_lasting(id) && node.is_healed(ground.oracle.committed()) {
            ground.note(&[id.0], || format!("the disk of node {id} is sound again"));
            ground.atlas.healed(id);
            return None;
        }
        self.random.chance(REBUILT_PPM).then_some(Blow::Rebuild { node: id })
    }

    /// Corrupts consecutive frames, preferring recent ones because the log still needs them.
    fn rot_frames(&mut self, node: &Node, ground: &mut Ground) -> bool {
        let frames = Contents::of(node.disk()).promised_frames();
        if frames.is_empty() {
            return false;
        }
        let from_newest = self.random.skewed(&(1..=frames.len() as u64));
        let count = self.random.skewed(&(1..=8));
        let end = frames.len() + 1 - usize::try_from(from_newest).expect("an index");
        let start = end.saturating_sub(usize::try_from(count).expect("the number is small"));
        for frame in frames.get(start..end).unwrap_or_default() {
            // Once the log no longer needs a frame, only a later frame in the same slot can reveal
            // its corruption.
            if frame.is_last {
                ground.atlas.lasts(node.id());
            }
            // Target the frame's header, its record table, or the whole frame.
            let bytes = *self.random.pick(&[128, 512, frame.bytes]);
            self.flip(node.disk(), &slot_path(frame.slot), frame.offset, bytes.min(frame.bytes));
        }
        true
    }

    fn lose_block(&mut self, node: &Node, ground: &mut Ground) -> bool {
        let frames = Contents::of(node.disk()).promised_frames();
        if frames.is_empty() {
            return false;
        }
        let Promised { slot, offset, bytes, .. } = *self.random.pick(&frames);
        let block = self.random.below(bytes / BLOCK_BYTES as u64);
        node.disk().refuse_page(&slot_path(slot), offset + block * BLOCK_BYTES as u64);
        // An unreadable block does not show in the disk copy that verification uses.
        ground.atlas.lasts(node.id());
        true
    }

    fn rot_segment(&mut self, node: &Node) -> bool {
        let slots = Contents::of(node.disk()).promised_segments();
        if slots.is_empty() {
            return false;
        }
        let slot = *self.random.pick(&slots);
        self.flip(node.disk(), &slot_path(slot), 0, SEGMENT_HEADER_BYTES as u64);
        true
    }

    fn rot_checkpoint(&mut self, node: &Node) -> bool {
        let checkpoints = Contents::of(node.disk()).checkpoints;
        if checkpoints.is_empty() {
            return false;
        }
        let path = self.random.pick(&checkpoints);
        self.rot_file(node.disk(), path)
    }

    fn rot_file(&mut self, disk: &SimDisk, path: &str) -> bool {
        let bytes = disk.read_file(path).map_or(0, |file| file.len() as u64);
        if bytes > 0 {
            self.flip(disk, path, 0, bytes);
        }
        bytes > 0
    }

    /// Flips between 1 and 64 random bits in a byte range.
    fn flip(&mut self, disk: &SimDisk, path: &str, offset: u64, bytes: u64) {
        for _ in 0..self.random.skewed(&(1..=64)) {
            disk.flip_bit(path, offset * 8 + self.random.below(bytes * 8));
        }
    }

    fn flip_memory(&mut self, node: &Node, ground: &mut Ground) -> bool {
        let Some(replica) = node.replica() else { return false };
        let (flip, choice) =
            (*self.random.pick(&[Flip::Key, Flip::Key, Flip::Lock]), self.random.index(1 << 16));
        let state = replica.state();
        let is_done = state.write().flip(flip, choice);
        if is_done {
            ground.oracle.flipped(node.id(), node.start());
        }
        is_done
    }

    fn misread(&mut self, rot: Rot, node: &Node) -> bool {
        let (disk, skip) = (node.disk(), self.random.skewed(&(1..=100)) - 1);
        if disk.is_fault_waiting(OpKind::Read) {
            return false;
        }
        if rot == Rot::FlippedRead {
            disk.flip_read_after(skip);
        } else if rot == Rot::StrayRead {
            disk.misdirect_read_after(skip);
        } else {
            disk.fail_after(OpKind::Read, skip, io::ErrorKind::Other);
        }
        true
    }
}

/// Makes a node's disk lose or misdirect its next write while reporting success.
fn lie(rot: Rot, node: &Node, ground: &mut Ground) -> bool {
    let Some(replica) = node.replica() else { return false };
    let status = replica.engine().status();
    ground.atlas.lies(node.id(), status.durable_seq + status.in_flight as u64 + 1);
    if rot == Rot::LostWrite {
        node.disk().lose_next_write();
    } else {
        node.disk().misdirect_next_write();
    }
    true
}

/// A copy of the disk after a power failure that drops everything not yet durable.
pub fn durable_copy(disk: &SimDisk) -> SimDisk {
    let copy = SimDisk::new(0, SimFaults::none());
    copy.restore(&disk.snapshot());
    copy.crash_drop_all();
    copy
}

/// A frame covered by a later frame's durability watermark.
#[derive(Clone, Copy, Debug)]
struct Promised {
    slot: u32,
    offset: u64,
    bytes: u64,
    /// Whether the covering watermark exists only in another slot.
    is_last: bool,
}

/// The readable checkpoints, segments and frames of a disk.
#[derive(Debug, Default)]
struct Contents {
    checkpoints: Vec<String>,
    /// Slot, kind and first frame of each segment.
    segments: Vec<(u32, SegmentKind, u64)>,
    frames: Vec<(u32, SegmentKind, FrameView)>,
}

impl Contents {
    fn of(disk: &SimDisk) -> Contents {
        let mut contents = Contents::default();
        let mut show = |dumped: Dumped<'_>| {
            match dumped {
                Dumped::Checkpoint(path, Ok(_)) => contents.checkpoints.push(path.to_owned()),
                Dumped::Segment(view) => {
                    contents.segments.push((view.slot, view.kind, view.first_seq));
                }
                Dumped::Frame(frame) => {
                    if let Some((slot, kind, _)) = contents.segments.last() {
                        contents.frames.push((*slot, *kind, frame));
                    }
                }
                Dumped::Meta(_)
                | Dumped::Checkpoint(_, Err(_))
                | Dumped::NoSegment(..)
                | Dumped::Record(_)
                | Dumped::Hole(_)
                | Dumped::End { .. } => {}
            }
            ControlFlow::Continue(())
        };
        let shown = engine::dump(durable_copy(disk).handle(), Path::new("simulated"), &mut show);
        // A disk that is already too corrupt to dump offers no further targets.
        shown.map_or_else(|_| Contents::default(), |()| contents)
    }

    /// The frames covered by a durability watermark, in write order, with log frames last.
    fn promised_frames(&self) -> Vec<Promised> {
        let by_slot = self.promises_by_slot();
        let of_log = self.frames.iter().filter(|(_, kind, _)| *kind == SegmentKind::Log);
        let of_log = of_log.map(|(.., frame)| frame.durable_seq).max().unwrap_or(0);
        let mut found = Vec::new();
        for (slot, kind, frame) in &self.frames {
            let is_last = frame.seq > by_slot[slot];
            let is_of_log = *kind == SegmentKind::Log;
            if !is_last || (is_of_log && frame.seq <= of_log) {
                let (slot, offset, bytes) = (*slot, frame.offset, frame.bytes as u64);
                found.push((is_of_log, Promised { slot, offset, bytes, is_last }));
            }
        }
        found.sort_by_key(|(is_of_log, _)| *is_of_log);
        found.into_iter().map(|(_, frame)| frame).collect()
    }

    /// Slots whose segment is known to have existed even if its header is lost.
    fn promised_segments(&self) -> Vec<u32> {
        let by_slot = self.promises_by_slot();
        let segments = self.segments.iter();
        let promised = segments.filter(|(slot, _, first_seq)| {
            by_slot.get(slot).is_some_and(|durable_seq| first_seq <= durable_seq)
        });
        promised.map(|(slot, ..)| *slot).collect()
    }

    /// The highest durability watermark in each slot.
    fn promises_by_slot(&self) -> BTreeMap<u32, u64> {
        let mut promises = BTreeMap::new();
        for (slot, _, frame) in &self.frames {
            let highest = promises.entry(*slot).or_insert(0);
            *highest = frame.durable_seq.max(*highest);
        }
        promises
    }
}
