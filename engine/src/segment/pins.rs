//! Epoch-based reclamation, which keeps a slot (a log file) from being reused while another thread
//! may read it.
//!
//! A reader takes a pin before it looks up a value's location, or while the key index cannot
//! change. It holds the pin until it reads the value. A slot that is no longer needed is *retired*.
//! It is reused only after all pins that predate its retirement are dropped. A pin costs one
//! reference count on the current epoch, and retiring slots ends that epoch.
//!
//! Invariant: `ended` is in epoch order, and a slot leaves it only when its epoch and all earlier
//! epochs have no pins.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::mutant::{self, Mutant};

/// A guard that protects log files from reuse. While it exists, every log file that was readable
/// when it was created keeps its content.
#[derive(Clone, Debug)]
pub struct Pin(#[expect(dead_code, reason = "held only for its reference count")] Arc<Epoch>);

#[derive(Debug, Default)]
struct Epoch;

/// Issues the pins that keep log files from being reused. Shared between threads, and holds the
/// current reclamation epoch.
#[derive(Debug, Default)]
pub(crate) struct Pins {
    current: RwLock<Arc<Epoch>>,
}

impl Pins {
    pub(crate) fn pin(&self) -> Pin {
        Pin(Arc::clone(&self.current.read()))
    }

    fn end_epoch(&self) -> Arc<Epoch> {
        std::mem::take(&mut *self.current.write())
    }
}

/// Log files that the log no longer needs, but that cannot be reused yet. A reader that pinned the
/// log before a file was retired may still read that file.
#[derive(Debug, Default)]
pub(crate) struct RetiredSlots {
    pins: Arc<Pins>,
    ended: VecDeque<(Arc<Epoch>, Vec<u32>)>,
}

impl RetiredSlots {
    pub(crate) fn pins(&self) -> Arc<Pins> {
        Arc::clone(&self.pins)
    }

    pub(crate) fn count(&self) -> usize {
        self.ended.iter().map(|(_, slots)| slots.len()).sum()
    }

    /// Schedules the log files `slots` for reuse once all current pins are dropped, and starts a
    /// new epoch. Readers that pin later must be unable to reach these files.
    pub(crate) fn retire(&mut self, slots: Vec<u32>) {
        self.ended.push_back((self.pins.end_epoch(), slots));
    }

    /// Removes and returns the log files that awaited reuse and that no reader can still access. A
    /// reader holds a pin, which protects the files that were in use when the pin was taken.
    pub(crate) fn take_free(&mut self) -> Vec<u32> {
        let mut free = Vec::new();
        while let Some((epoch, _)) = self.ended.front_mut()
            && (Arc::get_mut(epoch).is_some() || mutant::is(Mutant::PinIgnored))
        {
            free.extend(self.ended.pop_front().into_iter().flat_map(|(_, slots)| slots));
        }
        free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retired_slot_is_freed_after_earlier_pins_drop() {
        let mut retired = RetiredSlots::default();
        let pins = retired.pins();
        let before = pins.pin();
        retired.retire(vec![1]);
        let between = pins.pin();
        retired.retire(vec![2, 3]);
        let after = pins.pin();
        drop(between);
        // The pin `before` predates both calls to `retire`, so it protects all three log files.
        assert!(retired.take_free().is_empty());
        drop(before);
        assert_eq!(retired.take_free(), [1, 2, 3]);
        assert_eq!(retired.count(), 0);
        drop(after);
    }
}
