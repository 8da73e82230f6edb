//! Names that earlier releases exported, kept so that dependent crates still compile. Code in this
//! workspace must not use them.

use crate::disk::Disk;
use crate::tree::{DeferredDrop, Hint, Tree};
use crate::{Engine, Latencies, Location, Reader, SpaceLevel, StoredValue, ValueBatch};

pub use crate::disk::open::durability_warning as medium_warning;
pub use crate::tree::DeferredDrop as Remains;
pub use crate::{
    CachePolicy as Reading, Corruption as Rot, InspectLock as LookLock, SpaceLevel as Room,
    ValueRequest as Wanted,
};

/// The argument of [`Engine::pack_cache`], which no longer calls it.
pub trait CacheIndex {
    fn values_of<'a>(&self, kind: u8, payload: &'a [u8], show: &mut dyn FnMut(StoredValue<'a>));

    fn usage(&self, value: &StoredValue<'_>, at: Location) -> ValueUsage;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueUsage {
    Live,
    Recent,
    Dead,
}

#[doc(hidden)]
impl<V> DeferredDrop<V> {
    pub fn work(&mut self, nodes_max: usize) -> bool {
        self.release_nodes(nodes_max)
    }
}

#[doc(hidden)]
impl<V: Clone> Tree<V> {
    pub fn warm(&self, keys: &[&[u8]]) -> Vec<Hint> {
        self.prefetch(keys)
    }
}

#[doc(hidden)]
impl<D: Disk> Engine<D> {
    pub fn room(&self) -> SpaceLevel {
        self.space_level()
    }

    pub fn mend_values(&mut self, batch: ValueBatch) -> u64 {
        self.append_repaired_values(batch)
    }

    pub fn values_mended(&mut self, id: u64) {
        self.commit_repaired_values(id);
    }

    pub fn values_dropped(&mut self) {
        self.drop_snapshot_values();
    }

    pub fn values_starve(&self) -> bool {
        self.snapshot_values_are_blocked()
    }

    pub fn cleans(&mut self, now_us: u64) -> bool {
        self.is_cleaning_due(now_us)
    }

    pub fn is_packing_due(&self, _now_us: u64) -> bool {
        false
    }

    pub fn pack_cache(&mut self, _now_us: u64, _index: &dyn CacheIndex) {}

    pub fn place(&self, index: u64) -> Option<Location> {
        self.location(index)
    }

    pub fn forget_places_upto(&mut self, index: u64) {
        self.forget_locations_upto(index);
    }
}

#[doc(hidden)]
impl Latencies {
    pub fn of(counts: [u64; Latencies::BUCKETS], sum_us: u64) -> Latencies {
        Self::from_counts(counts, sum_us)
    }

    pub fn note(&mut self, us: u64) {
        self.record(us);
    }
}

#[doc(hidden)]
impl Reader {
    pub fn warm(&self, wanted: &[(Location, usize)]) {
        self.prefetch(wanted);
    }
}

#[cfg(any(test, feature = "simulated"))]
pub(crate) mod simulated {
    use crate::Position;
    use crate::disk::simulated::SimDisk;
    use crate::fuzzing::World;

    pub use crate::fuzzing::{Counters as Tally, ImageFailure as Difference};

    #[doc(hidden)]
    impl SimDisk {
        pub fn refuse_page(&self, path: &str, offset: u64) {
            self.make_page_unreadable(path, offset);
        }

        pub fn forgive(&self) {
            self.clear_pending_faults();
        }

        pub fn mend(&self) {
            self.clear_unreadable_pages();
        }
    }

    #[doc(hidden)]
    impl World {
        pub fn surely_holds(&self, at: Position) -> bool {
            self.survives_power_loss(at)
        }
    }
}

/// Reads `words`, which loads their cache lines. Replaced by [`crate::tree::preload`].
pub fn touch(words: impl Iterator<Item = usize>) {
    std::hint::black_box(words.fold(0, usize::wrapping_add));
}
