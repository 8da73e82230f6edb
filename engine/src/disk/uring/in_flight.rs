//! The state machine of one in-flight io_uring operation. It builds the submission entry for the
//! current step, and derives the next step from the result.
//!
//! An `InFlightOp` owns all memory that its entry points to. The disk's operation table ensures
//! that an `InFlightOp` is not accessed between the submission and the completion of a step.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsRawFd, IntoRawFd, OwnedFd};
use std::sync::Arc;

use io_uring::opcode;
use io_uring::squeue::{Entry, Flags};
use io_uring::types::{Fd, FsyncFlags};
use rustix::fs::{self, Advice, OFlags};
use rustix::io::{Errno, ReadWriteFlags};

use super::files::{Files, OpenFile};
use crate::buffer::AlignedBuf;
use crate::disk::data_dir::{self, DataDir, RETRIES_MAX};
use crate::disk::file_system::DurableBy;
use crate::disk::schedule::Permit;
use crate::disk::{Done, FileId, Op, OpenMode, Tag, WriteBuf, WriteSync, path};
use crate::format::BLOCK_BYTES;

pub(super) struct InFlightOp {
    /// The scheduler's permit, set when the operation starts.
    pub(super) permit: Option<Permit>,
    pub(super) tag: Tag,
    work: Work,
    retries: u32,
}

/// An operation and its current step.
enum Work {
    Open {
        path: CString,
        mode: OpenMode,
        step: OpenStep,
    },
    /// Closes a file. Submission transfers ownership of the descriptor: the kernel releases it even
    /// if the close fails.
    Close {
        fd: Option<OwnedFd>,
    },
    Allocate {
        file: Arc<OpenFile>,
        bytes: u64,
        step: AllocateStep,
    },
    Reserve {
        file: Arc<OpenFile>,
        offset: u64,
        bytes: u64,
    },
    Write {
        file: Arc<OpenFile>,
        offset: u64,
        buf: WriteBuf,
        sync: WriteSync,
        /// Once all bytes are written, the step is the sync.
        written: usize,
    },
    Read {
        file: Arc<OpenFile>,
        offset: u64,
        buf: Option<AlignedBuf>,
        read: usize,
    },
    Sync {
        file: Arc<OpenFile>,
    },
    SyncDir {
        path: CString,
        dir: Option<Arc<OwnedFd>>,
    },
    Rename {
        from: CString,
        to: CString,
    },
    Remove {
        path: CString,
    },
    MakeDir {
        path: CString,
        exists: bool,
    },
}

enum OpenStep {
    /// The first attempt, with `O_DIRECT` if the file system supports it.
    First,
    /// A retry with buffered I/O, after `O_DIRECT` was rejected.
    Buffered,
    /// The file is open for buffered I/O; drop the pages that an earlier process left in the cache.
    DropCache(OwnedFd),
}

#[derive(Clone, Copy)]
enum AllocateStep {
    /// Reserves the blocks from this offset on, if there are any.
    Reserve(u64),
    SetSize,
}

/// What to do after one io_uring request of a multi-step operation completes.
pub(super) enum Next {
    /// Submit the next io_uring request of the operation.
    Submit,
    /// The next step blocks, so the worker thread must run it.
    Block(Job),
    /// A file was opened and needs a `FileId`.
    Opened { fd: OwnedFd, direct: bool },
    /// The operation is complete.
    Completed(io::Result<Done>),
}

/// A step that blocks.
pub(super) type Job = Box<dyn FnOnce(&DataDir) -> Resume + Send>;

/// How an operation continues after a [`Job`].
pub(super) enum Resume {
    /// Submit the operation's current io_uring request again.
    Repeat,
    Completed(io::Result<Done>),
}

/// The disk properties that determine the next io_uring request of a multi-step operation.
pub(super) struct RingContext<'a> {
    pub(super) dir: &'a DataDir,
    pub(super) can_truncate: bool,
}

