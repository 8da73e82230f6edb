//! Sends the same frames to this server and to that of `h2`: valid requests, and then one frame
//! that may be invalid. Both servers must see the same requests, and agree on the last frame.

use std::collections::BTreeMap;
use std::pin::pin;
use std::task::Poll;

use bytes::{Bytes, BytesMut};
use fastrand::Rng;
use http2::hpack::Encoder;
use http2::{ErrorCode, Event, Field, Limits, PREFACE};

use super::{Pipe, context, seeds};
use crate::peer::*;

#[derive(Debug, Default, PartialEq, Eq)]
struct Request {
    /// The method, the path and the regular fields, sorted by name.
    fields: Vec<(String, Vec<u8>)>,
    body: Vec<u8>,
    is_complete: bool,
}

/// The requests that are not reset, by stream.
type Requests = BTreeMap<u32, Request>;

fn new_request<'a>(
    method: &[u8],
    path: &[u8],
    regular: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> Request {
    let mut fields =
        vec![(":method".to_owned(), method.to_vec()), (":path".to_owned(), path.to_vec())];
    fields.extend(regular.map(|it| (String::from_utf8(it.0.to_vec()).unwrap(), it.1.to_vec())));
    fields.sort_by(|left, right| left.0.cmp(&right.0));
    Request { fields, ..Request::default() }
}

/// Returns the requests that this server has seen, and its output.
fn run_ours(frames: &[Raw]) -> (Requests, Vec<Raw>) {
    let (mut peer, mut requests) = (Peer::with(Limits::default()), Requests::new());
    for frame in frames {
        for event in peer.try_send(std::slice::from_ref(frame)).unwrap_or_default() {
            if let Event::Request { stream, is_end } = event {
                let headers = peer.server.headers();
                let request = new_request(headers.method(), headers.path(), headers.iter());
                requests.insert(stream.number(), Request { is_complete: is_end, ..request });
            } else if let Event::Data { stream, data, is_end } = event {
                let request = requests.get_mut(&stream.number()).unwrap();
                request.body.extend_from_slice(&data);
                request.is_complete = is_end;
            } else if let Event::Reset { stream, .. } = event {
                requests.remove(&stream.number());
            }
        }
    }
    (requests, peer.read())
}

/// Returns the requests that the server of `h2` has seen, and its output.
fn run_h2(frames: &[Raw]) -> (Requests, Vec<Raw>) {
    let (pipe, mut cx) = (Pipe::default(), context());
    pipe.to_h2.borrow_mut().extend_from_slice(PREFACE);
    let handshake = h2::server::Builder::new().handshake::<_, Bytes>(pipe.clone());
    let Poll::Ready(Ok(mut connection)) = pin!(handshake).poll(&mut cx) else {
        panic!("the preface is complete")
    };
    let (mut requests, mut handles) = (Requests::new(), Vec::new());
    for frame in [settings(&[]), raw(SETTINGS, ACK, 0, [])].iter().chain(frames) {
        pipe.to_h2.borrow_mut().extend_from_slice(&frame.encode());
        while let Poll::Ready(Some(Ok((request, responder)))) = connection.poll_accept(&mut cx) {
            let (head, body) = request.into_parts();
            let path = head.uri.path_and_query().map_or("", |path| path.as_str());
            let regular = head.headers.iter().map(|it| (it.0.as_str().as_bytes(), it.1.as_bytes()));
            let request = new_request(head.method.as_str().as_bytes(), path.as_bytes(), regular);
            requests.insert(responder.stream_id().as_u32(), request);
            handles.push((body, responder));
        }
    }
    for (mut body, mut responder) in handles {
        let number = responder.stream_id().as_u32();
        let request = requests.get_mut(&number).unwrap();
        while let Poll::Ready(Some(Ok(data))) = body.poll_data(&mut cx) {
            request.body.extend_from_slice(&data);
        }
        request.is_complete = body.poll_trailers(&mut cx).is_ready();
        if responder.poll_reset(&mut cx).is_ready() {
            requests.remove(&number);
        }
    }
    (requests, Raw::decode_all(pipe.from_h2.take()))
}

