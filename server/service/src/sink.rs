//! How a client reads what it is told.

use protocol::{ItemRef, Response};

/// Writes typed replies as the protocol of one client has them, and holds them until they are taken.
///
/// What is answered to whom, and when, is decided before: by [`Dispatcher`](crate::native::Conversation) and
/// [`queries`](crate::queries).
pub trait ReplySink {
    /// Writes a reply. That to request 0 is for the client as a whole.
    fn reply(&mut self, request_id: u64, reply: &Response);

    /// Writes a [`Response::Get`] of a value that stays where it is.
    fn got(&mut self, request_id: u64, revision: u64, item: Option<ItemRef<'_>>);

    /// Writes a [`Response::Range`] without values. `list` passes the keys on from where they are, and returns whether there are
    /// more; or `None`, and nothing is written.
    fn keys(
        &mut self,
        request_id: u64,
        revision: u64,
        list: impl FnOnce(&mut dyn FnMut(&[u8], ItemRef<'_>)) -> Option<bool>,
    );

    /// How much the client has not taken.
    fn unwritten_bytes(&self) -> usize;

    /// What is held in memory for the client here.
    fn held_bytes(&mut self) -> usize;
}
