//! The process that serves a disk's contents as one FUSE file.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, Session,
    SessionACL, WriteFlags,
};
use parking_lot::{Condvar, Mutex};

use super::blocks::{Blocks, Loss};
use super::control::Control;

const DISK_BYTES: u64 = 4 << 30;
/// How long a power cut waits for a flush to interrupt.
const CUT_DELAY_MAX: Duration = Duration::from_millis(200);
const ATTRIBUTES_TTL: Duration = Duration::from_hours(1);

/// Serves the FUSE connection on stdout, and the commands of a [`Disk`](super::Disk) from the
/// socket on stdin, until that socket closes.
pub fn serve() -> io::Result<()> {
    let (device, mut config) = (Arc::new(Device::default()), Config::default());
    // One thread may be blocked in a flush.
    config.n_threads = Some(2);
    let (image, fuse) = (Image(Arc::clone(&device)), io::stdout().as_fd().try_clone_to_owned()?);
    let _session = Session::from_fd(image, fuse, SessionACL::All, config)?.spawn()?;
    let mut replies = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    for line in io::stdin().lines() {
        let command = Control::parse(&line?).ok_or(io::ErrorKind::InvalidInput)?;
        writeln!(replies, "{}", device.apply(command))?;
    }
    Ok(())
}

#[derive(Default)]
struct Device {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    blocks: Blocks,
    flush_delay: Duration,
    ignores_flushes: bool,
    power: Power,
}

#[derive(Clone, Copy, Default)]
enum Power {
    #[default]
    On,
    /// The power fails during the next flush that has something to write.
    Failing(Loss),
    /// The cut found `cached` blocks in the cache.
    Off { cached: u64 },
}

impl State {
    fn is_off(&self) -> bool {
        matches!(self.power, Power::Off { .. })
    }

    fn cut_power_if_failing(&mut self) {
        if let Power::Failing(loss) = self.power {
            self.power = Power::Off { cached: self.blocks.cut_power(loss) };
        }
    }
}

impl Device {
    /// Returns the number of blocks that the cut found in the cache, or 0 if the power is on.
    fn apply(&self, command: Control) -> u64 {
        let mut state = self.state.lock();
        match command {
            Control::DelayFlushes(delay) => state.flush_delay = delay,
            Control::IgnoreFlushes => state.ignores_flushes = true,
            Control::CutPower(loss) => {
                state.power = Power::Failing(loss);
                self.changed.wait_while_for(&mut state, |state| !state.is_off(), CUT_DELAY_MAX);
                state.cut_power_if_failing();
            }
            Control::RestorePower => state.power = Power::On,
        }
        self.changed.notify_all();
        if let Power::Off { cached } = state.power { cached } else { 0 }
    }

    #[expect(clippy::disallowed_methods, reason = "a real file system waits in real time")]
    fn flush(&self) -> Result<(), Errno> {
        let (start, mut state) = (Instant::now(), self.state.lock());
        while let Some(remaining) = state.flush_delay.checked_sub(start.elapsed()) {
            self.changed.wait_for(&mut state, remaining);
        }
        if !state.blocks.is_flushed() {
            state.cut_power_if_failing();
        }
        if state.is_off() {
            self.changed.notify_all();
            return Err(Errno::EIO);
        }
        if !state.ignores_flushes {
            state.blocks.flush();
        }
        Ok(())
    }
}

/// The FUSE file that holds a disk's contents.
struct Image(Arc<Device>);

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
        reply.attr(&ATTRIBUTES_TTL, &attributes);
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
        let state = self.0.state.lock();
        if state.is_off() {
            return reply.error(Errno::EIO);
        }
        reply.data(&state.blocks.read(offset, size as usize));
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
        let mut state = self.0.state.lock();
        if state.is_off() {
            return reply.error(Errno::EIO);
        }
        state.blocks.write(offset, data);
        reply.written(u32::try_from(data.len()).expect("a FUSE request has a 32-bit size"));
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        match self.0.flush() {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
        }
    }
}
