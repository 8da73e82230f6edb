//! The reasons for which a peer connection ends.

use std::io;

use raft::NodeId;
use thiserror::Error;

use crate::bootstrap::Refusal;
use crate::membership::{JoinRequest, LocalMembership};
use crate::peer_message::PeerFrameError;

/// Why a link closed or could not be established.
#[derive(Debug, Error)]
pub enum LinkError {
    /// Name resolution, the socket or the TLS handshake failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The peer sent an invalid frame, or supports no common protocol version.
    #[error(transparent)]
    Frame(#[from] PeerFrameError),
    /// The membership check of the handshake failed. Either this node rejects the peer, or this
    /// node was itself removed or replaced and must exit.
    #[error(transparent)]
    Refusal(#[from] Refusal),
    /// The peer rejected this node's hello, for the given reason.
    #[error("the peer rejected the connection: {0}")]
    Refused(String),
    /// The peer's first message was neither a hello nor a refusal.
    #[error("the peer's first message was not a handshake")]
    NoHello,
    /// The peer closed the connection.
    #[error("the peer closed the connection")]
    Closed,
    /// The connection's deadline passed.
    #[error("no message from the peer for {} s", super::SILENCE_US_MAX / 1_000_000)]
    Silent,
    /// The peer did not use TLS on a port that requires it.
    #[error("the peer connected without TLS, but this node has --tls-cert and requires it")]
    Plaintext,
    /// The peer's certificate does not match the ID in its handshake message.
    #[error("the certificate of node {peer} is not valid for its address {}", hosts.join(" or "))]
    WrongCertificate {
        /// The ID that the peer claims.
        peer: NodeId,
        /// The host names or IP addresses that are known for the peer's claimed ID.
        hosts: Vec<String>,
    },
    /// The link is no longer the current link to its peer.
    #[error("a newer connection to the peer replaced this one")]
    Replaced,
    /// At least one of the two nodes is not a member yet.
    #[error("this node or the peer is not a member yet")]
    NotMember,
    /// The peer is an empty node that asks to be admitted automatically.
    #[error("this node or the peer is not a member yet")]
    Joining(Box<JoinRequest>),
    /// The handshake has made this node a member. The node can establish links only after its
    /// membership record is durable.
    #[error("this node or the peer is not a member yet")]
    Admitted(LocalMembership),
}
