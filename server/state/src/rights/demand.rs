//! The permissions that each command requires. The matches are exhaustive, so a new command does
//! not compile until it declares its permissions.

use std::fmt;

use protocol::{Condition, Lifetime};

use crate::command::{CommandRef, LockNames};
use crate::operation::{Operation, Operations};

/// An action that a role can grant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Verb {
    /// Read keys and inspect locks.
    Read,
    /// Modify keys, and acquire and release locks.
    Write,
    /// Watch keys for changes.
    Watch,
    /// Store a consumer offset for the change feed.
    Tail,
    /// Read everything, including the reserved keys.
    Backup,
    /// Perform any action.
    Admin,
}

impl Verb {
    /// Returns whether the verb applies to a range of keys or locks instead of the whole cluster.
    pub fn has_names(self) -> bool {
        matches!(self, Verb::Read | Verb::Write | Verb::Watch)
    }

    /// All verbs, indexed by discriminant.
    pub const ALL: [Verb; 6] =
        [Verb::Read, Verb::Write, Verb::Watch, Verb::Tail, Verb::Backup, Verb::Admin];

    /// Returns the verb's name in commands and messages.
    pub fn name(self) -> &'static str {
        match self {
            Verb::Read => "read",
            Verb::Write => "write",
            Verb::Watch => "watch",
            Verb::Tail => "tail",
            Verb::Backup => "backup",
            Verb::Admin => "admin",
        }
    }
}

/// The resource that an action applies to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target<'a> {
    /// No specific key or lock: the action is cluster-wide.
    Nothing,
    /// One key.
    Key(&'a [u8]),
    /// The keys in `start..end`; an end of `None` is unbounded.
    Keys(&'a [u8], Option<&'a [u8]>),
    /// One lock.
    Lock(&'a [u8]),
    /// The locks with names in `start..end`; an end of `None` is unbounded.
    Locks(&'a [u8], Option<&'a [u8]>),
}

/// A permission that a request needs: an action on a resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Demand<'a> {
    /// The requested action.
    pub verb: Verb,
    /// The keys or locks that the action applies to.
    pub target: Target<'a>,
}

impl<'a> Demand<'a> {
    /// The permission that only administrators have.
    pub const ADMIN: Demand<'static> = Demand { verb: Verb::Admin, target: Target::Nothing };

    /// Creates the permission to perform `verb` on one key.
    pub fn key(verb: Verb, key: &'a [u8]) -> Demand<'a> {
        Demand { verb, target: Target::Key(key) }
    }

    /// Creates the permission to perform `verb` on all keys in `start..end`.
    pub fn keys(verb: Verb, start: &'a [u8], end: Option<&'a [u8]>) -> Demand<'a> {
        Demand { verb, target: Target::Keys(start, end) }
    }

    /// Creates the permission to perform `verb` on one lock.
    pub fn lock(verb: Verb, name: &'a [u8]) -> Demand<'a> {
        Demand { verb, target: Target::Lock(name) }
    }
}

impl<'a> CommandRef<'a> {
    /// Returns the first required permission that `permits` denies.
    pub fn refused(&self, permits: impl Fn(&Demand<'_>) -> bool) -> Option<Refused> {
        let refused = |demand: Demand<'_>| (!permits(&demand)).then(|| Refused::of(&demand));
        match *self {
            CommandRef::Put { key, .. } | CommandRef::Delete { key } => {
                refused(Demand::key(Verb::Write, key))
            }
            CommandRef::DeleteRange { start, end } => {
                refused(Demand::keys(Verb::Write, start, end))
            }
            CommandRef::CompareAndSet { key, .. } => refused(Demand::key(Verb::Write, key))
                .or_else(|| refused(Demand::key(Verb::Read, key))),
            CommandRef::Transaction { operations } => {
                let all = Operations::new(operations, 0).walk();
                all.map(|placed| placed.operation).find_map(|it| of_operation(&it, refused))
            }
            CommandRef::KeepPlace { .. } => {
                refused(Demand { verb: Verb::Tail, target: Target::Nothing })
            }
            CommandRef::LockAcquire { name, others, .. } => {
                let mut names = LockNames { first: name, others }.iter();
                names.find_map(|name| refused(Demand::lock(Verb::Write, name)))
            }
            // Session ownership is checked separately. A session may always release its locks, even
            // after its user has lost the permission to acquire them.
            CommandRef::LockRelease { .. }
            | CommandRef::SessionOpen { .. }
            | CommandRef::SessionClose { .. } => None,
            CommandRef::Compact { .. }
            | CommandRef::JumpAhead { .. }
            | CommandRef::LockRevoke { .. }
            | CommandRef::Expire
            | CommandRef::SessionExpire { .. }
            | CommandRef::LockCancel { .. } => refused(Demand::ADMIN),
        }
    }

    /// Iterates over the sessions to which the command attaches ephemeral keys.
    pub(crate) fn ends_of_keys(&self) -> impl Iterator<Item = u64> + use<'a> {
        let operations =
            if let CommandRef::Transaction { operations } = *self { operations } else { &[] };
        Operations::new(operations, 0).walk().filter_map(|placed| {
            let (Operation::Put { life, .. } | Operation::PutSequential { life, .. }) =
                placed.operation
            else {
                return None;
            };
            if let Lifetime::Session(session) = life { Some(session) } else { None }
        })
    }

