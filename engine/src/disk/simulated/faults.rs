//! The fault kinds, fault rates and counters of the simulated disk.

use std::io;
use std::ops::RangeInclusive;

use super::random::Random;
use crate::disk::Op;

/// Operation latencies and fault rates. Rates are per million operations of the respective kind.
#[derive(Clone, Debug)]
pub struct SimFaults {
    /// Latency of a write, in microseconds.
    pub write_us: RangeInclusive<u64>,
    /// Latency of a read, in microseconds.
    pub read_us: RangeInclusive<u64>,
    /// Latency of a sync of a file or directory, in microseconds.
    pub sync_us: RangeInclusive<u64>,
    /// Latency of all other operations, in microseconds.
    pub other_us: RangeInclusive<u64>,
    /// Rate of operations that are delayed by `stall_us`.
    pub stall_ppm: u32,
    /// Extra latency of a stalled operation, in microseconds.
    pub stall_us: RangeInclusive<u64>,
    /// Rate of writes that report an I/O error and leave any mix of old and new data.
    pub write_error_ppm: u32,
    /// Rate of short writes.
    pub short_write_ppm: u32,
    /// Rate of writes that report success and change nothing.
    pub lost_write_ppm: u32,
    /// Rate of writes that report success and land at a random location, possibly in another file.
    pub misdirected_write_ppm: u32,
    /// Rate of reads that report an I/O error.
    pub read_error_ppm: u32,
    /// Rate of reads that return one to eight flipped bits. The stored data is unchanged.
    pub flipped_read_ppm: u32,
    /// Rate of reads that return data from a random location.
    pub misdirected_read_ppm: u32,
    /// Rate of syncs that report an I/O error and mark their pages clean, whether or not they were
    /// written.
    pub sync_error_ppm: u32,
    /// Rate of other operations that report an I/O error and have no effect.
    pub other_error_ppm: u32,
    /// Limit on the total size of all files, less their holes. Operations that would exceed it fail with
    /// `StorageFull`.
    pub capacity_bytes: Option<u64>,
    /// Rate of operations that fail with `StorageFull` although they fit, while less than 512 KiB
    /// of the capacity is free. Directory syncs, and writes and syncs of log files, are exempt.
    pub refusal_ppm: u32,
    /// Rate of unsynced pages that a crash tears. The others are kept or dropped whole, with equal
    /// probability.
    pub torn_ppm: u32,
    /// How late an operation of a killed process can still take effect, in microseconds after the
    /// next process starts. With 0, the next process first waits for such operations, as
    /// [`crate::DirLock`] ensures.
    pub late_us: u64,
    /// Rate of crashes that keep every submitted change.
    pub crash_keeps_all_ppm: u32,
    /// Rate of crashes that drop every unsynced change.
    pub crash_drops_all_ppm: u32,
}

impl SimFaults {
    /// Returns the settings of a healthy disk: no faults, but the usual effects of power loss.
    pub fn none() -> SimFaults {
        SimFaults {
            write_us: 40..=80,
            read_us: 30..=90,
            sync_us: 50..=400,
            other_us: 5..=50,
            stall_ppm: 0,
            stall_us: 1_000..=30_000_000,
            write_error_ppm: 0,
            short_write_ppm: 0,
            lost_write_ppm: 0,
            misdirected_write_ppm: 0,
            read_error_ppm: 0,
            flipped_read_ppm: 0,
            misdirected_read_ppm: 0,
            sync_error_ppm: 0,
            other_error_ppm: 0,
            capacity_bytes: None,
            refusal_ppm: 0,
            torn_ppm: 500_000,
            late_us: 0,
            crash_keeps_all_ppm: 100_000,
            crash_drops_all_ppm: 100_000,
        }
    }
}

impl Default for SimFaults {
    fn default() -> SimFaults {
        SimFaults::none()
    }
}

/// The kind of operation that a fault targets.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum OpKind {
    /// [`Op::Write`].
    Write,
    /// [`Op::Read`].
    Read,
    /// [`Op::Sync`].
    Sync,
    /// [`Op::SyncDir`].
    SyncDir,
    /// [`Op::Open`].
    Open,
    /// [`Op::Allocate`] and [`Op::Reserve`].
    Allocate,
    /// [`Op::Rename`].
    Rename,
    /// [`Op::Remove`].
    Remove,
    /// [`Op::MakeDir`].
    MakeDir,
    /// [`Op::Close`].
    Close,
}

impl OpKind {
    /// Returns the kind of `op`.
    pub fn of(op: &Op) -> OpKind {
        match op {
            Op::Write { .. } => OpKind::Write,
            Op::Read { .. } => OpKind::Read,
            Op::Sync { .. } => OpKind::Sync,
            Op::SyncDir { .. } => OpKind::SyncDir,
            Op::Open { .. } => OpKind::Open,
            Op::Allocate { .. } | Op::Reserve { .. } => OpKind::Allocate,
            Op::Rename { .. } => OpKind::Rename,
            Op::Remove { .. } => OpKind::Remove,
            Op::MakeDir { .. } => OpKind::MakeDir,
            Op::Close { .. } => OpKind::Close,
        }
    }
}

