//! Disks whose flushes can be delayed or blocked.
//!
//! ```text
//! node ── ext4 ── loop device ── FUSE file ── `holdfast-bench degraded-disk`, blocks in memory
//! ```
//!
//! The fault lies below the file system, so it is the same for every system and every way to do
//! I/O, including io_uring. The file system has no journal, so one `fsync` costs one flush. The
//! loop device serves one request at a time: reads and writes wait behind a slow flush.
//!
//! The server of a FUSE file must never wait for the file system on top of it, or not even SIGKILL
//! could end it. It therefore runs as a separate process, in a mount namespace without that file
//! system. If it dies, all I/O fails, and the kernel can release the mounts and the loop device.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Config, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, Session, SessionACL,
    WriteFlags,
};
use parking_lot::{Condvar, Mutex};

use super::tool::{failure, run, this_program};
use crate::clock::Clock;
use crate::error::Error;

/// The flush delay of a disk that hangs. No run lasts this long.
pub(super) const HUNG: Duration = Duration::from_hours(1);

const DISK_BYTES: u64 = 4 << 30;
const BLOCK_BYTES: usize = 4096;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
/// Mounts the FUSE connection on stdin as one regular file.
const FUSE_OPTIONS: &str = "fd=0,rootmode=100600,user_id=0,group_id=0,allow_other";
const FILLER: &str = "filler";

/// A mounted disk. Requires: this process has a private mount namespace.
pub(super) struct Disk {
    image: PathBuf,
    mounted: PathBuf,
    server: Child,
}

impl Disk {
    /// Creates and mounts `count` disks in `dir`.
    pub(super) fn mount_all(dir: &Path, count: usize) -> Result<Vec<Disk>, Error> {
        // All servers start first, so that their mount namespaces contain none of the file systems.
        let disks = (0..count).map(|number| Disk::serve(&dir.join(format!("disk-{number}"))));
        let disks = disks.collect::<Result<Vec<Disk>, Error>>()?;
        // Formatting waits for a server, which has left this namespace by then.
        for Disk { image, .. } in &disks {
            let features = ["-O", "^has_journal,^resize_inode", "-E", "nodiscard", "-N", "4096"];
            run(Command::new("mkfs.ext4").args(["-q", "-m", "0"]).args(features).arg(image))?;
        }
        for Disk { image, mounted, .. } in &disks {
            run(Command::new("mount")
                .args(["-t", "ext4", "-o", "loop,noinit_itable"])
                .args([image, mounted]))?;
        }
        Ok(disks)
    }

    fn serve(mounted: &Path) -> Result<Disk, Error> {
        let (image, fuse) = (mounted.with_extension("image"), Path::new("/dev/fuse"));
        fs::create_dir(mounted)
            .and_then(|()| fs::write(&image, ""))
            .map_err(Error::file(mounted))?;
        let device =
            File::options().read(true).write(true).open(fuse).map_err(Error::file(fuse))?;
        let mut mount = Command::new("mount");
        mount.args([
            "--internal-only",
            "--no-canonicalize",
            "-t",
            "fuse",
            "-o",
            FUSE_OPTIONS,
            "disk",
        ]);
        run(mount.arg(&image).stdin(device.try_clone().map_err(Error::file(fuse))?))?;
        let mut server = Command::new("unshare");
        server.arg("--mount").arg(this_program()?).arg("degraded-disk");
        let server = server.stdin(Stdio::piped()).stdout(device).spawn();
        Ok(Disk { image, mounted: mounted.to_owned(), server: server.map_err(failure("unshare"))? })
    }

    /// The mount point.
    pub(super) fn path(&self) -> &Path {
        &self.mounted
    }

    /// Sets the duration of every flush, including one in progress.
    pub(super) fn delay_flushes(&self, delay: Duration) -> Result<(), Error> {
        let mut control = self.server.stdin.as_ref().expect("the stream is piped");
        writeln!(control, "{}", delay.as_millis()).map_err(failure("the disk server"))
    }

    /// Takes all free space.
    pub(super) fn fill(&self) -> Result<(), Error> {
        ::tests::small_disk::fill(&self.mounted.join(FILLER)).map_err(Error::file(&self.mounted))
    }