    /// Returns whether the command is deduplicated through its session's window.
    pub(crate) fn has_window(&self) -> bool {
        matches!(
            self,
            CommandRef::Put { .. }
                | CommandRef::Delete { .. }
                | CommandRef::DeleteRange { .. }
                | CommandRef::CompareAndSet { .. }
                | CommandRef::Transaction { .. }
                | CommandRef::LockAcquire { .. }
                | CommandRef::LockRelease { .. }
        )
    }

    /// Returns whether only the leader itself issues this command.
    pub(crate) fn is_of_leader(&self) -> bool {
        matches!(
            self,
            CommandRef::Compact { by_leader: true, .. }
                | CommandRef::Expire
                | CommandRef::SessionExpire { .. }
                | CommandRef::LockCancel { .. }
        )
    }
}

/// The reason why access was denied, without the names of the keys or locks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refused {
    /// The user lacks this verb on the keys or on the cluster.
    Keys(Verb),
    /// The user lacks this verb on the lock.
    Lock(Verb),
    /// The session belongs to another user.
    Session,
    /// The user does not exist or has been deleted.
    Everything,
    /// The command does not carry a valid password or token of its user.
    Credential,
}

impl Refused {
    /// Returns the denial of a permission.
    pub fn of(demand: &Demand<'_>) -> Refused {
        let is_lock = matches!(demand.target, Target::Lock(_) | Target::Locks(..));
        if is_lock { Refused::Lock(demand.verb) } else { Refused::Keys(demand.verb) }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refused::Keys(Verb::Read) => "read these keys",
            Refused::Keys(Verb::Write) => "write these keys",
            Refused::Keys(Verb::Watch) => "watch these keys",
            Refused::Keys(Verb::Tail) => "save a change feed position",
            Refused::Keys(Verb::Backup) => "create a backup",
            Refused::Keys(Verb::Admin) => "perform administrative operations",
            Refused::Lock(Verb::Read) => "inspect this lock",
            Refused::Lock(_) => "acquire this lock",
            Refused::Session => "use another user's session",
            Refused::Everything => "do anything: the user no longer exists",
            Refused::Credential => "do anything with a revoked password or token",
        })
    }
}

/// Checks the permissions of one operation. The caller checks both branches of an `if`, regardless
/// of which one runs.
fn of_operation(
    operation: &Operation<'_>,
    refused: impl Fn(Demand<'_>) -> Option<Refused>,
) -> Option<Refused> {
    match *operation {
        // The caller's walk visits the nested operations.
        Operation::If { .. } => None,
        Operation::Condition(condition) | Operation::Require { condition, .. } => match condition {
            Condition::Value { key, .. } => refused(Demand::key(Verb::Read, key)),
            Condition::Values { start, end, .. } | Condition::Number { start, end, .. } => {
                refused(Demand::keys(Verb::Read, start, end))
            }
            Condition::Holds { lock, .. } => refused(Demand::lock(Verb::Read, lock)),
        },
        Operation::Put { key, .. } | Operation::Advance { key, .. } => {
            refused(Demand::key(Verb::Write, key))
        }
        // The reply reveals the key's value, so the operation also needs read permission.
        Operation::Add { key, .. } => {
            refused(Demand::key(Verb::Write, key)).or_else(|| refused(Demand::key(Verb::Read, key)))
        }
        Operation::Delete { start, end } => refused(Demand::keys(Verb::Write, start, end)),
        Operation::PutSequential { prefix, .. } => {
            // The revision suffix starts with a decimal digit.
            let [first, end] = [b'0', b'9' + 1].map(|digit| [prefix, &[digit]].concat());
            refused(Demand::keys(Verb::Write, &first, Some(&end)))
        }
    }
}
