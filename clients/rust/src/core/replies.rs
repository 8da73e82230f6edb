//! Handles received protocol frames: the `Welcome` that completes the handshake, and responses to
//! requests.

use bytes::Bytes;
use protocol::{
    Certainty, DecodeError, Error as Refusal, ErrorCode, EventBatch, Header, IfNotLeader,
    LogResponse, Request, Response, StreamResponse, Welcome, frame, kind,
};

use super::class::Class;
use super::conn::{Phase, SentKind};
use super::logs::envelope;
use super::{ConnId, Core, Micros, Pending, Role, Ticket};
use crate::Error;

/// The timeout of the status request that discovers the other nodes, in microseconds.
const DISCOVERY_TIMEOUT_US: u64 = 5_000_000;
/// How long a node counts as responsive after it has refused a handshake, in microseconds. This
/// covers the backoff and the next handshake, which a node delays after failed logins.
const RESPONSIVE_US: u64 = 4_000_000;

const MISMATCHED_RESPONSE: &str = "received a response that does not match its request";

/// Like [`Welcome::decode`], but adds advice to a refusal of the client's protocol versions. A node
/// that is too old knows nothing of the release that the client needs.
pub(crate) fn decode_welcome(
    kind: u8,
    body: Bytes,
) -> Result<Result<Welcome, Refusal>, DecodeError> {
    let mut welcome = Welcome::decode(kind, body)?;
    if let Err(refusal) = &mut welcome
        && refusal.code == ErrorCode::UnsupportedVersion
    {
        let advice = "; if the node is older than release 0.1.6, stop all nodes and upgrade them";
        refusal.message.push_str(advice);
    }
    Ok(welcome)
}

impl Core {
    /// Handles the first message on a connection. It is either the node's `Welcome` or a rejection
    /// of the handshake.
    pub(super) fn handle_welcome(&mut self, now: Micros, conn: ConnId, kind: u8, body: &[u8]) {
        let mut welcome = decode_welcome(kind, Bytes::copy_from_slice(body));
        if let Ok(Err(refusal)) = &mut welcome {
            self.login_grace.review(now, refusal);
        }
        if let Ok(Err(refusal)) = &welcome
            && (!is_permanent(refusal.code) || refusal.code == ErrorCode::Unauthenticated)
        {
            self.responsive_until = now.plus(RESPONSIVE_US);
        }
        let welcome = match welcome {
            Ok(Ok(welcome)) => welcome,
            Ok(Err(refusal)) if is_permanent(refusal.code) => {
                return self.handle_refused_handshake(now, conn, refusal);
            }
            Ok(Err(refusal))
                if refusal.code == ErrorCode::TooManyRequests && self.can_share_lane(conn) =>
            {
                return self.share_lane(now, conn);
            }
            Ok(Err(refusal)) => {
                self.avoid_if_declining(now, conn, &refusal);
                return self.close_conn(now, conn, &refusal.to_string());
            }
            Err(error) => return self.close_conn(now, conn, &error.to_string()),
        };
        let cluster_id = *self.cluster_id.get_or_insert_with(|| match &self.common_cluster_id {
            Some(common) => *common.get_or_init(|| welcome.cluster_id),
            None => welcome.cluster_id,
        });
        if welcome.cluster_id != cluster_id {
            let found = welcome.cluster_id;
            let why = format!(
                "it belongs to cluster {found:032x}, not {cluster_id:032x}; check the endpoints"
            );
            let refusal = Refusal::not_done(ErrorCode::WrongCluster, why);
            return self.handle_refused_handshake(now, conn, refusal);
        }
        self.rejection = None;
        self.login_grace.accept(self.login.as_ref().map(|(login, _)| login));
        let link = self.conn_mut(conn);
        link.enter(Phase::Ready, now);
        link.node = welcome.node;
        link.version = welcome.version;
        link.limits = welcome.limits;
        let (endpoint, round_trip_us) = (link.endpoint, link.round_trip_us());
        self.latency.record(now, round_trip_us);
        self.end_race(now, conn);
        let known = self.endpoints.get_mut(endpoint);
        (known.failures, known.is_slow, known.refusal) = (0, false, None);
        known.unshare_at = None;
        if std::mem::take(&mut self.adopts_next_ready) {
            self.endpoints.set_leader(endpoint);
        }
        if self.follows_leader
            && let Some(leader) = welcome.leader.filter(|leader| leader.node != welcome.node)
        {
            self.not_leader(now, conn, Some(&leader));
        }
    }

