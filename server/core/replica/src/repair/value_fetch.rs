//! Fetches locally unreadable values from peers.
//!
//! A request names the key and the revision that wrote the value. A peer therefore returns either
//! that exact value or nothing, even if it has applied later writes. If a peer is slow, others are
//! asked too, and the first response wins. The read fails when no peer is left or a client has
//! waited too long.
//!
//! Some log entries compare against a stored value, as a compare-and-set does, and cannot be
//! applied without it. The read of such a value fails only after every other member has refused.
//! Until then, this node waits for lagging and disconnected members.
//!
//! Invariants:
//! - An accepted value has the length, checksum and revision that the local state records.
//! - A value that the state no longer references is not requested.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use engine::{Location, ValueRequest};
use raft::{Lane, Micros, NodeId};
use state::{ItemRef, State, ValueRef};

use super::outstanding::Outstanding;
use crate::input::Outbox;
use crate::peer_message::PeerMessage;
use crate::peers::Peers;
use crate::timing::{PEER_REQUEST, PEER_RESPONSE, PEER_RETRY_US, STALLED_TRANSFER, Timing};
use crate::values::{Purpose, Read, is_wanted};

/// Maximum number of concurrent value fetches from peers. The limit does not apply to a value that
/// is needed to apply a log entry.
const OPEN_MAX: usize = 64;

/// A peer's response to a value request.
#[derive(Debug)]
pub(crate) enum FetchReply {
    Value(Bytes),
    /// The peer cannot supply the value.
    Refusal,
    /// The peer cannot supply the value yet.
    Later,
}

/// A disk read with unreadable values, which are being fetched from peers one at a time.
#[derive(Debug)]
struct PeerFetch {
    read: Read,
    /// The position in `read.wanted` of the value that is being fetched.
    at: usize,
    /// The connected peers that have not been asked for the value yet. The list is refilled when it
    /// runs out.
    remaining: VecDeque<NodeId>,
    /// The peers that cannot supply the value.
    refused: BTreeSet<NodeId>,
    /// When the next peer is asked.
    until: Micros,
    since: Micros,
}

/// The parts of the replica that are needed to fetch values from peers.
pub(crate) struct FetchContext<'a, O> {
    pub(crate) state: &'a State,
    /// All other members, connected or not.
    pub(crate) others: &'a [NodeId],
    pub(crate) peers: &'a Peers,
    pub(crate) out: &'a mut O,
    pub(crate) now: Micros,
    pub(crate) timing: Timing,
}

/// The value fetches in progress.
#[derive(Debug, Default)]
pub(crate) struct ValueFetches {
    /// The most recently assigned request ID. All requests for one value use the same ID, even if
    /// they go to different peers.
    last_id: u64,
    open: BTreeMap<u64, PeerFetch>,
    outstanding: Outstanding,
    /// The disk location of the most recently fetched value. Used to log only one warning when the
    /// same value is fetched repeatedly.
    last_logged: Option<Location>,
    /// Fetched values that should be rewritten locally.
    fetched: Vec<(ValueRequest, Bytes)>,
}

impl ValueFetches {
    /// Starts fetching the unreadable values of a disk read from peers. Returns `None` if a fetch
    /// has started. Returns the read unchanged if no value is missing, the state no longer
    /// references the missing value, no peer can be asked, or too many fetches are in progress.
    pub(crate) fn begin<O: Outbox>(
        &mut self,
        read: Read,
        cx: &mut FetchContext<'_, O>,
    ) -> Option<Read> {
        if self.open.len() >= OPEN_MAX && !read.purpose.is_needed() {
            return Some(read);
        }
        self.fetch_from(0, read, cx.now, cx)
    }

