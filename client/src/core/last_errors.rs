//! Tracks the last error from each node, for the message of a timeout error.

use std::collections::BTreeMap;
use std::fmt;

/// Each node's last error since the leader last responded. A single latest error would not be
/// enough, because it could come from the node with the least informative message.
#[derive(Clone, Debug, Default)]
pub(super) struct LastErrors(BTreeMap<String, String>);

impl LastErrors {
    /// Records an error from the node at `addr`.
    pub(super) fn record(&mut self, addr: &str, problem: &str) {
        self.0.insert(addr.to_owned(), problem.to_owned());
    }

    /// Records a redirect from the node at `addr`, unless an error or redirect is already recorded
    /// for that node.
    pub(super) fn record_redirect(&mut self, addr: &str, redirect: &str) {
        self.0.entry(addr.to_owned()).or_insert_with(|| redirect.to_owned());
    }

    /// Clears the recorded errors, once the leader responds again.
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
