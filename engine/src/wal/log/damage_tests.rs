//! Damages small closed logs in every way in turn: each byte, each block and each file. Damage must
//! cost only the entries that it touches, and must never move the ends of the log.

use std::path::Path;

use bytes::Bytes;

use super::SharedLog;
use crate::Identity;
use crate::disk::simulated::{SimDisk, SimFaults, SimHandle, SimImage};
use crate::format::{
    BLOCK_BYTES, META_PATH, SPARE_PATH, TAIL_PATH, WAL_NODE, checkpoint_path, slot_path,
};
use crate::fuzzing::{IDENTITY, TestKeyring};
use crate::wal::{Error, Options};

type Log = SharedLog<SimHandle>;

/// A closed log, and what it holds.
struct Closed {
    device: SimDisk,
    options: Options,
    image: SimImage,
    first: u64,
    payloads: Vec<Bytes>,
    metadata: Vec<u8>,
}

fn open(device: &SimDisk, options: &Options) -> Result<Log, Error> {
    let (identity, clock) = (Identity { node: WAL_NODE, ..IDENTITY }, device.clone());
    let opened = crate::open(device.handle(), Path::new("data"), options.for_engine(), identity)?;
    Ok(Log::new(opened.engine, options, None, Box::new(move || clock.now_us())))
}

/// Makes `writes` syncs of `count` small entries each. Every payload is unique.
fn write(log: &Log, writes: u64, count: u64) {
    for _ in 0..writes {
        let stamp = log.driver.now_us().to_le_bytes();
        let payloads: Vec<_> = (0..count).map(|it| [it.to_le_bytes(), stamp].concat()).collect();
        log.append(&payloads).and_then(|_| log.sync()).unwrap();
    }
}

/// Fills `files` log files with entries that are mostly zeros.
fn fill(log: &Log, files: u64) {
    for _ in 0..4 * files {
        let mut payload = log.driver.now_us().to_le_bytes().to_vec();
        payload.resize(15_000, 0);
        log.append(&[payload]).and_then(|_| log.sync()).unwrap();
    }
}

fn checkpoint(log: &Log, index: u64) {
    log.checkpoint(index, &index.to_le_bytes()).unwrap();
}

impl Closed {
    fn after(is_encrypted: bool, calls: impl FnOnce(&Log)) -> Closed {
        rustix::thread::disable_transparent_huge_pages(true).ok();
        let keyring = is_encrypted.then(|| TestKeyring::of(&[1]));
        let options =
            Options { slot_bytes: 64 << 10, checkpoint_bytes: 64, keyring, ..Options::default() };
        let device = SimDisk::new(1, SimFaults::none());
        let log = open(&device, &options).unwrap();
        calls(&log);
        log.finish().unwrap();
        let (first, metadata) = (log.first_index(), log.metadata());
        let payloads = (first..=log.last_index()).map(|index| log.read(index).unwrap()).collect();
        device.crash_keep_all();
        Closed { image: device.snapshot(), device, options, first, payloads, metadata }
    }

    /// Tries each damage. Of the bytes that are zero, and of encrypted ones, it takes a sample.
    fn survives_any_damage(&self) {
        for path in self.device.files().into_iter().filter(|path| path != SPARE_PATH) {
            let content = self.restored().read_file(&path).unwrap();
            let sample = if self.options.keyring.is_some() { 61 } else { 1_021 };
            let is_chosen = |(at, byte): &(usize, &u8)| {
                at % sample == 0 || (**byte != 0 && self.options.keyring.is_none())
            };
            for (at, _) in content.iter().enumerate().filter(is_chosen) {
                self.restored().flip_bit(&path, (8 * at + at % 7) as u64);
                let lost = self.check(true, &format!("byte {at} of {path}"));
                assert!(lost <= 1, "byte {at} of {path} has cost {lost} entries");
            }
            for at in (0..content.len()).step_by(BLOCK_BYTES) {
                let mut blanked = content.clone();
                blanked[at..at + BLOCK_BYTES].fill(0);
                self.restored().write_file(&path, &blanked);
                self.check(true, &format!("the block at {at} of {path}"));
            }
            self.restored().remove_file(&path);
            if path == META_PATH || path == TAIL_PATH {
                assert!(matches!(open(&self.device, &self.options), Err(Error::Corrupt { .. })));
            } else {
                self.check(false, &format!("the removal of {path}"));
            }
        }
    }

