//! Integration tests of the log: durability, recovery, corruption and space reclamation. They use
//! the simulated disk, except for the backend tests.
#![cfg(feature = "simulated")]
#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod backends;
mod checkpoints;
mod cleaning;
mod corpus;
mod crashes;
mod damage;
mod faults;
mod holes;
mod images;
mod inspection;
mod marked;
#[cfg(feature = "mutants")]
mod mutants;
mod reads;
mod rebuild;
mod rejections;
mod restarts;
mod scripts;
mod scrub;
mod segment_cache;
mod silent_faults;
mod slots;
mod space;
mod values;
