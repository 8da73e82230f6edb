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

use crate::counters::{ClientCounters, Refused};

/// Connections accepted over the limit, so that they can authenticate or receive an error. When
/// this limit is reached too, the oldest of them is evicted.
const GUESTS_MAX: usize = 64;

/// How far a connection has authenticated. Lower classes are evicted first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum EvictionClass {
    /// Accepted over the connection limit, and has not completed the handshake.
    Guest,
    /// Holds a slot, but has not sent its handshake.
    Unknown,
    /// Completed the handshake anonymously.
    Nobody,
    /// Authenticated, or being authenticated.
    Known,
}

/// The connection slots of a node.
#[derive(Debug)]
pub(crate) struct ConnectionSlots {
    max: usize,
    counters: Arc<ClientCounters>,
    table: Mutex<Table>,
}

/// The connection tasks, in eviction order.
#[derive(Debug, Default)]
struct Table {
    tasks: BTreeMap<(EvictionClass, ClientId), AbortHandle>,
    guests: usize,
}

impl Table {
    /// Returns whether a slot is available for a connection of `class`, evicting a connection of a
    /// lower class if necessary.
    fn make_room(&mut self, max: usize, class: EvictionClass, counters: &ClientCounters) -> bool {
        if self.tasks.len() - self.guests < max {
            return true;
        }
        let places = (EvictionClass::Unknown, ClientId(0))..;
        let first = self.tasks.range(places).next().map(|(key, _)| *key);
        let Some(first) = first.filter(|(other, _)| *other < class) else { return false };
        self.give_up(first, counters);
        true
    }

    fn make_room_for_guest(&mut self, counters: &ClientCounters) {
        if self.guests == GUESTS_MAX
            && let Some((first, _)) = self.tasks.first_key_value()
        {
            self.give_up(*first, counters);
            self.guests -= 1;
        }
        self.guests += 1;
    }

    fn give_up(&mut self, client: (EvictionClass, ClientId), counters: &ClientCounters) {
        if let Some(task) = self.tasks.remove(&client) {
            task.abort();
            counters.connections.refuse(Refused::Full);
        }
    }
}

impl ConnectionSlots {
    /// Creates `max` free slots.
    pub(crate) fn new(max: usize, counters: Arc<ClientCounters>) -> ConnectionSlots {
        ConnectionSlots { max, counters, table: Mutex::default() }
    }

    /// Assigns a slot to a client and runs `serve` in a new task.
    pub(crate) fn serve<Served>(
        self: &Arc<ConnectionSlots>,
        id: ClientId,
        serve: impl FnOnce(ConnectionSlot) -> Served + Send + 'static,
    ) where
        Served: Future<Output = ()> + Send + 'static,
    {
        // The task gets its slot only after the table is unlocked. A runtime that is shutting down
        // drops the task immediately, and dropping the slot locks the table.
        let (place, its_place) = oneshot::channel();
        let task = tokio::spawn(async move {
            if let Ok(place) = its_place.await {
                serve(place).await;
            }
        });
        let mut table = self.table.lock();
        // A new connection may evict an older one that has not sent its handshake.
        let class = if table.make_room(self.max, EvictionClass::Nobody, &self.counters) {
            EvictionClass::Unknown
        } else {
            table.make_room_for_guest(&self.counters);
            EvictionClass::Guest
        };
        table.tasks.insert((class, id), task.abort_handle());
        drop(table);
        drop(place.send(ConnectionSlot { places: Arc::clone(self), id, class }));
    }
}

/// A connection's slot, released on drop.
#[derive(Debug)]
pub struct ConnectionSlot {
    places: Arc<ConnectionSlots>,
    id: ClientId,
    class: EvictionClass,
}

impl ConnectionSlot {
    /// Records that the handshake has arrived. The connection counts as authenticated until the
    /// login is decided, because verifying a password takes time.
    pub fn heard(&mut self) {
        if self.class == EvictionClass::Unknown {
            let places = Arc::clone(&self.places);
            self.stand(&mut places.table.lock(), EvictionClass::Known);
        }
    }