struct Generator {
    random: Rng,
    encoder: Encoder,
    frames: Vec<Raw>,
    next_stream: u32,
    /// The streams whose request is incomplete.
    open: Vec<u32>,
    may_fragment: bool,
}

impl Generator {
    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        *self.random.choice(values).unwrap()
    }

    fn request_fields(&mut self) -> Vec<(&'static str, &'static str)> {
        let mut fields = vec![
            (":method", self.pick(&["GET", "POST", "OPTIONS", "OTHER"])),
            (":scheme", self.pick(&["http", "https"])),
            (":path", self.pick(&["/", "/etcdserverpb.KV/Range", "/health?a=b"])),
            (":authority", "server:2379"),
        ];
        self.random.shuffle(&mut fields);
        for _ in 0..self.random.usize(..5) {
            let name = self.pick(&["accept", "content-type", "token", "x"]);
            fields.push((name, self.pick(&["", "1", "application/grpc", "a\tb", "é~{}"])));
        }
        fields
    }

    /// Appends a header block, with random indexing, padding, priority and fragments.
    fn push_block(&mut self, stream: u32, mut flags: u8, fields: &[(&str, &str)]) {
        if self.random.u8(..4) == 0 {
            let size = self.pick(&[0, 60, 200, 4096]);
            self.encoder.set_table_bytes_max(size);
        }
        let mut block = BytesMut::new();
        for (name, value) in fields {
            let field = if self.random.bool() { Field::indexed } else { Field::literal };
            self.encoder.encode(&[field(name.as_bytes(), value.as_bytes())], &mut block);
        }
        let mut payload = Vec::new();
        if self.random.u8(..4) == 0 {
            flags |= HAS_PRIORITY;
            payload.extend([0, 0, 0, 0, 9]);
        }
        let is_whole = !self.may_fragment || self.random.bool();
        let bytes = if is_whole { block.len() } else { self.random.usize(..=block.len()) };
        payload.extend_from_slice(&block.split_to(bytes));
        self.push_padded(raw(HEADERS, flags, stream, payload));
        while !block.is_empty() {
            let fragment = block.split_to(self.random.usize(1..=block.len()));
            self.frames.push(raw(CONTINUATION, 0, stream, fragment));
        }
        self.frames.last_mut().unwrap().flags |= END_HEADERS;
    }

    fn push_padded(&mut self, mut frame: Raw) {
        if self.random.u8(..4) == 0 {
            let padding = self.random.u8(..20);
            frame.flags |= PADDED;
            frame.payload = [&[padding][..], &frame.payload, &vec![0; padding.into()]].concat();
        }
        self.frames.push(frame);
    }

    fn push_valid(&mut self) {
        let mut end = self.pick(&[0, 0, END_STREAM]);
        let Some(&stream) = self.random.choice(&self.open).filter(|_| self.random.u8(..4) > 0)
        else {
            let (stream, fields) = (self.next_stream, self.request_fields());
            self.next_stream += 2;
            self.open.extend((end == 0).then_some(stream));
            return self.push_block(stream, end, &fields);
        };
        match self.random.u8(..9) {
            0 => {
                end = END_STREAM;
                self.push_block(stream, end, &[("trailer", "1")]);
            }
            1 => {
                end = END_STREAM;
                self.frames.push(reset(stream, ErrorCode::CANCEL));
            }
            2 => return self.frames.push(window_update(stream, self.random.u32(1..1_000))),
            3 => return self.frames.push(settings(&[(4, self.random.u32(..100_000))])),
            4 => return self.frames.push(raw(PING, 0, 0, words(&[self.random.u32(..), 0]))),
            _ => {
                let data: Vec<u8> =
                    (0..self.random.usize(..50)).map(|_| self.random.u8(..)).collect();
                self.push_padded(raw(DATA, end, stream, data));
            }
        }
        self.open.retain(|open| end == 0 || *open != stream);
    }

    /// Appends a request with one field added, replaced or removed.
    fn push_mutated_request(&mut self) {
        let mut fields = self.request_fields();
        let field = self.pick(&[
            (":method", "GET"),
            (":path", ""),
            (":status", "200"),
            (":other", "a"),
            ("Upper", "a"),
            ("a b", "a"),
            ("a", "\n"),
            ("a", "\x7f"),
            ("connection", "close"),
            ("upgrade", "a"),
            ("te", "gzip"),
            ("te", "trailers"),
            ("content-length", "0"),
            ("content-length", "5"),
            ("content-length", "x"),
        ]);
        let position = self.random.usize(..fields.len());
        match self.random.u8(..4) {
            0 => fields[position] = field,
            1 => drop(fields.remove(position)),
            2 => fields.insert(position, field),
            _ => fields.push(field),
        }
        let flags = self.pick(&[0, END_STREAM]);
        // `h2` accepts some malformed fields if a CONTINUATION frame follows them.
        self.may_fragment = false;
        self.push_block(self.next_stream, flags, &fields);
    }

    /// Appends a frame of any type for the connection, or for an open or an idle stream. RFC 9113
    /// leaves the servers a choice on closed streams.
    fn push_arbitrary(&mut self) {
        let streams = [&[0, 0, 2, self.next_stream], &self.open[..]].concat();
        let (kind, stream) = (self.random.u8(..=10), self.pick(&streams));
        let flags = self.pick(&[0, 0, END_STREAM, PADDED, HAS_PRIORITY]) | END_HEADERS;
        let word = self.pick(&[0, 1, 2, stream, 20_000, U31_MAX, u32::MAX]);
        let mut payload = match kind {
            SETTINGS => settings(&[(self.random.u16(..8), word)]).payload,
            PRIORITY => [words(&[word]), vec![0]].concat(),
            PING | GOAWAY => words(&[0, word]),
            _ => words(&[word]),
        };
        if self.random.u8(..4) == 0 {
            payload.resize(self.random.usize(..10), 0);
        }
        // `h2` rejects an unexpected acknowledgement, which Go's gRPC server ignores.
        let flags = if kind == SETTINGS && payload.is_empty() { 0 } else { flags };
        self.frames.push(raw(kind, flags, stream, payload));
    }
}

