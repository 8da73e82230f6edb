//! The client's side of an HTTP/2 connection, without I/O.
//!
//! Invariants:
//! - Calls open in the order of their IDs, and at most as many are open as the server allows.
//! - An open call is in `blocked` exactly while it has unsent bytes.
//! - Every call yields exactly one [`Event::Ended`], unless the connection fails.

use std::collections::VecDeque;
use std::{io, mem};

use bytes::{BufMut, Bytes, BytesMut};
use etcd_api::Code;
use etcd_api::client::Error;
use etcd_api::client::method::Method;
use hashbrown::HashTable;
use http2::frame::{self, Frame, HEAD_BYTES, Head, Setting};
use http2::hpack::Decoder;
use http2::{ErrorCode, PREFACE};

use super::calls::{Call, CallId, Event, PREFIX_BYTES, put_message};
use super::headers::{RequestHeaders, ResponseHeaders};
use crate::targets::etcd::protobuf::Encode;
use crate::targets::malformed;

/// The initial values of HTTP/2's settings. The client keeps the frame size, as etcd's does.
const WINDOW_BYTES_DEFAULT: u32 = 65_535;
const FRAME_BYTES_DEFAULT: usize = 16_384;
const HEADER_BLOCK_BYTES_MAX: usize = 1 << 20;
const CALL_ID_MAX: CallId = (1 << 31) - 1;

pub(super) struct Session<T> {
    sender: Sender,
    request_headers: RequestHeaders,
    decoder: Decoder,
    /// The calls by their IDs, including those in `unopened`.
    calls: HashTable<Call<T>>,
    /// The calls that wait for the limit on concurrent calls.
    unopened: VecDeque<(CallId, Method)>,
    /// The open calls that wait for a window.
    blocked: VecDeque<CallId>,
    events: VecDeque<Event<T>>,
    next_id: CallId,
    /// The server's limit on concurrent calls, or `None` before its first settings.
    calls_max: Option<usize>,
    /// The send window with which a call starts.
    call_window: i64,
    /// The size of the receive windows.
    window_bytes: usize,
    /// The received bytes that no window update has returned to the server.
    received: usize,
    /// The call whose header block continues, whether that block ends the response, and its start.
    continued: Option<(CallId, bool, Vec<u8>)>,
    /// The buffer for the next message that spans frames.
    spare: BytesMut,
    /// Why the connection accepts no more calls.
    refusal: Option<String>,
}

/// The output, and the limits that all calls share.
struct Sender {
    out: BytesMut,
    window: i64,
    frame_bytes_max: usize,
}

impl<T> Session<T> {
    /// Queues the handshake. Requires: `window_bytes` is at least HTTP/2's default.
    pub(super) fn new(authority: &str, window_bytes: u32) -> Session<T> {
        let mut out = BytesMut::from(&PREFACE[..]);
        let settings = [(Setting::ENABLE_PUSH, 0), (Setting::INITIAL_WINDOW_SIZE, window_bytes)];
        frame::put_settings(&mut out, &settings);
        if window_bytes > WINDOW_BYTES_DEFAULT {
            frame::put_window_update(&mut out, 0, window_bytes - WINDOW_BYTES_DEFAULT);
        }
        let window = i64::from(WINDOW_BYTES_DEFAULT);
        Session {
            sender: Sender { out, window, frame_bytes_max: FRAME_BYTES_DEFAULT },
            request_headers: RequestHeaders::new(authority),
            decoder: Decoder::default(),
            calls: HashTable::new(),
            unopened: VecDeque::new(),
            blocked: VecDeque::new(),
            events: VecDeque::new(),
            next_id: 1,
            calls_max: None,
            call_window: window,
            window_bytes: window_bytes as usize,
            received: 0,
            continued: None,
            spare: BytesMut::new(),
            refusal: None,
        }
    }

    /// The bytes for the socket. The caller removes those that it has written.
    pub(super) fn output(&mut self) -> &mut BytesMut {
        &mut self.sender.out
    }

