//! Requests, their fields and their trailers (section 8).

use http2::{ErrorCode, Event, Limits};

use crate::peer::*;

const METHOD: (&str, &str) = (":method", "GET");
const SCHEME: (&str, &str) = (":scheme", "http");
const PATH: (&str, &str) = (":path", "/");

fn request(fields: &[(&str, &str)]) -> Raw {
    raw(HEADERS, END_HEADERS | END_STREAM, 1, block(fields))
}

/// Asserts that the frames reset stream 1, and that the connection stays usable.
#[track_caller]
fn assert_malformed(frames: &[Raw]) {
    let mut peer = Peer::new();
    peer.assert_stream_error(frames, ErrorCode::PROTOCOL_ERROR);
    peer.open(3, 0);
    assert_eq!(peer.server.open_streams(), 1);
}

/// Sections 8.1 and 8.3.1.
#[test]
fn request_has_fields_in_order_and_a_body_that_trailers_end() {
    let mut peer = Peer::new();
    let fields = [PATH, (":authority", "a"), METHOD, SCHEME, ("b", "1"), ("a", ""), ("b", "2")];
    let stream = peer.request(&[raw(HEADERS, END_HEADERS, 1, block(&fields))]);
    let headers = peer.server.headers();
    assert_eq!([headers.method(), headers.path(), headers.authority()], [&b"GET"[..], b"/", b"a"]);
    assert!(headers.iter().eq(fields[4..].iter().map(|it| (it.0.as_bytes(), it.1.as_bytes()))));
    assert_eq!((headers.get(b"b"), headers.get(b"c")), (Some(&b"1"[..]), None));
    let events = peer.send(&[raw(DATA, 0, 1, "body"), request(&[("trailer", "1")])]);
    assert_eq!(events, [data_event(stream, "body", false), data_event(stream, "", true)]);
    peer.open(3, 0);
    let headers = peer.server.headers();
    assert_eq!((headers.authority(), headers.iter().count()), (&b""[..], 0));
}

/// Regression: the previous HTTP/2 layer parsed the authority, and so reset every call of etcd's
/// Go client 3.5.0 and of gRPC C-core clients with several endpoints.
#[test]
fn any_authority_is_accepted() {
    for authority in ["#initially=[127.0.0.1:2379;b:1]", "127.0.0.1:1,127.0.0.1:2", "/a b", "é", ""]
    {
        let mut peer = Peer::new();
        peer.request(&[request(&[METHOD, SCHEME, PATH, (":authority", authority), ("host", "b")])]);
        assert_eq!(peer.server.headers().authority(), authority.as_bytes());
    }
}

/// Section 8.1.
#[test]
fn trailers_must_end_the_request_and_be_regular_fields() {
    assert_malformed(&[post(1, 0), raw(HEADERS, END_HEADERS, 1, block(&[("a", "b")]))]);
    for field in [METHOD, SCHEME, PATH, (":authority", "a"), ("Upper", "a")] {
        assert_malformed(&[post(1, 0), request(&[field])]);
    }
}

/// Section 8.1.
#[test]
fn response_that_ends_before_the_request_resets_the_stream_without_an_error() {
    let mut peer = Peer::new();
    let (early, late) = (peer.open(1, 0), peer.open(3, END_STREAM));
    peer.server.send_headers(early, OK, true);
    peer.server.send_headers(late, OK, true);
    let response = |number| raw(HEADERS, END_HEADERS | END_STREAM, number, [0x88]);
    assert_eq!(peer.read(), [response(1), reset(1, ErrorCode::NO_ERROR), response(3)]);
    peer.assert_ignored(&[raw(DATA, END_STREAM, 1, "a")]);
}

/// Section 8.1.1.
#[test]
fn body_must_match_its_content_length() {
    let head = |flags, length| post_with(1, flags, &[("content-length", length)]);
    assert_malformed(&[head(END_STREAM, "1")]);
    assert_malformed(&[head(0, "1"), raw(DATA, 0, 1, "ab")]);
    assert_malformed(&[head(0, "3"), raw(DATA, 0, 1, "a"), raw(DATA, END_STREAM, 1, "b")]);
    assert_malformed(&[head(0, "2"), raw(DATA, 0, 1, "a"), request(&[])]);
    for invalid in ["", "+1", "-1", "1x", "18446744073709551616"] {
        assert_malformed(&[head(0, invalid)]);
    }
    assert_malformed(&[post_with(1, 0, &[("content-length", "1"), ("content-length", "2")])]);
    Peer::new().request(&[head(END_STREAM, "0")]);
    let padded = raw(DATA, PADDED | END_STREAM, 1, b"\x01b\0");
    let events = Peer::new().send(&[head(0, "2"), raw(DATA, 0, 1, "a"), padded]);
    assert!(matches!(events[2], Event::Data { is_end: true, .. }));
}

