//! Client requests that a node forwards to the leader, and the leader's responses.

use bytes::{Bytes, BytesMut};
use engine::bytes_reader::{Malformed, Reader};
use protocol::frame::HEADER_BYTES;
use protocol::{ErrorCode, MemberChange, Members, Response, kind};
use raft::LogId;

use super::fields::{log_id, put_log_id, put_string, put_u64};

const COMMAND_THAT_NEEDS_SPACE: u8 = 0;
const COMMAND_THAT_FREES: u8 = 1;
const KEEP_ALIVE: u8 = 2;
const SCAN: u8 = 3;
const LIST_MEMBERS: u8 = 4;
const READ_LEASE_TIMER: u8 = 5;
const RENEW_LEASE_TIMER: u8 = 6;
const PROMOTE_MEMBER: u8 = 8;
const REMOVE_MEMBER: u8 = 9;
const FEED_FITS: u8 = 10;
const PROVISIONAL_KEEP_ALIVE: u8 = 11;
const COMMAND_WITH_SENDER: u8 = 12;

const PLACED: u8 = 0;
const ALIVE: u8 = 1;
const REFUSED: u8 = 2;
const MEMBERS: u8 = 3;
const LEASE_TIMER: u8 = 5;
const NO_LEASE: u8 = 6;

/// Whether a command may grow the state. A leader whose memory or disk is full estimates the growth
/// of such commands, and admits all others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpaceNeed {
    /// The command stores data, which may replace other data.
    Needs,
    /// The command adds no data. For example, it deletes keys, compacts history, releases or stops
    /// waiting for a lock, or closes a session.
    Frees,
}

/// The client of a command, by which a full leader divides its headroom.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sender {
    /// The number of the client's user or host.
    pub party: u64,
    /// The number of the client's connection on the node that has received the command.
    pub connection: u64,
}

/// A request to read or renew the expiry timer that the leader keeps for a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseTimerRequest {
    /// The lease ID.
    pub id: i64,
    /// Whether to restart the lease's timer, if its TTL is at most 60 s. The requester renews a
    /// lease with a longer TTL through a logged command instead.
    pub renew: bool,
}

/// The leader's report on a live lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseTimer {
    /// The session number of the lease.
    pub session: u64,
    /// The granted TTL, in seconds.
    pub ttl_s: u64,
    /// The time until the lease expires, in milliseconds.
    pub remaining_ms: u64,
    /// The leader's revision at the time of the report.
    pub revision: u64,
}

/// A client request that is forwarded to the leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Forward {
    /// Proposes a command.
    Command {
        /// Whether the command needs disk space.
        room: SpaceNeed,
        /// The client, if the command needs space. Sent only to a leader that supports feature
        /// level 13.
        sender: Option<Sender>,
        /// How long a lock acquire may wait, in milliseconds; 0 for other commands.
        wait_ms: u64,
        /// The command, encoded as in a log entry.
        command: Bytes,
    },
    /// Renews a session.
    KeepAlive {
        /// The session ID.
        session: u64,
    },
    /// Renews a session whose client has yet to log in.
    ProvisionalKeepAlive {
        /// The session ID.
        session: u64,
    },
    /// Asks the leader to retain a revision that a client is paging through. There is no response.
    Scan {
        /// The revision to retain.
        revision: u64,
    },
    /// Reports how much of the feed fits in the size limit on a member that has all of it. There is
    /// no response.
    FeedFits {
        /// The first revision that fits.
        revision: u64,
    },
    /// Requests the member list with each member's replication lag.
    Members,
    /// Reads or renews the timer of a lease.
    LeaseTimer(LeaseTimerRequest),
    /// Promotes a learner; the response is the member list.
    Promote {
        /// The learner's ID.
        node: u64,
    },
    /// Removes a member; the response is the member list.
    Remove {
        /// The member's ID.
        node: u64,
    },
}

