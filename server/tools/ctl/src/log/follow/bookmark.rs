//! Where a followed file has been read to, in the form that the cluster stores with a producer.
//!
//! All numbers are little-endian, and all checksums are CRC-32:
//!
//! ```text
//! version: u8 (1), file: u64, modified_ns: u64, checksum: u32, head_bytes: u8, head: u32,
//! offset: u64, window: u32, previous_offset: u64, previous_window: u32
//! ```
//!
//! A producer without a message has a [`Start`] instead: `version: u8 (1), after_ns: u64`.

use std::time::Duration;

use bytes::Buf;

const VERSION: u8 = 1;
const ENCODED_BYTES: usize = 50;

/// How many bytes before an offset identify the content of a file.
pub(super) const WINDOW_BYTES: usize = 1024;

/// The places up to which all lines are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Bookmark {
    pub(super) current: Place,
    /// The place in the preceding file, to which a writer may still append.
    pub(super) previous: Option<Mark>,
}

/// Where a producer has started, until it stores its first line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Start {
    /// The rotated files that were modified up to this time predate the producer.
    pub(super) after: Duration,
}

/// The end of a line in a file, with all that is needed to find the file after a rotation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Place {
    /// The file's [ID](super::files::Entry::id).
    pub(super) file: u64,
    /// The file's modification time when the line was read.
    pub(super) modified: Duration,
    /// The checksum of all bytes before the mark, as in the trailer of a gzip file.
    pub(super) checksum: u32,
    /// The end of the file's first line, or of the first 255 bytes of a longer one.
    pub(super) head: Mark,
    pub(super) mark: Mark,
}

/// An offset with the checksum of up to [`WINDOW_BYTES`] before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Mark {
    pub(super) offset: u64,
    pub(super) window: u32,
}

impl Bookmark {
    pub(super) fn encode(&self) -> Vec<u8> {
        let Place { file, modified, checksum, head, mark } = self.current;
        let mut bytes = Vec::with_capacity(ENCODED_BYTES);
        bytes.push(VERSION);
        bytes.extend(file.to_le_bytes());
        bytes.extend(encode_time(modified));
        bytes.extend(checksum.to_le_bytes());
        bytes.push(u8::try_from(head.offset).expect("a head has at most 255 bytes"));
        bytes.extend(head.window.to_le_bytes());
        for mark in [mark, self.previous.unwrap_or_default()] {
            bytes.extend(mark.offset.to_le_bytes());
            bytes.extend(mark.window.to_le_bytes());
        }
        bytes
    }

    /// Returns `None` if `bytes` are no bookmark.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Bookmark> {
        if bytes.len() != ENCODED_BYTES || bytes.get_u8() != VERSION {
            return None;
        }
        let (file, modified) = (bytes.get_u64_le(), Duration::from_nanos(bytes.get_u64_le()));
        let checksum = bytes.get_u32_le();
        let head = Mark { offset: bytes.get_u8().into(), window: bytes.get_u32_le() };
        let [mark, previous] =
            [(); 2].map(|()| Mark { offset: bytes.get_u64_le(), window: bytes.get_u32_le() });
        let current = Place { file, modified, checksum, head, mark };
        Some(Bookmark { current, previous: (previous.offset > 0).then_some(previous) })
    }
}

impl Start {
    pub(super) fn encode(self) -> Vec<u8> {
        [&[VERSION], &encode_time(self.after)[..]].concat()
    }

    /// Returns `None` if `bytes` are no start.
    pub(super) fn decode(bytes: &[u8]) -> Option<Start> {
        let after_ns = u64::from_le_bytes(bytes.strip_prefix(&[VERSION])?.try_into().ok()?);
        Some(Start { after: Duration::from_nanos(after_ns) })
    }
}

impl Mark {
    /// Creates the mark at `offset`, before which the file has the bytes `before`.
    pub(super) fn after(before: &[u8], offset: u64) -> Mark {
        let window = &before[before.len().saturating_sub(WINDOW_BYTES)..];
        Mark { offset, window: crc32fast::hash(window) }
    }
}

fn encode_time(time: Duration) -> [u8; 8] {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    #[test]
    fn start_has_its_golden_bytes() {
        let (start, golden) =
            (Start { after: Duration::from_nanos(2) }, [1, 2, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!((start.encode(), Start::decode(&golden)), (golden.to_vec(), Some(start)));
        assert_eq!(Start::decode(&golden[..8]), None);
    }

    #[test]
    fn bookmark_has_its_golden_bytes() {
        let mark = |offset, window| Mark { offset, window };
        let modified = Duration::from_nanos(3);
        let current = Place { file: 2, modified, checksum: 4, head: mark(5, 6), mark: mark(7, 8) };
        let bookmark = Bookmark { current, previous: Some(mark(9, 10)) };
        let golden = "01 0200000000000000 0300000000000000 04000000 05 06000000 \
            0700000000000000 08000000 0900000000000000 0a000000";
        let golden = HEXLOWER.decode(golden.replace(' ', "").as_bytes()).unwrap();
        assert_eq!(
            (bookmark.encode(), Bookmark::decode(&golden)),
            (golden.clone(), Some(bookmark))
        );
        assert_eq!(Bookmark::decode(&golden[1..]), None);
        assert_eq!(Bookmark::decode(&[&[2], &golden[1..]].concat()), None);
    }
}
