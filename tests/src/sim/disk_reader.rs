//! An independent reader of a data directory, written only from `docs/internals/log-format.md` and
//! sharing no code with the engine, except for decryption.
//!
//! It is slow, verifies no checksums and has no index. Its job is to check that durable data is
//! stored on disk as documented.

use std::collections::BTreeMap;

use engine::disk::simulated::SimDisk;
use engine::fuzzing::TestKeyring;

use super::power::durable_copy;
use super::trace::digest;

const BLOCK_BYTES: usize = 4_096;
const FRAME_HEADER_BYTES: usize = 128;
const RECORD_BYTES: usize = 32;
const CHECKPOINT_BLOCK_BYTES: usize = 65_536;
const CHECKPOINT_BLOCK_HEADER_BYTES: usize = 32;
const TAIL_PLACE_BYTES: usize = 12_288;
const TAIL_HEADER_BYTES: usize = 240;
const PACKED: u64 = 2;
const LOG_SEGMENT: u64 = 1;

/// The contents of a data directory.
#[derive(Debug, Default)]
pub struct Found {
    /// The term in the stored Raft hard state.
    pub term: u64,
    /// The vote in the stored Raft hard state.
    pub vote: u64,
    /// The last index of the newest checkpoint; 0 without one.
    pub checkpoint: u64,
    /// The last log index.
    pub last_index: u64,
    /// The term and payload [`digest`] of each stored entry, by index.
    pub entries: BTreeMap<u64, (u64, u64)>,
}

/// Bounds-checked access to a file that may be truncated.
struct Bytes<'a>(&'a [u8]);

