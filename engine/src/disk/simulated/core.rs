//! The simulated device: its clock, its in-flight operations, and their outcomes.

use std::io;
use std::ops::Range;
use std::time::Duration;

use super::faults::Fault;
use super::file::File;
use super::refusals::{Refusals, Refused, may_be_refused};
use super::volume::{Effect, Inode};
use super::{
    BTreeMap, BTreeSet, Completion, Covered, Crash, Fate, Op, OpKind, OpNumber, PAGE_BYTES, Random,
    SimCounters, SimFaults, Tag, Unsynced, VecDeque, Volume, image,
};
use crate::buffer::AlignedBuf;
use crate::disk::{
    Done, FILE_METADATA_BYTES, FileId, OpenMode, WriteBuf, WriteSync, data_dir, path,
};
use crate::mutant::{self, Mutant};

pub(super) struct Core {
    pub(super) random: Random,
    pub(super) faults: SimFaults,
    pub(super) counters: SimCounters,
    pub(super) now_us: u64,
    pub(super) volume: Volume,
    /// In-flight operations, ordered by due time and then by submission.
    pub(super) in_flight_ops: BTreeMap<(u64, OpNumber), InFlightOp>,
    /// In-flight operations of a killed process, held until the next process starts.
    orphaned: Vec<(OpNumber, InFlightOp)>,
    /// Completions that have not been polled yet.
    ready: VecDeque<(OpNumber, Completion)>,
    /// Operations that are in flight or whose completions have not been polled.
    unpolled: BTreeSet<OpNumber>,
    /// The current process number. Handles with an older number are dead.
    pub(super) process: u64,
    open: BTreeMap<FileId, Inode>,
    opened: u32,
    ops: OpNumber,
    injected: Vec<Injected>,
    pub(super) refusals: Refusals,
    /// Pages that fail every read.
    unreadable_pages: BTreeSet<(Inode, u64)>,
    stalled_until_us: u64,
}

pub(super) struct InFlightOp {
    /// `None` if the submitting process was killed, so no completion is delivered.
    tag: Option<Tag>,
    action: Action,
    fault: Option<Fault>,
}

/// The work to do when a simulated operation completes. The operation's pending changes to files
/// are stored separately, as an `Effect` in the `Volume`.
enum Action {
    Open { path: String, mode: OpenMode },
    Close { file: FileId },
    Write { inode: Inode, range: Range<u64> },
    Allocate { inode: Inode, range: Range<u64> },
    Read { inode: Inode, offset: u64, buf: AlignedBuf },
    Sync { inode: Inode, covered: Covered },
    SyncDir { path: String, covered: Covered },
    DirChange,
    Rejected(io::Error),
}

struct Injected {
    kind: OpKind,
    skip: u64,
    fault: Fault,
}

impl Core {
    pub(super) fn new(seed: u64, faults: SimFaults) -> Core {
        Core {
            random: Random::new(seed),
            faults,
            counters: SimCounters::default(),
            now_us: 0,
            volume: Volume::default(),
            in_flight_ops: BTreeMap::new(),
            orphaned: Vec::new(),
            ready: VecDeque::new(),
            unpolled: BTreeSet::new(),
            process: 0,
            open: BTreeMap::new(),
            opened: 0,
            ops: 0,
            injected: Vec::new(),
            refusals: Refusals::default(),
            unreadable_pages: BTreeSet::new(),
            stalled_until_us: 0,
        }
    }

    pub(super) fn submit(&mut self, tag: Tag, op: Op) {
        let number = self.ops;
        self.ops += 1;
        self.counters.count(&op);
        let kind = OpKind::of(&op);
        let fault = self.fault_of(kind).or_else(|| self.refusal_of(&op).map(Fault::Error));
        let due_us = self.now_us.max(self.stalled_until_us) + self.latency_us(kind);
        let action = self.begin(number, op, fault).unwrap_or_else(Action::Rejected);
        self.unpolled.insert(number);
        self.in_flight_ops.insert((due_us, number), InFlightOp { tag: Some(tag), action, fault });
    }