    /// Handles a peer's response to value request `id`. A late response is accepted too. Returns
    /// the original disk read once it is finished: either all values have arrived, or no peer is
    /// left to ask.
    pub(crate) fn answered<O: Outbox>(
        &mut self,
        from: NodeId,
        id: u64,
        reply: FetchReply,
        cx: &mut FetchContext<'_, O>,
    ) -> Option<Read> {
        if !self.outstanding.answered(from, id) {
            return None;
        }
        let PeerFetch { mut read, at, remaining, mut refused, until, since } =
            self.open.remove(&id)?;
        let wanted = &read.wanted[at];
        let is_repair = matches!(read.purpose, Purpose::Repair);
        match reply {
            FetchReply::Value(value) if is_wanted(wanted, &value) => {
                let location = wanted.location;
                if self.last_logged.replace(location) != Some(location) {
                    tracing::warn!(
                        %location,
                        %from,
                        "fetched a locally unreadable value from a peer"
                    );
                }
                if !read.purpose.is_needed() {
                    self.fetched.push((wanted.clone(), value.clone()));
                }
                read.results[at] = Ok(value);
                return self.fetch_from(at + 1, read, if is_repair { cx.now } else { since }, cx);
            }
            // A repair handles one value at a time, so it must not wait for one peer forever.
            FetchReply::Later
                if !is_repair || cx.now < cx.timing.deadline(since, STALLED_TRANSFER) => {}
            FetchReply::Value(_) | FetchReply::Refusal | FetchReply::Later => {
                refused.insert(from);
            }
        }
        self.request_value(id, PeerFetch { read, at, remaining, refused, until, since }, cx)
    }

    /// Retries each overdue fetch with the next peer. Returns the disk reads that have failed
    /// permanently.
    pub(crate) fn tick<O: Outbox>(&mut self, cx: &mut FetchContext<'_, O>) -> Vec<Read> {
        let due = self.open.extract_if(.., |_, fetch| fetch.until <= cx.now);
        let due: Vec<(u64, PeerFetch)> = due.collect();
        let retry = |(id, mut fetch): (u64, PeerFetch)| {
            if fetch.remaining.is_empty() {
                fetch.remaining = cx.peers.linked(); // More peers may be connected by now.
            }
            self.request_value(id, fetch, cx)
        };
        due.into_iter().filter_map(retry).collect()
    }

    /// Returns the values that peers have supplied since the last call, so that the caller can
    /// rewrite them to the local disk. A value that was fetched to apply an entry is omitted,
    /// because the entry is likely to overwrite it.
    pub(crate) fn take_fetched(&mut self) -> Vec<(ValueRequest, Bytes)> {
        std::mem::take(&mut self.fetched)
    }

    /// Returns since when an unreadable value has blocked this node from applying entries, or
    /// `None` if it is not blocked. An entry is blocked while a value that it compares against is
    /// being fetched from peers.
    pub(crate) fn blocked_since(&self) -> Option<Micros> {
        let needed = self.open.values().filter(|fetch| fetch.read.purpose.is_needed());
        needed.map(|fetch| fetch.since).min()
    }

    /// Abandons all fetches and returns their reads.
    pub(crate) fn give_up(&mut self) -> Vec<Read> {
        std::mem::take(&mut self.open).into_values().map(|fetch| fetch.read).collect()
    }

    /// Starts fetching the next unreadable value of `read`, searching from position `at`. Returns
    /// the read if nothing more can or must be fetched.
    fn fetch_from<O: Outbox>(
        &mut self,
        at: usize,
        read: Read,
        since: Micros,
        cx: &mut FetchContext<'_, O>,
    ) -> Option<Read> {
        let Some(at) = (at..read.results.len()).find(|at| read.results[*at].is_err()) else {
            return Some(read);
        };
        self.last_id += 1;
        let (remaining, refused) = (cx.peers.linked(), BTreeSet::new());
        let fetch = PeerFetch { read, at, remaining, refused, until: cx.now, since };
        self.request_value(self.last_id, fetch, cx)
    }