    pub(super) fn has_settings(&self) -> bool {
        self.calls_max.is_some()
    }

    pub(super) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub(super) fn next_event(&mut self) -> Option<Event<T>> {
        self.events.pop_front()
    }

    pub(super) fn start(
        &mut self,
        method: Method,
        request: &dyn Encode,
        is_unary: bool,
        tag: T,
    ) -> CallId {
        let id = self.next_id;
        let mut call = Call::new(id, tag, is_unary, self.call_window);
        if id > CALL_ID_MAX {
            self.refusal.get_or_insert_with(|| "the connection has used all stream IDs".to_owned());
        }
        if let Some(reason) = &self.refusal {
            self.events.push_back(call.end(Err(unavailable(reason))));
            return id;
        }
        self.next_id += 2;
        if self.unopened.is_empty() && self.has_room() {
            self.put_headers(id, method);
            if !self.sender.send(&mut call, request) {
                self.blocked.push_back(id);
            }
        } else {
            put_message(&mut call.unsent, request, request.bytes());
            self.unopened.push_back((id, method));
        }
        self.calls.insert_unique(hash(id), call, |call| hash(call.id));
        id
    }

    pub(super) fn send(&mut self, id: CallId, request: &dyn Encode) {
        let Some(call) = find(&mut self.calls, id) else { return };
        if !call.unsent.is_empty() {
            put_message(&mut call.unsent, request, request.bytes());
        } else if !self.sender.send(call, request) {
            self.blocked.push_back(id);
        }
    }

    /// Removes and handles all complete frames of `input`, and sends what they have unblocked.
    pub(super) fn receive(&mut self, input: &mut BytesMut) -> io::Result<()> {
        let frames = input.split_to(complete_bytes(input)?).freeze();
        let mut rest = &frames[..];
        while let Some(head) = Head::parse(rest) {
            let payload;
            (payload, rest) = rest[HEAD_BYTES..].split_at(head.length);
            let frame = Frame::parse(head, payload)
                .map_err(|violation| malformed(&format!("HTTP/2 frame: {violation}")))?;
            self.handle(frame, head.length, &frames)?;
        }
        while self.has_room()
            && let Some((id, method)) = self.unopened.pop_front()
        {
            self.put_headers(id, method);
            self.blocked.push_back(id);
        }
        self.blocked
            .retain(|id| find(&mut self.calls, *id).is_some_and(|call| !self.sender.resume(call)));
        Ok(())
    }

    /// Handles a frame whose payload of `length` bytes is part of `frames`.
    fn handle(&mut self, frame: Frame<'_>, length: usize, frames: &Bytes) -> io::Result<()> {
        if let Some((id, is_end, mut block)) = self.continued.take() {
            let Frame::Continuation { stream, fragment, is_complete } = frame else {
                return Err(malformed("header block: another frame interrupts it"));
            };
            if stream != id || block.len() + fragment.len() > HEADER_BLOCK_BYTES_MAX {
                return Err(malformed("header block: it changes streams or exceeds 1 MiB"));
            }
            block.extend_from_slice(fragment);
            if is_complete {
                return self.handle_headers(id, &block, is_end);
            }
            self.continued = Some((id, is_end, block));
            return Ok(());
        }
        match frame {
            Frame::Data { stream, data, is_end } => {
                self.handle_data(stream, frames.slice_ref(data), length)?;
                if is_end {
                    self.end(stream, Err(Error::Truncated), true);
                }
            }
            Frame::Headers { stream, fragment, is_end, is_complete: true, .. } => {
                self.handle_headers(stream, fragment, is_end)?;
            }
            Frame::Headers { stream, fragment, is_end, .. } => {
                self.continued = Some((stream, is_end, fragment.to_vec()));
            }
            Frame::Reset { stream, code } => {
                if let Some(call) = self.remove(stream) {
                    self.events.push_back(call.end(Err(reset_status(code))));
                }
            }
            Frame::Settings(settings) => self.handle_settings(settings),
            Frame::Ping { payload, is_ack: false } => frame::put_ping(self.output(), payload, true),
            Frame::GoAway { last_stream, code, debug } => {
                self.handle_go_away(last_stream, code, debug)?;
            }
            Frame::WindowUpdate { stream: 0, increment } => {
                self.sender.window += i64::from(increment);
            }
            Frame::WindowUpdate { stream, increment } => {
                if let Some(call) = find(&mut self.calls, stream) {
                    call.send_window += i64::from(increment);
                }
            }
            Frame::Continuation { .. } | Frame::PushPromise => {
                return Err(malformed("stream: an unexpected CONTINUATION or PUSH_PROMISE"));
            }
            Frame::Priority { .. } | Frame::SettingsAck | Frame::Ping { .. } | Frame::Unknown => {}
        }
        Ok(())
    }

