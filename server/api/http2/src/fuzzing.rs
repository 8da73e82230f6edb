//! The `http2_frames` fuzz target. It sends arbitrary frames to a server that echoes requests.
//!
//! The first byte of an input selects how reads are split. Each following record is the type, the
//! flags, the stream and the payload length of a frame, in one byte each, and then the payload.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::frame::{self, Frame, HEAD_BYTES, Head, Kind, PREFACE, Setting, WINDOW_BYTES_DEFAULT};
use crate::hpack::Decoder;
use crate::{Connection, Error, ErrorCode, Event, Field, Limits, StreamId};

/// The type of a record whose payload is sent without a frame header.
pub const RAW: u8 = 0xff;
/// The type of a record for a DATA frame with 64 bytes per unit of its length, and no payload.
pub const LARGE_DATA: u8 = 0xfe;

const LIMITS: Limits = Limits {
    streams_max: 4,
    header_list_bytes_max: 512,
    stream_window_bytes: WINDOW_BYTES_DEFAULT,
    connection_window_bytes: 100_000,
    frame_bytes_max: frame::FRAME_BYTES_DEFAULT,
};
const WIRE_BYTES_MAX: usize = 1 << 20;
const MEMORY_BYTES_MAX: usize = 512 << 10;

/// Checks that no input causes a panic, that memory stays bounded, that the output is well-formed
/// and within the send windows, and that nothing depends on how reads are split.
pub fn http2_frames(data: &[u8]) {
    let Some((split, records)) = data.split_first() else { return };
    let wire = expand(records);

    let (mut by_frame, mut client) = (Server::new(), Client::default());
    let mut rest = &wire[..];
    while !rest.is_empty() {
        let head = Head::parse(rest);
        let bytes = head.map_or(rest.len(), |head| rest.len().min(HEAD_BYTES + head.length));
        let sent = rest.split_off(..bytes).expect("the length is bounded");
        let start = by_frame.written.len();
        by_frame.receive(sent);
        client.on_sent(sent);
        client.on_received(&by_frame.written[start..]);
    }

    let mut by_chunk = Server::new();
    wire.chunks(1 + usize::from(*split).pow(2)).for_each(|chunk| by_chunk.receive(chunk));
    assert_eq!(by_frame.events, by_chunk.events);
    assert_eq!(by_frame.written, by_chunk.written);
}

/// The bytes that follow the preface.
fn expand(mut records: &[u8]) -> BytesMut {
    let mut wire = BytesMut::new();
    frame::put_settings(&mut wire, &[]);
    while wire.len() < WIRE_BYTES_MAX
        && let Some((&[kind, flags, stream, length], rest)) = records.split_first_chunk()
    {
        let (stream, length) = (u32::from(stream), usize::from(length));
        records = rest;
        if kind == LARGE_DATA {
            Head { length: length * 64, kind: Kind::DATA, flags, stream }.put(&mut wire);
            wire.resize(wire.len() + length * 64, flags);
            continue;
        }
        let payload =
            records.split_off(..length.min(records.len())).expect("the length is bounded");
        if kind != RAW {
            Head { length: payload.len(), kind: Kind(kind), flags, stream }.put(&mut wire);
        }
        wire.extend_from_slice(payload);
    }
    wire
}

/// Echoes request bodies. The number of a stream selects how.
struct Server {
    connection: Connection,
    input: BytesMut,
    /// For each open stream, the data to echo and whether the request is complete.
    echoes: BTreeMap<StreamId, (BytesMut, bool)>,
    events: Vec<Result<Event, Error>>,
    written: Vec<u8>,
}

impl Server {
    fn new() -> Server {
        Server {
            connection: Connection::new(LIMITS),
            input: BytesMut::from(&PREFACE[..]),
            echoes: BTreeMap::new(),
            events: Vec::new(),
            written: Vec::new(),
        }
    }

    fn receive(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        while !matches!(self.events.last(), Some(Err(_))) {
            let event = self.connection.next_event(&mut self.input).transpose();
            if let Some(Ok(event)) = &event {
                self.on_event(event);
                self.echo();
            }
            let unsent = self.connection.unsent_bytes();
            self.written.extend_from_slice(&self.connection.output().copy_to_bytes(unsent));
            assert!(self.connection.memory_bytes() <= MEMORY_BYTES_MAX);
            let Some(event) = event else { return };
            self.events.push(event);
        }
    }

