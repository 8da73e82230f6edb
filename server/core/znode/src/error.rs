//! The reasons why an operation on the tree fails.

/// The reason why an operation failed. A failed operation changes nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// The path is invalid, or the operation would delete a built-in znode.
    #[error("the path is not valid for this operation")]
    BadArguments,
    /// The znode does not exist. For a create, its parent does not exist.
    #[error("the znode or its parent does not exist")]
    NoNode,
    /// The ACL does not grant the permission to any of the client's identities.
    #[error("the ACL does not permit the operation")]
    NoAuth,
    /// The znode has another version than the operation expects.
    #[error("the znode has another version")]
    BadVersion,
    /// The parent is ephemeral.
    #[error("an ephemeral znode cannot have children")]
    NoChildrenForEphemerals,
    /// The znode already exists.
    #[error("the znode already exists")]
    NodeExists,
    /// The znode to delete has children.
    #[error("the znode has children")]
    NotEmpty,
    /// The connection has no such watch.
    #[error("there is no such watch")]
    NoWatcher,
    /// The operation is a [`Write::Fail`](crate::Write::Fail), or an unmet
    /// [`Write::Require`](crate::Write::Require).
    #[error("the operation is invalid")]
    Rejected,
}

/// The operation that failed, and caused its whole command to be rolled back.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("operation {operation} (counted from 0) failed: {error}")]
pub struct Failure {
    /// The position of the operation in its command, from 0.
    pub operation: u32,
    /// The reason for the failure.
    pub error: Error,
}
