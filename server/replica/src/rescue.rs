//! Fetches locally unreadable values from peers.
//!
//! A value is requested by its key and the revision that wrote it, so a peer returns that exact
//! value or none, whatever it has applied since. If a peer is slow, others are asked too and the
//! first response wins. The read fails when no peer is left or a client has waited too long.
//!
//! A value that an entry compares is required for progress. Its read fails only after every other
//! member has refused; until then, lagging and disconnected members are waited for.
//!
//! Invariants:
//! - An accepted value has the length, checksum and revision that the local state records.
//! - A value that the state no longer references is not requested.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use engine::disk::Disk;
use engine::{Location, ReadError, ValueRequest};
use raft::{Lane, Micros, NodeId};
use state::{ItemRef, State, ValueRef};

use crate::owed::{ANSWER_US, Owed};
use crate::peer_message::PeerMessage;
use crate::peers::Peers;
use crate::values::{Purpose, is_wanted};
use crate::{Outbox, Replica};

/// How long a client or a snapshot waits for all missing values of a read.
const READ_US: u64 = 5_000_000;

/// Retry delay when no peer could be asked.
const PAUSE_US: u64 = 100_000;

/// Maximum number of concurrent fetches. Compared values are exempt.
const OPEN_MAX: usize = 64;

/// A completed disk read of values.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) purpose: Purpose,
    pub(crate) wanted: Vec<ValueRequest>,
    pub(crate) results: Vec<Result<Bytes, ReadError>>,
}

/// A peer's response to a value request.
#[derive(Debug)]
pub(crate) enum Given {
    Value(Bytes),
    /// The peer cannot supply the value.
    Refusal,
    /// The peer cannot supply the value yet.
    Later,
}

/// A read with missing values that are being fetched from peers.
#[derive(Debug)]
struct Rescue {
    read: Read,
    /// Index, within the read, of the value being fetched.
    at: usize,
    /// The peers that remain to be asked in this round.
    left: VecDeque<NodeId>,
    /// The peers that cannot supply the value.
    refused: BTreeSet<NodeId>,
    /// When the next peer is asked.
    until: Micros,
    since: Micros,
}

/// What a fetch borrows from the replica.
pub(crate) struct Means<'a, O> {
    pub(crate) state: &'a State,
    /// All other members, connected or not.
    pub(crate) others: &'a [NodeId],
    pub(crate) peers: &'a Peers,
    pub(crate) out: &'a mut O,
    pub(crate) now: Micros,
}

/// The value fetches in progress.
#[derive(Debug, Default)]
pub(crate) struct Rescues {
    /// The most recent request ID. A value keeps its ID across all peers that are asked.
    last_number: u64,
    open: BTreeMap<u64, Rescue>,
    owed: Owed,
    /// The location of the last fetched value, so that it is logged only once.
    named: Option<Location>,
    /// Fetched values that should be rewritten locally.
    brought: Vec<(ValueRequest, Bytes)>,
}

impl Rescues {
    /// Starts fetching the missing values of a read. Returns the read if none is missing or no peer
    /// can be asked.
    pub(crate) fn begin<O: Outbox>(
        &mut self,
        read: Read,
        means: &mut Means<'_, O>,
    ) -> Option<Read> {
        if self.open.len() >= OPEN_MAX && !read.purpose.is_needed() {
            return Some(read);
        }
        self.turn_to(0, read, means.now, means)
    }

