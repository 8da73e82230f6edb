//! Executes the operations of a ZooKeeper client; [`crate::api::znodes`] defines them.

use std::sync::Arc;

use protocol::{Error, ErrorCode, IfNotLeader};
use replica::{Answer, Input, Proposal, SpaceNeed};
use state::{CommandRef, Origin, Outcome, State, TreeOutcome, encode_command_ref};
use znode::{Command, Read, Results, Ticket, WatchUsage, Watches, Write, Writer};

use super::inflight::{PendingRequest, Slot, ZnodeStage};
use super::{Dispatcher, no_memory};
use crate::access::authorizer::restoring::check_restored;
use crate::api::op_result::OpResult;
use crate::api::sink::ReplySink;
use crate::api::znodes::{ZnodeClient, ZnodeOp, ZnodeReply, range_in_use};
use crate::clients::{Clients, Closing};
use crate::limits::budget::{Pool, SMALL_BYTES};
use crate::read::{Reply, Step, View, ZnodeReads, ZnodeStep};
use crate::service::shutting_down;
use crate::watch::Subscription;

pub(super) mod connection;

/// How much a command may exceed the size limit for values. A log entry has room for this much.
const COMMAND_SLACK_BYTES: usize = 4 << 10;
/// The size limit for the result of one read.
const RESULT_BYTES_MAX: usize = 64 << 20;
/// A result of up to this size may take all of its connection's room in the memory budget.
const WHOLE_ROOM_BYTES: usize = 2 << 20;
/// The largest buffer for encoding commands that a connection keeps.
const ENCODED_BYTES_KEPT: usize = 4 << 10;

/// The state of a ZooKeeper client's connection.
#[derive(Debug)]
pub(super) struct ZnodeLink {
    clients: Arc<Clients>,
    client: ZnodeClient,
    /// The connection's entry in the hub, once it has a session or has become read-only.
    subscription: Option<Arc<Subscription>>,
    /// The session that keep-alives renew, or 0. It is set from the start of a resume.
    renewed: u64,
    /// Whether the connection has opened its session and has never been admitted to the tree. Such a
    /// session holds nothing, and is renewed while the client logs in.
    awaits_login: bool,
    /// Whether the client has reconnected, and must log in before it can resume its session.
    is_provisional: bool,
    /// Whether the connection may have a watch or an event.
    has_watches: bool,
    /// The connection's watches, when it last took its events.
    pub(super) watches: WatchUsage,
    encoded: Vec<u8>,
}

impl ZnodeLink {
    fn new(clients: Arc<Clients>) -> ZnodeLink {
        ZnodeLink {
            clients,
            client: ZnodeClient::default(),
            subscription: None,
            renewed: 0,
            awaits_login: false,
            is_provisional: false,
            has_watches: false,
            watches: WatchUsage::default(),
            encoded: Vec::new(),
        }
    }

    /// The session ID and its generation, or zeros without a session.
    fn session(&self) -> (u64, u64) {
        self.subscription.as_ref().and_then(|it| it.session).unwrap_or_default()
    }

    /// Whether a keep-alive needs a client that is admitted to the tree.
    fn renews_as_user(&self) -> bool {
        self.renewed != 0 && !self.awaits_login && !self.is_provisional
    }

    fn subscribe(&mut self, subscription: Arc<Subscription>) {
        self.clients.watches.znodes.subscribe(&subscription, self.client.identities.clone());
        self.subscription = Some(subscription);
    }

    /// Returns the reply to an operation if the session no longer belongs to this connection.
    fn lost_session(&self, state: &State) -> Option<ZnodeReply> {
        let (session, generation) = self.subscription.as_ref()?.session?;
        match state.session(session).filter(|it| !it.is_closing()) {
            None => Some(ZnodeReply::SessionExpired),
            Some(it) => (it.generation != generation).then_some(ZnodeReply::SessionMoved),
        }
    }
}

impl Drop for ZnodeLink {
    fn drop(&mut self) {
        if let Some(subscription) = &self.subscription {
            self.clients.watches.znodes.unsubscribe(subscription.id());
        }
    }
}

