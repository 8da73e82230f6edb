//! Checks what happens when a log file cannot be opened again.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::buffer::AlignedBuf;
use crate::disk::WriteBuf;
use crate::disk::blocking::Blocking;
use crate::disk::refusal::is_refusal;
use crate::disk::simulated::{OpKind, SimDisk, SimFaults, SimHandle};
use crate::format::{BLOCK_BYTES, slot_path};
use crate::fuzzing::IDENTITY;
use crate::opening::open_read_only;
use crate::wal::log::SharedLog;
use crate::{OpenError, wal};

/// A simulated disk in a process that can run out of descriptors.
struct Scarce {
    disk: SimHandle,
    is_out: Arc<AtomicBool>,
    refused: Vec<Completion>,
}

impl Disk for Scarce {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        if matches!(op, Op::Open { .. }) && self.is_out.load(Ordering::Relaxed) {
            return self.refused.push(Completion { tag, result: Err(Errno::MFILE.into()) });
        }
        self.disk.submit(class, tag, op);
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        out.append(&mut self.refused);
        self.disk.poll(out);
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        self.disk.wait(timeout);
    }

    forward_backend_queries!(disk);

    fn health(&self) -> Health {
        Health { awaits_descriptor: self.is_out.load(Ordering::Relaxed), ..Health::default() }
    }
}

/// Returns the result of the only operation in progress, unless it is stalled.
fn finish(disk: &mut impl Disk) -> Option<io::Result<Done>> {
    let mut done = Vec::new();
    for _ in 0..20 {
        disk.wait(None);
        disk.poll(&mut done);
    }
    done.pop().map(|completion| completion.result)
}

#[test]
fn without_descriptors_reads_fail_truncations_are_refused_and_frames_wait() {
    let (device, is_out) = (SimDisk::new(1, SimFaults::none()), Arc::<AtomicBool>::default());
    let paths = [0, 1, 2].map(slot_path);
    for path in &paths {
        device.write_file(path, &[1; BLOCK_BYTES]);
    }
    let scarce = Scarce { disk: device.handle(), is_out: Arc::clone(&is_out), refused: Vec::new() };
    let mut disk = Reopening::new(scarce, 2);
    let mut io = Blocking::new(&mut disk, "data");
    let [closed, _, written] = paths.each_ref().map(|path| io.open(path).unwrap().0);
    let buf = || AlignedBuf::zeroed(BLOCK_BYTES);
    let write = |file| Op::Write {
        file,
        offset: 0,
        buf: WriteBuf::Owned(buf().into()),
        sync: WriteSync::Durable,
    };
    let mut run = |op| {
        disk.submit(Class::Background, Tag(1), op);
        finish(&mut disk)
    };
    run(write(written)).unwrap().unwrap();

    is_out.store(true, Ordering::Relaxed);
    let read = run(Op::Read { file: closed, offset: 0, buf: buf() });
    assert!(is_not_reopened(&read.unwrap().unwrap_err()));
    assert!(is_refusal(&run(Op::Allocate { file: closed, bytes: 0 }).unwrap().unwrap_err()));
    run(write(written)).unwrap().unwrap();
    assert!(run(write(closed)).is_none());
    assert_eq!(disk.health().shortage, Some(Shortage::Descriptors));

    is_out.store(false, Ordering::Relaxed);
    finish(&mut disk).unwrap().unwrap();
    assert_eq!(device.read_durable(&paths[0]).unwrap(), [0; BLOCK_BYTES]);
}

#[test]
fn file_that_cannot_be_opened_again_is_not_corrupt() {
    let device = SimDisk::new(1, SimFaults::none());
    let options =
        wal::Options { slot_bytes: 64 << 10, checkpoint_bytes: 4096, ..wal::Options::default() };
    let for_engine = || crate::Options { open_slots_max: 2, ..options.for_engine() };
    let open = || {
        let opened = crate::open(device.handle(), Path::new("data"), for_engine(), IDENTITY)?;
        assert!(!opened.recovered.report.has_damage());
        let clock = device.clone();
        Ok(SharedLog::new(opened.engine, &options, None, Box::new(move || clock.now_us())))
    };
    let log = open().unwrap();
    for _ in 0..18 {
        log.append(&[[7; 16_000]]).and_then(|_| log.sync()).unwrap();
    }
    log.finish().unwrap();
    for skip in 0.. {
        device.fail_after(OpKind::Open, skip, io::ErrorKind::TimedOut);
        match open() {
            Ok(_) => break,
            Err(error) => assert!(matches!(error, OpenError::Io { .. }), "{error}"),
        }
    }
    device.clear_pending_faults();

    // This engine has no background jobs, which the faults would stop.
    let opened = open_read_only(device.handle(), Path::new("data"), for_engine(), IDENTITY.node);
    let log = SharedLog::new(opened.unwrap().engine, &options, None, Box::new(|| 0));
    device.set_faults(SimFaults { other_error_ppm: 1_000_000, ..SimFaults::none() });
    assert!(matches!(log.read(5), Err(wal::Error::Io { .. })));
    device.set_faults(SimFaults::none());
    assert_eq!(log.read(5).unwrap().len(), 16_000);
}
