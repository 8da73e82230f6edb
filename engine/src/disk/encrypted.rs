//! A [`Disk`] wrapper that encrypts every file except `META`.
//!
//! Each block is encrypted on its own, with its file and its position as the tweak. Offsets, sizes
//! and the order of operations are unchanged. Without a cipher, the wrapper only forwards.
//!
//! Invariants:
//! - The inner disk receives no plaintext, except for `META` and writes that contain only zeros.
//! - A sector of zeros reads as zeros, so recovery recognizes space that was never written.
//! - A file keeps its tweaks when it is renamed or reused. After a torn write, each old sector
//!   therefore reads as its old content, as it does without encryption (pitfalls P10, P14).

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::buffer::FramePool;
use crate::disk::{Class, Completion, Disk, Done, FileId, Op, Tag, WriteBuf, forward_queries};
use crate::format::{
    BLOCK_BYTES, CHECKPOINT_DIR, META_PATH, META_TEMPORARY_PATH, SLOT_DIR, TAIL_PATH,
};
use crate::keyring::Cipher;
use crate::mutant::{self, Mutant};
use crate::names::{CheckpointName, checkpoint_name, slot_number};

/// The smallest unit that a device writes atomically.
const SECTOR_BYTES: usize = 512;
const BLANK_SECTOR: [u8; SECTOR_BYTES] = [0; SECTOR_BYTES];

/// The cipher tweak for the application data in `META`. It uses an impossible slot number, so it
/// differs from the tweak of every log block.
const META_TWEAK: u128 = (u64::MAX as u128) << 64;
/// The slot number in the tweaks of the tail file, which is impossible too.
const TAIL_NUMBER: u64 = u64::MAX - 1;

/// A disk that encrypts its files once it has a cipher.
pub(crate) struct Encrypted<D> {
    disk: D,
    encryption: Option<Encryption>,
}

impl<D: Disk> Encrypted<D> {
    /// Wraps `disk` without a cipher, which suffices to read `META`.
    pub(crate) fn new(disk: D) -> Encrypted<D> {
        Encrypted { disk, encryption: None }
    }

    pub(crate) fn inner(&self) -> &D {
        &self.disk
    }

    /// Encrypts all files from now on.
    ///
    /// Requires: no file is open, and no operation is in flight.
    pub(crate) fn set_cipher(&mut self, cipher: Box<dyn Cipher>) {
        self.encryption = Some(Encryption {
            cipher: Mutex::new(cipher),
            files: BTreeMap::new(),
            pending: Vec::new(),
            free: Vec::new(),
            buffers: FramePool::default(),
        });
    }

    /// Decrypts application data from `META`, if the disk has a cipher. Data stays unchanged unless
    /// its length is a multiple of 16 from 16 to 4,096.
    pub(crate) fn decrypt_meta(&mut self, data: &mut [u8]) {
        let is_unit = (16..=BLOCK_BYTES).contains(&data.len()) && data.len().is_multiple_of(16);
        if let Some(encryption) = self.encryption.as_mut().filter(|_| is_unit) {
            encryption.cipher.get_mut().decrypt(META_TWEAK, data);
        }
    }
}

impl<D: Disk> Disk for Encrypted<D> {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        let (tag, op) = match &mut self.encryption {
            Some(encryption) => encryption.begin(tag, op),
            None => (tag, op),
        };
        self.disk.submit(class, tag, op);
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        let before = out.len();
        self.disk.poll(out);
        if let Some(encryption) = &mut self.encryption {
            for completion in &mut out[before..] {
                encryption.complete(completion);
            }
        }
    }

    fn set_final_path(&mut self, file: FileId, path: &str) {
        if let Some(encryption) = &mut self.encryption {
            encryption.files.insert(file, Storage::of(path));
        }
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        self.disk.wait(timeout);
    }

    fn unused_bytes(&self) -> Option<u64> {
        self.disk.unused_bytes()
    }

    forward_queries!(disk);
}

/// How the content of a file is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Storage {
    Plaintext,
    /// Encrypted, with this tweak for block 0.
    Ciphertext(u128),
    /// The file's name does not determine its tweaks, so it cannot be written before
    /// [`Disk::set_final_path`].
    Undecided,
}