/// Whether the server has raised an error. It may escalate a stream error (section 5.4.1).
fn has_error(output: &[Raw]) -> bool {
    output.iter().any(|frame| frame.code().is_some_and(|code| code != ErrorCode::NO_ERROR))
}

fn acknowledgements(mut output: Vec<Raw>) -> Vec<Raw> {
    output.retain(|frame| frame.kind == PING);
    output
}

#[test]
fn both_servers_see_the_same_requests_and_reject_the_same_frames() {
    let (mut verdicts, mut differences) = ([0, 0], Vec::new());
    for seed in seeds(500) {
        let mut generator = Generator {
            random: Rng::with_seed(seed),
            encoder: Encoder::default(),
            frames: Vec::new(),
            next_stream: 1,
            open: Vec::new(),
            may_fragment: true,
        };
        (0..seed % 16).for_each(|_| generator.push_valid());
        match seed % 5 {
            0 => {}
            1 | 2 => generator.push_mutated_request(),
            _ => generator.push_arbitrary(),
        }
        let frames = generator.frames;
        let ((ours, our_output), (theirs, their_output)) = (run_ours(&frames), run_h2(&frames));
        let is_rejected = has_error(&our_output);
        verdicts[usize::from(is_rejected)] += 1;
        if is_rejected != has_error(&their_output) {
            let last = frames.last().unwrap();
            let request = ours.get(&last.stream).or(theirs.get(&last.stream));
            differences
                .push(format!("seed {seed}: rejected: {is_rejected}, {last:?}, {request:?}"));
        } else if !is_rejected {
            assert_eq!(ours, theirs, "seed {seed}");
            assert_eq!(acknowledgements(our_output), acknowledgements(their_output), "seed {seed}");
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(verdicts.iter().all(|count| *count > 0));
}
