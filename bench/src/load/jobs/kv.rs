//! The key-value job: puts, gets, range reads, conditional updates and mixes of them.

use std::sync::Arc;

use bytes::Bytes;
use checker::history::{Op, Reply};
use protocol::{Consistency, Expect, KeyRange, OperationResult, Origin, Request, Response};

use crate::error::Failure;
use crate::load::counters::Meter;
use crate::load::data::{Values, key, unique_value};
use crate::load::mix::{Access, Mix};
use crate::load::plan::{OpKind, Plan};
use crate::load::random::Random;
use crate::load::recorder::{Completion, Invocation, Recorder};
use crate::load::revisions::Revisions;
use crate::load::schedule::Schedule;
use crate::load::worker::job::{Completed, Job, Next};
use crate::targets::Link;

/// Generates one worker's key-value operations.
#[derive(Debug)]
pub struct KvJob {
    op: OpKind,
    keys: u64,
    mix: Arc<Mix>,
    /// What to do when the response to each request in flight arrives. Indexed by the worker's
    /// request slot, which holds one request at a time.
    follow_ups: Vec<FollowUp>,
    schedule: Schedule,
    random: Random,
    values: Arc<Values>,
    revisions: Arc<Revisions>,
    /// The unsent writes of operations that have read their key, each with the operation's
    /// scheduled start.
    pending_writes: Vec<(Access, u64)>,
    meter: Meter,
    recording: Option<Recording>,
}

#[derive(Debug, Clone, Copy)]
enum FollowUp {
    None,
    RecordInsert,
    /// Writes the key that was just read, as the second half of a read-modify-write operation.
    Write(u64),
    /// Records the key's mod revision, and retries the conditional update after a conflict.
    RetryOnConflict(u64),
}

/// Additional state of a job that records a history.
#[derive(Debug)]
struct Recording {
    recorder: Recorder,
    value_bytes: usize,
    /// The key number and the unfinished history record of each operation in flight. Indexed by the
    /// worker's request slot, which holds one request at a time.
    invocations: Vec<Option<(usize, Invocation)>>,
    /// The last value that this worker observed for each key, used as the expected value of a
    /// compare-and-set.
    seen: Vec<Option<String>>,
}

impl KvJob {
    /// Creates the job for worker number `worker`, without history recording.
    pub fn new(
        plan: &Plan,
        worker: u32,
        schedule: Schedule,
        meter: Meter,
        mix: Arc<Mix>,
        values: Arc<Values>,
        revisions: Arc<Revisions>,
    ) -> KvJob {
        KvJob {
            op: plan.op,
            keys: plan.keys,
            mix,
            follow_ups: vec![FollowUp::None; plan.inflight as usize],
            schedule,
            random: Random::new(plan.seed, u64::from(worker)),
            values,
            revisions,
            pending_writes: Vec::new(),
            meter,
            recording: None,
        }
    }

    /// Enables history recording for every operation of this job.
    #[must_use]
    pub fn with_recorder(self, plan: &Plan, recorder: Recorder) -> KvJob {
        let recording = Recording {
            recorder,
            value_bytes: plan.value_bytes,
            invocations: vec![None; plan.inflight as usize],
            seen: vec![None; usize::try_from(self.keys).expect("a history's keys fit in memory")],
        };
        KvJob { recording: Some(recording), ..self }
    }

    /// Ends the job and returns its history recorder, if any. Each scheduled operation that never
    /// started counts as an error.
    pub fn finish(self) -> Option<Recorder> {
        self.meter.counters().add_errors("never_started", self.schedule.unstarted());
        self.recording.map(|recording| recording.recorder)
    }

