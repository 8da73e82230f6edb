//! The change file format: all changes of a contiguous range of revisions.
//! `docs/internals/archive-format.md` specifies the layout.
//!
//! A change file holds whole revisions, and describes them in terms of a backup's records. It has
//! the framing of a backup, and its reader likewise treats the file as untrusted.

use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes};
use protocol::KEY_BYTES_MAX;

pub(crate) use self::entry::{Change, Entry, LeaseState, LogGap, Stamp};
use super::block::{BlockReader, write_block};
use super::{BLOCK_BYTES, BLOCK_BYTES_MAX, BackupError};

mod entry;

const MAGIC: [u8; 8] = *b"hfchange";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 72;
/// The first byte of a block whose entries are not compressed. No other value is defined.
const UNCOMPRESSED: u8 = 0;
/// The maximum number of excluded prefixes. They fit in one block.
pub(crate) const EXCLUDED_MAX: usize = 256;

const _: () = assert!(EXCLUDED_MAX * (2 + KEY_BYTES_MAX) <= BLOCK_BYTES_MAX);

/// What a change file covers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ChangeHeader {
    /// The ID of the source cluster.
    pub(crate) cluster: u128,
    /// The file covers every revision in `first..=last`.
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The cluster time of revision `first`, in milliseconds since the Unix epoch.
    pub(crate) first_ms: u64,
    /// The cluster time of revision `last`.
    pub(crate) last_ms: u64,
    /// The highest fencing token that the cluster had granted.
    pub(crate) token: u64,
    /// The key prefixes whose changes the file omits.
    pub(crate) excluded: Vec<Bytes>,
}

/// An error from reading or validating a change file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    #[error("not a holdfast change file")]
    NotAChangeFile,
    #[error(
        "the change file has format version {found}, but this release reads only version {VERSION}"
    )]
    Version { found: u32 },
    /// The file is truncated, corrupt or unreadable.
    #[error(transparent)]
    Invalid(#[from] BackupError),
}

/// Builds a change file in memory, because its header depends on the last revision.
#[derive(Default)]
pub(crate) struct ChangeWriter {
    blocks: Vec<Block>,
    bytes: usize,
    /// The end of the last whole revision.
    committed: Mark,
    /// The gaps that begin in this file.
    pub(crate) gaps: Vec<LogGap>,
}

/// The payload of a block, and the number of entries in it.
struct Block {
    payload: Vec<u8>,
    count: u32,
}

/// A position in a [`ChangeWriter`]: a number of blocks, and the size of the last of them.
#[derive(Clone, Copy, Default)]
struct Mark {
    blocks: usize,
    bytes: usize,
    count: u32,
}

impl ChangeWriter {
    /// The encoded size of the entries so far.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Starts a revision, which must be higher than the previous one.
    pub(crate) fn begin(&mut self, stamp: &Stamp) {
        self.append(|out| stamp.encode(out));
    }

    /// Adds a change to the revision that started last.
    pub(crate) fn push(&mut self, change: &Change) {
        self.append(|out| change.encode(out));
    }

    /// Declares that the revisions so far are whole.
    pub(crate) fn commit(&mut self) {
        if let Some(Block { payload, count }) = self.blocks.last() {
            self.committed =
                Mark { blocks: self.blocks.len(), bytes: payload.len(), count: *count };
        }
    }

    /// Writes the file, without the entries that follow the last [commit](Self::commit).
    pub(crate) fn finish(
        mut self,
        header: &ChangeHeader,
        leases: &[LeaseState],
        to: &mut impl Write,
    ) -> io::Result<()> {
        self.blocks.truncate(self.committed.blocks);
        if let Some(block) = self.blocks.last_mut() {
            block.payload.truncate(self.committed.bytes);
            block.count = self.committed.count;
        }
        let mut front = ChangeWriter::default();
        for lease in leases {
            front.append(|out| lease.encode(out));
        }
        for gap in &self.gaps {
            front.append(|out| gap.encode(out));
        }
        write_header(header, to)?;
        let mut entries = 0;
        for Block { payload, count } in front.blocks.into_iter().chain(self.blocks) {
            write_block(to, count, &payload)?;
            entries += u64::from(count);
        }
        write_block(to, 0, &entries.to_le_bytes())?;
        to.flush()
    }

    fn append(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut block =
            self.blocks.pop().unwrap_or_else(|| Block { payload: vec![UNCOMPRESSED], count: 0 });
        let start = block.payload.len();
        encode(&mut block.payload);
        self.bytes += block.payload.len() - start;
        if block.payload.len() > BLOCK_BYTES && block.count > 0 {
            let mut payload = vec![UNCOMPRESSED];
            payload.extend(block.payload.drain(start..));
            block.payload.shrink_to_fit();
            self.blocks.push(block);
            block = Block { payload, count: 0 };
        }
        block.count += 1;
        self.blocks.push(block);
    }
}

