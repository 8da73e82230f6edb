//! A worker drives one connection with a fixed number of request slots, each of which holds at most
//! one request in flight.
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

use self::job::{Completed, Job, Next};
use self::leader_cache::LeaderCache;
use self::pending::{Entry, Pending, Purpose};
use crate::clock::Clock;
use crate::error::{Error, Failure};
use crate::targets::{self, Connected, Link, Target};

pub mod job;
pub mod leader_cache;
mod pending;

/// Shortest interval of a worker's timer, in nanoseconds. Used while the worker is idle, is backing
/// off, or is waiting for its last responses before it disconnects.
const TIMER_NS_MIN: u64 = 20_000_000;
/// Longest interval of a worker's timer, in nanoseconds. Applies while the worker waits for
/// responses or for its next open-loop operation. The interval is long because there can be
/// thousands of workers.
const TIMER_NS_MAX: u64 = 1_000_000_000;
/// Timeout for connecting to one node, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay after a failed connection attempt.
const RETRY_AFTER: Duration = Duration::from_millis(10);
/// How long a worker keeps trying to make its first connection, in nanoseconds.
const FIRST_CONNECT_TIMEOUT_NS: u64 = 10_000_000_000;
/// How long a worker waits for outstanding responses before it disconnects from a former leader, in
/// nanoseconds.
const DRAIN_TIMEOUT_NS: u64 = 500_000_000;
/// Backoff after a retryable error that specifies no retry delay, in milliseconds.
const BACKOFF_MS: u32 = 10;

/// Configuration and counters shared by all workers of a run.
#[derive(Debug)]
pub struct Shared {
    /// The clock for all timestamps of the run.
    pub clock: Clock,
    /// The system under test.
    pub target: Target,
    /// The endpoints and the last known leader.
    pub leader_cache: LeaderCache,
    /// The client's TLS configuration, if TLS is enabled.
    pub tls: Option<Tls>,
    /// Request timeout in nanoseconds.
    pub timeout_ns: u64,
    /// Number of operations completed in all phases of the run.
    pub ops: AtomicU64,
    /// Number of reconnections, summed over workers.
    pub reconnects: AtomicU64,
}

impl Shared {
    /// Starts the clock of a run.
    pub fn new(
        target: Target,
        endpoints: Vec<String>,
        tls: Option<Tls>,
        timeout_ns: u64,
    ) -> Shared {
        let (clock, leader_cache) = (Clock::start(), LeaderCache::new(endpoints));
        let (ops, reconnects) = Default::default();
        Shared { clock, target, leader_cache, tls, timeout_ns, ops, reconnects }
    }
}

/// Runs jobs on a connection to the leader, and reconnects as needed.
pub struct Worker {
    shared: Arc<Shared>,
    /// Signals that a scheduled operation is due. `None` in a closed loop. A worker that has this
    /// signal sends requests on schedule and ignores backoff.
    wake: Option<Arc<Notify>>,
    link: Option<Box<dyn Link>>,
    /// The address of the most recently connected node.
    addr: String,
    node: u64,
    is_first: bool,
    pending: Pending,
    free: Vec<u32>,
    idle: Vec<u32>,
    replies: Vec<Reply>,
    draining_since: Option<u64>,
    paused_until: u64,
    timer: Pin<Box<Sleep>>,
    timer_ns: u64,
}

