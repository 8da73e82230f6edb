//! The preface, the frame format and the control frames (sections 3, 4 and 6).

use http2::hpack::Decoder;
use http2::{ErrorCode, Event, Field, Limits, PREFACE, Violation};

use crate::peer::*;

/// Asserts that each frame is a connection error on a connection on which stream 1 is open.
#[track_caller]
fn assert_each_fails(frames: &[Raw], code: ErrorCode) {
    for frame in frames {
        Peer::new().assert_connection_error(&[post(1, 0), frame.clone()], code);
    }
}

/// Sections 3.4 and 6.5.2.
#[test]
fn server_begins_with_its_settings_and_its_connection_window() {
    let limits = Limits {
        streams_max: 7,
        header_list_bytes_max: 8_000,
        stream_window_bytes: 90_000,
        connection_window_bytes: 100_000,
        frame_bytes_max: 20_000,
    };
    let announced = settings(&[(3, 7), (4, 90_000), (5, 20_000), (6, 8_000)]);
    assert_eq!(Peer::unopened(limits).read(), [announced, window_update(0, 34_465)]);
    let limits = Limits { connection_window_bytes: 65_535, ..limits };
    assert_eq!(Peer::unopened(limits).read().len(), 1, "an update of 0 bytes is invalid");
}

/// Section 3.4.
#[test]
fn invalid_preface_fails_at_its_first_wrong_byte() {
    for length in 0..PREFACE.len() {
        let mut peer = Peer::unopened(Limits::default());
        assert_eq!(peer.feed(&PREFACE[..length]), Ok(vec![]));
        assert_eq!(peer.feed(b"?").unwrap_err().violation, Violation::Preface);
    }
}

/// Section 3.4.
#[test]
fn first_frame_must_be_settings() {
    for first in [post(1, 0), raw(PING, 0, 0, [0; 8]), raw(SETTINGS, ACK, 0, [])] {
        let mut peer = Peer::unopened(Limits::default());
        peer.feed(PREFACE).unwrap();
        peer.assert_connection_error(&[first], ErrorCode::PROTOCOL_ERROR);
    }
}

/// Sections 4.1 and 5.5.
#[test]
fn unknown_types_flags_and_settings_and_the_reserved_bit_are_ignored() {
    let mut peer = Peer::new();
    peer.assert_ignored(&[raw(0x42, 0xff, 0, "a"), raw(0x10, 0, 9, "b")]);
    let stream = peer.request(&[post(1 | 1 << 31, 0xd2)]);
    assert_eq!(stream.number(), 1);
    assert_eq!(peer.send(&[raw(DATA, 0xf6, 1, "a")]), [data_event(stream, "a", false)]);
    peer.send(&[settings(&[(0xff, 1)]), raw(PING, 0xfe, 0, [1; 8]), window_update(0, 1 | 1 << 31)]);
    assert_eq!(peer.read(), [raw(SETTINGS, ACK, 0, []), raw(PING, ACK, 0, [1; 8])]);
    assert_eq!(peer.server.connection_send_capacity(), 65_536);
}

/// Section 4.2.
#[test]
fn frame_above_the_announced_size_fails_before_its_payload_arrives() {
    for frame_bytes_max in [16_384, 20_000] {
        for kind in [DATA, HEADERS, 0x42] {
            let mut peer = Peer::with(Limits { frame_bytes_max, ..Limits::default() });
            let bytes = frame_bytes_max as usize;
            assert_eq!(peer.send(&[post(1, 0), raw(DATA, 0, 1, vec![0; bytes])]).len(), 2);
            let error = peer.feed(&raw(kind, 0, 1, vec![0; bytes + 1]).encode()[..9]).unwrap_err();
            assert_eq!(error.code(), ErrorCode::FRAME_SIZE_ERROR);
        }
    }
}

