//! Tests of one connection's dispatcher. Each test plays the part of the replica.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use engine::disk::simulated::{SimDisk, SimFaults};
use engine::{Append, Engine, Event, Identity, Options};
use parking_lot::{Mutex, RwLock};
use protocol::{Item, Limits, RangeItem, frame};
use raft::NodeId;
use replica::bootstrap::{LocalNode, MembershipGate};
use replica::membership::{ClusterId, Member};
use state::{
    CommandRef, EntryBuilder, HISTORY_LEVEL, LoadedValues, Origin, encode_command_ref, encode_raise,
};

use super::*;
use crate::authenticator::Authenticator;
use crate::clients::Clients;
use crate::handle::Recorded;
use crate::inbox::Inbox;
use crate::native::frames::STALLS_MAX;

mod access;

type Log = Engine<engine::disk::simulated::SimHandle>;

/// Returns a log whose first entry, `payload`, is cached in memory.
fn log_of(payload: &Bytes) -> Log {
    let disk = SimDisk::new(1, SimFaults::none());
    let options = Options { slot_bytes: 32 << 20, seed: [1, 1], ..Options::default() };
    let identity = Identity { node: 1, incarnation: 1, log_id: 1 };
    let opened = engine::open(disk.handle(), Path::new("simulated"), options, identity);
    let mut engine = opened.unwrap().engine;
    let entry = engine::Entry { index: 1, term: 1, kind: 0, payload: payload.clone() };
    engine.append(Append { write: 1, entries: vec![entry], ..Append::default() });
    engine.turn(0, &mut Vec::<Event>::new()).unwrap();
    engine
}

/// Returns a connection to a node whose key `k` has a value of `value_bytes` bytes.
fn connection(value_bytes: usize) -> Dispatcher {
    connection_within(value_bytes, &Arc::new(Budget::new(Budget::BYTES_MAX_DEFAULT)))
}

/// Like [`connection`], but with a shared budget.
fn connection_within(value_bytes: usize, budget: &Arc<Budget>) -> Dispatcher {
    let sink = Frames::new(BytesMut::new());
    Dispatcher::begin(&node(value_bytes), ClientId(1), sink, Arc::clone(budget))
}

fn node(value_bytes: usize) -> Arc<Shared> {
    node_after([(b"k".to_vec(), vec![b'v'; value_bytes])])
}

