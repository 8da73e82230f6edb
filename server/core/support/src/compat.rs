//! Names that earlier releases exported, kept so that dependent crates still compile. Code in this
//! workspace must not use them.

use tls::CertificateDer;

use crate::certificates::{Certificate, Validity};
use crate::password::PasswordHash;

#[doc(hidden)]
impl Certificate {
    pub fn age(&self, now: i64) -> Validity {
        self.validity(now)
    }

    pub fn of(certificate: &CertificateDer<'_>) -> Option<Certificate> {
        Self::parse(certificate)
    }
}

#[doc(hidden)]
impl PasswordHash {
    pub fn of(bytes: &[u8]) -> Option<PasswordHash> {
        Self::from_bytes(bytes)
    }

    pub fn is_of(&self, password: &str) -> bool {
        self.verify(password)
    }
}