/// Sections 4.2, 6.3 to 6.5 and 6.7 to 6.9.
#[test]
fn length_must_fit_the_frame_type() {
    let frames = [
        raw(DATA, PADDED, 1, []),
        raw(HEADERS, END_HEADERS | PADDED, 3, []),
        raw(HEADERS, END_HEADERS | HAS_PRIORITY, 3, [0; 4]),
        raw(HEADERS, END_HEADERS | HAS_PRIORITY | PADDED, 3, [0; 5]),
        raw(PRIORITY, 0, 1, [0; 4]),
        raw(PRIORITY, 0, 1, [0; 6]),
        raw(RST_STREAM, 0, 1, [0; 3]),
        raw(RST_STREAM, 0, 1, [0; 5]),
        raw(SETTINGS, 0, 0, [0; 7]),
        raw(SETTINGS, ACK, 0, [0; 6]),
        raw(PING, 0, 0, [0; 7]),
        raw(PING, 0, 0, [0; 9]),
        raw(GOAWAY, 0, 0, [0; 7]),
        raw(WINDOW_UPDATE, 0, 0, [1; 3]),
        raw(WINDOW_UPDATE, 0, 1, [1; 5]),
    ];
    assert_each_fails(&frames, ErrorCode::FRAME_SIZE_ERROR);
}

/// Sections 6.1 to 6.4 and 6.10.
#[test]
fn stream_frames_are_not_allowed_on_stream_zero() {
    let frames = [
        raw(DATA, 0, 0, "a"),
        post(0, 0),
        raw(PRIORITY, 0, 0, [0, 0, 0, 1, 0]),
        reset(0, ErrorCode::CANCEL),
        raw(CONTINUATION, END_HEADERS, 0, POST),
    ];
    assert_each_fails(&frames, ErrorCode::PROTOCOL_ERROR);
}

/// Sections 6.5, 6.7 and 6.8.
#[test]
fn connection_frames_are_not_allowed_on_a_stream() {
    let frames = [raw(SETTINGS, 0, 1, []), raw(PING, 0, 1, [0; 8]), raw(GOAWAY, 0, 1, [0; 8])];
    assert_each_fails(&frames, ErrorCode::PROTOCOL_ERROR);
}

/// Sections 6.6 and 8.4.
#[test]
fn client_must_not_push() {
    let promise = raw(PUSH_PROMISE, END_HEADERS, 1, [&words(&[2]), POST].concat());
    assert_each_fails(&[promise], ErrorCode::PROTOCOL_ERROR);
}

/// Sections 6.1 and 6.2.
#[test]
fn padding_and_priority_fields_are_stripped() {
    let mut peer = Peer::new();
    let payload = [&[2, 0x80, 0, 0, 7, 15], POST, &[0, 0]].concat();
    let stream = peer.request(&[raw(HEADERS, END_HEADERS | PADDED | HAS_PRIORITY, 1, payload)]);
    let frames =
        [raw(DATA, PADDED, 1, b"\x03ab\0\0\0"), raw(DATA, PADDED | END_STREAM, 1, b"\x01\0")];
    assert_eq!(peer.send(&frames), [data_event(stream, "ab", false), data_event(stream, "", true)]);
}

/// Sections 6.1 and 6.2.
#[test]
fn padding_must_fit_the_frame() {
    let frames = [
        raw(DATA, PADDED, 1, b"\x03ab"),
        raw(HEADERS, END_HEADERS | PADDED, 3, [&[4], POST].concat()),
        raw(HEADERS, END_HEADERS | PADDED | HAS_PRIORITY, 3, [1, 0, 0, 0, 0, 0]),
    ];
    assert_each_fails(&frames, ErrorCode::PROTOCOL_ERROR);
}

/// Sections 4.3 and 6.10.
#[test]
fn header_block_may_be_split_anywhere() {
    let block = [POST, &block(&[("name", "value")])].concat();
    for position in 0..=block.len() {
        let (mut peer, (first, second)) = (Peer::new(), block.split_at(position));
        let events = peer.send(&[
            raw(HEADERS, END_STREAM, 1, first),
            raw(CONTINUATION, 0, 1, []),
            raw(CONTINUATION, END_HEADERS, 1, second),
        ]);
        assert!(matches!(events[..], [Event::Request { is_end: true, .. }]));
        assert_eq!(peer.server.headers().get(b"name"), Some(&b"value"[..]));
    }
}

/// Sections 4.3, 5.5, 6.2 and 6.10.
#[test]
fn nothing_may_interrupt_a_header_block() {
    for intruder in [
        raw(DATA, 0, 1, "a"),
        post(1, 0),
        post(3, 0),
        raw(PRIORITY, 0, 1, [0; 5]),
        raw(PING, 0, 0, [0; 8]),
        raw(0x42, 0, 1, []),
        raw(CONTINUATION, END_HEADERS, 3, []),
    ] {
        let frames = [raw(HEADERS, 0, 1, POST), intruder];
        Peer::new().assert_connection_error(&frames, ErrorCode::PROTOCOL_ERROR);
    }
}

