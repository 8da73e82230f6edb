//! The handle through which `holdfast lock`, `elect` and `session` control the supervisor: a child
//! process that owns the session.
//!
//! The supervisor keeps running when ctrl-Z stops its parent. If the parent is killed, the
//! supervisor kills the processes of the user's command.

use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;

use rustix::process::Pid;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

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
    parent_pipe: ChildStdin,
    replies: Lines<BufReader<ChildStdout>>,
}

impl SupervisorHandle {
    /// Starts the supervisor process with the same arguments as this process. `target` is sent
    /// through a pipe, because it contains the password or token. Other processes could read it
    /// from arguments or the environment.
    pub(super) async fn start(target: &Target) -> Result<SupervisorHandle, Failure> {
        let mut command = Command::from(exec::own_program()?);
        let mut arguments: Vec<_> = std::env::args_os().skip(1).collect();
        let options_end = arguments.iter().position(|argument| argument == "--");
        arguments.insert(options_end.unwrap_or(arguments.len()), SUPERVISOR_FLAG.into());
        command
            .arg0(OsStr::from_bytes(PROCESS_NAME.to_bytes()))
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // Use a separate process group, so that terminal signals do not reach the new process,
            // which must keep the session alive.
            .process_group(0);
        // Remove the variables that mark a child command's descendants. This process may itself run
        // under another `holdfast lock`, whose supervisor kills every process with those variables.
        // The new supervisor must survive that, to clean up after its own command.
        for variable in MARKER_VARIABLES {
            command.env_remove(variable);
        }
        let failed = |error| Failure::failed(format!("cannot start the session keeper: {error}"));
        let mut process = command.spawn().map_err(failed)?;
        let parent_pipe = process.stdin.take().expect("stdin is piped");
        let replies = BufReader::new(process.stdout.take().expect("stdout is piped")).lines();
        let mut supervisor = SupervisorHandle { process, parent_pipe, replies };
        supervisor
            .send(&serde_json::to_string(target).expect("a target consists of strings"))
            .await;
        Ok(supervisor)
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

    /// Waits for the supervisor process to exit. The supervisor exits on its own only after it has
    /// lost the lock, leadership or session.
    pub(super) async fn exited(&mut self) {
        while let Ok(Some(_)) = self.replies.next_line().await {}
    }

    /// Tells the supervisor process to release the lock, leadership or session, or to leave the
    /// wait queue. Then waits for the supervisor to exit. Returns `None` on success. On failure,
    /// returns the exit code; the error has already been printed.
    pub(super) async fn end(mut self) -> Option<Exit> {
        self.send("").await;
        drop(self.parent_pipe);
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
        self.parent_pipe.write_all(format!("{order}\n").as_bytes()).await.ok();
    }
}
