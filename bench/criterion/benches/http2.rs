//! Benchmarks the HTTP/2 layer of a unary gRPC call: from the request's frames to the output.

use std::hint::black_box;

use bytes::{Buf, BytesMut};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use http2::frame::{self, Head, Kind};
use http2::hpack::Encoder;
use http2::{Connection, Event, Field, Limits, PREFACE};

/// Calls per batch: roughly the number that a busy connection receives in one read.
const BATCH: u32 = 33;
const REQUEST_BODY: [u8; 31] = [1; 31];
const REPLY_BODY: [u8; 300] = [2; 300];

/// The fields that etcd's Go client sends. Only a call with a deadline has the last one.
const REQUEST: [Field<'static>; 8] = [
    Field::indexed(b":method", b"POST"),
    Field::indexed(b":scheme", b"http"),
    Field::indexed(b":path", b"/etcdserverpb.KV/Range"),
    Field::indexed(b":authority", b"127.0.0.1:2379"),
    Field::indexed(b"content-type", b"application/grpc"),
    Field::indexed(b"user-agent", b"grpc-go/1.83.2"),
    Field::indexed(b"te", b"trailers"),
    Field::literal(b"grpc-timeout", b"4999871u"),
];
const REPLY: [Field<'static>; 2] =
    [Field::indexed(b":status", b"200"), Field::indexed(b"content-type", b"application/grpc")];
const TRAILERS: [Field<'static>; 1] = [Field::indexed(b"grpc-status", b"0")];

/// A server, and a client that repeats one header block.
struct Pair {
    server: Connection,
    input: BytesMut,
    block: BytesMut,
    next_stream: u32,
}

impl Pair {
    fn new(fields: &[Field<'_>]) -> Pair {
        let mut pair = Pair {
            server: Connection::new(Limits::default()),
            input: BytesMut::from(&PREFACE[..]),
            block: BytesMut::new(),
            next_stream: 1,
        };
        frame::put_settings(&mut pair.input, &[]);
        // The first block fills the dynamic table, and the second refers to it.
        let mut encoder = Encoder::default();
        for _ in 0..2 {
            pair.block.clear();
            encoder.encode(fields, &mut pair.block);
            pair.run(1);
        }
        pair
    }

    fn run(&mut self, calls: u32) {
        let Pair { server, input, block, next_stream } = self;
        for stream in (*next_stream..).step_by(2).take(calls as usize) {
            let (length, flags) = (block.len(), frame::END_HEADERS);
            Head { length, kind: Kind::HEADERS, flags, stream }.put(input);
            input.extend_from_slice(block);
            let (length, flags) = (REQUEST_BODY.len(), frame::END_STREAM);
            Head { length, kind: Kind::DATA, flags, stream }.put(input);
            input.extend_from_slice(&REQUEST_BODY);
        }
        *next_stream += 2 * calls;
        let reply_bytes = u32::try_from(REPLY_BODY.len()).expect("the reply is short");
        frame::put_window_update(input, 0, calls * reply_bytes);

        let mut replies = 0;
        while let Some(event) = server.next_event(input).expect("the frames are valid") {
            if let Event::Request { .. } = event {
                black_box((server.headers().path(), server.headers().get(b"grpc-timeout")));
            } else if let Event::Data { stream, data, .. } = event {
                black_box(data);
                server.send_headers(stream, &REPLY, false);
                server.send_data(stream, &REPLY_BODY, false);
                server.send_headers(stream, &TRAILERS, true);
                replies += 1;
            }
        }
        assert_eq!(replies, calls);
        let written = black_box(server.output().chunk()).len();
        server.output().advance(written);
    }
}

fn unary(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("http2");
    group.throughput(Throughput::Elements(BATCH.into()));
    for (name, fields) in [("unary", &REQUEST[..7]), ("unary_with_deadline", &REQUEST[..])] {
        let mut pair = Pair::new(fields);
        group.bench_function(name, |bencher| {
            bencher.iter(|| {
                if pair.next_stream > frame::STREAM_MAX / 2 {
                    pair = Pair::new(fields);
                }
                pair.run(BATCH);
            });
        });
    }
    group.finish();
}

criterion_group!(benches, unary);
criterion_main!(benches);