impl<S: ReplySink> Dispatcher<S> {
    fn start_znodes(&mut self, pending: PendingRequest, op: ZnodeOp) {
        if self.closing != Closing::No {
            return self.fail(pending, shutting_down());
        }
        self.authorizer.refresh(&self.service);
        if !matches!(op, ZnodeOp::Close)
            && let Err(error) =
                self.check_login_end().and_then(|()| self.authorizer.check_restored())
        {
            return self.fail(pending, error);
        }
        // A client that may not use the tree cannot keep a session, so its ephemeral znodes expire.
        let needs_user = match op {
            ZnodeOp::Write { .. } | ZnodeOp::Resume { .. } => true,
            ZnodeOp::KeepAlive => self.link().renews_as_user(),
            ZnodeOp::Open { .. } | ZnodeOp::Close | ZnodeOp::Read { .. } => false,
        };
        if needs_user && let Err(error) = self.check_znode_user() {
            return self.fail(pending, error);
        }
        let (session, generation) = self.link().session();
        match op {
            ZnodeOp::Open { password, timeout_ms } => {
                self.link().awaits_login = !self.is_admitted_to_znodes();
                let from = self.source().address.map_or_default(|peer| format!(" {peer}"));
                let label = format!("zookeeper{from}");
                let open: Command<'_, &[Write]> =
                    Command::Open { password, timeout_ms, label: label.as_bytes() };
                open.encode(&mut self.link().encoded);
                // Only a client with a session can delete the znodes that have filled the cluster.
                self.propose_znodes(pending, ZnodeStage::Session, SpaceNeed::Frees);
            }
            ZnodeOp::Resume { session, password, timeout_ms } => {
                let state = self.service.replica.read_state();
                // A renewal is worth only the timeout that the session has had so far.
                let may_renew = state.has_session_password(session, password)
                    && state.session(session).is_some_and(|it| it.ttl_ms == timeout_ms);
                drop(state);
                self.link().renewed = if may_renew { session } else { 0 };
                self.link().is_provisional = false;
                let resume: Command<'_, &[Write]> =
                    Command::Resume { session, password, timeout_ms };
                resume.encode(&mut self.link().encoded);
                self.propose_znodes(pending, ZnodeStage::Session, SpaceNeed::Frees);
            }
            ZnodeOp::KeepAlive if self.link().renewed == 0 => {
                self.reply_value(pending, OpResult::Znode(ZnodeReply::SessionExpired));
            }
            ZnodeOp::KeepAlive => {
                let reply_to = self.register(Slot::Znode { pending, stage: ZnodeStage::Session });
                let (if_not_leader, session) = (IfNotLeader::Relay, self.link().renewed);
                let input = if self.link().is_provisional {
                    Input::ProvisionalKeepAlive { reply_to, session }
                } else {
                    Input::KeepAlive { reply_to, if_not_leader, session }
                };
                self.inputs.push(input);
            }
            ZnodeOp::Close => {
                // Unlike a native close, an expiry needs no user and names the generation.
                let expire = CommandRef::SessionExpire { session, generation };
                self.propose(pending, ZnodeStage::Session, &expire, SpaceNeed::Frees);
            }
            ZnodeOp::Write { sequence, writes } => {
                let bytes_max = self.service.limits.value_bytes_max as usize;
                if let Some(bytes) = writes.iter().map(Write::data_bytes).find(|it| *it > bytes_max)
                {
                    let message = format!(
                        "the data has {bytes} bytes, and --value-bytes-max allows {bytes_max}"
                    );
                    return self.fail(pending, Error::not_done(ErrorCode::TooLarge, message));
                }
                let ZnodeLink { client, encoded, .. } = self.link();
                let writer = Writer {
                    ticket: Ticket { session, generation, sequence },
                    identities: client.identities.as_bytes(),
                    is_anonymous: client.may_be_anonymous,
                };
                Command::Write(writer, &*writes).encode(encoded);
                let stores = writes.iter().any(Write::stores);
                let room = if stores { SpaceNeed::Needs } else { SpaceNeed::Frees };
                self.propose_znodes(pending, ZnodeStage::Write, room);
            }
            ZnodeOp::Read { reads, catches_up } if catches_up && !self.is_sole_voter() => {
                let reply_to =
                    self.register(Slot::Znode { pending, stage: ZnodeStage::Read(reads) });
                self.inputs.push(Input::Read(reply_to));
            }
            ZnodeOp::Read { reads, .. } => {
                // Only a read-only connection, which has no session, reads without any confirmation.
                if session == 0
                    && let Err(error) = self.service.check_staleness()
                {
                    return self.fail(pending, error);
                }
                self.read_znodes(pending, &reads);
            }
        }
    }

