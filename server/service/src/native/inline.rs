//! Moves up to four lightly loaded connections onto the replica thread, to cut their latency.
//!
//! A client with one request at a time waits mostly for two thread wake-ups: the replica thread for
//! the request, and an I/O thread for the reply. An inline connection needs neither. A connection
//! whose load rises moves back to the I/O threads before its requests are processed, so it delays a
//! turn by at most one request.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tls::Stream;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

use super::Dispatcher;

/// Number of inline slots, and the most pending requests that a node may have to count as lightly
/// loaded.
const SEATS: u8 = 4;
/// Most buffered bytes that a lightly loaded connection may have.
const LIGHT_BYTES_MAX: usize = 16 << 10;
/// Consecutive light-load waits for the replica after which a connection moves inline. The
/// threshold amortizes the system calls of the move.
const WAITS_MIN: u32 = 32;
/// Time after which an inline connection must qualify again, so that an idle connection does not
/// keep its slot.
pub(crate) const TERM: Duration = Duration::from_secs(1);

/// The inline slots of a replica thread. The default has no slots.
#[derive(Debug, Default)]
pub struct InlineSlots(Option<(Handle, Arc<Semaphore>)>);

impl InlineSlots {
    /// Creates the slots for the replica that runs on `runtime`.
    pub fn on(runtime: Handle) -> InlineSlots {
        InlineSlots(Some((runtime, Arc::new(Semaphore::new(SEATS.into())))))
    }

    fn take(&self) -> Option<InlineSlot> {
        let (runtime, free) = self.0.as_ref()?;
        let permit = Arc::clone(free).try_acquire_owned().ok()?;
        Some(InlineSlot { runtime: runtime.clone(), _permit: permit })
    }
}

/// One inline slot, released on drop.
#[derive(Debug)]
pub(crate) struct InlineSlot {
    runtime: Handle,
    _permit: OwnedSemaphorePermit,
}

/// The current load of a connection and its node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Whether a request of this connection is waiting for the replica.
    pub(crate) waits: bool,
    /// Bytes of the connection's buffered requests and replies.
    pub(crate) bytes: usize,
    /// Whether the connection has more pending work than one request or one query step.
    pub(crate) has_more: bool,
    /// Unanswered requests of all clients.
    pub(crate) requests: u64,
}

impl Load {
    fn is_light(self) -> bool {
        self.bytes <= LIGHT_BYTES_MAX && !self.has_more && self.requests <= SEATS.into()
    }
}

/// The thread on which a connection runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Placement {
    /// On the I/O threads.
    Beside { waits: u32 },
    /// On the replica thread.
    Seated,
}

/// Why a connection leaves its current thread.
#[derive(Debug)]
pub(crate) enum Leaving {
    /// The connection has closed.
    Ends,
    /// The connection moves to the replica thread.
    SitsDown(InlineSlot),
    /// The connection moves back to the I/O threads.
    StandsUp,
}

impl Placement {
    /// Returns the move that a connection with this load should make, if any.
    pub(crate) fn review(&mut self, load: Load, inline_slots: &InlineSlots) -> Option<Leaving> {
        let Placement::Beside { waits } = self else {
            return (!load.is_light()).then_some(Leaving::StandsUp);
        };
        *waits = if load.is_light() { *waits + u32::from(load.waits) } else { 0 };
        if *waits < WAITS_MIN {
            return None;
        }
        *waits = 0;
        inline_slots.take().map(Leaving::SitsDown)
    }
}

/// A connection that has completed the handshake.
pub(crate) struct Served {
    pub(crate) dispatcher: Dispatcher,
    pub(crate) stream: Stream,
}

impl Served {
    /// Serves the connection until it closes, moving it between threads as its load changes.
    pub(crate) async fn run(mut self: Box<Self>) -> io::Result<()> {
        while let Leaving::SitsDown(seat) = self.stay(Placement::Beside { waits: 0 }).await? {
            // A `JoinSet` aborts the inline task if this task is aborted, as it is on eviction.
            let mut seated = JoinSet::new();
            seated.spawn_on(self.sit(), &seat.runtime);
            let Some(back) = seated.join_next().await.expect("the set holds one task")?? else {
                break;
            };
            self = back;
            self.settle();
        }
        Ok(())
    }

    /// Serves the connection on the replica thread. Returns the connection, or `None` if it has
    /// closed.
    async fn sit(mut self: Box<Self>) -> io::Result<Option<Box<Served>>> {
        tracing::trace!(
            client = self.dispatcher.registration.client.0,
            "client moved to the replica thread"
        );
        self.settle();
        let leaving = self.stay(Placement::Seated).await?;
        Ok(matches!(leaving, Leaving::StandsUp).then_some(self))
    }

    fn settle(&mut self) {
        if let Err(error) = self.stream.move_here() {
            tracing::debug!(
                %error,
                "cannot move the client socket; its previous thread continues to poll it"
            );
        }
    }

    async fn stay(&mut self, placement: Placement) -> io::Result<Leaving> {
        match &mut self.stream {
            Stream::Plain(stream) => self.dispatcher.run(stream.split(), placement).await,
            Stream::Tls(stream) => self.dispatcher.run(tokio::io::split(stream), placement).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIGHT: Load = Load { waits: true, bytes: 300, has_more: false, requests: 1 };
    const HEAVY: [Load; 3] = [
        Load { bytes: 1 << 20, ..LIGHT },
        Load { has_more: true, ..LIGHT },
        Load { requests: 64, ..LIGHT },
    ];

    /// Cycles through `loads` for a connection on the I/O threads, and returns its first move.
    fn after(loads: &[Load], inline_slots: &InlineSlots) -> Option<Leaving> {
        let mut placement = Placement::Beside { waits: 0 };
        loads.iter().cycle().take(1_000).find_map(|load| placement.review(*load, inline_slots))
    }

    #[tokio::test]
    async fn light_clients_get_the_seats_that_are_free() {
        let inline_slots = InlineSlots::on(Handle::current());
        let mut seated: Vec<_> = (0..9).filter_map(|_| after(&[LIGHT], &inline_slots)).collect();
        assert_eq!(seated.len(), usize::from(SEATS));
        seated.pop();
        assert!(
            after(&[Load { waits: false, ..LIGHT }], &inline_slots).is_none(),
            "a connection that never waits for the replica gains nothing inline"
        );
        assert!(matches!(after(&[LIGHT], &inline_slots), Some(Leaving::SitsDown(_))));
    }

    #[tokio::test]
    async fn heavy_load_gets_no_seat_and_ends_one_at_once() {
        let inline_slots = InlineSlots::on(Handle::current());
        assert!(Placement::Seated.review(LIGHT, &inline_slots).is_none());
        for heavy in HEAVY {
            assert!(after(&[LIGHT, LIGHT, heavy], &inline_slots).is_none());
            assert!(matches!(
                Placement::Seated.review(heavy, &inline_slots),
                Some(Leaving::StandsUp)
            ));
        }
    }
}
