//! A synchronous wrapper around [`Disk`]. It is used to open or inspect a directory, to load a
//! checkpoint at startup, and for rare updates of the `META` file.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::buffer::{AlignedBuf, FramePool};
use crate::disk::owner::Owner;
use crate::disk::refusal::is_refusal;
use crate::disk::reopening::is_not_reopened;
use crate::disk::{Class, Completion, Disk, Done, FileId, Layout, Op, OpenMode};
use crate::error::{OpenError, Unusable};
use crate::format::BLOCK_BYTES;

/// The maximum number of concurrent operations.
const IN_FLIGHT_MAX: usize = 8;
/// The maximum size of one read.
const PIECE_BYTES: usize = 2 << 20;

/// Runs disk operations, singly or concurrently, and blocks until they complete.
pub(crate) struct Blocking<'a> {
    disk: &'a mut dyn Disk,
    /// The directory name used in error messages.
    dir: String,
    next: u64,
    /// Completions for the asynchronous operations of other engine components. They arrived during
    /// a blocking wait, and are kept for their owners.
    other_completions: Vec<Completion>,
    completions: Vec<Completion>,
    /// Results not yet collected, by operation number.
    completed: BTreeMap<u64, io::Result<Done>>,
    buffers: FramePool,
    /// The error of a read that has not reached its file.
    not_reopened: Option<io::Error>,
}

/// One chunk of a file, as read from the device.
pub(crate) struct Piece<'a> {
    pub(crate) bytes: &'a [u8],
    /// The offsets of blocks that returned a read error.
    pub(crate) unreadable: Vec<u64>,
}

/// Returns whether a blocking step was refused for lack of space. Passes on any other error.
pub(crate) fn was_refused<T>(result: Result<T, OpenError>) -> Result<bool, OpenError> {
    match result {
        Ok(_) => Ok(false),
        Err(OpenError::Io { source, .. }) if is_refusal(&source) => Ok(true),
        Err(error) => Err(error),
    }
}

