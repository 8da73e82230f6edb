//! The encodings that the blocks of a checkpoint and the runs of the feed share: varints,
//! differences, and keys relative to the previous one. The decoders take untrusted bytes.

#![deny(clippy::indexing_slicing)]

use engine::Location;
use engine::bytes_reader::Cursor;
use engine::tree::common_prefix;

use crate::command::KEY_BYTES_MAX;

/// The reason why a record is invalid.
pub(crate) type Problem = &'static str;

pub(crate) const TOO_LONG: Problem = "its declared length exceeds the limit";
pub(crate) const LENGTH_MISMATCH: Problem = "its fields do not match its declared length";

/// The top bit of each byte, which marks in a varint that more bytes follow.
const MORE: u64 = 0x8080_8080_8080_8080;

/// Appends the difference between `key` and `last`, the previous entry's key, and updates `last`.
#[inline]
pub(crate) fn put_key(last: &mut Vec<u8>, key: &[u8], out: &mut Vec<u8>) {
    let shared = common_prefix(key, last);
    put_varint(shared as u64, out);
    put_varint((key.len() - shared) as u64, out);
    put_suffix(key, shared, out);
    last.truncate(shared);
    put_suffix(key, shared, last);
}

/// Appends the bytes of `key` from `start` on. Neighboring keys usually differ only in their last
/// word, whose copy needs no call to `memcpy`.
#[inline]
fn put_suffix(key: &[u8], start: usize, out: &mut Vec<u8>) {
    let (_, suffix) = key.split_at(start);
    let Some(word) = key.last_chunk().filter(|_| (1..=8).contains(&suffix.len())) else {
        return out.extend_from_slice(suffix);
    };
    let end = out.len() + suffix.len();
    out.extend_from_slice(&(u64::from_le_bytes(*word) >> (64 - 8 * suffix.len())).to_le_bytes());
    out.truncate(end);
}

/// Turns `key` from the previous entry's key into this entry's.
#[inline]
pub(crate) fn read_key(reader: &mut Cursor<'_>, key: &mut Vec<u8>) -> Result<(), Problem> {
    let shared = length(reader, key.len())?;
    let suffix_bytes = length(reader, KEY_BYTES_MAX - shared)?;
    key.truncate(shared);
    key.extend_from_slice(reader.take(suffix_bytes).ok_or(LENGTH_MISMATCH)?);
    if key.is_empty() { Err("its key is empty") } else { Ok(()) }
}

/// Decodes the location of a value.
pub(crate) fn read_location(word: u64) -> Result<Location, Problem> {
    /// No real data directory has this many log files (slots).
    const SLOTS_MAX: u32 = 1 << 22;
    let location = Location::from_u64(word).filter(|location| location.slot() < SLOTS_MAX);
    location.ok_or("its location is invalid")
}

pub(crate) fn flag(flag: u8, is_set: bool) -> u8 {
    if is_set { flag } else { 0 }
}

/// Appends a number in groups of seven bits, lowest first. The top bit marks that more follow.
///
/// A long number is written as one word, because a loop over its bytes would be mispredicted.
#[expect(clippy::inline_always, reason = "a call costs more than encoding a short number")]
#[inline(always)]
pub(crate) fn put_varint(mut number: u64, out: &mut Vec<u8>) {
    if number < 0x80 {
        return out.push(number.to_le_bytes()[0]);
    }
    if number >> 56 != 0 {
        out.extend_from_slice(&(spread(number) | MORE).to_le_bytes());
        number >>= 56;
    }
    let last = (number | 1).ilog2() / 7;
    let end = out.len() + last as usize + 1;
    out.extend_from_slice(&(spread(number) | (MORE & ((1 << (8 * last)) - 1))).to_le_bytes());
    out.truncate(end);
}

/// Moves each group of seven bits of the low 56 bits into a byte of its own.
#[inline]
fn spread(number: u64) -> u64 {
    let halves = (number & 0x0FFF_FFFF) | ((number & 0x00FF_FFFF_F000_0000) << 4);
    let quarters = (halves & 0x0000_3FFF_0000_3FFF) | ((halves & 0x0FFF_C000_0FFF_C000) << 2);
    (quarters & 0x007F_007F_007F_007F) | ((quarters & 0x3F80_3F80_3F80_3F80) << 1)
}

/// The inverse of [`spread`]. It ignores the top bit of each byte.
#[inline]
fn gather(word: u64) -> u64 {
    let quarters = (word & 0x007F_007F_007F_007F) | ((word >> 1) & 0x3F80_3F80_3F80_3F80);
    let halves = (quarters & 0x0000_3FFF_0000_3FFF) | ((quarters >> 2) & 0x0FFF_C000_0FFF_C000);
    (halves & 0x0FFF_FFFF) | ((halves >> 4) & 0x00FF_FFFF_F000_0000)
}