    /// Handles a handshake that no retry can complete. The calls that later time out report it,
    /// because the other nodes may never respond.
    fn handle_refused_handshake(&mut self, now: Micros, conn: ConnId, mut refusal: Refusal) {
        if refusal.code == ErrorCode::WrongCluster {
            refusal.message.push_str("; restart the client if the cluster was recovered");
        }
        if rejects_client(refusal.code) {
            let addr = &self.endpoints.get(self.conn(conn).endpoint).addr;
            let message = format!("{addr}: {}", refusal.message);
            self.rejection = Some(Refusal { message, ..refusal.clone() });
        }
        self.handle_permanent_rejection(now, conn, &refusal, |call| call.outlasts(&refusal));
    }

    /// Handles a node's permanent rejection of this client. If all known nodes have rejected the
    /// client, fails the calls that are queued for the leader, except those that `waits` selects.
    pub(super) fn handle_permanent_rejection(
        &mut self,
        now: Micros,
        conn: ConnId,
        refusal: &Refusal,
        waits: impl Fn(&Pending) -> bool,
    ) {
        let endpoint = self.conn(conn).endpoint;
        let why = refusal.message.clone();
        let message = format!("{}: {why}", self.endpoints.get(endpoint).addr);
        let refusal = Refusal { message, ..refusal.clone() };
        self.fail_waiting_for(endpoint, &Error::Refused(refusal.clone()));
        self.close_conn(now, conn, &why);
        self.endpoints.get_mut(endpoint).refusal = Some(refusal.clone());
        if self.endpoints.take_refusals() {
            for ticket in self.queue.tickets().collect::<Vec<Ticket>>() {
                // Completing one call can complete others, so this call may already be gone.
                if let Some(pending) = self.pending.get(ticket.0)
                    && !waits(pending)
                {
                    let error = pending.final_error(refusal.clone());
                    self.finish(ticket, Err(error));
                }
            }
        }
    }

    /// Decodes and handles a protocol message that arrives after the handshake.
    pub(super) fn handle_reply_frame(
        &mut self,
        now: Micros,
        conn: ConnId,
        header: Header,
        body: &[u8],
    ) {
        let (kind, request_id) = (header.kind, header.request_id);
        let link = self.conn(conn);
        if link.is_draining && request_id != 0 && link.sent_kind(request_id).is_none() {
            // The request has moved to another connection.
            return;
        }
        let handled = if kind == kind::EVENTS {
            self.handle_events(now, conn, request_id, body)
        } else if StreamResponse::has_kind(kind) {
            StreamResponse::decode(kind, Bytes::copy_from_slice(body))
                .map(|response| self.handle_stream_response(now, conn, request_id, response))
        } else {
            self.handle_response_frame(now, conn, kind, request_id, body)
        };
        if let Err(error) = handled {
            self.close_conn(now, conn, &error.to_string());
        }
    }

    /// Handles a message with a batch of watch events. For an open watch, the events are passed on
    /// in encoded form, and the watch's consumer decodes them.
    fn handle_events(
        &mut self,
        now: Micros,
        conn: ConnId,
        request_id: u64,
        body: &[u8],
    ) -> Result<(), DecodeError> {
        let sent = self.conn(conn).sent_kind(request_id);
        let is_stream = matches!(sent, Some(SentKind::Stream(_)));
        let ticket = sent.and_then(SentKind::current_attempt);
        match ticket.and_then(|ticket| self.pending.get(ticket.0)).map(|pending| pending.role) {
            Some(Role::Watch(id)) => {
                let batch = EventBatch::decode(Bytes::copy_from_slice(body))?;
                if is_stream {
                    self.conn_mut(conn).record_batch(request_id);
                } else {
                    self.conn_mut(conn).take_sent(now, request_id);
                }
                self.record_success(now, conn);
                self.handle_watch_batch(now, id, batch, is_stream);
            }
            Some(Role::ProgressPoll(id)) => {
                let batch = EventBatch::decode(Bytes::copy_from_slice(body))?;
                self.conn_mut(conn).take_sent(now, request_id);
                self.record_success(now, conn);
                self.handle_progress_poll(now, conn, id, &batch);
            }
            // The stream is being canceled, and the node sent this batch before it read the cancel
            // request.
            None if is_stream => {}
            _ => self.handle_response_frame(now, conn, kind::EVENTS, request_id, body)?,
        }
        Ok(())
    }

