//! Reads log files through the page cache, from any thread and beside the engine's direct writes.
//!
//! Invariants:
//! - A slot's pages are dropped before the first read of its next segment.
//! - All reads of a segment use the same file, so one verified frame header vouches for it.
//! - Only [`Access::Sequential`] reads beyond the requested pages.
//! - A log keeps at most [`DESCRIPTORS_MAX`] descriptors, and all logs together at most a sixteenth
//!   of the process's limit. Beyond that, a descriptor lasts for one read.
//!
//! This module does not know which blocks are written or still needed, and verifies nothing.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rustix::buffer::spare_capacity;
use rustix::fs::{self, Advice, Mode, OFlags};
use rustix::io::{Errno, pread, retry_on_intr};
use rustix::process::{Resource, getrlimit};

use super::encrypted::decrypt_file;
use super::expected::{Inode, inode_of};
use crate::format::{BLOCK_BYTES, slot_path};
use crate::keyring::Cipher;

const DESCRIPTORS_MAX: usize = 64;
const LIMIT_DIVISOR: u64 = 16;

/// The descriptors of this module in the whole process.
static PROCESS_COUNT: AtomicU64 = AtomicU64::new(0);

/// One use of a slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SegmentId {
    pub(crate) slot: u32,
    pub(crate) salt: u64,
}

/// Whether the kernel reads ahead. That is a property of a descriptor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    Random,
    /// Only for a segment that receives no more writes.
    Sequential,
}

/// The log files of one directory.
pub(crate) struct CachedFiles {
    dir: PathBuf,
    cipher: Option<Mutex<Box<dyn Cipher>>>,
    files: RwLock<Files>,
}

#[derive(Default)]
struct Files {
    /// Oldest first.
    open: VecDeque<(SegmentId, Access, Arc<Descriptor>)>,
    /// The segment that was last read in each slot, or `None` if that segment has been released.
    read: BTreeMap<u32, Option<Identity>>,
}

/// A segment's salt, and the device and inode of its file.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Identity {
    salt: u64,
    inode: Inode,
}

/// A descriptor that is part of [`PROCESS_COUNT`].
struct Descriptor(OwnedFd);

impl CachedFiles {
    /// `dir` is absolute, because files are opened on demand.
    pub(crate) fn new(dir: PathBuf, cipher: Option<Box<dyn Cipher>>) -> CachedFiles {
        CachedFiles { dir, cipher: cipher.map(Mutex::new), files: RwLock::default() }
    }

    /// Returns the plaintext at `offsets`.
    ///
    /// Requires: `segment` writes no more to the pages of `offsets`.
    pub(crate) fn read(
        &self,
        segment: SegmentId,
        access: Access,
        offsets: Range<u64>,
    ) -> io::Result<Bytes> {
        let file = self.descriptor(segment, access)?;
        let Some(cipher) = &self.cipher else { return file.read(offsets).map(Bytes::from) };
        let block = BLOCK_BYTES as u64;
        let start = offsets.start / block * block;
        let mut blocks = file.read(start..offsets.end.next_multiple_of(block))?;
        decrypt_file(&mut **cipher.lock(), &slot_path(segment.slot), start, &mut blocks);
        let wanted = &blocks[length(start..offsets.start)..length(start..offsets.end)];
        Ok(Bytes::copy_from_slice(wanted))
    }

    /// Drops the pages of `offsets`, whose content was wrong or may have changed during a read.
    pub(crate) fn discard(&self, slot: u32, offsets: Range<u64>) {
        // The kernel drops only whole folios, and a folio has up to 2 MiB.
        const FOLIO_BYTES_MAX: u64 = 2 << 20;
        let start = offsets.start / FOLIO_BYTES_MAX * FOLIO_BYTES_MAX;
        let bytes = NonZeroU64::new(offsets.end.next_multiple_of(FOLIO_BYTES_MAX) - start);
        self.open(slot).and_then(|file| file.advise(start, bytes, Advice::DontNeed)).ok();
    }

    /// Returns the segments that may have pages in the cache.
    pub(crate) fn segments(&self) -> Vec<SegmentId> {
        let files = self.files.read();
        files
            .read
            .iter()
            .filter_map(|(&slot, &it)| Some(SegmentId { slot, salt: it?.salt }))
            .collect()
    }

