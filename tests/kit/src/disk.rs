//! Disks with a volatile write cache, whose flushes can be delayed and whose power can be cut.
//!
//! ```text
//! node ── ext4 or XFS ── loop device ── FUSE file ── disk server, blocks in memory
//! ```
//!
//! The faults lie below the file system, so they are the same for every program and every way to do
//! I/O, including io_uring. The loop device serves one request at a time: reads and writes wait
//! behind a slow flush.
//!
//! The server of a FUSE file must never wait for the file system on top of it, or not even SIGKILL
//! could end it. It therefore runs as a separate process, in a mount namespace without that file
//! system. If it dies, all I/O fails, and the kernel can release the mounts and the loop device.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use self::control::Control;
use crate::Capability;
use crate::tool::run;

mod blocks;
mod control;
mod server;

pub use self::blocks::Loss;
pub use self::server::serve;

/// Mounts the FUSE connection on stdin as one regular file.
const MOUNT_FUSE: &str = "--internal-only --no-canonicalize -t fuse \
                          -o fd=0,rootmode=100600,user_id=0,group_id=0,allow_other disk";

/// A killed process's io_uring keeps its files open for a moment, so unmounting is retried.
const UNMOUNT_ATTEMPTS: u32 = 3_000;
const UNMOUNT_BACKOFF: Duration = Duration::from_millis(10);

/// The file system on a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileSystem {
    /// ext4 with a journal.
    Ext4,
    /// ext4 on which one `fsync` costs one flush. It does not survive a power cut.
    Ext4WithoutJournal,
    /// XFS.
    Xfs,
}

impl FileSystem {
    /// What a disk with this file system needs from the machine.
    pub fn needs(self) -> [Capability; 3] {
        [Capability::Fuse, Capability::LoopDevices, Capability::Program(self.mkfs().0)]
    }

    /// The program that creates the file system, and its arguments.
    fn mkfs(self) -> (&'static str, &'static str) {
        match self {
            // With metadata checksums, ext4 refuses to mount if its superblock is torn.
            FileSystem::Ext4 => (
                "mkfs.ext4",
                "-q -m 0 -N 4096 -E nodiscard -O ^metadata_csum,^resize_inode -J size=16",
            ),
            FileSystem::Ext4WithoutJournal => {
                ("mkfs.ext4", "-q -m 0 -N 4096 -E nodiscard -O ^has_journal,^resize_inode")
            }
            FileSystem::Xfs => ("mkfs.xfs", "-q -K"),
        }
    }

    /// The arguments of `mount`. With `loop`, it takes a free loop device, which the kernel
    /// releases together with the mount.
    fn mount_arguments(self) -> &'static str {
        match self {
            FileSystem::Ext4 | FileSystem::Ext4WithoutJournal => "-t ext4 -o loop,noinit_itable",
            FileSystem::Xfs => "-t xfs -o loop",
        }
    }
}

/// A mounted disk.
pub struct Disk {
    file_system: FileSystem,
    image: PathBuf,
    mounted: PathBuf,
    is_mounted: bool,
    server: Child,
    control: UnixStream,
}

impl Disk {
    /// Creates and mounts `count` disks in `dir`. With `server_argument`, this executable must call
    /// [`serve`].
    ///
    /// Requires: this process has private mount and PID namespaces, so that the mounts, the loop
    /// devices and the servers end with it, however it exits. It has no other disks.
    pub fn mount_all(
        dir: &Path,
        count: usize,
        file_system: FileSystem,
        server_argument: &str,
    ) -> io::Result<Vec<Disk>> {
        // All servers start first, so that their mount namespaces contain none of the file systems.
        let start = |number| {
            Disk::start_server(&dir.join(format!("disk-{number}")), file_system, server_argument)
        };
        let mut disks = (0..count).map(start).collect::<io::Result<Vec<Disk>>>()?;
        // Formatting waits for a server, which has left this namespace by then.
        let (program, arguments) = file_system.mkfs();
        for disk in &disks {
            tool(program, arguments, &[&disk.image])?;
            File::open(&disk.image)?.sync_all()?;
        }
        disks.iter_mut().try_for_each(Disk::mount)?;
        Ok(disks)
    }

