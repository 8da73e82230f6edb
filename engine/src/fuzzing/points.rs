//! Records a script's crash points: the state of the device, including writes in flight, and what
//! recovery must find after a power loss there.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::disk::Op;
use crate::disk::simulated::{SimDisk, SimImage, Unsynced};
use crate::types::CheckpointInfo;

use super::cabinet::Cabinet;
use super::oracle::Oracle;

/// The state that recovery must find.
#[derive(Clone, Default, Debug)]
pub(super) struct Truth {
    pub(super) oracle: Oracle,
    /// The newest checkpoint that was reported durable.
    pub(super) checkpoint: Option<CheckpointInfo>,
    /// The model state of each checkpoint that was begun, by checkpoint index.
    pub(super) cabinets: BTreeMap<u64, Cabinet>,
}

/// One crash point.
#[derive(Clone, Debug)]
pub(super) struct Point {
    pub(super) image: SimImage,
    pub(super) truth: Truth,
    /// Whether a directory was being opened.
    pub(super) in_open: bool,
}

/// Records the crash points of a script. Clones share the recording.
#[derive(Clone, Default, Debug)]
pub(super) struct Recorder(Rc<RefCell<Recording>>);

#[derive(Default, Debug)]
struct Recording {
    truth: Truth,
    in_open: bool,
    /// Fingerprint of the last crash point, used to skip duplicates.
    last: Option<(Vec<Unsynced>, usize, u64)>,
    points: Vec<Point>,
}

impl Recorder {
    /// Sets the expected state for subsequent crash points.
    pub(super) fn expect(&self, truth: Truth, in_open: bool) {
        let mut recording = self.0.borrow_mut();
        recording.truth = truth;
        recording.in_open = in_open;
    }

    /// During an open, records a crash point before `op` if `op` modifies the disk.
    pub(super) fn before(&self, device: &SimDisk, op: &Op) {
        let reads = matches!(op, Op::Read { .. } | Op::Close { .. });
        if !reads && self.0.borrow().in_open {
            self.note(device);
        }
    }

    /// Records a crash point, unless nothing has changed since the last one.
    pub(super) fn note(&self, device: &SimDisk) {
        let recording = &mut *self.0.borrow_mut();
        let unsynced = device.unsynced();
        let told = recording.truth.oracle.told();
        let durable = recording.truth.checkpoint.map_or(0, |info| info.at.index);
        let moment = Some((unsynced, told, durable));
        if recording.last != moment {
            recording.last = moment;
            recording.points.push(Point {
                image: device.snapshot(),
                truth: recording.truth.clone(),
                in_open: recording.in_open,
            });
        }
    }

    pub(super) fn take(&self) -> Vec<Point> {
        std::mem::take(&mut self.0.borrow_mut().points)
    }
}
