//! A few seats on the replica's thread, for clients that ask one thing after the other while little else goes on.
//!
//! Such a client waits mostly for threads to wake: the replica's for its request, its own for the answer. In a seat it needs
//! neither. Whoever asks for more stands up before that is done: a seat holds up a turn for one request at most.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tls::Stream;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

use super::Dispatcher;

/// How many there are, and how many requests a node may have that is quiet.
const SEATS: u8 = 4;
/// A client that holds more is no light load.
const LIGHT_BYTES_MAX: usize = 16 << 10;
/// A client gets a seat when it was seen to wait for the replica so many times in a row: moving takes some system calls.
const WAITS_MIN: u32 = 32;
/// Then it has to earn it again, so that nobody keeps one who has fallen silent.
pub(crate) const TERM: Duration = Duration::from_secs(1);

/// The seats of a replica. By default there are none.
#[derive(Debug, Default)]
pub struct InlineSlots(Option<(Handle, Arc<Semaphore>)>);

impl InlineSlots {
    /// Those of the replica that runs on this runtime.
    pub fn on(runtime: Handle) -> InlineSlots {
        InlineSlots(Some((runtime, Arc::new(Semaphore::new(SEATS.into())))))
    }

    fn take(&self) -> Option<InlineSlot> {
        let (runtime, free) = self.0.as_ref()?;
        let permit = Arc::clone(free).try_acquire_owned().ok()?;
        Some(InlineSlot { runtime: runtime.clone(), _permit: permit })
    }
}

/// One of them, until it is dropped.
#[derive(Debug)]
pub(crate) struct InlineSlot {
    runtime: Handle,
    _permit: OwnedSemaphorePermit,
}

/// What a client means to its node at the moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Whether a request of its own waits for the replica.
    pub(crate) waits: bool,
    /// Of its requests and answers.
    pub(crate) bytes: usize,
    /// Whether there is more to do for it than one request, or one look at the state.
    pub(crate) has_more: bool,
    /// Of all clients.
    pub(crate) requests: u64,
}

impl Load {
    fn is_light(self) -> bool {
        self.bytes <= LIGHT_BYTES_MAX && !self.has_more && self.requests <= SEATS.into()
    }
}

/// Where a client is served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Placement {
    /// By the clients' threads.
    Beside {
        waits: u32,
    },
    Seated,
}

/// Why it is served there no longer.
#[derive(Debug)]
pub(crate) enum Leaving {
    Ends,
    SitsDown(InlineSlot),
    StandsUp,
}

impl Placement {
    /// Whether a client with this load belongs elsewhere.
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

/// A client after its welcome.
pub(crate) struct Served {
    pub(crate) dispatcher: Dispatcher,
    pub(crate) stream: Stream,
}

impl Served {
    /// Serves it to its end, wherever it belongs.
    pub(crate) async fn run(mut self: Box<Self>) -> io::Result<()> {
        while let Leaving::SitsDown(seat) = self.stay(Placement::Beside { waits: 0 }).await? {
            // In a set, so that it ends with this task: a client may have to give way to another.
            let mut seated = JoinSet::new();
            seated.spawn_on(self.sit(), &seat.runtime);
            let Some(back) = seated.join_next().await.expect("it was just spawned")?? else {
                break;
            };
            self = back;
            self.settle();
        }
        Ok(())
    }

    /// Gives the client back unless it has ended.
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

    /// What becomes of a client that has these loads by turns.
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
            "it would gain nothing"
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
