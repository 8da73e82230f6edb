//! Progress reporting for the backup commands.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use crate::format::Totals;

/// A progress line on stderr. It is hidden if stderr is not a terminal.
pub(crate) struct Progress {
    /// The action to report, such as `saved` or `restored`.
    verb: &'static str,
    /// The total number of keys, if known.
    keys: Option<u64>,
    bar: ProgressBar,
}

impl Progress {
    pub(crate) fn new(verb: &'static str, keys: Option<u64>) -> Progress {
        let style = ProgressStyle::with_template("{spinner} {msg} [{elapsed}]");
        let bar = ProgressBar::new_spinner();
        bar.set_style(style.expect("the template is valid"));
        bar.enable_steady_tick(Duration::from_millis(100));
        Progress { verb, keys, bar }
    }

    pub(crate) fn show(&self, done: Totals) {
        let Progress { verb, keys, .. } = self;
        let of = keys.map(|keys| format!(" of {keys}")).unwrap_or_default();
        self.bar.set_message(format!("{verb} {}{of} keys, {} MiB", done.keys, done.bytes >> 20));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