    /// Handles the response to a request that cancels a watch stream or asks for its progress.
    fn handle_stream_response(
        &mut self,
        now: Micros,
        conn: ConnId,
        request_id: u64,
        response: StreamResponse,
    ) {
        match (self.conn(conn).sent_kind(request_id), response) {
            (Some(SentKind::Cancel { stream }), StreamResponse::Canceled) => {
                self.conn_mut(conn).take_sent(now, stream);
            }
            (Some(SentKind::Progress { stream }), StreamResponse::Progress { revision }) => {
                // Ignore the reported revision if the watch stream has ended since the request was
                // sent.
                let ticket = self.conn(conn).stream_call(stream);
                if let Some(id) = ticket.and_then(|ticket| self.watch_of(ticket)) {
                    self.record_success(now, conn);
                    self.report_progress(now, id, revision.into());
                }
            }
            _ => return self.close_conn(now, conn, MISMATCHED_RESPONSE),
        }
        self.conn_mut(conn).take_sent(now, request_id);
    }

    /// Decodes a response, and passes it to the handler of the request that it answers.
    fn handle_response_frame(
        &mut self,
        now: Micros,
        conn: ConnId,
        kind: u8,
        request_id: u64,
        body: &[u8],
    ) -> Result<(), DecodeError> {
        let bytes = frame::HEADER_BYTES + body.len();
        let response = if LogResponse::has_kind(kind) && self.may_be_for_log(conn, request_id) {
            envelope(kind, body)
        } else {
            Response::decode_copied(kind, body)?
        };
        if request_id == 0 {
            self.handle_connection_error(now, conn, response);
            return Ok(());
        }
        let reply_bytes = (kind != kind::ERROR).then_some(bytes as u64);
        let answered = self.conn_mut(conn).take_answered(now, request_id, reply_bytes);
        if let Some((sent, Some(latency_us))) = answered {
            self.latency.record(now, latency_us);
            if let SentKind::Request(ticket, Class::Ordinary) = sent {
                if self.pending.get(ticket.0).is_none() && kind != kind::ERROR {
                    self.record_success(now, conn);
                    self.record_unwanted(now, conn, bytes, latency_us);
                    return Ok(());
                }
                self.conn_mut(conn).unwanted_bytes = 0;
            }
        }
        self.route_response(now, conn, answered.map(|(sent, _)| sent), response);
        Ok(())
    }

    /// Handles a response without a request ID, with which a node closes the connection.
    fn handle_connection_error(&mut self, now: Micros, conn: ConnId, response: Response) {
        let why = if let Response::Error(refusal) = response {
            self.avoid_if_declining(now, conn, &refusal);
            if is_planned_close(&refusal) {
                self.requeue_unanswered(now, conn);
            }
            refusal.to_string()
        } else {
            "received a response without a request ID".to_owned()
        };
        self.close_conn(now, conn, &why);
    }

    /// Passes a response to the handler of the request `sent`.
    #[inline]
    fn route_response(
        &mut self,
        now: Micros,
        conn: ConnId,
        sent: Option<SentKind>,
        response: Response,
    ) {
        match sent {
            Some(SentKind::Request(ticket, _)) => self.handle_response(now, conn, ticket, response),
            Some(SentKind::Superseded(ticket, _)) => {
                if !matches!(response, Response::Error(_)) {
                    self.handle_response(now, conn, ticket, response);
                }
            }
            Some(SentKind::Ping | SentKind::WindowCheck | SentKind::Stream(None)) => {}
            Some(SentKind::Stream(Some(ticket))) => {
                if let Response::Error(refusal) = response {
                    return self.handle_error(now, conn, ticket, refusal);
                }
                self.requeue(ticket);
                self.close_conn(now, conn, MISMATCHED_RESPONSE);
            }
            Some(SentKind::Progress { stream }) => {
                let Response::Error(refusal) = response else {
                    return self.close_conn(now, conn, MISMATCHED_RESPONSE);
                };
                // The progress request failed. It must use the same connection as its watch stream,
                // so cancel the stream and retry both.
                if let Some(ticket) = self.conn(conn).stream_call(stream) {
                    self.cancel_stream(now, ticket);
                    self.handle_error(now, conn, ticket, refusal);
                }
            }
            // The cancel request failed, so only closing the connection can end the watch stream.
            Some(SentKind::Cancel { .. }) => self.close_conn(now, conn, "failed to cancel a watch"),
            None => self.close_conn(now, conn, "received a response with an unknown request ID"),
        }
    }

