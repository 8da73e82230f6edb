//! Injects disk and memory corruption.
//!
//! Persistent corruption hits only the nodes that the
//! [`FaultBudget`](super::fault_budget::FaultBudget) admits. It hits a frame (one log write) only
//! if a later frame records it as durable. Recovery would treat any other bad frame as a torn
//! write.
//!
//! A bad read leaves the disk unchanged, so it may hit any node. Only one bad read is pending at a
//! time, because a device that returns the same wrong bytes twice cannot be detected.
//!
//! Memory bit flips may hit any node. They affect only data that the node can verify before a
//! client observes it, and they persist until the node detects them.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use engine::disk::simulated::{OpKind, SimDisk};
use engine::format::{
    BLOCK_BYTES, META_PATH, SEGMENT_HEADER_BYTES, TAIL_PATH, TAIL_PLACE_BYTES, TAIL_PLACES,
    slot_path,
};
use engine::{Dumped, FrameView, SegmentKind};
use state::BitFlip;

use super::context::Context;
use super::node::Node;
use super::power::durable_copy;
use super::profile::FaultAction;
use super::profile::corruption::Corruption;
use super::random::Random;
use super::trace::digest;

/// Probability of rebuilding a still-corrupt node from its peers, in parts per million. Only a few
/// nodes may be corrupt at once, so a rebuild makes room to corrupt another.
const REBUILT_PPM: u32 = 200_000;

/// Probability of restarting a node after corrupting its disk, in parts per million.
const RESTARTED_PPM: u32 = 600_000;

/// Injects corruption faults.
#[derive(Clone, Debug)]
pub struct Corrupter {
    random: Random,
}

impl Corrupter {
    /// Creates an injector that draws from `random`.
    pub fn new(random: Random) -> Corrupter {
        Corrupter { random }
    }

    /// Injects a corruption into `nodes[at]`, if the node has suitable data and the fault budget
    /// allows it. The fault budget limits how many nodes may have corrupt disks at once.
    pub fn inject(
        &mut self,
        corruption: Corruption,
        at: usize,
        nodes: &[Node],
        ctx: &mut Context,
    ) -> Option<FaultAction> {
        let node = nodes.get(at).filter(|node| node.is_founded())?;
        if !corruption.is_transient() && !ctx.fault_budget.admit(node.id()) {
            return self.free_budget(nodes, ctx);
        }
        let is_done = match corruption {
            Corruption::Frames => self.corrupt_frames(node, ctx),
            Corruption::Segment => self.corrupt_segment(node),
            Corruption::Checkpoint => self.corrupt_checkpoint(node),
            Corruption::Meta => {
                ctx.fault_budget.mark_persistent(node.id());
                self.corrupt_file(node.disk(), META_PATH)
            }
            Corruption::Tail => self.corrupt_tail(node, ctx),
            Corruption::Block => self.lose_block(node, ctx),
            Corruption::LostWrite | Corruption::StrayWrite => {
                inject_bad_write(corruption, node, ctx)
            }
            Corruption::FlippedRead | Corruption::StrayRead | Corruption::ReadError => {
                self.misread(corruption, node)
            }
            Corruption::Memory => self.flip_memory(node, ctx),
        };
        if is_done {
            let (name, id) = (corruption.name(), node.id());
            ctx.counters.count_fault(name);
            ctx.note(&[digest(name.as_bytes()), id.0], || format!("fault: {name} (node {id})"));
        }
        // Usually restart the node, because most data on disk is read only at startup and the
        // corruption would otherwise go unnoticed.
        let restarts = is_done && corruption.changes_disk() && self.random.chance(RESTARTED_PPM);
        restarts.then(|| FaultAction::Down {
            node: node.id(),
            is_power: self.random.chance(500_000),
            for_us: self.random.skewed(&(10_000..=1_000_000)),
        })
    }

    /// Tries to make room in the fault budget, which limits how many nodes may be corrupt at once.
    /// Picks a corrupt node and releases it if its disk is intact again. Otherwise sometimes
    /// requests its rebuild.
    fn free_budget(&mut self, nodes: &[Node], ctx: &mut Context) -> Option<FaultAction> {
        let victims = nodes.iter().filter(|node| ctx.fault_budget.is_victim(node.id()));
        let victims: Vec<&Node> = victims.collect();
        if victims.is_empty() {
            return None;
        }
        let node = *self.random.pick(&victims);
        let id = node.id();
        if !ctx.fault_budget.is_persistent(id) && node.is_healed(ctx.oracle.committed()) {
            ctx.note(&[id.0], || format!("the disk of node {id} is intact again"));
            ctx.fault_budget.healed(id);
            return None;
        }
        self.random.chance(REBUILT_PPM).then_some(FaultAction::Rebuild { node: id })
    }

