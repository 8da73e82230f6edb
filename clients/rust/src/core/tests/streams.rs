//! Tests of open watches: streams, the long-poll fallback, flow control and progress requests.

use protocol::{ChangePosition, Event, KeyRange, StreamResponse, Watch};

use super::*;
use crate::core::{WatchId, WatchOutput, WatchSpec};

const ID: WatchId = WatchId(1);
const TIMEOUT_MS: u64 = 5_000;
/// The limits on streams under which a watch uses a stream, and long polls.
const STREAM: usize = usize::MAX;
const POLLS: usize = 0;

/// A `WatchOutput` reduced to its revisions or error code, for comparison.
#[derive(PartialEq, Eq, Debug)]
enum Seen {
    /// The revisions of a batch's events, and the revision that the watch has reached after them.
    Events(Vec<u64>, u64),
    Progress(u64),
    Failed(ErrorCode),
}

fn watch_after(revision: u64) -> Watch {
    Watch::after(KeyRange::key("k"), revision)
}

/// The request of a watch after a failed attempt, which does not wait for events.
fn retry_after(revision: u64) -> Watch {
    Watch { wait: false, ..watch_after(revision) }
}

fn spec() -> WatchSpec {
    WatchSpec::new(watch_after(0), 5.into(), TIMEOUT_MS * MS)
}

fn events(revisions: &[u64], upto: u64) -> Response {
    let event = |revision: &u64| Event {
        revision: *revision,
        time_ms: 0,
        user: String::new(),
        key: Bytes::from_static(b"k"),
        item: None,
        previous: None,
    };
    let events = revisions.iter().map(event).collect();
    Response::Events { upto: ChangePosition::from(upto), events, more: false }
}

fn error(code: ErrorCode) -> Response {
    Response::Error(Refusal::not_done(code, "no"))
}

impl World {
    /// Creates a client of a two-node cluster, and opens a watch on node 1.
    fn with_watch(streams_max: usize, spec: WatchSpec) -> World {
        let mut world = World::new(&["a:1", "b:1"]);
        world.core.set_streams_max(streams_max);
        world.core.open_watch(world.now, ID, spec);
        world.drain_outputs();
        world.welcome("a:1", 1, None);
        world
    }

    /// Takes the oldest stream request at `addr`, checks it, and returns its ID.
    #[track_caller]
    fn expect_stream_request(&mut self, addr: &str, expected: &StreamRequest) -> u64 {
        let conn = self.link(addr);
        let (id, request) = self.stream_requests.entry(conn).or_default().remove(0);
        assert_eq!(&request, expected);
        id
    }

    #[track_caller]
    fn expect_open(&mut self, addr: &str, after: u64) -> u64 {
        self.expect_stream_request(addr, &StreamRequest::Open(watch_after(after)))
    }

    #[track_caller]
    fn expect_poll(&mut self, addr: &str, watch: Watch) -> u64 {
        let ReceivedRequest { id, request, .. } = self.take(addr);
        assert_eq!(request, Request::Watch(watch));
        id
    }

    /// Checks that `watch` has arrived at `addr` as a stream, or as a poll if streams are off.
    #[track_caller]
    fn expect_watch(&mut self, addr: &str, watch: Watch) -> u64 {
        if self.core.streams_max == STREAM {
            self.expect_stream_request(addr, &StreamRequest::Open(watch))
        } else {
            self.expect_poll(addr, watch)
        }
    }

    fn has_no_requests(&self, addr: &str) -> bool {
        let streams = self.stream_requests.get(&self.link(addr));
        streams.is_none_or(Vec::is_empty) && !self.has_request(addr)
    }

    fn answer_stream_request(&mut self, addr: &str, id: u64, response: StreamResponse) {
        let mut wire = BytesMut::new();
        response.encode_into(id, &mut wire);
        self.deliver(addr, wire);
    }

    fn request_progress(&mut self) {
        self.core.request_progress(self.now, ID);
        self.drain_outputs();
    }

    fn consume(&mut self, buffer_bytes: usize) {
        self.core.watch_consumed(self.now, ID, buffer_bytes);
        self.drain_outputs();
    }

    /// Advances the clock until the core connects to `addr`, and completes the handshake.
    fn await_connection(&mut self, addr: &str, streams_max: usize) {
        for _ in 0..3_000 {
            if self.links.contains_key(addr) {
                self.core.set_streams_max(streams_max);
                return self.welcome(addr, 2, None);
            }
            self.advance(MS);
        }
        panic!("the core does not connect to {addr}");
    }

