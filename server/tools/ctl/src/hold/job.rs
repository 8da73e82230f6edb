//! Runs the child command as a job, with the job control that a shell would provide.
//!
//! The child leads its own process group. If this process is in the terminal's foreground, the
//! child's group takes over the foreground. Job control signals are mirrored in both directions, so
//! ctrl-Z stops both the child and this process.

use std::ffi::OsString;
use std::future::Future;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;

use nix::sys::signal::Signal as Blocked;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, getpid, kill_current_process_group, kill_process,
    kill_process_group, waitid,
};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

use super::Variables;
use super::descendants::Descendants;
use super::process::Process;
use crate::exec::{self, Placement};
use crate::outcome::{Exit, Failure};
use crate::signals::Signals;
use crate::terminal::{Terminal, in_pipeline, with_signal_blocked};

pub(super) struct Job {
    process: Child,
    group: Pid,
    descendants: Descendants,
    terminal: Option<Terminal>,
    /// Whether this process has handed the terminal's foreground to the child's group.
    has_terminal: bool,
    /// Whether ctrl-C killed the child.
    was_interrupted: bool,
    /// The non-fatal terminal and job control signals that this process receives.
    signals: Signals,
    /// SIGCHLD, which reports that the child has exited or stopped.
    changes: tokio::signal::unix::Signal,
}

impl Job {
    /// Starts `command` with `variables` added to its environment. The kernel kills the child when
    /// this process exits.
    pub(super) fn start(command: &[OsString], variables: &Variables) -> Result<Job, Failure> {
        let failed = |error| Failure::failed(format!("cannot start the command: {error}"));
        let signals =
            Signals::catch_all(&[Signal::TSTP, Signal::CONT, Signal::TTIN, Signal::WINCH])?;
        let changes = signal(SignalKind::child()).map_err(failed)?;
        let terminal = Terminal::open();
        let has_terminal = terminal.as_ref().is_some_and(Terminal::is_ours) && !in_pipeline();
        let placement = if has_terminal { Placement::Foreground } else { Placement::Background };
        let process = Command::from(exec::command(command, placement)?)
            .envs(variables.iter().cloned())
            .process_group(0)
            .spawn()
            .map_err(failed)?;
        let group = process.id().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        let group = group.expect("a child has a PID until it is reaped");
        let descendants = Descendants::new(group, variables);
        Ok(Job {
            process,
            group,
            descendants,
            terminal,
            has_terminal,
            was_interrupted: false,
            signals,
            changes,
        })
    }

    /// The child's process group.
    pub(super) fn group(&self) -> Pid {
        self.group
    }

    /// Waits for the child to exit, and forwards signals to it. `unguarded` completes if the
    /// supervisor process exits or no longer keeps the session alive. This method then kills the
    /// child and its descendants.
    pub(super) async fn wait(
        &mut self,
        signals: &mut Signals,
        unguarded: impl Future<Output = ()>,
    ) -> Result<Exit, Failure> {
        let mut unguarded = pin!(unguarded);
        let mut is_guarded = true;
        let status = loop {
            tokio::select! {
                status = self.process.wait() => break status,
                signal = signals.next() => self.signal(signal),
                signal = self.signals.next() => match signal {
                    // Another process in the same pipeline wants to read from the terminal.
                    Signal::TTIN if self.has_terminal => self.take_terminal_back(),
                    _ => self.signal(signal),
                },
                _ = self.changes.recv() => self.mirror_stop(),
                () = &mut unguarded, if is_guarded => {
                    is_guarded = false;
                    self.descendants.signal(Signal::KILL);
                }
            }
        };
        if self.has_terminal {
            self.take_terminal_back();
            let ended_by = status.as_ref().ok().and_then(ExitStatusExt::signal);
            self.was_interrupted = ended_by == Some(Signal::INT.as_raw());
        }
        exec::exit_after(status)
    }

    /// Whether ctrl-C at the terminal killed the child.
    pub(super) fn was_interrupted(&self) -> bool {
        self.was_interrupted
    }

    fn signal(&self, signal: Signal) {
        // Ignore errors: the group may have exited already.
        kill_process_group(self.group, signal).ok();
    }

    /// If the child was stopped, stops this process too, so that the shell reports a stopped job
    /// and shows its prompt.
    ///
    /// The SIGCONT that resumes this process is caught and forwarded to the child.
    fn mirror_stop(&mut self) {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        let stopped = waitid(WaitId::Pid(self.group), options).ok().flatten();
        let signal = stopped.and_then(|status| status.stopping_signal());
        let (Some(signal), Some(terminal)) = (signal, &self.terminal) else { return };
        let wants_terminal = [Signal::TTIN.as_raw(), Signal::TTOU.as_raw()].contains(&signal);
        if wants_terminal && terminal.is_ours() {
            self.has_terminal = true;
            terminal.give_to(self.group);
            self.signal(Signal::CONT);
            return;
        }
        if !self.has_terminal && signal == Signal::STOP.as_raw() {
            // Another process sent SIGSTOP only to the child. That process is expected to resume
            // the child, so this process keeps running.
            return;
        }
        if !has_job_control_shell() {
            // No job control shell could resume this process, so it must not stop. If the child has
            // the terminal, resume the child instead.
            if self.has_terminal {
                self.signal(Signal::CONT);
            }
            return;
        }
        if self.has_terminal {
            terminal.take();
        }
        // Stop this whole process group, including a calling script, as the terminal would have.
        // This process blocks SIGTSTP and stops itself with SIGSTOP. The later SIGCONT discards the
        // pending SIGTSTP.
        with_signal_blocked(Blocked::SIGTSTP, || {
            kill_current_process_group(Signal::TSTP)
                .and_then(|()| kill_process(getpid(), Signal::STOP))
        })
        .ok();
        self.has_terminal = terminal.is_ours() && (self.has_terminal || wants_terminal);
        if self.has_terminal {
            terminal.give_to(self.group);
        }
    }

    fn take_terminal_back(&mut self) {
        self.has_terminal = false;
        if let Some(terminal) = &self.terminal {
            terminal.take();
            // While the child had the terminal, other processes in this process's group may have
            // been stopped for reading from it. Resume them.
            kill_current_process_group(Signal::CONT).ok();
        }
    }
}

/// Returns true if a job control shell could resume this process after a stop. The test finds the
/// nearest ancestor outside this process group, and checks that it is in the same Unix session.
fn has_job_control_shell() -> bool {
    let Some(own) = Process::of(getpid().as_raw_pid()) else { return false };
    let mut above = Process::of(own.parent);
    while let Some(process) = above.take_if(|process| process.group == own.group) {
        above = Process::of(process.parent);
    }
    above.is_some_and(|process| process.session == own.session)
}
