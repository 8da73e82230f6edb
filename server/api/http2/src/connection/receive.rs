//! Turns the client's frames into events, with one function per frame type.
//!
//! | Stream | DATA | HEADERS | `RST_STREAM`, `WINDOW_UPDATE` |
//! | --- | --- | --- | --- |
//! | Idle | Connection error | Request | Connection error |
//! | Open | Data | Trailers | Applied |
//! | Half-closed (remote) | Stream error | Stream error | Applied |
//! | Closed, up to `last_reset` | Ignored | Ignored | Ignored |
//! | Closed, above `last_reset` | Stream error | Connection error | Ignored |
//!
//! An ignored frame still counts against the connection window, and still updates the HPACK table.
//! In this module, `Err` is a connection error, and a stream error is an event.

use bytes::{Buf, Bytes, BytesMut};

use super::{Connection, Phase, Shutdown};
use crate::error::{Error, ErrorCode, Violation};
use crate::event::{Event, GrownWindow};
use crate::frame::{
    self, ACK, Frame, HEAD_BYTES, Head, Kind, PADDED, PREFACE, Setting, Settings, WINDOW_BYTES_MAX,
};
use crate::headers::Headers;
use crate::limits::{OVERHEAD_FRAMES_MAX, RETAINED_HEADER_BYTES_MAX, SETTINGS_MAX};
use crate::streams::{Stream, StreamId, Streams};
use crate::window::ReceiveWindow;

type Outcome = Result<Option<Event>, Violation>;

/// What the HEADERS frame says about its header block.
#[derive(Clone, Copy, Debug)]
struct BlockStart {
    stream: u32,
    is_end: bool,
    depends_on_itself: bool,
}

/// A header block without its last frame.
#[derive(Debug)]
pub(super) struct PartialBlock {
    start: BlockStart,
    fragments: Vec<u8>,
    /// The size of the frames with their headers, so that empty frames count too.
    wire_bytes: usize,
}

impl PartialBlock {
    pub(super) fn memory_bytes(&self) -> usize {
        self.fragments.capacity()
    }
}

impl Connection {
    /// Consumes frames from `input` until one causes an event. Returns `None` if `input` has no
    /// complete frame left. Frames without an event may still add to the output.
    ///
    /// After an error, all streams are closed, and every call returns the same error.
    pub fn next_event(&mut self, input: &mut BytesMut) -> Result<Option<Event>, Error> {
        if let Phase::Failed(error) = self.phase {
            return Err(error);
        }
        if self.headers.memory_bytes() > RETAINED_HEADER_BYTES_MAX {
            self.headers = Headers::default();
        }
        self.receive(input).map_err(|violation| self.fail(violation))
    }