fn write_header(header: &ChangeHeader, to: &mut impl Write) -> io::Result<()> {
    let ChangeHeader { cluster, first, last, first_ms, last_ms, token, ref excluded } = *header;
    let mut bytes = Vec::with_capacity(HEADER_BYTES);
    bytes.put_slice(&MAGIC);
    bytes.put_u32_le(VERSION);
    bytes.put_u128_le(cluster);
    for number in [first, last, first_ms, last_ms, token] {
        bytes.put_u64_le(number);
    }
    bytes.put_u32_le(crc32fast::hash(&bytes));
    to.write_all(&bytes)?;

    let mut prefixes = Vec::new();
    for prefix in excluded {
        prefixes.put_u16_le(u16::try_from(prefix.len()).expect("a prefix has at most 4 KiB"));
        prefixes.put_slice(prefix);
    }
    write_block(to, u32::try_from(excluded.len()).expect("at most `EXCLUDED_MAX`"), &prefixes)
}

/// Reads a change file, block by block.
pub(crate) struct ChangeReader<R> {
    from: BlockReader<R>,
    header: ChangeHeader,
    entries: u64,
    /// The revision that started last, or 0 before the first one.
    revision: u64,
}

impl<R: Read> ChangeReader<R> {
    pub(crate) fn open(from: R) -> Result<ChangeReader<R>, ChangeError> {
        let mut from = BlockReader::new(from);
        let fields = from.header(MAGIC, HEADER_BYTES)?.ok_or(ChangeError::NotAChangeFile)?;
        let mut fields = fields.as_slice();
        let found = fields.get_u32_le();
        if found != VERSION {
            return Err(ChangeError::Version { found });
        }
        let cluster = fields.get_u128_le();
        let [first, last, first_ms, last_ms, token] = [(); 5].map(|()| fields.get_u64_le());
        if first == 0 || first > last {
            return Err(corrupt(0, "has an invalid range of revisions"));
        }
        let at = from.offset();
        let (count, prefixes) = from.block(BLOCK_BYTES_MAX)?;
        let excluded = decode_prefixes(count as usize, prefixes.into())
            .ok_or_else(|| corrupt(at, "has malformed prefixes"))?;
        let header = ChangeHeader { cluster, first, last, first_ms, last_ms, token, excluded };
        Ok(ChangeReader { from, header, entries: 0, revision: 0 })
    }

    pub(crate) fn header(&self) -> &ChangeHeader {
        &self.header
    }

    /// Returns the entries of the next block. At the end of the file, validates the trailer and
    /// returns `None`.
    pub(crate) fn next(&mut self) -> Result<Option<Vec<Entry>>, ChangeError> {
        let at = self.from.offset();
        let (count, payload) = self.from.block(1 + BLOCK_BYTES_MAX)?;
        if count == 0 {
            self.from.check_trailer(at, &payload, &self.entries.to_le_bytes())?;
            return Ok(None);
        }
        let mut payload = Bytes::from(payload);
        if payload.try_get_u8() != Ok(UNCOMPRESSED) {
            return Err(corrupt(at, "uses an unknown compression"));
        }
        self.entries += u64::from(count);
        let entries = self.decode(count, payload);
        entries.map(Some).ok_or_else(|| corrupt(at, "has malformed or misplaced entries"))
    }

    fn decode(&mut self, count: u32, mut bytes: Bytes) -> Option<Vec<Entry>> {
        let mut entries = Vec::new();
        for _ in 0..count {
            entries.push(Entry::decode(&mut bytes).filter(|entry| self.admit(entry))?);
        }
        bytes.is_empty().then_some(entries)
    }

    /// Returns whether `entry` may follow the entries so far.
    fn admit(&mut self, entry: &Entry) -> bool {
        match entry {
            Entry::Lease(_) | Entry::LogGap(_) => self.revision == 0,
            Entry::Change(_) => self.revision != 0,
            Entry::Revision(Stamp { revision, .. }) => {
                let previous = std::mem::replace(&mut self.revision, *revision);
                previous < *revision && (self.header.first..=self.header.last).contains(revision)
            }
        }
    }
}

fn decode_prefixes(count: usize, mut bytes: Bytes) -> Option<Vec<Bytes>> {
    if count > EXCLUDED_MAX {
        return None;
    }
    let take = |_| {
        let length = usize::from(bytes.try_get_u16_le().ok()?);
        (1..=KEY_BYTES_MAX.min(bytes.len())).contains(&length).then(|| bytes.split_to(length))
    };
    let prefixes = (0..count).map(take).collect::<Option<_>>()?;
    bytes.is_empty().then_some(prefixes)
}

fn corrupt(at: u64, problem: &'static str) -> ChangeError {
    BackupError::Corrupt { at, problem }.into()
}

#[cfg(any(test, feature = "simulated"))]
pub(crate) mod fuzzing;
#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "an out-of-bounds index fails the test")]
mod tests;
