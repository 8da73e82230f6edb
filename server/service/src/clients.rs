//! What leaves the replica's thread: queues that the network tasks empty.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use protocol::{LeaderHint, Response};
use raft::{Lane, Link, LogIndex, NodeId};
use replica::membership::MemberTable;
use replica::peer_message::PeerMessage;
use replica::{Answer, ClientId, Outbox, ReplyTo};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::counters::ClientCounters;

mod told;

use told::Told;

/// Answers on their way to one connection.
#[derive(Debug, Default)]
pub struct ClientQueue {
    answers: Mutex<Vec<(ReplyTo, Answer)>>,
    ready: Notify,
}

impl ClientQueue {
    /// Adds one. Whether there was none.
    fn push(&self, to: ReplyTo, answer: Answer) -> bool {
        let mut answers = self.answers.lock();
        answers.push((to, answer));
        answers.len() == 1
    }

    /// Waits until there may be answers.
    pub async fn ready(&self) {
        self.ready.notified().await;
    }

    /// Takes all, into an empty vector.
    pub fn take(&self, into: &mut Vec<(ReplyTo, Answer)>) {
        assert!(into.is_empty());
        std::mem::swap(&mut *self.answers.lock(), into);
    }
}

/// A connection that this node answers: until it is dropped, however its task ends.
#[derive(Debug)]
pub struct ClientRegistration {
    clients: Arc<Clients>,
    /// Its number.
    pub client: ClientId,
    /// Where its answers come.
    pub queue: Arc<ClientQueue>,
}

impl ClientRegistration {
    /// Waits for the answer to the only request in flight.
    pub(crate) async fn answer(&self) -> Answer {
        loop {
            self.queue.ready().await;
            let mut answers = Vec::new();
            self.queue.take(&mut answers);
            // The timings of a slow request precede its answer.
            if let Some((_, answer)) = answers.pop()
                && !matches!(answer, Answer::Took(_))
            {
                return answer;
            }
        }
    }
}

impl Drop for ClientRegistration {
    fn drop(&mut self) {
        self.clients.leave(self.client);
    }
}

/// Whether connections go on, and if not, what is known of requests that have no answer when the replica's have come.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Closing {
    /// They go on.
    #[default]
    No,
    /// The replica has answered everything that it took: the rest was certainly not done.
    Stopped,
    /// It has failed: what it had taken may be done.
    Failed,
}

/// The connections of this node.
#[derive(Debug, Default)]
pub struct Clients {
    queues: RwLock<BTreeMap<ClientId, Arc<ClientQueue>>>,
    leader: RwLock<Option<LeaderHint>>,
    closing: watch::Sender<Closing>,
    left: Notify,
    /// What those who watch were told last.
    pub(crate) told: Told,
    /// What they make this process count.
    pub counters: Arc<ClientCounters>,
}

impl Clients {
    /// No connections yet; what they make this process count goes there.
    pub fn counted(counters: Arc<ClientCounters>) -> Clients {
        Clients { counters, ..Clients::default() }
    }

    /// A new connection.
    pub fn enter(self: &Arc<Self>, client: ClientId) -> ClientRegistration {
        let queue = Arc::new(ClientQueue::default());
        self.queues.write().insert(client, Arc::clone(&queue));
        ClientRegistration { clients: Arc::clone(self), client, queue }
    }

    /// The connection is gone; answers for it are dropped from now on.
    fn leave(&self, client: ClientId) {
        self.queues.write().remove(&client);
        self.left.notify_one();
    }

    /// Changes when connections must write their last answers and end.
    pub fn closing(&self) -> watch::Receiver<Closing> {
        self.closing.subscribe()
    }

    /// Ends all connections; waits for them, but no longer than `limit`.
    pub async fn close(&self, closing: Closing, limit: Duration) {
        self.closing.send_replace(closing);
        let all_left = async {
            while self.count() > 0 {
                self.left.notified().await;
            }
        };
        if timeout(limit, all_left).await.is_err() {
            tracing::warn!(
                count = self.count(),
                "timed out waiting for client connections to close"
            );
        }
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.queues.read().len()
    }

    /// The leader as far as this node knows.
    pub fn leader(&self) -> Option<LeaderHint> {
        self.leader.read().clone()
    }

    /// Whether it is this node.
    pub fn is_led_by(&self, node: u64) -> bool {
        self.leader.read().as_ref().is_some_and(|leader| leader.node == node)
    }

    /// Another node leads, or none.
    pub fn follow(&self, leader: Option<LeaderHint>) {
        *self.leader.write() = leader;
    }

    /// Queues an answer without waking the connection. Whether it is the first that waits there.
    pub fn answer(&self, to: ReplyTo, answer: Answer) -> bool {
        self.queue(to.client).is_some_and(|queue| queue.push(to, answer))
    }

    /// Wakes a connection whose answers a test has queued.
    #[cfg(test)]
    pub(crate) fn wake(&self, client: ClientId) {
        self.queue(client).expect("the client is connected").ready.notify_one();
    }

    fn queue(&self, client: ClientId) -> Option<Arc<ClientQueue>> {
        self.queues.read().get(&client).cloned()
    }
}

/// The client half of the replica's outbox: queues answers, and wakes each connection once per flush.
///
/// As an [`Outbox`] of its own, it serves a node without peers.
#[derive(Debug)]
pub struct ClientOutbox {
    clients: Arc<Clients>,
    touched: Vec<Arc<ClientQueue>>,
    /// The queue of the last answer, because answers come in runs per connection.
    last: Option<(ClientId, Arc<ClientQueue>)>,
}

impl ClientOutbox {
    /// Delivers to the connections in `clients`.
    pub fn new(clients: Arc<Clients>) -> ClientOutbox {
        ClientOutbox { clients, touched: Vec::new(), last: None }
    }

    fn queue_of(&mut self, client: ClientId) -> Option<&Arc<ClientQueue>> {
        if self.last.as_ref().is_none_or(|(last, _)| *last != client) {
            let queue = self.clients.queue(client)?;
            self.touched.push(Arc::clone(&queue));
            self.last = Some((client, queue));
        }
        self.last.as_ref().map(|(_, queue)| queue)
    }
}

impl Outbox for ClientOutbox {
    fn send(&mut self, _: NodeId, _: Link, _: Lane, _: PeerMessage) {}

    fn close(&mut self, _: NodeId, _: Link) {}

    fn answer(&mut self, to: ReplyTo, mut answer: Answer) {
        if let Answer::Status(status) = &mut answer {
            status.connections = self.clients.count() as u64;
        } else if let Answer::Reply(reply) = &mut answer
            && let Response::Figures(figures) = &mut **reply
        {
            figures.extend(self.clients.counters.figures());
        }
        if let Some(queue) = self.queue_of(to.client) {
            queue.push(to, answer);
        }
    }

    fn slow_us(&self) -> u64 {
        self.clients.counters.slow.from_us
    }

    fn is_there(&self, client: ClientId) -> bool {
        self.clients.queue(client).is_some()
    }

    fn leader(&mut self, leader: Option<LeaderHint>) {
        self.clients.follow(leader);
    }

    fn members(&mut self, _: LogIndex, _: &MemberTable, _: MemberTable) {}

    fn flush(&mut self) {
        for queue in self.touched.drain(..) {
            queue.ready.notify_one();
        }
        self.last = None;
    }
}
