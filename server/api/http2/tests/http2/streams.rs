//! The states and identifiers of streams (sections 5.1, 5.3 and 5.4).

use std::collections::BTreeMap;

use http2::{ErrorCode, Event, Limits};

use crate::peer::*;

/// Sections 5.1 and 6.4.
#[test]
fn idle_stream_accepts_only_headers_and_priority() {
    for number in [2, 5] {
        let frames =
            [raw(DATA, 0, number, "a"), reset(number, ErrorCode::CANCEL), window_update(number, 1)];
        for frame in frames {
            Peer::new().assert_connection_error(&[post(3, 0), frame], ErrorCode::PROTOCOL_ERROR);
        }
    }
}

/// Sections 5.1, 5.3.2 and 6.3.
#[test]
fn priority_is_ignored_in_every_state_and_opens_no_stream() {
    let mut peer = Peer::new();
    peer.send(&[post(1, 0), post(3, END_STREAM), post(5, 0), reset(5, ErrorCode::CANCEL)]);
    peer.assert_ignored(&[1, 3, 5, 9].map(|number| raw(PRIORITY, 0, number, [0; 5])));
    peer.open(7, 0);
}

/// RFC 7540, section 5.3.1.
#[test]
fn stream_must_not_depend_on_itself() {
    let (mut peer, code) = (Peer::new(), ErrorCode::PROTOCOL_ERROR);
    let headers = |number: u8, block: &[u8]| {
        let flags = END_HEADERS | END_STREAM | HAS_PRIORITY;
        raw(HEADERS, flags, number.into(), [&[0x80, 0, 0, number, 0], block].concat())
    };
    peer.assert_stream_error(&[headers(1, POST)], code);
    peer.assert_stream_error(&[post(3, 0), headers(3, b"")], code);
    peer.assert_stream_error(&[post(5, 0), raw(PRIORITY, 0, 5, [0, 0, 0, 5, 0])], code);
    peer.assert_connection_error(&[raw(PRIORITY, 0, 7, [0, 0, 0, 7, 0])], code);
}

/// Sections 5.1 and 6.1.
#[test]
fn half_closed_stream_rejects_data_and_headers() {
    let trailers = raw(HEADERS, END_HEADERS | END_STREAM, 1, []);
    let ends = [
        vec![post(1, END_STREAM)],
        vec![post(1, 0), raw(DATA, END_STREAM, 1, [])],
        vec![post(1, 0), trailers.clone()],
    ];
    for end in ends {
        for late in [raw(DATA, 0, 1, "a"), trailers.clone()] {
            let mut peer = Peer::new();
            peer.send(&end);
            peer.assert_stream_error(&[late], ErrorCode::STREAM_CLOSED);
            assert_eq!(peer.server.open_streams(), 0);
        }
    }
}

/// Sections 5.1, 5.4.2 and 7.
#[test]
fn half_closed_stream_accepts_window_updates_and_a_reset_with_any_code() {
    let (mut peer, code) = (Peer::new(), ErrorCode(0xff));
    let stream = peer.open(1, END_STREAM);
    let expected = [
        Event::Writable(http2::GrownWindow::Stream(stream)),
        Event::Reset { stream, code, violation: None },
    ];
    assert_eq!(peer.send(&[window_update(1, 1), reset(1, code)]), expected);
    assert_eq!(peer.read(), [], "a reset is never answered with a reset");
}

/// Sections 5.1 and 6.9.
#[test]
fn closed_stream_ignores_late_control_frames_and_rejects_content() {
    let closed = |by_reset: bool| {
        let mut peer = Peer::new();
        let stream = peer.open(1, END_STREAM);
        peer.send(by_reset.then(|| reset(1, ErrorCode::CANCEL)).as_slice());
        peer.server.send_headers(stream, OK, true);
        peer
    };
    for by_reset in [false, true] {
        closed(by_reset).assert_ignored(&[window_update(1, 1), reset(1, ErrorCode::CANCEL)]);
        closed(by_reset).assert_stream_error(&[raw(DATA, 0, 1, "a")], ErrorCode::STREAM_CLOSED);
        closed(by_reset).assert_connection_error(&[post(1, 0)], ErrorCode::PROTOCOL_ERROR);
    }
}

/// Sections 5.1 and 5.4.2.
#[test]
fn frames_that_cross_a_reset_of_the_server_are_ignored() {
    let mut peer = Peer::new();
    let stream = peer.open(1, 0);
    peer.server.reset(stream, ErrorCode::INTERNAL_ERROR);
    assert_eq!(peer.read(), [reset(1, ErrorCode::INTERNAL_ERROR)]);
    let trailers = raw(HEADERS, END_HEADERS | END_STREAM, 1, []);
    peer.assert_ignored(&[raw(DATA, 0, 1, "a"), trailers, reset(1, ErrorCode::CANCEL)]);
}

/// Section 5.1.
#[test]
fn stale_id_affects_neither_the_output_nor_the_next_stream_in_its_slot() {
    let mut peer = Peer::new();
    let stale = peer.open(1, 0);
    peer.send(&[reset(1, ErrorCode::CANCEL)]);
    let next = peer.open(3, 0);
    assert!(next.slot() == stale.slot() && next != stale);
    peer.server.send_headers(stale, OK, true);
    peer.server.send_data(stale, b"a", true);
    peer.server.send_shared(stale, "a".into(), true);
    peer.server.send_data_with(stale, 1, true, |_| panic!("nothing must be encoded"));
    peer.server.release(stale, 1);
    peer.server.reset(stale, ErrorCode::CANCEL);
    assert_eq!((peer.read(), peer.server.send_capacity(stale)), (vec![], 0));
    assert!(peer.server.is_open(next) && !peer.server.is_open(stale));
}

/// Section 5.1.1.
#[test]
fn new_stream_needs_an_odd_and_higher_number() {
    for number in [3, 6] {
        Peer::new()
            .assert_connection_error(&[post(5, 0), post(number, 0)], ErrorCode::PROTOCOL_ERROR);
    }
    assert_eq!(Peer::new().open(U31_MAX, 0).number(), U31_MAX);
}

/// Sections 5.1.2 and 8.7.
#[test]
fn stream_beyond_the_limit_is_refused_until_another_closes() {
    let mut peer = Peer::with(Limits { streams_max: 2, ..Limits::default() });
    let half_closed = peer.open(1, END_STREAM);
    peer.open(3, 0);
    peer.assert_stream_error(&[post(5, 0)], ErrorCode::REFUSED_STREAM);
    peer.assert_ignored(&[raw(DATA, END_STREAM, 5, "a")]);
    peer.server.send_headers(half_closed, OK, true);
    peer.open(7, 0);
}

#[test]
fn frames_reach_their_streams_while_others_open_and_close() {
    let (mut peer, mut random) = (Peer::new(), fastrand::Rng::with_seed(1));
    let mut open = BTreeMap::new();
    for number in (1..4_000).step_by(2) {
        let stream = peer.open(number, 0);
        assert!(open.insert(stream.slot(), stream).is_none() && stream.slot() <= 50);
        let stream = *random.choice(open.values()).unwrap();
        let events = peer.send(&[raw(DATA, 0, stream.number(), "a")]);
        assert_eq!(events, [data_event(stream, "a", false)]);
        while open.len() > random.usize(..50) {
            let slot = *random.choice(open.keys()).unwrap();
            peer.server.reset(open.remove(&slot).unwrap(), ErrorCode::CANCEL);
        }
        if random.u8(..10) == 0 {
            peer.server.shrink();
        }
        assert_eq!(peer.server.open_streams(), open.len());
    }
}
