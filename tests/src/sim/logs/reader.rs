//! A reader of one log. It checks that:
//!
//! - it gets each message once and in order;
//! - every gap follows a `messages_missed` error, and every such error precedes a gap;
//! - a read reflects the appends and trims that were acknowledged before it.

use client::core::Ticket;
use protocol::{
    Batch, ErrorCode, LogPage, LogRead, LogRequest, LogResponse, LogStart, StoredBatch,
};

use super::model::Model;
use super::process::Process;

/// A message that a reader has received.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) index: u64,
    pub(super) position: u64,
}

#[derive(Debug)]
pub(super) struct Reader {
    start: LogStart,
    id: u64,
    /// The index of the next message, or `None` if the first one may have any index.
    next_index: Option<u64>,
    /// Whether a `messages_missed` error has arrived since the last message.
    has_missed: bool,
    /// Whether the last page had no more messages after it.
    is_at_end: bool,
    /// The number of messages that were delivered or reported as missed when a read that did not
    /// wait last reached the end.
    verified: u64,
    in_flight: Option<Sent>,
    pause_us_max: u64,
    next_us: u64,
}

/// A read in flight, with the model's values at its start.
#[derive(Clone, Copy, Debug)]
struct Sent {
    ticket: Ticket,
    wait: bool,
    stored: u64,
    trimmed_below: u64,
}

impl Reader {
    pub(super) fn new(start: LogStart, first_index: Option<u64>, pause_us_max: u64) -> Reader {
        Reader {
            start,
            id: 0,
            next_index: first_index,
            has_missed: false,
            is_at_end: false,
            verified: 0,
            in_flight: None,
            pause_us_max,
            next_us: 0,
        }
    }

    /// Whether the reader has reached the end of the complete log.
    pub(super) fn is_done(&self, model: &Model) -> bool {
        model.total == Some(self.verified)
    }

    /// Either sends a read, or returns the messages of the read in flight once they have arrived.
    pub(super) fn tick(
        &mut self,
        process: &mut Process<'_>,
        model: &mut Model,
    ) -> Result<Vec<Delivery>, String> {
        let Some(sent) = self.in_flight else {
            if process.now_us() >= self.next_us && !self.is_done(model) {
                self.send(process, model);
            }
            return Ok(Vec::new());
        };
        let Some(result) = process.take(sent.ticket) else { return Ok(Vec::new()) };
        (self.in_flight, self.next_us) = (None, process.pause(&(1_000..=self.pause_us_max)));
        match result {
            Ok(LogResponse::Page(page)) => return self.receive(&page, sent, process, model),
            Ok(response) => return Err(format!("a read of {} returned {response:?}", model.name)),
            Err(error) if error.code() == ErrorCode::MessagesMissed => {
                process.count("log-read", "missed");
                self.skip_missed(model)?;
            }
            Err(error) => process.failed("log-read", &error)?,
        }
        Ok(Vec::new())
    }

    fn send(&mut self, process: &mut Process<'_>, model: &Model) {
        let Model { name, stored, trimmed_below, total, .. } = *model;
        let wait = self.is_at_end && total != Some(stored) && process.random.chance(700_000);
        let read =
            LogRead { log: name.into(), id: self.id, start: self.start, wait, consumer: None };
        let ticket = process.submit(LogRequest::Read(read));
        self.in_flight = Some(Sent { ticket, wait, stored, trimmed_below });
    }

    fn skip_missed(&mut self, model: &Model) -> Result<(), String> {
        let is_possible = model.is_trimmed
            && self.start != LogStart::Beginning
            && self.next_index.unwrap_or(0) < model.sent;
        if !is_possible {
            return Err(format!("{self:?} cannot have missed a message of {}", model.name));
        }
        (self.start, self.id) = (LogStart::Beginning, 0);
        (self.has_missed, self.is_at_end) = (true, false);
        Ok(())
    }

    fn receive(
        &mut self,
        page: &LogPage,
        sent: Sent,
        process: &mut Process<'_>,
        model: &mut Model,
    ) -> Result<Vec<Delivery>, String> {
        let name = model.name;
        if self.id != 0 && page.id != self.id {
            return Err(format!("the ID of {name} changed from {} to {}", self.id, page.id));
        }
        let mut deliveries = Vec::new();
        for batch in &page.batches {
            if unpack(batch, page.start, model, &mut deliveries)? > 1 {
                process.count("log-merged-batch", name);
            }
        }
        // A trim within a batch hides its older messages only from a read of the beginning.
        let oldest = if self.start == LogStart::Beginning {
            deliveries.first().map(|delivery| delivery.position)
        } else {
            page.batches.first().map(|batch| batch.position)
        };
        if let Some(position) = oldest.filter(|position| *position < sent.trimmed_below) {
            return Err(format!("position {position} of {name} was read after its trim"));
        }
        for Delivery { index, .. } in &deliveries {
            self.advance(*index).map_err(|reason| format!("a reader of {name} {reason}"))?;
        }
        if !sent.wait && !page.more {
            if !self.has_missed && self.next_index.is_some_and(|next| next < sent.stored) {
                return Err(format!("{self:?} is at the end of {name}, which had {sent:?}"));
            }
            self.verified = sent.stored;
        }
        (self.start, self.id) = (LogStart::Position(page.next), page.id);
        self.is_at_end = !page.more;
        let outcome = if deliveries.is_empty() { "empty" } else { "delivered" };
        process.count(if sent.wait { "log-wait" } else { "log-read" }, outcome);
        Ok(deliveries)
    }

    /// Checks that the message `index` may come next.
    fn advance(&mut self, index: u64) -> Result<(), String> {
        let has_missed = std::mem::take(&mut self.has_missed);
        match self.next_index.replace(index + 1) {
            Some(next) if index < next => Err(format!("got message {index} instead of {next}")),
            Some(next) if index > next && !has_missed => {
                Err(format!("missed the messages {next}..{index} without an error"))
            }
            Some(next) if index == next && has_missed => {
                Err(format!("got messages_missed before message {next}, but no gap"))
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// Adds the messages of `stored` from the position `start` on, and returns its number of spans.
pub(super) fn unpack(
    stored: &StoredBatch,
    start: u64,
    model: &mut Model,
    deliveries: &mut Vec<Delivery>,
) -> Result<u64, String> {
    let name = model.name;
    let invalid = |error| format!("the batch at position {} of {name}: {error}", stored.position);
    let batch = Batch::open(&stored.bytes).map_err(invalid)?;
    let mut messages = batch.messages(stored.position, stored.time_ms);
    while let Some(message) = messages.next(&stored.bytes).map_err(invalid)? {
        let position = message.position;
        let index = model.read(position, message.time_ms, &stored.bytes[message.value])?;
        if position >= start {
            deliveries.push(Delivery { index, position });
        }
    }
    Ok(batch.summary().spans)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_is_accepted_exactly_after_an_error() {
        let is_accepted = |has_missed, index| {
            let mut reader = Reader { has_missed, ..Reader::new(LogStart::End, Some(5), 1) };
            reader.advance(index).is_ok()
        };
        assert_eq!([4, 5, 6].map(|index| is_accepted(false, index)), [false, true, false]);
        assert_eq!([4, 5, 6].map(|index| is_accepted(true, index)), [false, false, true]);
    }
}
