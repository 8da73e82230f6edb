//! Our own protocol on a connection: frames in and out.

use bytes::{Buf, BytesMut};
use protocol::{Error, ErrorCode, Frame, ItemRef, RangeReply, Request, Response, encode_get_reply};

use super::intake::{Arrived, Intake};
use crate::budget::SMALL_BYTES;
use crate::dispatcher::Dispatcher;
use crate::dispatcher::inflight::PendingRequest;
use crate::native::inline::Load;
use crate::sink::ReplySink;

/// After so many checks without progress a client is let go.
pub(crate) const STALLS_MAX: u32 = 4;
/// Less than that between two checks is no progress. Who sends a byte now and then would keep the room for a large request for days.
const PROGRESS_BYTES: usize = 10 << 10;
/// An answered client keeps a buffer of up to this size for its next answers.
const KEPT_OUTPUT_BYTES_MAX: usize = 256 << 10;
/// The commands of requests that arrive together with so many bytes share their memory, in pieces of up to the second size.
const BURST_BYTES_MIN: usize = 1 << 10;
const COMMANDS_BYTES_MAX: usize = 32 << 10;

/// The bytes of one client.
#[derive(Debug)]
pub struct Frames {
    pub(crate) intake: Intake,
    pub(crate) output: BytesMut,
    /// The largest size of `output` since it was empty.
    output_bytes: usize,
    /// How the client gets on with its request.
    pub(crate) sending: Progress,
    /// How it gets on with its answers.
    pub(crate) taking: Taking,
}

/// Answers on their way to a client.
#[derive(Debug, Default)]
pub(crate) struct Taking {
    /// Whether some of what was written may not have left.
    pub(crate) is_unflushed: bool,
    pub(crate) progress: Progress,
}

/// What a client does of what is awaited from it.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Since the last check.
    pub(crate) bytes: usize,
    /// Checks that have found too little.
    stalls: u32,
}

impl Progress {
    /// Whether it is enough.
    fn check(&mut self) -> bool {
        let bytes = std::mem::take(&mut self.bytes);
        self.stalls = if bytes < PROGRESS_BYTES { self.stalls + 1 } else { 0 };
        self.stalls < STALLS_MAX
    }
}

impl Frames {
    /// `input` is what came with the hello.
    pub fn new(input: BytesMut) -> Frames {
        Frames {
            intake: Intake::new(input),
            output: BytesMut::new(),
            output_bytes: 0,
            sending: Progress::default(),
            taking: Taking::default(),
        }
    }

    /// Whether the client has not taken everything.
    pub(crate) fn is_unsent(&self) -> bool {
        self.output.has_remaining() || self.taking.is_unflushed
    }
}

impl ReplySink for Frames {
    fn reply(&mut self, request_id: u64, reply: &Response) {
        reply.encode_into(request_id, &mut self.output);
    }

    fn got(&mut self, request_id: u64, revision: u64, item: Option<ItemRef<'_>>) {
        encode_get_reply(request_id, revision, item, &mut self.output);
    }