    fn start_server(mounted: &Path, file_system: FileSystem, argument: &str) -> io::Result<Disk> {
        let image = mounted.with_extension("image");
        fs::create_dir(mounted)?;
        fs::write(&image, "")?;
        let device = File::options().read(true).write(true).open("/dev/fuse")?;
        let mut mount = Command::new("mount");
        mount.args(MOUNT_FUSE.split_whitespace()).arg(&image).stdin(device.try_clone()?);
        run(&mut mount).map_err(io::Error::other)?;
        let (control, commands) = UnixStream::pair()?;
        let mut server = Command::new("unshare");
        server.arg("--mount").arg(std::env::current_exe()?).arg(argument);
        let server = server.stdin(OwnedFd::from(commands)).stdout(device).spawn()?;
        let mounted = mounted.to_owned();
        Ok(Disk { file_system, image, mounted, is_mounted: false, server, control })
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.mounted
    }

    /// Whether the file system recovers from a torn block. XFS takes the age of a directory block
    /// from its first sector, and so may replay its log onto a mix of two versions.
    pub fn survives_torn_blocks(&self) -> bool {
        self.file_system == FileSystem::Ext4
    }

    /// Sets the duration of every flush, including one in progress.
    pub fn delay_flushes(&self, delay: Duration) -> io::Result<()> {
        self.send(Control::DelayFlushes(delay)).map(drop)
    }

    /// Makes the disk acknowledge all later flushes without making anything durable.
    pub fn ignore_flushes(&self) -> io::Result<()> {
        self.send(Control::IgnoreFlushes).map(drop)
    }

    /// Cuts the power at the worst moment, just before a flush, or after 200 ms without one. `loss`
    /// decides what remains of the cache, and all I/O fails until [`Disk::restore_power`]. Returns
    /// the number of blocks that were in the cache.
    pub fn cut_power(&self, loss: Loss) -> io::Result<u64> {
        self.send(Control::CutPower(loss))
    }

    /// Discards what the kernel has cached, and mounts what survived the power cut.
    ///
    /// Requires: the processes that used the disk have exited.
    pub fn restore_power(&mut self) -> io::Result<()> {
        self.unmount()?;
        self.send(Control::RestorePower)?;
        self.mount()
    }

    /// Returns the server's reply, once the command has taken effect.
    fn send(&self, command: Control) -> io::Result<u64> {
        (&self.control).write_all(format!("{command}\n").as_bytes())?;
        let mut reply = String::new();
        BufReader::new(&self.control).read_line(&mut reply)?;
        reply.trim_end().parse().map_err(|_| io::Error::other("the disk server has exited"))
    }

    fn mount(&mut self) -> io::Result<()> {
        tool("mount", self.file_system.mount_arguments(), &[&self.image, &self.mounted])?;
        self.is_mounted = true;
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "a busy mount can only be polled")]
    fn unmount(&mut self) -> io::Result<()> {
        let mut attempts = 0;
        while let Err(error) = tool("umount", "", &[&self.mounted]) {
            attempts += 1;
            if attempts == UNMOUNT_ATTEMPTS {
                return Err(error);
            }
            std::thread::sleep(UNMOUNT_BACKOFF);
        }
        self.is_mounted = false;
        Ok(())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Unmounting lets the owner remove the directory. If a step fails, the mounts still end
        // with their namespace.
        self.delay_flushes(Duration::ZERO).ok();
        if self.is_mounted {
            tool("umount", "--lazy", &[&self.mounted]).ok();
        }
        self.server.kill().ok();
        self.server.wait().ok();
        tool("umount", "--lazy --no-canonicalize", &[&self.image]).ok();
    }
}

fn tool(program: &str, arguments: &str, paths: &[&Path]) -> io::Result<()> {
    let mut command = Command::new(program);
    run(command.args(arguments.split_whitespace()).args(paths)).map_err(io::Error::other)
}