    fn latency_us(&mut self, kind: OpKind) -> u64 {
        let latency_us = self.faults.latency_us(kind, &mut self.random);
        if !self.random.chance(self.faults.stall_ppm) {
            return latency_us;
        }
        self.counters.stalls += 1;
        latency_us + self.random.within(&self.faults.stall_us)
    }

    fn fault_of(&mut self, kind: OpKind) -> Option<Fault> {
        let mut injected = None;
        for (at, entry) in self.injected.iter_mut().enumerate().filter(|(_, i)| i.kind == kind) {
            if entry.skip == 0 {
                injected = injected.or(Some(at));
            } else {
                entry.skip -= 1;
            }
        }
        let fault = match injected {
            Some(at) => Some(self.injected.remove(at).fault),
            None => self.faults.draw(kind, &mut self.random),
        };
        if let Some(fault) = fault {
            self.counters.count_fault(kind, fault);
        }
        fault
    }

    /// Returns the error with which the file system refuses `op` for lack of space, if it does.
    fn refusal_of(&mut self, op: &Op) -> Option<io::ErrorKind> {
        let capacity = self.faults.capacity_bytes.filter(|_| self.faults.refusal_ppm > 0);
        if capacity.is_none() && self.refusals.planned.is_none() || !may_be_refused(op) {
            return None;
        }
        let is_preallocated = if let Op::Write { file, .. } | Op::Sync { file } = op {
            self.inode(*file).is_ok_and(|inode| self.volume.is_log_file(inode))
        } else {
            matches!(op, Op::SyncDir { .. })
        };
        let is_drawn = !is_preallocated
            && capacity.is_some_and(|it| self.volume.used_bytes() + FILE_METADATA_BYTES > it)
            && self.random.chance(self.faults.refusal_ppm);
        let planned = self.refusals.next(Refused { kind: OpKind::of(op), is_preallocated });
        let error = planned.or(is_drawn.then_some(io::ErrorKind::StorageFull))?;
        self.counters.full_errors += 1;
        Some(error)
    }

    fn begin(&mut self, number: OpNumber, op: Op, fault: Option<Fault>) -> io::Result<Action> {
        let action = match op {
            Op::Open { path, mode } => {
                if mode == OpenMode::CreateNew {
                    self.volume.start(number, Effect::Create { path: path.clone() });
                }
                Action::Open { path, mode }
            }
            Op::Close { file } => Action::Close { file },
            Op::Allocate { file, bytes } => {
                let inode = self.inode(file)?;
                self.volume.start(number, Effect::Size { inode, bytes });
                Action::Allocate { inode, range: 0..bytes }
            }
            Op::Reserve { file, offset, bytes } => {
                let (inode, range) = (self.inode(file)?, offset..offset + bytes);
                self.volume.start(number, Effect::Reserve { inode, range: range.clone() });
                Action::Allocate { inode, range }
            }
            Op::Write { file, offset, buf, sync } => {
                let inode = self.inode(file)?;
                self.begin_write(number, inode, offset, &buf, sync, fault)
            }
            Op::Read { file, offset, buf } => {
                let inode = self.inode(file)?;
                self.check_readable(inode, offset, buf.len() as u64)?;
                Action::Read { inode, offset, buf }
            }
            Op::Sync { file } => {
                Action::Sync { inode: self.inode(file)?, covered: self.covered(number) }
            }
            Op::SyncDir { path } => Action::SyncDir { path, covered: self.covered(number) },
            Op::Rename { from, to } => self.begin_dir_change(number, Effect::Rename { from, to }),
            Op::Remove { path } => self.begin_dir_change(number, Effect::Remove { path }),
            Op::MakeDir { path } => self.begin_dir_change(number, Effect::MakeDir { path }),
        };
        Ok(action)
    }

