//! Decides which connection gets a slot, and which one loses its own. Performs no I/O and reads no
//! clock.
//!
//! A *holder* is an address, with its connections of one class. While slots are free, any holder
//! may take them. At the limit, the first matching row gives a newcomer its slot:
//!
//! | Condition | Evicted |
//! | --- | --- |
//! | A lower class has a slot | A connection of the largest holder of the lowest class |
//! | The largest holder of its class has two more than the newcomer's | One of that holder |
//! | That holder, or the newcomer's own, has an idle connection | The idle connection |
//!
//! Within a holder, idle connections go first, and those with a session last. The first row spares
//! a new connection from an address with fewer connections, so that it has time to log in.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use replica::ClientId;

/// The most connections that are examined to choose one. The next search continues behind them.
const EXAMINED_MAX: usize = 1_024;

/// How far a connection has authenticated. Lower classes are evicted first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum EvictionClass {
    /// Accepted over the connection limit, and has no slot yet.
    Guest,
    /// Within the connection limit, but has not sent its handshake.
    Unknown,
    /// Completed the handshake anonymously.
    Nobody,
    /// Authenticated, or being authenticated.
    Known,
    /// An administrator over the connection limit. Only another one evicts it.
    Reserved,
}

/// What a client loses if its connection is closed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Loss {
    /// Nothing: the connection has been idle for a while.
    Nothing,
    /// Its recent or pending requests, or its watches.
    Requests,
    /// Its attempt to connect: the connection is new, and may be about to log in.
    Attempt,
    /// Its session, unless it can reconnect in time.
    Session,
}

/// One connection.
#[derive(Debug)]
pub(super) struct Entry<T> {
    pub(super) class: EvictionClass,
    pub(super) address: IpAddr,
    pub(super) value: T,
}

/// All connections of a node.
#[derive(Debug)]
pub(super) struct Table<T> {
    entries: BTreeMap<ClientId, Entry<T>>,
    classes: [Class; EvictionClass::Reserved as usize + 1],
}

/// The connections of one class.
#[derive(Debug, Default)]
struct Class {
    len: usize,
    holders: BTreeMap<IpAddr, Holder>,
    /// The holders by size. Of equal ones, the one with the oldest connection is last.
    ranking: BTreeSet<(usize, Reverse<ClientId>, IpAddr)>,
}

#[derive(Debug, Default)]
struct Holder {
    connections: BTreeSet<ClientId>,
    /// Where the next search for a connection to evict begins.
    cursor: u64,
}

impl<T> Table<T> {
    pub(super) fn new() -> Table<T> {
        Table { entries: BTreeMap::new(), classes: Default::default() }
    }

    pub(super) fn count(&self, class: EvictionClass) -> usize {
        self.classes[class as usize].len
    }

    /// The number of connections that hold a slot.
    pub(super) fn slots(&self) -> usize {
        self.entries.len() - self.count(EvictionClass::Guest) - self.count(EvictionClass::Reserved)
    }

    /// The number of slots that the connections from `address` hold.
    pub(super) fn slots_of(&self, address: IpAddr) -> usize {
        let classes = [EvictionClass::Unknown, EvictionClass::Nobody, EvictionClass::Known];
        classes.into_iter().map(|class| self.held(class, address)).sum()
    }

    /// The number of connections of one holder.
    fn held(&self, class: EvictionClass, address: IpAddr) -> usize {
        self.classes[class as usize].holders.get(&address).map_or(0, |it| it.connections.len())
    }

    pub(super) fn get(&self, id: ClientId) -> Option<&Entry<T>> {
        self.entries.get(&id)
    }

    pub(super) fn insert(&mut self, id: ClientId, entry: Entry<T>) {
        self.classes[entry.class as usize].update(entry.address, |it| it.insert(id));
        self.entries.insert(id, entry);
    }

    pub(super) fn remove(&mut self, id: ClientId) -> Option<Entry<T>> {
        let entry = self.entries.remove(&id)?;
        self.classes[entry.class as usize].update(entry.address, |it| it.remove(&id));
        Some(entry)
    }

    pub(super) fn reclassify(&mut self, id: ClientId, class: EvictionClass) {
        if let Some(entry) = self.remove(id) {
            self.insert(id, Entry { class, ..entry });
        }
    }

    /// Chooses the connection that gives its slot to a newcomer of `class` from `address`.
    pub(super) fn victim_for(
        &mut self,
        class: EvictionClass,
        address: IpAddr,
        loss: impl Fn(&T) -> Loss + Copy,
    ) -> Option<ClientId> {
        for lower in [EvictionClass::Unknown, EvictionClass::Nobody] {
            if lower < class
                && let Some(id) = self.victim_in(lower, loss)
            {
                let Entry { address: other, value, .. } = &self.entries[&id];
                if loss(value) != Loss::Attempt || self.slots_of(*other) >= self.slots_of(address) {
                    return Some(id);
                }
            }
        }
        let &(size, _, largest) = self.classes[class as usize].ranking.last()?;
        let (least, id) = self.cheapest(class, largest, loss)?;
        if least == Loss::Nothing || size >= self.held(class, address) + 2 {
            return Some(id);
        }
        let own = (address != largest).then(|| self.cheapest(class, address, loss)).flatten();
        own.filter(|(least, _)| *least == Loss::Nothing).map(|(_, id)| id)
    }

