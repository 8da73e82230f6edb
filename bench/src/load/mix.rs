//! Chooses the next operation and key, for the uniform workloads and for YCSB workloads A to F.

use std::sync::atomic::{AtomicU64, Ordering};

use self::zipf::Zipf;
use crate::load::plan::OpKind;
use crate::load::random::Random;

mod zipf;

/// A prime larger than any key count, used to scatter the popular keys over the key space.
/// Multiplying by this prime modulo the key count permutes the key numbers.
const SPREAD: u128 = (1 << 61) - 1;

/// One operation, with the number of the key that it accesses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Reads the key.
    Get(u64),
    /// Writes the key.
    Put(u64),
    /// Writes a new key.
    Insert(u64),
    /// Reads a range of keys. The fields are the first key number and the maximum number of keys. A
    /// maximum of 0 reads one full page.
    Range(u64, u32),
    /// Reads the key, then writes it once the response arrives.
    Modify(u64),
    /// Writes the key if its mod revision is the last one observed, and otherwise reads it.
    Txn(u64),
    /// Appends a record.
    Append,
}

/// The operation mix of a run, shared by all workers.
#[derive(Debug)]
pub struct Mix {
    op: OpKind,
    keys: u64,
    range_limit: u32,
    zipf: Zipf,
    inserts_begun: AtomicU64,
    inserts_done: AtomicU64,
}

impl Mix {
    /// Creates the mix for workload `op` over `keys` keys.
    pub fn new(op: OpKind, keys: u64, range_limit: u32) -> Mix {
        let (inserts_begun, inserts_done) = Default::default();
        Mix { op, keys, range_limit, zipf: Zipf::new(keys), inserts_begun, inserts_done }
    }

    /// Chooses the next operation. Requires: the workload is not [`OpKind::Lock`].
    pub fn draw(&self, random: &mut Random) -> Access {
        match (self.op, random.below(100)) {
            (OpKind::Put, _) | (OpKind::Mixed, ..50) => Access::Put(random.below(self.keys)),
            (OpKind::Get | OpKind::Mixed, _) => Access::Get(random.below(self.keys)),
            (OpKind::Txn, _) => Access::Txn(random.below(self.keys)),
            (OpKind::Append, _) => Access::Append,
            (OpKind::Range, _) => Access::Range(random.below(self.keys), self.range_limit),
            (OpKind::YcsbA, ..50) | (OpKind::YcsbB, ..5) => Access::Put(self.popular(random)),
            (OpKind::YcsbF, ..50) => Access::Modify(self.popular(random)),
            (OpKind::YcsbA | OpKind::YcsbB | OpKind::YcsbC | OpKind::YcsbF, _) => {
                Access::Get(self.popular(random))
            }
            (OpKind::YcsbD | OpKind::YcsbE, ..5) => {
                Access::Insert(self.keys + self.inserts_begun.fetch_add(1, Ordering::Relaxed))
            }
            (OpKind::YcsbD, _) => {
                Access::Get(self.keys + self.inserted() - 1 - self.zipf.draw(random))
            }
            (OpKind::YcsbE, _) => {
                let length = 1 + random.below(u64::from(self.range_limit.max(1)));
                Access::Range(self.popular(random), length.try_into().expect("the limit fits"))
            }
            (OpKind::Lock, _) => unreachable!("the lock workload does not use a mix"),
        }
    }

    /// Records a completed insert. YCSB workload D, which reads the latest keys, can then choose
    /// the new key.
    pub fn record_insert(&self) {
        self.inserts_done.fetch_add(1, Ordering::Relaxed);
    }

    /// Number of completed inserts.
    pub fn inserted(&self) -> u64 {
        self.inserts_done.load(Ordering::Relaxed)
    }

    fn popular(&self, random: &mut Random) -> u64 {
        let index = u128::from(self.zipf.draw(random)) * SPREAD % u128::from(self.keys);
        u64::try_from(index).expect("the index is below the key count")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the percentages of gets, puts, inserts, range reads and read-modify-writes.
    fn percents(op: OpKind) -> [u32; 5] {
        let (mix, mut random, mut counts) = (Mix::new(op, 1000, 100), Random::new(1, 0), [0; 5]);
        for _ in 0..100_000 {
            counts[match mix.draw(&mut random) {
                Access::Get(_) => 0,
                Access::Put(_) | Access::Txn(_) => 1,
                Access::Insert(_) | Access::Append => 2,
                Access::Range(..) => 3,
                Access::Modify(_) => 4,
            }] += 1;
        }
        counts.map(|count| (count + 500) / 1000)
    }

    #[test]
    fn ycsb_workloads_have_the_specified_operation_mix() {
        assert_eq!(percents(OpKind::YcsbA), [50, 50, 0, 0, 0]);
        assert_eq!(percents(OpKind::YcsbB), [95, 5, 0, 0, 0]);
        assert_eq!(percents(OpKind::YcsbC), [100, 0, 0, 0, 0]);
        assert_eq!(percents(OpKind::YcsbD), [95, 0, 5, 0, 0]);
        assert_eq!(percents(OpKind::YcsbE), [0, 0, 5, 95, 0]);
        assert_eq!(percents(OpKind::YcsbF), [50, 0, 0, 0, 50]);
    }

    #[test]
    fn reads_of_the_latest_key_follow_the_inserts() {
        let (mix, mut random) = (Mix::new(OpKind::YcsbD, 1, 0), Random::new(1, 0));
        while mix.inserted() < 10 {
            let (latest, access) = (mix.inserted(), mix.draw(&mut random));
            if access != Access::Get(latest) {
                assert_eq!(access, Access::Insert(latest + 1));
                mix.record_insert();
            }
        }
    }
}