    /// Requeues all in-flight calls of a connection after a planned close. The node has
    /// responded to every request that it accepted, so these calls were not applied.
    fn requeue_unanswered(&mut self, now: Micros, conn: ConnId) {
        for ticket in self.conn_mut(conn).take_unanswered(now, |_| false) {
            self.requeue(ticket);
        }
    }

    /// Handles the response to a call. The call may already have timed out or been abandoned.
    #[inline]
    fn handle_response(&mut self, now: Micros, conn: ConnId, ticket: Ticket, response: Response) {
        if let Response::Error(refusal) = response {
            return self.handle_error(now, conn, ticket, refusal);
        }
        if let Response::Status(status) = &response {
            self.check_for_new_leader(now, conn, status);
            // Even a node that cannot serve returns its status, so the recorded errors stay.
            self.record_contact(now, conn);
        } else {
            self.record_success(now, conn);
        }
        if !matches!(response, Response::SessionOpened { .. } | Response::SessionAlive { .. }) {
            self.finish(ticket, Ok(response));
        } else if let Some(response) = self.confirm_late_open(now, ticket, response) {
            self.finish(ticket, Ok(response));
        }
    }

    /// Records that the node on `conn` has served a request. If it is the presumed leader, clears
    /// the recorded errors.
    #[inline]
    fn record_success(&mut self, now: Micros, conn: ConnId) {
        if !self.last_errors.is_empty() && self.conn(conn).endpoint == self.endpoints.leader() {
            self.last_errors.clear();
        }
        self.record_contact(now, conn);
    }

    /// Resets the backoff after a successful response on `conn`, and requests the other nodes'
    /// addresses if the client does not have them, or if a node has moved.
    #[inline]
    fn record_contact(&mut self, now: Micros, conn: ConnId) {
        self.leader_answered(conn);
        self.needs_discovery |= self.endpoints.take_moved();
        if std::mem::take(&mut self.needs_discovery) {
            let link = self.conn(conn);
            let (class, endpoint) = (Class::prompt_in(link.lane), Some(link.endpoint));
            let status =
                Pending::new(Request::Status, Role::Discovery, now.plus(DISCOVERY_TIMEOUT_US));
            self.enqueue(Pending { class, endpoint, ..status });
        }
    }

    /// Adds the peer addresses from a node's status to the known endpoints. If the status request
    /// failed, or the node does not know its peers' addresses yet, the request is repeated after
    /// the next successful response.
    pub(super) fn finish_discovery(&mut self, result: Result<Response, Error>) {
        let Ok(Response::Status(status)) = result else {
            self.needs_discovery = true;
            return;
        };
        self.needs_discovery = !status.peers.is_empty();
        for peer in status.peers.iter().filter(|peer| !peer.addr.is_empty()) {
            self.endpoints.learn(&peer.addr, Some(peer.node));
            self.needs_discovery = false;
        }
    }

    /// Handles an error response: retries the call, on another node or later, or reports the error
    /// to the caller.
    fn handle_error(&mut self, now: Micros, conn: ConnId, ticket: Ticket, refusal: Refusal) {
        let is_retryable = self.predates_relaying(now, conn, ticket, &refusal)
            || self.handle_retryable_error(now, conn, ticket, &refusal);
        let Some(pending) = self.pending.get(ticket.0) else {
            return;
        };
        let to_one_endpoint = pending.endpoint.is_some();
        let session = pending.session;
        if is_retryable && !to_one_endpoint {
            self.record_error(conn, &refusal);
            return match refusal.certainty {
                Certainty::NotDone => self.requeue(ticket),
                Certainty::Unknown => self.retry_or_fail(ticket, || Error::Refused(refusal)),
                Certainty::Done => self.finish(ticket, Err(Error::Refused(refusal))),
            };
        }
        let ended = matches!(refusal.code, ErrorCode::SessionUnknown | ErrorCode::SessionExpired);
        let reason = refusal.message.clone();
        let error = pending.final_error(refusal);
        self.finish(ticket, Err(error));
        if let (true, Some((session, _))) = (ended, session) {
            self.end_session(session, &reason);
        }
    }