    /// Chooses a connection of the largest holder of `class`.
    pub(super) fn victim_in(
        &mut self,
        class: EvictionClass,
        loss: impl Fn(&T) -> Loss,
    ) -> Option<ClientId> {
        let &(_, _, largest) = self.classes[class as usize].ranking.last()?;
        self.cheapest(class, largest, loss).map(|(_, id)| id)
    }

    /// Returns the examined connection of a holder that has the least to lose, or the oldest of
    /// them.
    fn cheapest(
        &mut self,
        class: EvictionClass,
        address: IpAddr,
        loss: impl Fn(&T) -> Loss,
    ) -> Option<(Loss, ClientId)> {
        let holder = self.classes[class as usize].holders.get_mut(&address)?;
        let from = ClientId(holder.cursor);
        let ids = holder.connections.range(from..).chain(holder.connections.range(..from));
        let examined = ids.take(EXAMINED_MAX).inspect(|id| holder.cursor = id.0 + 1);
        examined.map(|id| (loss(&self.entries[id].value), *id)).min()
    }
}

impl Class {
    /// Adds or removes a connection of one holder. `change` returns whether it has done so.
    fn update(&mut self, address: IpAddr, change: impl FnOnce(&mut BTreeSet<ClientId>) -> bool) {
        let rank = |it: &BTreeSet<ClientId>| Some((it.len(), Reverse(*it.first()?), address));
        let connections = &mut self.holders.entry(address).or_default().connections;
        if let Some(rank) = rank(connections) {
            self.ranking.remove(&rank);
        }
        self.len -= connections.len();
        assert!(change(connections), "a connection is in exactly one holder");
        self.len += connections.len();
        if let Some(rank) = rank(connections) {
            self.ranking.insert(rank);
        } else {
            self.holders.remove(&address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::EvictionClass::{Known, Nobody, Unknown};
    use super::Loss::{Attempt, Nothing, Requests, Session};
    use super::*;

    fn host(number: u8) -> IpAddr {
        IpAddr::from([127, 0, 0, number])
    }

    fn table(connections: &[(EvictionClass, u8, Loss)]) -> Table<Loss> {
        let mut table = Table::new();
        for (id, &(class, number, value)) in (0..).zip(connections) {
            table.insert(ClientId(id), Entry { class, address: host(number), value });
        }
        table
    }

    fn victim(table: &mut Table<Loss>, class: EvictionClass, number: u8) -> Option<u64> {
        table.victim_for(class, host(number), |loss| *loss).map(|id| id.0)
    }

    /// Regression test: one host that leaked sessions took every slot, and locked out all others.
    #[test]
    fn largest_holder_yields_until_the_holders_are_level() {
        let mut table = table(&[(Nobody, 2, Session); 9]);
        assert_eq!(victim(&mut table, Nobody, 2), None);
        for id in 9.. {
            let Some(victim) = victim(&mut table, Nobody, 3) else { break };
            table.remove(ClientId(victim));
            table.insert(ClientId(id), Entry { class: Nobody, address: host(3), value: Session });
        }
        assert_eq!([2, 3].map(|it| table.held(Nobody, host(it))), [5, 4]);
        assert_eq!(victim(&mut table, Nobody, 2), None);
    }

    #[test]
    fn lower_classes_yield_first_and_higher_ones_never() {
        let mut table = table(&[
            (Known, 1, Nothing),
            (Known, 1, Nothing),
            (Nobody, 3, Nothing),
            (Nobody, 2, Session),
            (Nobody, 2, Requests),
            (Unknown, 4, Requests),
        ]);
        for expected in [5, 4, 2, 3] {
            assert_eq!(victim(&mut table, Known, 9), Some(expected));
            table.remove(ClientId(expected));
        }
        assert_eq!((victim(&mut table, Nobody, 9), table.slots()), (None, 2));
    }

    #[test]
    fn newcomer_of_the_same_address_evicts_only_an_idle_connection() {
        let mut connections = vec![(Nobody, 1, Session), (Nobody, 1, Requests)];
        assert_eq!(victim(&mut table(&connections), Nobody, 1), None);
        connections.extend([(Nobody, 2, Nothing); 2]);
        assert_eq!(victim(&mut table(&connections), Nobody, 1), None);
        assert_eq!(victim(&mut table(&connections), Nobody, 2), Some(2));
        connections.push((Nobody, 1, Nothing));
        assert_eq!(victim(&mut table(&connections), Nobody, 1), Some(4));
    }

    #[test]
    fn leaking_host_cannot_evict_a_new_connection_of_another_host_before_its_login() {
        for class in [Unknown, Nobody] {
            let mut table = table(&[(Known, 2, Session), (Known, 2, Session), (class, 3, Attempt)]);
            assert_eq!(
                (victim(&mut table, Known, 2), victim(&mut table, Known, 4)),
                (None, Some(2))
            );
        }
    }

    #[test]
    fn successive_searches_cover_a_large_holder() {
        let mut connections = vec![(Nobody, 1, Session); EXAMINED_MAX];
        connections.push((Nobody, 1, Nothing));
        let mut table = table(&connections);
        assert_eq!(victim(&mut table, Nobody, 1), None);
        assert_eq!(victim(&mut table, Nobody, 1), Some(EXAMINED_MAX as u64));
    }
}
