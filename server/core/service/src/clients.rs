//! The table of a replica's client connections. The replica also uses it to publish the leader, the
//! term and its availability to all connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use protocol::LeaderHint;
use replica::{Answer, Availability, AvailabilityReport, ClientId, Notice, ReplyTo};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::drain::Drain;
use crate::limits::counters::ClientCounters;
use crate::queue::{ClientQueue, Messages};
use crate::watch::WatchHub;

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
    pub(crate) leader: watch::Sender<Option<LeaderHint>>,
    /// The only copy of the availability, which front ends, probes and the hub read or await.
    pub(crate) availability: watch::Sender<AvailabilityReport>,
    term: AtomicU64,
    pub(crate) drain: Arc<Drain>,
    closing: watch::Sender<Closing>,
    /// Notified whenever a connection ends.
    unregistered: Notify,
    pub(crate) watches: WatchHub,
    pub(crate) counters: Arc<ClientCounters>,
}

impl Clients {
    /// Creates an empty table whose connections update `counters`.
    pub fn with_counters(counters: Arc<ClientCounters>) -> Clients {
        Clients { counters, ..Clients::default() }
    }

    /// Registers a connection under a new ID.
    pub fn register(self: &Arc<Self>) -> ClientRegistration {
        let client = ClientId(self.last_id.fetch_add(1, Ordering::Relaxed) + 1);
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
        self.leader.send_if_modified(|known| std::mem::replace(known, leader) != *known);
    }

    /// Publishes a notice from the replica. Runs on the replica's thread.
    pub fn notify(&self, notice: Notice) {
        match notice {
            Notice::Applied => self.watches.applied(),
            Notice::Term(term) => self.term.store(term, Ordering::Relaxed),
            Notice::Compacting { compaction, changes } => {
                self.watches.hand_over(compaction, changes);
            }
            Notice::Availability(report) => {
                let is_stopping = report.availability == Availability::Stopping;
                self.availability.send_replace(report);
                // A replica that has failed or was removed stops without a drain.
                if is_stopping {
                    self.drain.begin();
                }
                self.watches.wake();
            }
            Notice::DrainClients => {
                self.drain.begin();
                self.wake_all();
            }
        }
    }

    /// Returns the revision up to which changes have been matched against the waiting watches, or
    /// `None` if no watch is waiting.
    pub fn matched_revision(&self) -> Option<u64> {
        self.watches.matched_revision()
    }

    /// Whether no connection holds a [guard](crate::drain::DrainGuard) that delays a stop.
    pub fn are_drained(&self) -> bool {
        self.drain.is_complete()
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

    /// Tells all connections to end, and signals their queues.
    pub(crate) fn begin_close(&self, closing: Closing) {
        let availability = Availability::Stopping;
        self.notify(Notice::Availability(AvailabilityReport {
            availability,
            ..Default::default()
        }));
        self.closing.send_replace(closing);
        self.wake_all();
    }

    fn wake_all(&self) {
        self.queues.read().values().for_each(|queue| ClientQueue::wake(queue));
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

    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    pub(crate) fn queue(&self, client: ClientId) -> Option<Arc<ClientQueue>> {
        self.queues.read().get(&client).cloned()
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
    /// The ID under which the replica answers the connection.
    pub fn client(&self) -> ClientId {
        self.client
    }

    /// Waits for the answer to the only request in flight.
    pub async fn answer(&self) -> Answer {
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
