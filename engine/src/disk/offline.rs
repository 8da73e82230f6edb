//! A read-only backend for offline inspection of a data directory.
//!
//! Every operation completes during submission, and reads use a memory map, so no threads or ring
//! are needed. Syncs succeed without doing anything.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{self, Mode, OFlags};

use super::data_dir::{self, DataDir, PageCache};
use super::mapped::{OpenFile, Window};
use super::{Class, Completion, Disk, Done, FileId, Op, OpenMode, Tag, Wake, path};
use crate::buffer::AlignedBuf;

/// A [`Disk`] that serves reads and rejects all modifications.
pub struct OfflineDisk {
    dir: DataDir,
    files: BTreeMap<FileId, OpenFile>,
    window: Window,
    opened: u32,
    completions: Vec<Completion>,
    on_read: Box<dyn FnMut(u64)>,
}

impl OfflineDisk {
    /// Opens the data directory, which must exist. `on_read` receives the byte count of each read,
    /// for a progress bar.
    pub fn open(dir: &Path, on_read: impl FnMut(u64) + 'static) -> io::Result<OfflineDisk> {
        Ok(OfflineDisk {
            dir: DataDir::open(dir, PageCache::Use)?,
            files: BTreeMap::new(),
            window: Window::default(),
            opened: 0,
            completions: Vec::new(),
            on_read: Box::new(on_read),
        })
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
        self.opened += 1;
        let file = FileId(self.opened);
        self.files.insert(file, OpenFile { id: file, fd, bytes });
        Ok(Done::Opened { file, bytes })
    }

    fn read(&mut self, file: FileId, offset: u64, mut buf: AlignedBuf) -> io::Result<Done> {
        let file = self.files.get(&file).ok_or_else(|| data_dir::not_open(file))?;
        let read = self.window.read(file, offset, buf.as_mut_slice())?;
        (self.on_read)(read as u64);
        Ok(Done::Read { buf, read })
    }
}

impl Disk for OfflineDisk {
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