    /// Asks the next available peer that may have the value. Returns the read if the fetch fails.
    fn request_value<O: Outbox>(
        &mut self,
        id: u64,
        mut fetch: PeerFetch,
        cx: &mut FetchContext<'_, O>,
    ) -> Option<Read> {
        let purpose = &fetch.read.purpose;
        let is_repair = matches!(purpose, Purpose::Repair);
        let is_in_time = purpose.is_needed()
            || is_repair
            || cx.now < cx.timing.deadline(fetch.since, PEER_REQUEST);
        let wanted = &fetch.read.wanted[fetch.at];
        let revision = revision_of(cx.state, wanted).filter(|_| is_in_time);
        let is_candidate = |peer: &NodeId| !fetch.refused.contains(peer);
        let may_come = if purpose.is_needed() {
            cx.others.iter().any(is_candidate)
        } else {
            cx.peers.linked().iter().any(is_candidate)
        };
        let Some(revision) = revision.filter(|_| may_come) else {
            // The value cannot be fetched. A repair continues with its remaining values. Any other
            // read needs all of its values, so it fails.
            let PeerFetch { read, at, .. } = fetch;
            return if is_repair { self.fetch_from(at + 1, read, cx.now, cx) } else { Some(read) };
        };
        let free = std::iter::from_fn(|| fetch.remaining.pop_front()).find_map(|peer| {
            let link = cx.peers.link(peer)?;
            let is_free =
                !fetch.refused.contains(&peer) && self.outstanding.is_free(peer, link, id, cx.now);
            is_free.then_some((peer, link))
        });
        fetch.until = cx.now.plus(PEER_RETRY_US);
        if let Some((peer, link)) = free {
            let request_value = PeerMessage::ValuePull { id, key: wanted.key.clone(), revision };
            cx.out.send(peer, link, Lane::Bulk, request_value);
            fetch.until = cx.timing.deadline(cx.now, PEER_RESPONSE);
            self.outstanding.sent(peer, link, id, fetch.until);
        }
        self.open.insert(id, fetch);
        None
    }
}

/// Maximum number of versions of a key that are searched for a value.
const VERSIONS_MAX: usize = 1_000;

