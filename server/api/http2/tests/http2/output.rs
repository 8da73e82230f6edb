//! The output buffer, and the memory of a connection.

use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http2::{Event, Field, Limits};

use crate::peer::*;

/// A connection whose send windows are as large as possible.
fn unthrottled() -> Peer {
    let limits =
        Limits { streams_max: 16_384, header_list_bytes_max: 1 << 20, ..Limits::default() };
    let mut peer = Peer::with(limits);
    peer.send(&[settings(&[(4, U31_MAX)]), window_update(0, U31_MAX - 65_535)]);
    peer.read();
    peer
}

#[test]
fn all_ways_to_send_and_to_write_give_the_same_bytes() {
    let (mut peer, mut random) = (unthrottled(), fastrand::Rng::with_seed(1));
    let stream = peer.open(1, 0);
    let source: Bytes = (0..60_000).map(|_| random.u8(..)).collect();
    let (mut expected, mut written) = (Vec::new(), Vec::new());
    for _ in 0..1_000 {
        let bytes = random.choice([1, 511, 512, 16_384, 16_385, 32_768, 50_000]).unwrap();
        let data = source.slice(random.usize(..10_000)..).slice(..bytes);
        for part in data.chunks(16_384) {
            expected.extend_from_slice(&raw(DATA, 0, 1, part).encode());
        }
        match random.u8(..3) {
            0 => peer.server.send_data(stream, &data, false),
            1 => peer.server.send_shared(stream, data, false),
            _ => peer.server.send_data_with(stream, bytes, false, |out| out.put(data)),
        }
        if random.u8(..20) == 0 {
            peer.server.shrink();
        }
        let mut slices = vec![IoSlice::new(&[]); random.usize(1..8)];
        let output = peer.server.output();
        let count = output.chunks_vectored(&mut slices);
        assert_eq!(&*slices[0], output.chunk());
        let chunks: Vec<&[u8]> = slices[..count].iter().map(|slice| &**slice).collect();
        let mut accepted = chunks.concat();
        accepted.truncate(random.usize(..80_000));
        output.advance(accepted.len());
        written.append(&mut accepted);
        assert_eq!(peer.server.unsent_bytes(), expected.len() - written.len());
    }
    assert!(expected.starts_with(&written) && written.len() > expected.len() / 2);
}

#[test]
fn neither_received_nor_shared_data_is_copied() {
    let mut peer = Peer::new();
    let stream = peer.open(1, 0);
    let mut input = BytesMut::from(&raw(DATA, 0, 1, [7; 1_000]).encode()[..]);
    let address = input[9..].as_ptr();
    let Ok(Some(Event::Data { data, .. })) = peer.server.next_event(&mut input) else {
        panic!("data is expected")
    };
    peer.server.send_shared(stream, data, false);
    peer.server.output().advance(9);
    assert_eq!(peer.server.output().chunk().as_ptr(), address);
}

#[test]
fn memory_is_constant_over_many_calls_beside_an_old_stream() {
    let (mut peer, mut numbers) = (unthrottled(), (3..).step_by(2));
    peer.open(1, 0);
    let mut run = |calls| {
        for number in numbers.by_ref().take(calls) {
            // Each request adds an entry to the HPACK table.
            let block = [POST, b"\x40\x01a\x08", format!("{number:08}").as_bytes()].concat();
            let stream = peer.request(&[raw(HEADERS, END_HEADERS | END_STREAM, number, block)]);
            peer.server.send_headers(stream, &[Field::indexed(b"grpc-status", b"0")], true);
            peer.read();
        }
        peer.server.memory_bytes()
    };
    assert_eq!(run(500), run(2_000));
}

#[test]
fn output_that_never_drains_does_not_grow() {
    let mut peer = unthrottled();
    let stream = peer.open(1, 0);
    for _ in 0..1_000 {
        peer.server.send_data(stream, &[0; 1_000], false);
        let unsent = peer.server.unsent_bytes();
        peer.server.output().advance(unsent - 1);
    }
    assert!(peer.server.memory_bytes() < 8 << 10);
}

#[test]
fn memory_is_freed_after_a_burst() {
    let mut peer = unthrottled();
    let large = post_with(1, 0, &[("a", &"~".repeat(500_000))]).payload;
    let mut frames: Vec<_> = large.chunks(16_384).map(|it| raw(CONTINUATION, 0, 1, it)).collect();
    frames[0].kind = HEADERS;
    frames.last_mut().unwrap().flags = END_HEADERS;
    frames.extend((3..10_000).step_by(2).map(|number| post(number, END_STREAM)));
    for event in peer.send(&frames) {
        let Event::Request { stream, .. } = event else { panic!("{event:?}") };
        peer.server.send_data(stream, &[0; 100], true);
    }
    assert!(peer.server.memory_bytes() > 500_000);
    peer.read();
    assert!(peer.server.memory_bytes() < 4 << 10, "{}", peer.server.memory_bytes());

    let stream = peer.open(10_001, END_STREAM);
    peer.server.send_data(stream, &vec![0; 100_000], true);
    peer.read();
    assert!(peer.server.memory_bytes() > 100_000, "a moderate buffer is kept for the next batch");
    peer.server.shrink();
    assert_eq!(peer.server.memory_bytes(), 0);
}
