//! Opens or resumes the session of a new connection.
//!
//! A client must never see an older state than it has seen before. If it reports a zxid that this
//! node has not applied, the node first catches up with the leader, and closes the connection if
//! the zxid is still in the future.

use service::tree::TreeOp;
use service::{Availability, Service};

use super::backoff::Backoff;
use crate::options::Options;
use crate::reply::ConnectResponse;
use crate::request::ConnectRequest;

/// How long a handshake waits for a starting node before the client must try another node, in
/// milliseconds. A node usually starts to serve one round trip after it has found its leader.
const STARTING_MS_MAX: u64 = 1_000;

/// A handshake in progress.
#[derive(Debug)]
pub(super) struct Handshake {
    pub(super) request: ConnectRequest,
    /// The timeout to ask for, within the configured limits.
    pub(super) timeout_ms: u64,
    /// The password of the session: the client's, or a random one for a new session.
    password: u128,
    pub(super) is_in_flight: bool,
    pub(super) backoff: Backoff,
}

impl Handshake {
    pub(super) fn new(request: ConnectRequest, new_password: u128, options: &Options) -> Handshake {
        let timeout_ms = request.timeout_ms.max(options.session_timeout_ms_min);
        Handshake {
            request,
            timeout_ms: timeout_ms.min(options.session_timeout_ms_max),
            password: if request.session == 0 { new_password.max(1) } else { request.password },
            is_in_flight: false,
            backoff: Backoff::default(),
        }
    }

    /// Returns when the next operation may start.
    pub(super) fn due_ms(&self) -> Option<u64> {
        (!self.is_in_flight).then(|| self.backoff.retry_at_ms())
    }

    /// Returns the operation that the caller must submit, or `None` if the handshake must wait.
    /// Fails with the node's state if the client should try another node.
    pub(super) fn start(
        &mut self,
        service: &Service,
        now_ms: u64,
    ) -> Result<Option<TreeOp>, Availability> {
        match service.availability() {
            Availability::Serving | Availability::Leaderless => {
                self.is_in_flight = true;
                Ok(Some(self.next_op(service.view().revision)))
            }
            Availability::Starting if self.backoff.fail(now_ms, STARTING_MS_MAX) => Ok(None),
            other @ (Availability::Starting
            | Availability::Restoring
            | Availability::Behind
            | Availability::Stopping) => Err(other),
        }
    }

    /// Returns the next operation for a node that has applied `revision`.
    fn next_op(&self, revision: u64) -> TreeOp {
        let Handshake { request, timeout_ms, password, .. } = *self;
        match request.session {
            _ if request.seen > revision => TreeOp::Read { reads: Vec::new(), catches_up: true },
            0 => TreeOp::Open { password, timeout_ms },
            session => TreeOp::Resume { session, password, timeout_ms },
        }
    }

    /// Returns the reply that accepts the client.
    pub(super) fn accept(
        &self,
        session: u64,
        timeout_ms: u64,
        is_read_only: bool,
    ) -> ConnectResponse {
        let is_read_only = self.request.accepts_read_only.map(|_| is_read_only);
        ConnectResponse { timeout_ms, session, password: self.password, is_read_only }
    }

    /// Returns the reply that tells the client that its session has expired.
    pub(super) fn expired(&self) -> ConnectResponse {
        let is_read_only = self.request.accepts_read_only.map(|_| false);
        ConnectResponse { is_read_only, ..ConnectResponse::default() }
    }
}
