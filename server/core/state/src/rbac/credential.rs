//! The ID of the password or token with which a client authenticated.
//!
//! A command carries this ID, so that every replica can reject the command if the credential was
//! revoked earlier in the log. The node that holds the connection cannot decide that, because its
//! state may lag.

use super::record::Record;
use crate::hash::{Domain, ItemHash, low_word};

/// Identifies a credential. It is derived from keys and revisions, and reveals no secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Credential(pub u64);

impl Credential {
    /// No credential. It is used for unauthenticated commands and for clients with an administrator
    /// certificate. All commands use it while the cluster is below
    /// [`CREDENTIAL_LEVEL`](crate::CREDENTIAL_LEVEL).
    pub const NONE: Credential = Credential(0);
    /// A user's certificate, which is valid as long as the user exists.
    pub const CERTIFICATE: Credential = Credential(1);

    /// The password that was set for `user` at `revision`.
    pub fn of_password(user: &str, revision: u64) -> Credential {
        Credential::hash(&Record::User(user).to_key(), revision)
    }

    /// The token that is stored under `key`.
    pub fn of_token(key: &[u8]) -> Credential {
        Credential::hash(key, 0)
    }

    /// The credential that an access control record (a reserved key) defines, if any.
    pub(super) fn of_key(key: &[u8], mod_revision: u64) -> Option<Credential> {
        match Record::of(key)? {
            Record::User(user) => Some(Credential::of_password(user, mod_revision)),
            Record::Token { .. } => Some(Credential::of_token(key)),
            Record::Preparation
            | Record::Scram { .. }
            | Record::Member { .. }
            | Record::Role(_)
            | Record::Grant { .. }
            | Record::AuthRevision
            | Record::Import
            | Record::Quota { .. }
            | Record::TokenEpoch => None,
        }
    }

    fn hash(key: &[u8], revision: u64) -> Credential {
        let hash = ItemHash::new(Domain::Credential).words([revision]).bytes(key);
        Credential(low_word(hash.finish()).max(Credential::CERTIFICATE.0 + 1))
    }
}
