//! Linearizable reads. The leader confirms its leadership with one heartbeat round for all reads
//! that arrive in the same event-loop turn.

use std::collections::BTreeMap;

use engine::disk::Disk;
use protocol::{Certainty, ErrorCode};
use raft::{LogIndex, Micros, ReadError, ReadReady, ReadToken, RoleKind};
use state::mutant::{self, Mutant};

use crate::answers::shutting_down;
use crate::context::{Context, Requester};
use crate::input::{Answer, Outbox, ReplyTo};
use crate::latency::LatencyBreakdown;
use crate::peer_message::{ForwardReply, LeaseTimerRequest};
use crate::sessions::{Deadlines, Renewal};
use crate::timing::CATCH_UP;

/// A request that must wait until a heartbeat round has confirmed the leader.
#[derive(Clone, Copy, Debug)]
enum Reader {
    /// A linearizable read. Once the leader is confirmed, the client's connection serves the read
    /// from the local state.
    State(ReplyTo),
    /// A session keep-alive. The heartbeat round proves that this node is still the leader.
    KeepAlive(ReplyTo, Renewal),
    /// A session keep-alive that another node forwarded.
    Forwarded(Requester, Renewal),
    /// A request for the timer of a lease, which only a confirmed leader may answer.
    Lease(ReplyTo, LeaseTimerRequest),
    /// A request for the timer of a lease that another node forwarded.
    ForwardedLease(Requester, LeaseTimerRequest),
}

/// The linearizable reads that are waiting for their read index, or for entries to be applied.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// Reads that arrived in this event-loop turn. They share one read index request to the Raft
    /// core.
    open: Vec<Reader>,
    next_token: u64,
    unconfirmed: BTreeMap<ReadToken, Vec<Reader>>,
    /// Confirmed reads, by read index and confirmation time. They are served once that index is
    /// applied.
    indexed: BTreeMap<(LogIndex, Micros), Vec<Reader>>,
    failed: Vec<(Reader, ReadError)>,
}

impl Reads {
    pub(crate) fn open(&mut self, reply_to: ReplyTo) {
        self.open.push(Reader::State(reply_to));
    }

    pub(crate) fn open_keep_alive(&mut self, reply_to: ReplyTo, renewal: Renewal) {
        self.open.push(Reader::KeepAlive(reply_to, renewal));
    }

    pub(crate) fn open_forwarded(&mut self, requester: Requester, renewal: Renewal) {
        self.open.push(Reader::Forwarded(requester, renewal));
    }

    pub(crate) fn open_lease(&mut self, reply_to: ReplyTo, request: LeaseTimerRequest) {
        self.open.push(Reader::Lease(reply_to, request));
    }

    pub(crate) fn open_forwarded_lease(
        &mut self,
        requester: Requester,
        request: LeaseTimerRequest,
    ) {
        self.open.push(Reader::ForwardedLease(requester, request));
    }

    /// Requests one read index for all reads that have arrived since the last call. `request`
    /// passes the token that identifies this group of reads to the Raft core.
    pub(crate) fn request(&mut self, request: impl FnOnce(ReadToken) -> Result<(), ReadError>) {
        if self.open.is_empty() {
            return;
        }
        let readers = std::mem::take(&mut self.open);
        self.next_token += 1;
        let token = ReadToken(self.next_token);
        match request(token) {
            Ok(()) => {
                self.unconfirmed.insert(token, readers);
            }
            Err(error) => self.failed.extend(readers.into_iter().map(|reader| (reader, error))),
        }
    }

    /// Whether any read waits for its read index.
    pub(crate) fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Records the read index, or the error, that the Raft core returned for one group of reads.
    pub(crate) fn indexed(&mut self, ready: ReadReady, now: Micros) {
        let Some(readers) = self.unconfirmed.remove(&ready.token) else { return };
        match ready.outcome {
            Ok(index) => self.indexed.entry((index, now)).or_default().extend(readers),
            Err(error) => self.failed.extend(readers.into_iter().map(|reader| (reader, error))),
        }
    }

    /// Removes and returns the reads that can be served, because their read index is at most
    /// `applied`. Each read comes with the time at which it got its read index.
    fn served(&mut self, applied: LogIndex) -> Vec<(Reader, Micros)> {
        let mut served = Vec::new();
        while let Some(first) = self.indexed.first_entry() {
            if first.key().0 > applied && !mutant::is(Mutant::ReadBeforeApplied) {
                break;
            }
            let ((_, confirmed), readers) = first.remove_entry();
            served.extend(readers.into_iter().map(|reader| (reader, confirmed)));
        }
        served
    }

    /// Fails the reads that have waited too long for entries to be applied: those that got their
    /// read index at or before `upto`. Another node may be able to serve them.
    fn fail_confirmed_upto(&mut self, upto: Micros) {
        let late = self.indexed.extract_if(.., |(_, since), _| *since <= upto);
        let error = ReadError::NotLeader { leader: None };
        self.failed.extend(late.flat_map(|(_, readers)| readers).map(|reader| (reader, error)));
    }

    /// Removes and returns the failed reads.
    fn failed(&mut self) -> Vec<(Reader, ReadError)> {
        std::mem::take(&mut self.failed)
    }

