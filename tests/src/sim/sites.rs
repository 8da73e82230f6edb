//! The workload and the checker of the `sites` profile: stale reads under a staleness bound, and
//! leader priorities.
//!
//! A write can be acknowledged as soon as any node has applied it. A stale read must therefore see
//! every revision that some node had applied more than the bound before the read.

use std::sync::Arc;

use protocol::{BulkRequest, Consistency, Request, Response};
use service::{Op, OpResult, Service};

use super::context::Context;
use super::random::Random;
use super::service_client::ServiceClient;

/// The longest pause between two stale reads of one process, in microseconds.
const PAUSE_US_MAX: u64 = 40_000;

/// Reads from one process, without a network in between.
pub struct StaleReader {
    client: ServiceClient<()>,
    /// A second connection, on which the process changes its own priority.
    administrator: ServiceClient<()>,
    service: Arc<Service>,
    bound_us: u64,
}

impl StaleReader {
    /// Creates a reader of `service`, whose stale reads have the bound `bound_us`.
    pub fn new(service: &Arc<Service>, bound_us: u64, mut random: Random) -> StaleReader {
        StaleReader {
            administrator: ServiceClient::new(service, random.split()),
            client: ServiceClient::new(service, random),
            service: Arc::clone(service),
            bound_us,
        }
    }

    /// Records the node's revision, and makes and checks a read if one is due.
    pub fn run(&mut self, ctx: &mut Context) -> Result<(), String> {
        let now_us = ctx.now_us();
        let revision = self.service.revision();
        if ctx.first_applied.last().is_none_or(|(_, newest)| *newest < revision) {
            ctx.first_applied.push((now_us, revision));
        }
        self.change_priority(ctx);
        if !self.client.take_turn(now_us, PAUSE_US_MAX) {
            return Ok(());
        }
        self.client.send(Request::Get { consistency: Consistency::Stale, key: "site".into() }, ());
        let Some(((), OpResult::Response(Response::Get { revision, .. }))) = self.client.poll()
        else {
            ctx.counters.count_op("bounded-read", "refused");
            return Ok(());
        };
        ctx.counters.count_op("bounded-read", "served");
        let seen = ctx.first_applied.partition_point(|(_, applied)| *applied <= revision);
        let age_us = ctx.first_applied.get(seen).map_or(0, |(at_us, _)| now_us - at_us);
        // The node measures the bound on its own clock, which drifts by less than a thousandth.
        if age_us > self.bound_us + self.bound_us / 1_000 {
            return Err(format!(
                "a stale read at revision {revision} misses a write that is {age_us} us old; the \
                 bound is {} us",
                self.bound_us
            ));
        }
        Ok(())
    }

    /// Gives this node a random priority about twice a minute.
    fn change_priority(&mut self, ctx: &mut Context) {
        while self.administrator.poll().is_some() {
            ctx.counters.count_op("priority", "set");
        }
        if !ctx.faults_stopped && self.administrator.take_turn(ctx.now_us(), 60_000_000) {
            let (node, priority) =
                (self.service.view().node, *self.administrator.random.pick(&[0, 1, 2]));
            self.administrator.send(Op::Bulk(BulkRequest::SetPriority { node, priority }), ());
        }
    }
}
