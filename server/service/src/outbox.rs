//! The part of the replica's outbox that delivers answers and notices to client connections.

use std::sync::Arc;

use protocol::{LeaderHint, Response};
use raft::{Lane, Link, LogIndex, NodeId};
use replica::membership::MemberTable;
use replica::peer_message::PeerMessage;
use replica::{Answer, ClientId, Notice, Outbox, ReplyTo};

use crate::clients::Clients;
use crate::queue::ClientQueue;

/// Queues the replica's answers, and wakes each connection once per flush.
///
/// It drops peer messages, so on its own it serves only a node without peers.
#[derive(Debug)]
pub struct ClientOutbox {
    clients: Arc<Clients>,
    /// The queues that have received answers since the last flush.
    touched: Vec<Arc<ClientQueue>>,
}

impl ClientOutbox {
    /// Creates an outbox that delivers to the connections in `clients`.
    pub fn new(clients: Arc<Clients>) -> ClientOutbox {
        ClientOutbox { clients, touched: Vec::new() }
    }

    /// Returns the queue of a connection. Consecutive answers usually go to the same connection, so
    /// the last queue is reused without a table lookup.
    fn queue_of(&mut self, client: ClientId) -> Option<&Arc<ClientQueue>> {
        if self.touched.last().is_none_or(|last| last.client() != client) {
            self.touched.push(self.clients.queue(client)?);
        }
        self.touched.last()
    }
}

impl Outbox for ClientOutbox {
    fn send(&mut self, _: NodeId, _: Link, _: Lane, _: PeerMessage) {}

    fn close(&mut self, _: NodeId, _: Link) {}

    fn answer(&mut self, to: ReplyTo, mut answer: Answer) {
        if let Answer::Status(status) = &mut answer {
            status.connections = self.clients.count() as u64;
        } else if let Answer::Reply(reply) = &mut answer
            && let Response::Figures(stats) = &mut **reply
        {
            stats.push(self.clients.watches.stat());
            stats.extend(self.clients.counters.stats());
        }
        if let Some(queue) = self.queue_of(to.client) {
            queue.push_answer(to, answer);
        }
    }

    fn slow_us(&self) -> u64 {
        self.clients.counters.slow.threshold_us
    }

    fn leader(&mut self, leader: Option<LeaderHint>) {
        self.clients.set_leader(leader);
    }

    fn members(&mut self, _: LogIndex, _: &MemberTable, _: MemberTable) {}

    fn notify(&mut self, notice: Notice) {
        self.clients.notify(notice);
    }

    fn matched_revision(&self) -> Option<u64> {
        self.clients.matched_revision()
    }

    fn flush(&mut self) {
        for queue in self.touched.drain(..) {
            queue.wake();
        }
    }
}