    fn keys(
        &mut self,
        request_id: u64,
        revision: u64,
        list: impl FnOnce(&mut dyn FnMut(&[u8], ItemRef<'_>)) -> Option<bool>,
    ) {
        let start = self.output.len();
        let mut page = RangeReply::begin(request_id, revision, &mut self.output);
        let more = list(&mut |key, item| {
            assert!(page.push(key, item), "who lists them has counted the bytes");
        });
        match more {
            Some(more) => page.finish(more),
            None => self.output.truncate(start),
        }
    }

    fn unwritten_bytes(&self) -> usize {
        self.output.len()
    }

    fn held_bytes(&mut self) -> usize {
        if self.output.is_empty() {
            if self.output_bytes > KEPT_OUTPUT_BYTES_MAX {
                self.output = BytesMut::new();
            }
            self.output_bytes = 0;
        }
        self.output_bytes = self.output_bytes.max(self.output.len());
        self.output_bytes + self.intake.held_bytes()
    }
}

impl Dispatcher {
    /// The client has sent something.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.sink.intake.buffer.extend_from_slice(bytes);
    }

    /// What is to be sent to the client.
    pub fn take_output(&mut self) -> BytesMut {
        self.sink.output.split()
    }

    /// Answers and parses as much as there is room for. Returns whether the connection may go on: if what has arrived is no
    /// frame, the last answer says so. A client whose login has ended can only log in anew, on another connection.
    pub fn work(&mut self) -> bool {
        let parsed = loop {
            // First: then reads that still wait for room mean a full output, and nothing is read.
            self.answer_reads();
            let waiting = self.confirmed.len();
            let parsed = if self.may_read() { self.parse() } else { Ok(()) };
            // Where no round is needed, what was parsed can be answered, and there may be room for more.
            if parsed.is_err() || self.is_unfinished || self.confirmed.len() == waiting {
                break parsed;
            }
        };
        if let Err(error) = &parsed {
            self.part(error.clone().into());
        }
        self.note_held();
        parsed.is_ok() && !(self.is_logged_out && self.requests() == 0)
    }

    /// Parses all whole frames and hands them on.
    pub(crate) fn parse(&mut self) -> Result<(), protocol::FrameError> {
        let limits = self.shared.limits;
        let (mut result, arrived_bytes) = (Ok(()), self.sink.intake.buffer.len());
        let is_burst = arrived_bytes >= BURST_BYTES_MIN;
        if is_burst {
            // A command is somewhat longer than its request.
            self.commands = BytesMut::with_capacity(COMMANDS_BYTES_MAX.min(2 * arrived_bytes));
        }
        while self.may_read() {
            match self.sink.intake.next(&limits, &self.share) {
                Ok(Some(Arrived::Frame(frame))) => self.handle_frame(frame),
                Ok(Some(Arrived::Refused { header, error })) => {
                    self.refuse_one(PendingRequest::of(header), error);
                }
                Ok(None) => break,
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
            self.sink.sending = Progress::default();
        }
        if is_burst {
            // A client that falls silent now keeps none of it.
            self.commands = BytesMut::new();
        }
        self.sink.intake.make_room();
        self.flush();
        result
    }

    fn handle_frame(&mut self, frame: Frame) {
        let bytes = frame.header.body_bytes;
        match Request::decode(frame.header.kind, frame.body) {
            Ok(request) => self.ask(frame.header, request),
            Err(error) => self.refuse_one(PendingRequest::of(frame.header), error.into()),
        }
        if bytes as usize > SMALL_BYTES {
            self.note_held();
        }
    }

    /// With what has arrived and is not parsed yet.
    pub(crate) fn load(&self) -> Load {
        let (load, next_bytes) = (self.asked_load(), self.sink.intake.next_bytes());
        let has_more = load.has_more || self.sink.intake.buffer.len() > next_bytes;
        Load { bytes: load.bytes.saturating_add(next_bytes), has_more, ..load }
    }

    /// Whether it is the client's turn: to send the rest of a request, or to take its answers.
    pub(crate) fn is_client_awaited(&self) -> bool {
        self.sink.is_unsent() || self.sink.intake.is_within_request() && self.may_read()
    }

    /// Holds it against a client if it keeps what is awaited from it.
    pub(crate) fn check_stall(&mut self) -> Result<(), Error> {
        let sends = self.sink.intake.is_within_request() && self.may_read();
        let what = if sends && !self.sink.sending.check() {
            "sending its request"
        } else if self.sink.is_unsent() && !self.sink.taking.progress.check() {
            "reading its responses"
        } else {
            return Ok(());
        };
        let message = format!("the client stalled or was too slow while {what}");
        Err(Error::unknown(ErrorCode::Timeout, message))
    }
}
