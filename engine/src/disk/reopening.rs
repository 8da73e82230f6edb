//! A [`Disk`] wrapper that bounds the number of open log files; see
//! [`Options::open_slots_max`](crate::Options::open_slots_max).
//!
//! It closes the least recently used log file, and opens it again for its next operation. The
//! layers above keep their [`FileId`]. The backend verifies that the name still leads to the same
//! file.
//!
//! A file is closed before another is opened, so the wrapper needs no further descriptor while the
//! process is at its limit. If another thread takes the freed one, the wrapper closes the next file.
//! When none is left, or the file is missing:
//!
//! | Operation | Outcome |
//! |---|---|
//! | A read, or a blocking operation | Fails; [`is_not_reopened`] tells that from a bad sector |
//! | A truncation or a write of zeros, without a descriptor | Is refused, as on a full disk |
//! | Any other | Waits until the [monitor](super::monitor) has checked the directory again |
//!
//! Invariants:
//! - Only a file with the name of a slot is closed, and only while it has no operation in flight.
//! - The file of the newest durable write stays open, so appends need a descriptor only to roll.
//! - Every write that counts is durable when it completes, so no close can hide a failed write.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;

use super::expected::is_slot;
use super::limited::can_suspend;
use super::{
    Class, Completion, Disk, Done, FileId, Health, Layout, Op, OpenMode, Shortage, Tag, WriteSync,
    data_dir, forward_backend_queries,
};

/// A disk that keeps at most `open_max` log files open, and briefly one more that is new.
pub(crate) struct Reopening<D> {
    disk: D,
    /// If this is 0, the wrapper only forwards.
    open_max: usize,
    files: BTreeMap<FileId, File>,
    files_count: u32,
    open_slots: BTreeSet<FileId>,
    /// The log file of the newest durable write.
    written: Option<FileId>,
    /// The operations of the inner disk, by their tags there.
    in_flight: BTreeMap<Tag, InFlight>,
    last_tag: Tag,
    /// Whether the wrapper itself is closing or opening a file.
    is_busy: bool,
    /// The operations that need a descriptor, oldest first.
    waiting: VecDeque<(Class, Tag, Op)>,
    /// The operations whose file could not be opened.
    stalled: Vec<(Class, Tag, Op)>,
    completed: Vec<Completion>,
}

struct File {
    path: String,
    /// The file's ID on the inner disk, while it is open there.
    inner: Option<FileId>,
    in_flight: u32,
    last_tag: Tag,
}

enum InFlight {
    Forwarded(Tag, Subject),
    Closing,
    Opening(FileId),
}

/// What the completion of a forwarded operation changes.
enum Subject {
    Nothing,
    File(FileId),
    Open(String),
    Rename(String, String),
}

/// The payload of the error of an operation whose file could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot open {path} again: {source}")]
struct NotReopened {
    path: String,
    source: Arc<io::Error>,
}

/// Returns whether an operation has failed without reaching its file, which may be intact.
pub(crate) fn is_not_reopened(error: &io::Error) -> bool {
    error.get_ref().is_some_and(<dyn std::error::Error + Send + Sync>::is::<NotReopened>)
}

impl<D: Disk> Reopening<D> {
    /// Wraps `disk`. An `open_max` of 0 means unlimited.
    pub(crate) fn new(disk: D, open_max: usize) -> Reopening<D> {
        Reopening {
            disk,
            open_max,
            files: BTreeMap::new(),
            files_count: 0,
            open_slots: BTreeSet::new(),
            written: None,
            in_flight: BTreeMap::new(),
            last_tag: Tag(0),
            is_busy: false,
            waiting: VecDeque::new(),
            stalled: Vec::new(),
            completed: Vec::new(),
        }
    }

    fn inner(&self, file: FileId) -> Option<FileId> {
        if self.open_max == 0 { Some(file) } else { self.files.get(&file)?.inner }
    }

    fn start(&mut self, class: Class, op: Op, in_flight: InFlight) {
        self.last_tag.0 += 1;
        self.is_busy |= !matches!(in_flight, InFlight::Forwarded(..));
        self.in_flight.insert(self.last_tag, in_flight);
        self.disk.submit(class, self.last_tag, op);
    }

