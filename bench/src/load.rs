//! The key-value job: puts, gets, range reads and mixes of them.

use std::sync::Arc;

use bytes::Bytes;
use protocol::{Consistency, Expect, KeyRange, Origin, Request, Response};
use tests::history::{Op, Reply};

use crate::error::Failure;
use crate::job::{Done, Job, Next};
use crate::link::Link;
use crate::material::{Values, key, unique_value};
use crate::mix::{Access, Mix};
use crate::options::{OpKind, Plan};
use crate::pace::Pace;
use crate::random::Random;
use crate::scribe::{Asked, Scribe, Told};
use crate::tally::Meter;

/// Generates one worker's key-value operations.
#[derive(Debug)]
pub struct Load {
    op: OpKind,
    keys: u64,
    mix: Arc<Mix>,
    /// The follow-up action of each slot, taken when its response arrives.
    sequels: Vec<Sequel>,
    pace: Pace,
    random: Random,
    values: Arc<Values>,
    /// The key number and scheduled start of each read-modify-write operation that still needs its
    /// write.
    unwritten: Vec<(u64, u64)>,
    meter: Meter,
    recorded: Option<Recorded>,
}

#[derive(Debug, Clone, Copy)]
enum Sequel {
    None,
    NoteInserted,
    /// Writes the key that was just read, as the second half of a read-modify-write operation.
    Write(u64),
}

/// Additional state of a job that records a history.
#[derive(Debug)]
struct Recorded {
    scribe: Scribe,
    value_bytes: usize,
    /// The key index and invocation of each slot's operation in flight.
    asked: Vec<Option<(usize, Asked)>>,
    /// The last value that this worker observed for each key, used as the expected value of a
    /// compare-and-set.
    seen: Vec<Option<String>>,
}

impl Load {
    /// Creates the job for worker number `worker`, without history recording.
    pub fn new(
        plan: &Plan,
        lane: u32,
        pace: Pace,
        meter: Meter,
        mix: Arc<Mix>,
        values: Arc<Values>,
    ) -> Load {
        Load {
            op: plan.op,
            keys: plan.keys,
            mix,
            sequels: vec![Sequel::None; plan.inflight as usize],
            pace,
            random: Random::new(plan.seed, u64::from(lane)),
            values,
            unwritten: Vec::new(),
            meter,
            recorded: None,
        }
    }

    /// Enables history recording for every operation of this job.
    #[must_use]
    pub fn recorded(self, plan: &Plan, scribe: Scribe) -> Load {
        let recorded = Recorded {
            scribe,
            value_bytes: plan.value_bytes,
            asked: vec![None; plan.inflight as usize],
            seen: vec![None; usize::try_from(self.keys).expect("a history's keys fit in memory")],
        };
        Load { recorded: Some(recorded), ..self }
    }

    /// Counts scheduled operations that never started as errors, and returns the recorder.
    pub fn finish(self) -> Option<Scribe> {
        self.meter.tally().add_errors("never_started", self.pace.unstarted());
        self.recorded.map(|recorded| recorded.scribe)
    }

    fn submit(&mut self, slot: u32, access: Access, link: &mut dyn Link) -> u64 {
        self.sequels[slot as usize] = match access {
            Access::Get(_) | Access::Put(_) | Access::Range(..) => Sequel::None,
            Access::Insert(_) => Sequel::NoteInserted,
            Access::Modify(index) => Sequel::Write(index),
        };
        match access {
            Access::Get(index) | Access::Modify(index) => link.submit_get(&key(index)),
            Access::Put(index) | Access::Insert(index) => {
                link.submit_put(&key(index), self.values.draw(&mut self.random))
            }
            Access::Range(index, limit) => link.submit(&range(index, limit)),
        }
    }
}

impl Job for Load {
    fn next(&mut self, slot: u32, now: u64, link: &mut dyn Link) -> Next {
        if let Some((index, start_ns)) = self.unwritten.pop() {
            return Next::Sent { id: self.submit(slot, Access::Put(index), link), start_ns };
        }
        let Some(start_ns) = self.pace.take(now) else { return Next::AllRest };
        let id = if let Some(recorded) = &mut self.recorded {
            let index = self.random.below(self.keys);
            link.submit(&recorded.ask(slot, index, &key(index), self.op, &mut self.random))
        } else {
            let access = self.mix.draw(&mut self.random);
            self.submit(slot, access, link)
        };
        Next::Sent { id, start_ns }
    }

    fn finished(&mut self, done: Done) -> u64 {
        let Done { slot, start_ns, end_ns, .. } = done;
        match (self.sequels[slot as usize], &done.result) {
            (Sequel::None, _) | (_, Err(_)) => {}
            (Sequel::NoteInserted, Ok(_)) => self.mix.note_inserted(),
            (Sequel::Write(index), Ok(_)) => {
                self.unwritten.push((index, start_ns));
                return 0;
            }
        }
        let counts = self.pace.counts(start_ns, end_ns);
        match &done.result {
            Ok(response) if counts => {
                self.meter.done(start_ns, end_ns);
                if let Response::Range { items, .. } = response {
                    self.meter.tally().items += items.len() as u64;
                }
            }
            Err(failure) if counts => self.meter.tally().failed(&failure.code, failure.is_unknown),
            Ok(_) | Err(_) => {}
        }
        let ops = u64::from(done.result.is_ok());
        if let Some(recorded) = &mut self.recorded {
            recorded.tell(done);
        }
        ops
    }

    fn is_over(&self, now: u64) -> bool {
        self.pace.is_over(now) && (self.unwritten.is_empty() || self.pace.is_given_up(now))
    }
}

impl Recorded {
    /// Chooses and records the next operation of `slot`, and returns its request. Every written
    /// value is unique.
    fn ask(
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
        let asked = self.scribe.ask(slot, key, |client, seq| {
            let value = unique_value(client, seq, value_bytes);
            match draw {
                0..4 => Op::Put { value },
                4..7 => Op::Get,
                7..9 => Op::Cas { expect, value },
                _ => Op::Del,
            }
        });
        let request = request(&asked.op, key);
        self.asked[slot as usize] = Some((index, asked));
        request
    }

    fn tell(&mut self, done: Done) {
        let Done { slot, sent_ns, end_ns, node, result, .. } = done;
        let (index, asked) =
            self.asked[slot as usize].take().expect("the slot has an operation in flight");
        let (reply, revision) = match result.and_then(|response| reply(&asked.op, response)) {
            Ok((reply, revision)) => (Ok(reply), Some(revision)),
            Err(failure) => (Err(failure), None),
        };
        if let Ok(reply) = &reply {
            note(&mut self.seen[index], &asked.op, reply);
        }
        let told = Told { reply, revision, node, call_ns: sent_ns, return_ns: end_ns };
        self.scribe.tell(asked, told);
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

/// Builds the request for a recorded operation. The request has no session, so no retry happens
/// that the history does not show.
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

/// Converts a response to a history reply and its revision.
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
fn note(seen: &mut Option<String>, op: &Op, reply: &Reply) {
    match (op, reply) {
        (Op::Put { value }, _) | (Op::Cas { value, .. }, Reply::Cas { swapped: true }) => {
            *seen = Some(value.clone());
        }
        (_, Reply::Get { value }) => seen.clone_from(value),
        (Op::Del, _) => *seen = None,
        _ => {}
    }
}
