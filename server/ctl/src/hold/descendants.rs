//! Finds the processes of the child command, all of which must be stopped when the session is lost.
//!
//! Most of them are in the command's process group. `timeout` and shells with job control create
//! their own groups, whose processes are identified by the environment variables that the command
//! was given. A process that has called `setsid` is assumed to be a deliberately started daemon,
//! and is left running.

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
    /// Tracks the command that leads `group` and was started with `variables`.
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
        // The Unix session id is 0 if the session leader is outside the container; `/proc` reports
        // 0 too.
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
        // The environment of another user's process is unreadable, and that process could not be
        // signaled anyway.
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        self.markers
            .iter()
            .all(|mark| environment.split(|byte| *byte == 0).any(|line| line == mark))
    }
}
