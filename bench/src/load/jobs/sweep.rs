//! A sweep: a job that deletes, writes or reads every key once, and retries each key's request
//! until it succeeds.

use std::sync::Arc;

use checker::history::{Op, Reply};
use protocol::{Origin, Request, Response};

use crate::error::{Error, Failure};
use crate::load::data::{Values, key};
use crate::load::random::Random;
use crate::load::recorder::{Completion, Invocation, Recorder};
use crate::load::revisions::Revisions;
use crate::load::worker::job::{Completed, Job, Next};
use crate::targets::Link;

/// The pass over all keys fails if no request succeeds for this many seconds.
const STUCK_SECONDS: u64 = 30;

/// The operation that a sweep (one pass over all keys) applies to each key.
#[derive(Debug, Clone)]
pub enum Action {
    /// Deletes the key.
    Delete,
    /// Writes a random value to the key.
    Put(Arc<Values>, Random),
    /// Reads the key and records the read in the history.
    Get(Recorder),
    /// Reads the key and records its mod revision.
    GetRevision(Arc<Revisions>),
}

/// One worker's share of a pass that writes, reads or deletes every key once.
#[derive(Debug)]
pub struct Sweep {
    action: Action,
    next: u64,
    step: usize,
    keys: u64,
    /// Keys whose request failed and must be retried.
    retries: Vec<u64>,
    /// The key number of each request in flight, with its unfinished history record if the request
    /// is recorded. Indexed by the worker's request slot, which holds one request at a time.
    in_flight: Vec<Option<(u64, Option<Invocation>)>>,
    progress_ns: u64,
    last_error: String,
    is_stuck: bool,
}

impl Sweep {
    /// Creates one worker's share of a pass over all keys. The worker handles the key numbers
    /// `worker`, `worker + workers` and so on, below `keys`. `now` is in nanoseconds.
    pub fn new(
        action: Action,
        keys: u64,
        worker: u32,
        workers: u32,
        inflight: u32,
        now: u64,
    ) -> Sweep {
        Sweep {
            action,
            next: u64::from(worker),
            step: workers as usize,
            keys,
            retries: Vec::new(),
            in_flight: vec![None; inflight as usize],
            progress_ns: now,
            last_error: "none".to_owned(),
            is_stuck: false,
        }
    }

    /// Checks that this worker has processed all of its keys.
    ///
    /// # Errors
    /// Fails if no request succeeded for 30 seconds.
    pub fn finish(self) -> Result<(), Error> {
        let what = match self.action {
            Action::Delete => "deleting the keys",
            Action::Put(..) => "writing the keys",
            Action::Get(_) | Action::GetRevision(_) => "reading the keys",
        };
        if self.is_stuck || self.has_keys_left() {
            return Err(Error::Stuck { what, seconds: STUCK_SECONDS, problem: self.last_error });
        }
        Ok(())
    }

    fn has_keys_left(&self) -> bool {
        !self.retries.is_empty() || self.next < self.keys
    }

    fn is_stuck(&self, now: u64) -> bool {
        now.saturating_sub(self.progress_ns) > STUCK_SECONDS * 1_000_000_000
    }

    fn take_index(&mut self) -> Option<u64> {
        if let Some(index) = self.retries.pop() {
            return Some(index);
        }
        let index = self.next;
        (index < self.keys).then(|| {
            self.next += self.step as u64;
            index
        })
    }
}

impl Job for Sweep {
    fn next(&mut self, slot: u32, now: u64, link: &mut dyn Link) -> Next {
        if self.is_stuck(now) {
            self.is_stuck = true;
            return Next::AllIdle;
        }
        let Some(index) = self.take_index() else { return Next::AllIdle };
        let key = key(index);
        let mut invocation = None;
        let id = match &mut self.action {
            Action::Delete => {
                let key = bytes::Bytes::copy_from_slice(&key);
                link.submit(&Request::Delete { origin: Origin::NONE, key })
            }
            Action::Put(values, random) => link.submit_put(&key, values.draw(random)),
            Action::Get(recorder) => {
                invocation = Some(recorder.invoke(slot, &key, |_, _| Op::Get));
                link.submit_get(&key)
            }
            Action::GetRevision(_) => link.submit_get(&key),
        };
        self.in_flight[slot as usize] = Some((index, invocation));
        Next::Sent { id, start_ns: now }
    }

    fn finished(&mut self, done: Completed) -> u64 {
        let Completed { slot, sent_ns, end_ns, node, result, .. } = done;
        let (index, invocation) =
            self.in_flight[slot as usize].take().expect("the slot has a request in flight");
        let answer = match result {
            Ok(Response::Put { .. } | Response::Deleted { .. }) => Ok((Reply::Put, None)),
            Ok(Response::Get { revision, item }) => {
                if let (Action::GetRevision(revisions), Some(item)) = (&self.action, &item) {
                    revisions.set(index, item.mod_revision);
                }
                let value = item.map(|item| String::from_utf8_lossy(&item.value).into_owned());
                Ok((Reply::Get { value }, Some(revision)))
            }
            Ok(other) => Err(Failure::unexpected(&other)),
            Err(failure) => Err(failure),
        };
        match &answer {
            Ok(_) => self.progress_ns = end_ns,
            Err(failure) => {
                self.last_error = format!("{}: {}", failure.code, failure.message);
                self.retries.push(index);
            }
        }
        let is_done = answer.is_ok();
        if let (Action::Get(recorder), Some(invocation)) = (&self.action, invocation) {
            let revision = answer.as_ref().ok().and_then(|(_, revision)| *revision);
            let reply = answer.map(|(reply, _)| reply);
            recorder.complete(
                invocation,
                Completion { reply, revision, node, call_ns: sent_ns, return_ns: end_ns },
            );
        }
        u64::from(is_done)
    }

    fn is_over(&self, now: u64) -> bool {
        self.is_stuck || self.is_stuck(now) || !self.has_keys_left()
    }
}
