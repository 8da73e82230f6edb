//! Direct access to a process's service, for clients that stand in for a protocol front end.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use raft::NodeId;
use service::Service;

use super::{Node, Phase, Process};
use crate::sim::context::Context;
use crate::sim::outsiders::Outsiders;
use crate::sim::overload::Overload;
use crate::sim::quotas::QuotaClient;

impl Node {
    /// The service of the node's process, once the process accepts clients.
    pub fn service(&self, now_us: u64) -> Option<&Arc<Service>> {
        let process = self.process.as_ref().filter(|process| process.open_us <= now_us)?;
        let Phase::Serving { serving, .. } = &process.phase else { return None };
        Some(serving)
    }

    /// The monotonic time of the node's process, in milliseconds.
    pub fn clock_ms(&self, now_us: u64) -> u64 {
        self.process.as_ref().map_or(0, |process| process.clock.now(now_us).0 / 1_000)
    }

    /// Hands the service's new requests to the replica, and wakes the replica if there are any.
    pub fn submit_requests(&mut self, ctx: &mut Context) {
        self.take_requests(ctx.now_us());
        if self.process.as_ref().is_some_and(|process| !process.inbox.is_empty()) {
            let soon_us = ctx.now_us() + self.random.below(20);
            self.wake_at(soon_us, ctx);
        }
    }

    /// Runs the [workload of the `sites` profile](crate::sim::sites).
    pub(super) fn run_site_workload(&mut self, ctx: &mut Context) {
        if let Some(process) = self.process.as_mut().filter(|it| it.stale_reader.is_some()) {
            process.read_stale(self.id, ctx);
            self.take_requests(ctx.now_us());
        }
    }

    /// Runs the [workload of the `quota` profile](crate::sim::quotas).
    pub(super) fn run_quota_workload(&mut self, ctx: &mut Context) {
        let Some(process) = self.process.as_mut().filter(|_| self.plan.has_quotas) else { return };
        let Phase::Serving { serving, .. } = &process.phase else { return };
        let client = process
            .quota_client
            .get_or_insert_with(|| QuotaClient::new(serving, self.random.split()));
        if let Err(reason) = client.run(ctx) {
            ctx.oracle.fail(|| format!("node {}: {reason}", self.id));
        }
        self.take_requests(ctx.now_us());
    }

    /// Runs the [workload of the `overload` profile](crate::sim::overload).
    pub(super) fn run_overload_workload(&mut self, ctx: &mut Context) {
        let Some(process) = self.process.as_mut().filter(|_| self.plan.has_overload) else {
            return;
        };
        let Phase::Serving { serving, .. } = &process.phase else { return };
        let clients =
            process.overload.get_or_insert_with(|| Overload::new(serving, self.random.split()));
        if let Err(reason) = clients.run(ctx) {
            ctx.oracle.fail(|| format!("node {}: {reason}", self.id));
        }
    }

    /// Runs the [clients without permissions](crate::sim::outsiders) of this process.
    pub(super) fn run_outsiders(&mut self, ctx: &mut Context) {
        let Some(process) = self.process.as_mut().filter(|_| self.plan.has_outsiders) else {
            return;
        };
        let Phase::Serving { serving, .. } = &process.phase else { return };
        let (member, now_ms) =
            (process.links.gate().me(), process.clock.now(ctx.now_us()).0 / 1_000);
        let outsiders =
            process.outsiders.get_or_insert_with(|| Outsiders::new(serving, self.random.split()));
        if let Err(reason) = outsiders.run(member, now_ms, ctx) {
            ctx.oracle.fail(|| format!("node {}: {reason}", self.id));
        }
        self.take_requests(ctx.now_us());
    }
}

impl Process {
    /// Makes and checks a stale read, if the run bounds them and one is due.
    pub(super) fn read_stale(&mut self, node: NodeId, ctx: &mut Context) {
        self.service_clock.store(self.clock.now(ctx.now_us()).0, Ordering::Relaxed);
        if let Some(reader) = &mut self.stale_reader
            && let Err(reason) = reader.run(ctx)
        {
            ctx.oracle.fail(|| format!("node {node}: {reason}"));
        }
    }
}