    /// Passes `op` to the inner disk, or queues it if its file is closed.
    fn forward(&mut self, class: Class, tag: Tag, mut op: Op) {
        let (is_close, is_durable) = (matches!(op, Op::Close { .. }), is_durable_write(&op));
        let Some(target) = file_of(&mut op) else {
            let subject = if let Op::Open { path, .. } = &op {
                Subject::Open(path.clone())
            } else if let Op::Rename { from, to } = &op {
                Subject::Rename(from.clone(), to.clone())
            } else {
                Subject::Nothing
            };
            return self.start(class, op, InFlight::Forwarded(tag, subject));
        };
        let id = *target;
        let Some(file) = self.files.get_mut(&id) else {
            return self.completed.push(Completion { tag, result: Err(data_dir::not_open(id)) });
        };
        match file.inner {
            Some(inner) => {
                *target = inner;
                (file.in_flight, file.last_tag) = (file.in_flight + 1, self.last_tag);
                if is_durable && self.open_slots.contains(&id) {
                    self.written = Some(id);
                }
                self.start(class, op, InFlight::Forwarded(tag, Subject::File(id)));
            }
            None if is_close => self.completed.push(Completion { tag, result: Ok(Done::Nothing) }),
            None => self.waiting.push_back((class, tag, op)),
        }
        if is_close {
            self.files.remove(&id);
            self.open_slots.remove(&id);
        }
    }

    /// Closes a surplus file, or opens the file of the oldest waiting operation.
    fn advance(&mut self) {
        while !self.is_busy {
            if self.open_slots.len() + usize::from(!self.waiting.is_empty()) > self.open_max {
                self.close_idle();
                return;
            }
            let Some((_, _, op)) = self.waiting.front_mut() else { return };
            if let Some(&mut id) = file_of(op) {
                let op = Op::Open { path: self.files[&id].path.clone(), mode: OpenMode::Existing };
                self.start(Class::Read, op, InFlight::Opening(id));
            } else if let Some((class, tag, op)) = self.waiting.pop_front() {
                self.forward(class, tag, op);
            }
        }
    }

    /// Starts to close the least recently used log file. Returns false if all are in use.
    fn close_idle(&mut self) -> bool {
        let is_idle = |id: &FileId| self.files[id].in_flight == 0 && self.written != Some(*id);
        let idle = self.open_slots.iter().copied().filter(is_idle);
        let Some(id) = idle.min_by_key(|id| self.files[id].last_tag) else { return false };
        self.open_slots.remove(&id);
        let file =
            self.files.get_mut(&id).and_then(|it| it.inner.take()).expect("the file is open");
        self.start(Class::Read, Op::Close { file }, InFlight::Closing);
        true
    }

    /// Records the name of the file `id`, and whether the wrapper may close it.
    fn set(&mut self, id: FileId, path: String, inner: Option<FileId>) {
        if inner.is_some() && is_slot(&path) {
            self.open_slots.insert(id);
        } else {
            self.open_slots.remove(&id);
        }
        self.files.insert(id, File { path, inner, in_flight: 0, last_tag: self.last_tag });
    }

    fn complete(&mut self, Completion { tag, mut result }: Completion) {
        match self.in_flight.remove(&tag).expect("an operation completes once") {
            InFlight::Forwarded(tag, subject) => {
                self.record(subject, &mut result);
                self.completed.push(Completion { tag, result });
            }
            // A close releases its descriptor even if it fails.
            InFlight::Closing => self.is_busy = false,
            InFlight::Opening(id) => {
                self.is_busy = false;
                self.reopened(id, result);
            }
        }
    }

    fn record(&mut self, subject: Subject, result: &mut io::Result<Done>) {
        match (subject, result) {
            (Subject::File(id), _) => {
                self.files.entry(id).and_modify(|file| file.in_flight -= 1);
            }
            (Subject::Open(path), Ok(Done::Opened { file, .. })) => {
                let id = FileId(self.files_count);
                self.files_count += 1;
                self.set(id, path, Some(std::mem::replace(file, id)));
            }
            (Subject::Rename(from, to), Ok(_)) => {
                // No operation on a log file is in flight while it is renamed.
                let is_log_file = is_slot(&from) || is_slot(&to);
                let found = self.files.iter().rfind(|(_, file)| is_log_file && file.path == from);
                if let Some((&id, &File { inner, .. })) = found {
                    self.set(id, to, inner);
                }
            }
            (Subject::Nothing | Subject::Open(_) | Subject::Rename(..), _) => {}
        }
    }

