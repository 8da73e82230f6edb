//! The start of a node that discards its data.

use std::path::Path;

use engine::OpenError;
use replica::ReplicaError;
use replica::membership::LocalMembership;

use super::{Exit, Node, Phase, exit_of};
use crate::sim::context::Context;
use crate::sim::power::{Fuse, Power, durable_copy};

const DIRECTORY: &str = "simulated";

impl Node {
    /// Ends the discards of the running process, which stand for a full disk and so are faults.
    pub fn stop_discarding(&mut self) {
        if let Some(Phase::Serving { replica, .. }) = self.process.as_mut().map(|it| &mut it.phase)
        {
            replica.tuning_mut().discard_failures_min = u32::MAX;
        }
    }

    /// Deletes the node's data if its last process has decided so. The power may fail meanwhile.
    pub(super) fn finish_discard(&mut self, fuse: &Fuse, ctx: &mut Context) -> Result<(), Exit> {
        let record = self.durable_membership();
        self.has_discarded &= record.as_ref().is_some_and(|record| record.doubt.is_some());
        let Some(record) = record.filter(|record| record.is_discarding) else { return Ok(()) };
        ctx.counters.discards += 1;
        self.has_discarded = true;
        if record.doubt.is_some() {
            ctx.oracle.rebuilt(self.id);
        } else {
            ctx.oracle.discarded(self.id);
        }
        let disk = || Ok::<_, OpenError>(Power::new(&self.disk, fuse.clone()));
        replica::finish_discard(disk, Path::new(DIRECTORY), self.random.next_u128())
            .map_err(|error| exit_of(fuse, &error))
    }

    /// Whether the node is about to discard its data for a snapshot, or has given up its vote with
    /// that data and has not recovered yet.
    pub fn has_given_up_data(&self) -> bool {
        let is_recovering = |it: &LocalMembership| self.has_discarded && it.doubt.is_some();
        self.replica().is_some_and(|it| matches!(it.ended(), Err(ReplicaError::Discarding)))
            || self.durable_membership().is_some_and(|it| it.is_discarding || is_recovering(&it))
    }

    fn durable_membership(&self) -> Option<LocalMembership> {
        let meta = engine::read_meta(durable_copy(&self.disk).handle(), Path::new(DIRECTORY));
        LocalMembership::decode(&meta.ok()?.application).ok()
    }
}