    /// Sets the connection's class after the handshake. Fails if the connection was accepted over
    /// the limit and still cannot get a slot.
    pub fn settle(&mut self, class: EvictionClass) -> Result<(), Error> {
        let places = Arc::clone(&self.places);
        let ConnectionSlots { max, counters, table } = &*places;
        let mut table = table.lock();
        let is_guest = self.class == EvictionClass::Guest;
        if is_guest && !table.make_room(*max, class, counters) {
            counters.connections.refuse(Refused::Full);
            let message =
                format!("this node has reached its limit of {max} connections; retry later");
            return Err(Error::not_done(ErrorCode::TooManyRequests, message));
        }
        self.stand(&mut table, class);
        Ok(())
    }

    fn stand(&mut self, table: &mut Table, class: EvictionClass) {
        // If the entry is missing, the connection was evicted and its task is being aborted.
        if let Some(task) = table.tasks.remove(&(self.class, self.id)) {
            table.guests -= usize::from(self.class == EvictionClass::Guest);
            self.class = class;
            table.tasks.insert((class, self.id), task);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut table = self.places.table.lock();
        if table.tasks.remove(&(self.class, self.id)).is_some() {
            table.guests -= usize::from(self.class == EvictionClass::Guest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    use super::*;

    /// A client that completes the handshake as `says`, if set, and stays connected. It reports
    /// `(id, true)` once it is served and `(id, false)` when it is dropped.
    struct Client {
        id: u64,
        says: Option<EvictionClass>,
        ended: UnboundedSender<(u64, bool)>,
    }

    impl Drop for Client {
        fn drop(&mut self) {
            self.ended.send((self.id, false)).ok();
        }
    }

    impl Client {
        async fn stay(self, mut place: ConnectionSlot) {
            let settled = self.says.map(|class| place.settle(class).is_ok());
            self.ended.send((self.id, true)).unwrap();
            if settled != Some(false) {
                pending::<()>().await;
            }
        }
    }

    /// Connects `clients` in order to a node with two slots, and returns the IDs of the clients
    /// that remain.
    async fn come(clients: &[Option<EvictionClass>]) -> Vec<u64> {
        let places = Arc::new(ConnectionSlots::new(2, Arc::default()));
        let (ended, mut events) = unbounded_channel();
        let mut left = Vec::new();
        for (id, &says) in (1..).zip(clients) {
            let client = Client { id, says, ended: ended.clone() };
            places.serve(ClientId(id), |place| client.stay(place));
            left.push(id);
            let mut has_spoken = false;
            while !has_spoken || left.len() > 2 {
                let (id, spoke) = events.recv().await.unwrap();
                has_spoken |= spoke;
                left.retain(|other| spoke || *other != id);
            }
        }
        left
    }

    /// Regression test: 10,000 connections that sent nothing locked all clients out.
    #[tokio::test]
    async fn who_has_said_nothing_gives_way_to_whoever_comes() {
        assert_eq!(come(&[None, None, Some(EvictionClass::Nobody)]).await, [2, 3]);
        assert_eq!(
            come(&[Some(EvictionClass::Nobody), None, Some(EvictionClass::Nobody)]).await,
            [1, 3]
        );
    }

    #[tokio::test]
    async fn who_has_logged_in_comes_before_who_has_not() {
        let (nobody, known) = (Some(EvictionClass::Nobody), Some(EvictionClass::Known));
        assert_eq!(come(&[nobody, nobody, known]).await, [2, 3]);
        assert_eq!(come(&[nobody, nobody, nobody]).await, [1, 2]);
        assert_eq!(come(&[known, known, known]).await, [1, 2]);
        assert_eq!(come(&[nobody, known, known, known]).await, [2, 3]);
    }

    #[tokio::test]
    async fn guests_are_few_and_the_newest_stay() {
        let places = Arc::new(ConnectionSlots::new(0, Arc::default()));
        for id in 0..100 {
            places.serve(ClientId(id), |place| async move {
                let _place = place;
                pending::<()>().await;
            });
        }
        {
            let table = places.table.lock();
            let first = table.tasks.first_key_value().map(|(key, _)| *key);
            assert_eq!((table.guests, table.tasks.len()), (GUESTS_MAX, GUESTS_MAX));
            assert_eq!(first, Some((EvictionClass::Guest, ClientId(100 - GUESTS_MAX as u64))));
            table.tasks.values().for_each(AbortHandle::abort);
        }
        while places.table.lock().guests > 0 {
            tokio::task::yield_now().await;
        }
        assert!(places.table.lock().tasks.is_empty());
    }
}