impl InFlightOp {
    /// Validates an operation and resolves its paths and file IDs.
    pub(super) fn new(tag: Tag, op: Op, files: &mut Files) -> io::Result<InFlightOp> {
        let work = match op {
            Op::Open { path, mode } => {
                Work::Open { path: file_path(&path)?, mode, step: OpenStep::First }
            }
            Op::Close { file } => Work::Close { fd: Some(files.close(file)?) },
            Op::Allocate { file, bytes } => {
                let file = files.file(file)?;
                let step = AllocateStep::Reserve(data_dir::unallocated_start(&file.fd, bytes)?);
                Work::Allocate { file, bytes, step }
            }
            Op::Reserve { file, offset, bytes } => {
                Work::Reserve { file: files.file(file)?, offset, bytes }
            }
            Op::Write { file, offset, buf, sync } => new_write(files, file, offset, buf, sync)?,
            Op::Read { file, offset, buf } => {
                length(buf.len())?;
                Work::Read { file: files.file(file)?, offset, buf: Some(buf), read: 0 }
            }
            Op::Sync { file } => Work::Sync { file: files.file(file)? },
            Op::SyncDir { path } => Work::SyncDir { path: dir_path(&path)?, dir: None },
            Op::Rename { from, to } => {
                Work::Rename { from: file_path(&from)?, to: file_path(&to)? }
            }
            Op::Remove { path } => Work::Remove { path: file_path(&path)? },
            Op::MakeDir { path } => Work::MakeDir { path: file_path(&path)?, exists: false },
        };
        Ok(InFlightOp { permit: None, tag, work, retries: 0 })
    }

    /// Builds the io_uring submission entry for the operation's current step. The entry points into
    /// `self`, which must not be modified or dropped until the entry completes.
    pub(super) fn entry(&mut self, dir: &DataDir) -> Entry {
        let root = Fd(dir.root.as_raw_fd());
        match &mut self.work {
            Work::Open { path, mode, step } => match step {
                OpenStep::First => open(root, path, data_dir::open_flags(*mode, dir.is_direct())),
                OpenStep::Buffered => open(root, path, data_dir::reopen_flags(*mode)),
                OpenStep::DropCache(fd) => {
                    let advice = Advice::DontNeed as i32;
                    opcode::Fadvise::new(Fd(fd.as_raw_fd()), 0, advice).build()
                }
            },
            Work::Close { fd } => {
                let fd = fd.take().expect("a close has one step");
                dir.closing(&fd);
                // Close on a kernel worker: the last close of a removed file frees its blocks,
                // which is slow.
                opcode::Close::new(Fd(fd.into_raw_fd())).build().flags(Flags::ASYNC)
            }
            Work::Allocate { file, bytes, step } => match *step {
                AllocateStep::Reserve(start) if start == *bytes => opcode::Nop::new().build(),
                AllocateStep::Reserve(start) => {
                    let entry = opcode::Fallocate::new(file.target(), *bytes - start).offset(start);
                    file.with_file_flags(entry.build())
                }
                AllocateStep::SetSize => {
                    file.with_file_flags(opcode::Ftruncate::new(file.target(), *bytes).build())
                }
            },
            Work::Reserve { file, offset, bytes } => {
                let entry = opcode::Fallocate::new(file.target(), *bytes).offset(*offset);
                file.with_file_flags(entry.build())
            }
            Work::Write { file, offset, buf, sync, written } => match &buf.as_slice()[*written..] {
                [] if *written > 0 => sync_entry(file),
                rest => write(file, *offset + *written as u64, rest, *sync),
            },
            Work::Read { file, offset, buf, read } => {
                let buf = buf.as_mut().expect("a running read owns its buffer");
                let permit = self.permit.expect("a started operation has a permit");
                read_entry(file, *offset, buf, *read, permit.read_bytes_max())
            }
            Work::Sync { file } => sync_entry(file),
            Work::SyncDir { path, dir: synced } => {
                *synced = synced.take().or_else(|| dir.directory(name(path)));
                match synced {
                    None => open(root, path, data_dir::DIR_FLAGS),
                    Some(synced) => opcode::Fsync::new(Fd(synced.as_raw_fd())).build(),
                }
            }
            Work::Rename { from, to } => {
                opcode::RenameAt::new(root, from.as_ptr(), root, to.as_ptr()).build()
            }
            Work::Remove { path } => opcode::UnlinkAt::new(root, path.as_ptr()).build(),
            Work::MakeDir { path, exists: false } => {
                let mode = data_dir::DIR_MODE.as_raw_mode();
                opcode::MkDirAt::new(root, path.as_ptr()).mode(mode).build()
            }
            Work::MakeDir { path, exists: true } => open(root, path, data_dir::DIR_FLAGS),
        }
    }

