//! Key lifetimes and expiry.

use std::time::Duration;

use crate::error::Error;
use crate::limits::{KEY_TTL_MS_MAX, KEY_TTL_MS_MIN};
use crate::validate::require;

/// The lifetime that a put gives to a key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Lifetime {
    /// The key never expires.
    #[default]
    Endless,
    /// The key is ephemeral: it is deleted when the session with this ID ends.
    Session(u64),
    /// The key has this TTL, in milliseconds (1 s to 10 years).
    Millis(u64),
}

/// When a stored key expires.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Expiry {
    /// The key never expires.
    #[default]
    Never,
    /// The key is ephemeral: it is deleted when the session with this ID ends.
    Session(u64),
    /// The key expires at this time on the leader's clock, in milliseconds since the Unix epoch.
    Time(u64),
}

/// The bit that marks an encoded expiry as a time instead of a session ID.
const TIME: u64 = 1 << 63;

impl Expiry {
    /// Encodes the expiry as the order-preserving integer used in messages and in storage.
    pub fn to_word(self) -> u64 {
        match self {
            Expiry::Never => 0,
            Expiry::Session(session) => session,
            Expiry::Time(ms) => ms | TIME,
        }
    }

    /// Decodes an expiry from the integer used in messages and in storage. The inverse of
    /// [`Expiry::to_word`].
    pub fn from_word(word: u64) -> Expiry {
        match word {
            0 => Expiry::Never,
            session @ 1..TIME => Expiry::Session(session),
            TIME.. => Expiry::Time(word ^ TIME),
        }
    }
}

/// Converts a TTL. An oversized duration saturates, so validation still rejects it.
impl From<Duration> for Lifetime {
    fn from(ttl: Duration) -> Lifetime {
        Lifetime::Millis(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).min(TIME - 1))
    }
}

impl Lifetime {
    /// Returns the expiry of a key written at `now_ms`, in milliseconds since the Unix epoch.
    pub fn end(self, now_ms: u64) -> Expiry {
        match self {
            Lifetime::Endless => Expiry::Never,
            Lifetime::Session(session) => Expiry::Session(session),
            Lifetime::Millis(ms) => Expiry::Time(now_ms.saturating_add(ms)),
        }
    }

    /// Encodes the lifetime as an integer: the encoded expiry of a key written at time 0.
    pub fn to_word(self) -> u64 {
        self.end(0).to_word()
    }

    /// Decodes a lifetime from its integer form. The inverse of [`Lifetime::to_word`].
    pub fn from_word(word: u64) -> Lifetime {
        match Expiry::from_word(word) {
            Expiry::Never => Lifetime::Endless,
            Expiry::Session(session) => Lifetime::Session(session),
            Expiry::Time(ms) => Lifetime::Millis(ms),
        }
    }

    pub(crate) fn validate(self) -> Result<(), Error> {
        match self {
            Lifetime::Endless => Ok(()),
            Lifetime::Session(session) => require((1..TIME).contains(&session), || {
                format!("invalid session ID {session} for an ephemeral key")
            }),
            Lifetime::Millis(ms) => {
                require((KEY_TTL_MS_MIN..=KEY_TTL_MS_MAX).contains(&ms), || {
                    format!(
                        "a key's TTL must be {KEY_TTL_MS_MIN} to {KEY_TTL_MS_MAX} ms, not {ms} ms"
                    )
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_and_lifetime_round_trip_through_words() {
        for word in [0, 1, TIME - 1, TIME, TIME + 60_000, u64::MAX] {
            assert_eq!(Expiry::from_word(word).to_word(), word);
            assert_eq!(Lifetime::from_word(word).to_word(), word);
        }
        assert_eq!(Lifetime::Millis(7).end(1_000), Expiry::Time(1_007));
        assert!(Expiry::Session(u64::MAX >> 1) < Expiry::Time(0));
    }
}