    fn on_event(&mut self, event: &Event) {
        match *event {
            Event::Request { stream, is_end } => {
                assert!(stream.slot() < LIMITS.streams_max as usize);
                assert!(self.echoes.keys().all(|other| other.slot() != stream.slot()));
                self.echoes.insert(stream, (BytesMut::new(), is_end));
                let path = self.connection.headers().path().to_vec();
                let fields = [Field::indexed(b":status", b"200"), Field::indexed(b"path", &path)];
                self.connection.send_headers(stream, &fields, stream.number() % 16 == 9);
                match stream.number() % 16 {
                    11 => self.connection.reset(stream, ErrorCode::CANCEL),
                    13 => self.connection.shrink(),
                    15 => self.connection.go_away(),
                    _ => {}
                }
            }
            Event::Data { stream, ref data, is_end } => {
                let (body, is_complete) = self.echoes.get_mut(&stream).expect("the stream is open");
                assert!(!std::mem::replace(is_complete, is_end));
                body.extend_from_slice(data);
                assert!(body.len() <= LIMITS.stream_window_bytes as usize);
            }
            Event::Reset { stream, .. } => assert!(self.echoes.remove(&stream).is_some()),
            Event::Writable(crate::GrownWindow::Stream(stream)) => {
                assert!(self.echoes.contains_key(&stream));
            }
            Event::Writable(_) | Event::Rejected { .. } | Event::GoAway { .. } => {}
        }
    }

    fn echo(&mut self) {
        let connection = &mut self.connection;
        self.echoes.retain(|&stream, (body, is_complete)| {
            let data: Bytes =
                body.split_to(body.len().min(connection.send_capacity(stream))).into();
            let is_end = *is_complete && body.is_empty();
            connection.release(stream, data.len());
            match stream.number() % 3 {
                0 => connection.send_data(stream, &data, is_end),
                1 => connection.send_shared(stream, data, is_end),
                _ => connection.send_data_with(stream, data.len(), is_end, |out| out.put(data)),
            }
            connection.is_open(stream)
        });
        assert_eq!(connection.open_streams(), self.echoes.len());
    }
}

/// Tracks the windows that the client has granted, and checks the server's frames.
#[derive(Default)]
struct Client {
    decoder: Decoder,
    initial_window: Option<u32>,
    /// The granted minus the received bytes of each stream, and of the connection as stream 0.
    credits: BTreeMap<u32, i64>,
    /// The streams whose response has ended or was reset.
    closed: Vec<u32>,
}

impl Client {
    fn on_sent(&mut self, bytes: &[u8]) {
        let head = Head::parse(bytes).filter(|head| HEAD_BYTES + head.length == bytes.len());
        match head.and_then(|head| Frame::parse(head, &bytes[HEAD_BYTES..]).ok()) {
            Some(Frame::WindowUpdate { stream, increment }) => {
                *self.credits.entry(stream).or_default() += i64::from(increment);
            }
            Some(Frame::Settings(settings)) => {
                let windows = settings.filter(|pair| pair.0 == Setting::INITIAL_WINDOW_SIZE);
                self.initial_window = windows.last().map(|pair| pair.1).or(self.initial_window);
            }
            Some(Frame::Reset { stream, .. }) => self.closed.push(stream),
            _ => {}
        }
    }

    fn on_received(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let head = Head::parse(bytes).expect("the output has whole frames");
            let frame = Frame::parse(head, &bytes[HEAD_BYTES..][..head.length]);
            bytes.advance(HEAD_BYTES + head.length);
            let frame = frame.expect("the server's frames are valid");
            if matches!(head.kind, Kind::DATA | Kind::HEADERS) {
                assert!(!self.closed.contains(&head.stream));
                self.closed.extend(head.has(frame::END_STREAM).then_some(head.stream));
            }
            if let Frame::Headers { fragment, .. } = frame {
                let mut names = Vec::new();
                let decoded = self.decoder.decode(fragment, |name, _| names.push(name.to_vec()));
                assert_eq!((decoded, names), (Ok(()), vec![b":status".to_vec(), b"path".to_vec()]));
            } else if let Frame::Reset { stream, .. } = frame {
                self.closed.push(stream);
            } else if head.kind == Kind::DATA && head.length > 0 {
                let initial = self.initial_window.unwrap_or(WINDOW_BYTES_DEFAULT);
                for (stream, initial) in [(0, WINDOW_BYTES_DEFAULT), (head.stream, initial)] {
                    let credit = self.credits.entry(stream).or_default();
                    *credit -= i64::try_from(head.length).expect("a length has 24 bits");
                    assert!(i64::from(initial) + *credit >= 0, "window {stream} is exceeded");
                }
            }
        }
    }
}
