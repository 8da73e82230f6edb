//! The body of the `changes_decode` fuzz target.

use super::{ChangeError, ChangeHeader, ChangeReader, ChangeWriter, Entry, HEADER_BYTES};
use crate::format::fuzzing::fix_checksums_after;

/// Decodes arbitrary bytes as a change file. If decoding succeeds, checks that the file survives a
/// round trip. An odd first byte makes this function repair the checksums first, so that the input
/// reaches the later checks.
pub fn changes_decode(data: &[u8]) {
    let Some((first, file)) = data.split_first() else { return };
    let mut file = file.to_vec();
    if first % 2 == 1 {
        fix_checksums_after(HEADER_BYTES, &mut file);
    }
    let Ok((header, mut entries)) = read(&file) else { return };
    // A reader accepts leases and gaps in any order, but the writer puts the leases first.
    entries.sort_by_key(|entry| !matches!(entry, Entry::Lease(_)));
    let again = read(&write(&header, &entries)).expect("a freshly written file is valid");
    assert_eq!(again, (header, entries));
}

pub(crate) fn read(bytes: &[u8]) -> Result<(ChangeHeader, Vec<Entry>), ChangeError> {
    let mut reader = ChangeReader::open(bytes)?;
    let mut all = Vec::new();
    while let Some(entries) = reader.next()? {
        all.extend(entries);
    }
    Ok((reader.header().clone(), all))
}

pub(crate) fn write(header: &ChangeHeader, entries: &[Entry]) -> Vec<u8> {
    let (mut writer, mut leases, mut file) = (ChangeWriter::default(), Vec::new(), Vec::new());
    for entry in entries {
        match entry {
            Entry::Lease(lease) => leases.push(*lease),
            Entry::LogGap(gap) => writer.gaps.push(gap.clone()),
            Entry::Revision(stamp) => writer.begin(stamp),
            Entry::Change(change) => writer.push(change),
        }
    }
    writer.commit();
    writer.finish(header, &leases, &mut file).expect("writing to a `Vec` cannot fail");
    file
}
