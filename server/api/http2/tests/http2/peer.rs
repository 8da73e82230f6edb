//! A scripted client. It builds and reads frames without the crate's frame codec.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http2::hpack::Decoder;
use http2::{Connection, Error, ErrorCode, Event, Field, Limits, PREFACE, StreamId};

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const END_STREAM: u8 = 0x01;
pub(crate) const ACK: u8 = 0x01;
pub(crate) const END_HEADERS: u8 = 0x04;
pub(crate) const PADDED: u8 = 0x08;
pub(crate) const HAS_PRIORITY: u8 = 0x20;

pub(crate) const U31_MAX: u32 = (1 << 31) - 1;
/// `:method: POST`, `:scheme: http` and `:path: /`, from the static table.
pub(crate) const POST: &[u8] = b"\x83\x86\x84";
pub(crate) const OK: &[Field<'_>] = &[Field::indexed(b":status", b"200")];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Raw {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Vec<u8>,
}

impl Raw {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut wire = Vec::new();
        wire.put_uint(self.payload.len() as u64, 3);
        wire.put_slice(&[self.kind, self.flags]);
        wire.put_u32(self.stream);
        wire.put_slice(&self.payload);
        wire
    }

    pub(crate) fn decode_all(mut wire: impl Buf) -> Vec<Raw> {
        let mut frames = Vec::new();
        while wire.has_remaining() {
            let length = usize::try_from(wire.get_uint(3)).unwrap();
            let (kind, flags, stream) = (wire.get_u8(), wire.get_u8(), wire.get_u32());
            frames.push(Raw { kind, flags, stream, payload: wire.copy_to_bytes(length).into() });
        }
        frames
    }

    /// The error code of a `RST_STREAM` or GOAWAY frame.
    pub(crate) fn code(&self) -> Option<ErrorCode> {
        let offset = [RST_STREAM, GOAWAY].iter().position(|kind| *kind == self.kind)? * 4;
        Some(ErrorCode((&self.payload[offset..]).get_u32()))
    }
}

pub(crate) fn raw(kind: u8, flags: u8, stream: u32, payload: impl AsRef<[u8]>) -> Raw {
    Raw { kind, flags, stream, payload: payload.as_ref().to_vec() }
}

pub(crate) fn words(words: &[u32]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for word in words {
        bytes.put_u32(*word);
    }
    bytes
}

pub(crate) fn settings(pairs: &[(u16, u32)]) -> Raw {
    let mut payload = Vec::new();
    for (setting, value) in pairs {
        payload.put_u16(*setting);
        payload.put_u32(*value);
    }
    raw(SETTINGS, 0, 0, payload)
}

pub(crate) fn window_update(stream: u32, increment: u32) -> Raw {
    raw(WINDOW_UPDATE, 0, stream, words(&[increment]))
}

pub(crate) fn reset(stream: u32, code: ErrorCode) -> Raw {
    raw(RST_STREAM, 0, stream, words(&[code.0]))
}

pub(crate) fn post(stream: u32, flags: u8) -> Raw {
    raw(HEADERS, END_HEADERS | flags, stream, POST)
}

/// A header block of literal fields, which leaves the dynamic table unchanged.
pub(crate) fn block(fields: &[(&str, &str)]) -> Vec<u8> {
    let fields: Vec<_> = fields
        .iter()
        .map(|(name, value)| Field::literal(name.as_bytes(), value.as_bytes()))
        .collect();
    let mut block = BytesMut::new();
    http2::hpack::Encoder::default().encode(&fields, &mut block);
    block.into()
}

/// A POST request with further fields.
pub(crate) fn post_with(stream: u32, flags: u8, fields: &[(&str, &str)]) -> Raw {
    raw(HEADERS, END_HEADERS | flags, stream, [POST, &block(fields)].concat())
}

/// The fields of a block, as `name: value` lines.
pub(crate) fn decode(decoder: &mut Decoder, block: &[u8]) -> Result<String, http2::hpack::Error> {
    let mut lines = Vec::new();
    decoder.decode(block, |name, value| {
        lines.push(format!(
            "{}: {}",
            String::from_utf8_lossy(name),
            String::from_utf8_lossy(value)
        ));
    })?;
    Ok(lines.join("\n"))
}

pub(crate) fn data_event(stream: StreamId, data: &'static str, is_end: bool) -> Event {
    Event::Data { stream, data: Bytes::from(data), is_end }
}

pub(crate) struct Peer {
    pub(crate) server: Connection,
    input: BytesMut,
}

impl Peer {
    /// A connection that has received nothing.
    pub(crate) fn unopened(limits: Limits) -> Peer {
        Peer { server: Connection::new(limits), input: BytesMut::new() }
    }

    /// A connection after the exchange of SETTINGS.
    pub(crate) fn with(limits: Limits) -> Peer {
        let mut peer = Peer::unopened(limits);
        peer.feed(PREFACE).unwrap();
        peer.send(&[settings(&[]), raw(SETTINGS, ACK, 0, [])]);
        peer.read();
        peer
    }

    pub(crate) fn new() -> Peer {
        Peer::with(Limits::default())
    }

    pub(crate) fn feed(&mut self, bytes: &[u8]) -> Result<Vec<Event>, Error> {
        self.input.extend_from_slice(bytes);
        std::iter::from_fn(|| self.server.next_event(&mut self.input).transpose()).collect()
    }

    pub(crate) fn try_send(&mut self, frames: &[Raw]) -> Result<Vec<Event>, Error> {
        self.feed(&frames.iter().map(Raw::encode).collect::<Vec<_>>().concat())
    }

    #[track_caller]
    pub(crate) fn send(&mut self, frames: &[Raw]) -> Vec<Event> {
        self.try_send(frames).unwrap()
    }

    /// Takes all of the server's output.
    pub(crate) fn read(&mut self) -> Vec<Raw> {
        Raw::decode_all(self.server.output())
    }

    /// Sends frames that must open one stream.
    #[track_caller]
    pub(crate) fn request(&mut self, frames: &[Raw]) -> StreamId {
        let events = self.send(frames);
        let [Event::Request { stream, .. }] = events[..] else { panic!("{events:?}") };
        stream
    }

    #[track_caller]
    pub(crate) fn open(&mut self, number: u32, flags: u8) -> StreamId {
        self.request(&[post(number, flags)])
    }

    #[track_caller]
    pub(crate) fn assert_ignored(&mut self, frames: &[Raw]) {
        self.read();
        assert_eq!((self.send(frames), self.read()), (vec![], vec![]));
    }

    #[track_caller]
    pub(crate) fn assert_connection_error(&mut self, frames: &[Raw], code: ErrorCode) {
        assert_eq!(self.try_send(frames).map_err(Error::code), Err(code));
        let last = self.read().pop().unwrap();
        assert_eq!((last.kind, last.code()), (GOAWAY, Some(code)));
    }

    /// Asserts that the frames make the server reset the last one's stream, and report why.
    #[track_caller]
    pub(crate) fn assert_stream_error(&mut self, frames: &[Raw], code: ErrorCode) {
        self.read();
        let events = self.send(frames);
        let Some(Event::Rejected { violation } | Event::Reset { violation: Some(violation), .. }) =
            events.last()
        else {
            panic!("{events:?}")
        };
        assert_eq!(violation.code(), code);
        let mut replies = self.read();
        replies.retain(|frame| frame.kind != WINDOW_UPDATE);
        assert_eq!(replies, [reset(frames.last().unwrap().stream, code)]);
    }
}