/// The leader's response to a forwarded request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ForwardReply {
    /// The command is in the leader's log. The forwarding node learns the outcome by applying the
    /// entry.
    Placed {
        /// The entry that holds the command.
        entry: LogId,
        /// The command's position within the entry.
        position: u32,
    },
    /// The session was renewed.
    Alive {
        /// The session's TTL in milliseconds, counted from when the request was sent.
        ttl_ms: u64,
    },
    /// The member list, encoded as in the client protocol.
    Members(Box<Members>),
    /// The timer of a lease, or `None` if there is no such lease.
    LeaseTimer(Option<LeaseTimer>),
    /// The request was rejected and definitely not executed.
    Refused {
        /// The error code.
        code: ErrorCode,
        /// Suggested retry delay in milliseconds; 0 if unknown.
        retry_after_ms: u32,
        /// The human-readable error message.
        message: String,
    },
}

impl Forward {
    /// The request that forwards a membership change, if the change can be forwarded.
    pub(crate) fn of_change(change: MemberChange) -> Option<Forward> {
        match change {
            MemberChange::Promote { node } => Some(Forward::Promote { node }),
            MemberChange::Remove { node } => Some(Forward::Remove { node }),
            MemberChange::Add { .. } | MemberChange::Quorum { .. } => None,
        }
    }

    /// The size of the forwarded command; 0 for other requests.
    pub fn command_bytes(&self) -> usize {
        self.command().len()
    }

    /// The forwarded command; empty for other requests.
    pub(crate) fn command(&self) -> &[u8] {
        if let Forward::Command { command, .. } = self { command } else { &[] }
    }

    /// Encodes the request into `body`. If the request contains a command, the command's buffer is
    /// appended to `tail` without being copied.
    pub(super) fn encode_into(&self, body: &mut Vec<u8>, tail: &mut Vec<Bytes>) {
        match self {
            Forward::Command { room: SpaceNeed::Needs, sender: Some(sender), wait_ms, command } => {
                body.push(COMMAND_WITH_SENDER);
                for number in [*wait_ms, sender.party, sender.connection] {
                    put_u64(body, number);
                }
                tail.push(command.clone());
            }
            Forward::Command { room, wait_ms, command, .. } => {
                body.push(match room {
                    SpaceNeed::Needs => COMMAND_THAT_NEEDS_SPACE,
                    SpaceNeed::Frees => COMMAND_THAT_FREES,
                });
                put_u64(body, *wait_ms);
                tail.push(command.clone());
            }
            Forward::KeepAlive { session } => {
                body.push(KEEP_ALIVE);
                put_u64(body, *session);
            }
            Forward::ProvisionalKeepAlive { session } => {
                body.push(PROVISIONAL_KEEP_ALIVE);
                put_u64(body, *session);
            }
            Forward::Scan { revision } => {
                body.push(SCAN);
                put_u64(body, *revision);
            }
            Forward::FeedFits { revision } => {
                body.push(FEED_FITS);
                put_u64(body, *revision);
            }
            Forward::LeaseTimer(LeaseTimerRequest { id, renew }) => {
                body.push(if *renew { RENEW_LEASE_TIMER } else { READ_LEASE_TIMER });
                put_u64(body, id.cast_unsigned());
            }
            Forward::Members => {
                body.push(LIST_MEMBERS);
                put_u64(body, 0);
            }
            Forward::Promote { node } => {
                body.push(PROMOTE_MEMBER);
                put_u64(body, *node);
            }
            Forward::Remove { node } => {
                body.push(REMOVE_MEMBER);
                put_u64(body, *node);
            }
        }
    }

