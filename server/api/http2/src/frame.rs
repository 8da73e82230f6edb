//! The frames of HTTP/2 (RFC 9113, sections 4 and 6), for servers and clients.
//!
//! Parsing checks what a frame alone can show. It knows nothing about the state of a stream.

use bytes::{Buf, BufMut, BytesMut};

use crate::error::{ErrorCode, Violation};

/// The first bytes from a client.
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The size of a frame header.
pub const HEAD_BYTES: usize = 9;
/// The initial and smallest value of [`Setting::MAX_FRAME_SIZE`].
pub const FRAME_BYTES_DEFAULT: u32 = 1 << 14;
/// The largest value of [`Setting::MAX_FRAME_SIZE`].
pub const FRAME_BYTES_MAX: u32 = (1 << 24) - 1;
/// The initial size of every flow control window.
pub const WINDOW_BYTES_DEFAULT: u32 = 65_535;
/// The maximum size of a flow control window.
pub const WINDOW_BYTES_MAX: u32 = U31_MAX;
/// The highest stream number.
pub const STREAM_MAX: u32 = U31_MAX;

/// The flag of the last DATA or HEADERS frame of a message.
pub const END_STREAM: u8 = 0x01;
/// The flag of a SETTINGS or PING frame that acknowledges the peer's.
pub const ACK: u8 = 0x01;
/// The flag of the last frame of a header block.
pub const END_HEADERS: u8 = 0x04;
/// The flag of a frame whose first byte is the length of its padding.
pub const PADDED: u8 = 0x08;
/// The flag of a HEADERS frame with priority fields.
pub const PRIORITY: u8 = 0x20;

/// Masks the reserved bit of a stream number or a window increment.
const U31_MAX: u32 = (1 << 31) - 1;
const PRIORITY_BYTES: usize = 5;
const SETTING_BYTES: usize = 6;

/// The type of a frame. A peer may send any number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind(pub u8);

#[expect(missing_docs, reason = "the names are those of RFC 9113, section 6")]
impl Kind {
    pub const DATA: Kind = Kind(0x0);
    pub const HEADERS: Kind = Kind(0x1);
    pub const PRIORITY: Kind = Kind(0x2);
    pub const RST_STREAM: Kind = Kind(0x3);
    pub const SETTINGS: Kind = Kind(0x4);
    pub const PUSH_PROMISE: Kind = Kind(0x5);
    pub const PING: Kind = Kind(0x6);
    pub const GOAWAY: Kind = Kind(0x7);
    pub const WINDOW_UPDATE: Kind = Kind(0x8);
    pub const CONTINUATION: Kind = Kind(0x9);
}

/// The identifier of a setting. A peer may send any number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setting(pub u16);

#[expect(missing_docs, reason = "the names are those of RFC 9113, section 6.5.2")]
impl Setting {
    pub const HEADER_TABLE_SIZE: Setting = Setting(0x1);
    pub const ENABLE_PUSH: Setting = Setting(0x2);
    pub const MAX_CONCURRENT_STREAMS: Setting = Setting(0x3);
    pub const INITIAL_WINDOW_SIZE: Setting = Setting(0x4);
    pub const MAX_FRAME_SIZE: Setting = Setting(0x5);
    pub const MAX_HEADER_LIST_SIZE: Setting = Setting(0x6);
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The length of the payload, below 2^24.
    pub length: usize,
    /// The frame's type.
    pub kind: Kind,
    /// The flags, whose meaning depends on the type.
    pub flags: u8,
    /// The stream's number, or 0 for the connection.
    pub stream: u32,
}

#[expect(clippy::big_endian_bytes, reason = "HTTP/2 uses network byte order")]
impl Head {
    /// Reads the header at the start of `input`. Returns `None` if it is incomplete.
    #[inline]
    pub fn parse(input: &[u8]) -> Option<Head> {
        let [high, middle, low, kind, flags, stream @ ..] = *input.first_chunk::<HEAD_BYTES>()?;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        Some(Head { length, kind: Kind(kind), flags, stream: u32::from_be_bytes(stream) & U31_MAX })
    }

    /// Whether `flag` is set.
    pub fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Appends the header to `out`.
    #[inline]
    pub fn put(self, out: &mut BytesMut) {
        out.extend_from_slice(&self.encode());
    }

    #[inline]
    fn encode(self) -> [u8; HEAD_BYTES] {
        assert!(self.length <= FRAME_BYTES_MAX as usize);
        let [.., high, middle, low] = self.length.to_be_bytes();
        let stream = self.stream.to_be_bytes();
        [high, middle, low, self.kind.0, self.flags, stream[0], stream[1], stream[2], stream[3]]
    }
}

