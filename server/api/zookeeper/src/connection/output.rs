//! Writes the replies and watch events of one connection in revision order.
//!
//! An event is written before every reply with the same or a later revision, so the client learns of
//! a change before it can read it. It is written after every reply with an earlier revision, so the
//! client has registered its watcher by then.

use std::collections::VecDeque;

use bytes::BytesMut;
use service::budget::{BufferPeak, SMALL_BYTES};
use znode::codes::Code;
use znode::{Event, Found};

use super::pipeline::{Call, Outcome, State};
use crate::counters::Tally;
use crate::reply::{Header, NO_ZXID, put_event};
use crate::request::Request;

/// Events that no reply waits for fill the output only this far, which leaves room for requests.
const EVENTS_BYTES_MAX: usize = SMALL_BYTES / 2;

/// The bytes for a client, and the events that cannot be written yet.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) bytes: BytesMut,
    pub(super) events: VecDeque<Event>,
    /// The highest zxid that the client has been told.
    pub(super) zxid: u64,
    pub(super) tally: Tally,
    /// The revision of the last event that was written.
    event_revision: u64,
    /// The memory of `bytes`.
    peak: BufferPeak,
    /// The total length of the paths in `events`.
    path_bytes: usize,
}

impl Output {
    /// Returns the memory that the output holds.
    pub(super) fn held_bytes(&self) -> usize {
        let events = self.events.capacity() * size_of::<Event>() + self.path_bytes;
        self.peak.bytes().max(self.bytes.len()) + events
    }

    /// Frees the empty buffers that exceed `kept_bytes_max`.
    pub(super) fn shrink(&mut self, kept_bytes_max: usize) {
        self.peak.shrink(&mut self.bytes, kept_bytes_max);
        if self.events.is_empty() && self.events.capacity() * size_of::<Event>() > kept_bytes_max {
            self.events = VecDeque::new();
        }
    }

    /// Measures the events that were appended after the first `known`. Returns whether there are any.
    pub(super) fn count_events(&mut self, known: usize) -> bool {
        self.path_bytes += self.events.range(known..).map(|it| it.path.len()).sum::<usize>();
        self.events.len() > known
    }

    /// Writes events while the client has little to read. The others keep sharing their paths with
    /// the other watchers.
    pub(super) fn put_some_events(&mut self) {
        while self.bytes.len() < EVENTS_BYTES_MAX
            && let Some(event) = self.events.pop_front()
        {
            self.put_event(&event);
        }
    }

    /// Writes the events up to `revision`.
    fn put_events(&mut self, revision: u64) {
        while let Some(event) = self.events.pop_front_if(|event| event.revision <= revision) {
            self.put_event(&event);
        }
    }

    fn put_event(&mut self, event: &Event) {
        assert!(event.revision >= self.event_revision, "events are in revision order");
        self.event_revision = event.revision;
        self.path_bytes -= event.path.len();
        put_event(event.revision, event.kind, &event.path, &mut self.bytes);
        self.tally.event();
    }

    /// Writes the reply to a call that has its result, or to a confirmed ping.
    pub(super) fn put_reply(&mut self, call: &Call, now_ms: u64) {
        self.tally.reply(now_ms.saturating_sub(call.arrived_ms));
        let (revision, result) = match &call.state {
            State::Done { revision, result } => (*revision, result),
            State::Pinged(_) => (0, &Outcome::Code(Code::Ok)),
            State::Waiting | State::Started { .. } => unreachable!("the call has no result"),
        };
        self.put_events(revision);
        if let Outcome::Found(Ok(Found::Missed(events))) = result {
            // The client may have more watches to restore. Its zxid must not advance until then, or
            // it would miss their changes if it had to reconnect again.
            for (kind, path) in events {
                put_event(NO_ZXID, *kind, path, &mut self.bytes);
                self.tally.event();
            }
        } else {
            self.zxid = self.zxid.max(revision);
        }
        let header = Header { xid: call.xid, opcode: call.opcode, zxid: self.zxid };
        let out = &mut self.bytes;
        match (result, &call.request) {
            (Outcome::Code(code) | Outcome::Fatal(code), _) => header.put_code(*code, out),
            (Outcome::Found(Err(error)), _) => header.put_code((*error).into(), out),
            (Outcome::Found(_), Some(Request::Sync(path))) => {
                header.put_bytes(Code::Ok, Some(path), out);
            }
            (Outcome::Found(Ok(found)), _) => header.put_found(found, out),
            (Outcome::Written(results), Some(Request::Write(writes))) => {
                header.put_written(writes, results, out);
            }
            (Outcome::QuotaExceeded(operation), Some(Request::Write(writes))) => {
                header.put_quota_exceeded(writes, *operation, out);
            }
            (Outcome::Written(_) | Outcome::QuotaExceeded(_), _) => {
                unreachable!("only a write has this result")
            }
            (Outcome::UserNames(names), _) => header.put_user_names(names, out),
        }
    }
}
