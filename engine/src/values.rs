//! Storage of values that are addressed by disk location. Covers reading, caching and writing
//! values, and garbage collection, which compacts live values to free log files.

pub(crate) mod batch;
mod cache;
pub(crate) mod cleaner;
pub(crate) mod read;
pub(crate) mod segment_cache;
pub(crate) mod warming;
pub(crate) mod writer;
