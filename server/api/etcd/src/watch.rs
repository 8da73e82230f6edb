//! The Watch service: many watches on one bidirectional gRPC stream.
//!
//! Each gRPC stream has its own service connection, and each watch is a
//! [local watch](WatchPolicy::Local) on it. The stream does work only while the transport asks
//! for the next response. A slow client therefore stops the reading of its events, which stay in
//! the history until the client catches up or they are compacted.
//!
//! Invariants:
//! - Requests are handled one at a time. A progress response thus never speaks for a watch that
//!   was created after the service computed it.
//! - A response has whole revisions, unless it is marked as a fragment. The fragments of one
//!   response are adjacent.
//! - A watch ends with a response that says why, or together with the stream and its status.

use std::collections::{BTreeMap, VecDeque};
use std::future::pending;

use etcd_api::watch_request::RequestUnion;
use etcd_api::{WatchCreateRequest, WatchRequest, WatchResponse};
use futures_util::{StreamExt, stream};
use protocol::{Error, ErrorCode};
use service::{EventPage, Handle, Op, OpResult, Output, WatchOpened, WatchPolicy};
use tokio::task::yield_now;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

#[cfg(feature = "simulated")]
pub(crate) use self::events::encode as encode_events;
pub(crate) use self::events::key_value;
use self::watcher::Watcher;
use crate::call::Call;
use crate::errors;
use crate::message::{Encoded, Requests, Responses};
use crate::status::{Code, Status};

mod events;
mod watcher;

/// The watch ID of a rejected watch, and of a progress response for all watches.
const NO_WATCH_ID: i64 = -1;
/// The number of watches per stream above which a compacted watch is forgotten at once, instead of
/// being kept until the client cancels it. The memory budget covers only running watches, and some
/// clients never cancel an ended watch.
const WATCHERS_WITH_ENDED_MAX: usize = 64;
/// A stream yields to other tasks after this many steps without a response.
const YIELD_STEPS: u64 = 16;

const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// Serves `Watch.Watch`.
pub(crate) async fn watch(
    call: Call,
    requests: Requests<WatchRequest>,
) -> Result<Responses<Encoded<WatchResponse>>, Status> {
    let stream = WatchStream::new(call, requests);
    Ok(Box::pin(stream::try_unfold(Box::new(stream), async |mut stream| {
        let response = stream.next_response().await?;
        Ok(Some((response, stream)))
    })))
}

/// The state of one gRPC stream.
struct WatchStream {
    call: Call,
    /// The client's requests. `None` after the client has closed its side of the stream; the
    /// watches continue to run.
    requests: Option<Requests<WatchRequest>>,
    /// The connection to the service. It is opened only for the first watch, because a client that
    /// may not connect must get the error as that watch's cancel reason.
    handle: Option<Handle>,
    /// The operation whose reply must arrive before the next request is read.
    pending: Option<Pending>,
    /// The ID of the last submitted operation. The service identifies a watch by the ID of the
    /// operation that opened the watch.
    last_op: u64,
    /// The watches by operation ID.
    watchers: BTreeMap<u64, Watcher>,
    /// The operation ID of each watch ID.
    ops: BTreeMap<i64, u64>,
    /// The lowest watch ID that may be assigned automatically.
    next_watch_id: i64,
    /// The timer for periodic progress notifications. `None` until a watch requests such
    /// notifications.
    ticker: Option<Interval>,
    /// The total size of the events of incomplete revisions that the watchers hold.
    buffered_bytes: usize,
    responses: VecDeque<Encoded<WatchResponse>>,
    /// The size of the fragments in `responses`.
    fragment_bytes: usize,
}

/// An operation that the service has not answered yet.
enum Pending {
    Create(Watcher),
    RequestedProgress,
    PeriodicProgress,
}

impl WatchStream {
    fn new(call: Call, requests: Requests<WatchRequest>) -> WatchStream {
        WatchStream {
            call,
            requests: Some(requests),
            handle: None,
            pending: None,
            last_op: 0,
            watchers: BTreeMap::new(),
            ops: BTreeMap::new(),
            next_watch_id: 0,
            ticker: None,
            buffered_bytes: 0,
            responses: VecDeque::new(),
            fragment_bytes: 0,
        }
    }

    /// Handles requests, timer ticks and the service's output until there is a response.
    async fn next_response(&mut self) -> Result<Encoded<WatchResponse>, Status> {
        let mut steps = 0_u64;
        loop {
            if let Some(response) = self.responses.pop_front() {
                if self.fragment_bytes > 0 {
                    self.fragment_bytes = self.fragment_bytes.saturating_sub(response.len());
                    self.account();
                }
                return Ok(response);
            }
            // Yield regularly, so that requests and pages that need no response do not starve other
            // tasks.
            steps += 1;
            if steps.is_multiple_of(YIELD_STEPS) {
                yield_now().await;
            }
            let may_submit =
                self.pending.is_none() && self.handle.as_ref().is_none_or(Handle::has_capacity);
            let request = self.requests.as_mut().filter(|_| may_submit).map(StreamExt::next);
            let tick = self.ticker.as_mut().filter(|_| may_submit).map(Interval::tick);
            tokio::select! {
                // A steady flow of events must not keep a cancellation waiting.
                biased;
                request = or_never(request) => match request {
                    Some(request) => self.handle_request(request?).await?,
                    None => self.requests = None,
                },
                _ = or_never(tick) => self.request_progress(Pending::PeriodicProgress),
                output = or_never(self.handle.as_mut().map(Handle::next)) => {
                    self.handle_output(output)?;
                }
            }
        }
    }

