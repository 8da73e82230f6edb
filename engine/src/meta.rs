//! The `META` file, which records the directory's identity. It is replaced by writing a temporary
//! file, syncing it, renaming it and syncing the directory (pitfall P9).
//!
//! No other file holds this information, so `META` stores two copies. Either copy suffices, and
//! both are replaced atomically. A file with only one copy is valid, and the next startup rewrites
//! it.
//!
//! Invariant: `META` is created before any slot, so slots without it are foreign and are never
//! reused.

#![deny(clippy::indexing_slicing)]

use std::sync::Arc;

use crate::buffer::AlignedBuf;
use crate::bytes_reader::Cursor;
use crate::codec::{Writer, crc};
use crate::damage::Check;
use crate::disk::blocking::Blocking;
use crate::disk::{Op, WriteBuf, WriteSync};
use crate::error::OpenError;
use crate::format::{
    ALIGN_SHIFT, BLOCK_BYTES, CHECKSUM_CRC32_IEEE, FEATURE_ENCRYPTED, FORMAT_VERSION,
    FORMAT_VERSION_MAX, META_APPLICATION_BYTES_MAX, META_HEADER_BYTES, META_MAGIC, META_PATH,
    META_TEMPORARY_PATH,
};
use crate::keyring::{KeyId, WRAPPED_KEY_BYTES, WrappedKey};
use crate::mutant::{self, Mutant};
use crate::types::Meta;

pub(crate) mod private;
pub(crate) mod update;

/// The maximum size of `META`, which bounds the allocation when the file is read.
const META_BYTES_MAX: u64 = (BLOCK_BYTES + META_APPLICATION_BYTES_MAX) as u64;

/// Why `META` could not be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MetaError {
    /// The file is intact, but has another format version.
    OtherVersion,
    Damaged(Check),
}

/// A decoded `META` and the condition of its file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Loaded {
    pub(crate) meta: Meta,
    /// Whether the `META` file holds two intact copies of the metadata.
    pub(crate) has_both_copies: bool,
    /// If one of the two copies in `META` is corrupt, the integrity check that failed.
    pub(crate) damage: Option<Check>,
}

pub(crate) fn encode(meta: &Meta) -> AlignedBuf {
    assert!(meta.application.len() <= META_APPLICATION_BYTES_MAX);
    let mut file = AlignedBuf::zeroed(META_HEADER_BYTES + meta.application.len());
    let (_, checked) = file.as_mut_slice().split_at_mut(12);
    let (fields, rest) = checked.split_at_mut(META_HEADER_BYTES - 12);
    let length = u32::try_from(meta.application.len()).expect("at most 64 KiB");
    assert!(meta.data_key.is_some() == is_encrypted(meta.format));
    let no_key = WrappedKey { id: KeyId([0; 8]), bytes: [0; WRAPPED_KEY_BYTES] };
    let key = meta.data_key.unwrap_or(no_key);
    Writer::new(fields)
        .u16(meta.format)
        .u8(ALIGN_SHIFT)
        .u8(CHECKSUM_CRC32_IEEE)
        .u128(meta.log_id)
        .u128(meta.incarnation)
        .u64(meta.node)
        .u64(meta.slot_bytes)
        .u32(meta.slots_min)
        .u32(length)
        .bytes(&key.id.0)
        .bytes(&key.bytes)
        .u64(meta.closed_seq)
        .zeros();
    Writer::new(rest).bytes(&meta.application);
    seal(file.as_mut_slice());
    file
}

fn is_encrypted(format: u16) -> bool {
    (format - FORMAT_VERSION) & FEATURE_ENCRYPTED != 0
}

/// Returns whether `meta` is too large for the `META` file to hold a redundant second copy.
pub(crate) fn is_too_large_for_copy(meta: &Meta) -> bool {
    let once = (META_HEADER_BYTES + meta.application.len()).next_multiple_of(BLOCK_BYTES);
    2 * once as u64 > META_BYTES_MAX
}

/// Encodes the `META` file: two copies of [`encode`]'s output, or one if two do not fit. The first
/// checksum covers both copies.
fn encode_twice(meta: &Meta) -> AlignedBuf {
    let once = encode(meta);
    if is_too_large_for_copy(meta) {
        return once;
    }
    let mut file = AlignedBuf::zeroed(2 * once.len());
    let (first, second) = file.as_mut_slice().split_at_mut(once.len());
    first.copy_from_slice(once.as_slice());
    second.copy_from_slice(once.as_slice());
    seal(file.as_mut_slice());
    file
}