    /// Continues an operation with the replica's answer to its current stage.
    pub(super) fn continue_znodes(
        &mut self,
        pending: PendingRequest,
        stage: ZnodeStage,
        answer: Answer,
    ) {
        let reply = match (stage, answer) {
            (ZnodeStage::Read(reads), Answer::ReadNow) => return self.read_znodes(pending, &reads),
            (_, Answer::Written { revision, results }) => {
                Ok(ZnodeReply::Written { revision, results: Ok(results) })
            }
            (_, Answer::Outcome(Outcome::Tree(outcome))) => reply_for(outcome),
            (_, Answer::Outcome(Outcome::SessionOpened { session, generation, ttl_ms })) => {
                let subscription = Subscription::new(self.queue(), Some((session, generation)));
                self.link().subscribe(subscription);
                self.link().renewed = session;
                Ok(ZnodeReply::Connected { session, generation, timeout_ms: ttl_ms })
            }
            (_, Answer::Outcome(Outcome::SessionClosed { existed: true, .. })) => {
                Ok(ZnodeReply::Closed { revision: self.service.revision() })
            }
            (_, Answer::Outcome(Outcome::SessionClosed { .. })) => Ok(ZnodeReply::SessionMoved),
            (
                _,
                Answer::Outcome(Outcome::SessionUnknown)
                | Answer::Error(Error { code: ErrorCode::SessionUnknown, .. }),
            ) => Ok(ZnodeReply::SessionExpired),
            (_, Answer::Alive { ttl_ms }) => Ok(ZnodeReply::Alive { timeout_ms: ttl_ms }),
            (_, failure) => return self.complete(pending, failure),
        };
        match reply {
            Ok(reply) => self.reply_value(pending, OpResult::Znode(reply)),
            Err(error) => self.fail(pending, error),
        }
    }

    fn link(&mut self) -> &mut ZnodeLink {
        self.znodes.as_mut().expect("only a `ZnodeConnection` has operations on znodes")
    }

    fn is_admitted_to_znodes(&mut self) -> bool {
        let is_admitted = self.is_logged_in() || self.link().client.may_be_anonymous;
        self.link().awaits_login &= !is_admitted;
        if is_admitted && self.holder().is_guest() {
            self.holder().admit(None);
        }
        is_admitted
    }

    fn check_znode_user(&mut self) -> Result<(), Error> {
        if self.is_admitted_to_znodes() { Ok(()) } else { self.authorizer.check_user() }
    }

    /// Proposes the command that the connection has just encoded.
    fn propose_znodes(&mut self, pending: PendingRequest, stage: ZnodeStage, room: SpaceNeed) {
        let command = std::mem::take(&mut self.link().encoded);
        let bytes_max = self.service.limits.value_bytes_max as usize + COMMAND_SLACK_BYTES;
        if command.len() > bytes_max {
            let message = format!(
                "the request takes {} bytes in the log, and --value-bytes-max allows {bytes_max}",
                command.len()
            );
            return self.fail(pending, Error::not_done(ErrorCode::TooLarge, message));
        }
        self.propose(pending, stage, &CommandRef::Tree { command: &command }, room);
        if command.capacity() <= ENCODED_BYTES_KEPT {
            self.link().encoded = command;
        }
    }

    fn propose(
        &mut self,
        pending: PendingRequest,
        stage: ZnodeStage,
        command: &CommandRef<'_>,
        room: SpaceNeed,
    ) {
        encode_command_ref(Origin::NONE, command, &mut self.commands);
        // Only writes carry the user, so that a revoked login does not affect the session.
        let level = command.level();
        let command = if matches!(stage, ZnodeStage::Write) {
            self.take_command()
        } else {
            self.commands.split().freeze()
        };
        let reply_to = self.register(Slot::Znode { pending, stage });
        let if_not_leader = IfNotLeader::Relay;
        let proposal = Proposal {
            reply_to,
            if_not_leader,
            command,
            room,
            wait: None,
            level,
            party: self.party,
        };
        self.inputs.push(Input::Propose(proposal));
    }

