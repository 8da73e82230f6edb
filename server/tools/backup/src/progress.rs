//! Progress reporting for the backup commands.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use crate::format::Totals;

/// A progress line on stderr. It is hidden if stderr is not a terminal.
pub struct Progress {
    /// The action to report, such as `saved` or `restored`.
    verb: &'static str,
    /// The total number of keys, if known.
    keys: Option<u64>,
    bar: ProgressBar,
}

impl Progress {
    /// Starts a progress line for an action on `keys` keys.
    pub fn new(verb: &'static str, keys: Option<u64>) -> Progress {
        let style = ProgressStyle::with_template("{spinner} {msg} [{elapsed}]");
        let bar = ProgressBar::new_spinner();
        bar.set_style(style.expect("the template is valid"));
        bar.enable_steady_tick(Duration::from_millis(100));
        Progress { verb, keys, bar }
    }

    /// Returns a progress line that is never drawn.
    pub(crate) fn hidden() -> Progress {
        Progress { verb: "", keys: None, bar: ProgressBar::hidden() }
    }

    pub(crate) fn show(&self, done: Totals) {
        if done.znodes == 0 {
            self.show_keys(done.keys, done.bytes);
        } else {
            self.show_text(&format!("{} keys and {} znodes", done.keys, done.znodes));
        }
    }

    /// Shows that `done` keys with a total of `bytes` bytes have been processed.
    pub fn show_keys(&self, done: u64, bytes: u64) {
        let of = self.keys.filter(|it| done <= *it).map_or_default(|keys| format!(" of {keys}"));
        self.show_text(&format!("{done}{of} keys, {} MiB", bytes >> 20));
    }

    /// Shows the action, followed by `text`.
    pub fn show_text(&self, text: &str) {
        self.bar.set_message(format!("{} {text}", self.verb));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
