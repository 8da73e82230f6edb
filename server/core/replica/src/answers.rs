//! The errors with which the replica fails client requests.

use protocol::{Certainty, ErrorCode};
use raft::Raft;
use state::mutant::{self, Mutant};

use crate::peers::Peers;

/// The error for a request that only the leader serves. Names the leader if one is known.
pub(crate) fn not_leader(raft: &Raft, peers: &Peers) -> protocol::Error {
    match peers.leader_hint(raft) {
        Some(hint) if hint.node != raft.id().0 => protocol::Error::not_leader(Some(hint)),
        _ => protocol::Error::not_done(ErrorCode::Unavailable, why_no_leader(raft, peers)),
    }
}

/// Explains to a client why this node knows no leader.
pub(crate) fn why_no_leader(raft: &Raft, peers: &Peers) -> String {
    if let Some((_, first, _)) = raft.faulty().first()
        && peers.lacks_entries()
    {
        return format!(
            "entries from index {first} are corrupt on this node, and no reachable peer has a \
                 copy"
        );
    }
    if raft.recovery_id().is_some() {
        return "this node was rebuilt or has just joined, and has no vote until a leader \
                elected by the other members contacts it; if they cannot elect one without this \
                node, see `holdfast member force-vote --help`"
            .to_owned();
    }
    "no leader is known: an election is in progress, or this node cannot reach the leader, or a \
     majority of the nodes is down"
        .to_owned()
}

/// The error for a command whose outcome is unknown because its leader was lost.
pub(crate) fn leadership_lost() -> protocol::Error {
    let is_mutant = mutant::is(Mutant::LostToldNotDone);
    let certainty = if is_mutant { Certainty::NotDone } else { Certainty::Unknown };
    protocol::Error::new(
        ErrorCode::LeadershipLost,
        certainty,
        "leadership was lost before the outcome of the request was known",
    )
}

/// The error for a queued lock acquire after the client has retried it. The outcome is sent to the
/// retry instead.
pub(crate) fn acquire_retried() -> protocol::Error {
    protocol::Error::unknown(
        ErrorCode::Unavailable,
        "this acquire request was retried; the response goes to the retry",
    )
}

/// The error for a request that a stopping node rejects or abandons.
pub(crate) fn shutting_down(certainty: Certainty) -> protocol::Error {
    protocol::Error::new(ErrorCode::ShuttingDown, certainty, "this node is shutting down")
}

/// The error for a forwarded request whose outcome this node did not learn.
pub(crate) fn forward_outcome_unknown() -> protocol::Error {
    let is_mutant = mutant::is(Mutant::RelayedToldNotDone);
    let certainty = if is_mutant { Certainty::NotDone } else { Certainty::Unknown };
    let message =
        "the request was forwarded to the leader, but this node did not learn its outcome in time";
    protocol::Error::new(ErrorCode::Unavailable, certainty, message)
}
