//! Tests of one connection's dispatcher. Each test plays the part of the replica.

use std::sync::atomic::Ordering;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use engine::Append;
use parking_lot::{Mutex, RwLock};
use protocol::{Limits, frame};
use raft::NodeId;
use replica::Answer;
use replica::bootstrap::{LocalNode, MembershipGate};
use replica::membership::{ClusterId, Member};
use state::{HISTORY_LEVEL, LoadedValues, encode_raise};

use super::*;
use crate::api::watch_policy::WatchPolicy;
use crate::limits::budget::Budget;
use crate::limits::inline_slots::InlineSlots;
use crate::native::{Connection, STALLS_MAX};
use crate::read::LOCKED_BYTES;
use crate::service::{ReplicaView, ServiceOptions};
use crate::testing::{self, empty_log, entry_of};
use protocol::{Consistency, Watch};
use state::State;

mod access;

/// Returns a connection to a node whose key `k` has a value of `value_bytes` bytes.
fn connection(value_bytes: usize) -> Connection {
    connection_within(value_bytes, &Arc::new(Budget::new(Budget::BYTES_MAX_DEFAULT)))
}

/// Like [`connection`], but uses a memory budget that several connections share.
fn connection_within(value_bytes: usize, budget: &Arc<Budget>) -> Connection {
    let service = node_within([(b"k".to_vec(), vec![b'v'; value_bytes])], Arc::clone(budget));
    Connection::new(&service, Caller::Nobody, BytesMut::new())
}

