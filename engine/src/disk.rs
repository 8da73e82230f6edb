//! The [`Disk`] trait, through which the engine does all file I/O, and its backends.
//!
//! Every call that can wait for the device is an [`Op`] with a [`Completion`]. After startup, only
//! [`Disk::wait`] blocks. Concurrent operations are unordered: to order two, the caller waits for
//! the first completion before it submits the second (pitfall P6).
//!
//! Paths are relative to the data directory and have at most one directory component. An open file
//! is identified by the [`FileId`] that [`Op::Open`] returned.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::buffer::{AlignedBuf, Frame};
use crate::format::BLOCK_BYTES;

pub(crate) mod arena;
pub(crate) mod blocking;
pub mod buffer;
#[cfg(test)]
mod contract;
mod data_dir;
mod descriptors;
pub(crate) mod encrypted;
mod expected;
mod file_system;
pub(crate) mod forks;
pub(crate) mod health;
pub mod huge_pages;
mod layout;
pub(crate) mod limited;
pub(crate) mod lock;
mod mapped;
pub mod monitor;
pub mod offline;
pub mod open;
mod overwrite_reserve;
pub(crate) mod owner;
pub(crate) mod page_cache;
mod path;
pub(crate) mod refusal;
pub(crate) mod region;
pub(crate) mod relay;
pub(crate) mod reopening;
mod schedule;
pub mod signal;
pub(crate) mod signal_mask;
pub mod syscall;
mod transfer;
pub mod uring;
mod wake_flag;
#[cfg(feature = "xts")]
pub mod xts;

pub use data_dir::PageCache;
pub use health::{Health, Shortage};
pub use layout::Layout;

#[cfg(any(test, feature = "simulated"))]
pub mod simulated;

/// Identifies an open file in the data directory. A `Disk` never reuses an ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileId(pub u32);

/// A caller-chosen identifier for an operation, returned in its [`Completion`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Tag(pub u64);

/// The I/O scheduling class of an operation. Commits go first, and the other classes share the
/// remaining bandwidth by weight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Class {
    /// A log write, or blocking I/O such as recovery at startup and updates of the `META` file.
    Commit,
    /// A foreground read.
    Read,
    /// Preallocation of a log file that appends will soon need.
    Growth,
    /// A bulk read of log entries or a checkpoint, typically for a lagging peer.
    CatchUp,
    /// Garbage collection, which copies live values out of log files so that the files can be
    /// reused. Writes of repaired values and of a snapshot's values also use this class.
    Cleaning,
    /// Checkpoint and snapshot I/O.
    Checkpoint,
    /// Non-urgent preallocation of log files, reservation of space for the next checkpoint, and
    /// file removal.
    Background,
    /// A scrubber read, which looks for corruption in cold data.
    Scrub,
}

/// Whether [`Op::Open`] opens an existing file or creates a new one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum OpenMode {
    /// The file must exist.
    Existing,
    /// The file must not exist; its directory entry is durable only after [`Op::SyncDir`].
    CreateNew,
}

/// The durability guarantee of a completed write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum WriteSync {
    /// The data survives power loss once the completion has arrived.
    Durable,
    /// The data survives power loss only after an [`Op::Sync`] submitted after the completion.
    Deferred,
}

/// The data of a write. The disk owns the buffer until the completion arrives (pitfall P8).
#[derive(Clone, Debug)]
pub enum WriteBuf {
    /// An encoded log write, which readers share while the disk writes it.
    Frame(Arc<Frame>),
    /// A buffer that is not shared with readers.
    Owned(Arc<AlignedBuf>),
}

impl WriteBuf {
    /// Returns the bytes to write. Their address and length are multiples of 4,096.
    pub fn as_slice(&self) -> &[u8] {
        match self {
            WriteBuf::Frame(frame) => frame.as_slice(),
            WriteBuf::Owned(buf) => buf.as_slice(),
        }
    }
}