/// Finds the revision that wrote the requested value. Returns `None` if the value is not among the
/// key's last `VERSIONS_MAX` versions.
fn revision_of(state: &State, wanted: &ValueRequest) -> Option<u64> {
    let mut versions = state.versions(&wanted.key, 0).take(VERSIONS_MAX);
    let is_stored_there = |item: &ItemRef<'_>| item.value == ValueRef::At(wanted.location);
    versions
        .find(|(_, item)| item.as_ref().is_some_and(is_stored_there))
        .map(|(revision, _)| revision)
        .or_else(|| state.revision_of_log_value(wanted))
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use engine::ReadError;
    use protocol::LeaderHint;
    use raft::{Link, LogIndex};
    use state::{CommandRef, EntryBuilder, LoadedValues, Origin, encode_command_ref};

    use super::*;
    use crate::input::{Answer, ClientId, ReplyTo};
    use crate::membership::{Member, MemberTable};

    const LINK: Link = Link(3);
    const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];

    /// Records the peer, request ID and revision of each value request.
    #[derive(Default)]
    struct Requests(Vec<(u64, u64, u64)>);

    impl Outbox for Requests {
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

    struct Fixture {
        state: State,
        fetches: ValueFetches,
        peers: Peers,
        requests: Requests,
        now: Micros,
    }

    fn value(number: u8) -> Bytes {
        vec![number; 100].into()
    }

    impl Fixture {
        fn new(peers: &[u64]) -> Fixture {
            let mut fixture = Fixture {
                state: State::new(),
                fetches: ValueFetches::default(),
                peers: Peers::default(),
                requests: Requests::default(),
                now: Micros(5),
            };
            for id in peers {
                let member = Member { id: NodeId(*id), incarnation: 1 };
                fixture.peers.up(member, None, LINK, String::new());
            }
            (1..).zip(KEYS).for_each(|(number, key)| fixture.put(number, key));
            fixture
        }

        /// Writes the test value `value(number)` to `key` at log index `number`, which creates
        /// revision `number + 1`.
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
            self.begin_for(Purpose::Fetch(ReplyTo::new(ClientId(1), 1), Vec::new()))
        }

        fn begin_for(&mut self, purpose: Purpose) -> Option<Read> {
            let wanted = KEYS.map(|key| self.state.get(key).unwrap().value_request(key).unwrap());
            let gone = || Err(ReadError::Beyond { last: engine::Position::default() });
            let results = vec![gone(), Ok(value(2)), gone()];
            let read = Read { purpose, wanted: wanted.into(), results };
            self.act(|fetches, cx| fetches.begin(read, cx))
        }

        fn act<R>(
            &mut self,
            act: impl FnOnce(&mut ValueFetches, &mut FetchContext<'_, Requests>) -> R,
        ) -> R {
            let Fixture { state, fetches, peers, requests, now } = self;
            let others = &[2, 3].map(NodeId);
            act(
                fetches,
                &mut FetchContext {
                    state,
                    others,
                    peers,
                    out: requests,
                    now: *now,
                    timing: Timing::default(),
                },
            )
        }

        fn answer(&mut self, from: u64, value: Option<Bytes>) -> Option<Read> {
            let (_, id, _) = *self.requests.0.last().unwrap();
            let reply = value.map_or(FetchReply::Refusal, FetchReply::Value);
            self.act(|fetches, cx| fetches.answered(NodeId(from), id, reply, cx))
        }
    }

    fn found(read: &Read) -> Vec<Option<Bytes>> {
        read.results.iter().map(|result| result.clone().ok()).collect()
    }

    #[test]
    fn values_and_peers_are_tried_in_order() {
        let mut fixture = Fixture::new(&[2, 3]);
        assert!(fixture.begin().is_none());
        assert!(fixture.answer(2, None).is_none());
        assert!(fixture.answer(3, Some(value(1))).is_none());
        let read = fixture.answer(2, Some(value(3))).unwrap();
        assert_eq!(found(&read), [1, 2, 3].map(|number| Some(value(number))));
        assert_eq!(fixture.requests.0, [(2, 1, 2), (3, 1, 2), (2, 2, 4)]);
    }

    #[test]
    fn wrong_and_unsolicited_values_are_rejected() {
        let mut fixture = Fixture::new(&[2]);
        fixture.begin();
        assert!(fixture.answer(4, Some(value(1))).is_none(), "node 4 was not asked");
        assert_eq!(fixture.requests.0.len(), 1, "the request is still outstanding");
        let read = fixture.answer(2, Some(value(2))).unwrap();
        assert_eq!(found(&read), [None, Some(value(2)), None]);
        assert!(fixture.answer(2, Some(value(1))).is_none(), "the fetch has ended");
    }

    /// An overwritten value must not be requested. A peer might return the key's new value, which
    /// could have the same length and checksum.
    #[test]
    fn overwritten_value_is_not_requested() {
        let mut fixture = Fixture::new(&[2]);
        fixture.begin();
        fixture.put(4, KEYS[2]);
        let read = fixture.answer(2, Some(value(1))).unwrap();
        assert_eq!(found(&read), [Some(value(1)), Some(value(2)), None]);
    }

    #[test]
    fn read_fails_without_a_peer_or_a_response() {
        let mut fixture = Fixture::new(&[]);
        assert_eq!(found(&fixture.begin().unwrap()), [None, Some(value(2)), None]);
        assert!(fixture.requests.0.is_empty());
        let mut fixture = Fixture::new(&[2, 3]);
        fixture.begin();
        for second in 1..PEER_REQUEST.base_us / PEER_RESPONSE.base_us {
            fixture.now.0 += PEER_RESPONSE.base_us;
            assert!(fixture.act(ValueFetches::tick).is_empty(), "after {second} s");
        }
        assert_eq!(fixture.requests.0, [(2, 1, 2), (3, 1, 2)]);
        fixture.now.0 += PEER_RESPONSE.base_us;
        let ended = fixture.act(ValueFetches::tick);
        assert_eq!(found(&ended[0]), [None, Some(value(2)), None]);
    }

    /// Regression: each retry used a new request ID, so a slow response was always dropped and
    /// every retry loaded the link further.
    #[test]
    fn slow_value_is_requested_once_and_accepted_late() {
        for purpose in [Purpose::Compare(Location::new(1, 4096)), Purpose::Repair] {
            let mut fixture = Fixture::new(&[2, 3]);
            assert!(fixture.begin_for(purpose).is_none());
            for _ in 0..100 {
                fixture.now.0 += PEER_RESPONSE.base_us;
                assert!(fixture.act(ValueFetches::tick).is_empty());
            }
            assert_eq!(fixture.requests.0, [(2, 1, 2), (3, 1, 2)]);
            assert!(fixture.answer(2, Some(value(1))).is_none());
            assert_eq!(fixture.requests.0[2..], [(2, 2, 4)], "node 3 has an outstanding request");
            assert_eq!(found(&fixture.answer(2, Some(value(3))).unwrap()).len(), 3);
        }
    }

    /// Regression: a peer that could not supply the value yet was never asked again.
    #[test]
    fn peer_that_cannot_give_the_value_yet_is_asked_again() {
        let mut fixture = Fixture::new(&[2]);
        fixture.begin();
        let later = (NodeId(2), 1);
        assert!(
            fixture
                .act(|fetches, cx| fetches.answered(later.0, later.1, FetchReply::Later, cx))
                .is_none()
        );
        assert_eq!(fixture.requests.0.len(), 1);
        fixture.now.0 += PEER_RETRY_US;
        assert!(fixture.act(ValueFetches::tick).is_empty());
        assert_eq!(fixture.requests.0, [(2, 1, 2); 2]);
    }

    /// Regression: the node exited because one peer lacked the value while the other was
    /// restarting.
    #[test]
    fn compared_value_is_requested_until_every_member_refuses() {
        let mut fixture = Fixture::new(&[2]);
        assert!(fixture.begin_for(Purpose::Compare(Location::new(1, 4096))).is_none());
        assert!(fixture.answer(2, None).is_none(), "node 3 may have it");
        for _ in 0..100 {
            fixture.now.0 += PEER_REQUEST.base_us;
            assert!(fixture.act(ValueFetches::tick).is_empty());
        }
        assert_eq!(fixture.requests.0.len(), 1, "a peer that refused is not asked again");
        let member = Member { id: NodeId(3), incarnation: 1 };
        fixture.peers.up(member, None, LINK, String::new());
        fixture.now.0 += PEER_RETRY_US;
        assert!(fixture.act(ValueFetches::tick).is_empty());
        assert!(fixture.answer(3, None).is_some());
    }

    /// Regression: one corrupt log write held two values. The first was lost on all nodes, which
    /// prevented the repair of the second.
    #[test]
    fn lost_value_does_not_block_the_repair_of_others() {
        let mut fixture = Fixture::new(&[2]);
        fixture.begin_for(Purpose::Repair);
        assert!(fixture.answer(2, None).is_none());
        let read = fixture.answer(2, Some(value(3))).unwrap();
        assert_eq!(found(&read), [None, Some(value(2)), Some(value(3))]);
        assert_eq!(fixture.fetches.take_fetched().len(), 1);
    }

    /// Regression: a peer that stayed behind kept one value open, and no other value was repaired.
    #[test]
    fn peer_that_always_asks_for_a_retry_does_not_block_the_repair_of_others() {
        let mut fixture = Fixture::new(&[2]);
        fixture.begin_for(Purpose::Repair);
        for _ in 0..100 {
            fixture.now.0 += PEER_RESPONSE.base_us;
            fixture.act(|fetches, cx| fetches.answered(NodeId(2), 1, FetchReply::Later, cx));
            fixture.now.0 += PEER_RETRY_US;
            assert!(fixture.act(ValueFetches::tick).is_empty());
        }
        assert_eq!(fixture.requests.0.last(), Some(&(2, 2, 4)));
    }

    #[test]
    fn one_timeout_covers_all_values_of_a_read() {
        let mut fixture = Fixture::new(&[2]);
        fixture.begin();
        fixture.now.0 += PEER_REQUEST.base_us;
        let read = fixture.answer(2, Some(value(1))).unwrap();
        assert_eq!(found(&read), [Some(value(1)), Some(value(2)), None]);
    }
}