    /// Decodes the rest of `frame`, starting at the position of `reader`.
    pub(super) fn decode(frame: &Bytes, mut reader: Reader<'_>) -> Result<Forward, Malformed> {
        const WHAT: &str = "relayed request";
        let (kind, number) = (reader.u8(WHAT)?, reader.u64(WHAT)?);
        let (room, sender) = match kind {
            COMMAND_THAT_NEEDS_SPACE => (SpaceNeed::Needs, None),
            COMMAND_THAT_FREES => (SpaceNeed::Frees, None),
            COMMAND_WITH_SENDER => {
                let (party, connection) = (reader.u64(WHAT)?, reader.u64(WHAT)?);
                (SpaceNeed::Needs, Some(Sender { party, connection }))
            }
            KEEP_ALIVE => {
                reader.finish(WHAT)?;
                return Ok(Forward::KeepAlive { session: number });
            }
            PROVISIONAL_KEEP_ALIVE => {
                reader.finish(WHAT)?;
                return Ok(Forward::ProvisionalKeepAlive { session: number });
            }
            SCAN => {
                reader.finish(WHAT)?;
                return Ok(Forward::Scan { revision: number });
            }
            FEED_FITS => {
                return reader.finish(WHAT).map(|()| Forward::FeedFits { revision: number });
            }
            READ_LEASE_TIMER | RENEW_LEASE_TIMER => {
                reader.finish(WHAT)?;
                let (id, renew) = (number.cast_signed(), kind == RENEW_LEASE_TIMER);
                return Ok(Forward::LeaseTimer(LeaseTimerRequest { id, renew }));
            }
            LIST_MEMBERS if number == 0 => {
                reader.finish(WHAT)?;
                return Ok(Forward::Members);
            }
            PROMOTE_MEMBER => {
                return reader.finish(WHAT).map(|()| Forward::Promote { node: number });
            }
            REMOVE_MEMBER => return reader.finish(WHAT).map(|()| Forward::Remove { node: number }),
            _ => return Err(Malformed { what: WHAT }),
        };
        let command = frame.slice(frame.len() - reader.remaining()..);
        Ok(Forward::Command { room, sender, wait_ms: number, command })
    }
}

