//! Finds out how much of the output on stdout has arrived at its destination.
#![expect(unsafe_code, reason = "no library wraps the ioctl for a socket's send queue")]

use std::ffi::c_int;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fdatasync, fstat};
use rustix::io::{Errno, ioctl_fionread};
use rustix::ioctl::{Getter, Opcode, ioctl};
use rustix::stdio::stdout;

use crate::outcome::Failure;

/// The same on x86-64 and arm64.
const SIOCOUTQ: Opcode = 0x5411;

/// What stdout is connected to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Destination {
    Pipe,
    /// Node.js and ksh connect their child processes with sockets instead of pipes.
    Socket,
    File,
    /// A terminal or another device, which has received whatever was written to it.
    Device,
}

impl Destination {
    pub(super) fn of_stdout() -> Destination {
        match fstat(stdout()).map(|stat| FileType::from_raw_mode(stat.st_mode)) {
            Ok(FileType::Fifo) => Destination::Pipe,
            Ok(FileType::Socket) => Destination::Socket,
            Ok(FileType::RegularFile) => Destination::File,
            _ => Destination::Device,
        }
    }

    /// Whether the output waits in a buffer until another program reads it.
    pub(super) fn is_buffered(self) -> bool {
        matches!(self, Destination::Pipe | Destination::Socket)
    }

    /// Returns an upper bound of the written bytes that the other program has not read, which is 0
    /// once it has read all. Returns `None` if the number can no longer be known.
    pub(super) fn unread_bytes(self) -> Option<u64> {
        match self {
            Destination::Pipe => ioctl_fionread(stdout()).ok(),
            // Closing a socket discards its unread bytes, so an empty queue then proves nothing.
            Destination::Socket => queued_bytes().filter(|_| !is_hung_up()),
            Destination::File | Destination::Device => Some(0),
        }
    }

    /// Makes the output in a file durable, so that a power cut cannot take back committed lines.
    pub(super) fn sync(self) -> Result<(), Failure> {
        match (self == Destination::File).then(|| fdatasync(stdout())) {
            // Some file systems cannot sync.
            None | Some(Ok(()) | Err(Errno::INVAL)) => Ok(()),
            Some(Err(error)) => Err(Failure::failed(format!("cannot write to stdout: {error}"))),
        }
    }
}

fn queued_bytes() -> Option<u64> {
    // SAFETY: `SIOCOUTQ` is a valid opcode, and its result has the type `c_int`.
    let getter = unsafe { Getter::<SIOCOUTQ, c_int>::new() };
    // SAFETY: stdout is a socket, for which `SIOCOUTQ` only writes that result.
    let queued = unsafe { ioctl(stdout(), getter) };
    u64::try_from(queued.ok()?).ok()
}

fn is_hung_up() -> bool {
    let stdout = stdout();
    poll(&mut [PollFd::new(&stdout, PollFlags::empty())], Some(&Timespec::default())) != Ok(0)
}