/// Section 6.10.
#[test]
fn continuation_needs_an_incomplete_header_block() {
    assert_each_fails(&[raw(CONTINUATION, END_HEADERS, 1, [])], ErrorCode::PROTOCOL_ERROR);
}

/// Section 4.3.
#[test]
fn undecodable_header_block_is_a_compression_error() {
    let frames = [raw(HEADERS, END_HEADERS, 3, [0x80]), raw(HEADERS, END_HEADERS, 1, [0x40])];
    assert_each_fails(&frames, ErrorCode::COMPRESSION_ERROR);
}

/// Sections 4.3 and 5.1.
#[test]
fn discarded_header_blocks_still_update_the_table() {
    let mut peer =
        Peer::with(Limits { streams_max: 1, header_list_bytes_max: 300, ..Limits::default() });
    let with_entry = |stream, before: &[u8], value: u8| {
        raw(HEADERS, END_HEADERS, stream, [before, b"\x40\x01n\x01", &[value]].concat())
    };
    let oversized = [POST, &block(&[("large", &"x".repeat(300))])].concat();
    let open = peer.request(&[with_entry(1, &oversized, b'1')]);
    peer.assert_stream_error(&[with_entry(3, POST, b'2')], ErrorCode::REFUSED_STREAM);
    peer.assert_stream_error(&[with_entry(5, b"\x88", b'3')], ErrorCode::PROTOCOL_ERROR);
    peer.server.reset(open, ErrorCode::CANCEL);
    peer.assert_ignored(&[with_entry(1, b"", b'4')]);
    peer.request(&[raw(HEADERS, END_HEADERS, 7, [POST, b"\xc1\xc0\xbf\xbe"].concat())]);
    let values: Vec<_> = peer.server.headers().iter().map(|field| field.1[0]).collect();
    assert_eq!(values, b"1234");
}

/// Section 4.3.1.
#[test]
fn constant_fields_take_one_byte_and_survive_a_smaller_table() {
    let fields = [OK[0], Field::indexed(b"content-type", b"application/grpc")];
    let (mut peer, mut decoder, mut numbers) = (Peer::new(), Decoder::default(), (1..).step_by(2));
    let mut respond = |table_sizes: &[(u16, u32)]| {
        peer.send(&[settings(table_sizes)]);
        let stream = peer.open(numbers.next().unwrap(), END_STREAM);
        peer.server.send_headers(stream, &fields, true);
        let block = peer.read().pop().unwrap().payload;
        let expected = ":status: 200\ncontent-type: application/grpc";
        assert_eq!(decode(&mut decoder, &block).unwrap(), expected);
        block
    };
    respond(&[]);
    assert_eq!(respond(&[(1, 65_536)]), b"\x88\xbe");
    assert!(respond(&[(1, 0)]).starts_with(b"\x20\x88"));
    assert!(respond(&[]).len() > 2);
    assert!(respond(&[(1, 100)]).starts_with(b"\x3f\x45\x88"));
    assert_eq!(respond(&[]), b"\x88\xbe");
    assert!(respond(&[(1, 10), (1, 100)]).starts_with(b"\x2a\x3f\x45\x88"));
}

/// Sections 4.2, 4.3 and 6.5.2.
#[test]
fn sent_frames_respect_the_frame_size_of_the_client() {
    let mut peer = Peer::new();
    peer.send(&[settings(&[(5, 20_000)])]);
    let stream = peer.open(1, END_STREAM);
    peer.read();
    let value = "~".repeat(45_000);
    peer.server.send_data(stream, &vec![0; 40_000], false);
    peer.server.send_headers(stream, &[Field::literal(b"a", value.as_bytes())], true);
    let frames = peer.read();
    let heads: Vec<_> = frames.iter().map(|it| (it.kind, it.flags, it.payload.len())).collect();
    let expected = [
        (DATA, 0, 20_000),
        (DATA, 0, 20_000),
        (HEADERS, END_STREAM, 20_000),
        (CONTINUATION, 0, 20_000),
        (CONTINUATION, END_HEADERS, 5_007),
    ];
    assert_eq!(heads, expected);
    let block: Vec<u8> = frames[2..].iter().flat_map(|frame| frame.payload.clone()).collect();
    assert_eq!(decode(&mut Decoder::default(), &block).unwrap(), format!("a: {value}"));
}