/// An asynchronous disk operation.
#[derive(Debug)]
pub enum Op {
    /// Opens a file for reading and writing, with direct I/O if the file system supports it.
    /// Completes with [`Done::Opened`].
    Open {
        /// The file to open.
        path: String,
        /// Whether the file must exist or be created.
        mode: OpenMode,
    },
    /// Closes a file. All operations on the file must have completed.
    Close {
        /// The file to close.
        file: FileId,
    },
    /// Reserves space and sets the file size, so that ENOSPC occurs here and not during a write.
    Allocate {
        /// The file to resize.
        file: FileId,
        /// The new file size in bytes.
        bytes: u64,
    },
    /// Reserves space for a part of a file, and changes none of its data. Extends a shorter file,
    /// which then has a hole before that part. Durable after an [`Op::Sync`]. Fails with
    /// [`io::ErrorKind::Unsupported`] if the file system cannot reserve space.
    Reserve {
        /// The file that gets the space.
        file: FileId,
        /// The byte offset, a multiple of 4,096.
        offset: u64,
        /// The size of the part, a positive multiple of 4,096.
        bytes: u64,
    },
    /// Writes the whole buffer. After a short write, the backend writes the remainder, which
    /// reports the cause, such as a full disk.
    Write {
        /// The file to write to.
        file: FileId,
        /// The byte offset, a multiple of 4,096.
        offset: u64,
        /// The data to write.
        buf: WriteBuf,
        /// Whether the data is durable on completion.
        sync: WriteSync,
    },
    /// Fills the buffer from `offset`. The read is short if it reaches the end of the file.
    /// Completes with [`Done::Read`].
    Read {
        /// The file to read from.
        file: FileId,
        /// The byte offset, a multiple of 4,096.
        offset: u64,
        /// The destination buffer, returned in the completion.
        buf: AlignedBuf,
    },
    /// Makes durable every write to the file that completed before this sync was submitted.
    Sync {
        /// The file to sync.
        file: FileId,
    },
    /// Makes the creations, renames and removals in a directory durable.
    SyncDir {
        /// The directory to sync. `""` is the data directory itself.
        path: String,
    },
    /// Atomically renames `from` to `to`, replacing any existing file. Durable after
    /// [`Op::SyncDir`].
    Rename {
        /// The old path.
        from: String,
        /// The new path, in the same directory.
        to: String,
    },
    /// Removes a file; durable after [`Op::SyncDir`].
    Remove {
        /// The file to remove.
        path: String,
    },
    /// Creates a directory if it is missing. Durable after an [`Op::SyncDir`] of the data
    /// directory.
    MakeDir {
        /// The directory to create.
        path: String,
    },
}

impl Op {
    /// Returns how many bytes this operation can have in flight at the device at one time.
    fn device_bytes(&self, class: Class) -> usize {
        match self {
            Op::Write { buf, .. } => buf.as_slice().len(),
            Op::Read { buf, .. } => buf.len().min(class.read_bytes_max()),
            Op::Open { .. }
            | Op::Close { .. }
            | Op::Allocate { .. }
            | Op::Reserve { .. }
            | Op::Sync { .. }
            | Op::SyncDir { .. }
            | Op::Rename { .. }
            | Op::Remove { .. }
            | Op::MakeDir { .. } => 0,
        }
    }

    /// Asserts block alignment. A misaligned offset is an engine bug, and direct I/O would reject
    /// it.
    fn assert_aligned(&self) {
        if let Op::Write { offset, .. } | Op::Read { offset, .. } = self {
            assert!(offset.is_multiple_of(BLOCK_BYTES as u64));
        }
    }
}

impl Class {
    /// The maximum size of one read request in the io_uring and system call backends. Longer reads
    /// are split, so that a large value does not put more I/O ahead of a log write. Blocking reads
    /// compete with no log write, and a network disk charges for each request.
    fn read_bytes_max(self) -> usize {
        if self == Class::Commit { 4 << 20 } else { 256 << 10 }
    }
}

/// The result of a successful operation.
#[derive(Debug)]
pub enum Done {
    /// The result of [`Op::Open`].
    Opened {
        /// The ID for later operations on the file.
        file: FileId,
        /// The file size in bytes.
        bytes: u64,
    },
    /// The result of [`Op::Read`].
    Read {
        /// The buffer that was submitted with the read.
        buf: AlignedBuf,
        /// The number of bytes read into the start of `buf`.
        read: usize,
    },
    /// The result of any other operation.
    Nothing,
}

/// Reports that an operation has finished. Every submitted operation gets exactly one completion.
#[derive(Debug)]
pub struct Completion {
    /// The tag that the operation was submitted with.
    pub tag: Tag,
    /// The operation's result. The backend has already retried EINTR and EAGAIN, except for syncs.
    /// A write that makes no progress fails with `WriteZero`. The caller must not retry a failed
    /// write or sync (pitfall P4).
    pub result: io::Result<Done>,
}

/// Wakes a thread blocked in [`Disk::wait`], from any thread. Cheap if no thread is waiting.
pub trait Wake: Send + Sync {
    /// Makes the current or next [`Disk::wait`] return.
    fn wake(&self);
}

