//! A read-only backend for offline inspection of a data directory.
//!
//! Every operation completes during submission, so no threads or ring are needed. Syncs succeed
//! without doing anything.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{self, Mode, OFlags};

use super::data_dir::{self, DataDir, PageCache};
use super::mapped::{MappedWindow, OpenFile, read_with_syscalls};
use super::{Class, Completion, Disk, Done, FileId, Op, OpenMode, Tag, Wake, path};
use crate::buffer::AlignedBuf;

/// A [`Disk`] that serves reads and rejects all modifications. `F` observes the reads.
pub struct OfflineDisk<F = Box<dyn FnMut(u64)>> {
    dir: DataDir,
    files: BTreeMap<FileId, OpenFile>,
    /// `None` if reads are scattered, so that a memory map would read far more than they need.
    window: Option<MappedWindow>,
    opened: u32,
    completions: Vec<Completion>,
    on_read: F,
}

impl OfflineDisk {
    /// Opens the data directory, which must exist. `on_read` receives the byte count of each read,
    /// for a progress bar.
    pub fn open(dir: &Path, on_read: impl FnMut(u64) + 'static) -> io::Result<OfflineDisk> {
        OfflineDisk::with(dir, Some(MappedWindow::default()), Box::new(on_read))
    }
}

impl OfflineDisk<fn(u64)> {
    /// Opens the data directory for scattered reads, from any thread.
    pub(crate) fn for_lookups(dir: &Path) -> io::Result<OfflineDisk<fn(u64)>> {
        OfflineDisk::with(dir, None, drop)
    }
}

impl<F: FnMut(u64)> OfflineDisk<F> {
    fn with(dir: &Path, window: Option<MappedWindow>, on_read: F) -> io::Result<OfflineDisk<F>> {
        let (dir, files) = (DataDir::open(dir, PageCache::Use)?, BTreeMap::new());
        Ok(OfflineDisk { dir, files, window, opened: 0, completions: Vec::new(), on_read })
    }

    fn run(&mut self, op: Op) -> io::Result<Done> {
        match op {
            Op::Open { path, mode: OpenMode::Existing } => self.open_file(&path),
            Op::Read { file, offset, buf } => self.read(file, offset, buf),
            Op::Close { file } => self
                .files
                .remove(&file)
                .map(|_| Done::Nothing)
                .ok_or_else(|| data_dir::not_open(file)),
            Op::Sync { .. } | Op::SyncDir { .. } => Ok(Done::Nothing),
            Op::Open { mode: OpenMode::CreateNew, .. }
            | Op::Allocate { .. }
            | Op::Reserve { .. }
            | Op::Write { .. }
            | Op::Rename { .. }
            | Op::Remove { .. }
            | Op::MakeDir { .. } => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "the directory is open read-only",
            )),
        }
    }

    fn open_file(&mut self, name: &str) -> io::Result<Done> {
        path::check_file(name)?;
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let fd = fs::openat(&self.dir.root, name, flags, Mode::empty())?;
        let bytes = data_dir::file_bytes(&fd)?;
        // Drop cached pages: data that an earlier process wrote may never have reached the device
        // (pitfall P5).
        fs::fadvise(&fd, 0, None, fs::Advice::DontNeed)?;
        if self.window.is_none() {
            fs::fadvise(&fd, 0, None, fs::Advice::Random)?;
        }
        self.opened += 1;
        let file = FileId(self.opened);
        self.files.insert(file, OpenFile { id: file, fd, bytes });
        Ok(Done::Opened { file, bytes })
    }

    fn read(&mut self, file: FileId, offset: u64, mut buf: AlignedBuf) -> io::Result<Done> {
        let file = self.files.get(&file).ok_or_else(|| data_dir::not_open(file))?;
        let read = match &mut self.window {
            Some(window) => window.read(file, offset, buf.as_mut_slice())?,
            None => read_with_syscalls(&file.fd, offset, buf.as_mut_slice())?,
        };
        (self.on_read)(read as u64);
        Ok(Done::Read { buf, read })
    }
}

impl<F: FnMut(u64)> Disk for OfflineDisk<F> {
    fn submit(&mut self, _: Class, tag: Tag, op: Op) {
        let result = self.run(op);
        self.completions.push(Completion { tag, result });
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        out.append(&mut self.completions);
    }

    /// Never blocks, because every operation completes during submission.
    fn wait(&mut self, _: Option<Duration>) {}

    fn waker(&self) -> Arc<dyn Wake> {
        Arc::new(NoopWaker)
    }

    fn list(&mut self, dir: &str) -> io::Result<Vec<String>> {
        self.dir.list(dir)
    }

    fn backend(&self) -> &'static str {
        "offline"
    }

    fn is_direct(&self) -> bool {
        false
    }
}

struct NoopWaker;

impl Wake for NoopWaker {
    fn wake(&self) {}
}
