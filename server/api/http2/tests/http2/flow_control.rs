//! Send and receive windows (sections 5.2 and 6.9).

use http2::{ErrorCode, Event, GrownWindow, Limits};

use crate::peer::*;

const WINDOW: u32 = 1 << 16;

fn peer_with_windows(stream_window_bytes: u32, connection_window_bytes: u32) -> Peer {
    Peer::with(Limits { stream_window_bytes, connection_window_bytes, ..Limits::default() })
}

/// DATA frames of a quarter of [`WINDOW`] each.
fn quarters(stream: u32, count: usize) -> Vec<Raw> {
    vec![raw(DATA, 0, stream, vec![0; 1 << 14]); count]
}

/// Section 6.9.1.
#[test]
fn capacity_is_the_smaller_of_both_windows() {
    let mut peer = Peer::new();
    let (first, second) = (peer.open(1, 0), peer.open(3, 0));
    peer.server.send_data(first, &vec![0; 65_000], false);
    assert_eq!([first, second].map(|stream| peer.server.send_capacity(stream)), [535, 535]);
    assert_eq!(peer.send(&[window_update(0, 1_000)]), [Event::Writable(GrownWindow::Connection)]);
    assert_eq!([first, second].map(|stream| peer.server.send_capacity(stream)), [535, 1_535]);
    assert_eq!(peer.send(&[window_update(1, 5)]), [Event::Writable(GrownWindow::Stream(first))]);
    assert_eq!(peer.server.send_capacity(first), 540);
}

/// Section 6.9.1.
#[test]
#[should_panic(expected = "65536 bytes exceed the send capacity of 65535 bytes")]
fn caller_cannot_exceed_a_send_window() {
    let mut peer = Peer::new();
    let stream = peer.open(1, 0);
    peer.server.send_data(stream, &vec![0; 65_536], false);
}

/// Sections 5.2.1 and 6.9.1.
#[test]
fn headers_and_an_empty_end_need_no_window() {
    let mut peer = Peer::new();
    peer.send(&[settings(&[(4, 0)])]);
    let stream = peer.open(1, END_STREAM);
    peer.server.send_headers(stream, OK, false);
    peer.server.send_data(stream, b"", false);
    peer.server.send_data(stream, b"", true);
    assert_eq!(
        peer.read()[1..],
        [raw(HEADERS, END_HEADERS, 1, [0x88]), raw(DATA, END_STREAM, 1, [])]
    );
}

/// Section 6.9.2.
#[test]
fn initial_window_size_changes_open_streams_and_may_make_them_negative() {
    let mut peer = Peer::new();
    let stream = peer.open(1, 0);
    peer.server.send_data(stream, &[0; 100], false);
    assert_eq!(peer.send(&[settings(&[(4, 40)])]), []);
    peer.send(&[window_update(1, 60)]);
    assert_eq!(peer.server.send_capacity(stream), 0);
    assert_eq!(peer.send(&[settings(&[(4, 47)])]), [Event::Writable(GrownWindow::AllStreams)]);
    assert_eq!(peer.server.send_capacity(stream), 7);
    assert_eq!(peer.server.connection_send_capacity(), 65_435);
}

/// Section 6.9.
#[test]
fn window_update_must_not_be_zero() {
    let mut peer = Peer::new();
    peer.assert_stream_error(&[post(1, 0), window_update(1, 0)], ErrorCode::PROTOCOL_ERROR);
    peer.assert_connection_error(&[window_update(0, 0)], ErrorCode::PROTOCOL_ERROR);
}

