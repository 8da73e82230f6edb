//! The client of the `capacity` profile, and the data that the cluster has acknowledged to it.
//!
//! It makes one call at a time, through the production client core. It writes in sessions, so that
//! an outcome is unknown only if a full cluster refuses the retry of a write.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::Error;
use client::core::{Call, Micros, Output, SessionKey, Ticket};
use protocol::{Condition, Consistency, KeyRange, Operation, Origin, Request, Response, Wait};

use crate::sim::client::{Client, CoreEvent};
use crate::sim::context::Context;
use crate::sim::profile::capacity::DataShape;
use crate::sim::random::Random;

/// The prefix of the records and of the consumer's position.
const PREFIX: &str = "fill/";
const RECORDS: &str = "fill/r";
const POSITION: &str = "fill/position";
const LOCK: &str = "consumer";
const CONSUMED_RECORDS: usize = 4;
const SESSION_TTL_MS: u64 = 600_000;
const TIMEOUT_US: u64 = 60_000_000;

/// The calls of a cycle, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Precedes the first cycle.
    OpenWriter,
    CreatePosition,
    /// Repeats until the cluster is full.
    Fill,
    /// Reads one page, and repeats until the last one.
    Verify,
    /// Like `Fill`, for any space that a restart has freed.
    TopUp,
    OpenConsumer,
    Lock,
    StorePosition,
    /// Deletes records and stores the position, in one transaction.
    Consume,
    CloseConsumer,
    Drain,
    Compact,
}

pub(super) struct Records {
    random: Random,
    stored: BTreeMap<Bytes, Bytes>,
    /// The records of the write in flight.
    batch: Vec<(Bytes, Bytes)>,
    /// The writes whose outcome is unknown. The next verification finds each whole or not at all.
    uncertain: Vec<Vec<(Bytes, Bytes)>>,
    /// The records that the pages of the current verification have returned.
    read: Vec<(Bytes, Bytes)>,
    last_number: u64,
    ticket: Option<Ticket>,
    writer: Option<SessionKey>,
    consumer: Option<SessionKey>,
    token: u64,
    drained_revision: u64,
}

impl Records {
    pub(super) fn new(random: Random) -> Records {
        Records {
            random,
            stored: BTreeMap::new(),
            batch: Vec::new(),
            uncertain: Vec::new(),
            read: Vec::new(),
            last_number: 0,
            ticket: None,
            writer: None,
            consumer: None,
            token: 0,
            drained_revision: 0,
        }
    }

    /// The number of acknowledged records.
    pub(super) fn len(&self) -> usize {
        self.stored.len()
    }

    /// Starts the call of `step`, unless a call is in flight.
    pub(super) fn submit(
        &mut self,
        step: Step,
        shape: DataShape,
        process: &mut Client,
        ctx: &mut Context,
    ) {
        if self.ticket.is_some() {
            return;
        }
        let (now, deadline) = (Micros(ctx.now_us()), Micros(ctx.now_us() + TIMEOUT_US));
        let (core, origin) = (process.core(ctx), Origin::NONE);
        let position = || Operation::put(POSITION, format!("{:020}", now.0));
        let transaction = |operations| Request::Transaction { origin, operations };
        let (session, request) = match step {
            Step::OpenWriter | Step::OpenConsumer => {
                let (session, ticket) =
                    core.open_session(now, SESSION_TTL_MS, LOCK.into(), deadline);
                let role =
                    if step == Step::OpenWriter { &mut self.writer } else { &mut self.consumer };
                (*role, self.ticket) = (Some(session), Some(ticket));
                return;
            }
            Step::CloseConsumer => {
                self.ticket = self.consumer.take().map(|it| core.close_session(now, it, deadline));
                return;
            }
            Step::CreatePosition => (self.writer, transaction(vec![position()])),
            Step::Fill | Step::TopUp => {
                self.batch = (0..shape.batch_size).map(|_| self.new_record(shape)).collect();
                let puts =
                    self.batch.iter().cloned().map(|(key, value)| Operation::put(key, value));
                (self.writer, transaction(puts.collect()))
            }
            Step::Verify => (None, self.next_page()),
            Step::Lock => {
                let name = LOCK.into();
                (self.consumer, Request::LockAcquire { origin, name, wait: Wait::Forever })
            }
            Step::StorePosition => (self.consumer, transaction(vec![position()])),
            Step::Consume => {
                let deletes = self.stored.keys().take(CONSUMED_RECORDS).cloned();
                let fence = Operation::Require(Condition::holds(LOCK, self.token));
                let operations =
                    [fence, position()].into_iter().chain(deletes.map(Operation::delete));
                (self.consumer, transaction(operations.collect()))
            }
            Step::Drain => {
                (self.writer, Request::DeleteRange { origin, range: KeyRange::prefix(PREFIX) })
            }
            Step::Compact => (None, Request::Compact { revision: self.drained_revision }),
        };
        self.ticket =
            Some(core.submit(now, Call { session, ..Call::to_leader(request, deadline) }));
    }