    fn begin_dir_change(&mut self, number: OpNumber, effect: Effect) -> Action {
        self.volume.start(number, effect);
        Action::DirChange
    }

    fn begin_write(
        &mut self,
        number: OpNumber,
        inode: Inode,
        offset: u64,
        buf: &WriteBuf,
        sync: WriteSync,
        fault: Option<Fault>,
    ) -> Action {
        let pages = image::pages_of(buf.as_slice());
        self.counters.bytes_written += buf.as_slice().len() as u64;
        let end = offset + buf.as_slice().len() as u64;
        let target = match fault {
            Some(Fault::Lost) => None,
            Some(Fault::Misdirected) => self.volume.random_location(pages.len(), &mut self.random),
            Some(Fault::Error(_) | Fault::Flipped) | None => Some((inode, offset)),
        };
        if let Some((inode, offset)) = target {
            self.remap_unreadable(inode, offset, offset + (pages.len() * PAGE_BYTES) as u64);
            self.volume.start(number, Effect::Write { inode, offset, pages, sync });
        }
        Action::Write { inode, range: offset..end }
    }

    fn covered(&self, before: OpNumber) -> Covered {
        Covered { before, unpolled: self.unpolled.clone() }
    }

    pub(super) fn inode(&self, file: FileId) -> io::Result<Inode> {
        self.open.get(&file).copied().ok_or_else(|| data_dir::not_open(file))
    }

    pub(super) fn file_mut(&mut self, path: &str) -> Option<&mut File> {
        let inode = self.volume.open(path).ok()?;
        Some(self.volume.file_mut(inode))
    }

    fn check_readable(&self, inode: Inode, offset: u64, bytes: u64) -> io::Result<()> {
        let pages = (inode, offset)..(inode, offset + bytes);
        match self.unreadable_pages.range(pages).next() {
            Some(_) => Err(io::Error::other("the simulated disk cannot read this page")),
            None => Ok(()),
        }
    }

    pub(super) fn make_unreadable(&mut self, path: &str, offset: u64) {
        let inode = self.volume.open(path).expect("the file exists");
        self.unreadable_pages.insert((inode, offset));
    }

    /// Makes rewritten pages readable again, as a device does by remapping bad sectors.
    fn remap_unreadable(&mut self, inode: Inode, offset: u64, end: u64) {
        if !self.unreadable_pages.is_empty() {
            self.unreadable_pages.retain(|page| *page < (inode, offset) || *page >= (inode, end));
        }
    }

    pub(super) fn clear_unreadable_pages(&mut self) {
        self.unreadable_pages.clear();
    }

    pub(super) fn advance(&mut self, now_us: u64) {
        self.now_us = self.now_us.max(now_us);
        while let Some(entry) = self.in_flight_ops.first_entry() {
            let (due_us, number) = *entry.key();
            if due_us > self.now_us {
                break;
            }
            let in_flight = entry.remove();
            let tag = in_flight.tag;
            let result = self.complete(number, in_flight);
            if let Some(tag) = tag {
                self.ready.push_back((number, Completion { tag, result }));
            }
        }
    }

    pub(super) fn next_due(&self) -> Option<u64> {
        if self.ready.is_empty() {
            self.in_flight_ops.keys().next().map(|(due_us, _)| *due_us)
        } else {
            Some(self.now_us)
        }
    }

