//! Decides when a connection moves to the replica's thread, where it runs
//! [inline](super), and when it moves back.
//!
//! A connection that gets busier moves back before it processes the new requests, so an inline
//! connection delays the replica by one small request at most.

use std::time::Duration;

use super::{INLINE_SLOTS, InlineSlot, InlineSlots};

/// A connection that holds more bytes of requests and replies than this is too busy to run on the
/// replica's thread.
pub const LIGHT_BYTES_MAX: usize = 16 << 10;
/// A connection moves to the replica's thread only after it has waited for the replica this many
/// times in a row. The move costs several system calls, so it must be likely to pay off.
const WAITS_MIN: u32 = 32;
/// A connection leaves the replica's thread after this time, so that an idle client does not keep
/// one of the few permits to run there.
pub const INLINE_TERM: Duration = Duration::from_secs(1);

/// The load that a connection currently puts on its node.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Whether a request of this connection waits for the replica.
    pub waits: bool,
    /// The size in bytes of the connection's unanswered requests and unread replies.
    pub bytes: usize,
    /// Whether the connection has a backlog: several pending requests, or a read that needs more
    /// steps.
    pub has_more: bool,
    /// The requests in flight on all connections.
    pub requests: u64,
}

/// The thread that serves a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Placement {
    /// One of the I/O threads that serve clients.
    ClientThread {
        /// The number of the connection's consecutive waits for the replica under light load.
        waits: u32,
    },
    /// The replica's thread.
    Inline,
}

/// Why a thread stops serving a connection.
#[derive(Debug)]
pub enum Move {
    /// The connection has closed.
    End,
    /// The connection moves to the replica's thread.
    Inline(InlineSlot),
    /// The connection leaves the replica's thread.
    ToClientThread,
}

impl Placement {
    /// Decides whether a connection must change threads. A lightly loaded connection moves to the
    /// replica's thread, and moves back when its load grows. Returns `None` if the connection
    /// stays.
    #[inline]
    pub fn review(&mut self, load: Load, slots: &InlineSlots) -> Option<Move> {
        let is_light =
            load.bytes <= LIGHT_BYTES_MAX && !load.has_more && load.requests <= INLINE_SLOTS.into();
        let Placement::ClientThread { waits } = self else {
            return (!is_light).then_some(Move::ToClientThread);
        };
        *waits = if is_light { *waits + u32::from(load.waits) } else { 0 };
        if *waits < WAITS_MIN {
            return None;
        }
        *waits = 0;
        slots.take().map(Move::Inline)
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Handle;

    use super::*;

    const LIGHT: Load = Load { waits: true, bytes: 300, has_more: false, requests: 1 };
    const HEAVY: [Load; 3] = [
        Load { bytes: 1 << 20, ..LIGHT },
        Load { has_more: true, ..LIGHT },
        Load { requests: 64, ..LIGHT },
    ];

    /// Returns the first thread change of a connection whose load cycles through `loads`.
    fn first_move(loads: &[Load], slots: &InlineSlots) -> Option<Move> {
        let mut placement = Placement::ClientThread { waits: 0 };
        loads.iter().cycle().take(1_000).find_map(|load| placement.review(*load, slots))
    }

    #[tokio::test]
    async fn light_connections_get_the_free_slots() {
        let slots = InlineSlots::on(Handle::current());
        let mut inline: Vec<_> = (0..9).filter_map(|_| first_move(&[LIGHT], &slots)).collect();
        assert_eq!(inline.len(), usize::from(INLINE_SLOTS));
        inline.pop();
        let never_waits = Load { waits: false, ..LIGHT };
        assert!(first_move(&[never_waits], &slots).is_none(), "no wake-up would be saved");
        assert!(matches!(first_move(&[LIGHT], &slots), Some(Move::Inline(_))));
    }

    #[tokio::test]
    async fn heavy_connection_gets_no_slot_and_loses_one_at_once() {
        let slots = InlineSlots::on(Handle::current());
        assert!(Placement::Inline.review(LIGHT, &slots).is_none());
        for heavy in HEAVY {
            assert!(first_move(&[LIGHT, LIGHT, heavy], &slots).is_none());
            assert!(matches!(Placement::Inline.review(heavy, &slots), Some(Move::ToClientThread)));
        }
    }
}
