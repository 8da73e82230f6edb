//! Ends a connection whose login has ended, such as by the expiry of its JWT.
//!
//! | operation | result |
//! | --- | --- |
//! | a new operation, a queued read or a watch | fails with a retryable error |
//! | a write in flight | gets its real result |
//! | a blocking lock acquisition | keeps its place in the queue, so its outcome is unknown |
//!
//! The connection closes after the last reply, with an error that says that no other request has
//! taken effect. Its sessions stay until their TTL runs out.

use protocol::{Certainty, Error, ErrorCode};

use super::Dispatcher;
use crate::api::sink::ReplySink;
use crate::jwt::login_ended;

impl<S: ReplySink> Dispatcher<S> {
    /// Whether the login has ended or become invalid, and only lock acquisitions and watches remain.
    #[inline]
    pub(crate) fn is_login_over(&self) -> bool {
        (self.is_logged_out || self.has_login_ended())
            && self.inflight.requests + self.queued_requests() == 0
    }

    /// Answers the blocking lock acquisitions, and returns the error with which a native connection
    /// closes.
    ///
    /// Requires: [`Dispatcher::is_login_over`]. The connection sends nothing after that error.
    #[cold]
    pub(crate) fn end_login(&mut self) -> Error {
        let error = if self.has_login_ended() {
            login_ended()
        } else {
            let message = "the login is no longer valid; reconnect with the current credential";
            Error::not_done(ErrorCode::Unavailable, message)
        };
        for pending in self.inflight.acquisitions() {
            self.fail(pending, Error { certainty: Certainty::Unknown, ..error.clone() });
        }
        error
    }

    /// Returns the error with which a connection of another API must close now, because its JWT
    /// login has ended. That error is also the result of its blocking lock acquisitions.
    pub(super) fn login_end(&self) -> Option<Error> {
        (self.has_login_ended() && self.is_login_over()).then(|| {
            let is_waiting = self.requests() > 0;
            let certainty = if is_waiting { Certainty::Unknown } else { Certainty::NotDone };
            Error { certainty, ..login_ended() }
        })
    }

    #[inline]
    pub(super) fn has_login_ended(&self) -> bool {
        self.authorizer.jwt().is_some_and(|login| login.has_ended())
    }

    /// Fails if the login has ended. Call this only before an operation can have any effect.
    #[inline]
    pub(super) fn check_login_end(&self) -> Result<(), Error> {
        if self.has_login_ended() { Err(login_ended()) } else { Ok(()) }
    }

    /// Makes the end of the login signal the connection's queue.
    pub(super) fn wake_at_login_end(&self) {
        if let Some(login) = self.authorizer.jwt() {
            login.wake_at_end(&self.registration.queue);
        }
    }

    /// Fails the watches and the queued reads, except those that build the result of a write. A
    /// client that reads slowly could otherwise see data that is written long after its expiry.
    #[cold]
    pub(super) fn interrupt_reads(&mut self) {
        self.interrupt_watches(&login_ended());
        for _ in 0..self.confirmed.len() {
            let read = self.confirmed.pop().expect("the queue has that many reads");
            if read.query.applied_revision().is_some() {
                self.confirmed.push(read);
            } else {
                self.fail(read.pending, login_ended());
            }
        }
    }
}