impl ForwardReply {
    pub(super) fn encode_into(&self, body: &mut Vec<u8>) {
        match self {
            ForwardReply::Placed { entry, position } => {
                body.push(PLACED);
                put_log_id(body, *entry);
                body.extend_from_slice(&position.to_le_bytes());
            }
            ForwardReply::Alive { ttl_ms } => {
                body.push(ALIVE);
                put_u64(body, *ttl_ms);
            }
            ForwardReply::LeaseTimer(None) => body.push(NO_LEASE),
            ForwardReply::LeaseTimer(Some(timer)) => {
                body.push(LEASE_TIMER);
                for word in [timer.session, timer.ttl_s, timer.remaining_ms, timer.revision] {
                    put_u64(body, word);
                }
            }
            ForwardReply::Members(members) => {
                let mut frame = BytesMut::new();
                Response::Members(members.clone()).encode_into(0, &mut frame);
                body.push(MEMBERS);
                body.extend_from_slice(&frame[HEADER_BYTES..]);
            }
            ForwardReply::Refused { code, retry_after_ms, message } => {
                body.push(REFUSED);
                body.extend_from_slice(&code.to_u16().to_le_bytes());
                body.extend_from_slice(&retry_after_ms.to_le_bytes());
                put_string(body, message);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<ForwardReply, Malformed> {
        const WHAT: &str = "response to a relayed request";
        match reader.u8(WHAT)? {
            PLACED => Ok(ForwardReply::Placed {
                entry: log_id(reader, WHAT)?,
                position: reader.u32(WHAT)?,
            }),
            ALIVE => Ok(ForwardReply::Alive { ttl_ms: reader.u64(WHAT)? }),
            NO_LEASE => Ok(ForwardReply::LeaseTimer(None)),
            LEASE_TIMER => Ok(ForwardReply::LeaseTimer(Some(LeaseTimer {
                session: reader.u64(WHAT)?,
                ttl_s: reader.u64(WHAT)?,
                remaining_ms: reader.u64(WHAT)?,
                revision: reader.u64(WHAT)?,
            }))),
            MEMBERS => {
                let body = Bytes::copy_from_slice(reader.bytes(reader.remaining(), WHAT)?);
                let Ok(Response::Members(members)) = Response::decode(kind::MEMBER_LIST, body)
                else {
                    return Err(Malformed { what: WHAT });
                };
                Ok(ForwardReply::Members(members))
            }
            REFUSED => Ok(ForwardReply::Refused {
                code: ErrorCode::from_u16(reader.u16(WHAT)?),
                retry_after_ms: reader.u32(WHAT)?,
                message: reader.string(WHAT)?.to_owned(),
            }),
            _ => Err(Malformed { what: WHAT }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_timer_requests_and_responses_have_fixed_bytes() {
        for (renew, kind) in [(false, 5), (true, 6)] {
            let (request, mut body) =
                (Forward::LeaseTimer(LeaseTimerRequest { id: -2, renew }), vec![]);
            request.encode_into(&mut body, &mut Vec::new());
            assert_eq!(body, [kind, 254, 255, 255, 255, 255, 255, 255, 255]);
            let frame = Bytes::from(body);
            assert_eq!(Forward::decode(&frame, Reader::new(&frame)), Ok(request));
        }
        let timer = LeaseTimer { session: 1, ttl_s: 2, remaining_ms: 3, revision: 4 };
        let words = [1, 2, 3, 4].map(u64::to_le_bytes).concat();
        for (timer, bytes) in [(None, vec![6]), (Some(timer), [vec![5], words].concat())] {
            let (response, mut body) = (ForwardReply::LeaseTimer(timer), Vec::new());
            response.encode_into(&mut body);
            assert_eq!(body, bytes);
            assert_eq!(ForwardReply::decode(&mut Reader::new(&body)), Ok(response));
        }
    }

    #[test]
    fn size_report_has_fixed_bytes() {
        let (report, mut body) = (Forward::FeedFits { revision: 5 }, Vec::new());
        report.encode_into(&mut body, &mut Vec::new());
        assert_eq!(body, [10, 5, 0, 0, 0, 0, 0, 0, 0]);
        let frame = Bytes::from(body);
        assert_eq!(Forward::decode(&frame, Reader::new(&frame)), Ok(report));
    }

    #[test]
    fn member_changes_and_provisional_keep_alive_have_fixed_bytes() {
        for (kind, change) in [
            (8, Forward::Promote { node: 5 }),
            (9, Forward::Remove { node: 5 }),
            (11, Forward::ProvisionalKeepAlive { session: 5 }),
        ] {
            let mut body = Vec::new();
            change.encode_into(&mut body, &mut Vec::new());
            assert_eq!(body, [kind, 5, 0, 0, 0, 0, 0, 0, 0]);
            let frame = Bytes::from(body);
            assert_eq!(Forward::decode(&frame, Reader::new(&frame)), Ok(change));
        }
    }

    #[test]
    fn member_list_request_and_response_have_fixed_bytes() {
        let mut body = Vec::new();
        Forward::Members.encode_into(&mut body, &mut Vec::new());
        assert_eq!(body, [4, 0, 0, 0, 0, 0, 0, 0, 0]);
        let frame = Bytes::from(body);
        assert_eq!(Forward::decode(&frame, Reader::new(&frame)), Ok(Forward::Members));

        let response = ForwardReply::Members(Box::new(Members {
            leader: 7,
            changing: false,
            election_quorum: 2,
            commit_quorum: 2,
            members: Vec::new(),
            waiting: Vec::new(),
        }));
        let mut body = Vec::new();
        response.encode_into(&mut body);
        assert_eq!(body, [3, 7, 0, 0, 0, 0, 0, 0, 0, 0, 2, 2, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(ForwardReply::decode(&mut Reader::new(&body)), Ok(response));
        for length in 0..body.len() {
            assert!(ForwardReply::decode(&mut Reader::new(&body[..length])).is_err(), "{length}");
        }
    }
}