/// Returns a node whose first entry has put the given keys and values.
fn node_after(puts: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Arc<Shared> {
    let mut entry = EntryBuilder::new();
    entry.begin(0);
    for (key, value) in puts {
        let mut command = BytesMut::new();
        encode_command_ref(
            Origin::NONE,
            &CommandRef::Put { key: &key, value: &value },
            &mut command,
        );
        entry.push(&command);
    }
    let (mut state, entry) = (State::new(), entry.finish());
    let log = log_of(&entry);
    let place = log.location(1).unwrap();
    state.apply(1, &entry, place, &LoadedValues::new(), &mut Vec::new()).unwrap();
    Arc::new(Shared {
        inbox: Arc::new(Inbox::default()),
        clients: Arc::new(Clients::default()),
        founder: founder(),
        state: Arc::new(RwLock::new(state)),
        reader: log.reader(),
        known_from: Arc::new(AtomicU64::new(1)),
        inline_slots: crate::native::InlineSlots::default(),
        is_alone: Arc::default(),
        time_ms: Arc::new(AtomicU64::new(0)),
        rights_changes: Arc::new(AtomicU64::new(0)),
        authenticator: Authenticator::default(),
        limits: Limits::default(),
        cluster_id: ClusterId(1),
        node: 1,
    })
}

/// Returns the membership gate of a single-node cluster.
fn founder() -> Arc<Mutex<MembershipGate>> {
    let me = Member { id: NodeId(1), incarnation: 1 };
    let part = LocalNode { me, address: String::new(), listed: BTreeMap::new(), joins: false };
    Arc::new(Mutex::new(MembershipGate::new(part, None)))
}

fn get(key: &'static [u8]) -> Request {
    Request::Get { consistency: Consistency::Linearizable, key: Bytes::from_static(key) }
}

/// Confirms every pending read, as the replica would.
fn confirm(connection: &mut Dispatcher<impl ReplySink>) {
    let mut inputs = Vec::new();
    connection.shared.inbox.take(&mut inputs);
    for input in inputs {
        let Input::Read(reply_to) = input else { panic!("{input:?}") };
        connection.shared.clients.answer(reply_to, Answer::ReadNow);
    }
    connection.take_answers();
}

/// From 50,000 keys on, puts and gets look up their keys in batches and rely on the resulting
/// hints.
#[test]
fn puts_and_gets_of_a_large_index_find_their_own_keys_and_values() {
    let key = |number: usize| format!("{number:06}").into_bytes();
    // Some values are inline in the index, some are in the log, and every fourth key is absent.
    let put = |number: usize, round: usize| (key(number), key(number + round).repeat(number % 15));
    let first = (0..67_000).filter(|number| number % 4 != 0).map(|number| put(number, 0));
    // Inserting a key shifts later keys, which invalidates their hints before they are used.
    let puts: Vec<_> = first.chain((0..300).rev().map(|number| put(number, 1))).collect();
    let expected: BTreeMap<_, _> = puts.iter().cloned().collect();
    let (sink, budget) = (Frames::new(BytesMut::new()), Budget::new(Budget::BYTES_MAX_DEFAULT));
    let mut connection = Dispatcher::begin(&node_after(puts), ClientId(1), sink, Arc::new(budget));
    assert!(!connection.shared.state.read().prefetch(4, [&b"k"[..]].into_iter()).is_empty());
    for number in 0..500 {
        let get = Request::Get { consistency: Consistency::Linearizable, key: key(number).into() };
        get.encode_into(number as u64 + 1, &mut connection.sink.intake.buffer);
    }
    connection.parse().unwrap();
    confirm(&mut connection);
    connection.answer_reads();
    for number in 0..500 {
        let frame = frame::decode(&mut connection.sink.output, u32::MAX).unwrap().unwrap();
        let answer = Response::decode(frame.header.kind, frame.body).unwrap();
        let Response::Get { item, .. } = answer else { panic!("{answer:?}") };
        assert_eq!(item.map(|item| item.value.to_vec()).as_ref(), expected.get(&key(number)));
    }
}

/// Regression test: a put that arrived while the node was stopping had an unknown outcome for its
/// client, although the replica had never seen it.
#[test]
fn request_that_a_stopped_replica_has_not_answered_was_not_done() {
    for (closing, is_certain) in [(Closing::Stopped, true), (Closing::Failed, false)] {
        let mut connection = connection(10);
        protocol::encode_put_request(
            7,
            protocol::Origin::NONE,
            b"k",
            b"v",
            &mut connection.sink.intake.buffer,
        );
        connection.parse().unwrap();
        connection.refuse_rest(closing);
        let Some(frame) = frame::decode(&mut connection.sink.output, u32::MAX).unwrap() else {
            assert!(
                !is_certain,
                "without a reply, the client must assume that the put may be applied"
            );
            continue;
        };
        assert!(is_certain && frame.header.request_id == 7);
        let answer = Response::decode(frame.header.kind, frame.body).unwrap();
        let Response::Error(error) = answer else { panic!("{answer:?}") };
        assert_eq!(error.certainty, protocol::Certainty::NotDone);
    }
}

/// Regression test: a node that had started without a quorum reported a key as absent, although the
/// key was in its log.
#[test]
fn stale_read_says_nothing_of_what_the_log_may_hold() {
    let mut connection = connection(10);
    let read = |key| Request::Get { consistency: Consistency::Stale, key };
    let mut answer = |known_from, key: &'static [u8]| {
        connection.shared.known_from.store(known_from, Ordering::Relaxed);
        read(Bytes::from_static(key)).encode_into(1, &mut connection.sink.intake.buffer);
        connection.parse().unwrap();
        let frame = frame::decode(&mut connection.sink.output, u32::MAX).unwrap().unwrap();
        Response::decode(frame.header.kind, frame.body).unwrap()
    };
    assert!(matches!(answer(1, b"k"), Response::Get { item: Some(_), .. }));
    assert!(matches!(answer(2, b"k"), Response::Get { item: Some(_), .. }));
    assert!(matches!(answer(1, b"other"), Response::Get { item: None, .. }));
    let Response::Error(error) = answer(2, b"other") else {
        panic!("the node reported a key as absent before replaying its log")
    };
    assert_eq!(error.code, ErrorCode::Unavailable);
}