/// Writes the magic number and the checksum of the remaining bytes.
fn seal(file: &mut [u8]) {
    let (magic, checked) = file.split_at_mut(12);
    let checksum = crc(checked);
    Writer::new(magic).bytes(&META_MAGIC).u32(checksum);
}

/// Verifies the checksum over all of `file`, the content of `META`, and decodes the copy of the
/// metadata at its start.
fn decode_once(file: &[u8]) -> Result<Meta, MetaError> {
    let damaged = |check| MetaError::Damaged(check);
    let (magic, checked) = file.split_at_checked(12).ok_or(damaged(Check::Length))?;
    let mut reader = Cursor::new(magic);
    let magic = reader.take(8);
    if reader.u32() != Some(crc(checked)) {
        return Err(damaged(Check::HeaderChecksum));
    }
    if magic != Some(&META_MAGIC) {
        return Err(damaged(Check::Magic));
    }
    decode_fields(checked).ok_or(damaged(Check::Length))?
}

pub(crate) fn decode(file: &[u8]) -> Result<Loaded, MetaError> {
    let (first, second) = file.split_at(file.len() / 2);
    let is_double = first.len().is_multiple_of(BLOCK_BYTES) && second.starts_with(&META_MAGIC);
    let check = match decode_once(file) {
        Ok(meta) => return Ok(Loaded { meta, has_both_copies: is_double, damage: None }),
        Err(MetaError::Damaged(check)) => check,
        Err(MetaError::OtherVersion) => return Err(MetaError::OtherVersion),
    };
    let damage = Some(check);
    if let Ok(meta) = decode_once(second) {
        return Ok(Loaded { meta, has_both_copies: false, damage });
    }
    // Try the first copy of the metadata on its own. The checksum at the start of `META` covers
    // both copies, so rebuild the second copy from the first and verify the result.
    let mut reconstructed = first.repeat(2);
    if first.len() > META_HEADER_BYTES {
        let (_, copy) = reconstructed.split_at_mut(first.len());
        seal(copy);
        if let Ok(meta) = decode_once(&reconstructed) {
            return Ok(Loaded { meta, has_both_copies: false, damage });
        }
    }
    Err(MetaError::Damaged(check))
}

fn decode_fields(checked: &[u8]) -> Option<Result<Meta, MetaError>> {
    let (fields, rest) = checked.split_at_checked(META_HEADER_BYTES - 12)?;
    let reader = &mut Cursor::new(fields);
    let format = reader.u16()?;
    let is_known = (FORMAT_VERSION..=FORMAT_VERSION_MAX).contains(&format);
    if !is_known || (reader.u8()?, reader.u8()?) != (ALIGN_SHIFT, CHECKSUM_CRC32_IEEE) {
        return Some(Err(MetaError::OtherVersion));
    }
    let log_id = reader.u128()?;
    let incarnation = reader.u128()?;
    let node = reader.u64()?;
    let slot_bytes = reader.u64()?;
    let slots_min = reader.u32()?;
    let length = reader.u32()? as usize;
    let id = KeyId(reader.take(8)?.try_into().ok()?);
    let bytes = reader.take(WRAPPED_KEY_BYTES)?.try_into().ok()?;
    let closed_seq = reader.u64()?;
    let data_key = is_encrypted(format).then_some(WrappedKey { id, bytes });
    let application = rest.get(..length)?.to_vec();
    Some(Ok(Meta {
        format,
        log_id,
        node,
        incarnation,
        slot_bytes,
        slots_min,
        closed_seq,
        data_key,
        application,
    }))
}

/// Reads and decodes `META`, which must exist.
pub(crate) fn load(io: &mut Blocking<'_>, dir: &str) -> Result<Loaded, OpenError> {
    let (file, bytes) = io.open(META_PATH)?;
    let padded = bytes.clamp(1, META_BYTES_MAX).next_multiple_of(BLOCK_BYTES as u64);
    let mut content = Vec::new();
    let refused = io.read_range(file, 0, padded, &mut content);
    io.run("close", META_PATH, Op::Close { file })?;
    content.truncate(usize::try_from(bytes).unwrap_or(usize::MAX));
    decode(&content).map_err(|error| match (error, refused.first()) {
        // Report a read error rather than corruption, because a retry may succeed.
        (_, Some(&offset)) => {
            let (dir, path) = (dir.to_owned(), META_PATH.to_owned());
            OpenError::Unreadable { dir, path, offset }
        }
        (MetaError::OtherVersion, None) => OpenError::MetaForeign { dir: dir.to_owned() },
        (MetaError::Damaged(check), None) => OpenError::MetaDamaged { dir: dir.to_owned(), check },
    })
}

