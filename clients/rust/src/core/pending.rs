//! The properties of a pending call that follow from its request and its earlier attempts.

use protocol::{
    Certainty, Error as Refusal, ErrorCode, IfNotLeader, LogAction, LogRequest, LogWrite,
    Operation, Request, Wait,
};

use super::calls::reads_state;
use super::class::Class;
use super::session::WindowShare;
use super::{Micros, Pending, Role};
use crate::Error;

impl Pending {
    /// Creates an unsent call to the leader, outside any session.
    #[inline]
    pub(super) fn new(request: Request, role: Role, deadline: Micros) -> Pending {
        Pending {
            class: Class::of(&request),
            request,
            log: None,
            role,
            session: None,
            endpoint: None,
            submitted_at: Micros(0),
            deadline,
            extended_us: None,
            sent_at: Micros(0),
            wait_until: None,
            sent_on: None,
            if_not_leader: IfNotLeader::Refuse,
            maybe_done: false,
        }
    }

    fn log_write(&self) -> Option<&LogWrite> {
        if let Some(LogRequest::Write(write)) = self.log.as_deref() { Some(write) } else { None }
    }

    /// Returns whether the call is a read that waits for the messages of a log.
    pub(super) fn waits_for_log(&self) -> bool {
        self.class == Class::Watch && self.log.is_some()
    }

    /// Returns which of its session's sequence numbers the call may use.
    pub(super) fn share(&self) -> WindowShare {
        let only_deletes = match self.log_write() {
            Some(write) => only_deletes(write),
            None => matches!(&self.request, Request::Transaction { operations, .. }
                if !operations.iter().any(Operation::stores)),
        };
        match self.class {
            Class::Release => WindowShare::Release,
            Class::Control if only_deletes => WindowShare::Release,
            Class::Control | Class::Acquire => WindowShare::Acquire,
            Class::Ordinary if only_deletes => WindowShare::Delete,
            Class::KeepAlive | Class::Ordinary | Class::Watch => WindowShare::Write,
        }
    }

    /// Returns whether the response may contain keys and values.
    pub(super) fn is_read(&self) -> bool {
        let may_read = |it: &Operation| matches!(it, Operation::Read(_) | Operation::If { .. });
        !self.changes_state()
            || matches!(&self.request, Request::Transaction { operations, .. }
                if operations.iter().any(may_read))
    }

    /// Returns whether the call may be sent again after an attempt with an unknown outcome.
    pub(super) fn can_retry(&self) -> bool {
        self.endpoint.is_none() && self.is_idempotent()
    }

    /// Returns whether the call stays on a silent connection, because only the response on that
    /// connection can reveal its outcome.
    pub(super) fn outlasts_silence(&self) -> bool {
        self.endpoint.is_none() && !self.is_idempotent()
    }

    fn is_idempotent(&self) -> bool {
        self.log_write().map_or_else(|| self.request.is_idempotent(), LogWrite::is_idempotent)
    }

    /// Returns whether the call is retried after `refusal`, although that error is final. Nodes may
    /// reject a login while a credential is being rotated. A session survives that, so its lock
    /// releases and the open watches are retried too.
    pub(super) fn outlasts(&self, refusal: &Refusal) -> bool {
        refusal.code == ErrorCode::Unauthenticated
            && (self.frees_lock() || self.role.belongs_to_watch())
    }

    /// Returns whether the call is a session's release, withdrawal or resignation.
    pub(super) fn frees_lock(&self) -> bool {
        self.session.is_some() && self.share() == WindowShare::Release
    }

    /// Sets the wait of a timed lock acquisition to the time remaining, so that a retry does not
    /// restart the wait.
    pub(super) fn update_remaining_wait(&mut self, now: Micros) {
        if let Some(Wait::Millis(millis)) = self.request.wait_mut() {
            let until = now.plus(millis.saturating_mul(1000));
            let until = *self.wait_until.get_or_insert(until);
            *millis = until.since(now).div_ceil(1000).max(1);
        }
    }

    /// Returns whether the request can change state, so that a lost response leaves its outcome
    /// unknown. This is independent of whether the request is safe to retry.
    pub(super) fn changes_state(&self) -> bool {
        use Request::{Figures, Members, Ping, Status, Survey};
        let is_about_node = matches!(self.request, Ping | Status | Members | Survey | Figures);
        !is_about_node && !reads_state(&self.request)
    }

    /// Returns the outcome to report if the call fails now without a response. The outcome is
    /// unknown if the call may have changed state, and "not done" otherwise.
    pub(super) fn certainty_without_response(&self) -> Certainty {
        let may_be_done = self.changes_state() && (self.maybe_done || self.sent_on.is_some());
        if may_be_done { Certainty::Unknown } else { Certainty::NotDone }
    }

    /// Converts a rejection that ends a call into the error for the caller. If an earlier attempt
    /// may have been applied, the outcome is reported as unknown. The exception is a rejection that
    /// comes from the replicated log, which holds for all attempts. For a write of a log, it does
    /// so only in a session: otherwise the cluster evaluates each attempt on its own.
    pub(super) fn final_error(&self, refusal: Refusal) -> Error {
        let is_from_log = matches!(
            refusal.code,
            ErrorCode::NotHolder
                | ErrorCode::TokenPassed
                | ErrorCode::LimitDiffers
                | ErrorCode::ConditionFailed
                | ErrorCode::NotACounter
                | ErrorCode::Fenced
        );
        let holds_for_all = is_from_log && (self.log.is_none() || self.session.is_some());
        if self.maybe_done && !holds_for_all && refusal.certainty == Certainty::NotDone {
            let message = format!("{} (an earlier attempt got no response)", refusal.message);
            let certainty = Certainty::Unknown;
            return Error::Refused(Refusal { certainty, message, ..refusal });
        }
        Error::Refused(refusal)
    }
}

fn only_deletes(write: &LogWrite) -> bool {
    let deletes = |action: &LogAction| {
        matches!(action, LogAction::Trim { .. } | LogAction::Delete | LogAction::Forget { .. })
    };
    !write.operations.iter().any(Operation::stores)
        && write.log_operations.iter().all(|operation| deletes(&operation.action))
}
