//! Which operation comes next, and on which key: the plain loads, and the workloads A to F of YCSB.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::options::OpKind;
use crate::random::Random;
use crate::zipf::Zipf;

/// A prime above any number of keys: multiplying by it spreads the popular ones over all, one to one.
const SPREAD: u128 = (1 << 61) - 1;

/// One operation, on the key with this number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Read it.
    Get(u64),
    /// Write it.
    Put(u64),
    /// Write it for the first time.
    Insert(u64),
    /// Read so many keys from it on; with 0 as many as a page holds.
    Range(u64, u32),
    /// Read it, and write it when the answer is there.
    Modify(u64),
}

/// The operations of a run, shared by its lanes.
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
    /// Operations of the kind `op` on `keys` keys.
    pub fn new(op: OpKind, keys: u64, range_limit: u32) -> Mix {
        let (inserts_begun, inserts_done) = Default::default();
        Mix { op, keys, range_limit, zipf: Zipf::new(keys), inserts_begun, inserts_done }
    }

    /// The next operation. Requires: the kind is not that of locks.
    pub fn draw(&self, random: &mut Random) -> Access {
        match (self.op, random.below(100)) {
            (OpKind::Put, _) | (OpKind::Mixed, ..50) => Access::Put(random.below(self.keys)),
            (OpKind::Get | OpKind::Mixed, _) => Access::Get(random.below(self.keys)),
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
            (OpKind::Lock, _) => unreachable!("locks are another load"),
        }
    }

    /// An insert is done: reads of the latest keys move on.
    pub fn note_inserted(&self) {
        self.inserts_done.fetch_add(1, Ordering::Relaxed);
    }

    /// How many keys have been added.
    pub fn inserted(&self) -> u64 {
        self.inserts_done.load(Ordering::Relaxed)
    }

    fn popular(&self, random: &mut Random) -> u64 {
        let index = u128::from(self.zipf.draw(random)) * SPREAD % u128::from(self.keys);
        u64::try_from(index).expect("it is below the number of keys")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gets, puts, inserts, ranges and modifications in a hundred.
    fn percents(op: OpKind) -> [u32; 5] {
        let (mix, mut random, mut counts) = (Mix::new(op, 1000, 100), Random::new(1, 0), [0; 5]);
        for _ in 0..100_000 {
            counts[match mix.draw(&mut random) {
                Access::Get(_) => 0,
                Access::Put(_) => 1,
                Access::Insert(_) => 2,
                Access::Range(..) => 3,
                Access::Modify(_) => 4,
            }] += 1;
        }
        counts.map(|count| (count + 500) / 1000)
    }

    #[test]
    fn each_workload_has_its_shares() {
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
                mix.note_inserted();
            }
        }
    }
}