    /// `length` includes the frame's padding, which counts against the windows.
    fn handle_data(&mut self, id: CallId, data: Bytes, length: usize) -> io::Result<()> {
        let (out, window_bytes) = (&mut self.sender.out, self.window_bytes);
        let mut consume = |stream, received: &mut usize| {
            *received += length;
            if *received >= window_bytes / 2 {
                let increment = u32::try_from(mem::take(received)).expect("a window has 31 bits");
                frame::put_window_update(out, stream, increment);
            }
        };
        consume(0, &mut self.received);
        let Some(call) = find(&mut self.calls, id) else { return Ok(()) };
        consume(id, &mut call.received);
        call.receive(data, &mut self.spare, |it| self.events.push_back(Event::Message(it)))
    }

    fn handle_headers(&mut self, id: CallId, block: &[u8], is_end: bool) -> io::Result<()> {
        // The block of an ended call is decoded too, because it can change the table.
        if let Some(status) = ResponseHeaders::decode(&mut self.decoder, block)?.status(is_end) {
            self.end(id, status, is_end);
        }
        Ok(())
    }

    fn handle_settings(&mut self, settings: impl IntoIterator<Item = (Setting, u32)>) {
        self.calls_max.get_or_insert(usize::MAX);
        for (setting, value) in settings {
            match setting {
                Setting::HEADER_TABLE_SIZE => self.request_headers.set_table_bytes_max(value),
                Setting::MAX_CONCURRENT_STREAMS => self.calls_max = Some(value as usize),
                Setting::MAX_FRAME_SIZE => self.sender.frame_bytes_max = value as usize,
                Setting::INITIAL_WINDOW_SIZE => {
                    let change =
                        i64::from(value) - mem::replace(&mut self.call_window, value.into());
                    self.calls.iter_mut().for_each(|call| call.send_window += change);
                }
                _ => {}
            }
        }
        frame::put_settings_ack(self.output());
    }

