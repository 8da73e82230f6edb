//! The driver and the checker of the `capacity` profile: full is a normal state.
//!
//! A client fills the disks or the memory of three nodes, drains them, and fills them with data of
//! another shape, ten times. While the cluster is full, members restart or are replaced. The
//! checks, in addition to those of every run:
//!
//! - A drained cluster accepts at least 90% of the data that it accepted when it was new.
//! - Every member catches up under the limit, and the cluster returns all acknowledged data.
//! - At the limit, a consumer opens a session, takes a new lock, stores its position and deletes
//!   records.
//! - Keys, sessions and locks stay within the memory limit.

use client::Error;
use protocol::{Certainty, ErrorCode, Response};

use self::members::Disturbance;
use self::records::{Records, Step};
use super::client::Client;
use super::context::Context;
use super::node::Node;
use super::operator::MachineAction;
use super::profile::capacity::{CapacityPlan, Resource};
use super::random::Random;

mod members;
mod records;

/// Interval between two steps of the driver, in microseconds.
pub const TICK_US: u64 = 10_000;
/// The pause after a refused write, in microseconds.
const RETRY_US: u64 = 100_000;
/// A cluster that has refused every write for this long counts as full, in microseconds.
const FULL_AFTER_US: u64 = 2_000_000;
/// How long a drained cluster may refuse the data that it must accept, in microseconds.
const RELIEF_US_MAX: u64 = 20_000_000;
/// How long the members may take to recover from a disturbance, in microseconds.
const RECOVERY_US_MAX: u64 = 60_000_000;
const ACCEPTED_PERCENT_MIN: usize = 90;

/// Runs the cycles of the `capacity` profile.
pub struct Capacity {
    plan: CapacityPlan,
    random: Random,
    records: Records,
    cycle: usize,
    /// The client's current or next call.
    step: Step,
    /// What happens to the members before that call.
    disturbance: Option<Disturbance>,
    /// The number of records that the new cluster has accepted.
    new_records: usize,
    /// When the last call succeeded, or the last disturbance ended.
    progress_us: u64,
    /// The earliest time of the next call.
    next_us: u64,
}

impl Capacity {
    /// Creates the driver, before any node has started.
    pub fn new(plan: CapacityPlan, mut random: Random) -> Capacity {
        Capacity {
            plan,
            records: Records::new(random.split()),
            random,
            cycle: 0,
            step: Step::OpenWriter,
            disturbance: None,
            new_records: 0,
            progress_us: 0,
            next_us: 0,
        }
    }

    /// Whether all cycles have ended.
    pub fn is_done(&self) -> bool {
        self.cycle == CapacityPlan::CYCLES
    }

    /// Checks the nodes, and takes the next step. The caller must carry out the returned action.
    pub fn tick(
        &mut self,
        nodes: &mut [Node],
        process: &mut Client,
        ctx: &mut Context,
    ) -> Option<MachineAction> {
        self.advance(nodes, process, ctx).unwrap_or_else(|reason| {
            let (cycle, shape) = (self.cycle + 1, self.plan.shape(self.cycle));
            let (resource, nodes) = (self.plan.resource, members::describe(nodes));
            let fault = format!("{resource:?} cycle {cycle} with {shape:?}: {reason}; {nodes}");
            ctx.oracle.fail(|| fault);
            None
        })
    }

    fn advance(
        &mut self,
        nodes: &mut [Node],
        process: &mut Client,
        ctx: &mut Context,
    ) -> Result<Option<MachineAction>, String> {
        self.apply_limit(nodes)?;
        let now_us = ctx.now_us();
        if let Some(disturbance) = &mut self.disturbance {
            if now_us > self.progress_us + RECOVERY_US_MAX {
                return Err(format!("{disturbance:?} does not end"));
            }
            let action = disturbance.advance(nodes, &mut self.random, ctx);
            if disturbance.has_ended() {
                (self.disturbance, self.progress_us) = (None, now_us);
            }
            return Ok(action);
        }
        if let Some(result) = self.records.take_result(process) {
            ctx.note(&[self.step as u64], || {
                format!("{:?}: {:?}", self.step, result.as_ref().err())
            });
            self.step = self.step_after(result, ctx)?;
        }
        if !self.is_done() && self.disturbance.is_none() && now_us >= self.next_us {
            self.records.submit(self.step, self.plan.shape(self.cycle), process, ctx);
        }
        Ok(None)
    }