    /// Handles a peer's response to request `id`, even a late one. Returns the read if it is
    /// complete or no peer is left.
    pub(crate) fn answered<O: Outbox>(
        &mut self,
        (from, id): (NodeId, u64),
        given: Given,
        means: &mut Means<'_, O>,
    ) -> Option<Read> {
        if !self.owed.answered(from, id) {
            return None;
        }
        let Rescue { mut read, at, left, mut refused, until, since } = self.open.remove(&id)?;
        let wanted = &read.wanted[at];
        match given {
            Given::Value(value) if is_wanted(wanted, &value) => {
                let location = wanted.location;
                if self.named.replace(location) != Some(location) {
                    tracing::warn!(
                        %location,
                        %from,
                        "fetched a locally unreadable value from a peer"
                    );
                }
                if !read.purpose.is_needed() {
                    self.brought.push((wanted.clone(), value.clone()));
                }
                read.results[at] = Ok(value);
                return self.turn_to(at + 1, read, since, means);
            }
            Given::Value(_) | Given::Refusal => drop(refused.insert(from)),
            Given::Later => {}
        }
        self.ask(id, Rescue { read, at, left, refused, until, since }, means)
    }

    /// Asks the next peer for each overdue fetch. Returns the reads that fail.
    pub(crate) fn tick<O: Outbox>(&mut self, means: &mut Means<'_, O>) -> Vec<Read> {
        let due = self.open.extract_if(.., |_, rescue| rescue.until <= means.now);
        let due: Vec<(u64, Rescue)> = due.collect();
        let ask_on = |(id, mut rescue): (u64, Rescue)| {
            if rescue.left.is_empty() {
                rescue.left = means.peers.linked(); // More peers may be connected by now.
            }
            self.ask(id, rescue, means)
        };
        due.into_iter().filter_map(ask_on).collect()
    }

    /// Returns the values fetched since the last call. Compared values are omitted, because they
    /// are about to be overwritten.
    pub(crate) fn take_brought(&mut self) -> Vec<(ValueRequest, Bytes)> {
        std::mem::take(&mut self.brought)
    }

    /// The start time of the oldest fetch that blocks applying.
    pub(crate) fn needs_since(&self) -> Option<Micros> {
        let needed = self.open.values().filter(|rescue| rescue.read.purpose.is_needed());
        needed.map(|rescue| rescue.since).min()
    }

    /// Abandons all fetches and returns their reads.
    pub(crate) fn give_up(&mut self) -> Vec<Read> {
        std::mem::take(&mut self.open).into_values().map(|rescue| rescue.read).collect()
    }

    /// Requests the first missing value at or after index `at`.
    fn turn_to<O: Outbox>(
        &mut self,
        at: usize,
        read: Read,
        since: Micros,
        means: &mut Means<'_, O>,
    ) -> Option<Read> {
        let Some(at) = (at..read.results.len()).find(|at| read.results[*at].is_err()) else {
            return Some(read);
        };
        self.last_number += 1;
        let (left, refused) = (means.peers.linked(), BTreeSet::new());
        let rescue = Rescue { read, at, left, refused, until: means.now, since };
        self.ask(self.last_number, rescue, means)
    }

