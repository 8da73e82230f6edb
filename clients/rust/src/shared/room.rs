//! The limit on the bytes of unfinished reads and writes, and the calls that wait for room.
//!
//! The driver submits a waiting call, not the call's future. The application may not poll that
//! future for a long time, and the calls behind it must not wait for that.

use std::collections::BTreeMap;
use std::task::Waker;

use protocol::{LogRequest, Request};

use super::{State, Timeout};
use crate::core::{Micros, SessionKey, Target, Ticket};

/// A call that has not been submitted yet.
pub(crate) struct Submission {
    pub(crate) request: Request,
    pub(crate) session: Option<SessionKey>,
    pub(crate) target: Target,
    pub(crate) timeout: Timeout,
    pub(crate) kind: CallKind,
}

/// How a call is queued and sent, if the type of its request does not determine that.
pub(crate) enum CallKind {
    Regular,
    /// The request bypasses the queue of data requests, as session and lock requests do.
    Urgent,
    /// The call sends this log request. Its `Submission::request` is only a placeholder.
    Log(Box<LogRequest>),
}

/// A call's position among the calls that have had to wait for room.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Place(u64);

pub(super) struct Room {
    pub(super) free_bytes: u32,
    pub(super) waiting: BTreeMap<Place, WaitingCall>,
    /// The calls that have been submitted since their future was last polled.
    pub(super) admitted: BTreeMap<Place, Ticket>,
    next_place: u64,
}

/// A call that needs `bytes` of room, and whose timeout started at `began`.
pub(super) struct WaitingCall {
    pub(super) submission: Submission,
    pub(super) bytes: u32,
    pub(super) began: Micros,
    pub(super) waker: Option<Waker>,
}

impl Room {
    pub(super) fn new(free_bytes: u32) -> Room {
        Room { free_bytes, waiting: BTreeMap::new(), admitted: BTreeMap::new(), next_place: 0 }
    }

    /// Returns whether a new call of `bytes` need not wait.
    pub(super) fn is_free_for(&self, bytes: u32) -> bool {
        bytes == 0 || self.waiting.is_empty() && bytes <= self.free_bytes
    }

    pub(super) fn wait(&mut self, call: WaitingCall) -> Place {
        let place = Place(self.next_place);
        self.next_place += 1;
        self.waiting.insert(place, call);
        place
    }

    /// Returns whether the oldest waiting call fits.
    pub(super) fn can_admit(&self) -> bool {
        self.waiting.first_key_value().is_some_and(|(_, call)| call.bytes <= self.free_bytes)
    }
}

impl State {
    /// Submits the waiting calls that fit, in arrival order. The next tick sends them.
    pub(super) fn admit_waiting(&mut self, now: Micros) {
        while self.room.can_admit()
            && let Some((place, call)) = self.room.waiting.pop_first()
        {
            let ticket = self.submit(now, call);
            self.room.admitted.insert(place, ticket);
        }
    }
}
