//! Enforces the connection limit, and chooses the connection to evict when the limit is reached.
//!
//! Connections that have not completed the handshake are evicted first, so that idle sockets cannot
//! lock clients out. Anonymous connections are evicted next, but only for an authenticated client.
//! Within a class, the oldest connection is evicted first.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use protocol::{Error, ErrorCode};
use replica::ClientId;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use crate::limits::counters::{ClientCounters, Rejection};

/// Maximum number of extra connections beyond the connection limit. They are accepted so that they
/// can authenticate or receive an error. Beyond this number, the oldest extra connection is
/// evicted.
const OVERFLOW_MAX: usize = 64;

/// How far a connection has authenticated. Lower classes are evicted first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum EvictionClass {
    /// Accepted over the connection limit, and has not completed the handshake.
    Guest,
    /// Within the connection limit, but has not sent its handshake.
    Unknown,
    /// Completed the handshake anonymously.
    Nobody,
    /// Authenticated, or being authenticated.
    Known,
}

/// Enforces a node's connection limit: each admitted connection holds one slot.
#[derive(Debug)]
pub struct ConnectionSlots {
    max: usize,
    counters: Arc<ClientCounters>,
    table: Mutex<Table>,
}

/// The connection tasks, in eviction order.
#[derive(Debug, Default)]
struct Table {
    tasks: BTreeMap<(EvictionClass, ClientId), AbortHandle>,
    overflow: usize,
}

impl Table {
    /// Returns whether a slot is available for a connection of `class`, evicting a connection of a
    /// lower class if necessary.
    fn make_room(&mut self, max: usize, class: EvictionClass, counters: &ClientCounters) -> bool {
        if self.tasks.len() - self.overflow < max {
            return true;
        }
        let with_slot = (EvictionClass::Unknown, ClientId(0))..;
        let first = self.tasks.range(with_slot).next().map(|(key, _)| *key);
        let Some(first) = first.filter(|(other, _)| *other < class) else { return false };
        self.evict(first, counters);
        true
    }

    fn make_overflow_room(&mut self, counters: &ClientCounters) {
        if self.overflow == OVERFLOW_MAX
            && let Some((first, _)) = self.tasks.first_key_value()
        {
            self.evict(*first, counters);
            self.overflow -= 1;
        }
        self.overflow += 1;
    }

    fn evict(&mut self, client: (EvictionClass, ClientId), counters: &ClientCounters) {
        if let Some(task) = self.tasks.remove(&client) {
            task.abort();
            counters.connections.reject(Rejection::Full);
        }
    }
}

impl ConnectionSlots {
    /// Creates `max` free slots.
    pub fn new(max: usize, counters: Arc<ClientCounters>) -> ConnectionSlots {
        ConnectionSlots { max, counters, table: Mutex::default() }
    }

    /// Admits a new connection and runs `serve` for it in a new task. At the connection limit, the
    /// new connection evicts one that has not sent its handshake, or else is accepted as an extra
    /// connection.
    pub fn serve<Served>(
        self: &Arc<ConnectionSlots>,
        id: ClientId,
        serve: impl FnOnce(ConnectionSlot) -> Served + Send + 'static,
    ) where
        Served: Future<Output = ()> + Send + 'static,
    {
        // This channel passes the connection slot to the task after the table is unlocked, to avoid
        // a deadlock. During shutdown the runtime drops the task immediately, and dropping a slot
        // locks the table.
        let (sender, receiver) = oneshot::channel();
        let task = tokio::spawn(async move {
            if let Ok(slot) = receiver.await {
                serve(slot).await;
            }
        });
        let mut table = self.table.lock();
        // A new connection may evict an older one that has not sent its handshake.
        let class = if table.make_room(self.max, EvictionClass::Nobody, &self.counters) {
            EvictionClass::Unknown
        } else {
            table.make_overflow_room(&self.counters);
            EvictionClass::Guest
        };
        table.tasks.insert((class, id), task.abort_handle());
        drop(table);
        drop(sender.send(ConnectionSlot { slots: Arc::clone(self), id, class }));
    }
}

/// A connection's place within the node's connection limit, released on drop.
#[derive(Debug)]
pub struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    id: ClientId,
    class: EvictionClass,
}

impl ConnectionSlot {
    /// Records that the handshake has arrived. The connection counts as authenticated until the
    /// login is decided, because verifying a password takes time.
    pub fn handshake_received(&mut self) {
        if self.class == EvictionClass::Unknown {
            let slots = Arc::clone(&self.slots);
            self.reclassify(&mut slots.table.lock(), EvictionClass::Known);
        }
    }

