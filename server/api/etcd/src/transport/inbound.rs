//! Carries the body of a request from the connection to a handler, which may run in another task.
//!
//! The client may send more only when the handler has taken the bytes, so the stream's flow control
//! window bounds the buffer.

use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::{Bytes, BytesMut};
use futures_util::stream;
use parking_lot::Mutex;

use crate::errors;
use crate::memory::{Charge, Memory, Usage};
use crate::message::Requests;

/// The connection's end of a request body. Dropping it cancels an unfinished body.
pub(super) struct Inbound(Arc<Mutex<Shared>>);

struct Shared {
    /// A copy of the received bytes, because slices would keep whole read buffers alive.
    unread: BytesMut,
    /// The memory of the chunk that the handler took last, which it keeps until it asks for more.
    taken_bytes: usize,
    charge: Charge,
    /// The bytes that the handler has taken since the last [`Inbound::take_consumed`].
    consumed: usize,
    state: State,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    Complete,
    Canceled,
}

impl Inbound {
    /// Returns both ends of an empty body. `connection` is woken when the handler takes bytes.
    pub(super) fn new(memory: &Arc<Memory>, connection: Waker) -> (Inbound, Requests<Bytes>) {
        let shared = Arc::new(Mutex::new(Shared {
            unread: BytesMut::new(),
            charge: memory.charge(Usage::Request, 0),
            taken_bytes: 0,
            consumed: 0,
            state: State::Open,
            reader: None,
        }));
        let inbound = Inbound(Arc::clone(&shared));
        let chunks = stream::poll_fn(move |cx| {
            let mut shared = shared.lock();
            let capacity = shared.unread.capacity();
            shared.taken_bytes = capacity;
            shared.charge.resize(capacity);
            if !shared.unread.is_empty() {
                let chunk = std::mem::take(&mut shared.unread).freeze();
                shared.consumed += chunk.len();
                connection.wake_by_ref();
                return Poll::Ready(Some(Ok(chunk)));
            }
            match shared.state {
                State::Open => {
                    shared.reader = Some(cx.waker().clone());
                    Poll::Pending
                }
                State::Complete => Poll::Ready(None),
                State::Canceled => {
                    shared.state = State::Complete;
                    Poll::Ready(Some(Err(errors::CANCELED)))
                }
            }
        });
        (inbound, Box::pin(chunks))
    }

    /// Appends bytes of the body. `is_end` marks the last ones.
    pub(super) fn push(&self, bytes: &[u8], is_end: bool) {
        let mut shared = self.0.lock();
        shared.unread.extend_from_slice(bytes);
        let bytes = shared.unread.capacity() + shared.taken_bytes;
        shared.charge.resize(bytes);
        shared.advance(if is_end { State::Complete } else { State::Open });
    }

    /// Returns the number of bytes that may be added to the client's flow control windows.
    pub(super) fn take_consumed(&self) -> usize {
        std::mem::take(&mut self.0.lock().consumed)
    }
}

impl Drop for Inbound {
    fn drop(&mut self) {
        self.0.lock().advance(State::Canceled);
    }
}

impl Shared {
    fn advance(&mut self, state: State) {
        if self.state == State::Open {
            self.state = state;
        }
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}
