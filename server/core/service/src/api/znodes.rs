//! Operations on the znode tree, for the front end that serves ZooKeeper's clients.
//!
//! A connection has at most one session. Its operations run concurrently, so the front end orders
//! them: it numbers the writes, and starts a read only after the earlier writes have their replies.
//! It submits them to a [`ZnodeConnection`](crate::ZnodeConnection).

use std::sync::Arc;

use protocol::kind;
use znode::{Error, Failure, Found, Identities, Read, Results, Write};

/// Who a ZooKeeper client is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ZnodeClient {
    /// The identities that ACLs are matched against.
    pub identities: Identities,
    /// Whether the client may use the tree without being a user of the cluster.
    pub may_be_anonymous: bool,
}

/// An operation of a ZooKeeper client. Its result is a [`ZnodeReply`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ZnodeOp {
    /// Opens the connection's session.
    Open {
        /// A random number other than 0, with which the client can resume the session.
        password: u128,
        /// The session timeout, in milliseconds.
        timeout_ms: u64,
    },
    /// Moves a session to this connection. Its previous connection can no longer write. The client
    /// must be admitted to the tree.
    Resume {
        /// The session ID.
        session: u64,
        /// The password that the session was opened with.
        password: u128,
        /// The new session timeout, in milliseconds.
        timeout_ms: u64,
    },
    /// Restarts the timeout of the connection's session. During a [`ZnodeOp::Resume`], it does so
    /// if this node knows the session, with that password and timeout.
    KeepAlive,
    /// Ends the connection's session, and deletes its ephemeral znodes in one revision.
    Close,
    /// Executes writes atomically.
    Write {
        /// One more than the number of this connection's writes that will have been executed.
        sequence: u64,
        /// The writes, whose paths have at most [`znode::path::BYTES_MAX`] bytes.
        writes: Arc<[Write]>,
    },
    /// Evaluates reads in order, at one revision.
    Read {
        /// The reads. Only the first ones get a result if the results are large.
        reads: Vec<Read>,
        /// Whether to catch up with the leader first, which makes the reads linearizable.
        catches_up: bool,
    },
}

/// The reply to a [`ZnodeOp`], or the error with which the service failed it.
pub type ZnodeResult = Result<ZnodeReply, protocol::Error>;

/// The result of a [`ZnodeOp`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ZnodeReply {
    /// The connection now has a session.
    Connected {
        /// The session ID.
        session: u64,
        /// The session's generation, which each move increments.
        generation: u64,
        /// The effective session timeout, in milliseconds.
        timeout_ms: u64,
    },
    /// The session's timeout was restarted.
    Alive {
        /// The timeout that the leader has granted, in milliseconds.
        timeout_ms: u64,
    },
    /// The session was closed.
    Closed {
        /// A revision at which the session's ephemeral znodes are deleted.
        revision: u64,
    },
    /// The writes were executed. Even if they failed, they have used their sequence number.
    Written {
        /// The revision after the writes.
        revision: u64,
        /// The results of the writes that have one, or the write that failed.
        results: Result<Results, Failure>,
    },
    /// The writes were not executed, because an earlier write was not.
    OutOfSequence,
    /// The results of the first reads, of which there is at least one if there was a read.
    Found {
        /// The revision at which the reads were evaluated.
        revision: u64,
        /// The results, in order.
        results: Vec<Result<Found, Error>>,
        /// The estimated size of the results.
        bytes: usize,
    },
    /// The session has ended, or the password is wrong. The operation had no effect.
    SessionExpired,
    /// Another connection has resumed the session. The operation had no effect.
    SessionMoved,
}

impl ZnodeOp {
    /// The memory that the operation's paths and data hold while it is in flight.
    pub(crate) fn payload_bytes(&self) -> usize {
        let ZnodeOp::Write { writes, .. } = self else { return 0 };
        writes.iter().map(Write::bytes).sum()
    }

    /// The native frame type under which metrics and logs count the operation.
    pub(crate) fn kind(&self) -> u8 {
        match self {
            ZnodeOp::Open { .. } | ZnodeOp::Resume { .. } => kind::SESSION_OPEN,
            ZnodeOp::KeepAlive => kind::SESSION_KEEP_ALIVE,
            ZnodeOp::Close => kind::SESSION_CLOSE,
            ZnodeOp::Write { .. } => kind::TRANSACTION,
            ZnodeOp::Read { .. } => kind::GET,
        }
    }
}

/// The error for a command that would create the tree while other keys occupy its range.
pub(crate) fn range_in_use() -> protocol::Error {
    let message = "the znode tree cannot be created: an application has stored keys after the \
        reserved prefix of 33 bytes of 0xff and the letter z; delete those keys";
    protocol::Error::not_done(protocol::ErrorCode::NotEmpty, message)
}