/// Asynchronous file I/O in a data directory. All durable changes go through this trait.
pub trait Disk {
    /// Queues an operation. Never blocks and never fails: errors are reported as completions.
    fn submit(&mut self, class: Class, tag: Tag, op: Op);

    /// Sends queued operations to the device and appends available completions to `out`. Never
    /// blocks.
    fn poll(&mut self, out: &mut Vec<Completion>);

    /// Sends queued operations to the device, then blocks until a completion is ready for
    /// [`Disk::poll`], the waker has been called since the last `wait`, or `timeout` expires.
    fn wait(&mut self, timeout: Option<Duration>);

    /// Announces the path to which `file` will be renamed, before the first write to it. Encryption
    /// depends on that path.
    fn set_final_path(&mut self, _file: FileId, _path: &str) {}

    /// Returns whether the disk can move to another thread now. Some backends tie in-flight
    /// operations to the thread that submitted them.
    fn may_move(&self) -> bool {
        true
    }

    /// Returns a handle that interrupts [`Disk::wait`].
    fn waker(&self) -> Arc<dyn Wake>;

    /// Lists the names in a directory, unsorted. Blocks, so it is used only during startup.
    fn list(&mut self, dir: &str) -> io::Result<Vec<String>>;

    /// Returns the backend's name, such as `uring`, `syscall` or `simulated`, for status and logs.
    fn backend(&self) -> &'static str;

    /// Whether reads and writes bypass the page cache.
    fn is_direct(&self) -> bool;

    /// Whether `file` can be used without zero-filling it first. That requires that its blocks are
    /// reserved, and that a durable write also persists the metadata that locates these blocks.
    fn is_preallocated(&self, _file: FileId) -> bool {
        false
    }

    /// Returns which parts of `file` have blocks, or `None` if that is unknown. Blocks, so it is
    /// used only during startup.
    fn layout(&self, _file: FileId) -> Option<Layout> {
        None
    }

    /// Returns the free space in bytes on a copy-on-write file system, where even overwrites
    /// consume space. Returns `None` on other file systems.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns by how many bytes the directory can still grow, or `None` if that is unknown. Makes
    /// a system call, so it suits only rare decisions.
    fn unused_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns the conditions that no completion reports. Cheap enough to call for each write.
    fn health(&self) -> Health {
        Health::default()
    }
}

/// Implements the methods of [`Disk`] that describe the backend and the directory, for a wrapper
/// around `$field` that has its own file IDs or health.
macro_rules! forward_backend_queries {
    ($field:ident) => {
        fn may_move(&self) -> bool {
            self.$field.may_move()
        }

        fn waker(&self) -> std::sync::Arc<dyn $crate::disk::Wake> {
            self.$field.waker()
        }

        fn list(&mut self, dir: &str) -> std::io::Result<Vec<String>> {
            self.$field.list(dir)
        }

        fn backend(&self) -> &'static str {
            self.$field.backend()
        }

        fn is_direct(&self) -> bool {
            self.$field.is_direct()
        }

        fn free_bytes(&self) -> Option<u64> {
            self.$field.free_bytes()
        }
    };
}
pub(crate) use forward_backend_queries;

/// Implements the methods of [`Disk`] that submit nothing, for a wrapper around `$field`.
macro_rules! forward_queries {
    ($field:ident) => {
        $crate::disk::forward_backend_queries!($field);

        fn is_preallocated(&self, file: $crate::disk::FileId) -> bool {
            self.$field.is_preallocated(file)
        }

        fn layout(&self, file: $crate::disk::FileId) -> Option<$crate::disk::Layout> {
            self.$field.layout(file)
        }

        fn health(&self) -> $crate::disk::Health {
            self.$field.health()
        }
    };
}
pub(crate) use forward_queries;

/// The time between two attempts to find space on a full file system, in microseconds.
pub(crate) const RETRY_US: u64 = 1_000_000;

/// A deleted file is truncated in steps of this size. Discarding 512 MiB at once stalls the device,
/// and with it commits, for tens of milliseconds.
pub(crate) const SHRINK_BYTES: u64 = 8 << 20;

/// The free space that XFS demands for the metadata of a new or longer file, with a margin.
pub(crate) const FILE_METADATA_BYTES: u64 = 512 << 10;

/// Returns whether `error` reports a full file system, an exceeded quota or a file size limit.
/// [`refusal`] decides what that means for the engine.
fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    )
}
