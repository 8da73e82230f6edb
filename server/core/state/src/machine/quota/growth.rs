//! Estimates what a command adds to the whole state, for a cluster whose memory or disk is full.
//!
//! The estimate is that of a quota on all keys and znodes. It also distinguishes *lock keys* from
//! plain keys, because etcd and ZooKeeper clients build their locks and elections from keys. A lock
//! key is small, and is one of these:
//!
//! - one of the first keys of a session or a lease, including an ephemeral znode;
//! - a container znode, which the lock recipes create as the parent;
//! - a fencing register;
//! - the cursor of a log's consumer.

use protocol::Lifetime;
use znode::Mode;

use super::{Pass, QuotaCharge, QuotaCharges, QuotaEstimate, Scope, add};
use crate::command::{CommandRef, LockNames};
use crate::entry::peek_command;
use crate::item::{INLINE_BYTES_MAX, Item};
use crate::lease::LeaseCommand;
use crate::machine::State;
use crate::quota::Amount;

/// The largest lock key, with its value.
const LOCK_KEY_BYTES_MAX: i64 = 1 << 10;
/// Further keys of a session or a lease that has this many count as plain keys.
const LOCK_KEYS_MAX: i64 = 100;
/// About the memory of a session, a lock or a key, without its name.
const RECORD_BYTES: u64 = 256;

/// The positions of the charges of [`Scope::State`].
pub(super) const ALL_KEYS: usize = 0;
pub(super) const PLAIN_KEYS: usize = 1;
const LOCK_KEYS: usize = 2;
const ENLARGED_KEYS: usize = 3;

/// What a command may add to the state.
#[expect(clippy::large_enum_variant, reason = "a temporary, which need not be allocated")]
pub enum Growth<'a> {
    /// Nothing, or a record of a table that has its own limit.
    None,
    /// About this many bytes of sessions, leases or locks.
    Sessions(u64),
    /// Keys or znodes.
    Keys(KeyGrowth<'a>),
    /// An amount that is not estimated, as for an import.
    Unknown,
}

/// What a command may add to the keys and znodes. A transaction is charged for its largest branch.
pub struct KeyGrowth<'a> {
    estimate: QuotaEstimate<'a>,
    charges: QuotaCharges,
}

/// The keys that an estimate covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyClass {
    /// All keys and znodes.
    All,
    /// All except the lock keys.
    Plain,
}

/// What the lifetime of a written key depends on.
#[derive(Clone, Copy)]
pub(super) enum Holder {
    None,
    Clock,
    Session(u64),
    Lease(i64),
    /// The key is a fencing register, a container znode or a consumer.
    LockRecipe,
}

impl State {
    /// Estimates what an [encoded command](crate::encode_command) adds to the state.
    pub fn estimate_growth<'a>(&'a self, command: &'a [u8]) -> Growth<'a> {
        let Some(decoded) = peek_command(command) else { return Growth::Unknown };
        let sessions = |name: &[u8]| Growth::Sessions(RECORD_BYTES + name.len() as u64);
        match decoded.command {
            CommandRef::Put { .. }
            | CommandRef::CompareAndSet { .. }
            | CommandRef::Transaction { .. } => {}
            CommandRef::Tree { .. } => match decoded.command.to_tree() {
                Some(znode::Command::Write(..)) => {}
                Some(znode::Command::Open { label, .. }) => return sessions(label),
                Some(znode::Command::Resume { .. }) => return Growth::None,
                Some(znode::Command::Import(_)) | None => return Growth::Unknown,
            },
            CommandRef::SessionOpen { label, .. } => return sessions(label),
            CommandRef::Lease(LeaseCommand::Grant { .. }) => return sessions(&[]),
            CommandRef::LockAcquire { name, others, .. } => {
                let names = LockNames { first: name, others }.iter();
                // The lock table and the claim each hold the name.
                return Growth::Sessions(names.map(|it| RECORD_BYTES + 2 * it.len() as u64).sum());
            }
            CommandRef::Import { .. } | CommandRef::JumpAhead { .. } => return Growth::Unknown,
            CommandRef::Delete { .. }
            | CommandRef::DeleteRange { .. }
            | CommandRef::Compact { .. }
            | CommandRef::CompactPart { .. }
            | CommandRef::HideHistory { .. }
            | CommandRef::KeepPlace { .. }
            | CommandRef::Expire
            | CommandRef::ExpireBatch { .. }
            | CommandRef::SessionClose { .. }
            | CommandRef::SessionExpire { .. }
            | CommandRef::Lease(
                LeaseCommand::Revoke { .. }
                | LeaseCommand::Renew { .. }
                | LeaseCommand::Expire { .. },
            )
            | CommandRef::LockRelease { .. }
            | CommandRef::LockRevoke { .. }
            | CommandRef::LockCancel { .. }
            | CommandRef::SetMetadata { .. } => return Growth::None,
        }
        let estimate = QuotaEstimate { state: self, scope: Scope::State, decoded, forecast: None };
        Growth::Keys(KeyGrowth { charges: estimate.charges(), estimate })
    }
}

