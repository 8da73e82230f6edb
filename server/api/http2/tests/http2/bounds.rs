//! Bounds on what a client can cause (section 10.5), which correct clients must not notice.

use bytes::Buf;
use http2::{ErrorCode, Event, Limits, Violation};

use crate::peer::*;

const CALM: ErrorCode = ErrorCode::ENHANCE_YOUR_CALM;

fn small_peer() -> Peer {
    Peer::with(Limits { streams_max: 8, header_list_bytes_max: 1024, ..Limits::default() })
}

fn acknowledge_pings(peer: &mut Peer) {
    for ping in peer.read().iter().filter(|frame| frame.kind == PING) {
        peer.send(&[raw(PING, ACK, 0, &ping.payload)]);
    }
}

fn count_requests(events: &[Event]) -> usize {
    events.iter().filter(|event| matches!(event, Event::Request { .. })).count()
}

#[test]
fn rapid_resets_are_refused_until_a_round_trip_completes() {
    let cancellations: [fn(u32) -> Raw; 3] = [
        |number| reset(number, ErrorCode::CANCEL),
        |number| window_update(number, 0),
        |number| raw(DATA, 0, number, "after the end"),
    ];
    for cancel in cancellations {
        let mut peer = small_peer();
        let calls =
            (1..3_000).step_by(2).flat_map(|number| [post(number, END_STREAM), cancel(number)]);
        let events = peer.send(&calls.collect::<Vec<_>>());
        assert_eq!(count_requests(&events), 2 * (8 + 512));
        assert_eq!(events.last(), Some(&Event::Rejected { violation: Violation::RapidReset }));
        let events = peer.send(&[raw(PING, ACK, 0, [0; 8]), post(3_001, 0)]);
        assert_eq!(count_requests(&events), 0);
        acknowledge_pings(&mut peer);
        peer.open(3_003, 0);
    }
}

#[test]
fn client_may_cancel_all_its_streams_again_and_again() {
    let (mut peer, mut numbers) = (Peer::new(), (1..).step_by(2));
    for _ in 0..12 {
        let batch: Vec<u32> = numbers.by_ref().take(1024).collect();
        let opens = batch.iter().map(|number| post(*number, 0));
        let cancels = batch.iter().map(|number| reset(*number, ErrorCode::CANCEL));
        assert_eq!(count_requests(&peer.send(&opens.chain(cancels).collect::<Vec<_>>())), 1024);
        acknowledge_pings(&mut peer);
    }
}

#[test]
fn refused_streams_never_disconnect_a_client_that_reads() {
    let mut peer = Peer::with(Limits { streams_max: 0, ..Limits::default() });
    for number in (1..40_000).step_by(2) {
        peer.assert_stream_error(&[post(number, 0)], ErrorCode::REFUSED_STREAM);
    }
}

#[test]
fn pings_are_answered_at_any_rate_while_the_client_reads() {
    let mut peer = small_peer();
    for _ in 0..3 {
        peer.send(&vec![raw(PING, 0, 0, [0; 8]); 10_000]);
        // The output never drains completely.
        peer.server.output().advance(9_999 * 17);
    }
    assert_eq!(peer.read().len(), 3);
}

#[test]
fn unread_replies_fail_the_connection() {
    let causes: [fn(u32) -> Raw; 3] =
        [|_| raw(PING, 0, 0, [0; 8]), |_| settings(&[]), |number| post(number, 0)];
    for cause in causes {
        let mut peer = Peer::with(Limits { streams_max: 1, ..Limits::default() });
        peer.open(1, 0);
        // The data is progress, so only the limit on replies applies.
        let mut round = |number| peer.try_send(&[cause(number), raw(DATA, 0, 1, "a")]).err();
        let error = (3..40_000).step_by(2).find_map(&mut round).unwrap();
        assert_eq!((error.violation, error.code()), (Violation::UnreadReplies, CALM));
        assert_eq!(peer.read().len(), 16_384 + 1 + 2);
    }
}

#[test]
fn frames_that_serve_no_request_are_bounded() {
    for useless in [
        raw(DATA, 0, 1, []),
        raw(DATA, PADDED, 1, [0]),
        raw(PRIORITY, 0, 1, [0; 5]),
        settings(&[]),
        raw(SETTINGS, ACK, 0, []),
        raw(PING, ACK, 0, [0; 8]),
        raw(GOAWAY, 0, 0, [0; 8]),
        raw(0x42, 0, 0, []),
    ] {
        let mut peer = small_peer();
        peer.open(1, 0);
        peer.feed(&useless.encode().repeat(10_000)).unwrap();
        peer.assert_connection_error(&[useless], CALM);
    }
}

#[test]
fn progress_in_either_direction_renews_the_allowance_for_other_frames() {
    let (mut peer, flood) = (small_peer(), raw(0x42, 0, 0, []).encode().repeat(9_000));
    peer.feed(&flood).unwrap();
    let stream = peer.open(1, 0);
    peer.feed(&flood).unwrap();
    peer.send(&[raw(DATA, 0, 1, "a")]);
    peer.feed(&flood).unwrap();
    peer.server.send_data(stream, b"a", false);
    peer.feed(&flood).unwrap();
}

#[test]
fn malformed_requests_are_bounded() {
    let malformed = (1..20_002).step_by(2).map(|number| raw(HEADERS, END_HEADERS, number, []));
    small_peer().assert_connection_error(&malformed.collect::<Vec<_>>(), CALM);
}

#[test]
fn parameters_of_one_settings_frame_are_bounded() {
    let mut peer = small_peer();
    peer.send(&[settings(&[(4, 1); 100])]);
    peer.assert_connection_error(&[settings(&[(4, 1); 101])], CALM);
}

#[test]
fn continuation_flood_is_bounded_even_with_empty_frames() {
    for (fragment_bytes, frames) in [(0, 7_508), (16_000, 4)] {
        let (mut peer, frame) = (small_peer(), raw(CONTINUATION, 0, 1, vec![0; fragment_bytes]));
        peer.send(&[raw(HEADERS, 0, 1, [])]);
        peer.feed(&frame.encode().repeat(frames)).unwrap();
        assert!(peer.server.memory_bytes() >= fragment_bytes * frames);
        peer.assert_connection_error(&[frame], CALM);
    }
}

#[test]
fn expansion_of_a_header_block_is_bounded() {
    let mut peer = small_peer();
    let entry = [POST, b"\x40\x01a\x7f\xa1\x1e", &[b'x'; 4_000]].concat();
    peer.request(&[raw(HEADERS, END_HEADERS, 1, entry)]);
    let repeat =
        |number, count| raw(HEADERS, END_HEADERS, number, [POST, &vec![0xbe; count]].concat());
    peer.request(&[repeat(3, 16)]);
    assert!(peer.server.headers().is_oversized() && peer.server.memory_bytes() < 16 << 10);
    peer.assert_connection_error(&[repeat(5, 17)], CALM);
}