    /// Closes the descriptors of a segment that the log no longer needs, and drops its pages, so
    /// that direct writes need not invalidate them.
    pub(crate) fn release(&self, segment: SegmentId) {
        {
            let mut files = self.files.write();
            files.open.retain(|(open, ..)| *open != segment);
            files
                .read
                .get_mut(&segment.slot)
                .and_then(|it| it.take_if(|it| it.salt == segment.salt));
        }
        // A file that cannot be opened was returned, or loses its pages before its next read.
        self.open(segment.slot).and_then(|file| file.advise(0, None, Advice::DontNeed)).ok();
    }

    fn descriptor(&self, segment: SegmentId, access: Access) -> io::Result<Arc<Descriptor>> {
        let earlier = {
            let files = self.files.read();
            if let Some(file) = files.find(segment, access) {
                return Ok(file);
            }
            files.read.get(&segment.slot).copied()
        };
        let file = Arc::new(self.open(segment.slot)?);
        let identity = Identity { salt: segment.salt, inode: inode_of(&fs::fstat(&file.0)?) };
        match earlier {
            None => {}
            Some(Some(earlier)) if earlier == identity => {}
            // The directory was moved, and the path now leads to another log.
            Some(Some(earlier)) if earlier.salt == identity.salt => {
                return Err(io::ErrorKind::NotFound.into());
            }
            Some(_) => file.advise(0, None, Advice::DontNeed)?,
        }
        let advice = match access {
            Access::Random => Advice::Random,
            Access::Sequential => Advice::Sequential,
        };
        file.advise(0, None, advice)?;
        let share = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / LIMIT_DIVISOR;
        let mut files = self.files.write();
        files.read.insert(segment.slot, Some(identity));
        files.keep(segment, access, &file, share);
        Ok(file)
    }

    fn open(&self, slot: u32) -> io::Result<Descriptor> {
        let path = self.dir.join(slot_path(slot));
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
        // Only the file's owner may skip the updates of its access time.
        let fd = match fs::open(&path, flags | OFlags::NOATIME, Mode::empty()) {
            Err(Errno::PERM) => fs::open(&path, flags, Mode::empty()),
            result => result,
        }?;
        PROCESS_COUNT.fetch_add(1, Ordering::Relaxed);
        Ok(Descriptor(fd))
    }
}

impl Files {
    fn find(&self, segment: SegmentId, access: Access) -> Option<Arc<Descriptor>> {
        let found = self.open.iter().rfind(|open| (open.0, open.1) == (segment, access));
        found.map(|(.., file)| Arc::clone(file))
    }

    /// Keeps `file` open, and closes the oldest descriptors while there are too many. `share` is
    /// the limit of the process.
    fn keep(&mut self, segment: SegmentId, access: Access, file: &Arc<Descriptor>, share: u64) {
        self.open.retain(|(open, open_access, _)| {
            open.slot != segment.slot || (*open == segment && *open_access != access)
        });
        self.open.push_back((segment, access, Arc::clone(file)));
        let is_over_share = || PROCESS_COUNT.load(Ordering::Relaxed) > share;
        while (self.open.len() > DESCRIPTORS_MAX || is_over_share())
            && self.open.pop_front().is_some()
        {}
    }
}

impl Descriptor {
    fn read(&self, offsets: Range<u64>) -> io::Result<Vec<u8>> {
        let bytes = length(offsets.clone());
        let mut buffer = Vec::with_capacity(bytes);
        while buffer.len() < bytes {
            let offset = offsets.start + buffer.len() as u64;
            if retry_on_intr(|| pread(&self.0, spare_capacity(&mut buffer), offset))? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        buffer.truncate(bytes);
        Ok(buffer)
    }

    fn advise(&self, offset: u64, bytes: Option<NonZeroU64>, advice: Advice) -> io::Result<()> {
        Ok(fs::fadvise(&self.0, offset, bytes, advice)?)
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        PROCESS_COUNT.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns the number of bytes in a part of a log file.
pub(crate) fn length(offsets: Range<u64>) -> usize {
    usize::try_from(offsets.end - offsets.start).expect("a slot is at most 1 GiB")
}

/// Rounds `offset` down to the start of its page, which can be larger than a block.
pub(crate) fn page_start(offset: u64) -> u64 {
    offset - offset % rustix::param::page_size() as u64
}