    fn restored(&self) -> &SimDisk {
        self.device.restore(&self.image);
        &self.device
    }

    /// Checks the damaged log, and returns how many entries it has lost. Unless it `must_open`, it
    /// may be only readable.
    fn check(&self, must_open: bool, what: &str) -> usize {
        let opened = Log::read_only(self.device.handle(), Path::new("data"), &self.options);
        let (log, report) = opened.unwrap_or_else(|error| panic!("{what}: {error}"));
        let lost = self.lost_in(&log, what);
        match open(&self.device, &self.options) {
            Err(Error::Corrupt { .. }) if !must_open => assert!(report.has_damage(), "{what}"),
            opened => {
                let log = opened.unwrap_or_else(|error| panic!("{what}: {error}"));
                assert_eq!(self.lost_in(&log, what), lost, "{what}");
                write(&log, 1, 1);
                self.device.crash_drop_all();
                let log = open(&self.device, &self.options).unwrap();
                let ends = (log.first_index(), log.last_index());
                assert_eq!(ends, (self.first, self.first + self.payloads.len() as u64), "{what}");
            }
        }
        lost
    }

    fn lost_in(&self, log: &Log, what: &str) -> usize {
        let end = self.first + self.payloads.len() as u64;
        assert_eq!((log.first_index(), log.last_index() + 1), (self.first, end), "{what}");
        assert_eq!(log.metadata(), self.metadata, "{what}");
        match log.last_checkpoint() {
            Ok(Some(found)) => assert_eq!(found.state, found.index.to_le_bytes(), "{what}"),
            Ok(None) | Err(Error::Corrupt { .. }) => {}
            Err(error) => panic!("{what}: {error}"),
        }
        let is_lost = |(index, payload): &(u64, &Bytes)| match log.read(*index) {
            Err(Error::Corrupt { entries: Some(range), .. }) if range.contains(index) => true,
            read => {
                assert_eq!(read.ok().as_ref(), Some(*payload), "{what}: entry {index}");
                false
            }
        };
        (self.first..).zip(&self.payloads).filter(is_lost).count()
    }
}

/// Regression: one wrong bit discarded all entries up to the checkpoint.
#[test]
fn log_with_one_checkpoint_survives_any_damage() {
    let closed = Closed::after(false, |log| {
        write(log, 5, 2);
        fill(log, 2);
        checkpoint(log, log.last_index());
        write(log, 2, 2);
    });
    closed.survives_any_damage();
}

/// Regression: a wrong bit in the checkpoint or in the oldest header made the log unreadable.
#[test]
fn trimmed_log_survives_any_damage() {
    for is_encrypted in [false, true] {
        let closed = Closed::after(is_encrypted, |log| {
            fill(log, 2);
            write(log, 3, 1);
            checkpoint(log, 6);
            log.trim().and(log.set_metadata(b"vote")).unwrap();
        });
        closed.survives_any_damage();
    }
}

/// Regression: a wrong bit in the header of a truncation made the log unreadable.
#[test]
fn truncated_log_survives_any_damage() {
    let closed = Closed::after(false, |log| {
        write(log, 3, 3);
        log.truncate_after(5).unwrap();
        write(log, 2, 2);
        fill(log, 3);
        log.truncate_after(8).unwrap();
        write(log, 2, 2);
        checkpoint(log, 2);
        checkpoint(log, 9);
    });
    closed.survives_any_damage();
}