/// A parsed frame, without its padding. `is_end` stands for [`END_STREAM`], and `is_complete` for
/// [`END_HEADERS`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the frames and fields are those of RFC 9113, section 6")]
pub enum Frame<'a> {
    Data {
        stream: u32,
        data: &'a [u8],
        is_end: bool,
    },
    Headers {
        stream: u32,
        fragment: &'a [u8],
        is_end: bool,
        is_complete: bool,
        dependency: Option<u32>,
    },
    Priority {
        stream: u32,
        dependency: u32,
    },
    Reset {
        stream: u32,
        code: ErrorCode,
    },
    Settings(Settings<'a>),
    SettingsAck,
    PushPromise,
    Ping {
        payload: [u8; 8],
        is_ack: bool,
    },
    GoAway {
        last_stream: u32,
        code: ErrorCode,
        debug: &'a [u8],
    },
    WindowUpdate {
        stream: u32,
        increment: u32,
    },
    Continuation {
        stream: u32,
        fragment: &'a [u8],
        is_complete: bool,
    },
    Unknown,
}

impl<'a> Frame<'a> {
    /// Parses the `head.length` bytes that follow a frame header. Every error is a connection
    /// error.
    #[inline]
    pub fn parse(head: Head, mut payload: &'a [u8]) -> Result<Frame<'a>, Violation> {
        assert_eq!(head.length, payload.len());
        check_head(head)?;
        let stream = head.stream;
        let (is_end, is_complete) = (head.has(END_STREAM), head.has(END_HEADERS));
        Ok(match head.kind {
            Kind::DATA => Frame::Data { stream, data: unpad(head, payload, 0)?, is_end },
            Kind::HEADERS => {
                let priority_bytes = if head.has(PRIORITY) { PRIORITY_BYTES } else { 0 };
                let (mut priority, fragment) =
                    unpad(head, payload, priority_bytes)?.split_at(priority_bytes);
                let dependency = head.has(PRIORITY).then(|| priority.get_u32() & U31_MAX);
                Frame::Headers { stream, fragment, is_end, is_complete, dependency }
            }
            Kind::PRIORITY => Frame::Priority { stream, dependency: payload.get_u32() & U31_MAX },
            Kind::RST_STREAM => Frame::Reset { stream, code: ErrorCode(payload.get_u32()) },
            Kind::SETTINGS if head.has(ACK) => Frame::SettingsAck,
            Kind::SETTINGS => Frame::Settings(Settings::parse(payload)?),
            Kind::PUSH_PROMISE => Frame::PushPromise,
            Kind::PING => {
                let payload = payload.try_into().expect("the length is checked");
                Frame::Ping { payload, is_ack: head.has(ACK) }
            }
            Kind::GOAWAY => {
                let (last_stream, code) = (payload.get_u32() & U31_MAX, payload.get_u32());
                Frame::GoAway { last_stream, code: ErrorCode(code), debug: payload }
            }
            Kind::WINDOW_UPDATE => {
                Frame::WindowUpdate { stream, increment: payload.get_u32() & U31_MAX }
            }
            Kind::CONTINUATION => Frame::Continuation { stream, fragment: payload, is_complete },
            _ => Frame::Unknown,
        })
    }
}

/// Checks that the stream and the length fit the frame's type.
#[inline]
fn check_head(head: Head) -> Result<(), Violation> {
    let Head { length, kind, stream, .. } = head;
    let pad_length_bytes = usize::from(head.has(PADDED));
    let (is_stream_valid, is_length_valid) = match kind {
        Kind::DATA => (stream != 0, length >= pad_length_bytes),
        Kind::HEADERS => {
            let priority_bytes = if head.has(PRIORITY) { PRIORITY_BYTES } else { 0 };
            (stream != 0, length >= pad_length_bytes + priority_bytes)
        }
        Kind::PRIORITY => (stream != 0, length == PRIORITY_BYTES),
        Kind::RST_STREAM => (stream != 0, length == 4),
        Kind::SETTINGS if head.has(ACK) => (stream == 0, length == 0),
        Kind::SETTINGS => (stream == 0, length.is_multiple_of(SETTING_BYTES)),
        Kind::PUSH_PROMISE | Kind::CONTINUATION => (stream != 0, true),
        Kind::PING => (stream == 0, length == 8),
        Kind::GOAWAY => (stream == 0, length >= 8),
        Kind::WINDOW_UPDATE => (true, length == 4),
        _ => (true, true),
    };
    if !is_stream_valid {
        return Err(Violation::WrongStream { kind: kind.0, stream });
    }
    if !is_length_valid {
        return Err(Violation::FrameLength { kind: kind.0, bytes: length });
    }
    Ok(())
}

/// Strips the padding, which must leave `bytes_min` bytes.
#[inline]
fn unpad(head: Head, mut payload: &[u8], bytes_min: usize) -> Result<&[u8], Violation> {
    let padding = if head.has(PADDED) { usize::from(payload.get_u8()) } else { 0 };
    if padding + bytes_min > payload.len() {
        return Err(Violation::Padding);
    }
    Ok(&payload[..payload.len() - padding])
}

/// The parameters of a SETTINGS frame, in order. Each known setting is within its range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings<'a>(&'a [u8]);

impl<'a> Settings<'a> {
    fn parse(payload: &'a [u8]) -> Result<Settings<'a>, Violation> {
        for (setting, value) in Settings(payload) {
            let is_valid = match setting {
                Setting::ENABLE_PUSH => value <= 1,
                Setting::MAX_FRAME_SIZE => (FRAME_BYTES_DEFAULT..=FRAME_BYTES_MAX).contains(&value),
                Setting::INITIAL_WINDOW_SIZE if value > WINDOW_BYTES_MAX => {
                    return Err(Violation::WindowOverflow);
                }
                _ => true,
            };
            if !is_valid {
                return Err(Violation::Setting { setting: setting.0, value });
            }
        }
        Ok(Settings(payload))
    }
}

impl Iterator for Settings<'_> {
    type Item = (Setting, u32);

