//! Records the crash points of a test script: the moments at which a power loss is simulated. Each
//! point stores the device state, including writes in flight, and the state that recovery must
//! find.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::disk::Op;
use crate::disk::simulated::{SimDisk, SimImage, Unsynced};
use crate::types::CheckpointInfo;

use super::model::ModelState;
use super::oracle::Oracle;

/// The state that recovery must find after a power loss at a given moment.
#[derive(Clone, Default, Debug)]
pub(super) struct Expected {
    pub(super) oracle: Oracle,
    /// The newest checkpoint that was reported durable.
    pub(super) checkpoint: Option<CheckpointInfo>,
    /// The model state of each checkpoint that was begun, by checkpoint index.
    pub(super) checkpoint_models: BTreeMap<u64, ModelState>,
}

/// A moment at which a power loss is simulated: a copy of the disk, and the state that recovery
/// must find.
#[derive(Clone, Debug)]
pub(super) struct CrashPoint {
    pub(super) image: SimImage,
    pub(super) expected: Expected,
    /// Whether the engine was opening its directory at the moment of this simulated power loss.
    pub(super) in_open: bool,
}

/// Records the crash points of a test script: the moments at which a power loss will be simulated.
/// Clones share the recording.
#[derive(Clone, Default, Debug)]
pub(super) struct Recorder(Rc<RefCell<Recording>>);

#[derive(Default, Debug)]
struct Recording {
    expected: Expected,
    in_open: bool,
    /// Fingerprint of the last recorded crash point (a moment for a simulated power loss), used to
    /// skip duplicates.
    last: Option<(Vec<Unsynced>, usize, u64)>,
    points: Vec<CrashPoint>,
}

impl Recorder {
    /// Sets the state that recovery must find if the power is lost from now on.
    pub(super) fn expect(&self, expected: Expected, in_open: bool) {
        let mut recording = self.0.borrow_mut();
        recording.expected = expected;
        recording.in_open = in_open;
    }

    /// Records the moment just before `op` for a simulated power loss, if the engine is opening its
    /// directory and `op` modifies the disk.
    pub(super) fn before(&self, device: &SimDisk, op: &Op) {
        let reads = matches!(op, Op::Read { .. } | Op::Close { .. });
        if !reads && self.0.borrow().in_open {
            self.note(device);
        }
    }

    /// Records the current moment for a simulated power loss, unless nothing has changed since the
    /// last recorded moment.
    pub(super) fn note(&self, device: &SimDisk) {
        let recording = &mut *self.0.borrow_mut();
        let unsynced = device.unsynced();
        let progress = recording.expected.oracle.progress();
        let durable = recording.expected.checkpoint.map_or(0, |info| info.at.index);
        let fingerprint = Some((unsynced, progress, durable));
        if recording.last != fingerprint {
            recording.last = fingerprint;
            recording.points.push(CrashPoint {
                image: device.snapshot(),
                expected: recording.expected.clone(),
                in_open: recording.in_open,
            });
        }
    }

    pub(super) fn take(&self) -> Vec<CrashPoint> {
        std::mem::take(&mut self.0.borrow_mut().points)
    }
}
