//! A worker drives one connection with a fixed number of request slots.
//!
//! The worker finds the leader, fills its slots with requests from a [`Job`], and reconnects when
//! it loses the leader. After an error that indicates a leader change, the worker waits for its
//! outstanding responses before it disconnects. After a broken connection or a request timeout, it
//! disconnects immediately, and all requests in flight have an unknown outcome.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use client::{Reply, Tls};
use protocol::{ErrorCode, Response};
use tokio::sync::Notify;
use tokio::time::{Sleep, sleep, timeout};

use crate::clock::Clock;
use crate::directory::Directory;
use crate::error::{Error, Failure};
use crate::job::{Done, Job, Next};
use crate::link::{self, Found, Link};
use crate::options::Target;
use crate::pending::{Entry, Pending, Ticket};

/// Timer interval while a worker is idle, backing off or draining, in nanoseconds.
const LOOK_SOON_NS: u64 = 20_000_000;
/// Longest timer interval while a worker waits for responses or the pacer, in nanoseconds. The
/// interval is long because there can be thousands of workers.
const LOOK_LATE_NS: u64 = 1_000_000_000;
/// Timeout for connecting to one node, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay after a failed connection attempt.
const RETRY_AFTER: Duration = Duration::from_millis(10);
/// How long a worker keeps trying to make its first connection, in nanoseconds.
const PATIENCE_NS: u64 = 10_000_000_000;
/// How long a worker waits for outstanding responses before it leaves a former leader, in
/// nanoseconds.
const LEAVE_NS: u64 = 500_000_000;
/// Backoff after a retryable error that specifies no retry delay, in milliseconds.
const REST_MS: u32 = 10;

/// Configuration and counters shared by all workers of a run.
#[derive(Debug)]
pub struct Shared {
    /// The clock for all timestamps of the run.
    pub clock: Clock,
    /// The system under test.
    pub target: Target,
    /// The endpoints and the last known leader.
    pub directory: Directory,
    /// The client's TLS configuration, if TLS is enabled.
    pub tls: Option<Tls>,
    /// Request timeout in nanoseconds.
    pub timeout_ns: u64,
    /// Number of operations completed in all phases of the run.
    pub ops: AtomicU64,
    /// Number of reconnections, summed over workers.
    pub reconnects: AtomicU64,
}

/// Runs jobs on a connection to the leader, and reconnects as needed.
pub struct Lane {
    shared: Arc<Shared>,
    /// The pacer's wake-up signal, set only in an open loop. An open loop sends requests on
    /// schedule and ignores backoff.
    wake: Option<Arc<Notify>>,
    link: Option<Box<dyn Link>>,
    /// The address of the most recently connected node.
    addr: String,
    node: u64,
    is_first: bool,
    pending: Pending,
    free: Vec<u32>,
    resting: Vec<u32>,
    replies: Vec<Reply>,
    leaving_since: Option<u64>,
    paused_until: u64,
    look: Pin<Box<Sleep>>,
    look_ns: u64,
}

impl Lane {
    /// Creates an unconnected worker with `inflight` request slots. In an open loop, `wake` signals
    /// that an operation is due.
    pub fn new(shared: Arc<Shared>, wake: Option<Arc<Notify>>, inflight: u32) -> Lane {
        Lane {
            shared,
            wake,
            link: None,
            addr: String::new(),
            node: 0,
            is_first: true,
            pending: Pending::default(),
            free: (0..inflight).rev().collect(),
            resting: Vec::new(),
            replies: Vec::new(),
            leaving_since: None,
            paused_until: 0,
            look: Box::pin(sleep(Duration::ZERO)),
            look_ns: 0,
        }
    }

    /// Runs `job` to completion.
    ///
    /// # Errors
    /// Fails if the first connection finds no leader. After that, the worker keeps reconnecting
    /// until the job finishes.
    pub async fn run(&mut self, job: &mut impl Job) -> Result<(), Error> {
        loop {
            if self.pending.is_empty() && job.is_over(self.shared.clock.now_ns()) {
                return Ok(());
            }
            if self.link.is_none() && !self.connect(|now| job.is_over(now)).await? {
                return Ok(());
            }
            let now = self.shared.clock.now_ns();
            self.submit(job, now);
            self.plan_look(now);
            let waited = self.wait().await;
            let now = self.shared.clock.now_ns();
            self.take_replies(job, now);
            match waited {
                Err(error) => self.lose(job, "disconnected", &error.to_string()),
                Ok(()) => self.leave_if_due(job, now),
            }
        }
    }

