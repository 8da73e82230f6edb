//! Runs the drivers of the profiles that have their own clients or faults.

use raft::NodeId;

use super::{PHASE_TIMEOUT_US, World};
use crate::sim::context::Event;
use crate::sim::{capacity, degraded, logs};

/// Interval at which the clients of the credential rotation workload act, in microseconds.
const ACCESS_US: u64 = 5_000;

impl World {
    pub(super) fn run_access(&mut self) {
        let Some(access) = &mut self.access else { return };
        access.tick(&mut self.clients[self.plan.clients..], &mut self.ctx);
        self.ctx.schedule.after(ACCESS_US, Event::Access);
        if self.awaits_enforcement && self.ctx.enforcement.enforcing() >= self.plan.nodes {
            self.awaits_enforcement = false;
            if self.random.chance(500_000) {
                self.restart_without_quorum();
            }
        }
    }

    pub(super) fn run_degraded(&mut self) {
        let processes = &mut self.clients[self.plan.clients..];
        if let Some(degraded) = self.degraded.take_if(|_| self.ctx.faults_stopped) {
            degraded.finish(processes, &mut self.ctx);
        } else if let Some(degraded) = &mut self.degraded {
            self.ctx.schedule.after(degraded::TICK_US, Event::Degraded);
            if let Some(action) = degraded.tick(&mut self.nodes, processes, &mut self.ctx) {
                self.carry_out(action);
            }
        }
    }

    /// The cycles have their own deadlines, so the phase lasts as long as they do.
    pub(super) fn run_capacity(&mut self) {
        let process = self.clients.last_mut().expect("the cycles have a client");
        self.phase_ends_us = self.ctx.now_us() + PHASE_TIMEOUT_US;
        if self.capacity.take_if(|capacity| capacity.is_done()).is_some() {
            process.replace_core(&mut self.ctx);
        } else if let Some(capacity) = &mut self.capacity {
            self.ctx.schedule.after(capacity::TICK_US, Event::Capacity);
            if let Some(action) = capacity.tick(&mut self.nodes, process, &mut self.ctx) {
                self.change_machine(action);
            }
        }
    }

    pub(super) fn run_pipeline(&mut self) {
        let Some(pipeline) = &mut self.pipeline else { return };
        pipeline.tick(&mut self.clients[self.plan.clients..], &mut self.ctx);
        self.ctx.schedule.after(logs::TICK_US, Event::Logs);
    }

    /// Ends all processes, and restarts one of them long before the others. That node replays its
    /// log up to its stored commit index, because no leader confirms the rest.
    fn restart_without_quorum(&mut self) {
        let first = NodeId(self.random.below(self.plan.nodes as u64) + 1);
        self.ctx.counters.count_fault("restart-alone");
        self.ctx.note(&[first.0], || format!("fault: restart-alone (node {first})"));
        for id in (1..=self.nodes.len() as u64).map(NodeId) {
            if self.node(id).is_up() {
                let is_power = self.random.chance(500_000);
                self.down(id, (is_power, false), if id == first { 10_000 } else { 3_000_000 });
            }
        }
    }
}
