//! One HTTP/2 connection of a server: its state, and the sending of responses.
//!
//! Invariants:
//! - A stream is open from its [`Event::Request`](crate::Event) until its response ends or either
//!   side resets it. Every method ignores a closed stream.
//! - Frames are queued in their final order, and no DATA frame exceeds a send window.
//! - The connection window holds exactly the bytes that the open streams hold.

mod receive;

use bytes::{Buf, Bytes, BytesMut};

use crate::error::{Error, ErrorCode};
use crate::frame::{
    self, END_STREAM, FRAME_BYTES_DEFAULT, Head, Kind, STREAM_MAX, Setting, WINDOW_BYTES_DEFAULT,
};
use crate::headers::Headers;
use crate::hpack::{Decoder, Encoder, Field};
use crate::limits::{Limits, RETAINED_BYTES_MAX};
use crate::output::Output;
use crate::streams::{StreamId, Streams};
use crate::window::ReceiveWindow;

/// A shorter payload is copied, which costs less than another slice in a vectored write.
const SHARED_BYTES_MIN: usize = 512;

/// The server side of one connection.
///
/// The caller should try to write the output between two reads, because the connection fails if
/// too many replies to control frames are unsent.
#[derive(Debug)]
pub struct Connection {
    limits: Limits,
    phase: Phase,
    shutdown: Shutdown,
    streams: Streams,
    /// The highest stream number that the client has used. Higher streams are idle.
    last_stream: u32,
    /// The highest stream number that the caller has seen.
    last_accepted: u32,
    /// The highest stream number that the server has reset. Frames for closed streams up to this
    /// number are ignored, because they may have crossed the reset.
    last_reset: u32,

    decoder: Decoder,
    headers: Headers,
    /// The header block that awaits a CONTINUATION frame.
    partial_block: Option<receive::PartialBlock>,
    receive_window: ReceiveWindow,
    /// The frames since the last progress of a request or a response that served neither.
    overhead_frames: u32,
    /// The streams that the client has canceled or broken since it acknowledged `reset_ping`.
    cancellations: u64,
    /// The payload of the unacknowledged PING that many cancellations have caused.
    reset_ping: Option<[u8; 8]>,

    encoder: Encoder,
    output: Output,
    send_window: i64,
    /// The client's `SETTINGS_INITIAL_WINDOW_SIZE`.
    initial_send_window: i64,
    /// The client's `SETTINGS_MAX_FRAME_SIZE`.
    send_frame_bytes_max: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    AwaitingPreface,
    AwaitingSettings,
    Established,
    Failed(Error),
}

/// The steps of a graceful shutdown (RFC 9113, section 6.8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shutdown {
    NotStarted,
    /// The first GOAWAY is queued, followed by a PING with this payload.
    Announced([u8; 8]),
    /// A GOAWAY that names the last stream is queued.
    Confirmed,
}

impl Connection {
    /// Starts a connection, and queues the server's SETTINGS. Panics if a limit is out of range.
    pub fn new(limits: Limits) -> Connection {
        limits.assert_valid();
        let mut output = Output::default();
        let settings = [
            (Setting::MAX_CONCURRENT_STREAMS, limits.streams_max),
            (Setting::INITIAL_WINDOW_SIZE, limits.stream_window_bytes),
            (Setting::MAX_FRAME_SIZE, limits.frame_bytes_max),
            (Setting::MAX_HEADER_LIST_SIZE, limits.header_list_bytes_max),
        ];
        frame::put_settings(output.frames(), &settings);
        let increment = limits.connection_window_bytes - WINDOW_BYTES_DEFAULT;
        if increment > 0 {
            frame::put_window_update(output.frames(), 0, increment);
        }
        Connection {
            limits,
            phase: Phase::AwaitingPreface,
            shutdown: Shutdown::NotStarted,
            streams: Streams::default(),
            last_stream: 0,
            last_accepted: 0,
            last_reset: 0,
            decoder: Decoder::new(limits.header_block_bytes_max()),
            headers: Headers::default(),
            partial_block: None,
            receive_window: ReceiveWindow::new(limits.connection_window_bytes),
            overhead_frames: 0,
            cancellations: 0,
            reset_ping: None,
            encoder: Encoder::default(),
            output,
            send_window: WINDOW_BYTES_DEFAULT.into(),
            initial_send_window: WINDOW_BYTES_DEFAULT.into(),
            send_frame_bytes_max: FRAME_BYTES_DEFAULT as usize,
        }
    }

    /// The fields of the request that [`Connection::next_event`] has just returned.
    pub fn headers(&self) -> &Headers {
        &self.headers
    }

