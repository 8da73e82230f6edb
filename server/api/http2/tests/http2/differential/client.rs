//! `h2` as the client of a server that echoes fields and bodies. `h2` checks every frame, window
//! and header block that the server sends.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use bytes::{Buf, Bytes, BytesMut};
use fastrand::Rng;
use h2::client::SendRequest;
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use http2::{Connection, Event, Field, Limits, StreamId};

use super::{Pipe, context, seeds};

struct Echo {
    connection: Connection,
    input: BytesMut,
    /// For each open stream, the data to echo and whether the request is complete.
    bodies: BTreeMap<StreamId, (BytesMut, bool)>,
}

impl Echo {
    /// Reads a part of the client's bytes, and writes a part of the output.
    fn step(&mut self, pipe: &Pipe, random: &mut Rng) {
        let bytes = random_part(pipe.from_h2.borrow().len(), random);
        self.input.extend_from_slice(&pipe.from_h2.borrow_mut().split_to(bytes));
        while let Some(event) = self.connection.next_event(&mut self.input).unwrap() {
            self.on_event(event, random);
        }
        let connection = &mut self.connection;
        self.bodies.retain(|&stream, (body, is_complete)| {
            let data = body.split_to(body.len().min(connection.send_capacity(stream))).freeze();
            connection.release(stream, data.len());
            if random.bool() {
                connection.send_shared(stream, data, false);
            } else {
                connection.send_data(stream, &data, false);
            }
            if *is_complete && body.is_empty() {
                connection.send_headers(stream, &[Field::indexed(b"grpc-status", b"0")], true);
            }
            connection.is_open(stream)
        });
        let bytes = random_part(connection.unsent_bytes(), random);
        pipe.to_h2.borrow_mut().extend_from_slice(&connection.output().copy_to_bytes(bytes));
    }

    fn on_event(&mut self, event: Event, random: &mut Rng) {
        match event {
            Event::Request { stream, is_end } => {
                let received = self.connection.headers().iter();
                let received: Vec<_> = received.map(|it| (it.0.to_vec(), it.1.to_vec())).collect();
                let mut fields = vec![Field::indexed(b":status", b"200")];
                for (name, value) in &received {
                    let field = if random.bool() { Field::indexed } else { Field::literal };
                    fields.push(field(name, value));
                }
                self.connection.send_headers(stream, &fields, false);
                self.bodies.insert(stream, (BytesMut::new(), is_end));
            }
            Event::Data { stream, data, is_end } => {
                let (body, is_complete) = self.bodies.get_mut(&stream).unwrap();
                body.extend_from_slice(&data);
                *is_complete = is_end;
            }
            Event::Reset { violation: None, .. } | Event::Writable(_) | Event::GoAway { .. } => {}
            Event::Reset { .. } | Event::Rejected { .. } => panic!("{event:?}"),
        }
    }
}

fn random_part(bytes: usize, random: &mut Rng) -> usize {
    bytes.min(random.choice([1, 10, 1_000, 20_000, usize::MAX]).unwrap())
}

fn random_fields(random: &mut Rng) -> HeaderMap {
    let mut fields = HeaderMap::new();
    for _ in 0..random.usize(..8) {
        let name = random.choice(["accept", "token", "user-agent", "x-a", "x-b"]).unwrap();
        let bytes = if random.u8(..60) == 0 { 20_000 } else { random.usize(..3).pow(7) };
        // Digits make the Huffman code pay, and the other bytes reach its long codes.
        let byte = |random: &mut Rng| match random.u8(..8) {
            0 => random.u8(0x80..),
            1 => random.u8(b'!'..=b'~'),
            _ => random.u8(b'0'..=b'2'),
        };
        let value: Vec<u8> = (0..bytes).map(|_| byte(random)).collect();
        let mut value = HeaderValue::from_bytes(&value).unwrap();
        value.set_sensitive(random.u8(..8) == 0);
        fields.append(HeaderName::from_static(name), value);
    }
    fields
}

/// Makes calls one after the other, and checks their echoes.
async fn make_calls(mut client: SendRequest<Bytes>, body_bytes_max: usize, mut random: Rng) {
    for _ in 0..4 {
        let fields = random_fields(&mut random);
        let mut body =
            vec![0; random.usize(..body_bytes_max) >> random.choice([0, 8, 20]).unwrap()];
        random.fill(&mut body);
        let mut request = Request::post("http://server/path").body(()).unwrap();
        request.headers_mut().clone_from(&fields);
        poll_fn(|cx| client.poll_ready(cx)).await.unwrap();
        let (response, mut sender) = client.send_request(request, false).unwrap();
        let has_trailers = random.bool();
        sender.send_data(body.clone().into(), !has_trailers).unwrap();
        if has_trailers {
            sender.send_trailers(random_fields(&mut random)).unwrap();
        }
        let (head, mut receiver) = response.await.unwrap().into_parts();
        assert_eq!(head.headers, fields);
        if random.u8(..6) == 0 {
            sender.send_reset(h2::Reason::CANCEL);
            continue;
        }
        let mut echo = Vec::new();
        while let Some(data) = receiver.data().await {
            let data = data.unwrap();
            receiver.flow_control().release_capacity(data.len()).unwrap();
            echo.extend_from_slice(&data);
        }
        assert!(echo == body);
        assert_eq!(receiver.trailers().await.unwrap().unwrap()["grpc-status"], "0");
    }
}

fn run(seed: u64) {
    let mut random = Rng::with_seed(seed);
    let mut pick = |values: &[u32]| *random.choice(values).unwrap();
    let limits = Limits {
        streams_max: 100,
        header_list_bytes_max: 1 << 20,
        stream_window_bytes: pick(&[65_535, 1 << 20]),
        connection_window_bytes: pick(&[65_535, 100_000, 1 << 22]),
        frame_bytes_max: pick(&[16_384, 50_000]),
    };
    let window = pick(&[300, 5_000, 65_535, 1 << 20]);
    let (pipe, mut cx) = (Pipe::default(), context());
    let handshake = h2::client::Builder::new()
        .initial_window_size(window)
        .initial_connection_window_size(pick(&[65_535, 1 << 20]))
        .max_frame_size(pick(&[16_384, 17_000, 1 << 20]))
        .header_table_size(pick(&[0, 50, 300, 4096, 65_536]))
        .handshake(pipe.clone());
    let Poll::Ready(Ok((client, mut connection))) = pin!(handshake).poll(&mut cx) else {
        panic!("the handshake only writes")
    };
    let mut server = Echo {
        connection: Connection::new(limits),
        input: BytesMut::new(),
        bodies: BTreeMap::new(),
    };
    let body_bytes_max = (window as usize * 30).min(200_000);
    let mut callers: Vec<_> = (0..random.usize(1..6))
        .map(|_| Box::pin(make_calls(client.clone(), body_bytes_max, random.fork())))
        .collect();
    for _ in 0..100_000 {
        callers.retain_mut(|caller| caller.as_mut().poll(&mut cx).is_pending());
        if callers.is_empty() {
            server.connection.go_away();
        }
        if let Poll::Ready(closed) = Pin::new(&mut connection).poll(&mut cx) {
            closed.unwrap();
            while !pipe.from_h2.borrow().is_empty() {
                server.step(&pipe, &mut random);
            }
            return assert_eq!((callers.len(), server.connection.open_streams()), (0, 0));
        }
        server.step(&pipe, &mut random);
    }
    panic!("the connection is stuck");
}

#[test]
fn h2_client_receives_its_echoes_and_a_graceful_shutdown() {
    for seed in seeds(40) {
        eprintln!("seed {seed}");
        run(seed);
    }
}
