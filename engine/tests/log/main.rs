//! Integration tests of the log: durability, recovery, corruption and space reclamation. They use
//! the simulated disk, except for the tests of the disk backends and of `Wal`.
#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod backends;
mod checkpoints;
mod cleaning;
mod corpus;
mod crashes;
mod damage;
mod deferral;
mod descriptors;
mod disk;
mod encryption;
mod fallback;
mod faults;
mod forbidden_ring;
mod holes;
mod images;
mod inspection;
mod marked;
mod monitor;
mod mutants;
mod reads;
mod rebuild;
mod refusals;
mod rejections;
mod released;
mod restarts;
mod returns;
mod scripts;
mod scrub;
mod segment_cache;
mod silent_faults;
mod slots;
mod space;
mod values;
mod wal;
mod wal_atomic;
mod wal_durable;
mod wal_metadata;
mod wal_process;
mod wal_read_only;
mod wal_reads;
mod wal_restarts;
mod wal_space;
mod wal_support;
mod wal_truncation;