impl<'a> Bytes<'a> {
    fn slice(&self, at: usize, length: usize) -> Result<&'a [u8], String> {
        let end = at.checked_add(length);
        let found = end.and_then(|end| self.0.get(at..end));
        found.ok_or_else(|| format!("{length} bytes at {at} are beyond the end of the file"))
    }

    /// A little-endian number of up to eight bytes.
    fn number(&self, at: usize, length: usize) -> Result<u64, String> {
        let bytes = self.slice(at, length)?.iter().rev();
        Ok(bytes.fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn size(&self, at: usize, length: usize) -> Result<usize, String> {
        usize::try_from(self.number(at, length)?).map_err(|error| error.to_string())
    }
}

/// A log segment. Log files (slots) are recycled, and a segment is what one file holds during one
/// use.
struct Segment {
    number: u64,
    slot: u64,
    salt: u64,
    /// The link to the previous segment: its number, and the sequence number of its last valid
    /// frame (log write).
    before: (u64, u64),
    content: Vec<u8>,
}

/// Reads what would survive a power failure now. Frames (log writes) with a sequence number above
/// `durable_seq` are ignored because they may be torn, except for the next one in the tail file.
pub fn read(disk: &SimDisk, durable_seq: u64, is_encrypted: bool) -> Result<Found, String> {
    let mut segments = Vec::new();
    let mut found = Found::default();
    let disk = durable_copy(disk);
    let content_of = |name: &str| {
        let mut content = disk.read_file(name).unwrap_or_default();
        if is_encrypted {
            TestKeyring::decrypt(name, &mut content);
        }
        content
    };
    for name in disk.files() {
        if name.strip_suffix(".seg").is_some() {
            let content = content_of(&name);
            segments.extend(segment(content).map_err(|error| format!("{name}: {error}"))?);
        } else if let Some(index) = name.strip_suffix(".ckpt") {
            let index = index.rsplit('/').next().unwrap_or(index);
            let index = u64::from_str_radix(index, 16).map_err(|error| error.to_string())?;
            let content = content_of(&name);
            check_checkpoint(&Bytes(&content), index)
                .map_err(|error| format!("{name}: {error}"))?;
            found.checkpoint = found.checkpoint.max(index);
        }
    }
    let open_frame = open_frame(&content_of("seg/TAIL"), durable_seq + 1)?;
    // Each segment's header names the previous segment and the last valid frame (log write) in it.
    // Follow this chain back from the newest segment. Segments outside the chain are obsolete, and
    // frames after the last valid one were truncated. The chain may end at a missing segment,
    // whatever log start the headers record; the caller checks that it reaches the checkpoint.
    let newest = segments.iter().map(|segment| segment.number).max().unwrap_or(0);
    let mut chain = Vec::new();
    let mut wanted = (newest, durable_seq);
    while let Some(segment) = segments.iter().find(|segment| segment.number == wanted.0) {
        chain.push((segment, wanted.1 + 1));
        wanted = segment.before;
    }
    for (segment, end) in chain.into_iter().rev() {
        let describe = |error| format!("segment {}: {error}", segment.number);
        read_segment(segment, end, &mut found).map_err(describe)?;
    }
    if let Some(block) = open_frame {
        read_frame(&Bytes(&block), 0, &mut found).map_err(|error| format!("seg/TAIL: {error}"))?;
    }
    found.last_index = found.last_index.max(found.checkpoint);
    Ok(found)
}

/// Returns the frame in the newest record of the tail file, if that is frame `seq`.
fn open_frame(tail: &[u8], seq: u64) -> Result<Option<Vec<u8>>, String> {
    let records = tail.chunks(TAIL_PLACE_BYTES).filter(|place| place.starts_with(b"HFTL"));
    let newest = records.map(Bytes).max_by_key(|record| record.number(8, 8).ok());
    let Some(record) = newest else { return Ok(None) };
    let (head_bytes, payload_bytes) = (record.size(50, 2)?, record.size(52, 2)?);
    if head_bytes == 0 || record.number(16, 8)? + 1 != seq {
        return Ok(None);
    }
    let head_at = TAIL_HEADER_BYTES + record.size(48, 2)?;
    let mut block = record.slice(head_at, head_bytes)?.to_vec();
    block.resize(BLOCK_BYTES.saturating_sub(payload_bytes), 0);
    block.extend(record.slice(head_at + head_bytes, payload_bytes)?);
    Ok(Some(block))
}

/// Checks that a checkpoint has its header and its footer.
fn check_checkpoint(bytes: &Bytes<'_>, index: u64) -> Result<(), String> {
    let table_bytes = (4 * bytes.size(100, 4)?).next_multiple_of(16);
    let (body_bytes, blocks) = (table_bytes + bytes.size(80, 8)?, bytes.size(88, 8)?);
    let full = blocks.saturating_sub(1);
    let last_bytes = CHECKPOINT_BLOCK_HEADER_BYTES + body_bytes
        - full * (CHECKPOINT_BLOCK_BYTES - CHECKPOINT_BLOCK_HEADER_BYTES);
    let last_bytes = if blocks == 0 { 0 } else { last_bytes.next_multiple_of(BLOCK_BYTES) };
    let footer = BLOCK_BYTES + full * CHECKPOINT_BLOCK_BYTES + last_bytes;
    let is_whole = bytes.slice(0, 8)? == b"HFCKPT\0\x01"
        && bytes.number(48, 8)? == index
        && bytes.slice(footer, 8)? == b"HFCKEND\x01"
        && bytes.number(footer + 24, 8)? == index;
    if is_whole { Ok(()) } else { Err("the header or footer is missing".to_owned()) }
}

/// Parses the contents of a log file. `None` if the file holds no log segment.
fn segment(content: Vec<u8>) -> Result<Option<Segment>, String> {
    let header = Bytes(&content);
    let is_log = header.slice(0, 8)? == b"HFSEG\0\0\x01" && header.number(36, 4)? == LOG_SEGMENT;
    if !is_log {
        return Ok(None);
    }
    Ok(Some(Segment {
        number: header.number(40, 8)?,
        slot: header.number(32, 4)?,
        salt: header.number(48, 8)?,
        before: (header.number(80, 8)?, header.number(96, 8)?),
        content,
    }))
}

fn read_segment(segment: &Segment, end_seq: u64, found: &mut Found) -> Result<(), String> {
    let bytes = Bytes(&segment.content);
    let mut at = BLOCK_BYTES;
    while at + FRAME_HEADER_BYTES <= segment.content.len() {
        let belongs = bytes.slice(at, 4)? == b"HFRM"
            && bytes.number(at + 8, 8)? == segment.salt
            && bytes.number(at + 32, 4)? == segment.slot
            && bytes.size(at + 36, 4)? == at / BLOCK_BYTES;
        if !belongs || bytes.number(at + 16, 8)? >= end_seq {
            break;
        }
        read_frame(&bytes, at, found)?;
        at += (FRAME_HEADER_BYTES + bytes.size(at + 40, 4)?).next_multiple_of(BLOCK_BYTES);
    }
    Ok(())
}

fn read_frame(bytes: &Bytes<'_>, frame: usize, found: &mut Found) -> Result<(), String> {
    (found.term, found.vote) = (bytes.number(frame + 56, 8)?, bytes.number(frame + 64, 8)?);
    let is_packed = bytes.number(frame + 55, 1)? == PACKED;
    let table = frame + FRAME_HEADER_BYTES;
    let count = bytes.size(frame + 52, 2)?;
    let mut taken = 0;
    for record in (0..count).map(|line| table + line * RECORD_BYTES) {
        let length = bytes.size(record, 4)?;
        let (index, term) = (bytes.number(record + 8, 8)?, bytes.number(record + 16, 8)?);
        let forwards = table + count * RECORD_BYTES + taken;
        taken += length.next_multiple_of(16);
        let at = if is_packed { (frame + BLOCK_BYTES).saturating_sub(taken) } else { forwards };
        let entry = (term, digest(bytes.slice(at, length)?));
        match bytes.number(record + 24, 1)? {
            1 => {
                // An entry record replaces the entry at its index and truncates all later entries.
                found.entries.split_off(&index);
                found.entries.insert(index, entry);
                found.last_index = index;
            }
            3 => {
                found.entries.clear();
                found.last_index = index;
            }
            5 => {
                found.entries.insert(index, entry);
            }
            kind => return Err(format!("a record of kind {kind}")),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use engine::disk::simulated::SimFaults;

    use super::*;

    /// Uses the example from the log format documentation.
    #[test]
    fn log_of_one_entry_is_read() {
        let disk = SimDisk::new(1, SimFaults::none());
        let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/../engine/tests/golden/tiny-log.bin");
        disk.write_file("seg/00000000.seg", &std::fs::read(golden).unwrap());
        let found = read(&disk, 1, false).unwrap();
        assert_eq!((found.term, found.vote, found.checkpoint, found.last_index), (1, 2, 0, 1));
        assert_eq!(found.entries, BTreeMap::from([(1, (1, digest(b"hello")))]));
    }
}