impl KeyGrowth<'_> {
    /// Returns what the command may add, regardless of what it deletes.
    pub fn charge(&self, class: KeyClass) -> QuotaCharge {
        find(&self.charges, class.position())
    }

    /// Returns what the command may add, less what it certainly frees.
    pub fn net(&self, class: KeyClass) -> Amount {
        find(&self.estimate.net_charges(), class.position()).growth
    }

    /// Returns about how many bytes the command adds in lock keys, or `None` if it adds none, or
    /// more than one session may have.
    pub fn lock_key_bytes(&self) -> Option<u64> {
        let growth = find(&self.charges, LOCK_KEYS).growth;
        (growth != Amount::ZERO && growth.keys <= LOCK_KEYS_MAX).then(|| bytes_of(growth))
    }

    /// Returns about how much memory the overwrites add regardless of their size: a short value
    /// moves from the log into the index, and an expiry needs a copy of the key. Each key that the
    /// command removes offsets one such overwrite.
    pub fn enlarged_bytes(&self) -> u64 {
        let enlarged = find(&self.charges, ENLARGED_KEYS).growth;
        let is_covered = enlarged.keys == 0 || enlarged.keys + self.net(KeyClass::All).keys <= 0;
        if is_covered { 0 } else { bytes_of(enlarged) }
    }
}

impl KeyClass {
    fn position(self) -> usize {
        match self {
            KeyClass::All => ALL_KEYS,
            KeyClass::Plain => PLAIN_KEYS,
        }
    }
}

impl Holder {
    pub(super) fn of_life(life: Lifetime) -> Holder {
        if let Lifetime::Session(session) = life {
            Holder::Session(session)
        } else if life == Lifetime::Endless {
            Holder::None
        } else {
            Holder::Clock
        }
    }

    /// `session` is that of the client that creates the znode.
    pub(super) fn of_mode(mode: Mode, session: u64) -> Holder {
        match mode {
            Mode::Persistent => Holder::None,
            Mode::Ephemeral => Holder::Session(session),
            Mode::Container { .. } => Holder::LockRecipe,
            Mode::Ttl { .. } => Holder::Clock,
        }
    }
}

impl Pass<'_> {
    /// Charges the write of a key to the whole state. `old` is the item that it replaces.
    pub(super) fn charge_state(
        &self,
        (key, old): (&[u8], Option<&Item>),
        holder: Holder,
        (growth, size): (Amount, Amount),
        charges: &mut QuotaCharges,
    ) {
        // The amount of a znode is only its data.
        let name_bytes = Amount::one(key.len()).bytes;
        let is_znode = key.starts_with(znode::keys::ROOT);
        let value_bytes = if is_znode { size.bytes } else { size.bytes - name_bytes };
        let is_lock_key = name_bytes + value_bytes <= LOCK_KEY_BYTES_MAX && self.may_lock(holder);
        for quota in [ALL_KEYS, if is_lock_key { LOCK_KEYS } else { PLAIN_KEYS }] {
            add(QuotaCharge { quota, growth, size }, charges);
        }
        let Some(old) = old else { return };
        let inline_bytes_max = Amount::one(INLINE_BYTES_MAX).bytes;
        let old_bytes = Amount::of_item(key, Some(old)).bytes - (size.bytes - value_bytes);
        let becomes_inline = old_bytes > inline_bytes_max && value_bytes <= inline_bytes_max;
        let expires = matches!(holder, Holder::Clock | Holder::Session(_) | Holder::Lease(_));
        if becomes_inline || expires && old.end == 0 && !is_znode {
            let size = Amount::one(key.len());
            add(QuotaCharge { quota: ENLARGED_KEYS, growth: size, size }, charges);
        }
    }

    /// Whether a small key of `holder` is a lock key.
    fn may_lock(&self, holder: Holder) -> bool {
        let has_few_keys =
            |session| self.keys.count_of_session(session, b"", None).cast_signed() < LOCK_KEYS_MAX;
        match holder {
            Holder::None | Holder::Clock => false,
            Holder::Session(session) => has_few_keys(session),
            // The grant of the lease may be unapplied.
            Holder::Lease(id) => self.leases.session_of(id).is_none_or(has_few_keys),
            Holder::LockRecipe => true,
        }
    }
}

fn find(charges: &QuotaCharges, quota: usize) -> QuotaCharge {
    let none = QuotaCharge { quota, growth: Amount::ZERO, size: Amount::ZERO };
    charges.iter().find(|charge| charge.quota == quota).copied().unwrap_or(none)
}

/// Returns about how many bytes the state needs for a growth that is not negative.
fn bytes_of(growth: Amount) -> u64 {
    growth.keys.cast_unsigned() * RECORD_BYTES + growth.bytes.cast_unsigned()
}