impl Storage {
    fn of(path: &str) -> Storage {
        let tweak = match path.split_once('/') {
            None if matches!(path, META_PATH | META_TEMPORARY_PATH) => return Storage::Plaintext,
            Some((CHECKPOINT_DIR, _)) if mutant::is(Mutant::CheckpointNotEncrypted) => {
                return Storage::Plaintext;
            }
            Some(_) if path == TAIL_PATH => Some(tweak_of(0, TAIL_NUMBER)),
            Some((SLOT_DIR, name)) => slot_number(name).map(|(slot, _)| tweak_of(0, slot.into())),
            Some((CHECKPOINT_DIR, name)) => checkpoint_name(name).and_then(|name| match name {
                CheckpointName::Durable(index) => Some(tweak_of(1, index)),
                CheckpointName::Part(index, part) => Some(tweak_of(part.wrapping_add(2), index)),
                CheckpointName::Temporary | CheckpointName::Spare | CheckpointName::Quarantined => {
                    None
                }
            }),
            None | Some(_) => None,
        };
        tweak.map_or(Storage::Undecided, Storage::Ciphertext)
    }
}

/// Returns the tweak of a file's first block. The low 32 bits are left for the block number.
fn tweak_of(kind: u32, number: u64) -> u128 {
    if mutant::is(Mutant::TweakIgnoresFile) {
        return 0;
    }
    u128::from(number) << 64 | u128::from(kind) << 32
}

/// Returns the tweaks of the blocks from `offset` on, in a file whose first block has `first`.
fn tweaks(first: u128, offset: u64) -> impl Iterator<Item = u128> {
    (offset / BLOCK_BYTES as u64..).map(move |block| first.wrapping_add(block.into()))
}

/// The state of a disk that has a cipher.
struct Encryption {
    /// The mutex is never locked. It keeps the engine `Sync`, which a cipher need not be.
    cipher: Mutex<Box<dyn Cipher>>,
    files: BTreeMap<FileId, Storage>,
    /// The caller's tag and the remaining work of each operation in flight. The inner disk gets the
    /// index as its tag, because the caller's tags need not be unique.
    pending: Vec<(Tag, Completing)>,
    /// The unused indices of `pending`.
    free: Vec<usize>,
    /// Buffers for ciphertext. Readers share the caller's buffer, so it must keep its plaintext.
    buffers: FramePool,
}

/// What remains to be done when an operation completes.
#[derive(Clone, Copy)]
enum Completing {
    Nothing,
    Open(Storage),
    Decrypt { first: u128, offset: u64 },
}

impl Encryption {
    /// Returns the tag and the operation for the inner disk.
    fn begin(&mut self, tag: Tag, mut op: Op) -> (Tag, Op) {
        let mut completing = Completing::Nothing;
        match &mut op {
            Op::Open { path, .. } => completing = Completing::Open(Storage::of(path)),
            Op::Close { file } => {
                self.files.remove(file);
            }
            Op::Read { file, offset, .. } => {
                if let Some(&Storage::Ciphertext(first)) = self.files.get(file) {
                    let offset = if mutant::is(Mutant::ReadOffsetIgnored) { 0 } else { *offset };
                    completing = Completing::Decrypt { first, offset };
                }
            }
            Op::Write { file, offset, buf, .. } => match self.files.get(file) {
                Some(Storage::Plaintext) => {}
                Some(&Storage::Ciphertext(first)) => self.encrypt(first, *offset, buf),
                Some(Storage::Undecided) | None => panic!("a written file has its final path"),
            },
            Op::Allocate { .. }
            | Op::Reserve { .. }
            | Op::Sync { .. }
            | Op::SyncDir { .. }
            | Op::Rename { .. }
            | Op::Remove { .. }
            | Op::MakeDir { .. } => {}
        }
        let index = self.free.pop().unwrap_or(self.pending.len());
        match self.pending.get_mut(index) {
            Some(unused) => *unused = (tag, completing),
            None => self.pending.push((tag, completing)),
        }
        (Tag(index as u64), op)
    }