    fn submit(&mut self, slot: u32, access: Access, link: &mut dyn Link) -> u64 {
        self.follow_ups[slot as usize] = match access {
            Access::Get(_) | Access::Put(_) | Access::Range(..) | Access::Append => FollowUp::None,
            Access::Insert(_) => FollowUp::RecordInsert,
            Access::Modify(index) => FollowUp::Write(index),
            Access::Txn(index) => FollowUp::RetryOnConflict(index),
        };
        match access {
            Access::Get(index) | Access::Modify(index) => link.submit_get(&key(index)),
            Access::Put(index) | Access::Insert(index) => {
                link.submit_put(&key(index), self.values.draw(&mut self.random))
            }
            Access::Append => unreachable!("the plan allows appends only through a library"),
            Access::Range(index, limit) => link.submit(&range(index, limit)),
            Access::Txn(index) => {
                let value = self.values.draw(&mut self.random);
                link.submit_txn(&key(index), self.revisions.get(index), value)
            }
        }
    }
}

impl Job for KvJob {
    fn next(&mut self, slot: u32, now: u64, link: &mut dyn Link) -> Next {
        if let Some((access, start_ns)) = self.pending_writes.pop() {
            return Next::Sent { id: self.submit(slot, access, link), start_ns };
        }
        let Some(start_ns) = self.schedule.take(now) else { return Next::AllIdle };
        let id = if let Some(recording) = &mut self.recording {
            let index = self.random.below(self.keys);
            link.submit(&recording.invoke(slot, index, &key(index), self.op, &mut self.random))
        } else {
            let access = self.mix.draw(&mut self.random);
            self.submit(slot, access, link)
        };
        Next::Sent { id, start_ns }
    }

    fn finished(&mut self, mut done: Completed) -> u64 {
        let Completed { slot, start_ns, end_ns, .. } = done;
        let counts = self.schedule.counts(start_ns, end_ns);
        match (self.follow_ups[slot as usize], &done.result) {
            (FollowUp::None, _) | (_, Err(_)) => {}
            (FollowUp::RecordInsert, Ok(_)) => self.mix.record_insert(),
            (FollowUp::Write(index), Ok(_)) => {
                self.pending_writes.push((Access::Put(index), start_ns));
                return 0;
            }
            (FollowUp::RetryOnConflict(index), Ok(response)) => match txn_outcome(response) {
                Some((is_written, mod_revision)) => {
                    self.revisions.set(index, mod_revision);
                    if !is_written {
                        self.meter.counters().conflicts += u64::from(counts);
                        self.pending_writes.push((Access::Txn(index), start_ns));
                        return 0;
                    }
                }
                None => done.result = Err(Failure::unexpected(response)),
            },
        }
        self.meter.record(&self.schedule, start_ns, end_ns, done.result.as_ref().err());
        if counts && let Ok(Response::Range { items, .. }) = &done.result {
            self.meter.counters().items += items.len() as u64;
        }
        let ops = u64::from(done.result.is_ok());
        if let Some(recording) = &mut self.recording {
            recording.complete(done);
        }
        ops
    }

    fn is_over(&self, now: u64) -> bool {
        self.schedule.is_over(now)
            && (self.pending_writes.is_empty() || self.schedule.is_past_deadline(now))
    }
}

impl Recording {
    /// Chooses the next operation for request slot `slot`, begins its history record, and returns
    /// its request. Every written value is unique.
    fn invoke(
        &mut self,
        slot: u32,
        index: u64,
        key: &[u8],
        kind: OpKind,
        random: &mut Random,
    ) -> Request {
        let value_bytes = self.value_bytes;
        let draw = if kind == OpKind::Put {
            0
        } else if kind == OpKind::Get {
            4
        } else {
            random.below(10)
        };
        let index = usize::try_from(index).expect("a history's keys fit in memory");
        let expect = self.seen[index].clone();
        let invocation = self.recorder.invoke(slot, key, |client, seq| {
            let value = unique_value(client, seq, value_bytes);
            match draw {
                0..4 => Op::Put { value },
                4..7 => Op::Get,
                7..9 => Op::Cas { expect, value },
                _ => Op::Del,
            }
        });
        let request = request(&invocation.op, key);
        self.invocations[slot as usize] = Some((index, invocation));
        request
    }