    fn receive(&mut self, input: &mut BytesMut) -> Outcome {
        if self.phase == Phase::AwaitingPreface {
            if !PREFACE.starts_with(&input[..input.len().min(PREFACE.len())]) {
                return Err(Violation::Preface);
            }
            if input.len() < PREFACE.len() {
                return Ok(None);
            }
            input.advance(PREFACE.len());
            self.phase = Phase::AwaitingSettings;
        }
        while let Some(head) = Head::parse(input) {
            self.check_next(head)?;
            if input.len() < HEAD_BYTES + head.length {
                break;
            }
            if let Some(event) = self.on_frame(head, input)? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    /// Checks that a frame may come next, before its payload has arrived.
    fn check_next(&self, head: Head) -> Result<(), Violation> {
        if self.phase == Phase::AwaitingSettings && (head.kind != Kind::SETTINGS || head.has(ACK)) {
            return Err(Violation::Preface);
        }
        let bytes_max = self.limits.frame_bytes_max;
        if head.length > bytes_max as usize {
            return Err(Violation::FrameTooLarge { bytes: head.length, bytes_max });
        }
        let expected = self.partial_block.as_ref().map(|block| block.start.stream);
        if expected != (head.kind == Kind::CONTINUATION).then_some(head.stream) {
            return Err(Violation::Continuation);
        }
        if self.output.unsent_replies() > self.limits.unsent_replies_max() {
            return Err(Violation::UnreadReplies);
        }
        Ok(())
    }

    /// Consumes the complete frame at the start of `input`.
    fn on_frame(&mut self, head: Head, input: &mut BytesMut) -> Outcome {
        let outcome = match Frame::parse(head, &input[HEAD_BYTES..][..head.length])? {
            Frame::Data { data, is_end, .. } => {
                let (offset, bytes) = (usize::from(head.has(PADDED)), data.len());
                input.advance(HEAD_BYTES + offset);
                let data = if bytes == 0 { Bytes::new() } else { input.split_to(bytes).freeze() };
                input.advance(head.length - offset - bytes);
                return self.on_data(head, data, is_end);
            }
            Frame::Headers { stream, fragment, is_end, is_complete, dependency } => {
                let start =
                    BlockStart { stream, is_end, depends_on_itself: dependency == Some(stream) };
                self.on_headers(start, fragment, is_complete)
            }
            Frame::Continuation { fragment, is_complete, .. } => {
                self.on_continuation(fragment, is_complete)
            }
            Frame::Priority { dependency, .. } => self.on_priority(head, dependency),
            Frame::Reset { code, .. } => self.on_reset(head, code),
            Frame::Settings(settings) => self.on_settings(settings),
            Frame::Ping { payload, is_ack: false } => {
                self.output.push_reply(|out| frame::put_ping(out, payload, true));
                Ok(None)
            }
            Frame::Ping { payload, is_ack: true } => self.on_ping_ack(payload),
            Frame::GoAway { code, .. } => {
                self.count_overhead().map(|()| Some(Event::GoAway { code }))
            }
            Frame::WindowUpdate { stream: 0, increment } => self.on_connection_update(increment),
            Frame::WindowUpdate { increment, .. } => self.on_stream_update(head, increment),
            Frame::PushPromise => Err(Violation::Push),
            // No limit is below the protocol's default, so none waits for the acknowledgement.
            Frame::SettingsAck | Frame::Unknown => self.count_overhead().map(|()| None),
        };
        input.advance(HEAD_BYTES + head.length);
        outcome
    }

    fn on_data(&mut self, head: Head, data: Bytes, is_end: bool) -> Outcome {
        self.check_not_idle(head)?;
        self.receive_window.receive(head.length)?;
        let is_useless = data.is_empty() && !is_end;
        if is_useless {
            self.count_overhead()?;
        }
        let Some((stream, state)) = self.streams.find(head.stream) else {
            self.release_connection(head.length);
            if head.stream <= self.last_reset {
                return Ok(None);
            }
            return self.reject(head.stream, Violation::StreamClosed);
        };
        let accepted = count_body(state, data.len(), is_end)
            .and_then(|()| state.receive_window.receive(head.length));
        if let Err(violation) = accepted {
            self.release_connection(head.length);
            return Ok(Some(self.fail_stream(stream, violation)));
        }
        // Releasing the padding also sends the updates that the smaller windows have made due.
        self.release(stream, head.length - data.len());
        if is_useless {
            return Ok(None);
        }
        self.overhead_frames = 0;
        Ok(Some(Event::Data { stream, data, is_end }))
    }

    fn on_headers(&mut self, start: BlockStart, fragment: &[u8], is_complete: bool) -> Outcome {
        if is_complete {
            return self.on_header_block(start, fragment);
        }
        self.partial_block = Some(PartialBlock { start, fragments: Vec::new(), wire_bytes: 0 });
        self.on_continuation(fragment, false)
    }

    fn on_continuation(&mut self, fragment: &[u8], is_complete: bool) -> Outcome {
        let mut block = self.partial_block.take().expect("the frame order is checked");
        let bytes_max = self.limits.header_block_bytes_max();
        block.wire_bytes += HEAD_BYTES + fragment.len();
        if block.wire_bytes > bytes_max {
            return Err(Violation::HeaderBlockTooLarge { bytes_max });
        }
        block.fragments.extend_from_slice(fragment);
        if is_complete {
            return self.on_header_block(block.start, &block.fragments);
        }
        self.partial_block = Some(block);
        Ok(None)
    }

    fn on_header_block(&mut self, start: BlockStart, block: &[u8]) -> Outcome {
        let wrong_stream = Violation::WrongStream { kind: Kind::HEADERS.0, stream: start.stream };
        if start.stream.is_multiple_of(2) {
            return Err(wrong_stream);
        }
        self.headers.decode(
            &mut self.decoder,
            block,
            self.limits.header_list_bytes_max as usize,
        )?;
        if start.stream > self.last_stream {
            return self.on_request(start);
        }
        let Some((stream, state)) = self.streams.find(start.stream) else {
            return if start.stream <= self.last_reset { Ok(None) } else { Err(wrong_stream) };
        };
        let checked = count_body(state, 0, start.is_end).and_then(|()| match start {
            BlockStart { depends_on_itself: true, .. } => Err(Violation::SelfDependency),
            BlockStart { is_end: false, .. } => {
                Err(Violation::Malformed("trailers before the end"))
            }
            BlockStart { .. } => self.headers.check_trailers(),
        });
        Ok(Some(match checked {
            Ok(()) => Event::Data { stream, data: Bytes::new(), is_end: true },
            Err(violation) => self.fail_stream(stream, violation),
        }))
    }

    fn on_request(&mut self, start: BlockStart) -> Outcome {
        let BlockStart { stream: number, is_end, depends_on_itself } = start;
        self.last_stream = number;
        if self.shutdown == Shutdown::Confirmed {
            self.reply_with_reset(number, ErrorCode::REFUSED_STREAM);
            return Ok(None);
        }
        if depends_on_itself {
            return self.reject(number, Violation::SelfDependency);
        }
        let body_bytes_left = match self.headers.check_request(is_end) {
            Ok(content_length) => content_length,
            Err(violation) => return self.reject(number, violation),
        };
        let streams_max = self.limits.streams_max;
        if self.streams.len() >= streams_max as usize {
            return self.reject(number, Violation::TooManyStreams { streams_max });
        }
        if self.cancellations >= 2 * self.limits.cancellations_per_ping() {
            return self.reject(number, Violation::RapidReset);
        }
        let receive_window = ReceiveWindow::new(self.limits.stream_window_bytes);
        let state =
            Stream { send_credit: 0, receive_window, body_bytes_left, is_request_complete: is_end };
        self.last_accepted = number;
        self.overhead_frames = 0;
        Ok(Some(Event::Request { stream: self.streams.insert(number, state), is_end }))
    }

    /// Priorities are ignored, because the caller decides the order of streams.
    fn on_priority(&mut self, head: Head, dependency: u32) -> Outcome {
        self.count_overhead()?;
        if dependency != head.stream {
            return Ok(None);
        }
        // An idle stream must not be reset.
        self.check_not_idle(head).map_err(|_| Violation::SelfDependency)?;
        let Some((stream, _)) = self.streams.find(head.stream) else { return Ok(None) };
        Ok(Some(self.fail_stream(stream, Violation::SelfDependency)))
    }

    fn on_reset(&mut self, head: Head, code: ErrorCode) -> Outcome {
        self.check_not_idle(head)?;
        let Some((stream, _)) = self.streams.find(head.stream) else { return Ok(None) };
        self.cancel(stream);
        Ok(Some(Event::Reset { stream, code, violation: None }))
    }

    fn on_settings(&mut self, settings: Settings<'_>) -> Outcome {
        self.count_overhead()?;
        if settings.clone().count() > SETTINGS_MAX {
            return Err(Violation::Overhead);
        }
        let previous = self.initial_send_window;
        let mut highest = previous;
        for (setting, value) in settings {
            match setting {
                Setting::HEADER_TABLE_SIZE => self.encoder.set_table_bytes_max(value),
                Setting::MAX_FRAME_SIZE => self.send_frame_bytes_max = value as usize,
                Setting::INITIAL_WINDOW_SIZE => {
                    self.initial_send_window = value.into();
                    highest = highest.max(value.into());
                }
                // The server opens no streams, and the limit on header lists is advisory.
                _ => {}
            }
        }
        if highest > previous {
            self.streams.iter().try_for_each(|state| check_window(highest + state.send_credit))?;
        }
        self.phase = Phase::Established;
        self.output.push_reply(frame::put_settings_ack);
        let has_grown = self.initial_send_window > previous && self.streams.len() > 0;
        Ok(has_grown.then_some(Event::Writable(GrownWindow::AllStreams)))
    }

    fn on_ping_ack(&mut self, payload: [u8; 8]) -> Outcome {
        if self.reset_ping == Some(payload) {
            (self.reset_ping, self.cancellations) = (None, 0);
        } else if self.shutdown == Shutdown::Announced(payload) {
            self.refuse_new_streams();
        } else {
            self.count_overhead()?;
        }
        Ok(None)
    }

    fn on_connection_update(&mut self, increment: u32) -> Outcome {
        check_update(self.send_window, increment)?;
        self.send_window += i64::from(increment);
        Ok(Some(Event::Writable(GrownWindow::Connection)))
    }

    fn on_stream_update(&mut self, head: Head, increment: u32) -> Outcome {
        self.check_not_idle(head)?;
        let Some((stream, state)) = self.streams.find(head.stream) else { return Ok(None) };
        if let Err(violation) =
            check_update(self.initial_send_window + state.send_credit, increment)
        {
            return Ok(Some(self.fail_stream(stream, violation)));
        }
        state.send_credit += i64::from(increment);
        Ok(Some(Event::Writable(GrownWindow::Stream(stream))))
    }

    /// Even streams are always idle, because the server never pushes.
    fn check_not_idle(&self, head: Head) -> Result<(), Violation> {
        if head.stream > self.last_stream || head.stream.is_multiple_of(2) {
            return Err(Violation::WrongStream { kind: head.kind.0, stream: head.stream });
        }
        Ok(())
    }

    fn count_overhead(&mut self) -> Result<(), Violation> {
        self.overhead_frames += 1;
        if self.overhead_frames > OVERHEAD_FRAMES_MAX { Err(Violation::Overhead) } else { Ok(()) }
    }

    /// Closes a stream whose response the client has prevented.
    ///
    /// Such a stream frees its slot while its work may continue, so the limit on concurrent streams
    /// does not bound a client that cancels each request at once. Round trips bound it instead. A
    /// client that exceeds the bound is never disconnected, because it may be a correct client
    /// whose calls time out.
    fn cancel(&mut self, stream: StreamId) {
        self.close(stream);
        self.cancellations += 1;
        if self.cancellations == self.limits.cancellations_per_ping() {
            self.reset_ping = Some(self.send_ping());
        }
    }

    /// Raises a stream error on an open stream.
    fn fail_stream(&mut self, stream: StreamId, violation: Violation) -> Event {
        self.reply_with_reset(stream.number(), violation.code());
        self.cancel(stream);
        Event::Reset { stream, code: violation.code(), violation: Some(violation) }
    }

    /// Raises a stream error on a stream that is not open.
    fn reject(&mut self, number: u32, violation: Violation) -> Outcome {
        // Correct clients get refusals too, for example before they have read the server's limits.
        if violation.code() != ErrorCode::REFUSED_STREAM {
            self.count_overhead()?;
        }
        self.reply_with_reset(number, violation.code());
        Ok(Some(Event::Rejected { violation }))
    }

    fn reply_with_reset(&mut self, number: u32, code: ErrorCode) {
        self.output.push_reply(|out| frame::put_reset(out, number, code));
        self.last_reset = self.last_reset.max(number);
    }

    /// Raises a connection error.
    #[cold]
    fn fail(&mut self, violation: Violation) -> Error {
        let (error, debug) = (Error { violation }, violation.to_string());
        frame::put_go_away(
            self.output.frames(),
            self.last_accepted,
            error.code(),
            debug.as_bytes(),
        );
        self.phase = Phase::Failed(error);
        self.streams = Streams::default();
        self.partial_block = None;
        error
    }
}

/// Checks the next `bytes` of a request's body against its end and its declared length.
fn count_body(state: &mut Stream, bytes: usize, is_end: bool) -> Result<(), Violation> {
    if std::mem::replace(&mut state.is_request_complete, is_end) {
        return Err(Violation::StreamClosed);
    }
    if let Some(left) = &mut state.body_bytes_left {
        let rest = left.checked_sub(bytes as u64).filter(|rest| !is_end || *rest == 0);
        *left = rest.ok_or(Violation::Malformed("body does not match content-length"))?;
    }
    Ok(())
}

fn check_update(window: i64, increment: u32) -> Result<(), Violation> {
    if increment == 0 {
        return Err(Violation::EmptyWindowUpdate);
    }
    check_window(window + i64::from(increment))
}

fn check_window(window: i64) -> Result<(), Violation> {
    if window > i64::from(WINDOW_BYTES_MAX) { Err(Violation::WindowOverflow) } else { Ok(()) }
}
