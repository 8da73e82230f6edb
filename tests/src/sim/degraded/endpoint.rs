//! The node that an etcd or ZooKeeper client uses. The clients call the node's service directly, so
//! this module stands in for their socket.

use crate::sim::node::Node;

/// The pause before a client connects to the next node, in microseconds.
const RECONNECT_US: u64 = 20_000;

/// A client's choice of node, and its connection `C` to that node.
pub(super) struct Endpoint<C> {
    at: usize,
    /// The connection, and the start count of the process that has accepted it.
    connection: Option<(C, u64)>,
    connect_us: u64,
}

impl<C> Endpoint<C> {
    /// Creates an endpoint that first connects to the node with index `at`.
    pub(super) fn new(at: usize) -> Endpoint<C> {
        Endpoint { at, connection: None, connect_us: 0 }
    }

    /// Returns the node and the connection, unless the client must wait. Without a connection, it
    /// calls `connect` for a node that serves clients.
    pub(super) fn poll<'a>(
        &mut self,
        nodes: &'a mut [Node],
        now_us: u64,
        connect: impl FnOnce(&Node) -> C,
    ) -> Option<(&'a mut Node, &mut C)> {
        let at = self.at % nodes.len();
        let node = &mut nodes[at];
        if now_us < self.connect_us || node.is_paused() {
            return None;
        }
        let is_reset = self.connection.as_ref().is_some_and(|(_, start)| *start != node.start());
        if is_reset || node.service(now_us).is_none() {
            self.move_on(now_us);
            return None;
        }
        let (connection, _) = self.connection.get_or_insert_with(|| (connect(node), node.start()));
        Some((node, connection))
    }

    /// Closes the connection, and selects the next node.
    pub(super) fn move_on(&mut self, now_us: u64) {
        (self.at, self.connection, self.connect_us) = (self.at + 1, None, now_us + RECONNECT_US);
    }
}
