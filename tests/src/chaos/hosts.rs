//! The hosts that the nodes run on. Every node has its own host, and three hosts support an extra
//! fault:
//!
//! | node | has |
//! | --- | --- |
//! | 1 | a small data disk |
//! | 2 | the system-call backend, whose calls can be delayed or failed |
//! | 3 | an adjustable wall clock |

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use kit::cluster::Site;
use kit::network;
use kit::small_disk::SmallDisk;
use kit::{Capability, require};
use tempfile::TempDir;

use super::wall_clock::WallClock;

/// The id of the node whose data is on a small disk that a fault can fill.
pub const SMALL_DISK: u64 = 1;
/// The id of the node whose disk system calls `strace` can delay or fail.
pub const TRACED: u64 = 2;
/// The id of the node whose wall clock a fault can adjust.
pub const SKEWED_CLOCK: u64 = 3;

const DISK_BYTES: u64 = 192 << 20;

/// The fault injection facilities of the hosts, limited to the tools installed on this machine.
pub struct Hosts {
    /// The temporary directory for the file that holds the wall clock offset. `libfaketime` reads
    /// that file.
    _dir: TempDir,
    /// The small disk that the full-disk fault fills, if it could be mounted.
    pub disk: Option<SmallDisk>,
    /// Whether `strace` is available to delay or fail a node's disk system calls.
    pub has_tracer: bool,
    /// The adjustable wall clock of one node, if `faketime` is installed.
    pub clock: Option<WallClock>,
}

impl Hosts {
    /// Probes for `faketime`, `strace` and a mountable small disk, and reports which faults are
    /// skipped because one of them is missing.
    pub fn new() -> Hosts {
        let dir = kit::scratch::dir();
        let clock = require(Capability::Program("faketime")).then(|| WallClock::new(dir.path()));
        let has_tracer = require(Capability::Strace);
        Hosts { _dir: dir, disk: SmallDisk::mount(DISK_BYTES), has_tracer, clock }
    }
}

impl Default for Hosts {
    fn default() -> Hosts {
        Hosts::new()
    }
}

impl Site for Hosts {
    fn address(&self, id: u64) -> Ipv4Addr {
        network::address(id)
    }

    fn command(&self, id: u64, program: &Path) -> Command {
        let mut command = network::command(id, program);
        if let Some(clock) = self.clock.as_ref().filter(|_| id == SKEWED_CLOCK) {
            clock.apply_to(&mut command);
        }
        command
    }

    fn flags(&self, id: u64) -> &[&str] {
        if id == TRACED { &["--insecure", "--io", "syscall"] } else { &["--insecure"] }
    }

    fn data(&self, id: u64) -> Option<PathBuf> {
        let disk = self.disk.as_ref().filter(|_| id == SMALL_DISK)?;
        Some(disk.path().join("node"))
    }
}
