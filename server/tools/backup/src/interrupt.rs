//! Handles the signals of a restore or an import, and reports how far the command has come.
//!
//! A separate thread waits for the signals, because the commands also block on files and pipes. It
//! exits without any cleanup: the import marker already records what is unfinished.

use std::process;
use std::sync::Arc;

use ctl::outcome::Failure;
use ctl::output::notice;
use ctl::signals::{catch_on_thread, exit_of};
use parking_lot::Mutex;
use rustix::process::Signal;
use support::text::counted;

const RESTART_HINT: &str = "the data is incomplete; run the command again with --restart";

/// The state that a command shares with its signal handler.
#[derive(Clone, Debug, Default)]
pub struct Interrupts(Arc<Mutex<Shared>>);

#[derive(Debug, Default)]
struct Shared {
    stage: Stage,
    keys: u64,
    znodes: u64,
    may_switch: bool,
    is_switching: bool,
}

/// How far a command has changed the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Stage {
    /// Nothing has been written.
    #[default]
    Checking,
    /// The cluster may hold incomplete data.
    Writing,
    /// `--into-live` may have written a part of its range.
    WritingLive,
    /// All data has been written.
    Finished,
}

impl Interrupts {
    /// Makes SIGINT, SIGTERM, SIGHUP and SIGUSR1 end the process with a report. Call this after any
    /// password prompt.
    pub fn catch() -> Result<Interrupts, Failure> {
        let interrupts = Interrupts::default();
        let shared = Arc::clone(&interrupts.0);
        catch_on_thread(&[Signal::INT, Signal::TERM, Signal::HUP, Signal::USR1], move |signal| {
            // Keep the lock until the exit, so that the command cannot enter another stage.
            let mut shared = shared.lock();
            if let Some(failure) = shared.handle(signal) {
                notice(failure.to_string().trim_end());
                process::exit(failure.exit.code().into());
            }
        })?;
        Ok(interrupts)
    }

    /// Makes the next SIGINT or SIGUSR1 request the switchover of a live import.
    pub fn allow_switch(&self) {
        self.0.lock().may_switch = true;
    }

    /// Returns whether a signal has requested the switchover.
    pub fn is_switching(&self) -> bool {
        self.0.lock().is_switching
    }

    pub(crate) fn enter(&self, stage: Stage) {
        self.0.lock().stage = stage;
    }

    pub(crate) fn count_key(&self) {
        self.0.lock().keys += 1;
    }

    pub(crate) fn count_znode(&self) {
        self.0.lock().znodes += 1;
    }
}

impl Shared {
    /// Returns the failure with which `signal` ends the process, if it does.
    fn handle(&mut self, signal: Signal) -> Option<Failure> {
        if matches!(signal, Signal::INT | Signal::USR1) && std::mem::take(&mut self.may_switch) {
            notice("switching once the source has had no writes for 3 s; Ctrl-C interrupts");
            self.is_switching = true;
            return None;
        }
        let failure = |message: &str| Failure::new(exit_of(signal.as_raw()), message);
        let (keys, znodes) = (counted(self.keys, "key"), counted(self.znodes, "znode"));
        Some(match self.stage {
            Stage::Checking => failure("interrupted; nothing was written"),
            Stage::Writing => {
                failure(&format!("interrupted after writing about {keys} and {znodes}"))
                    .hint(RESTART_HINT)
            }
            Stage::WritingLive => failure("interrupted; only a part of the range may be restored")
                .hint("run the command again to see and restore the rest"),
            Stage::Finished => failure("interrupted after all data was written"),
        })
    }
}

/// Adds the hint for a restore or an import that has failed after it began to write.
pub fn with_restart_hint(failure: Failure) -> Failure {
    let hint = match &failure.hint {
        Some(hint) => format!("{hint}; {RESTART_HINT}"),
        None => RESTART_HINT.to_owned(),
    };
    failure.hint(hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_interrupt_of_a_following_import_requests_the_switch() {
        let mut shared = Shared { stage: Stage::Writing, keys: 7, ..Shared::default() };
        assert_eq!(shared.handle(Signal::INT).unwrap().exit.code(), 130);
        shared.may_switch = true;
        assert!(shared.handle(Signal::TERM).unwrap().message.contains("7 keys"));
        assert!(shared.handle(Signal::INT).is_none() && shared.is_switching);
        assert!(shared.handle(Signal::USR1).is_some());
    }
}
