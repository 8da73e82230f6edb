//! The magic numbers, sizes and paths of the on-disk format. `docs/internals/log-format.md`
//! describes the format, with a worked example.
//!
//! All integers are little-endian. Relations between the constants are checked at compile time.

/// The alignment of all reads and writes. A log write (frame) also records its own file offset in
/// this unit.
pub const BLOCK_BYTES: usize = 4096;

/// The format version recorded in file and segment headers. Any other version is rejected.
pub const FORMAT_VERSION: u16 = 5;

/// The format version in `META` is [`FORMAT_VERSION`] plus the features that the directory uses.
/// Releases without a feature therefore reject the directory, instead of reporting corruption.
///
/// With this feature, the directory's other files are encrypted.
pub const FEATURE_ENCRYPTED: u16 = 1;
/// The directory may have [tombstones](tombstone_path) and [TRUNCATE records](RECORD_TRUNCATE).
pub const FEATURE_TOMBSTONES: u16 = 2;
/// The directory has a [tail file](TAIL_PATH), and may have [packed frames](FRAME_FLAG_PACKED) and
/// TRUNCATE records.
pub const FEATURE_TAIL: u16 = 4;
/// The format version in the `META` of a directory with all features.
pub const FORMAT_VERSION_MAX: u16 =
    FORMAT_VERSION + FEATURE_ENCRYPTED + FEATURE_TOMBSTONES + FEATURE_TAIL;

/// The base-2 logarithm of [`BLOCK_BYTES`], as recorded in file headers.
pub const ALIGN_SHIFT: u8 = 12;

/// The value of the `checksum_kind` header field that denotes CRC-32/IEEE.
pub const CHECKSUM_CRC32_IEEE: u8 = 1;

/// The largest valid value of an entry index, a frame number, a segment number or an epoch (startup
/// count). Larger values are treated as corruption. The headroom below `u64::MAX` keeps additions
/// from overflowing.
pub const NUMBER_MAX: u64 = u64::MAX / 4;

/// A placeholder for the term of a corrupt entry, used if no intact data records the real term. No
/// real entry has this term.
pub const TERM_UNKNOWN: u64 = u64::MAX;

/// The term of every entry of a [`crate::Wal`]. Only Raft needs more than one.
pub const WAL_TERM: u64 = 1;
/// The node ID in the directory of every `Wal`, which distinguishes it from that of a Raft node.
pub(crate) const WAL_NODE: u64 = u64::MAX;

/// The magic number at the start of `META`.
pub const META_MAGIC: [u8; 8] = *b"HFMETA\0\x01";
/// The size of the fixed part of `META`, which the application data follows.
pub const META_HEADER_BYTES: usize = 128;
/// The maximum size of the application data in `META`.
pub const META_APPLICATION_BYTES_MAX: usize = 64 << 10;

/// The magic number at the start of a segment header.
pub const SEGMENT_MAGIC: [u8; 8] = *b"HFSEG\0\0\x01";
/// The size of the header at the start of each log file in use (a segment): one block. The first
/// log write follows the header.
pub const SEGMENT_HEADER_BYTES: usize = BLOCK_BYTES;
/// The size of the fields of a segment header from its log ID on, and so of a copy of the header.
pub const SEGMENT_FIELDS_BYTES: usize = 184;
/// The segment header's `kind` for a segment of the Raft log. The frames of all log segments form
/// one checksum chain.
pub const SEGMENT_KIND_LOG: u8 = 1;
/// The segment header's `kind` for a value segment. Such a segment stores values outside log
/// entries: values moved by garbage collection, repaired values, and values from a peer's snapshot.
pub const SEGMENT_KIND_VALUES: u8 = 2;
/// The minimum size of a slot (a preallocated log file). Every slot size is a multiple of this
/// value. The minimum is 1 MiB, or 64 KiB with the `simulated` feature, because tests open millions
/// of slots.
pub const SLOT_BYTES_MIN: u64 = if cfg!(feature = "simulated") { 64 << 10 } else { 1 << 20 };
/// The maximum size of a slot (a preallocated log file). One write (frame) is at most a quarter of
/// a slot, so its length fits in 32 bits.
pub const SLOT_BYTES_MAX: u64 = 1 << 30;

