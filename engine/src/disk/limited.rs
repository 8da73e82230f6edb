//! A [`Disk`] wrapper that enforces a size limit on the data directory, and that suspends writes
//! while files of the directory are missing.
//!
//! The limit is checked where files grow: an [`Op::Allocate`] or [`Op::Reserve`] that would exceed
//! it fails as on a full file system, and the layers above react accordingly. No other operation
//! grows an engine file, except for the small `META`, and the first write of the tail file, which
//! counts but is never refused. A sparse file counts with its full length.
//!
//! A suspended disk looks hung to the layers above: they acknowledge nothing, but still read. The
//! open files may be the only copy of the data, so stopping the process would destroy it.
//!
//! Invariant: the counted size is at least the total size of the open files. An unlinked file
//! counts until it is closed.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use crate::disk::{Class, Completion, Disk, Done, FileId, Op, Tag, WriteBuf, forward_queries};
use crate::format::TAIL_BYTES;
use crate::mutant::{self, Mutant};

/// A disk whose files may total at most `bytes_max` bytes.
pub(crate) struct Limited<D> {
    disk: D,
    bytes_max: u128,
    bytes: BTreeMap<FileId, u64>,
    used: u128,
    /// Completions of allocations that exceeded the size limit, and so never reached the inner
    /// disk.
    rejected: Vec<Completion>,
    /// The operations that wait for missing files to return, in the order of submission.
    suspended: Vec<(Class, Tag, Op)>,
    /// Copies of the path operations in flight, which are suspended if they find their files missing.
    on_paths: Vec<(Class, Tag, Op)>,
}

impl<D: Disk> Limited<D> {
    /// Wraps `disk`. A `bytes_max` of 0 means unlimited.
    pub(crate) fn new(disk: D, bytes_max: u64) -> Limited<D> {
        let bytes_max = if bytes_max == 0 { u128::MAX } else { u128::from(bytes_max) };
        let (bytes, rejected, suspended, on_paths) = Default::default();
        Limited { disk, bytes_max, bytes, used: 0, rejected, suspended, on_paths }
    }

    pub(crate) fn inner(&self) -> &D {
        &self.disk
    }

    /// Returns whether `completion` is a failure due to missing files, and suspends its operation if
    /// so.
    fn suspends(&mut self, Completion { tag, result }: &Completion) -> bool {
        let Some(at) = self.on_paths.iter().position(|(_, it, _)| it == tag) else { return false };
        let copy = self.on_paths.swap_remove(at);
        let is_missing = result.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::NotFound)
            && self.disk.health().is_missing_files;
        self.suspended.extend(is_missing.then_some(copy));
        is_missing
    }

    /// Returns the file that `op` may resize, and its size afterwards.
    fn new_size(&self, op: &Op) -> Option<(FileId, u64)> {
        if let Op::Reserve { file, offset, bytes } = *op {
            return Some((file, self.bytes.get(&file).copied().unwrap_or(0).max(offset + bytes)));
        }
        if let Op::Allocate { file, bytes } = *op { Some((file, bytes)) } else { None }
    }

    /// Accounts for resizing `file` to `bytes`, or returns false if that would exceed the limit.
    /// The new size counts even if the inner disk then fails the allocation.
    fn try_resize(&mut self, file: FileId, bytes: u64) -> bool {
        let now = self.bytes.get(&file).copied().unwrap_or(0);
        let used = self.used - u128::from(now) + u128::from(bytes);
        if bytes > now && used > self.bytes_max && !mutant::is(Mutant::LimitIgnored) {
            return false;
        }
        self.bytes.insert(file, bytes);
        self.used = used;
        true
    }

    fn closed(&mut self, file: FileId) {
        self.used -= u128::from(self.bytes.remove(&file).unwrap_or(0));
    }

    fn opened(&mut self, file: FileId, bytes: u64) {
        self.closed(file);
        self.bytes.insert(file, bytes);
        self.used += u128::from(bytes);
    }
}

/// Whether an operation modifies the directory, and no thread blocks on it. The operations of
/// [`Class::Commit`] other than log writes are blocking ones.
pub(super) fn can_suspend(class: Class, op: &Op) -> bool {
    let is_frame = matches!(op, Op::Write { buf: WriteBuf::Frame(_), .. });
    let is_background = class != Class::Commit && !matches!(op, Op::Read { .. });
    (is_frame || is_background) && !mutant::is(Mutant::MissingFilesIgnored)
}

/// Returns a copy of `op` if it opens, renames or removes a path.
fn copy_if_on_path(op: &Op) -> Option<Op> {
    match op {
        Op::Open { path, mode } => Some(Op::Open { path: path.clone(), mode: *mode }),
        Op::Rename { from, to } => Some(Op::Rename { from: from.clone(), to: to.clone() }),
        Op::Remove { path } => Some(Op::Remove { path: path.clone() }),
        Op::Close { .. }
        | Op::Allocate { .. }
        | Op::Reserve { .. }
        | Op::Write { .. }
        | Op::Read { .. }
        | Op::Sync { .. }
        | Op::SyncDir { .. }
        | Op::MakeDir { .. } => None,
    }
}

impl<D: Disk> Disk for Limited<D> {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        if self.disk.health().is_missing_files && can_suspend(class, &op) {
            return self.suspended.push((class, tag, op));
        }
        if let Some((file, bytes)) = self.new_size(&op)
            && !self.try_resize(file, bytes)
        {
            let what = "the data directory has reached its size limit";
            let full = io::Error::new(io::ErrorKind::StorageFull, what);
            self.rejected.push(Completion { tag, result: Err(full) });
            return;
        }
        if let Op::Close { file } = op {
            self.closed(file);
        } else if let Op::Write { file, offset: 0, buf, .. } = &op
            && buf.as_slice().len() == TAIL_BYTES
            && self.bytes.get(file) == Some(&0)
        {
            self.opened(*file, TAIL_BYTES as u64);
        }
        let copy = copy_if_on_path(&op).filter(|op| can_suspend(class, op));
        self.on_paths.extend(copy.map(|op| (class, tag, op)));
        self.disk.submit(class, tag, op);
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        if !self.suspended.is_empty() && !self.disk.health().is_missing_files {
            for (class, tag, op) in std::mem::take(&mut self.suspended) {
                self.submit(class, tag, op);
            }
        }
        out.append(&mut self.rejected);
        let before = out.len();
        self.disk.poll(out);
        if out.len() == before {
            return;
        }
        out.extract_if(before.., |completion| self.suspends(completion)).for_each(drop);
        for completion in &out[before..] {
            if let Ok(Done::Opened { file, bytes }) = completion.result {
                self.opened(file, bytes);
            }
        }
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        if self.rejected.is_empty() {
            self.disk.wait(timeout);
        }
    }

    fn unused_bytes(&self) -> Option<u64> {
        // Without a limit, the difference exceeds 64 bits.
        let below_limit = u64::try_from(self.bytes_max.saturating_sub(self.used)).ok();
        below_limit.into_iter().chain(self.disk.unused_bytes()).min()
    }

    forward_queries!(disk);
}