/// Durably replaces `META`. After a refusal the current `META` is unchanged, and the call can be
/// retried. After any other error it is unknown which version is in effect.
pub(crate) fn store(io: &mut Blocking<'_>, meta: &Meta) -> Result<(), OpenError> {
    io.remove_if_exists(META_TEMPORARY_PATH)?;
    let file = io.create(META_TEMPORARY_PATH)?;
    let buf = WriteBuf::Owned(Arc::new(encode_twice(meta)));
    let write = Op::Write { file, offset: 0, buf, sync: WriteSync::Durable };
    let written = io.run("write", META_TEMPORARY_PATH, write);
    let synced = written.and_then(|_| io.run("sync", META_TEMPORARY_PATH, Op::Sync { file }));
    io.run("close", META_TEMPORARY_PATH, Op::Close { file })?;
    synced?;
    io.rename(META_TEMPORARY_PATH, META_PATH)?;
    if mutant::is(Mutant::MetaDirNotSynced) {
        return Ok(());
    }
    io.sync_dir("")
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "an out-of-bounds panic just fails the test")]
mod tests {
    use super::*;

    fn meta(application: &[u8]) -> Meta {
        Meta {
            format: FORMAT_VERSION,
            log_id: 1 << 100,
            node: 3,
            incarnation: 77,
            slot_bytes: 1 << 20,
            slots_min: 2,
            closed_seq: 9,
            data_key: None,
            application: application.to_vec(),
        }
    }

    #[test]
    fn meta_round_trips_with_one_or_two_copies() {
        for application in [&b""[..], b"abc", &vec![9; META_APPLICATION_BYTES_MAX]] {
            let meta = meta(application);
            let found =
                |has_both_copies| Ok(Loaded { meta: meta.clone(), has_both_copies, damage: None });
            assert_eq!(decode(encode(&meta).as_slice()), found(false));
            assert_eq!(decode(encode_twice(&meta).as_slice()), found(application.len() < 9));
            // Releases that know only one copy of `META` must still decode the file: they use the
            // first copy and ignore the rest.
            assert_eq!(decode_once(encode_twice(&meta).as_slice()), Ok(meta));
        }
    }

    /// A bit flip in the eight magic bytes must also be reported as corruption, not as another
    /// format version.
    #[test]
    fn single_copy_meta_rejects_bit_flips_and_truncation() {
        let file = encode(&meta(b"abc"));
        for bit in 0..file.len() * 8 {
            let mut flipped = file.as_slice().to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(decode(&flipped), Err(MetaError::Damaged(_))), "bit {bit}");
        }
        for bytes in 0..file.len() {
            assert!(decode(&file.as_slice()[..bytes]).is_err(), "{bytes} bytes");
        }
    }

    #[test]
    fn either_copy_of_meta_suffices() {
        let meta = meta(b"abc");
        let file = encode_twice(&meta).as_slice().to_vec();
        let is_found = |bytes: &[u8], what: &str| {
            let Loaded { meta: found, has_both_copies, damage } = decode(bytes).expect(what);
            assert!(found == meta && !has_both_copies && damage.is_some(), "{what}");
        };
        for bit in 0..file.len() * 8 {
            let mut flipped = file.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            is_found(&flipped, &format!("bit {bit}"));
        }
        for half in [0..BLOCK_BYTES, BLOCK_BYTES..2 * BLOCK_BYTES] {
            for byte in [0, 0xA5] {
                let mut lost = file.clone();
                lost[half.clone()].fill(byte);
                is_found(&lost, &format!("{half:?} of {byte}"));
            }
        }
        let mut both = file;
        both[20] ^= 1;
        both[BLOCK_BYTES + 20] ^= 1;
        assert!(matches!(decode(&both), Err(MetaError::Damaged(_))));
    }

    #[test]
    fn meta_of_another_version_is_not_corruption() {
        let mut file = encode(&meta(b"abc"));
        file.as_mut_slice()[12] += 8;
        seal(file.as_mut_slice());
        assert_eq!(decode(file.as_slice()), Err(MetaError::OtherVersion));
    }
}