#[test]
fn reset_log_survives_any_damage() {
    let closed = Closed::after(false, |log| {
        write(log, 3, 2);
        log.reset(100, &100_u64.to_le_bytes()).unwrap();
        write(log, 3, 2);
        checkpoint(log, 104);
        log.trim_before(103).unwrap();
    });
    closed.survives_any_damage();
}

/// Regression: a wrong bit in the record table failed all entries of the write.
#[test]
fn large_write_survives_any_damage() {
    let closed = Closed::after(false, |log| {
        write(log, 1, 130);
        fill(log, 1);
        log.trim_before(3).unwrap();
    });
    closed.survives_any_damage();
}

/// Regression: after a corrupt length or header, a read returned the payload of another entry. All
/// payloads that end with their own CRC-32 have the same checksum.
#[test]
fn payloads_with_one_checksum_are_not_confused() {
    let payload = |index: u64| {
        let body = &index.to_le_bytes().repeat(4)[..28];
        [body, &crate::codec::crc(body).to_le_bytes()].concat()
    };
    let closed = Closed::after(false, |log| {
        // The first frame has two blocks of rows. The other writes fill a packed frame exactly.
        for indices in [1..=130, 131..=161, 162..=192] {
            log.append(&indices.map(payload).collect::<Vec<_>>()).and_then(|_| log.sync()).unwrap();
        }
    });
    let (path, block) = (slot_path(0), BLOCK_BYTES as u64);
    let row = |frame: u64, number: u64| frame * block + 128 + 32 * number;
    let lengths = [row(1, 0), row(1, 70), row(1, 129), row(4, 30)].map(|at| (8 * at + 6, 1));
    for (bit, lost) in
        [(8 * (block + 70), 0), (8 * (4 * block + 70), 62)].into_iter().chain(lengths)
    {
        closed.restored().flip_bit(&path, bit);
        assert!(closed.check(true, &format!("bit {bit}")) <= lost, "bit {bit}");
    }
    let mut blanked = closed.restored().read_file(&path).unwrap();
    blanked[2 * BLOCK_BYTES..3 * BLOCK_BYTES].fill(0);
    closed.restored().write_file(&path, &blanked);
    closed.check(true, "the last rows and the first payloads");
}

/// Regression: the verification applied the rules of a node, whose log starts at a checkpoint.
#[test]
fn verification_accepts_a_trimmed_log_and_lists_its_damage() {
    let closed = Closed::after(false, |log| {
        fill(log, 2);
        log.checkpoint(1, b"").and_then(|()| log.trim_before(3)).unwrap();
    });
    let damaged = || {
        let found = crate::verify(closed.device.handle(), Path::new("data")).unwrap();
        assert_eq!((found.recovered.log_start.index, found.recovered.last.index), (2, 8));
        found.damaged.into_iter().map(|(path, _)| path).collect::<Vec<_>>()
    };
    assert!(damaged().is_empty());
    closed.device.flip_bit(&slot_path(0), 8 * 70);
    closed.device.remove_file(&checkpoint_path(1));
    assert_eq!(damaged(), [slot_path(0), checkpoint_path(1)]);
}

/// The tail file has lost its last writes, so only `META` shows that the frame had been durable.
#[test]
fn corrupt_last_frame_is_not_replaced_with_a_version_in_a_stale_tail_file() {
    let device = SimDisk::new(1, SimFaults::none());
    let options = Options { slot_bytes: 64 << 10, checkpoint_bytes: 64, ..Options::default() };
    let log = open(&device, &options).unwrap();
    write(&log, 3, 1);
    let stale = device.read_file(TAIL_PATH).unwrap();
    // This entry joins the open frame, and takes it to its slot.
    log.append(&[[7; 2_000]]).and_then(|_| log.finish()).unwrap();
    device.crash_keep_all();
    device.write_file(TAIL_PATH, &stale);
    device.flip_bit(&slot_path(0), 8 * (2 * BLOCK_BYTES as u64 + 20));
    assert!(matches!(open(&device, &options), Err(Error::Corrupt { .. })));
}