    /// Asks the next available peer that may have the value. Returns the read if the fetch fails.
    fn ask<O: Outbox>(
        &mut self,
        id: u64,
        mut rescue: Rescue,
        means: &mut Means<'_, O>,
    ) -> Option<Read> {
        let purpose = &rescue.read.purpose;
        let is_mend = matches!(purpose, Purpose::Mend);
        let is_in_time = purpose.is_needed() || is_mend || means.now.0 < rescue.since.0 + READ_US;
        let wanted = &rescue.read.wanted[rescue.at];
        let revision = revision_of(means.state, wanted).filter(|_| is_in_time);
        let is_left = |peer: &NodeId| !rescue.refused.contains(peer);
        let may_come = if purpose.is_needed() {
            means.others.iter().any(is_left)
        } else {
            means.peers.linked().iter().any(is_left)
        };
        let Some(revision) = revision.filter(|_| may_come) else {
            // Only a repair can use the remaining values without this one.
            let Rescue { read, at, .. } = rescue;
            return if is_mend { self.turn_to(at + 1, read, means.now, means) } else { Some(read) };
        };
        let free = std::iter::from_fn(|| rescue.left.pop_front()).find_map(|peer| {
            let to = (peer, means.peers.link(peer)?);
            let is_free = !rescue.refused.contains(&peer) && self.owed.is_free(to, id, means.now);
            is_free.then_some(to)
        });
        if let Some((peer, link)) = free {
            let ask = PeerMessage::ValuePull { id, key: wanted.key.clone(), revision };
            means.out.send(peer, link, Lane::Bulk, ask);
            self.owed.asked((peer, link), id, means.now);
        }
        let pause_us = if free.is_some() { ANSWER_US } else { PAUSE_US };
        rescue.until = Micros(means.now.0 + pause_us);
        self.open.insert(id, rescue);
        None
    }
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Runs an operation on the value fetches, and delivers the reads that it completes.
    pub(crate) fn rescue<R: IntoIterator<Item = Read>>(
        &mut self,
        ask: impl FnOnce(&mut Rescues, &mut Means<'_, O>) -> R,
    ) {
        let mut others = self.raft.membership().members();
        others.retain(|id| *id != self.raft.id());
        let Replica { rescues, state, peers, out, now, .. } = self;
        let (others, now) = (others.as_slice(), *now);
        let ended = ask(rescues, &mut Means { state: &state.read(), others, peers, out, now });
        for (wanted, value) in self.rescues.take_brought() {
            self.mender.write(&mut self.engine, &self.state.read(), wanted, &value);
        }
        ended.into_iter().for_each(|read| self.deliver(read));
    }
}

/// Maximum number of versions of a key that are searched for a value.
const VERSIONS_MAX: usize = 1_000;

/// The revision that wrote the value, if it is among the key's recent versions.
fn revision_of(state: &State, wanted: &ValueRequest) -> Option<u64> {
    let mut versions = state.versions(&wanted.key, 0).take(VERSIONS_MAX);
    let lies_there = |item: &ItemRef<'_>| item.value == ValueRef::At(wanted.location);
    versions.find(|(_, item)| item.as_ref().is_some_and(lies_there)).map(|(revision, _)| revision)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use protocol::LeaderHint;
    use raft::{Link, LogIndex};
    use state::{CommandRef, EntryBuilder, LoadedValues, Origin, encode_command_ref};

    use super::*;
    use crate::membership::{Member, MemberTable};
    use crate::{Answer, ClientId, ReplyTo};

    const LINK: Link = Link(3);
    const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];

    /// Records the peer, request ID and revision of each value request.
    #[derive(Default)]
    struct Asked(Vec<(u64, u64, u64)>);

    impl Outbox for Asked {
        fn send(&mut self, to: NodeId, link: Link, _: Lane, message: PeerMessage) {
            assert_eq!(link, LINK);
            let PeerMessage::ValuePull { id, revision, .. } = message else {
                panic!("{message:?}")
            };
            self.0.push((to.0, id, revision));
        }

        fn close(&mut self, _: NodeId, _: Link) {}

        fn answer(&mut self, _: ReplyTo, _: Answer) {}

        fn leader(&mut self, _: Option<LeaderHint>) {}

        fn members(&mut self, _: LogIndex, _: &MemberTable, _: MemberTable) {}

        fn flush(&mut self) {}
    }

    struct World {
        state: State,
        rescues: Rescues,
        peers: Peers,
        asked: Asked,
        now: Micros,
    }

    fn value(number: u8) -> Bytes {
        vec![number; 100].into()
    }

    impl World {
        fn new(peers: &[u64]) -> World {
            let mut world = World {
                state: State::new(),
                rescues: Rescues::default(),
                peers: Peers::default(),
                asked: Asked::default(),
                now: Micros(5),
            };
            for id in peers {
                let member = Member { id: NodeId(*id), incarnation: 1 };
                world.peers.up(member, None, LINK, String::new());
            }
            (1..).zip(KEYS).for_each(|(number, key)| world.put(number, key));
            world
        }