    /// Returns whether the operation's current io_uring request opens a file descriptor.
    pub(super) fn is_opening(&self) -> bool {
        match &self.work {
            Work::Open { step, .. } => !matches!(step, OpenStep::DropCache(_)),
            Work::SyncDir { dir, .. } => dir.is_none(),
            Work::MakeDir { exists, .. } => *exists,
            Work::Close { .. }
            | Work::Allocate { .. }
            | Work::Reserve { .. }
            | Work::Write { .. }
            | Work::Read { .. }
            | Work::Sync { .. }
            | Work::Rename { .. }
            | Work::Remove { .. } => false,
        }
    }

    /// Handles the `result` of the operation's current io_uring request, and decides what follows.
    /// `opened` is the file descriptor, if the request opened one.
    pub(super) fn advance(
        &mut self,
        result: Result<u32, Errno>,
        opened: Option<OwnedFd>,
        context: &RingContext<'_>,
    ) -> Next {
        if self.should_retry(result) {
            self.retries += 1;
            return Next::Submit;
        }
        if let Err(errno @ (Errno::NOSPC | Errno::DQUOT)) = result
            && let Some(job) = self.work.make_room(errno)
        {
            return Next::Block(job);
        }
        match &mut self.work {
            Work::Open { path, mode, step } => {
                advance_open(name(path), *mode, step, result, opened, context)
            }
            Work::Allocate { file, bytes, step } => {
                advance_allocate(file, *bytes, step, result, context)
            }
            Work::Write { file, buf, sync, written, .. } => {
                let (bytes, is_durable) = (buf.as_slice().len(), *sync == WriteSync::Durable);
                let needs_sync = is_durable && file.durable_by == DurableBy::Sync;
                advance_write(bytes, needs_sync, written, result)
            }
            Work::Read { buf, read, .. } => advance_read(buf, read, result),
            Work::SyncDir { path, dir } => {
                match opened.map(|fd| context.dir.keep_directory(name(path), fd)) {
                    Some(Ok(kept)) => {
                        *dir = Some(kept);
                        Next::Submit
                    }
                    Some(Err(error)) => Next::Completed(Err(error)),
                    None => Next::Completed(nothing(result)),
                }
            }
            Work::Rename { from, to } if result.is_ok() => {
                context.dir.expected.renamed(name(from), name(to));
                Next::Completed(Ok(Done::Nothing))
            }
            Work::Remove { path } if result.is_ok() => {
                context.dir.expected.removed(name(path));
                Next::Completed(Ok(Done::Nothing))
            }
            Work::MakeDir { exists: exists @ false, .. } if result == Err(Errno::EXIST) => {
                *exists = true;
                Next::Submit
            }
            Work::MakeDir { path, .. } => {
                if let Err(errno) = result {
                    return Next::Completed(Err(context.dir.directory_error(name(path), errno)));
                }
                // io_uring has no ioctl opcode, so this blocks. Directories are created only during
                // startup.
                context.dir.disable_copy_on_write(name(path));
                Next::Completed(Ok(Done::Nothing))
            }
            // An interrupted close still releases the descriptor.
            Work::Close { .. } if result == Err(Errno::INTR) => Next::Completed(Ok(Done::Nothing)),
            Work::Close { .. }
            | Work::Reserve { .. }
            | Work::Sync { .. }
            | Work::Rename { .. }
            | Work::Remove { .. } => Next::Completed(nothing(result)),
        }
    }

    /// Returns whether to resubmit the current io_uring request after EINTR or EAGAIN, which mean
    /// that the request had no effect.
    fn should_retry(&self, result: Result<u32, Errno>) -> bool {
        matches!(result, Err(Errno::INTR | Errno::AGAIN))
            && self.work.is_repeatable()
            && self.retries < RETRIES_MAX
    }
}