/// Returns a node whose first entry has put the given keys and values.
fn node_after(puts: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Arc<Service> {
    node_within(puts, Arc::new(Budget::new(Budget::BYTES_MAX_DEFAULT)))
}

fn node_within(
    puts: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>,
    budget: Arc<Budget>,
) -> Arc<Service> {
    let (mut state, mut log, entry) = (State::new(), empty_log(), entry_of(0, puts));
    // The log keeps the entry cached in memory.
    let entries = vec![engine::Entry { index: 1, term: 1, kind: 0, payload: entry.clone() }];
    log.append(Append { write: 1, entries, ..Append::default() });
    log.turn(0, &mut Vec::new()).unwrap();
    let location = log.location(1).unwrap();
    state.apply(1, &entry, location, &LoadedValues::new(), &mut Vec::new()).unwrap();
    let replica = ReplicaView {
        state: Arc::new(RwLock::new(state)),
        waiting_readers: Arc::default(),
        reader: log.reader(),
        signals: replica::Signals {
            known_from: Arc::new(AtomicU64::new(1)),
            decides_from: Arc::new(AtomicU64::new(1)),
            fresh_until: Arc::new(AtomicU64::new(u64::MAX)),
            ..replica::Signals::default()
        },
    };
    let options = ServiceOptions {
        inbox: Arc::default(),
        clients: Arc::default(),
        budget,
        gate: gate(),
        inline_slots: InlineSlots::default(),
        clock: Box::new(|| raft::Micros(0)),
        limits: Limits::default(),
        cluster_id: ClusterId(1),
        node: 1,
    };
    Service::new(replica, options)
}

/// Returns the membership and bootstrap state of a single-node cluster.
fn gate() -> Arc<Mutex<MembershipGate>> {
    let me = Member { id: NodeId(1), incarnation: 1 };
    let local = LocalNode { me, address: String::new(), listed: BTreeMap::new(), joins: false };
    Arc::new(Mutex::new(MembershipGate::new(local, None)))
}

fn get(key: &'static [u8]) -> Request {
    Request::Get { consistency: Consistency::Linearizable, key: Bytes::from_static(key) }
}

/// Submits `requests` with the IDs 1 to n.
fn submit(connection: &mut Connection, requests: impl IntoIterator<Item = Request>) {
    for (request_id, request) in (1..).zip(requests) {
        request.encode_into(request_id, &mut connection.intake.buffer);
    }
    connection.parse().unwrap();
}

/// Submits `count` gets of the key `k`, and confirms them.
fn confirm_gets(connection: &mut Connection, count: u64) {
    submit(connection, (0..count).map(|_| get(b"k")));
    confirm(&mut connection.dispatcher);
}

/// Takes the next reply and its request ID from the output.
fn take_reply(connection: &mut Connection) -> Option<(u64, Response)> {
    let frame = frame::decode(connection.output(), u32::MAX).unwrap()?;
    Some((frame.header.request_id, Response::decode(frame.header.kind, frame.body).unwrap()))
}

/// Answers every pending read-index confirmation of the connection, as the replica would.
fn confirm(connection: &mut Dispatcher<impl ReplySink>) {
    let mut inputs = Vec::new();
    connection.service.inbox.take(&mut inputs);
    for input in inputs {
        let Input::Read(reply_to) = input else { panic!("{input:?}") };
        connection.service.clients.answer(reply_to, Answer::ReadNow);
    }
    connection.receive();
}

/// In an index of 50,000 keys or more, keys are looked up in batches. Each put or get then reuses
/// the index position (hint) from that lookup.
#[test]
fn hinted_puts_and_gets_in_a_large_index_find_the_right_values() {
    let key = |number: usize| format!("{number:06}").into_bytes();
    // Some values are inline in the index, some are in the log, and every fourth key is absent.
    let put = |number: usize, round: usize| (key(number), key(number + round).repeat(number % 15));
    let first = (0..67_000).filter(|number| number % 4 != 0).map(|number| put(number, 0));
    // Inserting a key shifts later keys in the index, so their prefetched positions are outdated by
    // the time they are used.
    let puts: Vec<_> = first.chain((0..300).rev().map(|number| put(number, 1))).collect();
    let expected: BTreeMap<_, _> = puts.iter().cloned().collect();
    let mut connection = Connection::new(&node_after(puts), Caller::Nobody, BytesMut::new());
    let state = connection.dispatcher.service.state();
    assert!(!state.read().prefetch(4, [&b"k"[..]].into_iter()).is_empty());
    let consistency = Consistency::Linearizable;
    submit(
        &mut connection,
        (0..500).map(|number| Request::Get { consistency, key: key(number).into() }),
    );
    confirm(&mut connection.dispatcher);
    connection.dispatcher.process();
    for number in 0..500 {
        let (_, answer) = take_reply(&mut connection).unwrap();
        let Response::Get { item, .. } = answer else { panic!("{answer:?}") };
        assert_eq!(item.map(|item| item.value.to_vec()).as_ref(), expected.get(&key(number)));
    }
}

/// Regression test: a put that arrived while the node was stopping had an unknown outcome for its
/// client, although the replica had never seen it.
#[test]
fn request_unanswered_by_a_stopped_replica_fails_as_not_done() {
    for (closing, is_certain) in [(Closing::Stopped, true), (Closing::Failed, false)] {
        let mut connection = connection(10);
        let (origin, key, value) = (protocol::Origin::NONE, "k".into(), "v".into());
        submit(&mut connection, [Request::Put { origin, key, value }]);
        connection.dispatcher.close(closing);
        let certainty = take_reply(&mut connection).map(|reply| {
            let (1, Response::Error(error)) = reply else { panic!("{reply:?}") };
            error.certainty
        });
        // Without a reply, the client must assume that the put may be applied.
        assert_eq!(certainty, is_certain.then_some(protocol::Certainty::NotDone));
    }
}

/// Regression test: a node that had started without a quorum reported a key as absent, although it
/// had not yet replayed the committed entry with that key.
#[test]
fn stale_read_reports_no_key_as_absent_before_log_replay() {
    let mut connection = connection(10);
    let read = |key| Request::Get { consistency: Consistency::Stale, key };
    connection.dispatcher.service.replica.signals.known_from.store(3, Ordering::Relaxed);
    let mut answer = |committed, key: &'static [u8]| {
        connection
            .dispatcher
            .service
            .replica
            .signals
            .decides_from
            .store(committed, Ordering::Relaxed);
        submit(&mut connection, [read(Bytes::from_static(key))]);
        take_reply(&mut connection).unwrap().1
    };
    assert!(matches!(answer(1, b"k"), Response::Get { item: Some(_), .. }));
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
fn pipelined_large_reads_are_paced_by_the_client() {
    const READS: u64 = 64;
    let value_bytes = 1 << 20;
    let mut connection = connection(value_bytes);
    confirm_gets(&mut connection, READS);
    let mut answered = Vec::new();
    while !connection.dispatcher.confirmed.is_empty() {
        connection.dispatcher.process();
        while connection.dispatcher.is_unfinished() {
            connection.dispatcher.process();
        }
        assert!(connection.output().len() < UNWRITTEN_BYTES_MAX + value_bytes + 1024);
        assert!(
            connection.dispatcher.confirmed.is_empty() || !connection.dispatcher.has_capacity()
        );
        while let Some(frame) = frame::decode(connection.output(), u32::MAX).unwrap() {
            assert!(frame.body.len() > value_bytes);
            answered.push(frame.header.request_id);
        }
    }
    assert_eq!(answered, (1..=READS).collect::<Vec<_>>());
    connection.dispatcher.account(0);
    let held = connection.dispatcher.share.memory.held();
    assert_eq!(held.buffers, 0, "sent replies are released from the budget");
}

/// Regression test: 200 clients that never read their replies held more than 1 GB.
#[test]
fn unread_replies_stay_within_the_budget_and_small_reads_succeed() {
    let budget = Arc::new(Budget::new(8 << 20));
    let send_gets = |connection: &mut Connection, reads| {
        confirm_gets(connection, reads);
        assert!(connection.work());
    };
    let mut unread: Vec<Connection> =
        (0..10).map(|_| connection_within(1 << 20, &budget)).collect();
    for connection in &mut unread {
        send_gets(connection, 10);
    }
    let held: usize =
        unread.iter().map(|connection| connection.dispatcher.sink().unwritten_bytes()).sum();
    assert!(held > 6 << 20 && held < 11 << 20, "{held}");

    let answer = |value_bytes| {
        let mut connection = connection_within(value_bytes, &budget);
        send_gets(&mut connection, 1);
        take_reply(&mut connection).unwrap().1
    };
    assert!(matches!(answer(1_000), Response::Get { .. }));
    let rejected = answer(1 << 20);
    let code = ErrorCode::TooManyRequests;
    assert!(matches!(rejected, Response::Error(error) if error.code == code));
}

#[test]
fn stalled_client_is_disconnected_but_idle_client_is_not() {
    let mut connection = connection(1);
    assert!(connection.work() && !connection.is_client_awaited());
    get(b"k").encode_into(1, &mut connection.intake.buffer);
    connection.intake.buffer.truncate(frame::HEADER_BYTES + 1);
    assert!(connection.work() && connection.is_client_awaited());
    let checks = (0..STALLS_MAX).map(|_| connection.check_stall().is_ok());
    assert_eq!(checks.collect::<Vec<_>>(), [true, true, true, false]);
}

/// Regression test: an occasional byte counted as progress, so a client could hold the memory
/// reserved for a large request for days.
#[test]
fn trickling_client_is_disconnected_but_slow_client_is_not() {
    for (bytes, is_disconnected) in [(10, true), (20 << 10, false)] {
        let mut connection = connection(1);
        let (origin, value) = (protocol::Origin::NONE, vec![7; 1 << 20]);
        let buffer = &mut connection.intake.buffer;
        protocol::encode_put_request(1, origin, b"k", &value, buffer);
        connection.intake.buffer.truncate(100);
        assert!(connection.work() && connection.is_client_awaited());
        let checks = (0..STALLS_MAX).map(|_| {
            connection.sending.bytes += bytes;
            connection.check_stall().is_ok()
        });
        assert_eq!(checks.last(), Some(!is_disconnected), "{bytes}");
    }
}

/// A full read queue must not cost clients their writes or their locks.
#[test]
fn overloaded_node_rejects_only_linearizable_reads() {
    let budget = Arc::new(Budget::new(Budget::BYTES_MAX_DEFAULT));
    let mut connection = connection_within(10, &budget);
    budget.set_reads_max(0);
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
    submit(&mut connection, requests);
    let mut rejected = Vec::new();
    while let Some((request_id, reply)) = take_reply(&mut connection) {
        if let Response::Error(error) = reply {
            assert!(error.retry_after_ms > Some(0), "{error:?}");
            rejected.push((request_id, error.code));
        }
    }
    let busy = ErrorCode::TooManyRequests;
    assert_eq!(rejected, [(2, busy)]);
    assert_eq!(connection.dispatcher.inflight.requests, 3);
}

#[test]
fn read_only_transaction_goes_through_the_log_while_the_read_queue_is_full() {
    for is_full in [false, true] {
        let budget = Arc::new(Budget::new(Budget::BYTES_MAX_DEFAULT));
        let mut connection = connection_within(10, &budget);
        begin_history(&connection.dispatcher);
        if is_full {
            budget.set_reads_max(0);
        }
        let (origin, operations) = (protocol::Origin::NONE, vec![protocol::Operation::get("k")]);
        submit(&mut connection, [Request::Transaction { origin, operations }]);
        let mut inputs = Vec::new();
        connection.dispatcher.service.inbox.take(&mut inputs);
        assert!(
            matches!(
                (is_full, &inputs[..]),
                (false, [Input::Read(_)]) | (true, [Input::Propose(_)])
            ),
            "{is_full}: {inputs:?}"
        );
    }
}

/// Regression test: waiting lock acquires filled the connection's limit on requests in flight, so
/// the node never read the release that they waited for.
#[test]
fn waiting_acquires_do_not_block_the_release() {
    let mut connection = connection(1);
    let origin = |sequence| protocol::Origin { session: 1, sequence, lowest_unanswered: sequence };
    let name = Bytes::from_static(b"l");
    let acquires = u64::from(connection.dispatcher.service.limits.inflight_requests_max);
    for sequence in 1..=acquires + 1 {
        let (name, wait) = (name.clone(), protocol::Wait::Forever);
        let acquire = Request::LockAcquire { origin: origin(sequence), name, wait };
        acquire.encode_into(sequence, &mut connection.intake.buffer);
    }
    let release = Request::LockRelease { origin: origin(acquires + 2), name, token: 1 };
    release.encode_into(acquires + 2, &mut connection.intake.buffer);
    assert!(connection.work());
    let (inbox, mut commands) = (&connection.dispatcher.service.inbox, 0);
    while !inbox.is_empty() {
        let mut inputs = Vec::new();
        inbox.take(&mut inputs);
        commands += inputs.len() as u64;
    }
    assert_eq!(commands, acquires + 1, "only the acquire over the limit is rejected");
    assert_eq!(
        (connection.dispatcher.inflight.waiting as u64, connection.dispatcher.inflight.requests),
        (acquires, 1)
    );
    assert_eq!(take_reply(&mut connection).unwrap().0, acquires + 1);
    assert!(connection.dispatcher.has_capacity() && connection.output().is_empty());
}

#[test]
fn state_lock_is_released_between_read_batches() {
    const READS: u64 = 4000;
    let value_bytes = 100;
    let mut connection = connection(value_bytes);
    confirm_gets(&mut connection, READS);
    let mut batches = 0;
    while !connection.dispatcher.confirmed.is_empty() {
        let before = connection.output().len();
        connection.dispatcher.answer_batch();
        batches += 1;
        assert!(connection.output().len() - before < LOCKED_BYTES + value_bytes + 1024);
    }
    assert!(batches > 5, "{batches}");
}

/// Applies `count` puts of `key`, one per entry, as the replica would.
fn change(connection: &Dispatcher<impl ReplySink>, key: &[u8], count: u64) {
    let mut state = connection.service.state().write();
    for _ in 0..count {
        let needs_user = state.level() >= HISTORY_LEVEL && state.enforces_access_control();
        let user = if needs_user { state::ADMINISTRATOR } else { 0 };
        testing::apply(&mut state, &entry_of(user, [(key, b"v")]));
    }
}

/// Applies the log entry that enables MVCC history in a new cluster, by raising the cluster's
/// feature level.
fn begin_history(connection: &Dispatcher<impl ReplySink>) {
    testing::apply(&mut connection.service.state().write(), &encode_raise(1, HISTORY_LEVEL));
}

/// Regression test: all nodes restarted during a watch, and the client reached a node that had not
/// replayed its log. That node saw history as disabled and failed the watch, wrongly reporting that
/// a member was too old.
#[test]
fn watch_waits_until_a_restarted_node_has_applied_its_history_level() {
    let mut connection = connection(10);
    let watch = Request::Watch(Watch::after(protocol::KeyRange::key("a"), 2));
    submit(&mut connection, [watch]);
    assert!(connection.output().is_empty(), "the watch has no reply yet");
    begin_history(&connection.dispatcher);
    confirm(&mut connection.dispatcher);
    assert!(connection.work() && connection.output().is_empty());
    assert_eq!(connection.dispatcher.service.clients.watches.stat().value, 1);
}

/// Regression test: watch progress requests counted as load on the node even while a slow client
/// delayed them. The node then rejected the reads of all other clients.
#[test]
fn progress_requests_that_wait_for_their_client_are_no_load_on_the_node() {
    let service = node_after([(b"k".to_vec(), Vec::new())]);
    let mut connection = service.open(Caller::Nobody, OutputQueue::default());
    begin_history(&connection);
    change(&connection, b"a", 30_000);
    connection
        .submit(1, Op::Watch(Watch::after(protocol::KeyRange::all(), 2), WatchPolicy::Native))
        .unwrap();
    for id in 2..12 {
        connection.submit(id, Op::Progress(WatchPolicy::Native)).unwrap();
    }
    connection.process();
    confirm(&mut connection);
    connection.process();
    connection.account(0);
    assert_eq!((connection.requests(), service.budget.reads()), (10, 0));
}

/// Regression test: a cluster that znodes had filled refused new sessions, so no client could
/// delete those znodes.
#[test]
fn zookeeper_session_may_use_the_space_that_is_reserved_for_deletes() {
    let service = node_after([(b"k".to_vec(), Vec::new())]);
    let mut connection = ZnodeConnection::open(&service, Caller::Nobody, Source::default());
    connection.submit(1, crate::api::znodes::ZnodeOp::Open { password: 1, timeout_ms: 4_000 });
    connection.process();
    let mut inputs = Vec::new();
    service.inbox.take(&mut inputs);
    let [Input::Propose(proposal)] = &inputs[..] else { panic!("{inputs:?}") };
    assert_eq!(proposal.room, replica::SpaceNeed::Frees);
}

/// Regression: the tables that a connection kept after a burst of requests filled the pool for
/// watches, so the node refused its watches for as long as it stayed connected.
#[test]
fn idle_connection_keeps_its_tables_only_while_watches_have_room() {
    for (watch_bytes_max, is_kept) in [(64 << 10, false), (1 << 20, true)] {
        let budget = Budget::new(Budget::BYTES_MAX_DEFAULT).with_watch_bytes_max(watch_bytes_max);
        let mut connection = connection_within(1, &Arc::new(budget));
        let dispatcher = &mut connection.dispatcher;
        dispatcher.inputs.reserve((100 << 10) / size_of::<Input>());
        dispatcher.account(0);
        assert!(dispatcher.check_watch_memory(100, ErrorCode::TooManyRequests).is_ok());
        assert_eq!(dispatcher.inputs.capacity() > 0, is_kept);
    }
}