    /// Answers reads from the current state, or requests their data from disk.
    fn read_znodes(&mut self, pending: PendingRequest, reads: &[Read]) {
        if !reads.is_empty()
            && let Err(error) = self.check_znode_user()
        {
            return self.fail(pending, error);
        }
        let (service, now_ms) = (Arc::clone(&self.service), self.cluster_time_ms());
        let (bytes_max, is_short) = self.znode_result_bytes_max();
        let watch_room =
            reads.iter().any(Read::uses_watches).then(|| self.share.room(Pool::Watches));
        let link = self.link();
        let watcher = link.subscription.as_ref().map(|subscription| subscription.id());
        let watcher = watcher.filter(|_| watch_room.is_some());
        let watch_bytes_max = link.watches.bytes + watch_room.unwrap_or(0);
        link.has_watches |= watcher.is_some();
        let client = (link.session().0, link.client.identities.as_bytes());
        let evaluate = |state: &State, watches: Option<&mut Watches>| {
            check_restored(state)?;
            if let Some(reply) = link.lost_session(state) {
                return Ok(ZnodeStep::Evaluated(Step::Done(OpResult::Znode(reply))));
            }
            let reads = ZnodeReads { reads, client, watches: watches.zip(watcher), bytes_max };
            reads.evaluate(View { state, reader: &service.replica.reader, now_ms })
        };
        let (hub, state) = (&service.clients.watches.znodes, &service.replica.state);
        let step = match watcher {
            Some(id) => hub.caught_up(state, |state, watches| {
                watches.allow(id, watch_bytes_max);
                evaluate(state, Some(watches))
            }),
            None => evaluate(&service.replica.read_state(), None),
        };
        let step = step.and_then(|step| match step {
            ZnodeStep::Evaluated(step) => Ok(step),
            ZnodeStep::Large(tree) => ZnodeReads { reads, client, watches: None, bytes_max }
                .evaluate_large(*tree, &service.replica.reader),
        });
        match step {
            Ok(step) => self.finish_step(pending, step.map(Reply::Result)),
            Err(Error { code: ErrorCode::TooLarge, .. }) if is_short => {
                // The refusal makes stalled clients yield their memory before the retry.
                self.has_memory_for(2 * bytes_max + 2);
                self.fail(pending, no_memory());
            }
            Err(error) => self.fail(pending, error),
        }
    }

    /// Returns the size limit for the result of a read, and whether other clients have lowered it.
    /// The front end copies a result, so a large one may take only half of the connection's room.
    fn znode_result_bytes_max(&self) -> (usize, bool) {
        let room = self.share.room(Pool::Requests);
        let bytes_max =
            (room / 2).max(room.min(WHOLE_ROOM_BYTES)).clamp(SMALL_BYTES, RESULT_BYTES_MAX);
        let is_short =
            bytes_max < RESULT_BYTES_MAX && (room as u64) < self.service.budget.bytes_max() / 4 * 3;
        (bytes_max, is_short)
    }
}

/// Converts the outcome of a command without results.
fn reply_for(outcome: TreeOutcome) -> Result<ZnodeReply, Error> {
    match outcome {
        TreeOutcome::Done { revision } => {
            Ok(ZnodeReply::Written { revision, results: Ok(Results::default()) })
        }
        TreeOutcome::Failed { revision, failure } => {
            Ok(ZnodeReply::Written { revision, results: Err(failure) })
        }
        TreeOutcome::SessionMoved => Ok(ZnodeReply::SessionMoved),
        TreeOutcome::OutOfSequence => Ok(ZnodeReply::OutOfSequence),
        TreeOutcome::RangeInUse => Err(range_in_use()),
        TreeOutcome::ImportUnfinished => {
            let message = "an import or a restore has not finished; see `holdfast import status`";
            Err(Error::not_done(ErrorCode::NotEmpty, message))
        }
    }
}
