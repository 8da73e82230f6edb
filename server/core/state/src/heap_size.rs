//! Estimates the heap usage of standard collections.

/// Estimates the heap bytes of a B-tree or a growable queue with `len` elements of type `T`. Such a
/// collection may be only half full.
pub(crate) fn collection_bytes<T>(len: usize) -> u64 {
    2 * (len * size_of::<T>()) as u64
}
