//! The client that trims a log, and changes its retention.

use client::core::Ticket;
use protocol::{LogAction, LogRequest, LogRetention, LogWrite};

use super::model::Model;
use super::process::Process;

/// A trim keeps fewer than this many of the known messages.
const KEPT_MAX: usize = 40;

#[derive(Default)]
pub(super) struct Trimmer {
    /// The call in flight, with the position of its trim, or `None` if it sets the retention.
    in_flight: Option<(Ticket, Option<u64>)>,
    has_retention: bool,
    next_us: u64,
}

impl Trimmer {
    pub(super) fn tick(
        &mut self,
        process: &mut Process<'_>,
        model: &mut Model,
    ) -> Result<(), String> {
        let Some((ticket, before)) = self.in_flight else {
            if process.now_us() >= self.next_us && model.total.is_none() {
                self.send(process, model);
            }
            return Ok(());
        };
        let Some(result) = process.take(ticket) else { return Ok(()) };
        (self.in_flight, self.next_us) = (None, process.pause(&(100_000..=4_000_000)));
        let kind = if before.is_some() { "log-trim" } else { "log-retain" };
        if let Err(error) = result {
            return process.failed(kind, &error);
        }
        process.count(kind, "applied");
        self.has_retention |= before.is_none();
        model.trimmed_below = model.trimmed_below.max(before.unwrap_or(0));
        Ok(())
    }

    fn send(&mut self, process: &mut Process<'_>, model: &Model) {
        let random = &mut *process.random;
        // Trimming at a message, or just after one, covers both ends of the gaps between positions.
        let position = model.newest_positions().nth(random.index(KEPT_MAX));
        let before = position.map(|position| position + random.below(2));
        let before = before.filter(|_| self.has_retention && random.chance(800_000));
        let action = match before {
            Some(before) => LogAction::Trim { before },
            // Small limits also close extents early, so nodes pack and trim the same batches.
            None => LogAction::Retain(LogRetention {
                age_ms: *random.pick(&[0, 500, 3_000]),
                bytes: *random.pick(&[4 << 10, 8 << 10, 16 << 10, 64 << 10]),
            }),
        };
        let ticket = process.submit(LogRequest::Write(LogWrite::new(model.name, [action])));
        self.in_flight = Some((ticket, before));
    }
}