impl<'a> Blocking<'a> {
    /// Wraps `disk`. Error messages refer to its directory as `dir`.
    pub(crate) fn new(disk: &'a mut dyn Disk, dir: &str) -> Blocking<'a> {
        Blocking {
            disk,
            dir: dir.to_owned(),
            next: 0,
            other_completions: Vec::new(),
            completions: Vec::new(),
            completed: BTreeMap::new(),
            buffers: FramePool::default(),
            not_reopened: None,
        }
    }

    /// Builds the error for a failed operation on `path`. An empty path denotes the directory
    /// itself.
    pub(crate) fn failed(&self, what: &str, path: &str, source: io::Error) -> OpenError {
        let dir = Path::new(&self.dir);
        let path = if path.is_empty() { dir.to_owned() } else { dir.join(path) };
        OpenError::Io { what: format!("{what} {}", path.display()), source: Arc::new(source) }
    }

    /// Fails if a read has not reached its log file. The blocks that it has reported as unreadable
    /// may be intact.
    pub(crate) fn check_reopened(&mut self) -> Result<(), OpenError> {
        self.not_reopened.take().map_or(Ok(()), |source| Err(self.failed("read", "", source)))
    }

    pub(crate) fn into_other_completions(self) -> Vec<Completion> {
        self.other_completions
    }

    pub(crate) fn list(&mut self, dir: &str) -> Result<Vec<String>, OpenError> {
        let mut names = self.disk.list(dir).map_err(|source| self.failed("list", dir, source))?;
        names.sort();
        Ok(names)
    }

    /// See [`Disk::layout`].
    pub(crate) fn layout(&self, file: FileId) -> Option<Layout> {
        self.disk.layout(file)
    }

    /// Runs one operation. `what` and `path` describe it in the error message.
    pub(crate) fn run(&mut self, what: &str, path: &str, op: Op) -> Result<Done, OpenError> {
        self.run_raw(op).map_err(|source| self.failed(what, path, source))
    }

    /// Runs one operation and returns the raw I/O error for the caller to inspect.
    pub(crate) fn run_raw(&mut self, op: Op) -> io::Result<Done> {
        let mut results = self.run_all(vec![op]);
        results.pop().expect("one operation has one result")
    }

    /// Runs independent operations concurrently and returns their results in input order.
    pub(crate) fn run_all(&mut self, ops: Vec<Op>) -> Vec<io::Result<Done>> {
        let mut results = Vec::with_capacity(ops.len());
        let mut in_flight = VecDeque::new();
        for op in ops {
            if in_flight.len() == IN_FLIGHT_MAX {
                results.extend(in_flight.pop_front().map(|number| self.wait_for(number)));
            }
            in_flight.push_back(self.submit(op));
        }
        results.extend(in_flight.into_iter().map(|number| self.wait_for(number)));
        results
    }

    /// Submits an operation and returns its number. The caller must pass the number to
    /// [`Blocking::wait_for`] before dropping `self`.
    fn submit(&mut self, op: Op) -> u64 {
        self.next += 1;
        // Blocking I/O runs mostly at startup, when no log writes compete, so it can use the
        // highest priority.
        self.disk.submit(Class::Commit, Owner::Blocking(self.next).tag(), op);
        self.next
    }

    /// Sends all submitted operations to the device and waits for operation `number` to complete.
    fn wait_for(&mut self, number: u64) -> io::Result<Done> {
        loop {
            self.poll();
            match self.completed.remove(&number) {
                Some(result) => return result,
                None => self.disk.wait(None),
            }
        }
    }

    fn poll(&mut self) {
        self.disk.poll(&mut self.completions);
        for completion in self.completions.drain(..) {
            match Owner::of(completion.tag) {
                Owner::Blocking(number) => {
                    self.completed.insert(number, completion.result);
                }
                Owner::Frame(_)
                | Owner::Tail
                | Owner::Slot
                | Owner::ZeroFill
                | Owner::FirstSlot
                | Owner::Checkpoint(..)
                | Owner::Read(_)
                | Owner::Removal
                | Owner::Scrub
                | Owner::Spare
                | Owner::Values
                | Owner::Warming
                | Owner::Returning
                | Owner::Meta
                | Owner::Cleanup
                | Owner::Cleaner(_) => self.other_completions.push(completion),
            }
        }
    }

    /// Opens an existing file and returns its ID and size in bytes.
    pub(crate) fn open(&mut self, path: &str) -> Result<(FileId, u64), OpenError> {
        let op = Op::Open { path: path.to_owned(), mode: OpenMode::Existing };
        Ok(opened(&self.run("open", path, op)?))
    }

    pub(crate) fn create(&mut self, path: &str) -> Result<FileId, OpenError> {
        let op = Op::Open { path: path.to_owned(), mode: OpenMode::CreateNew };
        Ok(opened(&self.run("create", path, op)?).0)
    }

    pub(crate) fn remove_if_exists(&mut self, path: &str) -> Result<(), OpenError> {
        match self.run_raw(Op::Remove { path: path.to_owned() }) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(self.failed("remove", path, error))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn sync_dir(&mut self, dir: &str) -> Result<(), OpenError> {
        self.run("sync directory", dir, Op::SyncDir { path: dir.to_owned() }).map(|_| ())
    }

    pub(crate) fn rename(&mut self, from: &str, to: &str) -> Result<(), OpenError> {
        let op = Op::Rename { from: from.to_owned(), to: to.to_owned() };
        self.run("rename", from, op).map(|_| ())
    }

    /// Reads `offset..offset + bytes` of a file, replacing the contents of `into`. Blocks that are
    /// unreadable or beyond the end of the file are filled with [`UNREADABLE`], so that they fail
    /// every check. Returns the offsets of the blocks that returned a read error.
    ///
    /// Requires: `offset` and `bytes` are multiples of the block size.
    pub(crate) fn read_range(
        &mut self,
        file: FileId,
        offset: u64,
        bytes: u64,
        into: &mut Vec<u8>,
    ) -> Vec<u64> {
        self.read_streaming(file, offset, bytes, into, &mut |_| {})
    }

    /// Like [`Blocking::read_range`], but calls `on_progress` with all bytes read so far after each
    /// chunk, while later chunks are in flight.
    pub(crate) fn read_streaming(
        &mut self,
        file: FileId,
        offset: u64,
        bytes: u64,
        into: &mut Vec<u8>,
        on_progress: &mut dyn FnMut(&[u8]),
    ) -> Vec<u64> {
        into.clear();
        into.reserve(to_usize(bytes));
        let mut unreadable = Vec::new();
        let end = offset + bytes;
        let pieces = (offset..end).step_by(PIECE_BYTES);
        let pieces = pieces.map(|at| (at, to_usize(end - at).min(PIECE_BYTES)));
        self.read_pieces(file, pieces, &mut |piece| {
            into.extend_from_slice(piece.bytes);
            unreadable.extend(piece.unreadable);
            on_progress(into);
            Ok::<(), Infallible>(())
        })
        .unwrap_or_else(|never| match never {});
        unreadable
    }

    /// Like [`Blocking::read_range`], but fails if any block returns a read error.
    pub(crate) fn read_exact(
        &mut self,
        file: FileId,
        offset: u64,
        bytes: u64,
        into: &mut Vec<u8>,
    ) -> Result<(), Unusable> {
        match self.read_range(file, offset, bytes, into).first() {
            Some(unreadable) => Err(Unusable::Unreadable(*unreadable)),
            None => Ok(()),
        }
    }

    /// Reads the given `(offset, length)` chunks of a file and passes them to `take` in order,
    /// while later chunks are in flight. Stops at the first error from `take`. Unreadable bytes are
    /// filled as in [`Blocking::read_range`].
    pub(crate) fn read_pieces<E>(
        &mut self,
        file: FileId,
        pieces: impl IntoIterator<Item = (u64, usize)>,
        take: &mut dyn FnMut(Piece<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut pieces = pieces.into_iter();
        let mut in_flight = VecDeque::new();
        let mut result = Ok(());
        loop {
            while result.is_ok()
                && in_flight.len() < IN_FLIGHT_MAX
                && let Some((offset, bytes)) = pieces.next()
            {
                let op = self.read_op(file, offset, bytes);
                in_flight.push_back((self.submit(op), offset, bytes));
            }
            let Some((number, offset, bytes)) = in_flight.pop_front() else { return result };
            let completed = self.wait_for(number);
            if result.is_ok() {
                let (buf, unreadable) = self.piece(file, offset, bytes, completed);
                result = take(Piece { bytes: &buf.as_slice()[..bytes], unreadable });
            }
        }
    }

    /// Returns the data and unreadable block offsets of a completed read. A failed read is retried
    /// block by block, so that a bad sector loses only its own block.
    fn piece(
        &mut self,
        file: FileId,
        offset: u64,
        bytes: usize,
        completed: io::Result<Done>,
    ) -> (AlignedBuf, Vec<u64>) {
        let error = match completed {
            Ok(done) => return (read_into(done), Vec::new()),
            Err(error) => error,
        };
        let mut whole = AlignedBuf::zeroed(bytes);
        whole.as_mut_slice().fill(UNREADABLE);
        if is_not_reopened(&error) {
            self.not_reopened = Some(error);
            return (whole, vec![offset]);
        }
        let mut unreadable = Vec::new();
        let offsets: Vec<u64> = (offset..).step_by(BLOCK_BYTES).take(bytes / BLOCK_BYTES).collect();
        let ops = offsets.iter().map(|at| self.read_op(file, *at, BLOCK_BYTES)).collect();
        let results = self.run_all(ops);
        let blocks = whole.as_mut_slice().chunks_mut(BLOCK_BYTES);
        for ((block, at), result) in blocks.zip(offsets).zip(results) {
            match result {
                Ok(done) => block.copy_from_slice(read_into(done).as_slice()),
                Err(error) => {
                    unreadable.push(at);
                    self.not_reopened =
                        Some(error).filter(is_not_reopened).or(self.not_reopened.take());
                }
            }
        }
        (whole, unreadable)
    }

    fn read_op(&self, file: FileId, offset: u64, bytes: usize) -> Op {
        Op::Read { file, offset, buf: self.buffers.take(bytes) }
    }
}

/// Returns the buffer of a read, with the part beyond the end of the file set to [`UNREADABLE`].
fn read_into(done: Done) -> AlignedBuf {
    let Done::Read { mut buf, read } = done else {
        unreachable!("a read completes with its buffer")
    };
    let beyond = buf.as_mut_slice().iter_mut().skip(read);
    beyond.for_each(|byte| *byte = UNREADABLE);
    buf
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).expect("a slot is at most 1 GiB")
}

/// The filler byte for data that could not be read.
pub(crate) const UNREADABLE: u8 = 0xEE;

fn opened(done: &Done) -> (FileId, u64) {
    match done {
        Done::Opened { file, bytes } => (*file, *bytes),
        Done::Read { .. } | Done::Nothing => unreachable!("an open completes with its file"),
    }
}
