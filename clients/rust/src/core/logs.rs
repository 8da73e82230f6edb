//! Carries the requests and responses for logs through the core.
//!
//! [`Request`] and [`Response`] cannot grow, because applications match on them. A call for a log
//! therefore has a *stand-in* request, which determines its class and receives its origin. Its
//! response stays encoded, in an *envelope* that [`log_response`] opens.

use bytes::Bytes;
use protocol::{Consistency, Item, KeyRange, LogRequest, LogResponse, Request, Response, Watch};

use super::conn::SentKind;
use super::{Call, CallOptions, ConnId, Core, Micros, SessionKey, Ticket};
use crate::Error;

impl Core {
    /// Like [`Core::submit`], for a request for a log. Pass the call's response to
    /// [`log_response`]. Only a write uses `session`.
    pub fn submit_log(
        &mut self,
        now: Micros,
        request: LogRequest,
        session: Option<SessionKey>,
        deadline: Micros,
    ) -> Ticket {
        let session = session.filter(|_| matches!(request, LogRequest::Write(_)));
        let call = Call { session, ..Call::to_leader(stand_in(&request), deadline) };
        let ticket = self.submit_unsent(now, call, CallOptions::at(now));
        self.attach_log(ticket, Box::new(request));
        self.send_waiting(now);
        ticket
    }

    /// Makes a call send `log`, unless the call has already failed.
    ///
    /// Requires: the call has just been submitted with the stand-in for `log`, and is unsent.
    pub(crate) fn attach_log(&mut self, ticket: Ticket, log: Box<LogRequest>) {
        if let Some(pending) = self.pending.get_mut(ticket.0) {
            pending.log = Some(log);
            self.watch_calls += usize::from(pending.waits_for_log());
        }
    }

    /// Returns false if the request `id` belongs to a call that would mistake an envelope for its
    /// own response.
    pub(super) fn may_be_for_log(&self, conn: ConnId, id: u64) -> bool {
        let Some(SentKind::Request(ticket, _)) = self.conn(conn).sent_kind(id) else {
            return false;
        };
        self.pending.get(ticket.0).is_none_or(|pending| pending.log.is_some())
    }
}

/// Decodes the response to a call that [`Core::submit_log`] has started.
pub fn log_response(response: Response) -> Result<LogResponse, Error> {
    let problem = if let Response::Get { revision, item: Some(item) } = response
        && let Ok(kind) = u8::try_from(revision)
    {
        match LogResponse::decode(kind, item.value) {
            Ok(response) => return Ok(response),
            Err(error) => error.to_string(),
        }
    } else {
        "the response to a request for a log has another type".to_owned()
    };
    Err(Error::UnexpectedReply { problem })
}

/// Returns a placeholder request, which gives the call the queue and the priority that `log` needs.
/// The placeholder is never sent.
pub(crate) fn stand_in(log: &LogRequest) -> Request {
    if let LogRequest::Write(write) = log {
        Request::Transaction { origin: write.origin, operations: Vec::new() }
    } else if is_long_poll(log) {
        Request::Watch(Watch { wait: true, ..Watch::after(KeyRange::all(), 0) })
    } else {
        Request::Get { consistency: Consistency::Linearizable, key: Bytes::new() }
    }
}

/// Returns whether the request waits for new messages.
pub(crate) fn is_long_poll(log: &LogRequest) -> bool {
    matches!(log, LogRequest::Read(read) if read.wait)
        || matches!(log, LogRequest::ReadPrefix(read) if read.wait)
}

/// Wraps the frame of a [`LogResponse`]. This makes the client's only copy of a page.
pub(super) fn envelope(kind: u8, body: &[u8]) -> Response {
    let value = Bytes::copy_from_slice(body);
    let item = Item { value, create_revision: 0, mod_revision: 0, version: 0, session: 0 };
    Response::Get { revision: kind.into(), item: Some(item) }
}