    fn complete(&mut self, done: Completed) {
        let Completed { slot, sent_ns, end_ns, node, result, .. } = done;
        let (index, invocation) =
            self.invocations[slot as usize].take().expect("the slot has an operation in flight");
        let (reply, revision) = match result.and_then(|response| reply(&invocation.op, response)) {
            Ok((reply, revision)) => (Ok(reply), Some(revision)),
            Err(failure) => (Err(failure), None),
        };
        if let Ok(reply) = &reply {
            update_seen(&mut self.seen[index], &invocation.op, reply);
        }
        let completion = Completion { reply, revision, node, call_ns: sent_ns, return_ns: end_ns };
        self.recorder.complete(invocation, completion);
    }
}

/// Builds a range read of `limit` keys. The range has an explicit end, because etcd would otherwise
/// count all later keys.
fn range(index: u64, limit: u32) -> Request {
    let bound = |index| Bytes::copy_from_slice(&key(index));
    let (start, end) = (bound(index), (limit > 0).then(|| bound(index + u64::from(limit))));
    Request::Range {
        consistency: Consistency::Linearizable,
        range: KeyRange { start, end },
        limit,
        keys_only: false,
    }
}

/// Returns whether a conditional update wrote its key, and the key's mod revision afterward.
/// Returns `None` if `response` does not belong to a conditional update.
fn txn_outcome(response: &Response) -> Option<(bool, u64)> {
    if let Response::CompareAndSet { swapped, mod_revision, .. } = response {
        return Some((*swapped, *mod_revision));
    }
    let Response::Transaction { revision, results } = response else { return None };
    let [OperationResult::If { held, results }] = &results[..] else { return None };
    match (held, &results[..]) {
        (true, _) => Some((true, *revision)),
        (false, [OperationResult::Read { items, .. }]) => {
            Some((false, items.first().map_or(0, |found| found.item.mod_revision)))
        }
        (false, _) => None,
    }
}

/// Builds the request for a recorded operation. The request has no session and is never retried, so
/// the history shows every attempt.
fn request(op: &Op, key: &[u8]) -> Request {
    let key = Bytes::copy_from_slice(key);
    let origin = Origin::NONE;
    match op {
        Op::Put { value } => Request::Put { origin, key, value: value.clone().into() },
        Op::Get => Request::Get { consistency: Consistency::Linearizable, key },
        Op::Del => Request::Delete { origin, key },
        Op::Cas { expect, value } => {
            let expect = expect.clone().map_or(Expect::Absent, |text| Expect::Value(text.into()));
            Request::CompareAndSet { origin, key, expect, value: Some(value.clone().into()) }
        }
        Op::Lock(_) | Op::Unlock { .. } | Op::Txn { .. } => unreachable!("operations on keys only"),
    }
}

/// Converts a server response to the form that the history records. Also returns the response's
/// revision.
fn reply(op: &Op, response: Response) -> Result<(Reply, u64), Failure> {
    match (op, response) {
        (Op::Put { .. }, Response::Put { revision }) => Ok((Reply::Put, revision)),
        (Op::Get, Response::Get { revision, item }) => {
            let value = item.map(|item| String::from_utf8_lossy(&item.value).into_owned());
            Ok((Reply::Get { value }, revision))
        }
        (Op::Del, Response::Deleted { revision, deleted }) => {
            Ok((Reply::Del { deleted }, revision))
        }
        (Op::Cas { .. }, Response::CompareAndSet { revision, swapped, .. }) => {
            Ok((Reply::Cas { swapped }, revision))
        }
        (_, other) => Err(Failure::unexpected(&other)),
    }
}

/// Updates the last observed value of a key, if `op` and its reply determine the value.
fn update_seen(seen: &mut Option<String>, op: &Op, reply: &Reply) {
    match (op, reply) {
        (Op::Put { value }, _) | (Op::Cas { value, .. }, Reply::Cas { swapped: true }) => {
            *seen = Some(value.clone());
        }
        (_, Reply::Get { value }) => seen.clone_from(value),
        (Op::Del, _) => *seen = None,
        _ => {}
    }
}