    pub(super) fn wait(&mut self, timeout: Option<Duration>) {
        let limit_us = timeout.map(|timeout| {
            self.now_us.saturating_add(u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX))
        });
        let until_us = match (self.next_due(), limit_us) {
            (Some(due_us), Some(limit_us)) => due_us.min(limit_us),
            (Some(only_us), None) | (None, Some(only_us)) => only_us,
            (None, None) => return,
        };
        self.advance(until_us);
    }

    pub(super) fn deliver(&mut self, out: &mut Vec<Completion>) {
        self.advance(self.now_us);
        for (number, completion) in self.ready.drain(..) {
            self.unpolled.remove(&number);
            out.push(completion);
        }
    }

    fn complete(&mut self, number: OpNumber, in_flight: InFlightOp) -> io::Result<Done> {
        match in_flight.fault {
            Some(Fault::Error(kind)) => self.complete_failed(number, in_flight.action, kind),
            fault => self.complete_ok(number, in_flight.action, fault),
        }
    }

    fn complete_ok(
        &mut self,
        number: OpNumber,
        action: Action,
        fault: Option<Fault>,
    ) -> io::Result<Done> {
        match action {
            Action::Rejected(error) => return Err(error),
            Action::Open { path, mode } => return self.complete_open(number, &path, mode),
            Action::Read { inode, offset, buf } => return Ok(self.read(inode, offset, buf, fault)),
            Action::Close { file } => {
                self.open.remove(&file).ok_or_else(|| data_dir::not_open(file))?;
            }
            Action::Write { inode, range } | Action::Allocate { inode, range } => {
                self.check_capacity(number, inode, &range)?;
                self.volume.apply_pending(number)?;
            }
            Action::Sync { inode, covered } => self.volume.file_mut(inode).sync(&covered),
            Action::SyncDir { path, covered } => {
                self.volume.check_dir(&path)?;
                self.volume.sync_dir(&path, &covered);
                self.forget_unlinked();
            }
            Action::DirChange => self.volume.apply_pending(number)?,
        }
        Ok(Done::Nothing)
    }

    fn complete_failed(
        &mut self,
        number: OpNumber,
        action: Action,
        kind: io::ErrorKind,
    ) -> io::Result<Done> {
        let cancelled = self.volume.cancel(number);
        match (action, cancelled) {
            (Action::Write { .. }, Some(Effect::Write { inode, offset, pages, .. })) => {
                let file = self.volume.file_mut(inode);
                if kind == io::ErrorKind::WriteZero {
                    let written = self.random.index(pages.len().max(1));
                    file.write_cached(number, offset, &pages[..written]);
                } else {
                    file.write_mangled(number, offset, &pages, &mut self.random);
                }
            }
            (Action::Sync { inode, covered }, _) => {
                self.volume.file_mut(inode).sync_failed(&covered, &mut self.random);
            }
            // A close releases its descriptor even if it fails.
            (Action::Close { file }, _) => drop(self.open.remove(&file)),
            // Any other failed operation has no effect.
            _ => {}
        }
        Err(io::Error::new(kind, "injected by the simulated disk"))
    }

    fn complete_open(&mut self, number: OpNumber, path: &str, mode: OpenMode) -> io::Result<Done> {
        path::check_file(path)?;
        if mode == OpenMode::CreateNew {
            self.volume.apply_pending(number)?;
        }
        let inode = self.volume.open(path)?;
        let file = FileId(self.opened);
        self.opened += 1;
        self.open.insert(file, inode);
        Ok(Done::Opened { file, bytes: self.volume.file(inode).current.bytes() })
    }

    fn read(
        &mut self,
        inode: Inode,
        offset: u64,
        mut buf: AlignedBuf,
        fault: Option<Fault>,
    ) -> Done {
        let random_location = match fault {
            Some(Fault::Misdirected) => {
                self.volume.random_location(buf.len() / PAGE_BYTES, &mut self.random)
            }
            _ => None,
        };
        let (inode, offset) = random_location.unwrap_or((inode, offset));
        let read = self.volume.file(inode).current.read(offset, buf.as_mut_slice());
        self.counters.bytes_read += read as u64;
        if fault == Some(Fault::Flipped) && read > 0 {
            for _ in 0..=self.random.below(8) {
                let at = self.random.index(read);
                buf.as_mut_slice()[at] ^= 1 << self.random.below(8);
            }
        }
        Done::Read { buf, read }
    }

    /// Fails operation `number` if the blocks for `range` would exceed the disk's capacity.
    fn check_capacity(
        &mut self,
        number: OpNumber,
        inode: Inode,
        range: &Range<u64>,
    ) -> io::Result<()> {
        let Some(capacity) = self.faults.capacity_bytes else {
            return Ok(());
        };
        let file = self.volume.file(inode);
        // Only a reservation leaves a hole before its range.
        let from = if self.volume.is_reserving(number) { range.start } else { 0 };
        let more = range.end.saturating_sub(file.current.bytes().max(from))
            + file.holes.bytes_within(range);
        if more == 0 || self.volume.used_bytes() + more <= capacity {
            return Ok(());
        }
        self.volume.cancel(number);
        self.counters.full_errors += 1;
        Err(io::Error::new(io::ErrorKind::StorageFull, "the simulated disk is full"))
    }

    fn forget_unlinked(&mut self) {
        let reading = self.in_flight_ops.values().filter_map(|in_flight| in_flight.action.inode());
        let open = self.open.values().copied().chain(reading).collect();
        self.volume.forget_unlinked(&open);
    }

    pub(super) fn fail_after(&mut self, kind: OpKind, skip: u64, error: io::ErrorKind) {
        self.inject_after(kind, skip, Fault::Error(error));
    }

    pub(super) fn inject(&mut self, kind: OpKind, fault: Fault) {
        self.inject_after(kind, 0, fault);
    }

    pub(super) fn inject_after(&mut self, kind: OpKind, skip: u64, fault: Fault) {
        self.injected.push(Injected { kind, skip, fault });
    }

    pub(super) fn is_fault_waiting(&self, kind: OpKind) -> bool {
        self.injected.iter().any(|injected| injected.kind == kind)
    }

    pub(super) fn clear_pending_faults(&mut self) {
        self.injected.clear();
    }

    pub(super) fn stall(&mut self, us: u64) {
        self.counters.stalls += 1;
        self.stalled_until_us = self.now_us + us;
        let stalled = std::mem::take(&mut self.in_flight_ops);
        let until = self.stalled_until_us;
        self.in_flight_ops = stalled
            .into_iter()
            .map(|((due, op), in_flight)| ((due.max(until), op), in_flight))
            .collect();
    }

    /// Returns how late an operation of a killed process can still take effect, in microseconds
    /// after the next process starts.
    fn late_us(&self) -> u64 {
        if mutant::is(Mutant::LockEndsWithProcess) { 1_000_000 } else { self.faults.late_us }
    }

    /// Kills the current process. Each of its in-flight operations may or may not take effect.
    pub(super) fn end_process(&mut self) {
        let mut orphaned = Vec::new();
        if self.late_us() == 0 {
            self.volume.kill(&mut self.random);
        } else {
            orphaned = self.take_orphaned();
        }
        self.forget_process();
        self.orphaned = orphaned;
        self.forget_unlinked();
    }

    /// When a process is killed, returns its in-flight changes that may still take effect because
    /// the device has accepted them. Discards its other operations.
    fn take_orphaned(&mut self) -> Vec<(OpNumber, InFlightOp)> {
        let mut orphaned = std::mem::take(&mut self.orphaned);
        for ((_, number), in_flight) in std::mem::take(&mut self.in_flight_ops) {
            let is_taken = in_flight.action.is_change() && self.random.chance(900_000);
            if in_flight.tag.is_none() || is_taken {
                orphaned.push((number, InFlightOp { tag: None, ..in_flight }));
            } else {
                self.volume.cancel(number);
            }
        }
        orphaned
    }

    /// Schedules the killed process's remaining operations to take effect while the new process
    /// runs.
    pub(super) fn begin_process(&mut self) {
        let late_us = self.late_us().max(1);
        for (number, in_flight) in std::mem::take(&mut self.orphaned) {
            let due_us = self.now_us + self.random.below(late_us);
            self.in_flight_ops.insert((due_us, number), in_flight);
        }
    }

    pub(super) fn forget_process(&mut self) {
        self.process += 1;
        self.in_flight_ops.clear();
        self.orphaned.clear();
        self.ready.clear();
        self.unpolled.clear();
        self.open.clear();
    }

    pub(super) fn crash(&mut self, choose: &mut dyn FnMut(&Unsynced) -> Fate) {
        self.forget_process();
        self.counters.crashes += 1;
        let (random, counters) = (&mut self.random, &mut self.counters);
        self.volume.crash(&mut Crash { choose, random, counters });
    }

    pub(super) fn crash_seeded(&mut self) {
        let mut random = Random::new(self.random.next());
        if random.chance(self.faults.crash_keeps_all_ppm) {
            self.crash(&mut |_| Fate::New);
        } else if random.chance(self.faults.crash_drops_all_ppm) {
            self.crash(&mut |_| Fate::Old);
        } else {
            let mut pages = CrashFates { torn_ppm: self.faults.torn_ppm, random, last: None };
            self.crash(&mut |item| pages.choose(item));
        }
    }

    pub(super) fn unsynced(&self) -> Vec<Unsynced> {
        let mut items = Vec::new();
        let mut choose = |item: &Unsynced| {
            items.push(item.clone());
            Fate::Old
        };
        self.volume.clone().crash(&mut Crash {
            choose: &mut choose,
            random: &mut self.random.clone(),
            counters: &mut self.counters.clone(),
        });
        items
    }
}