    async fn handle_request(&mut self, request: WatchRequest) -> Result<(), Status> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => return self.create(create).await,
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => {
                self.request_progress(Pending::RequestedProgress);
            }
            None => {}
        }
        Ok(())
    }

    fn handle_output(&mut self, output: Output) -> Result<(), Status> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "other outputs need no response")]
        match output {
            Output::Events { id, page } => self.deliver(id, &page),
            Output::Value { id, value: OpResult::WatchOpened(opened), .. } => {
                self.created(id, opened);
            }
            Output::Progress { revision, .. } => self.report_progress(revision),
            Output::Reply { result: Err(error), .. } => return self.create_failed(error),
            Output::WatchFailed { id, error } if error.code == ErrorCode::Compacted => {
                let previous = self.watchers.get(&id).is_some_and(|it| it.wants_previous);
                self.compacted(id, self.call.service().oldest_watch_start(previous));
            }
            Output::WatchFailed { id, error }
                if error.code == ErrorCode::TooManyRequests && self.is_oversized(id) =>
            {
                self.skip_oversized(id);
            }
            Output::WatchFailed { error, .. } | Output::Closed(error) => {
                return Err(interrupted(error));
            }
            _ => {}
        }
        Ok(())
    }

    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), Status> {
        if request.start_revision < 0 {
            self.reject(errors::COMPACTED.message());
            return Ok(());
        }
        if let Err(status) = self.authenticate().await {
            return self.reject_with(status);
        }
        let (watcher, watch) = Watcher::new(&request);
        if watch.range.end.as_ref().is_some_and(|end| *end <= watch.range.start) {
            self.reject(EMPTY_RANGE);
        } else if request.watch_id != 0 && self.ops.contains_key(&request.watch_id) {
            self.reject(DUPLICATE_ID);
        } else {
            self.submit(Op::Watch(watch, WatchPolicy::Local));
            self.pending = Some(Pending::Create(watcher));
        }
        Ok(())
    }

    /// Checks the client's credentials, and connects to the service if necessary.
    async fn authenticate(&mut self) -> Result<(), Status> {
        self.call.require_user().await?;
        if self.handle.is_none() {
            self.handle = Some(self.call.open().await?);
        }
        Ok(())
    }

    fn created(&mut self, op: u64, opened: WatchOpened) {
        let Some(Pending::Create(mut watcher)) = self.pending.take() else {
            unreachable!("only a create request opens a watch")
        };
        if watcher.id == 0 {
            while self.ops.contains_key(&self.next_watch_id) {
                self.next_watch_id += 1;
            }
            watcher.id = self.next_watch_id;
            self.next_watch_id += 1;
        }
        watcher.open(opened);
        if watcher.wants_progress && self.ticker.is_none() {
            let period = self.call.options().watch_progress_interval;
            let ticker = self.ticker.insert(interval_at(Instant::now() + period, period));
            ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        }
        let response = self.response(watcher.id, opened.revision);
        self.send(&WatchResponse { created: true, ..response });
        self.ops.insert(watcher.id, op);
        self.watchers.insert(op, watcher);
    }

    fn create_failed(&mut self, error: Error) -> Result<(), Status> {
        self.pending = None;
        if error.code == ErrorCode::PermissionDenied {
            self.reject_with(error.into())
        } else if error.code == ErrorCode::TooLarge {
            self.reject(&error.message);
            Ok(())
        } else {
            Err(interrupted(error))
        }
    }

    /// Rejects a create request because of the client's credentials or permissions. Any other
    /// error ends the stream.
    fn reject_with(&mut self, status: Status) -> Result<(), Status> {
        let code = status.code();
        if !matches!(code, Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument) {
            return Err(status);
        }
        self.reject(&status.to_string());
        Ok(())
    }

    fn reject(&mut self, reason: &str) {
        let response = self.response(NO_WATCH_ID, self.call.service().revision());
        let cancel_reason = reason.to_owned();
        self.send(&WatchResponse { created: true, canceled: true, cancel_reason, ..response });
    }

    fn cancel(&mut self, watch_id: i64) {
        let Some(op) = self.ops.remove(&watch_id) else { return };
        self.update_watcher(op, Watcher::end);
        self.watchers.remove(&op);
        self.submit(Op::CancelWatch { stream: op });
        let response = self.response(watch_id, self.call.service().revision());
        self.send(&WatchResponse { canceled: true, ..response });
    }

    /// Ends a watch whose next events are compacted. As in etcd, the watch ID stays in use until
    /// the client cancels the watch, and the response header has no revision.
    fn compacted(&mut self, op: u64, oldest_start: u64) {
        let Some(watch_id) = self.update_watcher(op, Watcher::end) else { return };
        if self.watchers.len() > WATCHERS_WITH_ENDED_MAX {
            self.watchers.remove(&op);
            self.ops.remove(&watch_id);
        }
        let compact_revision = oldest_start.cast_signed();
        let response = self.response(watch_id, 0);
        self.send(&WatchResponse { canceled: true, compact_revision, ..response });
    }

    /// Whether the incomplete revision of a watch takes more than half of the client memory.
    fn is_oversized(&self, op: u64) -> bool {
        let bytes = self.watchers.get(&op).map_or(0, Watcher::buffered_bytes);
        bytes as u64 > self.call.service().client_bytes_max() / 2
    }

    /// Reports a revision that does not fit in memory as compacted, so that the client lists its
    /// keys again. After any other error, the client would retry that revision forever.
    fn skip_oversized(&mut self, op: u64) {
        let revision = self.watchers[&op].revision();
        tracing::warn!(
            revision,
            "canceled an etcd watch as compacted, because the events of one revision do not fit \
             in the client memory; delete smaller ranges, or raise --client-bytes-max, or the \
             memory limit if the node is short of memory"
        );
        self.compacted(op, revision + 1);
    }

    fn deliver(&mut self, op: u64, page: &EventPage) {
        // Send no progress notification while an operation is pending, because a pending progress
        // response may have an older revision than this page.
        let may_notify = self.pending.is_none();
        let batch = self.update_watcher(op, |watcher| watcher.receive(page, may_notify));
        let Some(batch) = batch.flatten() else { return };
        let head = self.response(batch.watch_id, batch.revision);
        if batch.may_fragment {
            let bytes_max = self.call.options().message_bytes_max();
            self.responses.extend(events::fragments(head, batch.events, bytes_max));
            // The transport takes one response at a time, and charges only that one.
            self.fragment_bytes = self.responses.iter().map(Encoded::len).sum();
        } else {
            self.responses.push_back(events::response(&head, batch.events));
        }
    }

    fn request_progress(&mut self, pending: Pending) {
        if !self.watchers.is_empty() {
            self.submit(Op::Progress(WatchPolicy::Local));
            self.pending = Some(pending);
        }
    }

    /// Sends progress responses, now that all watches have delivered their events up to `revision`.
    fn report_progress(&mut self, revision: u64) {
        let watch_ids: Vec<i64> = if let Some(Pending::PeriodicProgress) = self.pending.take() {
            let watchers = self.watchers.values_mut();
            watchers.filter_map(|it| it.end_interval(revision).then_some(it.id)).collect()
        } else if self.watchers.values().all(|watcher| watcher.is_active_at(revision)) {
            vec![NO_WATCH_ID]
        } else {
            // Send no response unless every watch is active at `revision`. Clients apply a progress
            // response to all their watches, and would move a watch that starts in the future back
            // to `revision`. etcd does not answer in that case either.
            Vec::new()
        };
        for watch_id in watch_ids {
            self.send(&self.response(watch_id, revision));
        }
    }

    /// Runs `update` on the watcher of operation `op`, if that watcher exists. Then charges the
    /// watcher's buffered events to the node's memory budget.
    fn update_watcher<R>(&mut self, op: u64, update: impl FnOnce(&mut Watcher) -> R) -> Option<R> {
        let watcher = self.watchers.get_mut(&op)?;
        let before = watcher.buffered_bytes();
        let result = update(watcher);
        if watcher.buffered_bytes() != before {
            self.buffered_bytes = self.buffered_bytes - before + watcher.buffered_bytes();
            self.account();
        }
        Some(result)
    }

    fn account(&mut self) {
        if let Some(handle) = &mut self.handle {
            handle.set_buffered_bytes(self.buffered_bytes + self.fragment_bytes);
        }
    }

    fn submit(&mut self, op: Op) {
        self.last_op += 1;
        let handle = self.handle.as_mut().expect("the first watch has opened the connection");
        handle.submit_accepted(self.last_op, op);
    }

    fn response(&self, watch_id: i64, revision: u64) -> WatchResponse {
        WatchResponse { header: self.call.header(revision), watch_id, ..WatchResponse::default() }
    }

    fn send(&mut self, response: &WatchResponse) {
        self.responses.push_back(events::response(response, Vec::new()));
    }
}

/// The status that ends a stream whose watches cannot continue on this connection.
///
/// The code is always `Unavailable`, so that the client reconnects and resumes its watches. If a
/// permission was revoked, the client then gets the denial as a cancel reason. Go clients would
/// hide the reason if a running watch were canceled instead.
fn interrupted(error: Error) -> Status {
    let status = Status::from(error);
    Status::new(Code::Unavailable, status.message().to_owned())
}

/// Awaits `future`, or waits forever if there is none.
async fn or_never<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}