/// Regression test: all reads of one batch were encoded at once under one state lock. A client that
/// pipelined 4,096 reads of large values used gigabytes of memory, and the replica thread blocked
/// on the lock and missed heartbeats.
#[test]
fn pipelined_reads_of_large_values_are_answered_as_fast_as_they_are_written() {
    const READS: u64 = 64;
    let value_bytes = 1 << 20;
    let mut connection = connection(value_bytes);
    for request_id in 1..=READS {
        get(b"k").encode_into(request_id, &mut connection.sink.intake.buffer);
    }
    connection.parse().unwrap();
    confirm(&mut connection);
    let mut answered = Vec::new();
    while !connection.confirmed.is_empty() {
        connection.answer_reads();
        assert!(connection.sink.output.len() < UNWRITTEN_BYTES_MAX + value_bytes + 1024);
        assert!(connection.confirmed.is_empty() || !connection.may_read());
        while let Some(frame) = frame::decode(&mut connection.sink.output, u32::MAX).unwrap() {
            assert!(frame.body.len() > value_bytes);
            answered.push(frame.header.request_id);
        }
    }
    assert_eq!(answered, (1..=READS).collect::<Vec<_>>());
    connection.note_held();
    assert!(!connection.share.is_held(), "sent replies are released from the budget");
}

/// Regression test: 200 clients that never read their replies held more than 1 GB.
#[test]
fn answers_that_nobody_takes_hold_no_more_than_the_budget_and_small_reads_go_on() {
    let budget = Arc::new(Budget::new(8 << 20));
    let ask = |connection: &mut Dispatcher, reads| {
        for request_id in 1..=reads {
            get(b"k").encode_into(request_id, &mut connection.sink.intake.buffer);
        }
        connection.parse().unwrap();
        confirm(connection);
        assert!(connection.work());
    };
    let mut deaf: Vec<Dispatcher> = (0..10).map(|_| connection_within(1 << 20, &budget)).collect();
    for connection in &mut deaf {
        ask(connection, 10);
    }
    let held: usize = deaf.iter().map(|connection| connection.sink.output.len()).sum();
    assert!(held > 6 << 20 && held < 9 << 20, "{held}");

    let answer = |value_bytes| {
        let mut connection = connection_within(value_bytes, &budget);
        ask(&mut connection, 1);
        let reply = frame::decode(&mut connection.sink.output, u32::MAX).unwrap().unwrap();
        Response::decode(reply.header.kind, reply.body).unwrap()
    };
    assert!(matches!(answer(1_000), Response::Get { .. }));
    let refused = answer(1 << 20);
    let code = ErrorCode::TooManyRequests;
    assert!(matches!(refused, Response::Error(error) if error.code == code));
}

#[test]
fn client_that_keeps_the_rest_of_its_request_is_let_go_and_an_idle_one_is_not() {
    let mut connection = connection(1);
    assert!(connection.work() && !connection.is_client_awaited());
    get(b"k").encode_into(1, &mut connection.sink.intake.buffer);
    connection.sink.intake.buffer.truncate(frame::HEADER_BYTES + 1);
    assert!(connection.work() && connection.is_client_awaited());
    let checks = (0..STALLS_MAX).map(|_| connection.check_stall().is_ok());
    assert_eq!(checks.collect::<Vec<_>>(), [true, true, true, false]);
}

/// Regression test: an occasional byte counted as progress, so a client could hold the memory
/// reserved for a large request for days.
#[test]
fn client_that_sends_a_byte_a_second_is_let_go_and_one_on_a_slow_line_is_not() {
    for (bytes, is_let_go) in [(10, true), (20 << 10, false)] {
        let mut connection = connection(1);
        let (origin, value) = (protocol::Origin::NONE, vec![7; 1 << 20]);
        let buffer = &mut connection.sink.intake.buffer;
        protocol::encode_put_request(1, origin, b"k", &value, buffer);
        connection.sink.intake.buffer.truncate(100);
        assert!(connection.work() && connection.is_client_awaited());
        let checks = (0..STALLS_MAX).map(|_| {
            connection.sink.sending.bytes += bytes;
            connection.check_stall().is_ok()
        });
        assert_eq!(checks.last(), Some(!is_let_go), "{bytes}");
    }
}

