//! Fuzz targets, which accept arbitrary bytes and panic on a violated guarantee, and the simulation
//! harness that they share with the tests. Requires the `simulated` feature.
//!
//! - [`log_recover`] fuzzes corrupt slots or a script of writes and crashes, [`checkpoint_decode`]
//!   fuzzes corrupt checkpoints, and [`store_ops`] checks all engine operations against a model.
//! - [`crash_images`] tries the outcomes of a power loss at successive crash points of a
//!   scenario, up to a limit on the number of disk states. [`wal_crash_images`] does so for the
//!   blocking interface.
//! - Some scripts and scenarios encrypt their directory, and rotate its key at every open.
//! - [`World`] runs an engine on a simulated disk. Its oracle checks that recovery finds every
//!   acknowledged write and only written data, in order and without gaps. A small model state
//!   supplies values for checkpoints and garbage collection.

mod checkpoint;
mod fuse;
mod image;
mod images;
mod keyring;
mod model;
mod oracle;
mod points;
mod script;
mod slot_stats;
mod snapshot;
mod store;
mod tail;
mod wal;
mod world;

pub use checkpoint::checkpoint_decode;
pub use fuse::{Fuse, FusedDisk, PowerCut};
pub use images::{Choice, Counters, ImageFailure, crash_images, fallback_images, replay};
pub use keyring::TestKeyring;
pub use oracle::{Content, MARKED_KIND, Oracle, payload};
pub use script::{run_script, run_script_cleaned, run_script_scrubbed};
pub use store::store_ops;
pub use tail::frame_in_tail;
pub use wal::{WalCounters, wal_crash_images};
pub use world::{IDENTITY, World, body_of, small_options};

/// Fuzz target for log recovery. The first byte selects whether the rest is a list of byte patches
/// to log files, or a script of writes and crashes. After a `W`, the script runs on a
/// [`Wal`](crate::Wal). After a `T`, the patches also apply to a tail file.
pub fn log_recover(data: &[u8]) {
    match data.split_first() {
        Some((b'W', rest)) => wal::run(rest),
        Some((b'T', rest)) => image::recover_patched_tail(rest),
        Some((mode, rest)) if mode % 2 == 0 => image::recover_patched(rest),
        Some((mode, rest)) if mode & 2 != 0 => run_script_cleaned(rest),
        Some((_, rest)) => run_script(rest),
        None => {}
    }
}