/// Section 6.5.2.
#[test]
fn settings_must_be_within_their_ranges() {
    let invalid = [settings(&[(2, 2)]), settings(&[(5, 16_383)]), settings(&[(5, 1 << 24)])];
    assert_each_fails(&invalid, ErrorCode::PROTOCOL_ERROR);
    Peer::new()
        .assert_connection_error(&[settings(&[(4, 1 << 31)])], ErrorCode::FLOW_CONTROL_ERROR);
    Peer::new().send(&[settings(&[(2, 0), (2, 1), (4, U31_MAX), (5, 16_384), (5, (1 << 24) - 1)])]);
}

/// Section 6.5.3.
#[test]
fn settings_apply_in_order_and_are_acknowledged() {
    let mut peer = Peer::new();
    let stream = peer.open(1, 0);
    peer.send(&[settings(&[(4, 100), (4, 1)])]);
    assert_eq!(peer.server.send_capacity(stream), 1);
    assert_eq!(peer.read(), [raw(SETTINGS, ACK, 0, [])]);
    peer.assert_ignored(&[raw(SETTINGS, ACK, 0, [])]);
}

/// Section 6.7.
#[test]
fn ping_is_echoed_and_its_acknowledgement_is_not() {
    let mut peer = Peer::new();
    peer.send(&[raw(PING, 0, 0, "12345678")]);
    assert_eq!(peer.read(), [raw(PING, ACK, 0, "12345678")]);
    peer.assert_ignored(&[raw(PING, ACK, 0, "12345678")]);
}

/// Sections 6.8 and 7.
#[test]
fn goaway_of_the_client_with_any_code_leaves_streams_open() {
    let mut peer = Peer::new();
    let stream = peer.open(1, 0);
    let events = peer.send(&[raw(GOAWAY, 0, 0, words(&[0, 0xff, 7]))]);
    assert_eq!(events, [Event::GoAway { code: ErrorCode(0xff) }]);
    assert!(peer.server.is_open(stream));
}

/// Section 6.8.
#[test]
fn graceful_shutdown_refuses_new_streams_only_after_its_second_goaway() {
    let mut peer = Peer::new();
    peer.server.go_away();
    peer.server.go_away();
    let [first, ping] = &peer.read()[..] else { panic!("two frames are expected") };
    assert_eq!((first, ping.kind, ping.flags), (&raw(GOAWAY, 0, 0, words(&[U31_MAX, 0])), PING, 0));
    let stream = peer.open(1, END_STREAM);
    peer.assert_ignored(&[raw(PING, ACK, 0, "another!")]);
    peer.send(&[raw(PING, ACK, 0, &ping.payload)]);
    assert_eq!(peer.read(), [raw(GOAWAY, 0, 0, words(&[1, 0]))]);
    peer.server.refuse_new_streams();
    assert_eq!(peer.send(&[post(3, 0), raw(DATA, END_STREAM, 3, "a")]), []);
    assert_eq!(peer.read(), [reset(3, ErrorCode::REFUSED_STREAM)]);
    assert!(!peer.server.is_finished());
    peer.server.send_headers(stream, OK, true);
    assert!(peer.server.is_finished());
}

/// Sections 5.4.1 and 6.8.
#[test]
fn connection_error_names_the_last_stream_and_ends_all_output() {
    let mut peer = Peer::new();
    let stream = peer.open(5, 0);
    let error = peer.try_send(&[window_update(0, 0)]).unwrap_err();
    assert_eq!(
        error.to_string(),
        "HTTP/2 connection error PROTOCOL_ERROR: window update of 0 bytes"
    );
    peer.server.send_headers(stream, OK, true);
    peer.server.go_away();
    assert_eq!(peer.try_send(&[raw(PING, 0, 0, [0; 8])]), Err(error));
    let payload = [&words(&[5, 1])[..], b"window update of 0 bytes"].concat();
    assert_eq!(peer.read(), [raw(GOAWAY, 0, 0, payload)]);
    assert!(peer.server.is_finished());
}
