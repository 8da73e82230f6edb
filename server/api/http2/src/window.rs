//! The receive window of a stream or a connection (RFC 9113, section 5.2).

use crate::error::Violation;

/// Each byte of the window is available to the client, held by the caller, or released but not yet
/// announced.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceiveWindow {
    available: usize,
    held: usize,
    released: usize,
}

impl ReceiveWindow {
    pub(crate) fn new(bytes: u32) -> ReceiveWindow {
        ReceiveWindow { available: bytes as usize, held: 0, released: 0 }
    }

    pub(crate) fn held(&self) -> usize {
        self.held
    }

    pub(crate) fn receive(&mut self, bytes: usize) -> Result<(), Violation> {
        self.available = self.available.checked_sub(bytes).ok_or(Violation::WindowExceeded)?;
        self.held += bytes;
        Ok(())
    }

    pub(crate) fn release(&mut self, bytes: usize) {
        self.held = self.held.checked_sub(bytes).expect("only received bytes are released");
        self.released += bytes;
    }

    /// The increment of a `WINDOW_UPDATE` frame, once that would at least double what the client
    /// may send. Small requests thus share one update, and a blocked client gets every free byte.
    pub(crate) fn take_update(&mut self) -> Option<u32> {
        if self.released == 0 || self.released < self.available {
            return None;
        }
        let increment = std::mem::take(&mut self.released);
        self.available += increment;
        Some(u32::try_from(increment).expect("a window has 31 bits"))
    }
}