    /// Replaces `buf` with its ciphertext. The zero-fill of a new log file is left as it is. Every
    /// other write starts with a magic number, so zeros within data are always encrypted.
    fn encrypt(&mut self, first: u128, offset: u64, buf: &mut WriteBuf) {
        let plaintext = buf.as_slice();
        if plaintext.as_chunks::<SECTOR_BYTES>().0.iter().all(|sector| *sector == BLANK_SECTOR) {
            return;
        }
        let bytes = plaintext.len();
        let mut ciphertext = self.buffers.take(bytes);
        let outputs = ciphertext.as_mut_slice().as_chunks_mut::<BLOCK_BYTES>().0;
        let blocks = plaintext.as_chunks::<BLOCK_BYTES>().0.iter().zip(outputs);
        for ((input, output), tweak) in blocks.zip(tweaks(first, offset)) {
            self.cipher.get_mut().encrypt(tweak, input, output);
        }
        *buf = WriteBuf::Frame(self.buffers.freeze(ciphertext, bytes));
    }

    fn complete(&mut self, completion: &mut Completion) {
        let index = usize::try_from(completion.tag.0).expect("the tag is an index");
        let (tag, completing) = self.pending[index];
        self.free.push(index);
        completion.tag = tag;
        match (completing, &mut completion.result) {
            (Completing::Open(storage), Ok(Done::Opened { file, .. })) => {
                self.files.insert(*file, storage);
            }
            (Completing::Decrypt { first, offset }, Ok(Done::Read { buf, read })) => {
                // A truncated file can end within a block. The bytes before its end still decrypt.
                let blocks = buf.as_mut_slice().as_chunks_mut::<BLOCK_BYTES>().0;
                let blocks = blocks.iter_mut().take(read.div_ceil(BLOCK_BYTES));
                for (block, tweak) in blocks.zip(tweaks(first, offset)) {
                    decrypt_block(&mut **self.cipher.get_mut(), tweak, block);
                }
            }
            _ => {}
        }
    }
}

/// Decrypts a block, except for its sectors of zeros. Those were never written, or were erased.
fn decrypt_block(cipher: &mut dyn Cipher, tweak: u128, block: &mut [u8]) {
    let mut is_blank = [false; BLOCK_BYTES / SECTOR_BYTES];
    for (is_blank, sector) in is_blank.iter_mut().zip(block.as_chunks::<SECTOR_BYTES>().0) {
        *is_blank = *sector == BLANK_SECTOR && !mutant::is(Mutant::BlankSectorDecrypted);
    }
    if is_blank.iter().all(|is_blank| *is_blank) {
        return;
    }
    cipher.decrypt(tweak, block);
    for (is_blank, sector) in is_blank.into_iter().zip(block.as_chunks_mut::<SECTOR_BYTES>().0) {
        if is_blank {
            sector.fill(0);
        }
    }
}

/// Decrypts the blocks at `offset` of a file, for a reader that bypasses the [`Disk`].
pub(crate) fn decrypt_file(cipher: &mut dyn Cipher, path: &str, offset: u64, content: &mut [u8]) {
    if let Storage::Ciphertext(first) = Storage::of(path) {
        for (block, tweak) in
            content.as_chunks_mut::<BLOCK_BYTES>().0.iter_mut().zip(tweaks(first, offset))
        {
            decrypt_block(cipher, tweak, block);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{SPARE_PATH, checkpoint_path, part_path, slot_path, slot_temporary_path};

    #[test]
    fn tweaks_are_as_documented() {
        let tweak = |path: &str| match Storage::of(path) {
            Storage::Ciphertext(first) => tweaks(first, 5 * 4096).next(),
            Storage::Plaintext | Storage::Undecided => None,
        };
        assert_eq!(tweak(&slot_path(9)), Some(0x9_0000_0000_0000_0005));
        assert_eq!(tweak(&slot_temporary_path(9)), tweak(&slot_path(9)));
        assert_eq!(tweak(&checkpoint_path(9)), Some(0x9_0000_0001_0000_0005));
        assert_eq!(tweak(&part_path(9, 3)), Some(0x9_0000_0005_0000_0005));
    }

    #[test]
    fn only_meta_is_stored_as_plaintext() {
        for path in [META_PATH, META_TEMPORARY_PATH] {
            assert_eq!(Storage::of(path), Storage::Plaintext);
        }
        for path in [SPARE_PATH, "ckpt/0000000000000009.2.tmp", "other", "seg/META", "new/file"] {
            assert_eq!(Storage::of(path), Storage::Undecided, "{path}");
        }
    }
}