    /// Limits every disk, including a new one, or checks the size of every state.
    fn apply_limit(&self, nodes: &[Node]) -> Result<(), String> {
        for node in nodes {
            match (self.plan.resource, node.replica()) {
                (Resource::Disk, _) => node.disk().set_capacity(Some(CapacityPlan::DISK_BYTES)),
                (Resource::Memory, None) => {}
                (Resource::Memory, Some(replica)) => {
                    // The history may exceed its share by a second of writes. A real node has a
                    // reserve for that, which is 64 times this limit.
                    let usage = replica.state().read().memory_bytes();
                    let bytes = usage.keys + usage.other;
                    if bytes > CapacityPlan::MEMORY_BYTES {
                        return Err(format!("the state of node {} has {bytes} bytes", node.id()));
                    }
                }
            }
        }
        Ok(())
    }

    fn step_after(
        &mut self,
        result: Result<Response, Error>,
        ctx: &mut Context,
    ) -> Result<Step, String> {
        let response = match result {
            Ok(response) => response,
            Err(error) if error.code() == ErrorCode::ResourceExhausted => {
                return self.step_after_refusal(&error, ctx);
            }
            Err(error) => return Err(format!("{:?} fails: {error}", self.step)),
        };
        self.progress_us = ctx.now_us();
        let next = self.records.acknowledge(self.step, response)?;
        if self.step == Step::Compact {
            ctx.counters.count_op("cycle", "completed");
            self.cycle += 1;
        }
        Ok(next)
    }

    fn step_after_refusal(&mut self, error: &Error, ctx: &mut Context) -> Result<Step, String> {
        let refused_us = ctx.now_us() - self.progress_us;
        let (stored, required) = (self.records.len(), self.required_records());
        self.next_us = ctx.now_us() + RETRY_US;
        let is_short = match self.step {
            Step::CreatePosition | Step::Fill => stored < required,
            Step::TopUp => false,
            Step::OpenWriter
            | Step::Verify
            | Step::OpenConsumer
            | Step::Lock
            | Step::StorePosition
            | Step::Consume
            | Step::CloseConsumer
            | Step::Drain
            | Step::Compact => return Err(format!("{:?} is refused: {error}", self.step)),
        };
        if error.certainty() == Certainty::Unknown && self.step != Step::CreatePosition {
            self.records.doubt_batch();
            if self.step == Step::TopUp {
                return Ok(Step::Verify);
            }
        }
        if is_short && refused_us >= RELIEF_US_MAX {
            let new = self.new_records;
            return Err(format!(
                "the drained cluster accepts only {stored} records, and must accept {required}; \
                 when new, it accepted {new} of the first shape: {error}"
            ));
        }
        if is_short || refused_us < FULL_AFTER_US {
            return Ok(self.step);
        }
        if self.step == Step::TopUp {
            return Ok(Step::OpenConsumer);
        }
        ctx.note(&[stored as u64], || {
            format!("cycle {}: full at {stored} records", self.cycle + 1)
        });
        if self.cycle == 0 {
            self.new_records = stored;
        }
        (self.disturbance, self.progress_us) = (Some(Disturbance::of(self.cycle)), ctx.now_us());
        Ok(Step::Verify)
    }

    /// The number of records that the current cycle must store.
    fn required_records(&self) -> usize {
        let is_reference = CapacityPlan::is_reference(self.cycle);
        let share = (self.new_records * ACCEPTED_PERCENT_MIN).div_ceil(100);
        // Any shape fills a fair part of the limit.
        let floor = 25 * self.plan.shape(self.cycle).batch_size;
        if is_reference { share.max(floor) } else { floor }
    }
}