/// The exempt requests let an overloaded node recover, and keep clients from losing their locks
/// during the overload.
#[test]
fn crowded_node_sends_away_who_may_come_back_and_takes_the_rest() {
    let budget = Arc::new(Budget::new(Budget::BYTES_MAX_DEFAULT));
    let mut connection = connection_within(10, &budget);
    for work in Work::ALL {
        budget.admit(work, 0);
    }
    let (origin, key) = (protocol::Origin::NONE, Bytes::from_static(b"k"));
    let put = Request::Put { origin, key: key.clone(), value: key.clone() };
    let requests = [
        put,
        get(b"k"),
        Request::SessionKeepAlive { session: 1 },
        Request::Delete { origin, key: key.clone() },
        Request::Get { consistency: Consistency::Stale, key },
        Request::Ping,
    ];
    for (request_id, request) in (1..).zip(requests) {
        request.encode_into(request_id, &mut connection.sink.intake.buffer);
    }
    assert!(connection.work());
    let mut refused = Vec::new();
    while let Some(reply) = frame::decode(&mut connection.sink.output, u32::MAX).unwrap() {
        if let Response::Error(error) = Response::decode(reply.header.kind, reply.body).unwrap() {
            assert!(error.retry_after_ms > Some(0), "{error:?}");
            refused.push((reply.header.request_id, error.code));
        }
    }
    let busy = ErrorCode::TooManyRequests;
    assert_eq!(refused, [(1, busy), (2, busy)]);
    assert_eq!(connection.inflight.requests, 2);
}

/// Regression test: waiting acquires counted as in flight and filled the window, so the release
/// that they waited for was never read.
#[test]
fn acquires_that_fill_the_window_leave_the_release_that_they_wait_for_to_be_read() {
    let mut connection = connection(1);
    let origin = |sequence| protocol::Origin { session: 1, sequence, lowest_unanswered: sequence };
    let name = Bytes::from_static(b"l");
    let acquires = u64::from(connection.shared.limits.inflight_requests_max);
    for sequence in 1..=acquires + 1 {
        let (name, wait) = (name.clone(), protocol::Wait::Forever);
        let acquire = Request::LockAcquire { origin: origin(sequence), name, wait };
        acquire.encode_into(sequence, &mut connection.sink.intake.buffer);
    }
    let release = Request::LockRelease { origin: origin(acquires + 2), name, token: 1 };
    release.encode_into(acquires + 2, &mut connection.sink.intake.buffer);
    assert!(connection.work());
    let mut inputs = Vec::new();
    connection.shared.inbox.take(&mut inputs);
    assert_eq!(inputs.len() as u64, acquires + 1, "only the acquire over the limit is rejected");
    assert_eq!((connection.inflight.waiting as u64, connection.inflight.requests), (acquires, 1));
    let refused = frame::decode(&mut connection.sink.output, u32::MAX).unwrap().unwrap();
    assert_eq!(refused.header.request_id, acquires + 1);
    assert!(connection.may_read() && connection.sink.output.is_empty());
}

#[test]
fn state_is_locked_for_a_portion_of_the_reads_at_a_time() {
    const READS: u64 = 4000;
    let value_bytes = 100;
    let mut connection = connection(value_bytes);
    for request_id in 1..=READS {
        get(b"k").encode_into(request_id, &mut connection.sink.intake.buffer);
    }
    connection.parse().unwrap();
    confirm(&mut connection);
    let mut portions = 0;
    while !connection.confirmed.is_empty() {
        let before = connection.sink.output.len();
        connection.answer_portion();
        portions += 1;
        assert!(connection.sink.output.len() - before < PORTION_BYTES + value_bytes + 1024);
    }
    assert!(portions > 5, "{portions}");
}

/// Applies `count` puts of `key`, one per entry, as the replica would.
fn change(connection: &Dispatcher<impl ReplySink>, key: &[u8], count: u64) {
    let mut state = connection.shared.state.write();
    for _ in 0..count {
        let (mut entry, mut command) = (EntryBuilder::new(), BytesMut::new());
        encode_command_ref(Origin::NONE, &CommandRef::Put { key, value: b"v" }, &mut command);
        entry.begin(1);
        entry.push(&command);
        let (index, place) = (state.applied_index() + 1, engine::Location::new(0, 1 << 16));
        state.apply(index, &entry.finish(), place, &LoadedValues::new(), &mut Vec::new()).unwrap();
    }
}

/// Applies the entry that enables history on a new cluster.
fn begin_history(connection: &Dispatcher<impl ReplySink>) {
    let (place, raise) = (engine::Location::new(0, 1 << 16), encode_raise(1, HISTORY_LEVEL));
    let mut state = connection.shared.state.write();
    state.apply(2, &raise, place, &LoadedValues::new(), &mut Vec::new()).unwrap();
}

