//! Shares the client threads by round robin: among hosts, and then among a host's connections.
//!
//! The runtime runs its tasks in order, so a small request would wait for one turn of every busy
//! connection. A *turn* is one poll of a connection's task, which [`pacing`](super::pacing) and the
//! dispatcher's read budget keep short.
//!
//! A turn needs one of as many permits as there are threads, so a permit is usually free. Once a
//! permit has run for a time slice, its holder pauses until the runtime has run the other tasks and
//! polled the sockets. The connections among those tasks then find no permit, and join the
//! [`Queue`]. A backlog therefore moves from the runtime to that queue, where the end of each turn
//! wakes the next connection.

use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Poll, Waker, ready};

use parking_lot::Mutex;
use replica::ClientId;
use tokio::task::yield_now;
use tokio::time::Instant;

use self::queue::{Client, Decision, Queue};

mod queue;
#[cfg(test)]
mod tests;

/// Orders the turns of a node's connections.
#[derive(Debug)]
pub(crate) struct RoundRobin(Mutex<Queue<Waker>>);

/// A connection's membership in the round robin. Dropping it passes on its permit.
#[derive(Debug)]
pub(crate) struct Member {
    round_robin: Arc<RoundRobin>,
    client: Client,
}

impl RoundRobin {
    /// Creates a round robin for this number of client threads.
    pub(crate) fn new(threads: usize) -> Arc<RoundRobin> {
        Arc::new(RoundRobin(Mutex::new(Queue::new(threads))))
    }

    /// Adds a connection, whose `id` must be unique.
    pub(crate) fn join(self: &Arc<Self>, id: ClientId, host: IpAddr) -> Member {
        Member { round_robin: Arc::clone(self), client: Client::new(id, host) }
    }
}

impl Member {
    /// Runs the connection's `task` in turns. The future must stay in the task that first polls it.
    pub(crate) async fn run<F: Future>(mut self, mut task: Pin<&mut F>) -> F::Output {
        let (queue, client) = (&self.round_robin.0, &mut self.client);
        poll_fn(|cx| {
            let turn = queue.lock().begin_turn(client, cx.waker());
            match turn {
                Decision::Wait => return Poll::Pending,
                Decision::Pause => ready!(pin!(yield_now()).poll(cx)),
                Decision::Proceed => {}
            }
            let began = Instant::now();
            let poll = task.as_mut().poll(cx);
            let elapsed = began.elapsed();
            let next = queue.lock().end_turn(client, elapsed);
            if let Some(next) = next {
                next.wake();
            }
            poll
        })
        .await
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let next = self.round_robin.0.lock().leave(&self.client);
        if let Some(next) = next {
            next.wake();
        }
    }
}