    /// Advances the clock while every connection and connection attempt fails.
    fn outage(&mut self, millis: u64) {
        for _ in 0..millis {
            while let Some(addr) = self.links.keys().next().cloned() {
                self.break_link(&addr);
            }
            self.advance(MS);
        }
    }

    /// Continues an outage until the core connects to `addr`, and completes the handshake.
    fn end_outage_at(&mut self, addr: &str) {
        for _ in 0..1_000 {
            if self.links.contains_key(addr) {
                return self.welcome(addr, 2, None);
            }
            self.outage(1);
        }
        panic!("the core does not connect to {addr}");
    }

    /// Advances the clock while every node accepts connections and rejects every request.
    fn reject_requests(&mut self, millis: u64) {
        for _ in 0..millis {
            for (addr, conn) in self.links.clone() {
                if self.core.conn(conn).phase != Phase::Ready {
                    self.welcome(&addr, 2, None);
                }
                let streams = self.stream_requests.remove(&conn).unwrap_or_default();
                let polls = self.arrived.remove(&conn).unwrap_or_default();
                for id in streams.iter().map(|(id, _)| *id).chain(polls.iter().map(|it| it.id)) {
                    self.answer_to(&addr, id, &error(ErrorCode::Unavailable));
                }
            }
            self.advance(MS);
        }
    }

    /// Advances the clock while the first node answers only pings.
    fn idle(&mut self, millis: u64) {
        for _ in 0..millis / 100 {
            self.advance(100 * MS);
            if self.has_request("a:1") {
                assert_eq!(self.answer("a:1", Response::Pong), Request::Ping);
            }
        }
    }

    fn seen(&mut self) -> Vec<Seen> {
        let outputs = std::iter::from_fn(|| self.core.poll_watch_output());
        let seen = outputs.map(|(_, output)| match output {
            WatchOutput::Events { batch, .. } => {
                let (upto, mut events) = (batch.upto.revision, Vec::new());
                batch.decode_events(&mut events).unwrap();
                Seen::Events(events.iter().map(|event| event.revision).collect(), upto)
            }
            WatchOutput::Progress { upto } => Seen::Progress(upto.revision),
            WatchOutput::Failed(error) => Seen::Failed(error.code()),
        });
        seen.collect()
    }
}

#[test]
fn stream_delivers_many_batches_for_one_request() {
    let mut world = World::with_watch(STREAM, spec());
    let stream = world.expect_open("a:1", 5);
    world.answer_to("a:1", stream, &events(&[6, 7], 7));
    world.answer_to("a:1", stream, &events(&[], 9));
    assert_eq!(world.seen(), [Seen::Events(vec![6, 7], 7), Seen::Events(vec![], 9)]);
    assert!(world.has_no_requests("a:1"));
    assert_eq!(world.core.pending_calls(), 0);
}

#[test]
fn watch_resumes_from_its_position_between_a_stream_and_polls() {
    let mut world = World::with_watch(STREAM, spec());
    let stream = world.expect_open("a:1", 5);
    world.answer_to("a:1", stream, &events(&[6], 6));
    world.break_link("a:1");

    world.await_connection("b:1", POLLS);
    let poll = world.expect_poll("b:1", retry_after(6));
    world.answer_to("b:1", poll, &events(&[7], 8));
    world.expect_poll("b:1", watch_after(8));
    world.break_link("b:1");

    world.await_connection("a:1", STREAM);
    world.expect_watch("a:1", retry_after(8));
    assert_eq!(world.seen(), [Seen::Events(vec![6], 6), Seen::Events(vec![7], 8)]);
}

#[test]
fn stream_moves_to_another_node_after_a_retryable_error() {
    for is_connection_error in [false, true] {
        let mut world = World::with_watch(STREAM, spec());
        let stream = world.expect_open("a:1", 5);
        world.answer_to("a:1", stream, &events(&[], 9));
        let id = if is_connection_error { 0 } else { stream };
        world.answer_to("a:1", id, &error(ErrorCode::ShuttingDown));
        world.await_connection("b:1", STREAM);
        world.advance(100 * MS);
        world.expect_watch("b:1", retry_after(9));
        assert_eq!(world.seen(), [Seen::Events(vec![], 9)]);
    }
}

#[test]
fn final_error_closes_the_watch() {
    let mut world = World::with_watch(STREAM, spec());
    let stream = world.expect_open("a:1", 5);
    world.answer_to("a:1", stream, &error(ErrorCode::Compacted));
    assert_eq!(world.seen(), [Seen::Failed(ErrorCode::Compacted)]);
    world.core.close_watch(world.now, ID);
    world.advance(60_000 * MS);
    assert!(world.has_no_requests("a:1"));
}