/// Reads a number that [`put_varint`] has written, as one word if it ends within the next word.
#[expect(clippy::inline_always, reason = "a call returns the result through memory")]
#[inline(always)]
pub(crate) fn varint(reader: &mut Cursor<'_>) -> Result<u64, Problem> {
    let mut ahead = *reader;
    let Some(word) = ahead.u64().filter(|word| word & MORE != MORE) else {
        return varint_by_bytes(reader);
    };
    if word & 0x80 == 0 {
        return reader.u8().map(u64::from).ok_or(LENGTH_MISMATCH);
    }
    let last_bit = (!word & MORE).trailing_zeros();
    reader.take(last_bit as usize / 8 + 1).ok_or(LENGTH_MISMATCH)?;
    Ok(gather(word & ((1 << last_bit) - 1)))
}

#[cold]
fn varint_by_bytes(reader: &mut Cursor<'_>) -> Result<u64, Problem> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = reader.u8().ok_or(LENGTH_MISMATCH)?;
        if shift == 63 && byte > 1 {
            return Err("a number exceeds 64 bits");
        }
        number |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
        shift += 7;
    }
}

#[inline]
pub(crate) fn length(reader: &mut Cursor<'_>, max: usize) -> Result<usize, Problem> {
    usize::try_from(varint(reader)?).ok().filter(|length| *length <= max).ok_or(TOO_LONG)
}

/// Appends the signed difference from `last` in zigzag encoding, and updates `last`.
#[expect(clippy::inline_always, reason = "contains the inlined `put_varint`")]
#[inline(always)]
pub(crate) fn put_delta(last: &mut u64, number: u64, out: &mut Vec<u8>) {
    let difference = number.wrapping_sub(std::mem::replace(last, number));
    put_varint(difference << 1 ^ (difference >> 63).wrapping_neg(), out);
}

#[inline]
pub(crate) fn delta(reader: &mut Cursor<'_>, last: &mut u64) -> Result<u64, Problem> {
    let zigzag = varint(reader)?;
    *last = last.wrapping_add(zigzag >> 1 ^ (zigzag & 1).wrapping_neg());
    Ok(*last)
}

pub(crate) fn put_words<const N: usize>(words: [u64; N], out: &mut Vec<u8>) {
    for word in words {
        out.extend_from_slice(&word.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deltas_between_extreme_numbers_round_trip() {
        let numbers = [0, 127, 128, u64::MAX, 1, 1 << 63, 0, (1 << 63) - 1, 5];
        let (mut bytes, mut last) = (Vec::new(), 0);
        for number in numbers {
            put_delta(&mut last, number, &mut bytes);
        }
        let (mut reader, mut last) = (Cursor::new(&bytes), 0);
        assert_eq!(numbers.map(|_| delta(&mut reader, &mut last)), numbers.map(Ok));
        assert!(varint(&mut Cursor::new(&[0xFF; 11])).is_err());
    }

    #[test]
    fn varints_of_every_width_round_trip_in_the_fewest_bytes() {
        for bits in 1..=64_usize {
            let top = 1 << (bits - 1);
            for number in [top, top | (top - 1), top | (0x9E37_79B9_7F4A_7C15 & (top - 1))] {
                let mut bytes = Vec::new();
                put_varint(number, &mut bytes);
                assert_eq!(bytes.len(), bits.div_ceil(7), "{number}");
                for following in [&[][..], &[0; 8], &[0xFF; 8]] {
                    let bytes = [&bytes, following].concat();
                    let mut reader = Cursor::new(&bytes);
                    assert_eq!(varint(&mut reader), Ok(number));
                    assert_eq!(reader.remaining(), following.len());
                }
            }
        }
    }

    #[test]
    fn keys_round_trip_with_every_length_of_suffix() {
        for (length, shared) in (1..20).flat_map(|length| (0..=length).map(move |it| (length, it)))
        {
            let key: Vec<u8> = (1..=length).collect();
            let mut last: Vec<u8> = (1..=shared).chain([0; 3]).collect();
            let (mut decoded, mut bytes) = (last.clone(), Vec::new());
            put_key(&mut last, &key, &mut bytes);
            read_key(&mut Cursor::new(&bytes), &mut decoded).unwrap();
            assert_eq!((&decoded, &last), (&key, &key));
            assert_eq!(bytes.len(), usize::from(2 + length - shared));
        }
    }

    #[test]
    fn key_lengths_are_checked_before_the_key_grows() {
        let mut key = vec![1; KEY_BYTES_MAX];
        for lengths in [[KEY_BYTES_MAX as u64 + 1, 0], [KEY_BYTES_MAX as u64, 1], [0, u64::MAX]] {
            let mut bytes = Vec::new();
            for length in lengths {
                put_varint(length, &mut bytes);
            }
            bytes.push(1);
            assert_eq!(read_key(&mut Cursor::new(&bytes), &mut key), Err(TOO_LONG));
        }
    }
}
