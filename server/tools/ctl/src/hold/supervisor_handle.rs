//! The handle through which `holdfast lock`, `elect` and `session` control the supervisor: a child
//! process that owns the session.
//!
//! The supervisor keeps running when ctrl-Z stops its parent. If the parent is killed, the
//! supervisor kills the processes of the user's command. If the supervisor is killed or misses the
//! [`Deadline`], the parent kills them.

use std::ffi::{CStr, OsStr};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::process::{Child, Command};

use super::deadline::Deadline;
use super::{MARKER_VARIABLES, SUPERVISOR_FLAG};
use crate::connect::Target;
use crate::exec;
use crate::outcome::{Exit, Failure};
use crate::output::notice;

/// The process name of the supervisor, the helper process that owns the session. The name does not
/// contain `holdfast`, so that the supervisor survives `pkill -9 holdfast` and can still kill the
/// user's command.
pub(super) const PROCESS_NAME: &CStr = c"session-keeper";

pub(super) struct SupervisorHandle {
    process: Child,
    orders: OwnedWriteHalf,
    replies: Lines<BufReader<OwnedReadHalf>>,
    deadline: Deadline,
    /// Whether this process has seen the deadline pass. The supervisor can still move it later.
    was_overdue: bool,
}

impl SupervisorHandle {
    /// Starts the supervisor process with the same arguments as this process. `target` is sent
    /// through a socket, because it contains the password or token. Other processes could read it
    /// from arguments or the environment.
    pub(super) async fn start(target: &Target) -> Result<SupervisorHandle, Failure> {
        let failed = |error| Failure::failed(format!("cannot start the session keeper: {error}"));
        let (near, far) = std::os::unix::net::UnixStream::pair().map_err(failed)?;
        near.set_nonblocking(true).map_err(failed)?;
        let (replies, orders) = UnixStream::from_std(near).map_err(failed)?.into_split();
        let (deadline, timer) = Deadline::create().map_err(failed)?;
        let mut command = Command::from(exec::own_program()?);
        let mut arguments: Vec<_> = std::env::args_os().skip(1).collect();
        let options_end = arguments.iter().position(|argument| argument == "--");
        arguments.insert(options_end.unwrap_or(arguments.len()), SUPERVISOR_FLAG.into());
        command
            .arg0(OsStr::from_bytes(PROCESS_NAME.to_bytes()))
            .args(arguments)
            .stdin(OwnedFd::from(far))
            .stdout(timer)
            // Use a separate process group, so that terminal signals do not reach the new process,
            // which must keep the session alive.
            .process_group(0);
        // Remove the variables that mark a child command's descendants. This process may itself run
        // under another `holdfast lock`, whose supervisor kills every process with those variables.
        // The new supervisor must survive that, to clean up after its own command.
        for variable in MARKER_VARIABLES {
            command.env_remove(variable);
        }
        let process = command.spawn().map_err(failed)?;
        // Close this process's copy of the supervisor's socket, so that its exit is noticed.
        drop(command);
        let replies = BufReader::new(replies).lines();
        let mut supervisor =
            SupervisorHandle { process, orders, replies, deadline, was_overdue: false };
        supervisor
            .send(&serde_json::to_string(target).expect("a target consists of strings"))
            .await;
        Ok(supervisor)
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id().expect("only `end` reaps the supervisor")
    }

    /// Waits until the supervisor process has acquired the lock, leadership or session. Returns the
    /// fencing token or session id, or `None` if the supervisor reported an error and exited.
    pub(super) async fn number(&mut self) -> Option<u64> {
        self.replies.next_line().await.ok()??.parse().ok()
    }

    /// Tells the supervisor process, which owns the session, which process group to stop if the
    /// session is lost.
    pub(super) async fn guard(&mut self, group: Pid) {
        self.send(&group.as_raw_pid().to_string()).await;
    }

    /// Completes when the supervisor process exits or misses the deadline. The supervisor exits on
    /// its own only after it has lost the lock, leadership or session.
    pub(super) async fn failed(&mut self) {
        let exited = async { while let Ok(Some(_)) = self.replies.next_line().await {} };
        tokio::select! {
            () = exited => {}
            () = self.deadline.passed() => self.was_overdue = true,
        }
    }

    /// Whether the session may have expired, or was about to. Requires: [`Self::number`] has
    /// returned a number.
    pub(super) fn is_overdue(&mut self) -> bool {
        self.was_overdue |= self.deadline.has_passed();
        self.was_overdue
    }

    /// Tells the supervisor process to release the lock, leadership or session, or to leave the
    /// wait queue. Then waits for the supervisor to exit. Returns `None` on success. On failure,
    /// returns the exit code; the error has already been printed.
    pub(super) async fn end(mut self) -> Option<Exit> {
        self.send("").await;
        drop(self.orders);
        // A paused supervisor would never exit. Errors are ignored: it may have exited already.
        let pid = self.process.id().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        pid.and_then(|pid| kill_process(pid, Signal::CONT).ok());
        let code = self.process.wait().await.ok().and_then(|status| status.code());
        match code.and_then(|code| u8::try_from(code).ok()) {
            Some(0) => None,
            Some(code) => Some(Exit::Of(code)),
            None => {
                notice(
                    "error: the session keeper process was killed\n\
                     hint: stop any work that depends on the session, which expires after its \
                     TTL (--ttl)",
                );
                Some(Exit::Unavailable)
            }
        }
    }

    async fn send(&mut self, order: &str) {
        // Ignore write errors. They mean that the supervisor process has died, which the callers
        // detect when they wait for it.
        self.orders.write_all(format!("{order}\n").as_bytes()).await.ok();
    }
}
