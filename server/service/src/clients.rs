//! The table of a replica's client connections. The replica also uses it to publish the leader, the
//! term and its shutdown to all connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use protocol::{ErrorCode, LeaderHint};
use replica::{Answer, ClientId, Notice, ReplyTo};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::counters::ClientCounters;
use crate::queue::{ClientQueue, Messages};
use crate::watch::{TreeHub, WatchHub};

/// Whether the replica has ended, and what that means for requests that it has not answered.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Closing {
    /// The replica is running.
    #[default]
    No,
    /// The replica has stopped after answering every request that it received, so unanswered
    /// requests had no effect.
    Stopped,
    /// The replica has failed, so unanswered requests may have taken effect.
    Failed,
}

/// The client connections of one replica.
#[derive(Debug, Default)]
pub struct Clients {
    queues: RwLock<BTreeMap<ClientId, Arc<ClientQueue>>>,
    last_id: AtomicU64,
    leader: watch::Sender<Option<LeaderHint>>,
    /// Whether the replica has been without a live leader for over 1 s.
    leaderless: watch::Sender<bool>,
    term: AtomicU64,
    /// Whether the replica has begun to shut down, or has ended.
    stopping: watch::Sender<bool>,
    closing: watch::Sender<Closing>,
    /// Notified whenever a connection ends.
    unregistered: Notify,
    pub(crate) watches: WatchHub,
    pub(crate) tree_watches: TreeHub,
    pub(crate) counters: Arc<ClientCounters>,
}

impl Clients {
    /// Creates an empty table whose connections update `counters`.
    pub fn with_counters(counters: Arc<ClientCounters>) -> Clients {
        Clients { counters, ..Clients::default() }
    }

    /// Registers a connection under a new ID.
    pub fn register(self: &Arc<Self>) -> ClientRegistration {
        self.register_as(ClientId(self.last_id.fetch_add(1, Ordering::Relaxed) + 1))
    }

    /// Registers a connection under an unused ID. IDs that are allocated later are higher.
    pub(crate) fn register_as(self: &Arc<Self>, client: ClientId) -> ClientRegistration {
        self.last_id.fetch_max(client.0, Ordering::Relaxed);
        let queue = Arc::new(ClientQueue::new(client));
        self.queues.write().insert(client, Arc::clone(&queue));
        ClientRegistration { clients: Arc::clone(self), client, queue }
    }

    /// The number of connections.
    pub fn count(&self) -> usize {
        self.queues.read().len()
    }

    /// The leader, if this node knows one.
    pub fn leader(&self) -> Option<LeaderHint> {
        self.leader.borrow().clone()
    }

    /// Whether `node` is the leader, as far as this node knows.
    pub fn is_led_by(&self, node: u64) -> bool {
        self.leader.borrow().as_ref().is_some_and(|leader| leader.node == node)
    }

    /// Publishes the current leader.
    pub fn set_leader(&self, leader: Option<LeaderHint>) {
        // The replica reports the end of an outage only at its next tick.
        if leader.is_some() && *self.leader.borrow() != leader {
            self.set_leaderless(false);
        }
        self.leader.send_if_modified(|known| std::mem::replace(known, leader) != *known);
    }

    /// Handles a notice from the replica: stores a new Raft term, and passes any other notice to
    /// the node's matchers of watches. Also records whether the node is leaderless or stopping.
    pub fn notify(&self, notice: Notice) {
        match &notice {
            Notice::Term(term) => return self.term.store(*term, Ordering::Relaxed),
            Notice::Unavailable(error) if error.code == ErrorCode::ShuttingDown => {
                self.stopping.send_replace(true);
            }
            Notice::Unavailable(_) => self.set_leaderless(true),
            Notice::Available => self.set_leaderless(false),
            Notice::Applied | Notice::Compacting { .. } => {}
        }
        self.tree_watches.notify(&notice);
        self.watches.notify(notice);
    }

    /// Returns the revision up to which changes have been matched against the waiting watches, or
    /// `None` if no watch is waiting.
    pub fn matched_revision(&self) -> Option<u64> {
        let revisions = [self.watches.matched_revision(), self.tree_watches.matched_revision()];
        revisions.into_iter().flatten().min()
    }

