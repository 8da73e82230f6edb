//! The body of the `backup_decode` fuzz target.

use super::block::{BLOCK_HEADER_BYTES, CHECKSUM_BYTES, checksum};
use super::{BackupError, HEADER_BYTES, Header, Omissions, Reader, Record, Writer};

/// Decodes arbitrary bytes as a backup. If decoding succeeds, checks that the backup survives a
/// round trip. An odd first byte makes this function repair the checksums first, so that the input
/// reaches the later checks.
pub fn backup_decode(data: &[u8]) {
    let Some((first, backup)) = data.split_first() else { return };
    let mut backup = backup.to_vec();
    if first % 2 == 1 {
        fix_checksums(&mut backup);
    }
    let Ok((header, records)) = read(&backup) else { return };
    let (mut again, omissions) = (Vec::new(), omissions_of(&backup));
    let writer = Writer::begin(&mut again, &header, &omissions);
    let mut writer = writer.expect("writing to a `Vec` cannot fail");
    for record in &records {
        writer.push(record).expect("writing to a `Vec` cannot fail");
    }
    writer.finish().expect("writing to a `Vec` cannot fail");
    assert_eq!(read(&again).expect("a freshly written backup is valid"), (header, records));
    assert_eq!(omissions_of(&again), omissions);
}

pub(super) fn omissions_of(backup: &[u8]) -> Omissions {
    Reader::open(backup).expect("the backup is valid").omissions().clone()
}

pub(super) fn read(bytes: &[u8]) -> Result<(Header, Vec<Record>), BackupError> {
    let mut reader = Reader::open(bytes)?;
    let mut all = Vec::new();
    while let Some(records) = reader.next()? {
        all.extend(records);
    }
    Ok((*reader.header(), all))
}

/// Recomputes the checksums of the header and of every complete block.
pub(super) fn fix_checksums(backup: &mut [u8]) {
    fix_checksums_after(HEADER_BYTES, backup);
}

/// Like [`fix_checksums`], for a file whose header has `header_bytes` bytes.
pub(super) fn fix_checksums_after(header_bytes: usize, file: &mut [u8]) {
    let Some((header, mut rest)) = file.split_at_mut_checked(header_bytes) else { return };
    let (fields, stored) = header.split_at_mut(header_bytes - CHECKSUM_BYTES);
    stored.copy_from_slice(&checksum(fields, &[]).to_le_bytes());
    while let Some((head, after)) = rest.split_at_mut_checked(BLOCK_HEADER_BYTES) {
        let (lengths, stored) = head.split_at_mut(BLOCK_HEADER_BYTES - CHECKSUM_BYTES);
        let bytes = lengths.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
        let Some((records, after)) = after.split_at_mut_checked(bytes as usize) else { return };
        stored.copy_from_slice(&checksum(lengths, records).to_le_bytes());
        rest = after;
    }
}
