//! Values addressed by disk location: reading, caching, writing, and the garbage collection that
//! compacts live values to free log files.

pub(crate) mod batch;
mod cache;
pub(crate) mod cleaner;
pub(crate) mod read;
pub(crate) mod writer;