/// Sections 6.9.1 and 6.9.2.
#[test]
fn send_window_must_not_overflow() {
    let full = || {
        let mut peer = Peer::new();
        let increment = U31_MAX - 65_535;
        peer.send(&[post(1, 0), window_update(0, increment), window_update(1, increment)]);
        assert_eq!(peer.read(), []);
        peer
    };
    let code = ErrorCode::FLOW_CONTROL_ERROR;
    full().assert_stream_error(&[window_update(1, 1)], code);
    full().assert_connection_error(&[window_update(0, 1)], code);
    full().assert_connection_error(&[settings(&[(4, 65_536)])], code);
    full().assert_connection_error(&[settings(&[(4, 65_536), (4, 0)])], code);
}

/// Section 6.9.1.
#[test]
fn data_beyond_the_stream_window_resets_the_stream_and_returns_its_bytes() {
    let mut peer = peer_with_windows(WINDOW, 2 * WINDOW);
    peer.open(1, 0);
    assert_eq!(peer.send(&quarters(1, 4)).len(), 4);
    peer.assert_stream_error(&[raw(DATA, 0, 1, "a")], ErrorCode::FLOW_CONTROL_ERROR);
    peer.send(&[post(3, 0), post(5, 0)]);
    assert_eq!(peer.send(&[quarters(3, 4), quarters(5, 4)].concat()).len(), 8);
}

/// Section 6.9.1.
#[test]
fn data_beyond_the_connection_window_fails_the_connection() {
    let mut peer = peer_with_windows(WINDOW, WINDOW);
    peer.send(&[vec![post(1, 0), post(3, 0)], quarters(1, 2), quarters(3, 2)].concat());
    peer.assert_connection_error(&[raw(DATA, 0, 1, "a")], ErrorCode::FLOW_CONTROL_ERROR);
}

/// Section 6.9.1.
#[test]
fn windows_reopen_in_batches_and_only_for_released_bytes() {
    let mut peer = peer_with_windows(WINDOW, WINDOW);
    let stream = peer.open(1, 0);
    peer.send(&quarters(1, 2));
    peer.server.release(stream, 32_767);
    assert_eq!(peer.read(), []);
    peer.server.release(stream, 1);
    assert_eq!(peer.read(), [window_update(1, 32_768), window_update(0, 32_768)]);
}

/// Section 5.2.2.
#[test]
fn blocked_client_gets_even_one_released_byte() {
    let mut peer = peer_with_windows(WINDOW, WINDOW);
    let stream = peer.open(1, 0);
    peer.send(&quarters(1, 1));
    peer.server.release(stream, 1);
    assert_eq!(peer.read(), []);
    peer.send(&quarters(1, 3));
    assert_eq!(peer.read(), [window_update(1, 1), window_update(0, 1)]);
}

#[test]
fn complete_request_gets_no_stream_window_update() {
    let mut peer = peer_with_windows(WINDOW, WINDOW);
    let stream = peer.open(1, 0);
    peer.send(&[quarters(1, 2), vec![raw(DATA, END_STREAM, 1, [])]].concat());
    peer.server.release(stream, 32_768);
    assert_eq!(peer.read(), [window_update(0, 32_768)]);
}

/// Section 6.1.
#[test]
fn padding_counts_against_the_windows_and_is_released_without_the_caller() {
    let mut peer = peer_with_windows(WINDOW, WINDOW);
    peer.open(1, 0);
    assert_eq!(
        peer.send(&vec![raw(DATA, PADDED, 1, [[255].as_slice(), &[0; 255]].concat()); 128]),
        []
    );
    assert_eq!(peer.read(), [window_update(1, 32_768), window_update(0, 32_768)]);
}

/// Sections 5.1 and 6.9.
#[test]
fn data_of_a_closed_stream_returns_to_the_connection_window() {
    let mut peer = peer_with_windows(WINDOW, WINDOW);
    let stream = peer.open(1, 0);
    peer.send(&quarters(1, 1));
    peer.server.reset(stream, ErrorCode::CANCEL);
    peer.server.release(stream, 1 << 14);
    peer.send(&quarters(1, 1));
    assert_eq!(peer.read(), [reset(1, ErrorCode::CANCEL), window_update(0, 32_768)]);
}
