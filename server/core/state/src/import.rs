//! The import command, which stores keys with the revisions that they had in another cluster, and
//! the encoding of its changes.
//!
//! An imported key has a mod revision that no change of this cluster created. The history stays
//! consistent because each batch creates a revision that is at least every revision that it
//! stores, and compacts all history up to that revision. Imported keys therefore look like keys
//! whose changes were compacted, and a watch that spans a batch fails instead of missing changes.
//!
//! While an import is unfinished, a reserved key holds its [`ImportMarker`]. The marker orders the
//! batches, keeps them out of a cluster that is in use, and shows that an import was interrupted.
//! The client deletes it with an ordinary transaction.
#![deny(clippy::indexing_slicing)]

use std::iter;

use bytes::{BufMut, Bytes};
use protocol::{IMPORT_CHANGES_MAX, ImportChange};

use crate::command::NUMBER_MAX;
use crate::limits::{COMMAND_ALIGN_BYTES, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::rbac::RESERVED_KEYS;
use engine::bytes_reader::{Cursor, length_u32};

/// The maximum version of an imported key. This limit is below the maximum version in a snapshot,
/// which leaves room for later puts.
pub const IMPORT_VERSION_MAX: u64 = 1 << 46;

/// The size of the fixed header that precedes the key in an encoded change.
const CHANGE_HEADER_BYTES: usize = 48;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const ATTACH: u8 = 3;
const ADVANCE: u8 = 4;

/// The value of the reserved key that exists while an import is unfinished.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ImportMarker {
    /// The random number that identifies the import.
    pub import: u64,
    /// The number of a batch. In the stored marker, this is the last batch that was applied.
    pub sequence: u64,
}

impl ImportMarker {
    /// The size of the encoded marker.
    pub const BYTES: usize = 16;

    /// The bit of `sequence` by which an import asks the nodes to keep other clients from the data.
    /// Earlier releases number their batches from 1, so their markers block nothing.
    pub const BLOCKING: u64 = 1 << 63;

    /// The client name in the native handshake by which an importer passes a blocking marker.
    pub const IMPORTER_NAME: &str = "holdfast import";

    /// Returns whether the nodes keep other clients from the data while this marker exists.
    pub fn is_blocking(self) -> bool {
        self.sequence & ImportMarker::BLOCKING != 0
    }

    /// Encodes the marker.
    pub fn to_bytes(self) -> [u8; ImportMarker::BYTES] {
        (u128::from(self.import) | u128::from(self.sequence) << 64).to_le_bytes()
    }

    /// The inverse of [`ImportMarker::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<ImportMarker> {
        let mut reader = Cursor::new(bytes);
        let marker = ImportMarker { import: reader.u64()?, sequence: reader.u64()? };
        (reader.remaining() == 0).then_some(marker)
    }
}

/// A decoded change of an import command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocatedChange<'a> {
    /// The decoded change.
    pub change: ImportChange<&'a [u8]>,
    /// The CRC-32 of the value.
    pub value_checksum: u32,
    /// The offset of the key from the start of the encoded changes. The value follows the key.
    pub key_offset: usize,
}

/// The raw fields of a change.
#[derive(PartialEq, Eq)]
struct Fields<'a> {
    kind: u8,
    key: &'a [u8],
    value: &'a [u8],
    numbers: [u64; 3],
}

impl<'a> Fields<'a> {
    fn of(change: ImportChange<&'a [u8]>) -> Fields<'a> {
        let (kind, key, value, numbers): (u8, &[u8], &[u8], _) = match change {
            ImportChange::Put { key, value, create_revision, mod_revision, version } => {
                (PUT, key, value, [create_revision, mod_revision, version])
            }
            ImportChange::Delete { key } => (DELETE, key, &[], [0; 3]),
            ImportChange::Attach { key, lease } => {
                (ATTACH, key, &[], [lease.cast_unsigned(), 0, 0])
            }
            ImportChange::Advance { revision } => (ADVANCE, &[], &[], [revision, 0, 0]),
        };
        Fields { kind, key, value, numbers }
    }

    /// Converts the fields to a change. Returns `None` for an unknown kind, or if a field that the
    /// kind does not use is set.
    fn to_change(&self) -> Option<ImportChange<&'a [u8]>> {
        let Fields { kind, key, value, numbers: [first, mod_revision, version] } = *self;
        let change = match kind {
            PUT => ImportChange::Put { key, value, create_revision: first, mod_revision, version },
            DELETE => ImportChange::Delete { key },
            ATTACH => ImportChange::Attach { key, lease: first.cast_signed() },
            ADVANCE => ImportChange::Advance { revision: first },
            _ => return None,
        };
        (Fields::of(change) == *self).then_some(change)
    }
}