    /// Returns the result of the call in flight, once it has ended.
    pub(super) fn take_result(&mut self, process: &mut Client) -> Option<Result<Response, Error>> {
        process.take_events().into_iter().find_map(|event| match event {
            CoreEvent::Call(Output::Done { ticket, result }) => {
                self.ticket.take_if(|awaited| *awaited == ticket).map(|_| result)
            }
            CoreEvent::Call(_) | CoreEvent::Watch(_) => None,
        })
    }

    /// Records that the last write of records has an unknown outcome.
    pub(super) fn doubt_batch(&mut self) {
        self.uncertain.push(std::mem::take(&mut self.batch));
    }

    /// Checks and records the response to `step`, and returns the next step.
    pub(super) fn acknowledge(&mut self, step: Step, response: Response) -> Result<Step, String> {
        Ok(match (step, response) {
            (Step::OpenWriter | Step::Compact, _) => Step::CreatePosition,
            (Step::CreatePosition, Response::Transaction { .. }) => Step::Fill,
            (Step::Fill | Step::TopUp, Response::Transaction { .. }) => {
                self.stored.extend(self.batch.drain(..));
                step
            }
            (Step::Verify, Response::Range { items, more, .. }) => {
                self.read.extend(items.into_iter().map(|found| (found.key, found.item.value)));
                if more {
                    return Ok(Step::Verify);
                }
                for batch in self.uncertain.drain(..) {
                    if batch.iter().any(|record| self.read.contains(record)) {
                        self.stored.extend(batch);
                    }
                }
                if std::mem::take(&mut self.read).into_iter().ne(self.stored.clone()) {
                    return Err("the stored records differ from the acknowledged ones".to_owned());
                }
                Step::TopUp
            }
            (Step::OpenConsumer, _) => Step::Lock,
            (Step::Lock, Response::LockGranted { token }) => {
                self.token = token;
                Step::StorePosition
            }
            (Step::StorePosition, Response::Transaction { .. }) => Step::Consume,
            (Step::Consume, Response::Transaction { .. }) => {
                for _ in 0..CONSUMED_RECORDS {
                    self.stored.pop_first();
                }
                Step::CloseConsumer
            }
            (Step::CloseConsumer, _) => Step::Drain,
            (Step::Drain, Response::Deleted { revision, deleted })
                if deleted == self.stored.len() as u64 + 1 =>
            {
                self.stored.clear();
                self.drained_revision = revision;
                Step::Compact
            }
            (_, response) => return Err(format!("{step:?} returns {response:?}")),
        })
    }

    fn new_record(&mut self, shape: DataShape) -> (Bytes, Bytes) {
        self.last_number += 1;
        let mut key = RECORDS.as_bytes().to_vec();
        if shape.key_bytes <= 16 {
            key.extend(self.last_number.to_le_bytes().into_iter().rev());
        }
        let mut value = Vec::new();
        for (bytes, length) in [(&mut key, shape.key_bytes), (&mut value, shape.value_bytes)] {
            while bytes.len() < length {
                bytes.extend(self.random.number().to_le_bytes());
            }
            bytes.truncate(length);
        }
        (key.into(), value.into())
    }

    fn next_page(&self) -> Request {
        let mut range = KeyRange::prefix(RECORDS);
        if let Some((last, _)) = self.read.last() {
            range.start = [last, &[0][..]].concat().into();
        }
        Request::Range { consistency: Consistency::Linearizable, range, limit: 0, keys_only: false }
    }
}