    /// Lets the client send `bytes` more, after the caller has consumed that much of the stream's
    /// data. A stream that closes releases all its data.
    pub fn release(&mut self, stream: StreamId, bytes: usize) {
        let Some(state) = self.streams.get_mut(stream) else { return };
        state.receive_window.release(bytes);
        if !state.is_request_complete
            && let Some(increment) = state.receive_window.take_update()
        {
            self.output.push_reply(|out| frame::put_window_update(out, stream.number(), increment));
        }
        self.release_connection(bytes);
    }

    /// Queues the headers of a response, or its trailers. `is_end` closes the stream.
    pub fn send_headers(&mut self, stream: StreamId, fields: &[Field<'_>], is_end: bool) {
        if !self.is_open(stream) {
            return;
        }
        let (out, encoder) = (self.output.frames(), &mut self.encoder);
        let encode = |out: &mut BytesMut| encoder.encode(fields, out);
        frame::put_headers(out, stream.number(), is_end, self.send_frame_bytes_max, encode);
        self.finish_send(stream, 0, is_end);
    }

    /// How many bytes of data both the stream's and the connection's window allow now. A closed
    /// stream has no capacity.
    #[inline]
    pub fn send_capacity(&self, stream: StreamId) -> usize {
        let Some(state) = self.streams.get(stream) else { return 0 };
        let window = self.send_window.min(self.initial_send_window + state.send_credit);
        // A stream's window is negative if the client has lowered the initial size.
        usize::try_from(window).unwrap_or(0)
    }

    /// Whether an open stream has used up its own window, whatever the connection's window allows.
    #[inline]
    pub fn is_blocked(&self, stream: StreamId) -> bool {
        self.streams.get(stream).is_some_and(|it| self.initial_send_window + it.send_credit <= 0)
    }

    /// How many bytes of data the connection's window allows now, for all streams together.
    pub fn connection_send_capacity(&self) -> usize {
        usize::try_from(self.send_window).expect("the connection's window is never negative")
    }

    /// Queues a copy of `data`, which must not exceed [`Connection::send_capacity`]. `is_end`
    /// closes the stream.
    pub fn send_data(&mut self, stream: StreamId, data: &[u8], is_end: bool) {
        self.send_frames(stream, data.len(), is_end, |output, offset, length| {
            output.frames().extend_from_slice(&data[offset..][..length]);
        });
    }

    /// Like [`Connection::send_data`], but `encode` appends exactly `bytes` bytes to the output
    /// buffer. It is not called for a closed stream, or if there is nothing to send.
    #[inline]
    pub fn send_data_with(
        &mut self,
        stream: StreamId,
        bytes: usize,
        is_end: bool,
        encode: impl FnOnce(&mut BytesMut),
    ) {
        if !self.has_frame(stream, bytes, is_end) {
            return;
        }
        let out = self.output.frames();
        frame::put_data(out, stream.number(), is_end, self.send_frame_bytes_max, |out| {
            out.reserve(bytes);
            let end = out.len() + bytes;
            encode(out);
            assert_eq!(out.len(), end, "the encoder must append the declared length");
        });
        self.finish_send(stream, bytes, is_end);
    }

    /// Like [`Connection::send_data`], but queues a reference to `data` for a vectored write.
    pub fn send_shared(&mut self, stream: StreamId, mut data: Bytes, is_end: bool) {
        self.send_frames(stream, data.len(), is_end, move |output, _, length| {
            if length < SHARED_BYTES_MIN {
                output.frames().extend_from_slice(&data[..length]);
                data.advance(length);
            } else {
                output.push_shared(data.split_to(length));
            }
        });
    }

    /// Closes a stream with `RST_STREAM`. Frames that are already queued for it are still sent.
    pub fn reset(&mut self, stream: StreamId, code: ErrorCode) {
        if self.is_open(stream) {
            frame::put_reset(self.output.frames(), stream.number(), code);
            self.last_reset = self.last_reset.max(stream.number());
            self.close(stream);
        }
    }

    /// Begins a graceful shutdown. New streams are accepted until the client has seen this GOAWAY,
    /// and the connection then calls [`Connection::refuse_new_streams`].
    pub fn go_away(&mut self) {
        if self.shutdown == Shutdown::NotStarted && !matches!(self.phase, Phase::Failed(_)) {
            frame::put_go_away(self.output.frames(), STREAM_MAX, ErrorCode::NO_ERROR, b"");
            self.shutdown = Shutdown::Announced(self.send_ping());
        }
    }

    /// Queues a GOAWAY that names the last stream, which lets the client repeat later ones on
    /// another connection. Open streams continue, and new ones are refused without an event.
    pub fn refuse_new_streams(&mut self) {
        if self.accepts_new_streams() {
            frame::put_go_away(self.output.frames(), self.last_accepted, ErrorCode::NO_ERROR, b"");
            self.shutdown = Shutdown::Confirmed;
        }
    }

    /// Whether the client can still open a stream.
    pub fn accepts_new_streams(&self) -> bool {
        self.shutdown != Shutdown::Confirmed && !matches!(self.phase, Phase::Failed(_))
    }

    /// Queues a GOAWAY frame with an error. The caller must then write the output and close the socket.
    pub fn abort(&mut self, code: ErrorCode, reason: &str) {
        frame::put_go_away(self.output.frames(), self.last_accepted, code, reason.as_bytes());
    }

    /// Whether the connection has failed or completed its shutdown, so that the caller should write
    /// the output and close the socket.
    pub fn is_finished(&self) -> bool {
        matches!(self.phase, Phase::Failed(_))
            || self.shutdown == Shutdown::Confirmed && self.streams.len() == 0
    }

    /// Whether the stream's response can continue.
    #[inline]
    pub fn is_open(&self, stream: StreamId) -> bool {
        self.streams.get(stream).is_some()
    }

    /// The number of open streams.
    pub fn open_streams(&self) -> usize {
        self.streams.len()
    }

    /// The bytes to write to the socket.
    pub fn output(&mut self) -> &mut Output {
        &mut self.output
    }

    /// The length of the output, including shared payloads.
    #[inline]
    pub fn unsent_bytes(&self) -> usize {
        self.output.remaining()
    }

    /// The heap memory of the connection's buffers and tables, without shared payloads.
    pub fn memory_bytes(&self) -> usize {
        self.output.memory_bytes()
            + self.streams.memory_bytes()
            + self.headers.memory_bytes()
            + self.partial_block.as_ref().map_or(0, receive::PartialBlock::memory_bytes)
            + self.decoder.memory_bytes()
            + self.encoder.memory_bytes()
    }

    /// Frees spare memory, for example while the connection is idle, and clears
    /// [`Connection::headers`]. A buffer above 256 KiB is freed without this call once it is empty.
    pub fn shrink(&mut self) {
        self.output.shrink();
        self.streams.shrink();
        self.headers = Headers::default();
    }

    /// Queues `bytes` of data as frames. `put` appends the payload at an offset, with a length.
    fn send_frames(
        &mut self,
        stream: StreamId,
        bytes: usize,
        is_end: bool,
        mut put: impl FnMut(&mut Output, usize, usize),
    ) {
        if !self.has_frame(stream, bytes, is_end) {
            return;
        }
        let mut offset = 0;
        loop {
            let length = self.send_frame_bytes_max.min(bytes - offset);
            let is_last = offset + length == bytes;
            let flags = if is_last && is_end { END_STREAM } else { 0 };
            let head = Head { length, kind: Kind::DATA, flags, stream: stream.number() };
            head.put(self.output.frames());
            put(&mut self.output, offset, length);
            if is_last {
                return self.finish_send(stream, bytes, is_end);
            }
            offset += length;
        }
    }

    /// Whether sending `bytes` of data takes a frame. Asserts that the windows allow them.
    fn has_frame(&self, stream: StreamId, bytes: usize, is_end: bool) -> bool {
        if !self.is_open(stream) {
            return false;
        }
        let capacity = self.send_capacity(stream);
        assert!(bytes <= capacity, "{bytes} bytes exceed the send capacity of {capacity} bytes");
        bytes > 0 || is_end
    }

    /// Takes `data_bytes` from both send windows, and closes the stream after its last frame.
    fn finish_send(&mut self, stream: StreamId, data_bytes: usize, is_end: bool) {
        let state = self.streams.get_mut(stream).expect("the stream is open");
        let debit = i64::try_from(data_bytes).expect("a window has 31 bits");
        state.send_credit -= debit;
        self.send_window -= debit;
        self.overhead_frames = 0;
        if is_end && state.is_request_complete {
            self.close(stream);
        } else if is_end {
            // Ask the client to stop sending the request (RFC 9113, section 8.1).
            self.reset(stream, ErrorCode::NO_ERROR);
        }
    }

    fn close(&mut self, stream: StreamId) {
        let state = self.streams.remove(stream).expect("the stream is open");
        self.release_connection(state.receive_window.held());
        if self.streams.len() == 0 && self.streams.memory_bytes() > RETAINED_BYTES_MAX {
            self.streams.shrink();
        }
    }

    fn release_connection(&mut self, bytes: usize) {
        self.receive_window.release(bytes);
        if let Some(increment) = self.receive_window.take_update() {
            self.output.push_reply(|out| frame::put_window_update(out, 0, increment));
        }
    }

    /// Queues a PING, and returns its payload. The position in the output makes the payload unique.
    fn send_ping(&mut self) -> [u8; 8] {
        let payload = self.output.position().to_le_bytes();
        frame::put_ping(self.output.frames(), payload, false);
        payload
    }
}
