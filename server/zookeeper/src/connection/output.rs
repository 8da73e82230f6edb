//! Writes the replies and watch events of one connection in revision order.
//!
//! An event is written before every reply with the same or a later revision, so the client learns of
//! a change before it can read it. It is written after every reply with an earlier revision, so the
//! client has registered its watcher by then.

use std::collections::VecDeque;

use bytes::BytesMut;
use znode::codes::Code;
use znode::{Event, Found};

use super::pipeline::{Call, Outcome, State};
use crate::counters::Tally;
use crate::reply::{Header, NO_ZXID, put_event};
use crate::request::Request;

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
}

impl Output {
    /// Returns the memory that the output holds.
    pub(super) fn held_bytes(&self) -> usize {
        let events = self.events.iter().map(|event| size_of::<Event>() + event.path.len());
        self.bytes.len() + events.sum::<usize>()
    }

    /// Writes the events up to `revision`.
    pub(super) fn put_events(&mut self, revision: u64) {
        while let Some(event) = self.events.pop_front_if(|event| event.revision <= revision) {
            assert!(event.revision >= self.event_revision, "events are in revision order");
            self.event_revision = event.revision;
            put_event(event.revision, event.kind, &event.path, &mut self.bytes);
            self.tally.event();
        }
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
            (Outcome::Written(_), _) => unreachable!("only a write has this result"),
            (Outcome::UserNames(names), _) => header.put_user_names(names, out),
        }
    }
}