    /// Returns true if `refusal` is an outdated `NotLeader` error. The error is outdated if the
    /// client now forwards requests through this node, but sent the failed request before
    /// forwarding began.
    fn predates_relaying(
        &self,
        now: Micros,
        conn: ConnId,
        ticket: Ticket,
        refusal: &Refusal,
    ) -> bool {
        let relays = self.conn(conn).if_not_leader(now) == IfNotLeader::Relay;
        let was_relayed = |pending: &Pending| pending.if_not_leader == IfNotLeader::Relay;
        let is_new = self.pending.get(ticket.0).is_some_and(was_relayed);
        relays && !is_new && refusal.code == ErrorCode::NotLeader
    }

    /// Updates the presumed leader and the backoff from an error response. Returns whether the
    /// request may be retried on another node or later.
    fn handle_retryable_error(
        &mut self,
        now: Micros,
        conn: ConnId,
        ticket: Ticket,
        refusal: &Refusal,
    ) -> bool {
        self.avoid_if_declining(now, conn, refusal);
        match (refusal.code, &refusal.leader) {
            (ErrorCode::TooManyRequests, _) => {
                let class = self.pending.get(ticket.0).map_or(Class::Ordinary, |call| call.class);
                self.leader_busy(now, conn, class, refusal.retry_after_ms);
            }
            (ErrorCode::NotLeader, hint) => self.not_leader(now, conn, hint.as_ref()),
            (code, Some(hint)) if is_node_failure(code) => self.not_leader(now, conn, Some(hint)),
            (code, None) if is_node_failure(code) => {
                self.leader_unavailable(now, conn, refusal.retry_after_ms);
            }
            _ if self.pending.get(ticket.0).is_some_and(|call| call.outlasts(refusal)) => {
                self.leader_unavailable(now, conn, None);
            }
            _ => return false,
        }
        true
    }

    /// Makes the client prefer other nodes if `refusal` says that the node on `conn` cannot serve.
    fn avoid_if_declining(&mut self, now: Micros, conn: ConnId, refusal: &Refusal) {
        if matches!(refusal.code, ErrorCode::Unavailable | ErrorCode::ShuttingDown) {
            self.endpoints.get_mut(self.conn(conn).endpoint).avoid(now);
        }
    }

    fn record_error(&mut self, conn: ConnId, refusal: &Refusal) {
        let addr = &self.endpoints.get(self.conn(conn).endpoint).addr;
        if refusal.code == ErrorCode::NotLeader {
            self.last_errors.record_redirect(addr, &refusal.message);
        } else {
            self.last_errors.record(addr, &refusal.message);
        }
    }
}

/// Returns true if a connection-level error announces a planned close, as at a shutdown. In that
/// case, the unanswered requests were not applied.
fn is_planned_close(error: &Refusal) -> bool {
    !is_permanent(error.code) && error.certainty == Certainty::NotDone
}

/// Returns whether `code` means that a node serves no request of this client.
pub(crate) fn rejects_client(code: ErrorCode) -> bool {
    use ErrorCode::{Unauthenticated, UnsupportedVersion, WrongCluster};
    matches!(code, Unauthenticated | UnsupportedVersion | WrongCluster)
}

/// Returns whether `code` is a permanent error, so that a retry is pointless.
pub(crate) fn is_permanent(code: ErrorCode) -> bool {
    let is_retryable = is_node_failure(code) || code == ErrorCode::NotLeader;
    !is_retryable && code != ErrorCode::TooManyRequests
}

/// Returns whether `code` is a temporary failure of one node, so that another node may succeed.
fn is_node_failure(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::Unavailable
            | ErrorCode::Timeout
            | ErrorCode::LeadershipLost
            | ErrorCode::ShuttingDown
    )
}
