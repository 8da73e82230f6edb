//! Signal handling for commands that clean up before they exit, and for process 1 of a container.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::{io, process, thread};

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

use crate::outcome::{Exit, Failure};

/// The signals that ask a command to exit.
pub const EXIT_SIGNALS: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::HUP];

/// The signals that the command handles itself, one bit each. Handlers are never removed.
static CLAIMED: AtomicU64 = AtomicU64::new(0);

/// Receives a set of Unix signals. The signals are caught from the moment this value is created.
#[derive(Debug)]
pub struct Signals(Vec<(Signal, tokio::signal::unix::Signal)>);

impl Signals {
    /// Catches SIGINT, SIGTERM and SIGHUP. Must be called within a Tokio runtime.
    pub fn catch() -> Result<Signals, Failure> {
        Signals::catch_all(&EXIT_SIGNALS)
    }

    /// Catches `signals`, except those that were ignored when this process started. `nohup` and a
    /// shell's `&` ignore signals on purpose, and child processes should inherit that. Must be
    /// called within a Tokio runtime.
    pub fn catch_all(signals: &[Signal]) -> Result<Signals, Failure> {
        let caught = Signals::register(signals).map_err(|error| cannot_catch(&error))?;
        claim(signals);
        Ok(caught)
    }

    /// Waits for the next caught signal.
    pub async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let mut caught = self.0.iter_mut();
            caught
                .find_map(|(signal, caught)| {
                    caught.poll_recv(context).is_ready().then_some(*signal)
                })
                .map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    fn register(signals: &[Signal]) -> io::Result<Signals> {
        let not_ignored = signals.iter().filter(|signal| !is_ignored(**signal));
        let caught =
            not_ignored.map(|&caught| Ok((caught, signal(SignalKind::from_raw(caught.as_raw()))?)));
        caught.collect::<io::Result<_>>().map(Signals)
    }
}

/// Makes the [`EXIT_SIGNALS`] end process 1 of a container, unless the command handles them. The
/// kernel discards a signal for which process 1 has no handler. Does nothing in other processes.
pub fn exit_as_process_1() -> Result<(), Failure> {
    if process::id() != 1 {
        return Ok(());
    }
    spawn_handler(&EXIT_SIGNALS, |signal| {
        if CLAIMED.load(Ordering::SeqCst) & bit(signal) == 0 {
            process::exit(exit_of(signal.as_raw()).code().into());
        }
    })
    .map_err(|error| cannot_catch(&error))
}

/// Exempts `signals` from [`exit_as_process_1`], for a command that has its own handlers.
pub fn claim(signals: &[Signal]) {
    CLAIMED.fetch_or(signals.iter().fold(0, |bits, it| bits | bit(*it)), Ordering::SeqCst);
}

/// Like [`Signals::catch_all`], but passes each signal to `handle` on another thread, so that the
/// command may block.
pub fn catch_on_thread(
    signals: &[Signal],
    handle: impl FnMut(Signal) + Send + 'static,
) -> Result<(), Failure> {
    spawn_handler(signals, handle).map_err(|error| cannot_catch(&error))?;
    claim(signals);
    Ok(())
}

fn spawn_handler(
    signals: &[Signal],
    mut handle: impl FnMut(Signal) + Send + 'static,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut signals = {
        let _inside = runtime.enter();
        Signals::register(signals)?
    };
    let run = move || {
        loop {
            handle(runtime.block_on(signals.next()));
        }
    };
    thread::Builder::new().name("signals".to_owned()).spawn(run).map(drop)
}

fn cannot_catch(error: &io::Error) -> Failure {
    Failure::failed(format!("cannot catch signals: {error}"))
}

/// The conventional exit code after a signal: 128 plus the signal number.
pub fn exit_of(signal: i32) -> Exit {
    Exit::Of(u8::try_from(128 + signal).unwrap_or(u8::MAX))
}

/// Whether this process ignores `signal`. Returns `false` if `/proc` is unreadable.
pub fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    ignored_in(&status) & bit(signal) != 0
}

fn ignored_in(status: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    line.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok()).unwrap_or(0)
}

fn bit(signal: Signal) -> u64 {
    1 << (signal.as_raw() - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_read_from_the_status_of_a_process() {
        let ignored =
            ignored_in("SigBlk:\t0000000000000000\nSigIgn:\t0000000000001001\nSigCgt:\t2\n");
        assert_eq!(ignored, bit(Signal::HUP) | bit(Signal::PIPE));
        assert_eq!(ignored_in(""), 0);
    }
}
