//! Captures the warnings that the nodes of one test log.

use std::io;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use tracing::subscriber::{DefaultGuard, NoSubscriber, set_default};
use tracing::{Dispatch, Level};

/// With only one subscriber, `tracing` permanently disables a call site if a thread without a
/// subscriber reaches it first.
static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(NoSubscriber::new()));

pub(crate) struct Warnings {
    text: Text,
    _guard: DefaultGuard,
}

#[derive(Clone, Default)]
struct Text(Arc<Mutex<String>>);

impl Warnings {
    /// Captures this thread's warnings until the result is dropped.
    pub(crate) fn capture() -> Warnings {
        LazyLock::force(&SECOND);
        let text = Text::default();
        let writer = text.clone();
        let lines = tracing_subscriber::fmt().with_max_level(Level::WARN).with_ansi(false);
        Warnings { text, _guard: set_default(lines.with_writer(move || writer.clone()).finish()) }
    }

    /// Counts the lines that contain all of `parts`.
    pub(crate) fn count(&self, parts: &[&str]) -> usize {
        self.text.0.lock().lines().filter(|line| parts.iter().all(|it| line.contains(it))).count()
    }
}

impl io::Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