    /// Corrupts consecutive frames (durable log writes), preferring recent ones because the log
    /// still needs them.
    fn corrupt_frames(&mut self, node: &Node, ctx: &mut Context) -> bool {
        let frames = Contents::of(node).covered_frames();
        if frames.is_empty() {
            return false;
        }
        let from_newest = self.random.skewed(&(1..=frames.len() as u64));
        let count = self.random.skewed(&(1..=8));
        let end = frames.len() + 1 - usize::try_from(from_newest).expect("the index fits in usize");
        let start = end.saturating_sub(usize::try_from(count).expect("the number is small"));
        for frame in frames.get(start..end).unwrap_or_default() {
            // `is_last` means that no later frame (log write) in the same file records this frame
            // as durable. Once the frame is obsolete, nothing can reveal its corruption. So assume
            // that the corruption remains until the node is rebuilt.
            if frame.is_last {
                ctx.fault_budget.mark_persistent(node.id());
            }
            // Target the frame's header, the table that describes its records, or the whole frame.
            let bytes = *self.random.pick(&[128, 512, frame.bytes]);
            self.flip(node.disk(), &slot_path(frame.slot), frame.offset, bytes.min(frame.bytes));
        }
        true
    }

    fn lose_block(&mut self, node: &Node, ctx: &mut Context) -> bool {
        let frames = Contents::of(node).covered_frames();
        if frames.is_empty() {
            return false;
        }
        let CoveredFrame { slot, offset, bytes, .. } = *self.random.pick(&frames);
        let block = self.random.below(bytes / BLOCK_BYTES as u64);
        node.disk().make_page_unreadable(&slot_path(slot), offset + block * BLOCK_BYTES as u64);
        // The simulator decides whether a disk has healed by inspecting a copy, and the copy has no
        // unreadable blocks. So assume that this corruption remains until a rebuild.
        ctx.fault_budget.mark_persistent(node.id());
        true
    }

    fn corrupt_segment(&mut self, node: &Node) -> bool {
        let slots = Contents::of(node).covered_segments();
        if slots.is_empty() {
            return false;
        }
        let slot = *self.random.pick(&slots);
        self.flip(node.disk(), &slot_path(slot), 0, SEGMENT_HEADER_BYTES as u64);
        true
    }

    fn corrupt_checkpoint(&mut self, node: &Node) -> bool {
        let checkpoints = Contents::of(node).checkpoints;
        if checkpoints.is_empty() {
            return false;
        }
        let path = self.random.pick(&checkpoints);
        self.corrupt_file(node.disk(), path)
    }

    /// Corrupts one record of the tail file, at a time when another record repeats its content.
    fn corrupt_tail(&mut self, node: &Node, ctx: &mut Context) -> bool {
        let engine = node.replica().map(replica::Replica::engine);
        let is_confirmed = engine.is_some_and(|it| it.meta().has_tail_file() && it.is_idle());
        if !is_confirmed || ctx.fault_budget.is_persistent(node.id()) {
            return false;
        }
        // No inspection tells a corrupt record from a torn one, and a second one could lose data.
        ctx.fault_budget.mark_persistent(node.id());
        let offset = self.random.below(TAIL_PLACES) * TAIL_PLACE_BYTES as u64;
        self.flip(node.disk(), TAIL_PATH, offset, 512);
        true
    }

