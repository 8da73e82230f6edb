//! A watch that a handler reads event by event.

use std::collections::VecDeque;

use protocol::{ErrorCode, Event, EventKind, KeyRange, Watch};
use service::{Handle, Op, Output, WatchPolicy};

use crate::call::Call;
use crate::status::Status;

/// The changes to a key range after a revision.
pub(super) struct Changes {
    handle: Handle,
    events: VecDeque<Event>,
}

impl Changes {
    /// Starts to watch the changes of `kind` to `range` that follow `revision`.
    pub(super) async fn after(
        call: &Call,
        revision: i64,
        range: KeyRange,
        kind: EventKind,
    ) -> Result<Changes, Status> {
        let mut handle = call.open().await?;
        let watch = Watch { kind, ..Watch::after(range, revision.unsigned_abs()) };
        handle.submit_accepted(1, Op::Watch(watch, WatchPolicy::Local));
        Ok(Changes { handle, events: VecDeque::new() })
    }

    /// Waits for the next change. Returns `None` if the change has been compacted; the caller must
    /// then read the keys again.
    pub(super) async fn next(&mut self) -> Result<Option<Event>, Status> {
        while self.events.is_empty() {
            #[expect(clippy::wildcard_enum_match_arm, reason = "other outputs carry no events")]
            match self.handle.next().await {
                Output::Events { page, .. } => self.events.extend(page.events().iter().cloned()),
                Output::WatchFailed { error, .. } if error.code == ErrorCode::Compacted => break,
                Output::WatchFailed { error, .. }
                | Output::Reply { result: Err(error), .. }
                | Output::Closed(error) => return Err(error.into()),
                _ => {}
            }
        }
        Ok(self.events.pop_front())
    }
}
