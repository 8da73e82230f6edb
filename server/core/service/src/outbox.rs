//! The part of the replica's outbox that delivers answers and notices to client connections.

use std::sync::Arc;

use protocol::{LeaderHint, Response};
use raft::{Lane, Link, LogIndex, NodeId};
use replica::membership::MemberTable;
use replica::peer_message::PeerMessage;
use replica::{Answer, ClientId, Notice, Outbox, ReplyTo};
use tokio::runtime::Handle;

use crate::clients::Clients;
use crate::limits::inline_slots::INLINE_SLOTS;
use crate::queue::ClientQueue;

/// Queues the replica's answers, and wakes each connection once per flush.
///
/// It drops peer messages, so on its own it serves only a node without peers.
#[derive(Debug)]
pub struct ClientOutbox {
    clients: Arc<Clients>,
    /// The queues that have received answers since the last flush.
    touched: Vec<Arc<ClientQueue>>,
    /// The runtime of the connections' tasks.
    runtime: Option<Handle>,
}

impl ClientOutbox {
    /// Creates an outbox that delivers to the connections in `clients`.
    pub fn new(clients: Arc<Clients>) -> ClientOutbox {
        ClientOutbox { clients, touched: Vec::new(), runtime: None }
    }

    /// Makes a flush wake many connections through one task on `runtime`, which must run them. The
    /// replica's thread then pays for one wake-up per turn, and the first connection cannot preempt
    /// it before it has woken the others.
    #[must_use]
    pub fn waking_on(self, runtime: Handle) -> ClientOutbox {
        ClientOutbox { runtime: Some(runtime), ..self }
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

    fn are_clients_drained(&self) -> bool {
        self.clients.are_drained()
    }

    fn flush(&mut self) {
        let wake = |queue: Arc<ClientQueue>| queue.wake();
        match &self.runtime {
            // Fewer connections may run on the replica's own thread.
            Some(runtime) if self.touched.len() > INLINE_SLOTS.into() => {
                let queues = self.touched.split_off(0);
                runtime.spawn(async move { queues.into_iter().for_each(wake) });
            }
            _ => self.touched.drain(..).for_each(wake),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::clients::ClientRegistration;

    #[tokio::test]
    async fn few_connections_are_woken_directly_and_many_by_one_task() {
        let (clients, runtime) = (Arc::new(Clients::default()), Handle::current());
        let mut outbox = ClientOutbox::new(Arc::clone(&clients)).waking_on(runtime.clone());
        let mut answer = |count| {
            let connections: Vec<_> = (0..count).map(|_| clients.register()).collect();
            for connection in &connections {
                outbox.answer(ReplyTo::new(connection.client, 0), Answer::ReadNow);
            }
            outbox.flush();
            connections
        };
        let is_woken = |connection: &ClientRegistration| {
            connection.queue.poll_ready(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        assert!(answer(INLINE_SLOTS).iter().all(is_woken));
        let many = answer(64);
        assert!(!many.iter().any(is_woken));
        assert_eq!(runtime.metrics().num_alive_tasks(), 1);
        for connection in many {
            assert!(matches!(connection.answer().await, Answer::ReadNow));
        }
    }
}
