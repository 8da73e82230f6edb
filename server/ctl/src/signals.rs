//! Signal handling for commands that clean up before they exit.

use std::future::poll_fn;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

use crate::outcome::{Exit, Failure};

/// Receives a set of Unix signals. The signals are caught from the moment this value is created.
#[derive(Debug)]
pub struct Signals(Vec<(Signal, tokio::signal::unix::Signal)>);

impl Signals {
    /// Catches SIGINT, SIGTERM and SIGHUP. Must be called within a Tokio runtime.
    pub fn catch() -> Result<Signals, Failure> {
        Signals::catch_all(&[Signal::INT, Signal::TERM, Signal::HUP])
    }

    /// Catches `signals`, except those that were ignored when this process started. `nohup` and a
    /// shell's `&` ignore signals on purpose, and child processes should inherit that. Must be
    /// called within a Tokio runtime.
    pub fn catch_all(signals: &[Signal]) -> Result<Signals, Failure> {
        let not_ignored = signals.iter().filter(|signal| !is_ignored(**signal));
        let caught =
            not_ignored.map(|&caught| Ok((caught, signal(SignalKind::from_raw(caught.as_raw()))?)));
        caught
            .collect::<std::io::Result<_>>()
            .map(Signals)
            .map_err(|error| Failure::failed(format!("cannot catch signals: {error}")))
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
