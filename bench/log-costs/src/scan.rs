//! Background work that reads uncached values as fast as the engine returns them.

use std::io;

use bytes::Bytes;
use engine::{CachePolicy, Location, ValueRequest};
use log_driver::{Driver, noise};

/// Number of log entries whose values the background scan reads.
const ENTRIES: u64 = 512;
/// Payload size of a log entry. Each entry is written as one frame (one durable write).
const ENTRY_BYTES: usize = VALUE_STRIDE * 3_840;
/// Bytes of filler to append after the entries that will be scanned. The filler evicts those
/// entries from the engine's cache of recent writes.
const FILLER_BYTES: usize = 40 << 20;
const KEY_BYTES: usize = 16;
/// Size of a key plus its value, which is the distance between values in an entry.
const VALUE_STRIDE: usize = 272;
/// Number of concurrent read requests. Each request simulates one client.
const OUTSTANDING: usize = 16;

/// The access pattern of the scan: which values one read request covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shape {
    /// Adjacent values of 256 bytes.
    Ordered,
    /// Scattered values of 256 bytes.
    Scattered,
    /// One value that fills an entry.
    Large,
}

/// The locations of the values to scan, and the scan's progress.
pub(crate) struct Scan {
    shape: Shape,
    locations: Vec<Location>,
    payload: Bytes,
    /// The checksum of each value in the payload. All entries have the same payload.
    checksums: Vec<u32>,
    /// The checksum of the payload after its first key. The [`Shape::Large`] access pattern reads
    /// those bytes as one value.
    checksum: u32,
    /// The slots (log files) that hold the scanned values. Every checkpoint must reference these
    /// files, or the engine would reuse them.
    pub(crate) slots: Vec<u32>,
    next: u64,
    outstanding: usize,
    pub(crate) values: u64,
    pub(crate) bytes: u64,
}

impl Scan {
    /// Writes the entries to scan. Then begins a checkpoint that references their log files, so
    /// that the engine does not reuse those files.
    pub(crate) fn prepare(driver: &mut Driver, shape: Shape) -> io::Result<Scan> {
        let payload = noise(ENTRY_BYTES);
        let locations = (0..ENTRIES).map(|_| driver.store(&payload));
        let locations = locations.collect::<io::Result<Vec<Location>>>()?;
        for _ in 0..FILLER_BYTES / ENTRY_BYTES {
            driver.store(&payload)?;
        }
        let mut slots: Vec<u32> = locations.iter().map(|place| place.slot()).collect();
        slots.sort_unstable();
        slots.dedup();
        driver.recycle(&slots);
        let checksums = payload.chunks(VALUE_STRIDE).map(checksum_after_key).collect();
        let checksum = checksum_after_key(&payload);
        Ok(Scan {
            shape,
            locations,
            payload,
            checksums,
            checksum,
            slots,
            next: 0,
            outstanding: 0,
            values: 0,
            bytes: 0,
        })
    }

    /// Counts completed reads, and submits new ones until `OUTSTANDING` are in flight.
    pub(crate) fn advance(&mut self, driver: &mut Driver) -> io::Result<()> {
        for results in driver.values.drain(..) {
            self.outstanding -= 1;
            for value in results {
                let value = value.map_err(io::Error::other)?;
                self.values += 1;
                self.bytes += value.len() as u64;
            }
        }
        while self.outstanding < OUTSTANDING {
            let wanted = self.next_request();
            self.outstanding += 1;
            let _pin = driver.engine.reader().pin();
            driver.engine.read_values(0, wanted, CachePolicy::Once);
        }
        Ok(())
    }

    /// Waits for the outstanding reads and discards their results.
    pub(crate) fn end(&mut self, driver: &mut Driver) -> io::Result<()> {
        driver.turn_until(|driver| driver.values.len() == self.outstanding)?;
        driver.values.clear();
        self.outstanding = 0;
        Ok(())
    }

    fn next_request(&mut self) -> Vec<ValueRequest> {
        let per_entry = self.checksums.len() as u64;
        let total = per_entry * self.locations.len() as u64;
        let count = match self.shape {
            Shape::Ordered => 256,
            Shape::Scattered => 8,
            Shape::Large => return vec![self.large()],
        };
        let first = self.next;
        self.next += count;
        // A step that is coprime with the number of values visits every value.
        let step = if self.shape == Shape::Scattered { 1_000_003 } else { 1 };
        let number = |at: u64| at.wrapping_mul(step) % total;
        (first..first + count).map(|at| self.wanted(number(at), per_entry)).collect()
    }

    fn wanted(&self, number: u64, per_entry: u64) -> ValueRequest {
        let (entry, part) = (index(number / per_entry), index(number % per_entry));
        let start = part * VALUE_STRIDE;
        ValueRequest {
            location: self.locations[entry].plus(start),
            key: self.payload.slice(start..start + KEY_BYTES),
            value_bytes: length(VALUE_STRIDE - KEY_BYTES),
            checksum: self.checksums[part],
        }
    }

    fn large(&mut self) -> ValueRequest {
        let entry = index(self.next % self.locations.len() as u64);
        self.next += 1;
        ValueRequest {
            location: self.locations[entry],
            key: self.payload.slice(..KEY_BYTES),
            value_bytes: length(ENTRY_BYTES - KEY_BYTES),
            checksum: self.checksum,
        }
    }
}

fn checksum_after_key(bytes: &[u8]) -> u32 {
    crc32fast::hash(&bytes[KEY_BYTES..])
}

fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a value is at most about 1 MiB")
}

fn index(number: u64) -> usize {
    usize::try_from(number).expect("the index refers to data in memory")
}
