//! A reader of all logs. It checks that:
//!
//! - the positions of the messages rise, across all logs;
//! - it gets each message of a log once and in order;
//! - only a trimmed log has a gap, and only after a `messages_missed` error;
//! - a read reflects the appends that were acknowledged before it.

use bytes::Bytes;
use client::core::Ticket;
use protocol::{ErrorCode, LogRequest, LogResponse, LogStart, PrefixPage, PrefixRead};

use super::model::Model;
use super::process::Process;
use super::reader::{Delivery, unpack};

/// The fraction of reads that keep only the position, as a restarted program does.
const RESTART_PPM: u32 = 100_000;
const PAUSE_US_MAX: u64 = 1_500_000;

#[derive(Debug, Default)]
pub(super) struct PrefixReader {
    /// The position of the next read; 0 is the beginning.
    position: u64,
    token: Bytes,
    /// Whether the next read accepts the losses so far.
    must_skip: bool,
    /// The index of each log's next message, or `None` before its first one.
    next_indexes: [Option<u64>; 3],
    /// Whether a `messages_missed` error has arrived that no gap has explained yet.
    has_missed: bool,
    is_at_end: bool,
    /// The number of messages in each log when a read that did not wait last reached the end.
    verified: [u64; 3],
    /// The read in flight, whether it waits, and the number of messages in each log at its start.
    in_flight: Option<(Ticket, bool, [u64; 3])>,
    next_us: u64,
}

impl PrefixReader {
    /// Whether the reader has reached the end of the complete logs.
    pub(super) fn is_done(&self, models: &[Model; 3]) -> bool {
        models.iter().zip(self.verified).all(|(model, verified)| model.total == Some(verified))
    }

    pub(super) fn tick(
        &mut self,
        process: &mut Process<'_>,
        models: &mut [Model; 3],
    ) -> Result<(), String> {
        let Some((ticket, wait, stored)) = self.in_flight else {
            if process.now_us() >= self.next_us && !self.is_done(models) {
                self.send(process, models);
            }
            return Ok(());
        };
        let Some(result) = process.take(ticket) else { return Ok(()) };
        (self.in_flight, self.next_us) = (None, process.pause(&(1_000..=PAUSE_US_MAX)));
        match result {
            Ok(LogResponse::PrefixPage(page)) => {
                let outcome = if page.batches.is_empty() { "empty" } else { "delivered" };
                process.count(if wait { "prefix-wait" } else { "prefix-read" }, outcome);
                self.receive(page, models)?;
                if wait || !self.is_at_end { Ok(()) } else { self.check_end(stored, models) }
            }
            Ok(response) => Err(format!("a read of all logs returned {response:?}")),
            Err(error) if error.code() == ErrorCode::MessagesMissed => {
                process.count("prefix-read", "missed");
                let mut logs = models.iter().zip(self.next_indexes);
                let has_unread =
                    logs.any(|(it, next)| it.is_trimmed && next.unwrap_or(0) < it.sent);
                if !has_unread || self.position == 0 {
                    return Err(format!("{self:?} cannot have missed a message: {error}"));
                }
                (self.must_skip, self.has_missed, self.is_at_end) = (true, true, false);
                Ok(())
            }
            Err(error) => {
                // The old node of a run with an upgrade may never restart.
                if error.code() == ErrorCode::UpgradePending
                    && process.may_be_old()
                    && self.position == 0
                {
                    self.verified = stored;
                }
                process.failed("prefix-read", &error)
            }
        }
    }

    fn send(&mut self, process: &mut Process<'_>, models: &[Model; 3]) {
        let is_complete = models.iter().all(|model| model.total == Some(model.stored));
        let wait = self.is_at_end && !is_complete && process.random.chance(700_000);
        if process.random.chance(RESTART_PPM) {
            self.token = Bytes::new();
        }
        let ticket = process.submit(LogRequest::ReadPrefix(PrefixRead {
            prefix: Bytes::new(),
            start: LogStart::Position(self.position),
            wait,
            skip: self.must_skip,
            token: self.token.clone(),
            consumer: None,
        }));
        self.in_flight = Some((ticket, wait, models.each_ref().map(|model| model.stored)));
    }

    fn receive(&mut self, page: PrefixPage, models: &mut [Model; 3]) -> Result<(), String> {
        for (name, batch) in &page.batches {
            let log = models.iter().position(|model| model.name == *name);
            let log = log.ok_or_else(|| format!("no client has written the log {name:?}"))?;
            let (model, mut deliveries) = (&mut models[log], Vec::new());
            unpack(batch, page.start, model, &mut deliveries)?;
            for Delivery { index, position } in deliveries {
                let next = self.next_indexes[log].replace(index + 1);
                let is_next = match next {
                    Some(next) if index > next && model.is_trimmed => self.has_missed,
                    Some(next) => index == next,
                    None => index == 0 || model.is_trimmed,
                };
                if !is_next || position < self.position {
                    return Err(format!(
                        "the reader of all logs got message {index} of {} at position {position} \
                         instead of {next:?}: {self:?}",
                        model.name
                    ));
                }
                self.has_missed &= !model.is_trimmed;
                self.position = position + 1;
            }
        }
        if page.next < self.position {
            return Err(format!("a page ends at position {}, behind {self:?}", page.next));
        }
        (self.position, self.token, self.is_at_end) = (page.next, page.token, !page.more);
        self.must_skip = false;
        Ok(())
    }

    fn check_end(&mut self, stored: [u64; 3], models: &[Model; 3]) -> Result<(), String> {
        for ((model, next), stored) in models.iter().zip(self.next_indexes).zip(stored) {
            let may_lack = model.is_trimmed && (self.has_missed || next.is_none());
            if next.unwrap_or(0) < stored && !may_lack {
                return Err(format!("{self:?} is at the end, but {} had {stored}", model.name));
            }
        }
        self.verified = stored;
        Ok(())
    }
}
