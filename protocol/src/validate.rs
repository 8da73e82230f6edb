//! Checks of lengths, keys and ranges that several kinds of requests share.

use bytes::Bytes;

use crate::error::{Error, ErrorCode};
use crate::limits::Limits;
use crate::range::KeyRange;

pub(crate) fn require(condition: bool, message: impl FnOnce() -> String) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(Error::not_done(ErrorCode::BadRequest, message())) }
}

pub(crate) fn check_length(what: &str, length: usize, max: u32) -> Result<(), Error> {
    if length <= max as usize {
        return Ok(());
    }
    let message = format!("{what} of {length} bytes exceeds the limit of {max} bytes");
    Err(Error::not_done(ErrorCode::TooLarge, message))
}

pub(crate) fn check_key(key: &[u8], limits: &Limits) -> Result<(), Error> {
    require(!key.is_empty(), || "a key or lock name must have at least one byte".to_owned())?;
    check_length("a key or lock name", key.len(), limits.key_bytes_max)
}

/// Validates the range of a read. Its bounds may exceed the key size limit by one byte, because the
/// next page starts at the last key plus a zero byte.
pub(crate) fn check_read_range(range: &KeyRange, limits: &Limits) -> Result<(), Error> {
    check_range(range, limits.key_bytes_max.saturating_add(1))
}

/// Validates the range of a delete.
pub(crate) fn check_deleted_range(range: &KeyRange, bound_bytes_max: u32) -> Result<(), Error> {
    require(!range.is_empty_prefix(), || {
        "cannot delete an empty prefix; `KeyRange::all()` deletes all keys".to_owned()
    })?;
    check_range(range, bound_bytes_max)
}

fn check_range(range: &KeyRange, bound_bytes_max: u32) -> Result<(), Error> {
    check_length("the start of a range", range.start.len(), bound_bytes_max)?;
    let end_bytes = range.end.as_ref().map_or(0, Bytes::len);
    check_length("the end of a range", end_bytes, bound_bytes_max)
}
