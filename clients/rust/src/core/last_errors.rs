//! Tracks the last error from each node, for the message of a timeout error.

use std::collections::BTreeMap;
use std::fmt;

/// The last error from each node since the leader last served a request, for timeout messages.
/// Errors are kept per node, because the most recent error overall may be the least informative.
#[derive(Clone, Debug, Default)]
pub(super) struct LastErrors(BTreeMap<String, String>);

impl LastErrors {
    /// Records an error from the node at `addr`.
    pub(super) fn record(&mut self, addr: &str, problem: &str) {
        self.0.insert(addr.to_owned(), problem.to_owned());
    }

    /// Records a redirect to the leader from the node at `addr`. Does nothing if that node already
    /// has a recorded error or redirect.
    pub(super) fn record_redirect(&mut self, addr: &str, redirect: &str) {
        self.0.entry(addr.to_owned()).or_insert_with(|| redirect.to_owned());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Clears the recorded errors, once the leader serves requests again.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

impl fmt::Display for LastErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("none");
        }
        let each: Vec<String> =
            self.0.iter().map(|(addr, problem)| format!("{addr}: {problem}")).collect();
        f.write_str(&each.join("; "))
    }
}
