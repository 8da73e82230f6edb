//! Ends a connection whose JWT has expired, or has lost its key.
//!
//! | operation | result |
//! | --- | --- |
//! | a new operation, a queued read or a watch | fails with a retryable error |
//! | a write in flight | gets its real result |
//! | a blocking lock acquisition | keeps its place in the queue; the client repeats it |
//!
//! The connection closes after the last reply. Its sessions stay until their TTL runs out.

use protocol::{Certainty, Error};

use super::Dispatcher;
use crate::api::sink::ReplySink;
use crate::jwt::login_ended;

impl<S: ReplySink> Dispatcher<S> {
    /// Returns the error with which the connection must close now, because its login has ended. The
    /// outcome of every unanswered operation is then unknown.
    #[inline]
    pub(crate) fn login_end(&self) -> Option<Error> {
        let is_over =
            self.has_login_ended() && self.inflight.requests + self.queued_requests() == 0;
        is_over.then(|| Error { certainty: Certainty::Unknown, ..login_ended() })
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
