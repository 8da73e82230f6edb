//! The one definition of a client, by which memory, the read queue and the write queue are shared.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;

use crate::api::source::Source;

/// Who is responsible for a connection's load.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub(crate) enum Party {
    /// All clients that must log in and have not yet.
    #[default]
    Guests,
    User(String),
    /// The anonymous clients with one address.
    Host(IpAddr),
    /// An anonymous connection without a socket, by the ID of its holder.
    Local(u64),
}

impl Party {
    /// Returns the party of the connection `holder`, which has logged in as `user` or needs no
    /// login.
    pub(crate) fn of(user: Option<&str>, source: Source, holder: u64) -> Party {
        let user = user.map(|user| Party::User(user.to_owned()));
        user.or_else(|| source.host().map(Party::Host)).unwrap_or(Party::Local(holder))
    }

    /// Returns the number that stands for this party in the queues. The hash has fixed keys, so the
    /// order of service is deterministic. Two parties with one number would only share a turn.
    pub(crate) fn number(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(self)
    }
}
