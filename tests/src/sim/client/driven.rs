//! A client process without workers, whose core another part of the simulator calls.

use client::core::{Core, Output, WatchOutput};

use super::Client;
use crate::sim::context::Context;
use crate::sim::profile::Plan;
use crate::sim::random::Random;

/// An output of the client core that is meant for the application.
#[derive(Debug)]
pub enum CoreEvent {
    /// The result of a call, or a change of a session.
    Call(Output),
    /// An output of a watch.
    Watch(WatchOutput),
}

impl Client {
    /// Creates a process that only does the I/O of its core, and queues the other outputs.
    pub fn driven(at: usize, plan: &Plan, random: Random) -> Client {
        Client { events: Some(Vec::new()), ..Client::without_workers(at, plan, random) }
    }

    /// Returns the core, and schedules the I/O that a call to it may cause.
    pub fn core(&mut self, ctx: &mut Context) -> &mut Core {
        self.schedule_wake(ctx.now_us(), ctx);
        &mut self.core
    }

    /// Takes the queued outputs.
    pub fn take_events(&mut self) -> Vec<CoreEvent> {
        self.events.as_mut().map_or_default(std::mem::take)
    }
}
