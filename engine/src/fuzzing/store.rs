//! Checks all engine operations against a model. Interleaves the writes and crashes of
//! [`run_script`](super::run_script) with reads of entries, values and checkpoints, offline
//! verification and injected corruption.

use std::path::Path;

use crate::disk::simulated::{SimDisk, SimFaults};
use crate::error::{OpenError, ReadError};
use crate::opening::inspect::verify_with;
use crate::options::Options;

use super::script::{Runner, STEPS_MAX, cleaning_options, is_encrypted};
use super::world::{World, body_of};

/// Fuzz target for the whole engine. The first byte selects the options, and each step is two
/// bytes.
///
/// Panics if a read returns data that was not written, or misses data that was.
pub fn store_ops(data: &[u8]) {
    let Some((flags, script)) = data.split_first() else { return };
    let world = World::new(u64::from(*flags), options(*flags), SimFaults::none());
    let mut world = world.encrypted_if(is_encrypted(script));
    world.open_and_check("first open");
    let mut runner = Runner::resume(&mut world);
    for (number, step) in script.as_chunks::<2>().0.iter().take(STEPS_MAX).enumerate() {
        let [op, amount] = [step[0], step[1]];
        match op >> 4 {
            8 | 9 => read_entries(&mut world, u64::from(op & 15), u64::from(amount)),
            10 | 11 => read_values(&mut world),
            12 => read_body(&mut world, amount),
            13 => verify_copy(&world),
            14 => flip_and_open(&mut world, &mut runner, amount, number),
            _ => runner.step(&mut world, op, amount, number),
        }
    }
    runner.crash(&mut world, 5, 0);
    read_values(&mut world);
}

fn options(flags: u8) -> Options {
    let is = |bit: u8| flags >> bit & 1 == 1;
    Options {
        slot_bytes: if is(0) { 64 << 10 } else { 128 << 10 },
        inflight_frames_max: if is(1) { 4 } else { 1 },
        tail_bytes_max: if is(2) { 0 } else { 128 << 10 },
        cache_bytes_max: if is(3) { 0 } else { 64 << 10 },
        note_after_us: if is(4) { 200 } else { 5_000 },
        slots_ready: 1 + usize::from(is(5)),
        frame_bytes_max: 12 << 10,
        further_frame_bytes: 1 << 10,
        clean_below_percent: if is(6) { 70 } else { 0 },
        zero_fill_below_bytes: if is(7) { 0 } else { u64::MAX },
        ..cleaning_options()
    }
}

/// Checks that a read returns the appended entries or a justified error.
fn read_entries(world: &mut World, back: u64, bytes: u64) {
    let newest = world.oracle.newest();
    let last = newest.last().index;
    let first = last.saturating_sub(back).max(1);
    let bytes = usize::try_from(bytes << 6).expect("the value is small");
    match world.read(first, first + back, bytes) {
        Ok(entries) => {
            assert!(!entries.is_empty());
            for (index, entry) in (first..).zip(&entries) {
                assert_eq!(entry.index, index);
                // The read must return the newest entry at this index or, while writes are pending,
                // an entry that was appended earlier. A queued entry does not replace the old one
                // until it is submitted to the disk.
                let is_newest = world.oracle.newest().entries.get(&index) == Some(entry);
                let may_be_older = !world.oracle.is_settled() && world.oracle.was_appended(entry);
                assert!(is_newest || may_be_older, "entry {index} of term {}", entry.term);
            }
        }
        Err(ReadError::Gone { log_start }) => assert!(first <= log_start.index),
        // A queued entry is not readable until it is submitted to the disk.
        Err(ReadError::Beyond { .. }) => assert!(!world.oracle.is_settled() || first > last),
        Err(other) => panic!("entry {first}: {other}"),
    }
}

fn read_values(world: &mut World) {
    world.settle();
    world.check_values("values of a running engine");
}

fn read_body(world: &mut World, amount: u8) {
    let Some(info) = world.checkpoint else { return };
    let offset = u64::from(amount) * 7 % info.body_bytes.max(1);
    let bytes = usize::from(amount) + 1;
    let found = world.read_body(info.at.index, offset, bytes).expect("a durable checkpoint");
    let body = body_of(info.at, usize::try_from(info.body_bytes).expect("the body fits in memory"));
    let start = usize::try_from(offset).expect("within the body");
    assert!(!found.is_empty());
    assert_eq!(found[..], body[start..start + found.len()]);
}

/// Checks that `verify` finds a copy of the disk intact and does not modify it.
fn verify_copy(world: &World) {
    let copy = SimDisk::new(1, SimFaults::none());
    copy.restore(&world.disk.snapshot());
    copy.crash_keep_all();
    let files = |disk: &SimDisk| -> Vec<_> {
        disk.files().iter().map(|path| disk.read_file(path)).collect()
    };
    let before = files(&copy);
    let found = verify_with(copy.handle(), Path::new("data"), world.options.keyring.as_deref());
    let found = found.expect("the disk is intact");
    assert!(found.damaged.is_empty());
    assert!(found.rotten.is_empty(), "{:?}", found.rotten);
    assert!(files(&copy) == before);
}

/// Flips one bit in an idle directory. The open must either recover the same entries and hard
/// state, or reject the directory.
fn flip_and_open(world: &mut World, runner: &mut Runner, amount: u8, number: usize) {
    world.settle();
    if world.engine().status().slots_ready == 0 {
        // Skip the test if no log file is free. The engine may then be unable to record that its
        // last write is durable, and a bit flip in that write would look like a torn write.
        return;
    }
    world.disk.kill();
    let (image, expected) = (world.disk.snapshot(), world.expected());
    let intact = world.try_open().expect("the disk is intact");
    let certain = world.read_content(&intact);
    world.disk.restore(&image);
    let bytes_of = |path: &str| world.disk.read_file(path).map_or(0, |file| file.len() as u64);
    let mut files = world.disk.files();
    files.retain(|path| bytes_of(path) > 0);
    let path = &files[usize::from(amount) % files.len()];
    let bytes = bytes_of(path);
    let bit = (u64::from(amount) * 0x9E37_79B9 + number as u64 * 4099) % (bytes * 8);
    world.disk.flip_bit(path, bit);
    match world.try_open() {
        // The engine was idle, so its last write records all entries as durable. Recovery therefore
        // cannot mistake a corrupt entry for a torn write.
        Ok(recovered) => {
            let found = world.read_content(&recovered);
            // Detect whether the bit flip corrupted a snapshot that had replaced the log. Recovery
            // then sets that snapshot aside and returns the earlier log.
            let is_quarantined =
                recovered.checkpoint != intact.checkpoint && intact.report.was_reset;
            let certain = if is_quarantined { expected.oracle.certain() } else { certain };
            assert_eq!(found.last(), certain.last(), "bit {bit} of {path}");
            assert_eq!(found.hard_state, certain.hard_state, "bit {bit} of {path}");
            assert!(
                found.entries.values().all(|entry| {
                    let known = certain.entries.get(&entry.index);
                    known.is_none_or(|known| known == entry)
                }),
                "bit {bit} of {path}"
            );
        }
        Err(OpenError::Io { what, .. }) => panic!("bit {bit} of {path}: {what}"),
        Err(_) => {}
    }
    world.disk.restore(&image);
    world.set_expected(&expected);
    runner.reopen(world, "an open after undoing the bit flip");
}
