//! Keeps the commands of a closed connection charged while they wait in the replica.
//!
//! Otherwise a client that writes and disconnects in a loop would fill the replica's queue without
//! ever holding memory. The commands of a connection leave that queue in order, so the charge can
//! end with the last of them.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;

use super::{Held, Reservation};

/// Holds the charge for a dispatcher's commands after the dispatcher is dropped.
#[derive(Debug, Default)]
pub(crate) struct QueuedCharge(Weak<OnceLock<Reservation>>);

/// A command that keeps a charge alive.
struct Marked {
    command: Bytes,
    _charge: Arc<OnceLock<Reservation>>,
}

impl QueuedCharge {
    /// Makes the charge last at least as long as `command`.
    pub(crate) fn mark(&mut self, command: &mut Bytes) {
        let charge = self.0.upgrade().unwrap_or_default();
        self.0 = Arc::downgrade(&charge);
        *command = Bytes::from_owner(Marked { command: std::mem::take(command), _charge: charge });
    }

    /// Takes over what `memory` has in flight, if a marked command still exists.
    pub(super) fn take_over(&self, memory: &mut Reservation) {
        let Some(charge) = self.0.upgrade() else { return };
        memory.set(Held { in_flight: memory.held().in_flight, ..Held::default() });
        memory.count_watches(0);
        let empty = Reservation::of(Arc::clone(memory.holder()));
        charge.get_or_init(|| std::mem::replace(memory, empty));
    }
}

impl AsRef<[u8]> for Marked {
    fn as_ref(&self) -> &[u8] {
        &self.command
    }
}