    /// Sets the connection's class after the handshake. Fails if the connection was accepted over
    /// the limit and still cannot get a slot.
    pub fn admit(&mut self, class: EvictionClass) -> Result<(), Error> {
        let slots = Arc::clone(&self.slots);
        let ConnectionSlots { max, counters, table } = &*slots;
        let mut table = table.lock();
        let is_overflow = self.class == EvictionClass::Guest;
        if is_overflow && !table.make_room(*max, class, counters) {
            counters.connections.reject(Rejection::Full);
            let message =
                format!("this node has reached its limit of {max} connections; retry later");
            return Err(Error::not_done(ErrorCode::TooManyRequests, message));
        }
        self.reclassify(&mut table, class);
        Ok(())
    }

    /// Counts the connection as accepted in the node's metrics.
    pub fn count_accepted(&self) {
        self.slots.counters.connections.accept();
    }

    fn reclassify(&mut self, table: &mut Table, class: EvictionClass) {
        // If the entry is missing, the connection was evicted and its task is being aborted.
        if let Some(task) = table.tasks.remove(&(self.class, self.id)) {
            table.overflow -= usize::from(self.class == EvictionClass::Guest);
            self.class = class;
            table.tasks.insert((class, self.id), task);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut table = self.slots.table.lock();
        if table.tasks.remove(&(self.class, self.id)).is_some() {
            table.overflow -= usize::from(self.class == EvictionClass::Guest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    use super::*;

    /// A client that completes the handshake as `class_after_handshake`, if set, and stays
    /// connected. It reports `(id, true)` once it is served and `(id, false)` when it is dropped.
    struct Client {
        id: u64,
        class_after_handshake: Option<EvictionClass>,
        events_sender: UnboundedSender<(u64, bool)>,
    }

    impl Drop for Client {
        fn drop(&mut self) {
            self.events_sender.send((self.id, false)).ok();
        }
    }

    impl Client {
        async fn run(self, mut slot: ConnectionSlot) {
            let admitted = self.class_after_handshake.map(|class| slot.admit(class).is_ok());
            self.events_sender.send((self.id, true)).unwrap();
            if admitted != Some(false) {
                pending::<()>().await;
            }
        }
    }

    /// Connects `clients` in order to a node with a limit of two connections, and returns the IDs
    /// of the clients that stay connected.
    async fn connect_all(clients: &[Option<EvictionClass>]) -> Vec<u64> {
        let slots = Arc::new(ConnectionSlots::new(2, Arc::default()));
        let (events_sender, mut events) = unbounded_channel();
        let mut remaining = Vec::new();
        for (id, &class_after_handshake) in (1..).zip(clients) {
            let client = Client { id, class_after_handshake, events_sender: events_sender.clone() };
            slots.serve(ClientId(id), |slot| client.run(slot));
            remaining.push(id);
            let mut is_served = false;
            while !is_served || remaining.len() > 2 {
                let (id, is_alive) = events.recv().await.unwrap();
                is_served |= is_alive;
                remaining.retain(|other| is_alive || *other != id);
            }
        }
        remaining
    }

    /// Regression test: 10,000 connections that sent nothing locked all clients out.
    #[tokio::test]
    async fn connection_without_a_handshake_is_evicted_first() {
        assert_eq!(connect_all(&[None, None, Some(EvictionClass::Nobody)]).await, [2, 3]);
        assert_eq!(
            connect_all(&[Some(EvictionClass::Nobody), None, Some(EvictionClass::Nobody)]).await,
            [1, 3]
        );
    }

    #[tokio::test]
    async fn authenticated_client_evicts_an_anonymous_one() {
        let (anonymous, authenticated) = (Some(EvictionClass::Nobody), Some(EvictionClass::Known));
        assert_eq!(connect_all(&[anonymous, anonymous, authenticated]).await, [2, 3]);
        assert_eq!(connect_all(&[anonymous, anonymous, anonymous]).await, [1, 2]);
        assert_eq!(connect_all(&[authenticated, authenticated, authenticated]).await, [1, 2]);
        assert_eq!(
            connect_all(&[anonymous, authenticated, authenticated, authenticated]).await,
            [2, 3]
        );
    }

    #[tokio::test]
    async fn overflow_connections_are_limited_and_the_oldest_are_evicted() {
        let slots = Arc::new(ConnectionSlots::new(0, Arc::default()));
        for id in 0..100 {
            slots.serve(ClientId(id), |slot| async move {
                let _slot = slot;
                pending::<()>().await;
            });
        }
        {
            let table = slots.table.lock();
            let first = table.tasks.first_key_value().map(|(key, _)| *key);
            assert_eq!((table.overflow, table.tasks.len()), (OVERFLOW_MAX, OVERFLOW_MAX));
            assert_eq!(first, Some((EvictionClass::Guest, ClientId(100 - OVERFLOW_MAX as u64))));
            table.tasks.values().for_each(AbortHandle::abort);
        }
        while slots.table.lock().overflow > 0 {
            tokio::task::yield_now().await;
        }
        assert!(slots.table.lock().tasks.is_empty());
    }
}
