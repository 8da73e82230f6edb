//! Tests against `h2`, which ends a connection that breaks a limit, and against scripted frames.

use std::future::poll_fn;

use bytes::{BufMut, Bytes, BytesMut};
use etcd_api::client::{Error, method};
use etcd_api::{Code, PutRequest};
use h2::RecvStream;
use h2::server::{Builder, SendResponse};
use http::{HeaderMap, HeaderValue};
use http2::frame::{self, Head, Kind, Setting};
use http2::hpack::Encoder;
use http2::{ErrorCode, Field};
use prost::Message;
use tokio::net::TcpListener;

use super::session::Session;
use super::{Connection, Event};

/// The smallest receive window.
const WINDOW_BYTES: u32 = 65_535;

/// Connects to a server that returns each request as the response, and fails the calls of `TXN`.
async fn connect(builder: &Builder) -> Connection<usize> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (addr, builder) = (listener.local_addr().unwrap().to_string(), builder.clone());
    tokio::spawn(async move {
        let (socket, _) = listener.accept().await.unwrap();
        socket.set_nodelay(true).unwrap();
        let mut server = builder.handshake(socket).await.unwrap();
        while let Some(Ok((request, respond))) = server.accept().await {
            tokio::spawn(echo(request, respond));
        }
    });
    Connection::handshake(crate::targets::dial(&addr).await.unwrap(), &addr, WINDOW_BYTES)
        .await
        .unwrap()
}