/// Returns the reason why a change cannot be imported, if there is one.
pub fn import_problem(change: ImportChange<&[u8]>) -> Option<&'static str> {
    let Fields { kind, key, value, numbers: [first, mod_revision, version] } = Fields::of(change);
    if kind == ADVANCE {
        return (first > NUMBER_MAX).then_some("the revision is above 2^62");
    }
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        return Some("the key does not have 1 to 4,096 bytes");
    }
    if key >= RESERVED_KEYS {
        return Some("keys that start with 33 bytes of 0xff are reserved");
    }
    if value.len() > VALUE_BYTES_MAX {
        return Some("the value is larger than 8 MiB");
    }
    let is_possible = (1..=mod_revision).contains(&first)
        && mod_revision <= NUMBER_MAX
        && (1..=IMPORT_VERSION_MAX).contains(&version);
    (kind == PUT && !is_possible).then_some("the revisions or the version are out of range")
}

/// Encodes the changes of an import command.
///
/// Requires: there are at most [`IMPORT_CHANGES_MAX`] changes, and no change has an
/// [`import_problem`].
pub fn encode_import_changes(changes: &[ImportChange]) -> Bytes {
    let mut out = Vec::with_capacity(changes.iter().map(ImportChange::bytes).sum());
    for change in changes {
        let Fields { kind, key, value, numbers } = Fields::of(change.to_ref());
        out.put_u32_le(kind.into());
        out.put_u32_le(length_u32(key.len()));
        out.put_u32_le(length_u32(value.len()));
        out.put_u32_le(engine::crc(value));
        for number in numbers.into_iter().chain([0]) {
            out.put_u64_le(number);
        }
        out.put_slice(key);
        out.put_slice(value);
        out.resize(out.len().next_multiple_of(COMMAND_ALIGN_BYTES), 0);
    }
    out.into()
}

/// Iterates over encoded changes. Stops at malformed bytes.
pub fn import_changes(encoded: &[u8]) -> impl Iterator<Item = LocatedChange<'_>> {
    let mut reader = Cursor::new(encoded);
    iter::from_fn(move || read_change(encoded.len(), &mut reader))
}

/// Returns whether encoded changes are well formed and within all limits.
pub(crate) fn are_valid(encoded: &[u8]) -> bool {
    let mut reader = Cursor::new(encoded);
    for _ in 0..IMPORT_CHANGES_MAX {
        if reader.remaining() == 0 {
            break;
        }
        let is_valid = read_change(encoded.len(), &mut reader).is_some_and(|located| {
            import_problem(located.change).is_none()
                && engine::crc(Fields::of(located.change).value) == located.value_checksum
        });
        if !is_valid {
            return false;
        }
    }
    reader.remaining() == 0
}

/// Reads the next change. `total_bytes` is the length of all encoded changes.
fn read_change<'a>(total_bytes: usize, reader: &mut Cursor<'a>) -> Option<LocatedChange<'a>> {
    let key_offset = total_bytes - reader.remaining() + CHANGE_HEADER_BYTES;
    let kind = u8::try_from(reader.u32()?).ok()?;
    let (key_bytes, value_bytes) = (reader.u32()? as usize, reader.u32()? as usize);
    let value_checksum = reader.u32()?;
    let (numbers, unused) = ([reader.u64()?, reader.u64()?, reader.u64()?], reader.u64()?);
    let (key, value) = (reader.take(key_bytes)?, reader.take(value_bytes)?);
    let bytes = key_bytes + value_bytes;
    let padding = reader.take(bytes.next_multiple_of(COMMAND_ALIGN_BYTES) - bytes)?;
    let change = Fields { kind, key, value, numbers }.to_change()?;
    (unused == 0 && padding.iter().all(|byte| *byte == 0)).then_some(LocatedChange {
        change,
        value_checksum,
        key_offset,
    })
}
