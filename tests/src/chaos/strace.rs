//! Injects delays and errors into the system calls of a running process, using `strace`.

use std::fs;
use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

use crate::cluster::until;

/// A fault in the disk system calls of a node. The node must use the system-call I/O backend, not
/// `io_uring`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Injection {
    /// Every disk write is delayed by 30 ms.
    SlowWrites,
    /// Every disk write and sync fails with `EIO`.
    FailingWrites,
    /// Every disk read fails with `EIO`.
    FailingReads,
    /// Every file rename blocks for ten minutes.
    StalledRenames,
}

impl Injection {
    /// The system calls to intercept and the action to inject, in `strace` syntax.
    fn rule(self) -> (&'static str, &'static str) {
        match self {
            Injection::SlowWrites => ("pwritev2", "delay_enter=30000"),
            Injection::FailingWrites => ("pwritev2,fdatasync,fsync", "error=EIO"),
            Injection::FailingReads => ("pread64", "error=EIO"),
            Injection::StalledRenames => ("/^rename", "delay_enter=600000000"),
        }
    }

    /// An `strace` command that injects this fault and logs the calls to `log`. The caller adds
    /// the target process.
    fn command(self, log: &Path) -> Command {
        let (calls, action) = self.rule();
        let mut command = Command::new("strace");
        command.args(["-f", "-qq", "-e", &format!("trace={calls}")]);
        command.args(["-e", &format!("inject={calls}:{action}")]).arg("-o").arg(log);
        command
    }
}

/// An `strace` process that injects faults into another process. Dropping the tracer detaches it,
/// and the traced process continues normally.
pub struct Tracer {
    strace: Strace,
    log: NamedTempFile,
}

struct Strace(Child);

impl Tracer {
    /// Attaches to a child of this process, and returns once all its threads are traced.
    pub async fn attach(pid: u32, injection: Injection) -> io::Result<Tracer> {
        let log = NamedTempFile::new()?;
        let mut command = injection.command(log.path());
        command.args(["-p", &pid.to_string()]);
        let quiet = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let tracer = Tracer { strace: Strace(quiet.spawn()?), log };
        until("strace has attached", async || is_traced(pid)).await;
        Ok(tracer)
    }

    /// Detaches and returns the number of calls that had a fault injected.
    pub fn injected_count(self) -> usize {
        let Tracer { strace, log } = self;
        // The log is complete only after `strace` has exited.
        drop(strace);
        let log = fs::read_to_string(log.path()).expect("the strace log is text");
        log.matches("(INJECTED)").count()
    }
}

/// Whether every live thread of a child process is traced.
fn is_traced(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("a child has a main thread");
    let status = |thread: fs::DirEntry| fs::read_to_string(thread.path().join("status"));
    // A thread that exits during the scan has no status file.
    let mut statuses = threads.flatten().filter_map(|thread| status(thread).ok());
    statuses.all(|status| !status.contains("TracerPid:\t0\n") || status.contains("State:\tZ"))
}

impl Drop for Strace {
    fn drop(&mut self) {
        let pid = Pid::from_raw(self.0.id().cast_signed()).expect("a child has a process id");
        // `strace` exits together with the traced process, so the signal may find no process.
        kill_process(pid, Signal::TERM).ok();
        self.0.wait().ok();
    }
}