        /// Puts value `number` at log index `number`, which creates revision `number + 1`.
        fn put(&mut self, number: u8, key: &[u8]) {
            let (mut builder, mut encoded) = (EntryBuilder::new(), BytesMut::new());
            builder.begin(1);
            let command = CommandRef::Put { key, value: &value(number) };
            encode_command_ref(Origin::NONE, &command, &mut encoded);
            builder.push(&encoded);
            let place = Location::new(1, 4096 * u64::from(number));
            let (loaded, mut outcomes) = (LoadedValues::new(), Vec::new());
            let payload = builder.finish();
            self.state.apply(number.into(), &payload, place, &loaded, &mut outcomes).unwrap();
        }

        /// Starts a fetch for a read of three values, of which the first and the last are missing.
        fn begin(&mut self) -> Option<Read> {
            self.begin_for(Purpose::Fetch(ReplyTo::new(ClientId(1), 1)))
        }

        fn begin_for(&mut self, purpose: Purpose) -> Option<Read> {
            let wanted = KEYS.map(|key| self.state.get(key).unwrap().value_request(key).unwrap());
            let gone = || Err(ReadError::Beyond { last: engine::Position::default() });
            let results = vec![gone(), Ok(value(2)), gone()];
            let read = Read { purpose, wanted: wanted.into(), results };
            self.act(|rescues, means| rescues.begin(read, means))
        }

        fn act<R>(&mut self, act: impl FnOnce(&mut Rescues, &mut Means<'_, Asked>) -> R) -> R {
            let World { state, rescues, peers, asked, now } = self;
            let others = &[2, 3].map(NodeId);
            act(rescues, &mut Means { state, others, peers, out: asked, now: *now })
        }

        fn answer(&mut self, from: u64, value: Option<Bytes>) -> Option<Read> {
            let (_, id, _) = *self.asked.0.last().unwrap();
            let given = value.map_or(Given::Refusal, Given::Value);
            self.act(|rescues, means| rescues.answered((NodeId(from), id), given, means))
        }
    }

    fn found(read: &Read) -> Vec<Option<Bytes>> {
        read.results.iter().map(|result| result.clone().ok()).collect()
    }

    #[test]
    fn one_peer_after_the_other_is_asked_for_one_value_after_the_other() {
        let mut world = World::new(&[2, 3]);
        assert!(world.begin().is_none());
        assert!(world.answer(2, None).is_none());
        assert!(world.answer(3, Some(value(1))).is_none());
        let read = world.answer(2, Some(value(3))).unwrap();
        assert_eq!(found(&read), [1, 2, 3].map(|number| Some(value(number))));
        assert_eq!(world.asked.0, [(2, 1, 2), (3, 1, 2), (2, 2, 4)]);
    }

    #[test]
    fn another_value_and_an_answer_that_nobody_asked_for_are_not_taken() {
        let mut world = World::new(&[2]);
        world.begin();
        assert!(world.answer(4, Some(value(1))).is_none(), "node 4 was not asked");
        assert_eq!(world.asked.0.len(), 1, "the request is still outstanding");
        let read = world.answer(2, Some(value(2))).unwrap();
        assert_eq!(found(&read), [None, Some(value(2)), None]);
        assert!(world.answer(2, Some(value(1))).is_none(), "the fetch has ended");
    }

    /// The new value could have the same length and checksum, and would be mistaken for the old
    /// one.
    #[test]
    fn a_value_that_was_set_anew_is_not_asked_for() {
        let mut world = World::new(&[2]);
        world.begin();
        world.put(4, KEYS[2]);
        let read = world.answer(2, Some(value(1))).unwrap();
        assert_eq!(found(&read), [Some(value(1)), Some(value(2)), None]);
    }

