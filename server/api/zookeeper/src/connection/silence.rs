//! Decides whether a client has been silent.
//!
//! A client is not silent while it sends part of a request, while it reads output that its socket
//! could not take at once, or while the node is too busy to read from it.

/// The state of a connection at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Buffers {
    pub(super) input_bytes: usize,
    pub(super) output_bytes: usize,
    /// Whether the node does not read because it has yet to execute earlier requests.
    pub(super) waits_for_node: bool,
}

impl Buffers {
    /// Returns whether the client was silent until the connection reached the state `now`.
    pub(super) fn was_silent_until(self, now: Buffers) -> bool {
        // Output that leaves at once proves nothing, because the socket of a dead client takes it
        // too.
        let has_read = (1..self.output_bytes).contains(&now.output_bytes);
        !(has_read || now.input_bytes > self.input_bytes || self.waits_for_node)
    }
}