impl Worker {
    /// Creates an unconnected worker with `inflight` request slots. In an open loop, `wake` signals
    /// that an operation is due.
    pub fn new(shared: Arc<Shared>, wake: Option<Arc<Notify>>, inflight: u32) -> Worker {
        Worker {
            shared,
            wake,
            link: None,
            addr: String::new(),
            node: 0,
            is_first: true,
            pending: Pending::default(),
            free: (0..inflight).rev().collect(),
            idle: Vec::new(),
            replies: Vec::new(),
            draining_since: None,
            paused_until: 0,
            timer: Box::pin(sleep(Duration::ZERO)),
            timer_ns: 0,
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
            self.arm_timer(now);
            let waited = self.wait().await;
            let now = self.shared.clock.now_ns();
            self.take_replies(job, now);
            match waited {
                Err(error) => self.disconnect(job, "disconnected", &error.to_string()),
                Ok(()) => self.disconnect_if_due(job, now),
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
            let addr = self.shared.leader_cache.candidate();
            let problem = match self.try_connect(&addr).await {
                Ok(()) => return Ok(true),
                Err(problem) => problem,
            };
            let now = self.shared.clock.now_ns();
            if is_over(now) {
                return Ok(false);
            }
            if self.is_first && now - began > FIRST_CONNECT_TIMEOUT_NS {
                let endpoints = self.shared.leader_cache.endpoints();
                return Err(Error::Unreachable { endpoints, problem });
            }
        }
    }

    /// Connects to `addr` if that node is the leader, and updates the leader cache with the
    /// outcome.
    async fn try_connect(&mut self, addr: &str) -> Result<(), String> {
        let leader_cache = &self.shared.leader_cache;
        let connect = targets::connect(self.shared.target, addr, self.shared.tls.as_ref());
        let problem = match timeout(CONNECT_TIMEOUT, Box::pin(connect)).await {
            Ok(Ok(Connected::Leader(link))) => {
                leader_cache.set_leader(addr);
                self.set_link(link, addr);
                return Ok(());
            }
            Ok(Ok(Connected::Follower(Some(leader)))) if leader != addr => {
                leader_cache.set_leader(&leader);
                return Err(format!("{addr} reports {leader} as the leader"));
            }
            Ok(Ok(Connected::Follower(_))) => {
                format!("{addr} is not the leader, and does not name one")
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("{addr} does not respond"),
        };
        leader_cache.invalidate(addr);
        sleep(RETRY_AFTER).await;
        Err(problem)
    }

    fn set_link(&mut self, link: Box<dyn Link>, addr: &str) {
        if !self.is_first {
            self.shared.reconnects.fetch_add(1, Ordering::Relaxed);
        }
        self.is_first = false;
        self.draining_since = None;
        addr.clone_into(&mut self.addr);
        self.node = link.node();
        self.link = Some(link);
    }

    /// Queues requests on the connection, up to the limit on requests in flight. Session
    /// keep-alives that are due go first, then the job's operations. Queues nothing while the
    /// worker is backing off or is about to disconnect.
    fn submit(&mut self, job: &mut impl Job, now: u64) {
        let Some(link) = self.link.as_deref_mut() else { return };
        if self.draining_since.is_some() || now < self.paused_until {
            return;
        }
        let limit = link.inflight_max();
        while self.pending.len() < limit
            && let Some((slot, id)) = job.submit_keep_alive(now, link)
        {
            let entry = Entry { purpose: Purpose::KeepAlive(slot), start_ns: now, sent_ns: now };
            self.pending.insert(id, entry);
        }
        while self.pending.len() < limit
            && let Some(slot) = self.free.pop()
        {
            match job.next(slot, now, link) {
                Next::Sent { id, start_ns } => {
                    let entry = Entry { purpose: Purpose::Slot(slot), start_ns, sent_ns: now };
                    self.pending.insert(id, entry);
                }
                Next::Idle => self.idle.push(slot),
                Next::AllIdle => {
                    self.free.push(slot);
                    break;
                }
            }
        }
        self.free.append(&mut self.idle);
    }

    /// Arms the timer that wakes the worker to check for timeouts and new work. Keeps the current
    /// timer if it will fire at least as early as a new one would.
    fn arm_timer(&mut self, now: u64) {
        let is_idle = self.pending.is_empty() && self.wake.is_none();
        let after_ns = if is_idle || self.draining_since.is_some() || now < self.paused_until {
            TIMER_NS_MIN
        } else {
            (self.shared.timeout_ns / 10).clamp(TIMER_NS_MIN, TIMER_NS_MAX)
        };
        if self.timer.is_elapsed() || now + after_ns < self.timer_ns {
            self.timer.set(sleep(Duration::from_nanos(after_ns)));
            self.timer_ns = now + after_ns;
        }
    }

    /// Sends the queued requests, and waits until replies arrive, an open-loop operation is due, or
    /// the timer fires.
    async fn wait(&mut self) -> io::Result<()> {
        let Some(link) = &mut self.link else { return Ok(()) };
        let mut woken = pin!(self.wake.as_deref().map(Notify::notified));
        poll_fn(|cx| {
            let is_ready = link.poll_exchange(cx, &mut self.replies)?.is_ready()
                || woken.as_mut().as_pin_mut().is_some_and(|woken| woken.poll(cx).is_ready())
                || self.timer.as_mut().poll(cx).is_ready();
            if is_ready { Poll::Ready(Ok(())) } else { Poll::Pending }
        })
        .await
    }

    fn take_replies(&mut self, job: &mut impl Job, now: u64) {
        let mut replies = std::mem::take(&mut self.replies);
        let mut ops = 0;
        for Reply { request_id, response } in replies.drain(..) {
            let result = if let Response::Error(error) = &response {
                self.handle_error(error, now);
                Err(Failure::rejected(error))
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
        let Entry { purpose, start_ns, sent_ns } = entry;
        match purpose {
            Purpose::Slot(slot) => {
                self.free.push(slot);
                job.finished(Completed { slot, start_ns, sent_ns, end_ns, node: self.node, result })
            }
            Purpose::KeepAlive(slot) => {
                job.keep_alive_finished(slot, result);
                0
            }
        }
    }

    /// Reacts to an error response. If the leader may have changed, the worker stops sending and
    /// prepares to reconnect. If the node is overloaded, a closed-loop worker backs off.
    fn handle_error(&mut self, error: &protocol::Error, now: u64) {
        if requires_reconnect(error.code) {
            self.shared.leader_cache.invalidate(&self.addr);
            if let Some(leader) = &error.leader {
                self.shared.leader_cache.set_leader(&leader.addr);
            }
            self.draining_since.get_or_insert(now);
        } else if requires_backoff(error.code) && self.wake.is_none() {
            let backoff_ms = error.retry_after_ms.unwrap_or(BACKOFF_MS);
            self.paused_until = now + u64::from(backoff_ms) * 1_000_000;
        }
    }

    /// Closes the connection in two cases. Either the node may have lost leadership and the wait
    /// for its last responses is over, or the oldest request has timed out.
    fn disconnect_if_due(&mut self, job: &mut impl Job, now: u64) {
        if let Some(since) = self.draining_since {
            if self.pending.is_empty() || now - since > DRAIN_TIMEOUT_NS {
                self.disconnect(
                    job,
                    "disconnected",
                    "disconnected from a node that is not the leader",
                );
            }
        } else if let Some(sent) = self.pending.oldest_sent_ns()
            && now - sent > self.shared.timeout_ns
        {
            self.disconnect(job, "no_answer", "timed out waiting for the response");
        }
    }

    /// Closes the connection, and fails every request in flight with an unknown outcome.
    fn disconnect(&mut self, job: &mut impl Job, code: &str, message: &str) {
        let now = self.shared.clock.now_ns();
        if self.draining_since.is_none() {
            self.shared.leader_cache.invalidate(&self.addr);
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
fn requires_reconnect(code: ErrorCode) -> bool {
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
fn requires_backoff(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::TooManyRequests | ErrorCode::ResourceExhausted | ErrorCode::Internal)
}