    /// Connects in advance, so that connection setup is not measured.
    ///
    /// # Errors
    /// Fails if no leader can be found.
    pub async fn open(&mut self) -> Result<(), Error> {
        self.connect(|_| false).await.map(drop)
    }

    /// Connects to the leader. Returns `false` if the job finishes before a connection succeeds.
    async fn connect(&mut self, is_over: impl Fn(u64) -> bool) -> Result<bool, Error> {
        let began = self.shared.clock.now_ns();
        loop {
            let addr = self.shared.directory.candidate();
            let problem = match self.try_connect(&addr).await {
                Ok(()) => return Ok(true),
                Err(problem) => problem,
            };
            let now = self.shared.clock.now_ns();
            if is_over(now) {
                return Ok(false);
            }
            if self.is_first && now - began > PATIENCE_NS {
                let endpoints = self.shared.directory.endpoints();
                return Err(Error::Unreachable { endpoints, problem });
            }
        }
    }

    /// Connects to `addr` if that node is the leader, and updates the leader cache with the
    /// outcome.
    async fn try_connect(&mut self, addr: &str) -> Result<(), String> {
        let directory = &self.shared.directory;
        let connect = link::connect(self.shared.target, addr, self.shared.tls.as_ref());
        let problem = match timeout(CONNECT_TIMEOUT, Box::pin(connect)).await {
            Ok(Ok(Found::Leader(link))) => {
                directory.learn(addr);
                self.adopt(link, addr);
                return Ok(());
            }
            Ok(Ok(Found::Follower(Some(leader)))) if leader != addr => {
                directory.learn(&leader);
                return Err(format!("{addr} says that {leader} leads"));
            }
            Ok(Ok(Found::Follower(_))) => format!("{addr} does not lead, and names no leader"),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("{addr} does not answer"),
        };
        directory.forget(addr);
        sleep(RETRY_AFTER).await;
        Err(problem)
    }

    fn adopt(&mut self, link: Box<dyn Link>, addr: &str) {
        if !self.is_first {
            self.shared.reconnects.fetch_add(1, Ordering::Relaxed);
        }
        self.is_first = false;
        self.leaving_since = None;
        addr.clone_into(&mut self.addr);
        self.node = link.node();
        self.link = Some(link);
    }

    /// Queues due keep-alives, then a request for each free slot.
    fn submit(&mut self, job: &mut impl Job, now: u64) {
        let Some(link) = self.link.as_deref_mut() else { return };
        if self.leaving_since.is_some() || now < self.paused_until {
            return;
        }
        let limit = link.inflight_max();
        while self.pending.len() < limit
            && let Some((slot, id)) = job.upkeep(now, link)
        {
            let entry = Entry { ticket: Ticket::Upkeep(slot), start_ns: now, sent_ns: now };
            self.pending.insert(id, entry);
        }
        while self.pending.len() < limit
            && let Some(slot) = self.free.pop()
        {
            match job.next(slot, now, link) {
                Next::Sent { id, start_ns } => {
                    let entry = Entry { ticket: Ticket::Slot(slot), start_ns, sent_ns: now };
                    self.pending.insert(id, entry);
                }
                Next::Rest => self.resting.push(slot),
                Next::AllRest => {
                    self.free.push(slot);
                    break;
                }
            }
        }
        self.free.append(&mut self.resting);
    }

    /// Arms the timer, unless it is already set to fire early enough.
    fn plan_look(&mut self, now: u64) {
        let is_idle = self.pending.is_empty() && self.wake.is_none();
        let after_ns = if is_idle || self.leaving_since.is_some() || now < self.paused_until {
            LOOK_SOON_NS
        } else {
            (self.shared.timeout_ns / 10).clamp(LOOK_SOON_NS, LOOK_LATE_NS)
        };
        if self.look.is_elapsed() || now + after_ns < self.look_ns {
            self.look.set(sleep(Duration::from_nanos(after_ns)));
            self.look_ns = now + after_ns;
        }
    }

