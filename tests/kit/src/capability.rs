//! Probes for what a test needs beyond Rust and a C compiler.
//!
//! A test never decides to skip from an error of the code under test, because it would then pass
//! when that code is broken. It asks [`require`] first, and treats every later error as a failure.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, thread};

use io_uring::IoUring;

use crate::tool::{NAMESPACES, USER_NAMESPACES, run};

/// If this variable is `1`, a missing capability fails the test. The gate sets it, and the tests of
/// the Python client follow it too.
pub const NO_SKIPS: &str = "HOLDFAST_TEST_EXTRAS";

/// Something that not every machine or user has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Capability {
    /// The right to act as other users.
    Root,
    /// An io_uring of Linux 5.13 or later.
    IoUring,
    /// Access to the FUSE device.
    Fuse,
    /// The right to mount files through loop devices.
    LoopDevices,
    /// Private network, mount and PID namespaces, and the `ip` program.
    Namespaces,
    /// A rootless container: private user and PID namespaces.
    UserNamespaces,
    /// A cgroup controller that can throttle block I/O.
    IoThrottling,
    /// Seccomp notifications of Linux 5.9 or later, with which a test answers its own system calls.
    SeccompNotifications,
    /// Transparent huge pages that the kernel has, and that no parent process has disabled.
    HugePages,
    /// An `strace` that may inject faults into system calls.
    Strace,
    /// An executable on the `PATH`, or at an absolute path.
    Program(&'static str),
}

/// Returns whether this process has `capability`. If it does not, reports that the calling test is
/// skipped, or panics if `HOLDFAST_TEST_EXTRAS` is `1`.
#[must_use = "the test must return if the capability is missing"]
pub fn require(capability: Capability) -> bool {
    let may_skip = env::var_os(NO_SKIPS).is_none_or(|value| value != "1");
    // The test harness would hide the output of `eprintln!`, because a skipped test passes.
    require_with(capability, may_skip, &mut io::stderr())
}

fn require_with(capability: Capability, may_skip: bool, report: &mut dyn Write) -> bool {
    let Err(reason) = capability.probe() else { return true };
    let test = thread::current().name().unwrap_or("a test").to_owned();
    assert!(may_skip, "{test} needs {capability:?}, and {NO_SKIPS}=1 forbids a skip: {reason}");
    let line = format!("skipped: {test} needs {capability:?}: {reason}\n");
    report.write_all(line.as_bytes()).ok();
    false
}

impl Capability {
    fn probe(self) -> Result<(), String> {
        let unshare = || Command::new("unshare");
        match self {
            // User 0 of a rootless container cannot give files away.
            Capability::Root => tempfile::tempfile()
                .and_then(|file| fchown(&file, Some(1), Some(1)).and(fchown(&file, Some(2), None)))
                .map_err(|error| format!("cannot change the owner of a file: {error}")),
            Capability::IoUring => match IoUring::new(1) {
                Ok(ring) if ring.params().is_feature_resource_tagging() => Ok(()),
                Ok(_) => Err("the kernel is older than Linux 5.13".to_owned()),
                Err(error) => Err(format!("cannot create a ring: {error}")),
            },
            Capability::Fuse => open_for_writing("/dev/fuse"),
            Capability::LoopDevices => open_for_writing("/dev/loop-control")
                .and_then(|()| run(unshare().args(["--mount", "losetup", "--find"]))),
            Capability::Namespaces => {
                run(unshare().args(NAMESPACES).args(["ip", "link", "set", "lo", "up"]))
            }
            Capability::UserNamespaces => run(unshare().args(USER_NAMESPACES).arg("true")),
            Capability::IoThrottling => io_throttling(),
            Capability::SeccompNotifications => seccomp_notifications(),
            Capability::HugePages => huge_pages(),
            Capability::Strace => {
                run(Command::new("strace").args(["-qq", "-e", "inject=fsync:error=EIO", "true"]))
            }
            Capability::Program(name) => program(name),
        }
    }
}

fn open_for_writing(path: &str) -> Result<(), String> {
    let opened = File::options().read(true).write(true).open(path);
    opened.map(drop).map_err(|error| format!("cannot open {path}: {error}"))
}

fn io_throttling() -> Result<(), String> {
    // cgroup v1 has a separate hierarchy for each controller.
    if Path::new("/sys/fs/cgroup/blkio").is_dir() {
        return open_for_writing("/sys/fs/cgroup/blkio/blkio.throttle.write_bps_device");
    }
    let path = "/sys/fs/cgroup/cgroup.subtree_control";
    open_for_writing(path)?;
    let controllers = fs::read_to_string(path).unwrap_or_default();
    let has_io = controllers.split_whitespace().any(|name| name == "io");
    if has_io { Ok(()) } else { Err(format!("{path} does not list `io`")) }
}

fn seccomp_notifications() -> Result<(), String> {
    let read = |path| fs::read_to_string(path).map_err(|error| format!("{path}: {error}"));
    let has_action = read("/proc/sys/kernel/seccomp/actions_avail")?.contains("user_notif");
    // This field appeared in Linux 5.9.
    let is_recent = read("/proc/self/status")?.contains("Seccomp_filters:");
    if has_action && is_recent { Ok(()) } else { Err("the kernel lacks them".to_owned()) }
}

fn huge_pages() -> Result<(), String> {
    // This field shows the flag that children inherit, whatever the system-wide mode is.
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let is_enabled = status.contains("THP_enabled:\t1");
    if is_enabled { Ok(()) } else { Err("they are disabled for this process".to_owned()) }
}

fn program(name: &str) -> Result<(), String> {
    let is_executable = |path: PathBuf| {
        fs::metadata(path).is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
    };
    let path = env::var_os("PATH").unwrap_or_default();
    let is_found = env::split_paths(&path).map(|dir| dir.join(name)).any(is_executable);
    if is_found { Ok(()) } else { Err("not found on the PATH".to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MISSING: Capability = Capability::Program("no-such-program");

    #[test]
    fn present_capability_is_not_reported() {
        let mut report = Vec::new();
        assert!(require_with(Capability::Program("sh"), false, &mut report));
        assert!(report.is_empty());
    }

    #[test]
    fn skip_is_reported_with_the_test_and_the_capability() {
        let mut report = Vec::new();
        assert!(!require_with(MISSING, true, &mut report));
        let report = String::from_utf8(report).unwrap();
        let test = thread::current().name().unwrap().to_owned();
        assert!(report.starts_with(&format!("skipped: {test} needs {MISSING:?}")), "{report}");
    }

    #[test]
    #[should_panic(expected = "forbids a skip")]
    fn missing_capability_fails_where_skips_are_forbidden() {
        require_with(MISSING, false, &mut io::sink());
    }
}