/// A fault injected into one operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    Error(io::ErrorKind),
    Lost,
    Misdirected,
    Flipped,
}

impl SimFaults {
    pub(super) fn latency_us(&self, kind: OpKind, random: &mut Random) -> u64 {
        let range = match kind {
            OpKind::Write => &self.write_us,
            OpKind::Read => &self.read_us,
            OpKind::Sync | OpKind::SyncDir => &self.sync_us,
            OpKind::Open
            | OpKind::Allocate
            | OpKind::Rename
            | OpKind::Remove
            | OpKind::MakeDir
            | OpKind::Close => &self.other_us,
        };
        random.within(range)
    }

    pub(super) fn draw(&self, kind: OpKind, random: &mut Random) -> Option<Fault> {
        let io_error = Fault::Error(io::ErrorKind::Other);
        let table: &[(u32, Fault)] = match kind {
            OpKind::Write => &[
                (self.write_error_ppm, io_error),
                (self.short_write_ppm, Fault::Error(io::ErrorKind::WriteZero)),
                (self.lost_write_ppm, Fault::Lost),
                (self.misdirected_write_ppm, Fault::Misdirected),
            ],
            OpKind::Read => &[
                (self.read_error_ppm, io_error),
                (self.flipped_read_ppm, Fault::Flipped),
                (self.misdirected_read_ppm, Fault::Misdirected),
            ],
            OpKind::Sync | OpKind::SyncDir => &[(self.sync_error_ppm, io_error)],
            OpKind::Close => &[],
            OpKind::Open | OpKind::Allocate | OpKind::Rename | OpKind::Remove | OpKind::MakeDir => {
                &[(self.other_error_ppm, io_error)]
            }
        };
        table.iter().find(|(ppm, _)| random.chance(*ppm)).map(|(_, fault)| *fault)
    }
}

/// Counts of a simulated disk's operations and injected faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[expect(missing_docs, reason = "counters named after what they count")]
pub struct SimCounters {
    pub opens: u64,
    pub closes: u64,
    pub allocations: u64,
    pub writes: u64,
    pub bytes_written: u64,
    pub reads: u64,
    pub bytes_read: u64,
    pub syncs: u64,
    pub dir_syncs: u64,
    pub renames: u64,
    pub removes: u64,
    pub dirs_made: u64,
    pub errors_injected: u64,
    pub short_writes: u64,
    pub lost_writes: u64,
    pub misdirected_writes: u64,
    pub misdirected_reads: u64,
    pub flipped_reads: u64,
    pub full_errors: u64,
    pub stalls: u64,
    pub flipped_bits: u64,
    pub crashes: u64,
    pub kills: u64,
    /// Unsynced sectors that kept their newest write in a crash.
    pub sectors_kept: u64,
    /// Unsynced sectors that reverted to their durable data in a crash.
    pub sectors_dropped: u64,
    /// Unsynced sectors that a crash filled with garbage, with zeros, or with the data of one
    /// selected unsynced write.
    pub sectors_mangled: u64,
    /// Creations, renames and removals that a crash undid.
    pub entries_dropped: u64,
    /// File size changes that a crash undid.
    pub sizes_dropped: u64,
}

impl SimCounters {
    pub(super) fn count(&mut self, op: &Op) {
        let counter = match OpKind::of(op) {
            OpKind::Write => &mut self.writes,
            OpKind::Read => &mut self.reads,
            OpKind::Sync => &mut self.syncs,
            OpKind::SyncDir => &mut self.dir_syncs,
            OpKind::Open => &mut self.opens,
            OpKind::Allocate => &mut self.allocations,
            OpKind::Rename => &mut self.renames,
            OpKind::Remove => &mut self.removes,
            OpKind::MakeDir => &mut self.dirs_made,
            OpKind::Close => &mut self.closes,
        };
        *counter += 1;
    }

    pub(super) fn count_fault(&mut self, kind: OpKind, fault: Fault) {
        let counter = match (fault, kind) {
            (Fault::Error(io::ErrorKind::WriteZero), OpKind::Write) => &mut self.short_writes,
            (Fault::Error(_), _) => &mut self.errors_injected,
            (Fault::Lost, _) => &mut self.lost_writes,
            (Fault::Misdirected, OpKind::Read) => &mut self.misdirected_reads,
            (Fault::Misdirected, _) => &mut self.misdirected_writes,
            (Fault::Flipped, _) => &mut self.flipped_reads,
        };
        *counter += 1;
    }
}