/// The magic number at the start of a frame, which is one durable write to the log.
pub const FRAME_MAGIC: [u8; 4] = *b"HFRM";
/// The size of the header of a log write (frame). The table that describes the frame's records
/// follows the header.
pub const FRAME_HEADER_BYTES: usize = 128;
/// The `kind` in the header of a DATA frame: a log write that changes entries or the hard state.
pub const FRAME_KIND_DATA: u8 = 1;
/// The `kind` in the header of a NOTE frame. This log write has no records. It only states that the
/// earlier frames are durable.
pub const FRAME_KIND_NOTE: u8 = 2;
/// The `kind` in the header of a VALUES frame: a write that stores values outside log entries.
/// These frames appear only in value segments, which contain no other kind.
pub const FRAME_KIND_VALUES: u8 = 3;
/// A flag in the header of a log write (frame). It is set if the frame replaced log entries or
/// reset the log.
pub const FRAME_FLAG_REPLACES: u8 = 1;
/// A flag in the header of a frame of one block, whose payloads are stored backwards from its end.
pub const FRAME_FLAG_PACKED: u8 = 2;

/// The magic number at the start of a record in the tail file.
pub const TAIL_MAGIC: [u8; 4] = *b"HFTL";
/// The size of the header of a record in the tail file.
pub const TAIL_HEADER_BYTES: usize = 56 + SEGMENT_FIELDS_BYTES;
/// The number of records in the tail file, which are overwritten in rotation.
pub const TAIL_PLACES: u64 = 3;
/// The space for one record in the tail file.
pub const TAIL_PLACE_BYTES: usize = 3 * BLOCK_BYTES;
/// The size of the tail file.
pub const TAIL_BYTES: usize = 3 * TAIL_PLACE_BYTES;
/// The maximum size of the metadata of a [`crate::Wal`].
pub const METADATA_BYTES_MAX: usize = 4_000;

/// The size of one row in the record table of a log write (frame). Each row describes one record.
pub const RECORD_HEADER_BYTES: usize = 32;
/// The alignment of record payloads, relative to the start of the log write (frame) that contains
/// them.
pub const RECORD_ALIGN_BYTES: usize = 16;
/// The maximum number of records in one durable write (frame).
pub const RECORD_COUNT_MAX: usize = u16::MAX as usize;
/// The kind of an ENTRY record: one Raft index and its payload.
pub const RECORD_ENTRY: u8 = 1;
/// The kind of a RESET record: the log is emptied and continues after the record's position.
pub const RECORD_RESET: u8 = 3;
/// Reserved for a COMPACT record: the log starts after the record's position.
pub const RECORD_COMPACT: u8 = 4;
/// The kind of a REPAIR record: a copy of an entry whose original frame is corrupt. It truncates
/// nothing.
pub const RECORD_REPAIR: u8 = 5;
/// The kind of a VALUES record: values with their keys. Allowed only in VALUES frames, the writes
/// that store values outside log entries.
pub const RECORD_VALUES: u8 = 6;
/// The kind of a TRUNCATE record: the entries after the record's position are removed. It requires
/// [`FEATURE_TOMBSTONES`] or [`FEATURE_TAIL`].
pub const RECORD_TRUNCATE: u8 = 7;
/// The size of the header before each key and value in a VALUES record. It holds both lengths and
/// the value's checksum.
pub const VALUE_HEADER_BYTES: usize = 16;