    /// Fails the calls that the server will not process. The calls up to `last` continue.
    fn handle_go_away(&mut self, last: CallId, code: ErrorCode, debug: &[u8]) -> io::Result<()> {
        if code != ErrorCode::NO_ERROR {
            let (code, debug) = (code.0, String::from_utf8_lossy(debug));
            let reason =
                format!("the server closed the connection with HTTP/2 error {code}: {debug}");
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        let reason = self.refusal.insert("the server is closing the connection".to_owned());
        let last = self.unopened.front().map_or(last, |(first, _)| last.min(first - 1));
        self.unopened.clear();
        let refused = self.calls.extract_if(|call| call.id > last);
        self.events.extend(refused.map(|call| call.end(Err(unavailable(reason)))));
        Ok(())
    }

    /// Ends a call. Resets its stream unless both sides have ended it, because the server would
    /// otherwise count the stream as open.
    fn end(&mut self, id: CallId, status: Result<(), Error>, has_server_ended: bool) {
        let Some(call) = self.remove(id) else { return };
        if !(has_server_ended && call.is_unary && call.unsent.is_empty()) {
            frame::put_reset(self.output(), id, ErrorCode::CANCEL);
        }
        self.events.push_back(call.end(status));
    }

    /// Removes a call if it is open.
    fn remove(&mut self, id: CallId) -> Option<Call<T>> {
        if self.unopened.front().is_some_and(|(first, _)| id >= *first) {
            return None;
        }
        Some(self.calls.find_entry(hash(id), |call| call.id == id).ok()?.remove().0)
    }

    fn has_room(&self) -> bool {
        self.calls.len() - self.unopened.len() < self.calls_max.unwrap_or(0)
    }

    fn put_headers(&mut self, id: CallId, method: Method) {
        let Sender { out, frame_bytes_max, .. } = &mut self.sender;
        frame::put_headers(out, id, false, *frame_bytes_max, |out| {
            self.request_headers.put(method, out);
        });
    }
}

impl Sender {
    /// Sends as much of `request` as the windows allow. Returns whether that is all of it.
    /// Requires: the call is open, and has no unsent bytes.
    fn send<T>(&mut self, call: &mut Call<T>, request: &dyn Encode) -> bool {
        let bytes = request.bytes();
        if PREFIX_BYTES + bytes > self.available(call) {
            put_message(&mut call.unsent, request, bytes);
            return self.resume(call);
        }
        self.spend(call, PREFIX_BYTES + bytes);
        frame::put_data(&mut self.out, call.id, call.is_unary, self.frame_bytes_max, |out| {
            put_message(out, request, bytes);
        });
        true
    }

    /// Sends as many of the call's unsent bytes as the windows allow. Returns whether that is all
    /// of them.
    fn resume<T>(&mut self, call: &mut Call<T>) -> bool {
        let bytes = call.unsent.len().min(self.available(call));
        if bytes > 0 {
            self.spend(call, bytes);
            let data = call.unsent.split_to(bytes);
            let is_end = call.is_unary && call.unsent.is_empty();
            frame::put_data(&mut self.out, call.id, is_end, self.frame_bytes_max, |out| {
                out.put_slice(&data);
            });
        }
        call.unsent.is_empty()
    }

    fn available<T>(&self, call: &Call<T>) -> usize {
        usize::try_from(self.window.min(call.send_window)).unwrap_or(0)
    }

    fn spend<T>(&mut self, call: &mut Call<T>, bytes: usize) {
        let bytes = i64::try_from(bytes).expect("the bytes fit a window");
        self.window -= bytes;
        call.send_window -= bytes;
    }
}

/// Returns the total size of the complete frames with which `input` starts.
fn complete_bytes(input: &[u8]) -> io::Result<usize> {
    let mut end = 0;
    while let Some(Head { length, .. }) = Head::parse(&input[end..]) {
        if length > FRAME_BYTES_DEFAULT {
            return Err(malformed("HTTP/2 frame: the address may not serve gRPC without TLS"));
        }
        if input.len() - end < HEAD_BYTES + length {
            break;
        }
        end += HEAD_BYTES + length;
    }
    Ok(end)
}

fn find<T>(calls: &mut HashTable<Call<T>>, id: CallId) -> Option<&mut Call<T>> {
    calls.find_mut(hash(id), |call| call.id == id)
}

/// Fibonacci hashing of the call's number, which suffices because the client chooses the IDs.
fn hash(id: CallId) -> u64 {
    u64::from(id / 2).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn unavailable(reason: &str) -> Error {
    Error::Status { code: Code::Unavailable, message: reason.to_owned() }
}

/// Translates the reset of a stream, as the gRPC specification does.
fn reset_status(reset: ErrorCode) -> Error {
    let code = match reset {
        ErrorCode::REFUSED_STREAM => Code::Unavailable,
        ErrorCode::CANCEL => Code::Canceled,
        ErrorCode::ENHANCE_YOUR_CALM => Code::ResourceExhausted,
        _ => Code::Internal,
    };
    Error::Status {
        code,
        message: format!("the server reset the call with HTTP/2 error {}", reset.0),
    }
}
