//! The classes of requests, which determine a request's priority and its connection.

use protocol::{Request, Wait, Watch};

use crate::mutant::{self, Mutant};

/// The kind of traffic that a connection carries. TCP delivers in order, so only a separate
/// connection keeps a keep-alive and its response from waiting behind large values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lane {
    /// Sessions, locks and elections.
    Control,
    /// Reads, writes and watches.
    Data,
}

impl Lane {
    pub(super) fn other(self) -> Lane {
        match self {
            Lane::Control => Lane::Data,
            Lane::Data => Lane::Control,
        }
    }
}

/// The priority class of a request. Classes are sent in declaration order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Class {
    /// A keep-alive, whose delay could expire a session.
    KeepAlive,
    /// A lock release, the withdrawal of a lock acquisition, or a request to close a session. A
    /// delay would block other clients.
    Release,
    /// Any other control request that completes promptly, such as the opening of a session.
    Control,
    /// A blocking lock acquisition, which may wait indefinitely.
    Acquire,
    /// A read or a write. Only this class is subject to flow control and load shedding.
    Ordinary,
    /// A watch stream or a long poll.
    Watch,
}

impl Class {
    pub(super) const ALL: [Class; 6] = [
        Class::KeepAlive,
        Class::Release,
        Class::Control,
        Class::Acquire,
        Class::Ordinary,
        Class::Watch,
    ];

    #[expect(clippy::wildcard_enum_match_arm, reason = "a new request is ordinary")]
    pub(super) fn of(request: &Request) -> Class {
        match request {
            Request::SessionKeepAlive { .. } => Class::KeepAlive,
            Request::LockRelease { .. } | Request::SessionClose { .. } => Class::Release,
            Request::SessionOpen { .. }
            | Request::LockAcquire { wait: Wait::Try, .. }
            | Request::LockClaim { wait: Wait::Try, .. } => Class::Control,
            Request::LockAcquire { .. } | Request::LockClaim { .. } => Class::Acquire,
            Request::Watch(Watch { wait: true, .. }) => Class::Watch,
            _ => Class::Ordinary,
        }
    }

    /// Returns the class of a prompt request that should use a connection of `lane`.
    pub(super) fn prompt_in(lane: Lane) -> Class {
        match lane {
            Lane::Control => Class::Control,
            Lane::Data => Class::Ordinary,
        }
    }

    pub(super) fn lane(self) -> Lane {
        let is_data = matches!(self, Class::Ordinary | Class::Watch);
        if is_data || mutant::is(Mutant::ControlBehindData) { Lane::Data } else { Lane::Control }
    }

    /// Returns whether the node may delay the response indefinitely.
    pub(super) fn may_wait(self) -> bool {
        matches!(self, Class::Acquire | Class::Watch)
    }
}