#[test]
fn closed_watch_cancels_its_stream_and_ignores_late_frames() {
    for last in [events(&[6], 6), error(ErrorCode::Compacted)] {
        let mut world = World::with_watch(STREAM, spec());
        let stream = world.expect_open("a:1", 5);
        world.core.close_watch(world.now, ID);
        world.drain_outputs();
        let cancel = world.expect_stream_request("a:1", &StreamRequest::Cancel { stream });
        world.answer_to("a:1", stream, &last);
        world.answer_stream_request("a:1", cancel, StreamResponse::Canceled);
        assert_eq!(world.seen(), []);
        assert!(world.core.conn(world.link("a:1")).is_idle());
    }
}

#[test]
fn failed_cancel_closes_the_connection() {
    let mut world = World::with_watch(STREAM, spec());
    let stream = world.expect_open("a:1", 5);
    world.core.close_watch(world.now, ID);
    world.drain_outputs();
    let cancel = world.expect_stream_request("a:1", &StreamRequest::Cancel { stream });
    world.answer_to("a:1", cancel, &error(ErrorCode::TooManyRequests));
    assert!(world.links.is_empty());
}

#[test]
fn full_buffer_cancels_the_stream_until_half_of_it_is_consumed() {
    // Each batch of events counts as 283 bytes, so the third batch exceeds the 600-byte buffer.
    let mut world = World::with_watch(STREAM, WatchSpec { buffer_bytes_max: 600, ..spec() });
    let stream = world.expect_open("a:1", 5);
    for revision in 6..=9 {
        world.answer_to("a:1", stream, &events(&[revision], revision));
    }
    world.expect_stream_request("a:1", &StreamRequest::Cancel { stream });
    assert_eq!(world.seen(), [6, 7, 8].map(|revision| Seen::Events(vec![revision], revision)));
    world.consume(283);
    assert!(world.has_no_requests("a:1"));
    world.consume(283);

    let reopened = world.expect_open("a:1", 8);
    world.answer_to("a:1", stream, &events(&[10], 10));
    world.answer_to("a:1", reopened, &events(&[9, 10], 10));
    assert_eq!(world.seen(), [Seen::Events(vec![9, 10], 10)]);
}

#[test]
fn full_buffer_pauses_polling_without_a_timeout() {
    let mut world = World::with_watch(POLLS, WatchSpec { buffer_bytes_max: 100, ..spec() });
    world.answer("a:1", events(&[6], 6));
    world.advance(100_000 * MS);
    assert!(world.has_no_requests("a:1"));
    assert_eq!(world.seen(), [Seen::Events(vec![6], 6)]);
    world.consume(283);
    world.expect_poll("a:1", watch_after(6));
}

#[test]
fn silent_stream_times_out_although_its_node_answers_pings() {
    let mut world = World::with_watch(STREAM, spec());
    let stream = world.expect_open("a:1", 5);
    world.idle(30_000);
    world.answer_to("a:1", stream, &events(&[], 5));
    world.idle(31_000 + TIMEOUT_MS - 100);
    assert_eq!(world.seen(), [Seen::Events(vec![], 5)]);
    world.idle(100);
    assert_eq!(world.seen(), [Seen::Failed(ErrorCode::Timeout)]);
    world.expect_stream_request("a:1", &StreamRequest::Cancel { stream });
}

/// Regression: the 31 s for which a node may leave a watch without a response delayed the failure.
#[test]
fn watch_fails_one_timeout_after_losing_its_connection() {
    for (streams_max, idle_ms) in [(STREAM, 0), (STREAM, 20_000), (POLLS, 0), (POLLS, 20_000)] {
        let mut world = World::with_watch(streams_max, spec());
        world.expect_watch("a:1", watch_after(5));
        world.idle(idle_ms);
        world.outage(TIMEOUT_MS - 1);
        assert_eq!(world.seen(), []);
        world.outage(1);
        assert_eq!(world.seen(), [Seen::Failed(ErrorCode::Timeout)]);
    }
}

/// Regression: a watch that was opened during an outage failed 31 s after its timeout.
#[test]
fn watch_that_cannot_connect_fails_after_the_timeout() {
    let mut world = World::new(&["a:1", "b:1"]);
    world.core.open_watch(world.now, ID, spec());
    world.drain_outputs();
    world.outage(TIMEOUT_MS - 1);
    assert_eq!(world.seen(), []);
    world.outage(1);
    assert_eq!(world.seen(), [Seen::Failed(ErrorCode::Timeout)]);
}