    fn next(&mut self) -> Option<(Setting, u32)> {
        self.0.has_remaining().then(|| (Setting(self.0.get_u16()), self.0.get_u32()))
    }
}

/// Appends the bytes that `encode` appends as DATA frames of at most `frame_bytes_max` bytes.
#[inline]
pub fn put_data(
    out: &mut BytesMut,
    stream: u32,
    is_end: bool,
    frame_bytes_max: usize,
    encode: impl FnOnce(&mut BytesMut),
) {
    put_split(out, frame_bytes_max, encode, |length, _, is_last| {
        let flags = if is_last && is_end { END_STREAM } else { 0 };
        Head { length, kind: Kind::DATA, flags, stream }
    });
}

/// Appends the header block that `encode` appends as a HEADERS frame, and as CONTINUATION frames
/// beyond `frame_bytes_max` bytes.
#[inline]
pub fn put_headers(
    out: &mut BytesMut,
    stream: u32,
    is_end: bool,
    frame_bytes_max: usize,
    encode: impl FnOnce(&mut BytesMut),
) {
    put_split(out, frame_bytes_max, encode, |length, is_first, is_last| {
        let kind = if is_first { Kind::HEADERS } else { Kind::CONTINUATION };
        let end_stream = if is_first && is_end { END_STREAM } else { 0 };
        Head { length, kind, flags: end_stream | if is_last { END_HEADERS } else { 0 }, stream }
    });
}

/// Encodes a payload in place, and then moves its parts apart to make room for their headers.
/// `head` receives the length of a part, and whether the part is the first and the last.
#[inline]
fn put_split(
    out: &mut BytesMut,
    frame_bytes_max: usize,
    encode: impl FnOnce(&mut BytesMut),
    head: impl Fn(usize, bool, bool) -> Head,
) {
    let start = out.len();
    out.extend_from_slice(&[0; HEAD_BYTES]);
    encode(out);
    let length = out.len() - start - HEAD_BYTES;
    if length <= frame_bytes_max {
        return out[start..][..HEAD_BYTES].copy_from_slice(&head(length, true, true).encode());
    }
    let frames = length.div_ceil(frame_bytes_max);
    out.put_bytes(0, (frames - 1) * HEAD_BYTES);
    for index in (0..frames).rev() {
        let offset = index * frame_bytes_max;
        let part_bytes = frame_bytes_max.min(length - offset);
        let (source, target) = (start + HEAD_BYTES + offset, start + index * HEAD_BYTES + offset);
        out.copy_within(source..source + part_bytes, target + HEAD_BYTES);
        let head = head(part_bytes, index == 0, index == frames - 1);
        out[target..][..HEAD_BYTES].copy_from_slice(&head.encode());
    }
}

/// Appends a `RST_STREAM` frame.
pub fn put_reset(out: &mut BytesMut, stream: u32, code: ErrorCode) {
    Head { length: 4, kind: Kind::RST_STREAM, flags: 0, stream }.put(out);
    out.put_u32(code.0);
}

/// Appends a SETTINGS frame.
pub fn put_settings(out: &mut BytesMut, settings: &[(Setting, u32)]) {
    let length = settings.len() * SETTING_BYTES;
    Head { length, kind: Kind::SETTINGS, flags: 0, stream: 0 }.put(out);
    for (setting, value) in settings {
        out.put_u16(setting.0);
        out.put_u32(*value);
    }
}

/// Appends the acknowledgement of a SETTINGS frame.
pub fn put_settings_ack(out: &mut BytesMut) {
    Head { length: 0, kind: Kind::SETTINGS, flags: ACK, stream: 0 }.put(out);
}

/// Appends a PING frame or its acknowledgement.
pub fn put_ping(out: &mut BytesMut, payload: [u8; 8], is_ack: bool) {
    Head { length: 8, kind: Kind::PING, flags: if is_ack { ACK } else { 0 }, stream: 0 }.put(out);
    out.extend_from_slice(&payload);
}

/// Appends a GOAWAY frame.
pub fn put_go_away(out: &mut BytesMut, last_stream: u32, code: ErrorCode, debug: &[u8]) {
    Head { length: 8 + debug.len(), kind: Kind::GOAWAY, flags: 0, stream: 0 }.put(out);
    out.put_u32(last_stream);
    out.put_u32(code.0);
    out.extend_from_slice(debug);
}

/// Appends a `WINDOW_UPDATE` frame. Stream 0 stands for the connection.
pub fn put_window_update(out: &mut BytesMut, stream: u32, increment: u32) {
    Head { length: 4, kind: Kind::WINDOW_UPDATE, flags: 0, stream }.put(out);
    out.put_u32(increment);
}
