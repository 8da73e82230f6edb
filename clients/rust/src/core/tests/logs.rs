//! Tests of the rules by which requests for logs are sent and retried.

use protocol::{CursorKind, LogAction, LogRead, LogResponse, LogStart, LogWrite};

use super::*;
use crate::core::log_response;
use crate::core::session::WindowShare;

const WRITTEN: LogResponse = LogResponse::Written { revision: 5, number: 7, bytes_max: 1 << 20 };

fn write(actions: impl IntoIterator<Item = LogAction>) -> LogRequest {
    LogRequest::Write(LogWrite::new("log", actions))
}

fn append() -> LogAction {
    LogAction::Append { batch: Bytes::from_static(b"\x01\0\x01\0\x01\0\x01m"), last: None }
}

fn produce() -> LogRequest {
    let (kind, name) = (CursorKind::Producer, Bytes::new());
    write([LogAction::Advance { kind, name, epoch: 3, sequence: 0, progress: 1 }, append()])
}

fn read(wait: bool) -> LogRequest {
    LogRequest::Read(LogRead {
        log: "log".into(),
        id: 0,
        start: LogStart::Beginning,
        wait,
        consumer: None,
    })
}

impl World {
    fn call_log(&mut self, request: LogRequest, session: Option<SessionKey>) -> Ticket {
        let ticket = self.core.submit_log(self.now, request, session, self.now.plus(5_000 * MS));
        self.drain_outputs();
        ticket
    }

    /// Removes and returns the only unanswered request for a log.
    fn take_log(&mut self) -> (u64, LogRequest) {
        assert_eq!(self.log_requests.len(), 1);
        self.log_requests.remove(0)
    }

    fn answer_log(&mut self, id: u64, response: &LogResponse) {
        let mut wire = BytesMut::new();
        response.encode_into(id, &mut wire);
        self.deliver("a:1", wire);
    }

    /// Loses the response to the request in flight, and returns the ID of its identical retry.
    fn lose_log_response(&mut self) -> u64 {
        let (_, first) = self.take_log();
        self.break_link("a:1");
        self.next_link();
        self.welcome("a:1", 1, None);
        let (id, second) = self.take_log();
        assert_eq!(first, second);
        id
    }
}

#[test]
fn append_without_a_session_is_not_repeated_after_a_lost_response() {
    let mut world = World::with_leader();
    let ticket = world.call_log(write([append()]), None);
    world.break_link("a:1");
    assert_eq!(world.certainty(ticket), Certainty::Unknown);
}

#[test]
fn advance_is_repeated_after_a_lost_response_and_after_arriving_early() {
    let mut world = World::with_leader();
    let ticket = world.call_log(produce(), None);
    let id = world.lose_log_response();
    world.answer_to("a:1", id, &refusal(ErrorCode::TooManyRequests, Certainty::NotDone));
    world.advance(100 * MS);
    let (id, _) = world.take_log();
    world.answer_log(id, &WRITTEN);
    assert_eq!(world.result(ticket).and_then(log_response), Ok(WRITTEN));
}

#[test]
fn refusal_after_a_lost_response_is_certain_only_in_a_session() {
    for code in [ErrorCode::ConditionFailed, ErrorCode::NotHolder, ErrorCode::Fenced] {
        let mut world = World::with_leader();
        let ticket = world.call_log(produce(), None);
        let id = world.lose_log_response();
        world.answer_to("a:1", id, &refusal(code, Certainty::NotDone));
        assert_eq!(world.certainty(ticket), Certainty::Unknown);

        let (mut world, session) = World::with_session();
        let ticket = world.call_log(write([append()]), Some(session));
        let LogRequest::Write(sent) = &world.log_requests[0].1 else { panic!("not a write") };
        assert_eq!((sent.origin.session, sent.origin.sequence), (9, 1));
        let id = world.lose_log_response();
        world.answer_to("a:1", id, &refusal(code, Certainty::NotDone));
        assert_eq!(world.certainty(ticket), Certainty::NotDone);
    }
}

#[test]
fn waiting_read_has_the_limit_of_watches_and_does_not_delay_settling() {
    let mut world = World::with_leader();
    world.core.set_waits_max(1);
    let waiting = world.call_log(read(true), None);
    assert!(world.core.is_settled());
    let excess = world.call_log(read(true), None);
    assert_eq!(world.result(excess).unwrap_err().code(), ErrorCode::TooManyRequests);
    world.core.abandon(world.now, waiting);
    world.call_log(read(false), None);
    assert_eq!(world.core.pending_calls(), 1);
}

#[test]
fn only_a_write_that_stores_nothing_may_use_the_reserve_for_deletes() {
    let mut world = World::with_leader();
    let trim = world.call_log(write([LogAction::Trim { before: 9 }, LogAction::Delete]), None);
    let both = world.call_log(write([LogAction::Trim { before: 9 }, append()]), None);
    assert_eq!(world.core.call(trim).share(), WindowShare::Delete);
    assert_eq!(world.core.call(both).share(), WindowShare::Write);
}

#[test]
fn node_of_version_10_gets_no_request_of_version_11() {
    let mut world = World::new(&["a:1"]);
    world.version = 10;
    let open_at = LogAction::OpenAt { name: "billing".into(), position: 1 };
    let ticket = world.call_log(write([open_at]), None);
    world.welcome("a:1", 1, None);
    assert_eq!(world.result(ticket).unwrap_err().code(), ErrorCode::UnsupportedVersion);
    assert!(world.log_requests.is_empty());
}

#[test]
fn response_for_a_log_does_not_complete_a_get() {
    let mut world = World::with_leader();
    world.call(get(), 5_000 * MS);
    let id = world.take("a:1").id;
    world.answer_log(id, &WRITTEN);
    assert!(world.done.is_empty());
}