    /// Queues an answer for a connection without waking the connection. Returns whether this is the
    /// only answer in that connection's queue.
    pub fn answer(&self, to: ReplyTo, answer: Answer) -> bool {
        self.queue(to.client).is_some_and(|queue| queue.push_answer(to, answer))
    }

    /// Returns a receiver that signals when connections must write their last replies and close.
    pub fn closing(&self) -> watch::Receiver<Closing> {
        self.closing.subscribe()
    }

    /// Tells all connections to end.
    pub fn begin_close(&self, closing: Closing) {
        self.stopping.send_replace(true);
        self.closing.send_replace(closing);
    }

    /// Tells all connections to end, and waits up to `limit` for them to do so.
    pub async fn close(&self, closing: Closing, limit: Duration) {
        self.begin_close(closing);
        let all_ended = async {
            while self.count() > 0 {
                self.unregistered.notified().await;
            }
        };
        if timeout(limit, all_ended).await.is_err() {
            tracing::warn!(
                count = self.count(),
                "timed out waiting for client connections to close"
            );
        }
    }

    pub(crate) fn leader_changes(&self) -> watch::Receiver<Option<LeaderHint>> {
        self.leader.subscribe()
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.leader.borrow().is_some()
    }

    pub(crate) fn is_leaderless(&self) -> bool {
        *self.leaderless.borrow()
    }

    pub(crate) fn leaderless_changes(&self) -> watch::Receiver<bool> {
        self.leaderless.subscribe()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    pub(crate) fn stopping(&self) -> impl Future<Output = ()> + use<> {
        let mut stopping = self.stopping.subscribe();
        async move { drop(stopping.wait_for(|is| *is).await) }
    }

    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    pub(crate) fn queue(&self, client: ClientId) -> Option<Arc<ClientQueue>> {
        self.queues.read().get(&client).cloned()
    }

    fn set_leaderless(&self, is_leaderless: bool) {
        self.leaderless.send_if_modified(|known| std::mem::replace(known, is_leaderless) != *known);
    }
}

/// Waits until the replica has ended. This function is cancel safe.
pub async fn closed(closing: &mut watch::Receiver<Closing>) -> Closing {
    let closed = closing.wait_for(|closing| *closing != Closing::No).await;
    // The channel's sender is gone, so it is unknown whether the replica stopped cleanly.
    closed.map_or(Closing::Failed, |closing| *closing)
}

/// A connection's entry in [`Clients`]. Dropping it unregisters the connection, and answers for it
/// are discarded from then on.
#[derive(Debug)]
pub struct ClientRegistration {
    clients: Arc<Clients>,
    pub(crate) client: ClientId,
    pub(crate) queue: Arc<ClientQueue>,
}

impl ClientRegistration {
    /// Waits for the answer to the only request in flight.
    pub(crate) async fn answer(&self) -> Answer {
        loop {
            self.queue.ready().await;
            let mut messages = Messages::default();
            self.queue.take_messages(&mut messages);
            // Return the newest queued answer, unless it is only a latency breakdown. The replica
            // sends such a breakdown before the answer to a slow request.
            if let Some((_, answer)) = messages.answers.pop()
                && !matches!(answer, Answer::Took(_))
            {
                return answer;
            }
        }
    }
}

impl Drop for ClientRegistration {
    fn drop(&mut self) {
        self.queue.close();
        self.clients.queues.write().remove(&self.client);
        self.clients.unregistered.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use protocol::Error;

    use super::*;

    /// A leader that shuts down transfers its leadership, and knows no leader meanwhile.
    #[test]
    fn shutdown_does_not_make_a_node_leaderless() {
        let clients = Clients::default();
        clients.notify(Notice::Unavailable(Error::not_done(ErrorCode::ShuttingDown, "")));
        assert!(!clients.is_leaderless());
    }

    /// Regression: a partitioned learner remembers its last leader, so it kept serving calls that
    /// require a leader.
    #[test]
    fn node_that_remembers_a_silent_leader_is_leaderless_until_another_is_elected() {
        let clients = Clients::default();
        let leader = |node| Some(LeaderHint { node, addr: String::new() });
        clients.set_leader(leader(1));
        clients.notify(Notice::Unavailable(Error::not_leader(leader(1))));
        clients.set_leader(leader(1));
        assert!(clients.is_leaderless());
        clients.set_leader(leader(2));
        assert!(!clients.is_leaderless());
    }
}