impl Work {
    /// Returns the job that makes room for the current step, which has found the disk full, if the
    /// reserve may help that step. A durable write then starts again from its first byte.
    fn make_room(&mut self, errno: Errno) -> Option<Job> {
        let resume = move |has_room: bool| {
            if has_room { Resume::Repeat } else { Resume::Completed(Err(errno.into())) }
        };
        match self {
            Work::Open { path, mode, step: OpenStep::First | OpenStep::Buffered } => {
                let (path, mode) = (name(path).to_owned(), *mode);
                Some(Box::new(move |dir| {
                    if dir.makes_room_to_create(&path, errno) {
                        return Resume::Repeat;
                    }
                    Resume::Completed(Err(dir.open_failed(&path, mode, errno)))
                }))
            }
            Work::Rename { from, to } => {
                let (from, to) = (name(from).to_owned(), name(to).to_owned());
                Some(Box::new(move |dir| resume(dir.makes_room_to_rename(&from, &to, errno))))
            }
            Work::Allocate { file, bytes, step: AllocateStep::Reserve(start) } => {
                let (file, added) = (Arc::clone(file), *bytes - *start);
                Some(Box::new(move |dir| resume(dir.makes_room_to_extend(&file.fd, added, errno))))
            }
            Work::Write { buf, sync: WriteSync::Durable, written, .. }
                if *written < buf.as_slice().len() =>
            {
                let bytes = buf.as_slice().len();
                *written = 0;
                Some(Box::new(move |dir| resume(dir.makes_room_for(bytes, errno))))
            }
            Work::Open { .. }
            | Work::Close { .. }
            | Work::Allocate { .. }
            | Work::Reserve { .. }
            | Work::Write { .. }
            | Work::Read { .. }
            | Work::Sync { .. }
            | Work::SyncDir { .. }
            | Work::Remove { .. }
            | Work::MakeDir { .. } => None,
        }
    }

    /// Returns whether the current step may be resubmitted. A sync is never retried, because the
    /// retry could succeed after the first attempt dropped dirty pages (pitfall P4). An interrupted
    /// close has already released its descriptor.
    fn is_repeatable(&self) -> bool {
        match self {
            Work::Close { .. } | Work::Sync { .. } => false,
            Work::Write { buf, written, .. } => *written < buf.as_slice().len(),
            Work::SyncDir { dir, .. } => dir.is_none(),
            Work::Open { .. }
            | Work::Allocate { .. }
            | Work::Reserve { .. }
            | Work::Read { .. }
            | Work::Rename { .. }
            | Work::Remove { .. }
            | Work::MakeDir { .. } => true,
        }
    }
}

fn new_write(
    files: &Files,
    file: FileId,
    offset: u64,
    buf: WriteBuf,
    sync: WriteSync,
) -> io::Result<Work> {
    length(buf.as_slice().len())?;
    Ok(Work::Write { file: files.file(file)?, offset, buf, sync, written: 0 })
}

fn advance_open(
    path: &str,
    mode: OpenMode,
    step: &mut OpenStep,
    result: Result<u32, Errno>,
    opened: Option<OwnedFd>,
    context: &RingContext<'_>,
) -> Next {
    let direct = context.dir.is_direct() && matches!(step, OpenStep::First);
    let finish = |fd: OwnedFd, direct| match context.dir.opened(path, &fd) {
        Ok(()) => Next::Opened { fd, direct },
        Err(error) => Next::Completed(Err(error)),
    };
    match (std::mem::replace(step, OpenStep::Buffered), result, opened) {
        (OpenStep::DropCache(fd), result, _) => match result {
            Ok(_) => finish(fd, false),
            Err(errno) => Next::Completed(Err(errno.into())),
        },
        (_, Ok(_), Some(fd)) if direct => finish(fd, direct),
        (_, Ok(_), Some(fd)) => {
            *step = OpenStep::DropCache(fd);
            Next::Submit
        }
        (_, Err(errno), _) if direct && data_dir::is_direct_unsupported(errno) => Next::Submit,
        (_, Err(errno), _) => Next::Completed(Err(context.dir.open_failed(path, mode, errno))),
        (_, Ok(_), None) => unreachable!("a successful open returns a descriptor"),
    }
}