/// The magic number at the start of a checkpoint.
pub const CHECKPOINT_MAGIC: [u8; 8] = *b"HFCKPT\0\x01";
/// The magic number at the start of a checkpoint's footer.
pub const CHECKPOINT_FOOTER_MAGIC: [u8; 8] = *b"HFCKEND\x01";
/// A checkpoint header or footer is one block.
pub const CHECKPOINT_HEADER_BYTES: usize = BLOCK_BYTES;
/// The size of the blocks into which a checkpoint body is split, including each block's header.
pub const CHECKPOINT_BLOCK_BYTES: usize = 64 << 10;
/// The size of a checkpoint block's header.
pub const CHECKPOINT_BLOCK_HEADER_BYTES: usize = 32;
/// Body bytes in a full checkpoint block.
pub const CHECKPOINT_BLOCK_BODY_BYTES: usize =
    CHECKPOINT_BLOCK_BYTES - CHECKPOINT_BLOCK_HEADER_BYTES;
/// The size of one entry in a checkpoint's slot table, which lists the log files that store the
/// checkpoint's values.
pub const CHECKPOINT_SLOT_BYTES: usize = 4;
/// A checkpoint starts with a slot table, which lists the log files that store its values. The
/// table is padded to a multiple of this size.
pub const CHECKPOINT_SLOTS_ALIGN_BYTES: usize = 16;
/// The magic number at the start of a checkpoint block.
pub const CHECKPOINT_BLOCK_MAGIC: [u8; 4] = *b"HFCB";

/// The subdirectory that contains the slots, the preallocated log files.
pub const SLOT_DIR: &str = "seg";
/// The subdirectory that contains the checkpoints.
pub const CHECKPOINT_DIR: &str = "ckpt";
/// The file that holds the newest small writes. It is beside the slots, which may be on a device of
/// their own.
pub const TAIL_PATH: &str = "seg/TAIL";
/// The file that reserves space for the next checkpoint. Its content is arbitrary.
pub const SPARE_PATH: &str = "ckpt/spare.tmp";
/// The file that records the directory's identity.
pub const META_PATH: &str = "META";
/// The temporary name of `META` while it is being written.
pub const META_TEMPORARY_PATH: &str = "META.tmp";

/// Returns the path of log file number `slot`, relative to the data directory.
pub fn slot_path(slot: u32) -> String {
    format!("{SLOT_DIR}/{slot:08x}.seg")
}

/// Returns the path of log file number `slot` during preallocation. The file is renamed once it is
/// allocated and synced.
pub fn slot_temporary_path(slot: u32) -> String {
    format!("{SLOT_DIR}/{slot:08x}.tmp")
}

/// Returns the path of the tombstone of log file number `slot`: the empty file that replaces the
/// log file once its space has been returned to the file system.
pub fn tombstone_path(slot: u32) -> String {
    format!("{SLOT_DIR}/{slot:08x}.del")
}

/// Returns the path of a checkpoint, relative to the data directory.
pub fn checkpoint_path(index: u64) -> String {
    format!("{CHECKPOINT_DIR}/{index:016x}.ckpt")
}

/// Returns the path of one part of an incoming snapshot, given the snapshot's index and the
/// zero-based part number.
pub fn part_path(index: u64, part: u32) -> String {
    format!("{CHECKPOINT_DIR}/{index:016x}.part.{part}")
}

const _: () = assert!(BLOCK_BYTES == 1 << ALIGN_SHIFT);
const _: () = assert!(FRAME_HEADER_BYTES.is_multiple_of(RECORD_HEADER_BYTES));
const _: () = assert!(RECORD_HEADER_BYTES.is_multiple_of(RECORD_ALIGN_BYTES));
const _: () = assert!(TAIL_BYTES as u64 == TAIL_PLACES * TAIL_PLACE_BYTES as u64);
const _: () = assert!(TAIL_HEADER_BYTES + METADATA_BYTES_MAX + BLOCK_BYTES <= TAIL_PLACE_BYTES);
const _: () = assert!(META_HEADER_BYTES <= BLOCK_BYTES);
const _: () = assert!(CHECKPOINT_BLOCK_BYTES.is_multiple_of(BLOCK_BYTES));
const _: () = assert!(SLOT_BYTES_MAX / 4 <= u32::MAX as u64);