    #[test]
    fn without_a_peer_or_an_answer_the_error_stands() {
        let mut world = World::new(&[]);
        assert_eq!(found(&world.begin().unwrap()), [None, Some(value(2)), None]);
        assert!(world.asked.0.is_empty());
        let mut world = World::new(&[2, 3]);
        world.begin();
        for second in 1..READ_US / ANSWER_US {
            world.now.0 += ANSWER_US;
            assert!(world.act(Rescues::tick).is_empty(), "after {second} s");
        }
        assert_eq!(world.asked.0, [(2, 1, 2), (3, 1, 2)]);
        world.now.0 += ANSWER_US;
        let ended = world.act(Rescues::tick);
        assert_eq!(found(&ended[0]), [None, Some(value(2)), None]);
    }

    /// Regression: each retry used a new request ID, so a slow response was always dropped and
    /// every retry loaded the link further.
    #[test]
    fn value_that_is_long_on_the_line_is_asked_for_once_and_taken_when_it_comes() {
        for purpose in [Purpose::Compare(Location::new(1, 4096)), Purpose::Mend] {
            let mut world = World::new(&[2, 3]);
            assert!(world.begin_for(purpose).is_none());
            for _ in 0..100 {
                world.now.0 += ANSWER_US;
                assert!(world.act(Rescues::tick).is_empty());
            }
            assert_eq!(world.asked.0, [(2, 1, 2), (3, 1, 2)]);
            assert!(world.answer(2, Some(value(1))).is_none());
            assert_eq!(world.asked.0[2..], [(2, 2, 4)], "node 3 has an outstanding request");
            assert_eq!(found(&world.answer(2, Some(value(3))).unwrap()).len(), 3);
        }
    }

    /// Regression: a peer that could not supply the value yet was never asked again.
    #[test]
    fn peer_that_cannot_give_the_value_yet_is_asked_again() {
        let mut world = World::new(&[2]);
        world.begin();
        let later = (NodeId(2), 1);
        assert!(world.act(|rescues, means| rescues.answered(later, Given::Later, means)).is_none());
        assert_eq!(world.asked.0.len(), 1);
        world.now.0 += PAUSE_US;
        assert!(world.act(Rescues::tick).is_empty());
        assert_eq!(world.asked.0, [(2, 1, 2); 2]);
    }

    /// Regression: the node exited because one peer lacked the value while the other was
    /// restarting.
    #[test]
    fn value_that_is_needed_is_asked_for_until_every_other_member_has_refused() {
        let mut world = World::new(&[2]);
        assert!(world.begin_for(Purpose::Compare(Location::new(1, 4096))).is_none());
        assert!(world.answer(2, None).is_none(), "node 3 may have it");
        for _ in 0..100 {
            world.now.0 += READ_US;
            assert!(world.act(Rescues::tick).is_empty());
        }
        assert_eq!(world.asked.0.len(), 1, "a peer that refused is not asked again");
        let member = Member { id: NodeId(3), incarnation: 1 };
        world.peers.up(member, None, LINK, String::new());
        world.now.0 += PAUSE_US;
        assert!(world.act(Rescues::tick).is_empty());
        assert!(world.answer(3, None).is_some());
    }

    /// Regression: a corrupt frame held two values, and the loss of the first on all nodes
    /// prevented repair of the second.
    #[test]
    fn value_that_is_lost_everywhere_keeps_the_mender_from_no_other() {
        let mut world = World::new(&[2]);
        world.begin_for(Purpose::Mend);
        assert!(world.answer(2, None).is_none());
        let read = world.answer(2, Some(value(3))).unwrap();
        assert_eq!(found(&read), [None, Some(value(2)), Some(value(3))]);
        assert_eq!(world.rescues.take_brought().len(), 1);
    }

    #[test]
    fn all_asking_for_one_read_has_an_end() {
        let mut world = World::new(&[2]);
        world.begin();
        world.now.0 += READ_US;
        let read = world.answer(2, Some(value(1))).unwrap();
        assert_eq!(found(&read), [Some(value(1)), Some(value(2)), None]);
    }
}