fn advance_allocate(
    file: &Arc<OpenFile>,
    bytes: u64,
    step: &mut AllocateStep,
    result: Result<u32, Errno>,
    context: &RingContext<'_>,
) -> Next {
    match (*step, result) {
        // Set the size even if the file system cannot reserve space.
        (AllocateStep::Reserve(_), Ok(_) | Err(Errno::OPNOTSUPP)) => {}
        (AllocateStep::Reserve(_) | AllocateStep::SetSize, result) => {
            return Next::Completed(nothing(result));
        }
    }
    match data_dir::file_bytes(&file.fd) {
        Ok(now) if now == bytes => Next::Completed(Ok(Done::Nothing)),
        Ok(_) if context.can_truncate => {
            *step = AllocateStep::SetSize;
            Next::Submit
        }
        Ok(_) => {
            let file = Arc::clone(file);
            let truncate = move || data_dir::retry(|| fs::ftruncate(&file.fd, bytes));
            Next::Block(Box::new(move |_| Resume::Completed(nothing(truncate()))))
        }
        Err(error) => Next::Completed(Err(error)),
    }
}

/// Continues a write of `bytes` until all are `written`, and then syncs them if it `needs_sync`.
fn advance_write(
    bytes: usize,
    needs_sync: bool,
    written: &mut usize,
    result: Result<u32, Errno>,
) -> Next {
    match result {
        Err(errno) => Next::Completed(Err(errno.into())),
        Ok(_) if *written == bytes => Next::Completed(Ok(Done::Nothing)),
        Ok(0) => Next::Completed(Err(data_dir::short_write(*written, bytes))),
        Ok(count) => {
            *written += count as usize;
            assert!(*written <= bytes);
            let has_more = *written < bytes || needs_sync;
            if has_more { Next::Submit } else { Next::Completed(Ok(Done::Nothing)) }
        }
    }
}

/// Continues a read until the buffer is full or the file ends.
fn advance_read(
    buf: &mut Option<AlignedBuf>,
    read: &mut usize,
    result: Result<u32, Errno>,
) -> Next {
    let count = match result {
        Ok(count) => count as usize,
        Err(errno) => return Next::Completed(Err(errno.into())),
    };
    *read += count;
    let wanted = buf.as_ref().map_or(0, AlignedBuf::len);
    assert!(*read <= wanted);
    // A direct read can resume only at a block boundary. An unaligned count means end of file.
    if count > 0 && *read < wanted && read.is_multiple_of(BLOCK_BYTES) {
        return Next::Submit;
    }
    let buf = buf.take().expect("a running read owns its buffer");
    Next::Completed(Ok(Done::Read { buf, read: *read }))
}

fn open(root: Fd, path: &CString, flags: OFlags) -> Entry {
    opcode::OpenAt::new(root, path.as_ptr())
        .flags(flags.bits().cast_signed())
        .mode(data_dir::FILE_MODE.as_raw_mode())
        .build()
}

fn write(file: &OpenFile, offset: u64, bytes: &[u8], sync: WriteSync) -> Entry {
    let flags = match sync {
        WriteSync::Durable if file.durable_by == DurableBy::Flag => ReadWriteFlags::DSYNC,
        WriteSync::Durable | WriteSync::Deferred => ReadWriteFlags::empty(),
    };
    let count = length(bytes.len()).expect("the length was checked on submission");
    let entry = opcode::Write::new(file.target(), bytes.as_ptr(), count)
        .offset(offset)
        .rw_flags(flags.bits().cast_signed());
    file.with_file_flags(entry.build())
}

fn read_entry(
    file: &OpenFile,
    offset: u64,
    buf: &mut AlignedBuf,
    read: usize,
    bytes_max: usize,
) -> Entry {
    let rest = &mut buf.as_mut_slice()[read..];
    let count = length(rest.len().min(bytes_max)).expect("a read request is at most 4 MiB");
    let entry =
        opcode::Read::new(file.target(), rest.as_mut_ptr(), count).offset(offset + read as u64);
    file.with_file_flags(entry.build())
}

fn sync_entry(file: &OpenFile) -> Entry {
    file.with_file_flags(opcode::Fsync::new(file.target()).flags(FsyncFlags::DATASYNC).build())
}

/// Rejects lengths of 2 GiB or more, which the kernel would truncate.
fn length(bytes: usize) -> io::Result<u32> {
    match i32::try_from(bytes) {
        Ok(bytes) => Ok(bytes.cast_unsigned()),
        Err(_) => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{bytes} bytes exceed the size limit of one I/O operation"),
        )),
    }
}

