//! System calls of a running process that are slow or fail, by `strace`.

use std::fs;
use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

use crate::cluster::{PATIENCE, POLL};

/// What happens to the calls by which the system-call backend reaches the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Injection {
    /// Every write takes 30 ms longer.
    SlowWrites,
    /// Every write and sync fails.
    FailingWrites,
    /// Every read fails.
    FailingReads,
    /// No file gets another name for ten minutes.
    StalledRenames,
}

impl Injection {
    /// Which calls, and what happens to them, in the words of `strace`.
    fn rule(self) -> (&'static str, &'static str) {
        match self {
            Injection::SlowWrites => ("pwritev2", "delay_enter=30000"),
            Injection::FailingWrites => ("pwritev2,fdatasync,fsync", "error=EIO"),
            Injection::FailingReads => ("pread64", "error=EIO"),
            Injection::StalledRenames => ("/^rename", "delay_enter=600000000"),
        }
    }

    /// An `strace` that does it and notes those calls in `notes`, without whom to do it to.
    fn command(self, notes: &Path) -> Command {
        let (calls, harm) = self.rule();
        let mut command = Command::new("strace");
        command.args(["-f", "-qq", "-e", &format!("trace={calls}")]);
        command.args(["-e", &format!("inject={calls}:{harm}")]).arg("-o").arg(notes);
        command
    }
}

/// A tracer of one process. The process goes on as it was when this value is dropped.
pub struct Tracer {
    strace: Strace,
    notes: NamedTempFile,
}

struct Strace(Child);

impl Tracer {
    /// Whether there is a tracer here that can do it.
    pub fn is_there() -> bool {
        let mut command = Injection::SlowWrites.command(Path::new("/dev/null"));
        command.arg("true").output().is_ok_and(|output| output.status.success())
    }

    /// Takes hold of a child of this process, and returns when it has all of its threads.
    pub async fn attach(pid: u32, injection: Injection) -> io::Result<Tracer> {
        let notes = NamedTempFile::new()?;
        let mut command = injection.command(notes.path());
        command.args(["-p", &pid.to_string()]);
        let quiet = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let tracer = Tracer { strace: Strace(quiet.spawn()?), notes };
        let takes_hold = async {
            while !is_held(pid) {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(PATIENCE, takes_hold).await?;
        Ok(tracer)
    }

    /// Ends, and tells how many calls were slow or have failed.
    pub fn harmed(self) -> usize {
        let Tracer { strace, notes } = self;
        // All is written when it has ended.
        drop(strace);
        let notes = fs::read_to_string(notes.path()).expect("the notes are text");
        notes.matches("(INJECTED)").count()
    }
}

/// Whether every thread of a child has a tracer. One that has ended needs none.
fn is_held(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("a child has a main thread");
    let status = |thread: fs::DirEntry| fs::read_to_string(thread.path().join("status"));
    // A thread that ends meanwhile has no status.
    let mut statuses = threads.flatten().filter_map(|thread| status(thread).ok());
    statuses.all(|status| !status.contains("TracerPid:\t0\n") || status.contains("State:\tZ"))
}

impl Drop for Strace {
    fn drop(&mut self) {
        let pid = Pid::from_raw(self.0.id().cast_signed()).expect("a child has a process id");
        // It has ended by itself if the traced process did.
        kill_process(pid, Signal::TERM).ok();
        self.0.wait().ok();
    }
}