async fn echo(request: http::Request<RecvStream>, mut respond: SendResponse<Bytes>) {
    let (head, mut body) = request.into_parts();
    if head.uri.path() == method::TXN.as_str() {
        // The message needs a CONTINUATION frame.
        let message = format!("100%25{}", "~".repeat(20_000));
        let response = http::Response::builder().header("grpc-status", 5);
        respond
            .send_response(response.header("grpc-message", message).body(()).unwrap(), true)
            .unwrap();
        return;
    }
    let mut response = respond.send_response(http::Response::new(()), false).unwrap();
    while let Some(Ok(data)) = body.data().await {
        body.flow_control().release_capacity(data.len()).unwrap();
        response.send_data(data, false).unwrap();
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    response.send_trailers(trailers).unwrap();
}

fn request(number: usize) -> PutRequest {
    let bytes = [0, 300, 20_000, 100_000][number % 4];
    PutRequest::new(number.to_string(), vec![b'v'; bytes])
}

#[tokio::test]
async fn calls_respect_the_limits_of_the_server() {
    let mut tight = Builder::new();
    tight.max_concurrent_streams(2).initial_window_size(1_000).header_table_size(0);
    for builder in [tight, Builder::new()] {
        let mut connection = connect(&builder).await;
        // Methods that start late shift the indexes in the header blocks of the earlier ones.
        let methods = [method::PUT, method::RANGE, method::TXN];
        for number in 0..24 {
            let method = methods[number % (1 + number / 8)].clone();
            connection.call(method, &request(number), number);
        }
        let mut ended = Vec::new();
        while ended.len() < 24 {
            let Event::Ended(number, response) = connection.event().await.unwrap() else {
                panic!()
            };
            if number % (1 + number / 8) == 2 {
                let Err(Error::Status { code, message }) = response else { panic!("{number}") };
                assert_eq!((code, &message[..5], message.len()), (Code::NotFound, "100%~", 20_004));
            } else {
                assert_eq!(PutRequest::decode(response.unwrap()).unwrap(), request(number));
            }
            ended.push(number);
        }
        ended.sort_unstable();
        assert!(ended.into_iter().eq(0..24));
    }
}

#[tokio::test]
async fn streamed_messages_keep_their_order_across_frames() {
    let mut connection = connect(Builder::new().initial_window_size(777)).await;
    let call = connection.stream(method::WATCH, &request(0), 0);
    (1..8).for_each(|number| connection.send(call, &request(number)));
    let mut received = Vec::new();
    while received.len() < 8 {
        poll_fn(|cx| connection.poll_exchange(cx)).await.unwrap();
        while let Some(Event::Message(message)) = connection.next_event() {
            received.push(PutRequest::decode(message).unwrap());
        }
    }
    assert!(received.into_iter().eq((0..8).map(request)));
}

/// Returns a session with the calls 1, 3, 5 and 7, of which the last waits for the server's limit.
fn session() -> Session<u32> {
    let mut session = Session::new("a:1", WINDOW_BYTES);
    feed(&mut session, |out| frame::put_settings(out, &[(Setting::MAX_CONCURRENT_STREAMS, 3)]));
    for id in [1, 3, 5, 7] {
        assert_eq!(session.start(method::PUT, &(), true, id), id);
    }
    session.output().clear();
    session
}

/// Delivers frames one byte at a time. Returns each ended call with its response or error.
fn feed(session: &mut Session<u32>, frames: impl FnOnce(&mut BytesMut)) -> Vec<(u32, String)> {
    let (mut bytes, mut input) = (BytesMut::new(), BytesMut::new());
    frames(&mut bytes);
    for byte in bytes {
        input.put_u8(byte);
        if let Err(error) = session.receive(&mut input) {
            return vec![(0, error.to_string())];
        }
    }
    let events = std::iter::from_fn(|| session.next_event()).map(|event| match event {
        Event::Ended(id, Ok(response)) => (id, String::from_utf8_lossy(&response).into()),
        Event::Ended(id, Err(Error::Status { code, .. })) => (id, code.to_string()),
        Event::Ended(id, Err(error)) => (id, error.to_string()),
        Event::Message(_) => panic!("the calls are unary"),
    });
    let mut events: Vec<_> = events.collect();
    events.sort();
    events
}

/// Appends a response whose data has one frame per byte, and whose trailers have one field.
fn respond(out: &mut BytesMut, id: u32, data: &[u8], name: &str, value: &str) {
    for byte in data {
        frame::put_data(out, id, false, 16_384, |out| out.put_u8(*byte));
    }
    let fields = [Field::literal(name.as_bytes(), value.as_bytes())];
    frame::put_headers(out, id, true, 16_384, |out| Encoder::default().encode(&fields, out));
}

#[test]
fn go_away_fails_only_the_calls_that_the_server_will_not_process() {
    let (mut session, unavailable) = (session(), || "Unavailable".to_owned());
    let go_away = |last| move |out: &mut _| frame::put_go_away(out, last, ErrorCode::NO_ERROR, b"");
    assert_eq!(feed(&mut session, go_away(u32::MAX >> 1)), [(7, unavailable())]);
    assert_eq!(feed(&mut session, go_away(3)), [(5, unavailable())]);
    session.start(method::PUT, &(), true, 9);
    let ended = feed(&mut session, |out| respond(out, 3, b"\0\0\0\0\x02ok", "grpc-status", "0"));
    assert_eq!(ended, [(3, "ok".to_owned()), (9, unavailable())]);
    assert!(session.output().is_empty());
}

#[test]
fn ping_is_answered_and_a_reset_makes_room_for_a_waiting_call() {
    let (mut session, mut answer) = (session(), BytesMut::new());
    feed(&mut session, |out| frame::put_ping(out, *b"12345678", false));
    frame::put_ping(&mut answer, *b"12345678", true);
    assert_eq!(session.output().split(), answer);
    let ended = feed(&mut session, |out| frame::put_reset(out, 3, ErrorCode::REFUSED_STREAM));
    assert_eq!(ended, [(3, "Unavailable".to_owned())]);
    let head = Head::parse(session.output()).unwrap();
    assert_eq!((head.kind, head.stream, head.length), (Kind::HEADERS, 7, 6));
}

#[test]
fn invalid_response_is_never_a_success() {
    let ok = ("grpc-status", "0");
    for (data, (name, value), error) in [
        (&b""[..], ok, "ended unexpectedly"),
        (b"\0\0\0\0\x02o", ok, "ended unexpectedly"),
        (b"\0\0\0\0\0\0", ok, "ended unexpectedly"),
        (b"\0\0\0\0\0", ("other", "0"), "ended unexpectedly"),
        (b"\0\0\0\0\0", ("grpc-status", "x"), "Unknown"),
        (b"", (":status", "404"), "HTTP status 404"),
        (b"\0\0\0\0\0\0\0\0\0\0", ok, "more than one message"),
        (b"\x01\0\0\0\0", ok, "compressed"),
        (b"\0\x7f\0\0\0", ok, "exceed the limit"),
    ] {
        let ended = feed(&mut session(), |out| respond(out, 1, data, name, value));
        assert!(ended[0].1.contains(error), "{ended:?}");
    }
    let ended = feed(&mut session(), |out| out.put_slice(b"HTTP/1.1 400 Bad Request\r\n"));
    assert!(ended[0].1.contains("may not serve gRPC"), "{ended:?}");
}