/// Regression: a watch that every node rejected failed 31 s after its timeout.
#[test]
fn repeated_rejections_do_not_extend_the_timeout() {
    for streams_max in [STREAM, POLLS] {
        let mut world = World::with_watch(streams_max, spec());
        world.reject_requests(TIMEOUT_MS - 1);
        assert_eq!(world.seen(), []);
        world.reject_requests(1);
        assert_eq!(world.seen(), [Seen::Failed(ErrorCode::Timeout)]);
    }
}

/// Regression: a watch that was resent late in an idle period kept its old deadline, and timed out
/// while the new node was waiting for events.
#[test]
fn idle_watch_survives_failovers_that_complete_within_the_timeout() {
    for streams_max in [STREAM, POLLS] {
        let mut world = World::with_watch(streams_max, spec());
        world.expect_watch("a:1", watch_after(5));
        world.idle(30_000);
        for addr in ["b:1", "a:1"] {
            world.outage(TIMEOUT_MS - 1_000);
            world.end_outage_at(addr);
            let retry = world.expect_watch(addr, retry_after(5));
            world.answer_to(addr, retry, &events(&[], 5));
            assert_eq!(world.seen(), [Seen::Events(vec![], 5)]);
        }
        if streams_max == POLLS {
            world.expect_poll("a:1", watch_after(5));
        }
        world.idle(31_000);
        assert_eq!(world.seen(), []);
    }
}

#[test]
fn retry_does_not_answer_a_later_progress_request() {
    let mut world = World::with_watch(POLLS, spec());
    world.end_outage_at("b:1");
    let retry = world.expect_poll("b:1", retry_after(5));
    world.request_progress();
    world.expect_poll("b:1", Watch { keys_only: true, ..retry_after(5) });
    world.answer_to("b:1", retry, &events(&[], 7));
    assert_eq!(world.seen(), [Seen::Events(vec![], 7)]);
    world.answer("b:1", events(&[], 9));
    assert_eq!(world.seen(), [Seen::Events(vec![], 9), Seen::Progress(9)]);
}

#[test]
fn active_stream_notices_a_silent_node_within_about_a_second() {
    let mut world = World::with_watch(STREAM, spec());
    let stream = world.expect_open("a:1", 5);
    world.idle(10_000);
    world.answer_to("a:1", stream, &events(&[6], 6));
    let silent = world.link("a:1");
    world.advance(1_010 * MS);
    assert!(!world.core.conns.contains_key(&silent));
}

#[test]
fn streams_leave_room_for_polls_and_other_calls() {
    let mut world = World::with_leader();
    let half = Limits::default().inflight_requests_max as usize / 2;
    for id in 0..2 * half as u64 {
        world.core.open_watch(world.now, WatchId(id), spec());
    }
    world.call(get(), 5_000 * MS);
    assert_eq!(world.stream_requests[&world.link("a:1")].len(), half);
    let requests = world.requests_at("a:1");
    assert_eq!((requests.len(), &requests[half].request), (half + 1, &get()));

    world.core.open_watch(world.now, WatchId(u64::MAX), spec());
    world.drain_outputs();
    let streams = &world.stream_requests[&world.link("a:1")];
    assert_ne!(conn_of(streams[half].0), conn_of(streams[0].0), "it has another connection");
}

#[test]
fn progress_follows_the_events_before_it_and_moves_the_position() {
    let mut world = World::with_watch(STREAM, spec());
    let stream = world.expect_open("a:1", 5);
    world.request_progress();
    world.request_progress();
    let progress = world.expect_stream_request("a:1", &StreamRequest::Progress);
    assert!(world.has_no_requests("a:1"));
    world.answer_to("a:1", stream, &events(&[6], 6));
    world.answer_stream_request("a:1", progress, StreamResponse::Progress { revision: 9 });
    world.answer_to("a:1", stream, &events(&[], 8));
    let expected = [Seen::Events(vec![6], 6), Seen::Progress(9), Seen::Events(vec![], 9)];
    assert_eq!(world.seen(), expected);
    world.break_link("a:1");
    world.await_connection("b:1", STREAM);
    world.expect_watch("b:1", retry_after(9));
    assert!(world.has_no_requests("b:1"));
}