    /// Returns the space that [`Disk::fill`] took, if any.
    pub(super) fn free(&self) -> Result<(), Error> {
        let filler = self.mounted.join(FILLER);
        if filler.exists() {
            fs::remove_file(&filler).map_err(Error::file(&filler))
        } else {
            Ok(())
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // An orderly unmount only keeps I/O errors out of the kernel's log. If a step fails, the
        // mounts still end with their namespace.
        self.delay_flushes(Duration::ZERO).ok();
        run(Command::new("umount").arg(&self.mounted)).ok();
        self.server.kill().ok();
        self.server.wait().ok();
    }
}

/// Serves the FUSE connection on stdout until stdin closes. Each line of stdin sets the duration of
/// a flush in milliseconds.
pub fn serve_disk() -> Result<(), Error> {
    let serve = || -> io::Result<()> {
        let (delay, mut config) = (Arc::new(FlushDelay::default()), Config::default());
        // One thread may be blocked in a flush.
        config.n_threads = Some(2);
        let image = Image { blocks: Mutex::default(), delay: Arc::clone(&delay) };
        let device = io::stdout().as_fd().try_clone_to_owned()?;
        let _session = Session::from_fd(image, device, SessionACL::All, config)?.spawn()?;
        for line in io::stdin().lines() {
            delay.set(Duration::from_millis(line?.parse().map_err(io::Error::other)?));
        }
        Ok(())
    };
    serve().map_err(failure("the disk server"))
}

/// The FUSE file that holds a disk's contents.
struct Image {
    blocks: Mutex<Blocks>,
    delay: Arc<FlushDelay>,
}

impl Filesystem for Image {
    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = FileAttr {
            ino,
            size: DISK_BYTES,
            blocks: DISK_BYTES / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            flags: 0,
            blksize: 0,
        };
        reply.attr(&HUNG, &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_NOFLUSH);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        reply.data(&self.blocks.lock().read(offset, size as usize));
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.blocks.lock().write(offset, data);
        reply.written(u32::try_from(data.len()).expect("a FUSE request has a 32-bit size"));
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.delay.wait();
        reply.ok();
    }
}

#[derive(Default)]
struct FlushDelay {
    delay: Mutex<Duration>,
    changed: Condvar,
}

impl FlushDelay {
    fn set(&self, delay: Duration) {
        *self.delay.lock() = delay;
        self.changed.notify_all();
    }

    fn wait(&self) {
        let (clock, mut delay) = (Clock::start(), self.delay.lock());
        while let Some(remaining) = delay.checked_sub(clock.elapsed()) {
            self.changed.wait_for(&mut delay, remaining);
        }
    }
}

/// A sparse array of bytes. Blocks that have only ever held zeros take no memory.
#[derive(Default)]
struct Blocks(BTreeMap<u64, Box<[u8; BLOCK_BYTES]>>);

impl Blocks {
    fn read(&self, offset: u64, length: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let (number, start, count) = locate(offset + bytes.len() as u64, length - bytes.len());
            let block = self.0.get(&number).map_or(&ZEROS, |block| block);
            bytes.extend_from_slice(&block[start..start + count]);
        }
        bytes
    }

    fn write(&mut self, mut offset: u64, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (number, start, count) = locate(offset, bytes.len());
            let (part, rest) = bytes.split_at(count);
            if self.0.contains_key(&number) || part != &ZEROS[..count] {
                let block = self.0.entry(number).or_insert_with(|| Box::new(ZEROS));
                block[start..start + count].copy_from_slice(part);
            }
            (offset, bytes) = (offset + count as u64, rest);
        }
    }
}

/// Returns the number of the block at `offset`, the position within the block, and the number of
/// bytes up to `length` or the end of the block.
fn locate(offset: u64, length: usize) -> (u64, usize, usize) {
    let start = usize::try_from(offset % BLOCK_BYTES as u64).expect("a block is small");
    (offset / BLOCK_BYTES as u64, start, length.min(BLOCK_BYTES - start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_across_blocks_reads_back_and_zeros_overwrite_it() {
        let mut blocks = Blocks::default();
        blocks.write(0, &vec![0; 10 * BLOCK_BYTES]);
        assert!(blocks.0.is_empty());
        blocks.write(4094, b"abcd");
        assert_eq!(blocks.read(4093, 6), b"\0abcd\0");
        blocks.write(4095, b"\0\0");
        assert_eq!(blocks.read(4093, 6), b"\0a\0\0d\0");
    }
}
