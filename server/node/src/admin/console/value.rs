//! Cuts the value of a key, a znode or a message into parts that a page can show.

use std::ops::Range;

use serde_json::{Map, Value};
use support::json::insert_bytes;

/// The size of one part, in bytes.
const PART_BYTES_MAX: usize = 64 << 10;

/// Inserts the part of `value` that starts at `offset` as the field `name`, with the fields
/// `offset` and `is_whole`.
pub(super) fn insert_part(object: &mut Map<String, Value>, name: &str, value: &[u8], offset: u64) {
    let part = part_of(value, usize::try_from(offset).unwrap_or(usize::MAX), PART_BYTES_MAX);
    object.insert("offset".to_owned(), part.start.into());
    object.insert("is_whole".to_owned(), (part.len() == value.len()).into());
    insert_bytes(object, name, &value[part]);
}

/// Selects up to `bytes_max` bytes from `offset` on. UTF-8 text is cut at character boundaries.
pub(super) fn part_of(value: &[u8], offset: usize, bytes_max: usize) -> Range<usize> {
    let text = str::from_utf8(value).ok();
    let boundary = |at: usize| text.map_or(at.min(value.len()), |it| it.floor_char_boundary(at));
    let start = boundary(offset);
    start..boundary(start + bytes_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_cut_at_character_boundaries() {
        let parts = [0, 2, 3, 7, usize::MAX].map(|offset| part_of("xééé".as_bytes(), offset, 4));
        assert_eq!(parts, [0..3, 1..5, 3..7, 7..7, 7..7]);
    }

    #[test]
    fn binary_value_is_cut_anywhere() {
        let parts = [0, 5, usize::MAX].map(|offset| part_of(&[0xff; 7], offset, 4));
        assert_eq!(parts, [0..4, 5..7, 7..7]);
    }
}