    /// Sends the queued requests, and waits for replies, a pacer wake-up or the timer.
    async fn wait(&mut self) -> io::Result<()> {
        let Some(link) = &mut self.link else { return Ok(()) };
        let mut woken = pin!(self.wake.as_deref().map(Notify::notified));
        poll_fn(|cx| {
            let is_ready = link.poll_exchange(cx, &mut self.replies)?.is_ready()
                || woken.as_mut().as_pin_mut().is_some_and(|woken| woken.poll(cx).is_ready())
                || self.look.as_mut().poll(cx).is_ready();
            if is_ready { Poll::Ready(Ok(())) } else { Poll::Pending }
        })
        .await
    }

    fn take_replies(&mut self, job: &mut impl Job, now: u64) {
        let mut replies = std::mem::take(&mut self.replies);
        let mut ops = 0;
        for Reply { request_id, response } in replies.drain(..) {
            let result = if let Response::Error(error) = &response {
                self.react(error, now);
                Err(Failure::refused(error))
            } else {
                Ok(response)
            };
            if let Some(entry) = self.pending.remove(request_id) {
                ops += self.finish(job, entry, now, result);
            }
        }
        self.replies = replies;
        self.shared.ops.fetch_add(ops, Ordering::Relaxed);
    }

    fn finish(
        &mut self,
        job: &mut impl Job,
        entry: Entry,
        end_ns: u64,
        result: Result<Response, Failure>,
    ) -> u64 {
        let Entry { ticket, start_ns, sent_ns } = entry;
        match ticket {
            Ticket::Slot(slot) => {
                self.free.push(slot);
                job.finished(Done { slot, start_ns, sent_ns, end_ns, node: self.node, result })
            }
            Ticket::Upkeep(slot) => {
                job.kept_up(slot, result);
                0
            }
        }
    }

    /// Starts draining the connection or backs off, depending on the error code.
    fn react(&mut self, error: &protocol::Error, now: u64) {
        if means_leave(error.code) {
            self.shared.directory.forget(&self.addr);
            if let Some(leader) = &error.leader {
                self.shared.directory.learn(&leader.addr);
            }
            self.leaving_since.get_or_insert(now);
        } else if means_rest(error.code) && self.wake.is_none() {
            let rest_ms = error.retry_after_ms.unwrap_or(REST_MS);
            self.paused_until = now + u64::from(rest_ms) * 1_000_000;
        }
    }

    /// Closes the connection once draining has finished or the oldest request has timed out.
    fn leave_if_due(&mut self, job: &mut impl Job, now: u64) {
        if let Some(since) = self.leaving_since {
            if self.pending.is_empty() || now - since > LEAVE_NS {
                self.lose(job, "disconnected", "left a node that does not lead");
            }
        } else if let Some(sent) = self.pending.oldest_sent_ns()
            && now - sent > self.shared.timeout_ns
        {
            self.lose(job, "no_answer", "the answer did not come in time");
        }
    }

    /// Closes the connection, and fails every request in flight with an unknown outcome.
    fn lose(&mut self, job: &mut impl Job, code: &str, message: &str) {
        let now = self.shared.clock.now_ns();
        if self.leaving_since.is_none() {
            self.shared.directory.forget(&self.addr);
        }
        let mut ops = 0;
        while let Some(entry) = self.pending.pop() {
            ops += self.finish(job, entry, now, Err(Failure::lost(code, message)));
        }
        self.shared.ops.fetch_add(ops, Ordering::Relaxed);
        self.link = None;
    }
}

/// Whether the error calls for retrying on another node.
fn means_leave(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotLeader
            | ErrorCode::Unavailable
            | ErrorCode::LeadershipLost
            | ErrorCode::ShuttingDown
            | ErrorCode::Timeout
    )
}

/// Whether the error calls for retrying on the same node after a delay.
fn means_rest(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::TooManyRequests | ErrorCode::ResourceExhausted | ErrorCode::Internal)
}