impl Action {
    fn is_change(&self) -> bool {
        matches!(self, Action::Write { .. } | Action::Allocate { .. } | Action::DirChange)
    }

    fn inode(&self) -> Option<Inode> {
        match self {
            Action::Write { inode, .. }
            | Action::Allocate { inode, .. }
            | Action::Read { inode, .. }
            | Action::Sync { inode, .. } => Some(*inode),
            Action::Open { .. }
            | Action::Close { .. }
            | Action::SyncDir { .. }
            | Action::DirChange
            | Action::Rejected(_) => None,
        }
    }
}

/// Decides at random what a simulated power loss does to unsynced data: per page, and per sector
/// within torn pages.
struct CrashFates {
    torn_ppm: u32,
    random: Random,
    last: Option<(std::sync::Arc<str>, u64, PageFate)>,
}

#[derive(Clone, Copy)]
enum PageFate {
    Whole(Fate),
    Torn,
}

impl CrashFates {
    fn choose(&mut self, item: &Unsynced) -> Fate {
        let Unsynced::Sector { path, offset, versions, .. } = item else {
            return self.kept_or_dropped();
        };
        let page = offset / PAGE_BYTES as u64;
        let fate = match &self.last {
            Some((last_path, last_page, fate)) if last_path == path && *last_page == page => *fate,
            _ => self.page_fate(*versions),
        };
        self.last = Some((std::sync::Arc::clone(path), page, fate));
        match fate {
            PageFate::Whole(fate) => fate,
            PageFate::Torn => self.sector_fate(*versions),
        }
    }

    fn page_fate(&mut self, versions: usize) -> PageFate {
        if self.random.chance(self.torn_ppm) {
            return PageFate::Torn;
        }
        let fate = self.kept_or_dropped();
        if fate == Fate::New && versions > 1 {
            return PageFate::Whole(Fate::Version(self.random.index(versions)));
        }
        PageFate::Whole(fate)
    }

    fn sector_fate(&mut self, versions: usize) -> Fate {
        match self.random.below(8) {
            0..3 => Fate::Version(self.random.index(versions)),
            3..6 => Fate::Old,
            6 => Fate::Garbage,
            _ => Fate::Zero,
        }
    }

    fn kept_or_dropped(&mut self) -> Fate {
        if self.random.chance(500_000) { Fate::New } else { Fate::Old }
    }
}
