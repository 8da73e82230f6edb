//! What a command needs the right for: each one states it, or this does not compile.

use std::fmt;

use crate::state_machine::command::{CommandRef, LockNames};
use crate::state_machine::operation::{Operation, Operations};
use protocol::{Condition, Lifetime};

/// What may be done.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Verb {
    /// Reading keys; looking at locks.
    Read,
    /// Changing keys; taking and releasing locks.
    Write,
    /// Being told of changes.
    Watch,
    /// Having the cluster keep a place in the changes.
    Tail,
    /// Reading all there is, the cluster's own keys too.
    Backup,
    /// Everything.
    Admin,
}

impl Verb {
    /// Whether it is about some keys or locks, and not about the cluster.
    pub fn has_names(self) -> bool {
        matches!(self, Verb::Read | Verb::Write | Verb::Watch)
    }

    /// Each at the place of its number.
    pub const ALL: [Verb; 6] =
        [Verb::Read, Verb::Write, Verb::Watch, Verb::Tail, Verb::Backup, Verb::Admin];

    /// What people call it.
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

/// With what it is to be done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target<'a> {
    /// With nothing that has a name.
    Nothing,
    /// One key.
    Key(&'a [u8]),
    /// The keys from one to before another; `None` for no end.
    Keys(&'a [u8], Option<&'a [u8]>),
    /// One lock.
    Lock(&'a [u8]),
    /// The locks from one to before another.
    Locks(&'a [u8], Option<&'a [u8]>),
}

/// What somebody wants to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Demand<'a> {
    /// What.
    pub verb: Verb,
    /// With what.
    pub target: Target<'a>,
}

impl<'a> Demand<'a> {
    /// What only administrators do.
    pub const ADMIN: Demand<'static> = Demand { verb: Verb::Admin, target: Target::Nothing };

    /// Wants to do it with a key.
    pub fn key(verb: Verb, key: &'a [u8]) -> Demand<'a> {
        Demand { verb, target: Target::Key(key) }
    }

    /// Wants to do it with all keys of a range.
    pub fn keys(verb: Verb, start: &'a [u8], end: Option<&'a [u8]>) -> Demand<'a> {
        Demand { verb, target: Target::Keys(start, end) }
    }

    /// Wants to do it with a lock.
    pub fn lock(verb: Verb, name: &'a [u8]) -> Demand<'a> {
        Demand { verb, target: Target::Lock(name) }
    }
}

impl<'a> CommandRef<'a> {
    /// The first of its demands that `permits` does not let pass.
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
            // Whose session it is was looked at before. What it holds it may give back, whatever else it may no longer do.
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

    /// The sessions with which keys that it sets are to end.
    pub(in crate::state_machine) fn ends_of_keys(&self) -> impl Iterator<Item = u64> + use<'a> {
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

    /// Whether its session remembers what became of it.
    pub(in crate::state_machine) fn has_window(&self) -> bool {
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

    /// Whether none but the leader's own driver sends it.
    pub(in crate::state_machine) fn is_of_leader(&self) -> bool {
        matches!(
            self,
            CommandRef::Compact { by_leader: true, .. }
                | CommandRef::Expire
                | CommandRef::SessionExpire { .. }
                | CommandRef::LockCancel { .. }
        )
    }
}

/// What was not let pass, without the names that it was about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refused {
    /// To do something with keys, or with the cluster.
    Keys(Verb),
    /// To do something with a lock.
    Lock(Verb),
    /// To use what somebody else has opened.
    Session,
    /// To anything: this is no user, or no longer one.
    Everything,
    /// The command does not carry a valid password or token of its user.
    Credential,
}

impl Refused {
    /// The same of a demand.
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

/// Both lists of an `if` need their rights, whichever is carried out.
fn of_operation(
    operation: &Operation<'_>,
    refused: impl Fn(Demand<'_>) -> Option<Refused>,
) -> Option<Refused> {
    match *operation {
        // What it holds comes by itself.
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
        // It answers what the key holds.
        Operation::Add { key, .. } => {
            refused(Demand::key(Verb::Write, key)).or_else(|| refused(Demand::key(Verb::Read, key)))
        }
        Operation::Delete { start, end } => refused(Demand::keys(Verb::Write, start, end)),
        Operation::PutSequential { prefix, .. } => {
            // The number behind it begins with a digit.
            let [first, end] = [b'0', b'9' + 1].map(|digit| [prefix, &[digit]].concat());
            refused(Demand::keys(Verb::Write, &first, Some(&end)))
        }
    }
}