#[test]
fn progress_of_a_canceled_stream_is_requested_again() {
    let mut world = World::with_watch(STREAM, WatchSpec { buffer_bytes_max: 100, ..spec() });
    let stream = world.expect_open("a:1", 5);
    world.request_progress();
    let stale = world.expect_stream_request("a:1", &StreamRequest::Progress);
    world.answer_to("a:1", stream, &events(&[6], 6));
    world.expect_stream_request("a:1", &StreamRequest::Cancel { stream });
    world.consume(283);
    world.answer_to("a:1", stream, &events(&[7], 7));
    world.answer_stream_request("a:1", stale, StreamResponse::Progress { revision: 7 });
    assert_eq!(world.seen(), [Seen::Events(vec![6], 6)]);
    world.expect_open("a:1", 6);
    world.expect_stream_request("a:1", &StreamRequest::Progress);
}

#[test]
fn rejected_progress_request_moves_with_its_stream() {
    let mut world = World::with_watch(STREAM, spec());
    let stream = world.expect_open("a:1", 5);
    world.request_progress();
    let progress = world.expect_stream_request("a:1", &StreamRequest::Progress);
    world.answer_to("a:1", progress, &error(ErrorCode::Unavailable));
    world.expect_stream_request("a:1", &StreamRequest::Cancel { stream });
    world.await_connection("b:1", POLLS);
    let poll = world.expect_poll("b:1", Watch { wait: false, ..watch_after(5) });
    world.answer_to("b:1", poll, &events(&[6], 9));
    assert_eq!(world.seen(), [Seen::Events(vec![6], 9), Seen::Progress(9)]);
    world.expect_poll("b:1", watch_after(9));
}

#[test]
fn unanswered_progress_request_fails_after_the_timeout() {
    let mut world = World::new(&["a:1"]);
    world.core.open_watch(world.now, ID, spec());
    world.request_progress();
    world.welcome("a:1", 1, None);
    world.idle(TIMEOUT_MS);
    assert_eq!(world.seen(), [Seen::Failed(ErrorCode::Timeout)]);
}

#[test]
fn progress_without_a_stream_keeps_the_long_poll() {
    let mut world = World::with_watch(POLLS, spec());
    let waiting = world.expect_poll("a:1", watch_after(5));
    world.request_progress();
    let poll = world.expect_poll("a:1", Watch { wait: false, keys_only: true, ..watch_after(5) });
    world.answer_to("a:1", poll, &events(&[], 9));
    assert!(world.has_no_requests("a:1"));
    world.answer_to("a:1", waiting, &events(&[10], 10));
    assert_eq!(world.seen(), [Seen::Progress(9), Seen::Events(vec![10], 10)]);
}

#[test]
fn progress_without_a_stream_waits_for_all_earlier_events() {
    let mut world = World::with_watch(POLLS, spec());
    let waiting = world.expect_poll("a:1", watch_after(5));
    world.request_progress();
    world.answer("a:1", events(&[6, 7, 8], 9));
    assert_eq!(world.seen(), []);
    world.answer_to("a:1", waiting, &events(&[6], 6));

    let poll = world.expect_poll("a:1", Watch { wait: false, ..watch_after(6) });
    let Response::Events { upto, events: page, .. } = events(&[7], 7) else { unreachable!() };
    world.answer_to("a:1", poll, &Response::Events { upto, events: page, more: true });
    let poll = world.expect_poll("a:1", Watch { wait: false, ..watch_after(7) });
    world.answer_to("a:1", poll, &events(&[8], 9));
    let batches = [(6, 6), (7, 7), (8, 9)].map(|(event, upto)| Seen::Events(vec![event], upto));
    let seen = world.seen();
    assert_eq!((&seen[..3], &seen[3..]), (&batches[..], &[Seen::Progress(9)][..]));
}

#[test]
fn mismatched_response_on_a_stream_closes_the_connection() {
    let mut world = World::with_watch(STREAM, spec());
    let stream = world.expect_open("a:1", 5);
    world.answer_to("a:1", stream, &Response::Pong);
    world.await_connection("b:1", STREAM);
    let stream = world.expect_watch("b:1", retry_after(5));
    world.answer_stream_request("b:1", stream, StreamResponse::Canceled);
    world.await_connection("a:1", STREAM);
    world.expect_watch("a:1", retry_after(5));
    assert_eq!(world.seen(), []);
}

#[test]
fn pinned_watch_fails_with_its_connection() {
    let target = Target::Endpoint("a:1".to_owned());
    let mut world = World::with_watch(STREAM, WatchSpec { target, ..spec() });
    world.expect_open("a:1", 5);
    world.break_link("a:1");
    assert_eq!(world.seen(), [Seen::Failed(ErrorCode::Unavailable)]);
}
