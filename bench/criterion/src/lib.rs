//! What all benchmarks of the log share: an event loop that drives the storage engine as the server
//! does, and raw disk I/O as the baseline.

#![forbid(unsafe_code)]

mod driver;
mod raw;

pub use self::driver::{Driver, noise, now, open_engine};
pub use self::raw::{RawReader, RawWriter};