/// Section 8.2.1.
#[test]
fn field_name_must_be_a_token_in_lower_case() {
    for name in ["", "Upper", "a b", "a:b", "a\0", "a\x7f", "é", "a(b)"] {
        assert_malformed(&[post_with(1, 0, &[(name, "value"), ("valid", "value")])]);
    }
    Peer::new().request(&[post_with(1, 0, &[("az09!#$%&'*+-.^_`|~", "value")])]);
}

/// Section 8.2.1. Go's servers accept whitespace around a value, so this one does too.
#[test]
fn field_value_must_not_have_control_characters() {
    for value in ["a\0", "a\rb", "\n", "\x1f", "\x7f"] {
        assert_malformed(&[post_with(1, 0, &[("name", value)])]);
        assert_malformed(&[post_with(1, 0, &[(":authority", value)])]);
    }
    Peer::new().request(&[post_with(1, 0, &[("name", " a\té ")])]);
}

/// Section 8.2.2.
#[test]
fn connection_specific_fields_are_malformed() {
    for name in
        ["connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade", "te"]
    {
        assert_malformed(&[post_with(1, 0, &[(name, "trailers, gzip")])]);
    }
    Peer::new().request(&[post_with(1, 0, &[("te", "trailers")])]);
}

/// Section 8.3.
#[test]
fn pseudo_headers_must_be_known_unique_and_first() {
    for extra in [(":other", "a"), (":status", "200"), (":protocol", "a"), METHOD, SCHEME, PATH] {
        assert_malformed(&[request(&[METHOD, SCHEME, PATH, extra])]);
    }
    assert_malformed(&[post_with(1, 0, &[(":authority", ""), (":authority", "")])]);
    assert_malformed(&[request(&[METHOD, SCHEME, ("name", "value"), PATH])]);
}

/// Section 8.3.1.
#[test]
fn request_needs_a_method_a_scheme_and_a_path() {
    for index in 0..3 {
        let mut fields = vec![METHOD, SCHEME, PATH];
        fields[index].1 = "";
        assert_malformed(&[request(&fields)]);
        fields.remove(index);
        assert_malformed(&[request(&fields)]);
    }
    Peer::new().request(&[request(&[
        (":method", "OPTIONS"),
        (":scheme", "other"),
        (":path", "*"),
    ])]);
}

/// Section 8.5.
#[test]
fn connect_has_only_an_authority() {
    let (connect, authority) = ((":method", "CONNECT"), (":authority", "a:1"));
    Peer::new().request(&[request(&[connect, authority])]);
    assert_malformed(&[request(&[connect])]);
    assert_malformed(&[request(&[connect, authority, SCHEME])]);
    assert_malformed(&[request(&[connect, authority, PATH])]);
}

/// Sections 6.5.2 and 10.5.1.
#[test]
fn oversized_header_list_is_reported_and_not_stored() {
    // The three pseudo-headers take 124 bytes, and the field takes 33 bytes without its value.
    let mut peer = Peer::with(Limits { header_list_bytes_max: 200, ..Limits::default() });
    for (number, value_bytes, is_oversized) in [(1, 44, true), (3, 43, false)] {
        peer.request(&[post_with(number, 0, &[("a", &"x".repeat(value_bytes))])]);
        let headers = peer.server.headers();
        assert_eq!(
            (headers.is_oversized(), headers.get(b"a").is_none()),
            (is_oversized, is_oversized)
        );
    }
    let before_path = block(&[METHOD, (":authority", &"x".repeat(200)), SCHEME, PATH]);
    peer.request(&[raw(HEADERS, END_HEADERS, 5, before_path)]);
    assert!(peer.server.headers().is_oversized());
}
