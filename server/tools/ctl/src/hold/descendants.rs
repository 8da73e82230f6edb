//! Finds all processes of the child command, so that they can be stopped when the holdfast session
//! is lost.
//!
//! Most of these processes are in the command's process group. `timeout` and shells with job
//! control create their own groups. Processes in those groups are recognized by the environment
//! variables that they inherit from the command. A process that has called `setsid` is assumed to
//! be a deliberately started daemon, and is left running.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;

use nix::unistd::{Pid as Id, getsid};
use rustix::process::{Pid, Signal, kill_process_group};

use super::Variables;
use super::process::Process;

pub(super) struct Descendants {
    group: Pid,
    /// The `NAME=value` entries that identify the command's descendants in `/proc/PID/environ`.
    markers: Vec<Vec<u8>>,
}

impl Descendants {
    /// Creates a tracker for the processes of a child command. `group` is the command's process
    /// group, and `variables` are the environment variables that were added for it.
    pub(super) fn new(group: Pid, variables: &Variables) -> Descendants {
        let markers = variables.iter();
        let markers =
            markers.map(|(name, value)| [name.as_bytes(), b"=", value.as_bytes()].concat());
        Descendants { group, markers: markers.collect() }
    }

    /// Whether the child command or any of its descendants is still running.
    pub(super) fn is_running(&self) -> bool {
        !self.groups().is_empty()
    }

    pub(super) fn signal(&self, signal: Signal) {
        for group in self.groups() {
            // Ignore errors: the group may have exited already.
            Pid::from_raw(group).and_then(|group| kill_process_group(group, signal).ok());
        }
    }

    /// The process groups that contain a running process of the command.
    fn groups(&self) -> BTreeSet<i32> {
        // `getsid` gives 0 if the leader of the Unix session is outside this container. `/proc`
        // then reports 0 too, so the ids still match.
        let session = getsid(None).map_or(0, Id::as_raw);
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let processes = entries.filter_map(|entry| {
            let pid = entry.file_name().to_str()?.parse::<i32>().ok()?;
            Some((pid, Process::of(pid)?))
        });
        processes
            .filter(|(_, process)| process.session == session && !process.is_zombie)
            .filter(|(pid, process)| {
                process.group == self.group.as_raw_pid() || self.is_marked(*pid)
            })
            .map(|(_, process)| process.group)
            // Signaling group 1 means `kill(-1)`, which would signal every process.
            .filter(|group| *group > 1)
            .collect()
    }

    fn is_marked(&self, pid: i32) -> bool {
        // Treat an unreadable environment as empty. It belongs to another user's process, which
        // could not be signaled anyway.
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        self.markers
            .iter()
            .all(|mark| environment.split(|byte| *byte == 0).any(|line| line == mark))
    }
}