fn file_path(path: &str) -> io::Result<CString> {
    path::check_file(path)?;
    Ok(CString::new(path)?)
}

fn dir_path(path: &str) -> io::Result<CString> {
    path::check_dir(path)?;
    Ok(CString::new(data_dir::dir_name(path))?)
}

fn name(path: &CStr) -> &str {
    path.to_str().expect("the path was a string")
}

fn nothing<T>(result: Result<T, Errno>) -> io::Result<Done> {
    result?;
    Ok(Done::Nothing)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;
    use crate::disk::contract::startup::{EXT4, on_file_system};
    use crate::disk::data_dir::PageCache;

    /// Passes the `result` of one io_uring request to a write operation. Returns `None` if another
    /// request follows, or else whether the write succeeded.
    fn step(written: &mut usize, needs_sync: bool, result: Result<u32, Errno>) -> Option<bool> {
        match advance_write(4_096, needs_sync, written, result) {
            Next::Submit => None,
            Next::Completed(result) => Some(result.is_ok()),
            Next::Opened { .. } | Next::Block(_) => panic!("a write uses only the ring"),
        }
    }

    #[test]
    fn short_write_continues_until_it_makes_no_progress() {
        for needs_sync in [false, true] {
            let mut written = 0;
            let steps = [512, 3_583, 0].map(|count| step(&mut written, needs_sync, Ok(count)));
            assert_eq!(steps, [None, None, Some(false)]);
        }
    }

    #[test]
    fn write_without_dsync_support_completes_after_sync() {
        let mut written = 0;
        assert_eq!(step(&mut written, true, Ok(4_096)), None);
        assert_eq!(step(&mut written, true, Ok(0)), Some(true));
        assert_eq!(step(&mut written, true, Err(Errno::IO)), Some(false));
        assert_eq!(step(&mut 0, false, Ok(4_096)), Some(true));
    }

    #[test]
    fn file_that_rejects_direct_io_is_reopened_once_as_buffered() {
        if !kit::require(kit::Capability::SeccompNotifications) {
            return;
        }
        let path = tempfile::tempdir().unwrap();
        let run = || DataDir::open(path.path(), PageCache::Avoid).unwrap();
        let dir = on_file_system(EXT4, run, |_, _| None);
        let context = RingContext { dir: &dir, can_truncate: true };
        let advance = |step: &mut OpenStep, result: Result<u32, Errno>| {
            let opened = result.ok().map(|_| OwnedFd::from(File::open(path.path()).unwrap()));
            advance_open("file", OpenMode::Existing, step, result, opened, &context)
        };
        assert!(matches!(advance(&mut OpenStep::First, Ok(0)), Next::Opened { direct: true, .. }));
        assert!(matches!(advance(&mut OpenStep::First, Err(Errno::IO)), Next::Completed(Err(_))));
        for errno in [Errno::INVAL, Errno::OPNOTSUPP] {
            let mut step = OpenStep::First;
            assert!(matches!(advance(&mut step, Err(errno)), Next::Submit));
            assert!(matches!(advance(&mut step, Ok(0)), Next::Submit));
            assert!(matches!(advance(&mut step, Ok(0)), Next::Opened { direct: false, .. }));
            let next = advance(&mut OpenStep::Buffered, Err(errno));
            assert!(matches!(next, Next::Completed(Err(_))));
        }
    }

    /// Data that a dead process left in the page cache may never have reached the device (pitfall
    /// P5).
    #[test]
    fn buffered_open_drops_cached_pages() {
        let path = tempfile::tempdir().unwrap();
        let dir = DataDir::open(path.path(), PageCache::Use).unwrap();
        let context = RingContext { dir: &dir, can_truncate: true };
        let mut step = OpenStep::First;
        let opened = Some(File::open(path.path()).unwrap().into());
        let next = advance_open("file", OpenMode::Existing, &mut step, Ok(0), opened, &context);
        assert!(matches!((next, &step), (Next::Submit, OpenStep::DropCache(_))));
        let next = advance_open("file", OpenMode::Existing, &mut step, Ok(0), None, &context);
        assert!(matches!(next, Next::Opened { direct: false, .. }));
    }
}