    /// Removes and returns all reads, for shutdown.
    fn drain(&mut self) -> Vec<Reader> {
        let unconfirmed = std::mem::take(&mut self.unconfirmed).into_values().flatten();
        let indexed = std::mem::take(&mut self.indexed).into_values().flatten();
        let failed = std::mem::take(&mut self.failed).into_iter().map(|(reader, _)| reader);
        let open = std::mem::take(&mut self.open).into_iter();
        open.chain(unconfirmed).chain(indexed).chain(failed).collect()
    }

    /// Replies to every read that is ready or has failed. A read is ready once its read index has
    /// been applied. `now_ms` is the cluster time.
    pub(crate) fn serve(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        applied: LogIndex,
        deadlines: &mut Deadlines,
        now_ms: u64,
    ) {
        if self.indexed.is_empty() && self.failed.is_empty() {
            return;
        }
        for (reader, confirmed) in self.served(applied) {
            let answer = match reader {
                Reader::State(reply_to) => {
                    report_latency(cx, reply_to, confirmed);
                    Answer::ReadNow
                }
                Reader::KeepAlive(_, renewal) | Reader::Forwarded(_, renewal) => {
                    deadlines.renew(cx, renewal)
                }
                Reader::Lease(_, request) | Reader::ForwardedLease(_, request) => {
                    deadlines.lease_timer(cx, request, now_ms)
                }
            };
            reply(cx, reader, answer);
        }
        if cx.raft.role() != RoleKind::Leader {
            let timeout_us =
                if cx.raft.hears_a_leader() { cx.timing.limit_us(CATCH_UP) } else { 0 };
            self.fail_confirmed_upto(Micros(cx.now.0.saturating_sub(timeout_us)));
        }
        let failed = self.failed();
        for (reader, error) in failed.into_iter().filter(|_| !mutant::is(Mutant::ReadNotRefused)) {
            let error = if error == ReadError::Full {
                let message = "too many pending reads";
                protocol::Error::not_done(ErrorCode::TooManyRequests, message)
            } else {
                cx.not_leader()
            };
            reply(cx, reader, Answer::Error(error));
        }
    }

    /// Rejects the reads that wait for entries to be applied.
    pub(crate) fn reject_confirmed(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        error: &protocol::Error,
    ) {
        for reader in std::mem::take(&mut self.indexed).into_values().flatten() {
            reply(cx, reader, Answer::Error(error.clone()));
        }
    }

    /// Rejects all reads, for shutdown.
    pub(crate) fn reject_all(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        for reader in self.drain() {
            reply(cx, reader, Answer::Error(shutting_down(Certainty::NotDone)));
        }
    }
}

/// Sends a reply to a local client, or to the peer that forwarded the request.
fn reply(cx: &mut Context<'_, impl Disk, impl Outbox>, reader: Reader, answer: Answer) {
    match (reader, answer) {
        (
            Reader::State(reply_to) | Reader::KeepAlive(reply_to, _) | Reader::Lease(reply_to, _),
            answer,
        ) => {
            cx.out.answer(reply_to, answer);
        }
        (Reader::Forwarded(requester, _), Answer::Alive { ttl_ms }) => {
            cx.respond(requester, ForwardReply::Alive { ttl_ms });
        }
        (Reader::ForwardedLease(requester, _), Answer::LeaseTimer(timer)) => {
            cx.respond(requester, ForwardReply::LeaseTimer(timer));
        }
        (
            Reader::Forwarded(requester, _) | Reader::ForwardedLease(requester, _),
            Answer::Error(error),
        ) => cx.reject(requester, error),
        (Reader::Forwarded(..) | Reader::ForwardedLease(..), answer) => {
            unreachable!("invalid reply to a keep-alive: {answer:?}")
        }
    }
}

/// Sends the latency breakdown of a read if the read was slow. `confirmed` is the time at which the
/// read got its read index.
fn report_latency(
    cx: &mut Context<'_, impl Disk, impl Outbox>,
    reply_to: ReplyTo,
    confirmed: Micros,
) {
    if cx.is_slow(reply_to) {
        let peers = confirmed.0.saturating_sub(reply_to.since.0);
        let applying = cx.now.since(confirmed);
        cx.out.answer(
            reply_to,
            Answer::Took(LatencyBreakdown { peers, applying, ..LatencyBreakdown::default() }),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::ClientId;

    /// Regression: a follower was partitioned after it had received the read index, and its reads
    /// hung until the link was back.
    #[test]
    fn confirmed_reads_time_out_waiting_for_entries() {
        let mut reads = Reads::default();
        for request in [1, 2, 3] {
            reads.open(ReplyTo::new(ClientId(1), request));
            reads.request(|_| Ok(()));
            let (token, outcome) = (ReadToken(request), Ok(LogIndex(10 * request)));
            reads.indexed(ReadReady { token, outcome }, Micros(request));
        }
        assert_eq!(reads.served(LogIndex(10)).len(), 1);
        reads.fail_confirmed_upto(Micros(2));
        let request = |(reader, _)| {
            let Reader::State(reply_to) = reader else { panic!("unexpected reader: {reader:?}") };
            reply_to.request
        };
        let failed: Vec<u64> = reads.failed().into_iter().map(request).collect();
        assert_eq!(failed, [2]);
        assert_eq!(reads.served(LogIndex(30)).len(), 1, "each read gets one reply");
    }
}
