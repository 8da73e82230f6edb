//! Lock modes and lock status.

#![deny(clippy::indexing_slicing)]

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes, put_list};
use crate::error::{Error, ErrorCode};
use crate::limits::Limits;
use crate::validate::{check_key, require};

/// The maximum number of permits of a semaphore.
pub const LOCK_HOLDERS_MAX: u32 = 100_000;
/// The maximum lock delay, in milliseconds (one hour). The lock delay keeps a lock unavailable
/// after its holder's session has expired.
pub const LOCK_DELAY_MS_MAX: u32 = 60 * 60 * 1_000;
/// The maximum number of locks that one request can acquire.
pub const LOCK_SET_MAX: usize = 100;

/// The mode in which a lock is held. All clients of a semaphore must use the same number of
/// permits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum LockMode {
    /// An exclusive lock, with a single holder.
    #[default]
    Exclusive,
    /// A shared lock, with any number of shared holders.
    Shared,
    /// A semaphore with this number of permits, from 2 to [`LOCK_HOLDERS_MAX`].
    Limited(u32),
}

/// A lock with its holders and waiters.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LockStatus {
    /// The lock's name.
    pub name: Bytes,
    /// The time before which the lock is not granted, in milliseconds since the Unix epoch; 0 if
    /// there is none. It marks the end of the lock delay, which starts when a holder's session
    /// expires.
    pub closed_until_ms: u64,
    /// The number of current holders of the lock.
    pub holders: u32,
    /// The number of acquire requests that are waiting for the lock.
    pub waiters: u32,
    /// The holders, followed by the waiters in grant order; at most [`LOCK_CLAIMS_SHOWN_MAX`] of
    /// each.
    pub claims: Vec<LockClaimant>,
}

/// A holder or waiter of a lock.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LockClaimant {
    /// The ID of the session that holds or waits for the lock.
    pub session: u64,
    /// The sequence number of the acquire request. Locks acquired together have the same number.
    pub sequence: u64,
    /// The label that identifies the session to operators.
    pub label: Bytes,
    /// The fencing token; 0 for a waiter.
    pub token: u64,
    /// The lock mode: exclusive, shared or semaphore.
    pub mode: LockMode,
    /// When the session began to hold or wait, in milliseconds since the Unix epoch; 0 if unknown.
    pub since_ms: u64,
}

/// The maximum number of holders, and of waiters, listed for one lock.
pub const LOCK_CLAIMS_SHOWN_MAX: usize = 1_000;

impl LockStatus {
    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        put_bytes(out, &self.name);
        out.put_u64_le(self.closed_until_ms);
        out.put_u32_le(self.holders);
        out.put_u32_le(self.waiters);
        put_list(out, &self.claims, |out, claim| {
            out.put_u64_le(claim.session);
            out.put_u64_le(claim.sequence);
            put_bytes(out, &claim.label);
            out.put_u64_le(claim.token);
            out.put_u32_le(claim.mode.to_word());
            out.put_u64_le(claim.since_ms);
        });
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<LockStatus, DecodeError> {
        let claim = |reader: &mut Reader| {
            Ok(LockClaimant {
                session: reader.u64("session")?,
                sequence: reader.u64("sequence")?,
                label: reader.bytes("label")?,
                token: reader.u64("token")?,
                mode: LockMode::from_word(reader.u32("mode")?),
                since_ms: reader.u64("since")?,
            })
        };
        Ok(LockStatus {
            name: reader.bytes("name")?,
            closed_until_ms: reader.u64("closed_until")?,
            holders: reader.u32("holders")?,
            waiters: reader.u32("waiters")?,
            claims: reader.list("claims", claim)?,
        })
    }
}

impl LockMode {
    /// Returns the mode of a semaphore with `holders` permits. One permit gives an exclusive lock.
    pub fn limited(holders: u32) -> LockMode {
        if holders == 1 { LockMode::Exclusive } else { LockMode::Limited(holders) }
    }

    /// Encodes the mode as the integer used in messages and in the log.
    pub fn to_word(self) -> u32 {
        match self {
            LockMode::Exclusive => 0,
            LockMode::Shared => 1,
            LockMode::Limited(holders) => holders,
        }
    }

    /// Decodes a lock mode from the integer used in messages and in the log. The inverse of
    /// [`LockMode::to_word`].
    pub fn from_word(word: u32) -> LockMode {
        match word {
            0 => LockMode::Exclusive,
            1 => LockMode::Shared,
            holders => LockMode::Limited(holders),
        }
    }

    /// Returns true if both modes can be used on the same lock. Exclusive and shared modes can be
    /// mixed. A semaphore is compatible only with a semaphore that has the same number of permits.
    pub fn agrees_with(self, other: LockMode) -> bool {
        let limit = |mode| if let LockMode::Limited(holders) = mode { holders } else { 0 };
        limit(self) == limit(other)
    }

    /// Returns false for a semaphore whose number of permits is out of range, and true otherwise.
    pub fn is_valid(self) -> bool {
        match self {
            LockMode::Exclusive | LockMode::Shared => true,
            LockMode::Limited(holders) => (2..=LOCK_HOLDERS_MAX).contains(&holders),
        }
    }

    pub(crate) fn validate(self) -> Result<(), Error> {
        require(self.is_valid(), || {
            format!("a semaphore must have 1 to {LOCK_HOLDERS_MAX} permits, not {}", self.to_word())
        })
    }
}

pub(crate) fn validate_names(names: &[Bytes], limits: &Limits) -> Result<(), Error> {
    require(!names.is_empty(), || "the request must name at least one lock".to_owned())?;
    if names.len() > LOCK_SET_MAX {
        let message =
            format!("{} locks in one request exceed the limit of {LOCK_SET_MAX}", names.len());
        return Err(Error::not_done(ErrorCode::TooLarge, message));
    }
    let mut seen = BTreeSet::new();
    names.iter().try_for_each(|name| {
        check_key(name, limits)?;
        require(seen.insert(name), || {
            format!("the lock \"{}\" is named twice", name.escape_ascii())
        })
    })
}

pub(crate) fn validate_delay(delay_ms: u32) -> Result<(), Error> {
    require(delay_ms <= LOCK_DELAY_MS_MAX, || {
        format!("a lock delay of {delay_ms} ms exceeds the limit of {LOCK_DELAY_MS_MAX} ms")
    })
}