/// Regression test: all nodes restarted during a watch. The first node that the client reached had
/// not replayed its log, saw history as disabled, and ended the watch with an error that a member
/// was too old.
#[test]
fn watch_that_comes_before_a_started_node_knows_of_history_waits_for_that() {
    let mut connection = connection(10);
    let watch = Request::Watch(Watch::after(protocol::KeyRange::key("a"), 2));
    watch.encode_into(1, &mut connection.sink.intake.buffer);
    connection.parse().unwrap();
    assert!(connection.sink.output.is_empty(), "the watch has no reply yet");
    begin_history(&connection);
    confirm(&mut connection);
    assert!(connection.work() && connection.sink.output.is_empty());
    let mut inputs = Vec::new();
    connection.shared.inbox.take(&mut inputs);
    assert!(matches!(&inputs[..], [Input::Watch { .. }]), "{inputs:?}");
}

/// Changes made while the client is not reading use no connection memory. They are read from the
/// change list once the output drains.
#[test]
fn client_that_takes_no_answers_is_told_of_all_changes_when_it_does() {
    let mut connection = connection(1 << 20);
    begin_history(&connection);
    let revision = connection.shared.state.read().revision();
    let watch = Request::Watch(Watch::after(protocol::KeyRange::key("a"), revision));
    watch.encode_into(1, &mut connection.sink.intake.buffer);
    assert!(connection.work() && connection.sink.output.is_empty());
    let mut inputs = Vec::new();
    connection.shared.inbox.take(&mut inputs);
    let [Input::Watch { reply_to, after, .. }] = &inputs[..] else { panic!("{inputs:?}") };

    let key = Bytes::from_static(b"k");
    for request_id in 2..7 {
        let get = Request::Get { consistency: Consistency::Stale, key: key.clone() };
        get.encode_into(request_id, &mut connection.sink.intake.buffer);
    }
    assert!(connection.work() && !connection.may_read());
    let unread = connection.sink.output.len();
    change(&connection, b"a", 1);
    connection.shared.clients.answer(*reply_to, Answer::ReadOn { after: *after });
    connection.take_answers();
    assert!(connection.work());
    change(&connection, b"a", 2);
    assert!(connection.work());
    assert_eq!(connection.sink.output.len(), unread);

    connection.take_output();
    assert!(connection.work());
    let reply = frame::decode(&mut connection.sink.output, u32::MAX).unwrap().unwrap();
    let reply = Response::decode(reply.header.kind, reply.body).unwrap();
    assert!(matches!(&reply, Response::Events { events, .. } if events.len() == 3), "{reply:?}");
}

#[test]
fn client_of_another_protocol_asks_and_is_answered_without_a_frame() {
    let budget = Arc::new(Budget::new(Budget::BYTES_MAX_DEFAULT));
    let mut connection = Dispatcher::begin(&node(3), ClientId(1), Recorded::default(), budget);
    let keys = Request::Range {
        consistency: Consistency::Linearizable,
        range: protocol::KeyRange::all(),
        limit: 0,
        keys_only: true,
    };
    let no_key = Request::Delete { origin: protocol::Origin::NONE, key: Bytes::new() };
    let requests = [get(b"k"), get(b"other"), keys, Request::Ping, no_key];
    for (request_id, request) in (1..).zip(requests) {
        let (if_not_leader, body_bytes) = (protocol::IfNotLeader::Refuse, 10);
        let header = Header { kind: request.kind(), if_not_leader, request_id, body_bytes };
        connection.ask(header, request);
    }
    connection.flush();
    confirm(&mut connection);
    connection.answer_reads();

    let item = |value| Item {
        value: Bytes::from_static(value),
        create_revision: 2,
        mod_revision: 2,
        version: 1,
        session: 0,
    };
    let [(4, Response::Pong), (5, Response::Error(error)), reads @ ..] = &connection.sink.0[..]
    else {
        panic!("{:?}", connection.sink.0)
    };
    assert_eq!(error.code, ErrorCode::BadRequest);
    let key = RangeItem { key: Bytes::from_static(b"k"), item: item(b"") };
    let expected = [
        (1, Response::Get { revision: 2, item: Some(item(b"vvv")) }),
        (2, Response::Get { revision: 2, item: None }),
        (3, Response::Range { revision: 2, items: vec![key], more: false }),
    ];
    assert_eq!(reads, expected);
}