    fn reopened(&mut self, id: FileId, result: io::Result<Done>) {
        if result.as_ref().is_err_and(lacks_descriptor) && self.close_idle() {
            return;
        }
        let path = self.files[&id].path.clone();
        if let Ok(Done::Opened { file, .. }) = result {
            self.set(id, path.clone(), Some(file));
        }
        let error = result.err().map(Arc::new);
        for (class, tag, mut op) in std::mem::take(&mut self.waiting) {
            match (file_of(&mut op).is_some_and(|file| *file == id), &error) {
                (false, _) => self.waiting.push_back((class, tag, op)),
                (true, None) => self.forward(class, tag, op),
                (true, Some(source)) => {
                    let error = NotReopened { path: path.clone(), source: Arc::clone(source) };
                    self.fail_or_stall(class, tag, op, error);
                }
            }
        }
    }

    /// Applies the module's table.
    fn fail_or_stall(&mut self, class: Class, tag: Tag, op: Op, error: NotReopened) {
        let (mut kind, mut stalls) = (error.source.kind(), can_suspend(class, &op));
        if !lacks_descriptor(&error.source) {
            stalls &= self.disk.health().is_missing_files;
        } else if stalls && !is_durable_write(&op) && !matches!(op, Op::Sync { .. }) {
            (kind, stalls) = (io::ErrorKind::QuotaExceeded, false);
        }
        if stalls {
            self.stalled.push((class, tag, op));
        } else {
            self.completed.push(Completion { tag, result: Err(io::Error::new(kind, error)) });
        }
    }
}

fn lacks_descriptor(error: &io::Error) -> bool {
    // The read-only backend passes on the error of the system call.
    Shortage::of(error) == Some(Shortage::Descriptors)
        || matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

fn is_durable_write(op: &Op) -> bool {
    matches!(op, Op::Write { sync: WriteSync::Durable, .. })
}

fn file_of(op: &mut Op) -> Option<&mut FileId> {
    match op {
        Op::Close { file }
        | Op::Allocate { file, .. }
        | Op::Reserve { file, .. }
        | Op::Write { file, .. }
        | Op::Read { file, .. }
        | Op::Sync { file } => Some(file),
        Op::Open { .. }
        | Op::SyncDir { .. }
        | Op::Rename { .. }
        | Op::Remove { .. }
        | Op::MakeDir { .. } => None,
    }
}

impl<D: Disk> Disk for Reopening<D> {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        if self.open_max == 0 {
            return self.disk.submit(class, tag, op);
        }
        if matches!(&op, Op::Open { path, .. } if is_slot(path)) {
            self.waiting.push_back((class, tag, op));
        } else {
            self.forward(class, tag, op);
        }
        self.advance();
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        let before = out.len();
        self.disk.poll(out);
        if self.open_max == 0 {
            return;
        }
        out.drain(before..).for_each(|completion| self.complete(completion));
        let may_open = |health: Health| !health.is_missing_files && !health.awaits_descriptor;
        if !self.stalled.is_empty() && may_open(self.disk.health()) {
            for (class, tag, op) in std::mem::take(&mut self.stalled) {
                self.forward(class, tag, op);
            }
        }
        self.advance();
        out.append(&mut self.completed);
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        if self.completed.is_empty() {
            self.disk.wait(timeout);
        }
    }

    forward_backend_queries!(disk);

    /// A closed file is a finished slot, so the answer only decides whether it gets zeros.
    fn is_preallocated(&self, file: FileId) -> bool {
        self.inner(file).is_none_or(|file| self.disk.is_preallocated(file))
    }

    fn layout(&self, file: FileId) -> Option<Layout> {
        self.disk.layout(self.inner(file)?)
    }

    fn unused_bytes(&self) -> Option<u64> {
        self.disk.unused_bytes()
    }

    fn health(&self) -> Health {
        let mut health = self.disk.health();
        health.awaits_descriptor &= self.stalled.iter().any(|(_, _, op)| is_durable_write(op));
        if health.awaits_descriptor {
            health.shortage = Some(Shortage::Descriptors);
        }
        health
    }
}

#[cfg(test)]
mod tests;