    fn corrupt_file(&mut self, disk: &SimDisk, path: &str) -> bool {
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

    fn flip_memory(&mut self, node: &Node, ctx: &mut Context) -> bool {
        let Some(replica) = node.replica() else { return false };
        let (flip, choice) = (
            *self.random.pick(&[BitFlip::Key, BitFlip::Key, BitFlip::Lock]),
            self.random.index(1 << 16),
        );
        let state = replica.state();
        let is_done = state.write().flip(flip, choice);
        if is_done {
            ctx.oracle.flipped(node.id(), node.start());
        }
        is_done
    }

    fn misread(&mut self, corruption: Corruption, node: &Node) -> bool {
        let (disk, skip) = (node.disk(), self.random.skewed(&(1..=100)) - 1);
        if disk.is_fault_waiting(OpKind::Read) {
            return false;
        }
        if corruption == Corruption::FlippedRead {
            disk.flip_read_after(skip);
        } else if corruption == Corruption::StrayRead {
            disk.misdirect_read_after(skip);
        } else {
            disk.fail_after(OpKind::Read, skip, io::ErrorKind::Other);
        }
        true
    }
}

/// Makes a node's disk lose or misdirect its next write while reporting success.
fn inject_bad_write(corruption: Corruption, node: &Node, ctx: &mut Context) -> bool {
    let Some(replica) = node.replica() else { return false };
    let status = replica.engine().status();
    ctx.fault_budget.record_lost_write(node.id(), status.durable_seq + status.in_flight as u64 + 1);
    if corruption == Corruption::LostWrite {
        node.disk().lose_next_write();
    } else {
        node.disk().misdirect_next_write();
    }
    true
}

/// The location of a frame (one log write) that is safe to corrupt. A later frame records it as
/// durable, so recovery can tell the corruption from a torn write.
#[derive(Clone, Copy, Debug)]
struct CoveredFrame {
    slot: u32,
    offset: u64,
    bytes: u64,
    /// True if this frame (log write) is recorded as durable only by frames in other log files.
    is_last: bool,
}

/// The readable checkpoints, segments and frames of a disk.
#[derive(Debug, Default)]
struct Contents {
    checkpoints: Vec<String>,
    /// For each segment, its slot (log file number), its kind, and the sequence number of its first
    /// frame.
    segments: Vec<(u32, SegmentKind, u64)>,
    frames: Vec<(u32, SegmentKind, FrameView)>,
}

impl Contents {
    fn of(node: &Node) -> Contents {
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
        let disk = durable_copy(node.disk()).handle();
        let shown = engine::dump_with(disk, Path::new("simulated"), node.keyring(), &mut show);
        // If the disk is already too corrupt to parse, report no contents, so that no further
        // corruption is injected.
        shown.map_or_else(|_| Contents::default(), |()| contents)
    }

    /// Returns the frames (log writes) that a later frame records as durable, in write order.
    /// Frames of log segments come after those of segments that hold only values.
    fn covered_frames(&self) -> Vec<CoveredFrame> {
        let by_slot = self.watermarks_by_slot();
        let of_log = self.frames.iter().filter(|(_, kind, _)| *kind == SegmentKind::Log);
        let of_log = of_log.map(|(.., frame)| frame.durable_seq).max().unwrap_or(0);
        let mut found = Vec::new();
        for (slot, kind, frame) in &self.frames {
            let is_last = frame.seq > by_slot[slot];
            let is_of_log = *kind == SegmentKind::Log;
            if !is_last || (is_of_log && frame.seq <= of_log) {
                let (slot, offset, bytes) = (*slot, frame.offset, frame.bytes as u64);
                found.push((is_of_log, CoveredFrame { slot, offset, bytes, is_last }));
            }
        }
        found.sort_by_key(|(is_of_log, _)| *is_of_log);
        found.into_iter().map(|(_, frame)| frame).collect()
    }

    /// Returns the slots (log file numbers) whose segment header is safe to corrupt. A frame in
    /// each of these files proves that the header was durable, so recovery can detect its loss.
    fn covered_segments(&self) -> Vec<u32> {
        let by_slot = self.watermarks_by_slot();
        let segments = self.segments.iter();
        let covered = segments.filter(|(slot, _, first_seq)| {
            by_slot.get(slot).is_some_and(|durable_seq| first_seq <= durable_seq)
        });
        covered.map(|(slot, ..)| *slot).collect()
    }

    /// Maps each slot (log file number) to its durability watermark. The watermark is the highest
    /// sequence number that any write in the file records as durable.
    fn watermarks_by_slot(&self) -> BTreeMap<u32, u64> {
        let mut watermarks = BTreeMap::new();
        for (slot, _, frame) in &self.frames {
            let highest = watermarks.entry(*slot).or_insert(0);
            *highest = frame.durable_seq.max(*highest);
        }
        watermarks
    }
}
