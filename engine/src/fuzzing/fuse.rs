//! A disk that loses power at a chosen operation, so that tests can crash at each operation in
//! turn.

use std::cell::Cell;
use std::panic::resume_unwind;
use std::rc::Rc;
use std::time::Duration;

use super::points::Recorder;
use crate::disk::simulated::{SimDisk, SimHandle};
use crate::disk::{Class, Completion, Disk, Op, Tag, forward_queries};

/// Panic payload that unwinds the simulated process on a power loss.
#[derive(Debug)]
pub struct PowerCut;

/// Counts down the disk operations until a power loss. Clones share the counter.
#[derive(Clone, Debug)]
pub struct Fuse(Rc<Cell<u64>>);

impl Default for Fuse {
    fn default() -> Fuse {
        Fuse(Rc::new(Cell::new(u64::MAX)))
    }
}

impl Fuse {
    /// Arms the fuse: `left` more disk operations run, and the next one causes a power loss
    /// instead.
    pub fn set(&self, left: u64) {
        self.0.set(left);
    }

    /// Cancels the pending power loss.
    pub fn disarm(&self) {
        self.0.set(u64::MAX);
    }
}

/// A simulated disk that loses power when its [`Fuse`] runs out.
pub struct FusedDisk {
    device: SimDisk,
    disk: SimHandle,
    fuse: Fuse,
    recorder: Option<Recorder>,
}

impl FusedDisk {
    /// Opens `device` for a new simulated process.
    pub(super) fn new(
        device: &SimDisk,
        fuse: &Fuse,
        recorder: Option<Recorder>,
        preallocates: bool,
    ) -> FusedDisk {
        let (mut disk, device) = (device.handle(), device.clone());
        disk.preallocates = preallocates;
        FusedDisk { device, disk, fuse: fuse.clone(), recorder }
    }
}

impl Disk for FusedDisk {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        let Some(left) = self.fuse.0.get().checked_sub(1) else {
            self.fuse.disarm();
            self.device.crash();
            resume_unwind(Box::new(PowerCut));
        };
        self.fuse.0.set(left);
        if let Some(recorder) = &self.recorder {
            recorder.before(&self.device, &op);
        }
        self.disk.submit(class, tag, op);
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        self.disk.poll(out);
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        self.disk.wait(timeout);
    }

    forward_queries!(disk);
}
