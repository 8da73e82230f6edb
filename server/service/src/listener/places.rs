//! Who has a place at this node, and who gives it up when there are none left.
//!
//! Whoever has not said who it is goes first, so that nobody keeps others out by connecting often. Then go those who are nobody in
//! particular, when somebody comes who has logged in or shown a certificate. Of each kind the oldest go first.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use protocol::{Error, ErrorCode};
use replica::ClientId;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use crate::counters::{Refused, Tallies};

/// So many who find no place may say who they are, or are told that there is none. The oldest give way to others.
const GUESTS_MAX: usize = 64;

/// What is known of a client. Those with less go first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Standing {
    /// It has come when there was no place, and has not said who it is.
    Guest,
    /// It has not said who it is.
    Unknown,
    /// It is nobody in particular.
    Nobody,
    /// It has shown who it is.
    Known,
}

/// The places of a node.
#[derive(Debug)]
pub(super) struct Places {
    max: usize,
    tallies: Arc<Tallies>,
    table: Mutex<Table>,
}

/// The tasks that serve clients.
#[derive(Debug, Default)]
struct Table {
    tasks: BTreeMap<(Standing, ClientId), AbortHandle>,
    guests: usize,
}

impl Table {
    /// Whether there is a place for somebody of this standing, if need be that of somebody with less.
    fn make_room(&mut self, max: usize, standing: Standing, tallies: &Tallies) -> bool {
        if self.tasks.len() - self.guests < max {
            return true;
        }
        let places = (Standing::Unknown, ClientId(0))..;
        let first = self.tasks.range(places).next().map(|(key, _)| *key);
        let Some(first) = first.filter(|(other, _)| *other < standing) else { return false };
        self.give_up(first, tallies);
        true
    }

    fn make_room_for_guest(&mut self, tallies: &Tallies) {
        if self.guests == GUESTS_MAX
            && let Some((first, _)) = self.tasks.first_key_value()
        {
            self.give_up(*first, tallies);
            self.guests -= 1;
        }
        self.guests += 1;
    }

    fn give_up(&mut self, client: (Standing, ClientId), tallies: &Tallies) {
        if let Some(task) = self.tasks.remove(&client) {
            task.abort();
            tallies.connections.refuse(Refused::Full);
        }
    }
}

impl Places {
    /// So many, all free.
    pub(super) fn new(max: usize, tallies: Arc<Tallies>) -> Places {
        Places { max, tallies, table: Mutex::default() }
    }

    /// Serves a client in a task of its own.
    pub(super) fn serve<Served>(
        self: &Arc<Places>,
        id: ClientId,
        serve: impl FnOnce(Place) -> Served + Send + 'static,
    ) where
        Served: Future<Output = ()> + Send + 'static,
    {
        // It begins when it is in the table: a runtime that ends drops it at once, and it must not find the table locked then.
        let (place, its_place) = oneshot::channel();
        let task = tokio::spawn(async move {
            if let Ok(place) = its_place.await {
                serve(place).await;
            }
        });
        let mut table = self.table.lock();
        // Whoever comes is as good as somebody who has said nothing for longer.
        let standing = if table.make_room(self.max, Standing::Nobody, &self.tallies) {
            Standing::Unknown
        } else {
            table.make_room_for_guest(&self.tallies);
            Standing::Guest
        };
        table.tasks.insert((standing, id), task.abort_handle());
        drop(table);
        drop(place.send(Place { places: Arc::clone(self), id, standing }));
    }
}

/// A client's place, until it is dropped.
#[derive(Debug)]
pub struct Place {
    places: Arc<Places>,
    id: ClientId,
    standing: Standing,
}

impl Place {
    /// The client has said something. Until that is looked at it counts as somebody: to check a password takes a while.
    pub fn heard(&mut self) {
        if self.standing == Standing::Unknown {
            let places = Arc::clone(&self.places);
            self.stand(&mut places.table.lock(), Standing::Known);
        }
    }

    /// The client has said who it is. It may stay if there is a place for it now.
    pub fn settle(&mut self, standing: Standing) -> Result<(), Error> {
        let places = Arc::clone(&self.places);
        let Places { max, tallies, table } = &*places;
        let mut table = table.lock();
        let is_guest = self.standing == Standing::Guest;
        if is_guest && !table.make_room(*max, standing, tallies) {
            tallies.connections.refuse(Refused::Full);
            let message =
                format!("this node has reached its limit of {max} connections; retry later");
            return Err(Error::not_done(ErrorCode::TooManyRequests, message));
        }
        self.stand(&mut table, standing);
        Ok(())
    }

    fn stand(&mut self, table: &mut Table, standing: Standing) {
        // Somebody else may have its place already: then this task is about to end.
        if let Some(task) = table.tasks.remove(&(self.standing, self.id)) {
            table.guests -= usize::from(self.standing == Standing::Guest);
            self.standing = standing;
            table.tasks.insert((standing, self.id), task);
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut table = self.places.table.lock();
        if table.tasks.remove(&(self.standing, self.id)).is_some() {
            table.guests -= usize::from(self.standing == Standing::Guest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    use super::*;

    /// A client that says who it is and stays, and tells when it has ended.
    struct Client {
        id: u64,
        says: Option<Standing>,
        ended: UnboundedSender<(u64, bool)>,
    }

    impl Drop for Client {
        fn drop(&mut self) {
            self.ended.send((self.id, false)).ok();
        }
    }

    impl Client {
        async fn stay(self, mut place: Place) {
            let settled = self.says.map(|standing| place.settle(standing).is_ok());
            self.ended.send((self.id, true)).unwrap();
            if settled != Some(false) {
                pending::<()>().await;
            }
        }
    }

    /// Clients that come one after the other to a node with two places; returns those that are left.
    async fn come(clients: &[Option<Standing>]) -> Vec<u64> {
        let places = Arc::new(Places::new(2, Arc::default()));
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

    /// Ten thousand connections that said nothing kept everybody out.
    #[tokio::test]
    async fn who_has_said_nothing_gives_way_to_whoever_comes() {
        assert_eq!(come(&[None, None, Some(Standing::Nobody)]).await, [2, 3]);
        assert_eq!(come(&[Some(Standing::Nobody), None, Some(Standing::Nobody)]).await, [1, 3]);
    }

    #[tokio::test]
    async fn who_has_logged_in_comes_before_who_has_not() {
        let (nobody, known) = (Some(Standing::Nobody), Some(Standing::Known));
        assert_eq!(come(&[nobody, nobody, known]).await, [2, 3]);
        assert_eq!(come(&[nobody, nobody, nobody]).await, [1, 2]);
        assert_eq!(come(&[known, known, known]).await, [1, 2]);
        assert_eq!(come(&[nobody, known, known, known]).await, [2, 3]);
    }

    #[tokio::test]
    async fn guests_are_few_and_the_newest_stay() {
        let places = Arc::new(Places::new(0, Arc::default()));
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
            assert_eq!(first, Some((Standing::Guest, ClientId(100 - GUESTS_MAX as u64))));
            table.tasks.values().for_each(AbortHandle::abort);
        }
        while places.table.lock().guests > 0 {
            tokio::task::yield_now().await;
        }
        assert!(places.table.lock().tasks.is_empty());
    }
}
