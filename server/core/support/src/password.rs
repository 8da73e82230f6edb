//! Hashing of passwords and tokens.
//!
//! The native commands hash passwords with Argon2id. The etcd API uses bcrypt, so that users keep
//! their passwords when they are imported from etcd or exported to it. Neither hash can serve
//! SCRAM, which has a verifier of its own.

use std::ops::RangeInclusive;

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};

pub use self::scram::{ScramHash, ScramKeys, scram_verifier};

mod scram;

/// The maximum length of a password that bcrypt can hash without truncation, in bytes.
pub const BCRYPT_PASSWORD_BYTES_MAX: usize = 72;

/// The accepted bcrypt cost factors. Each increment doubles the hashing time, and the highest cost
/// takes about a second.
pub const BCRYPT_COSTS: RangeInclusive<u32> = 4..=14;

/// The cost of new bcrypt hashes: etcd's default, and OWASP's recommended minimum.
const BCRYPT_COST: u32 = 10;

/// A password hash with its salt and parameters, as the cluster stores it for a user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PasswordHash(Scheme);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Scheme {
    Argon2(Argon2Hash),
    /// A bcrypt hash in its usual text form of 60 characters, such as `$2a$10$…`.
    Bcrypt(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Argon2Hash {
    memory_kib: u32,
    passes: u8,
    salt: [u8; 16],
    hash: [u8; 32],
}

impl PasswordHash {
    /// Hashes a new password with Argon2id.
    pub fn new(password: &str, salt: [u8; 16]) -> PasswordHash {
        PasswordHash(Scheme::Argon2(Argon2Hash::new(password, salt)))
    }

    /// Hashes a new password with bcrypt. Returns `None` if the password is longer than
    /// [`BCRYPT_PASSWORD_BYTES_MAX`].
    pub fn bcrypt(password: &str, salt: [u8; 16]) -> Option<PasswordHash> {
        if password.len() > BCRYPT_PASSWORD_BYTES_MAX {
            return None;
        }
        let parts = bcrypt::hash_with_salt(password, BCRYPT_COST, salt).expect("the cost is valid");
        Some(PasswordHash(Scheme::Bcrypt(parts.format_for_version(bcrypt::Version::TwoA))))
    }

    /// Decodes a stored hash. Returns `None` for an unknown format and for excessive cost
    /// parameters, with which a single login could make a node compute for hours.
    pub fn from_bytes(bytes: &[u8]) -> Option<PasswordHash> {
        if !bytes.starts_with(b"$") {
            return Argon2Hash::from_bytes(bytes).map(|hash| PasswordHash(Scheme::Argon2(hash)));
        }
        let text = std::str::from_utf8(bytes).ok()?;
        let cost = text.parse::<bcrypt::HashParts>().ok()?.get_cost();
        BCRYPT_COSTS.contains(&cost).then(|| PasswordHash(Scheme::Bcrypt(text.to_owned())))
    }

    /// Encodes the hash for storage.
    pub fn to_bytes(&self) -> Vec<u8> {
        match &self.0 {
            Scheme::Argon2(hash) => hash.to_bytes(),
            Scheme::Bcrypt(text) => text.clone().into_bytes(),
        }
    }

    /// Returns whether this is a bcrypt hash, which etcd can verify too.
    pub fn is_bcrypt(&self) -> bool {
        matches!(self.0, Scheme::Bcrypt(_))
    }

    /// Verifies `password` against this hash. Takes tens of milliseconds.
    pub fn verify(&self, password: &str) -> bool {
        match &self.0 {
            Scheme::Argon2(hash) => hash.verify(password),
            Scheme::Bcrypt(text) => bcrypt::verify(password, text).unwrap_or(false),
        }
    }
}

impl Argon2Hash {
    const VERSION: u8 = 1;
    /// OWASP's recommended minimum for Argon2id: 19 MiB and two passes.
    const MEMORY_KIB: u32 = 19 << 10;
    const PASSES: u8 = 2;

    fn new(password: &str, salt: [u8; 16]) -> Argon2Hash {
        let (memory_kib, passes) = (Self::MEMORY_KIB, Self::PASSES);
        let hash =
            derive(password, &salt, memory_kib, passes).expect("the default parameters are valid");
        Argon2Hash { memory_kib, passes, salt, hash }
    }

    fn from_bytes(bytes: &[u8]) -> Option<Argon2Hash> {
        let (version, rest) = bytes.split_first()?;
        let (memory, rest) = rest.split_first_chunk()?;
        let (passes, rest) = rest.split_first()?;
        let (salt, rest) = rest.split_first_chunk()?;
        let memory_kib = u32::from_le_bytes(*memory);
        let is_valid = *version == Self::VERSION && memory_kib <= 1 << 20 && *passes <= 16;
        let (passes, salt, hash) = (*passes, *salt, rest.try_into().ok()?);
        is_valid.then_some(Argon2Hash { memory_kib, passes, salt, hash })
    }

    fn to_bytes(&self) -> Vec<u8> {
        let memory = self.memory_kib.to_le_bytes();
        [&[Self::VERSION][..], &memory, &[self.passes], &self.salt, &self.hash].concat()
    }

    fn verify(&self, password: &str) -> bool {
        let derived = derive(password, &self.salt, self.memory_kib, self.passes);
        derived.is_some_and(|derived| verify_slices_are_equal(&derived, &self.hash).is_ok())
    }
}

/// The SHA-256 hash under which the cluster stores an authentication token.
pub fn token_hash(token: &str) -> [u8; 32] {
    digest(&SHA256, token.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn derive(password: &str, salt: &[u8], memory_kib: u32, passes: u8) -> Option<[u8; 32]> {
    let params = Params::new(memory_kib, passes.into(), 1, Some(32)).ok()?;
    let mut hash = [0; 32];
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    argon2.hash_password_into(password.as_bytes(), salt, &mut hash).ok()?;
    Some(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hash that etcd 3.7 stored for the password `secret`.
    const ETCD_HASH: &str = "$2a$10$lbUp0cOa664sIVp2TXQwzeKpLaFeJsSnCyHhjqTyP0NGDmcy7r1vK";

    #[test]
    fn bcrypt_hash_written_by_etcd_is_verified() {
        let hash = PasswordHash::from_bytes(ETCD_HASH.as_bytes()).unwrap();
        assert!(hash.is_bcrypt() && hash.verify("secret") && !hash.verify("Secret"));
        assert_eq!(hash.to_bytes(), ETCD_HASH.as_bytes());
    }

    #[test]
    fn both_schemes_round_trip() {
        for hash in [PasswordHash::new("pw", [1; 16]), PasswordHash::bcrypt("pw", [1; 16]).unwrap()]
        {
            assert!(PasswordHash::from_bytes(&hash.to_bytes()).unwrap().verify("pw"));
        }
    }

    #[test]
    fn expensive_or_malformed_bcrypt_hash_is_rejected() {
        for text in [&ETCD_HASH.replace("$10$", "$15$"), &ETCD_HASH[..59], "$", ""] {
            assert_eq!(PasswordHash::from_bytes(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn password_that_bcrypt_would_truncate_is_rejected() {
        assert_eq!(PasswordHash::bcrypt(&"x".repeat(73), [1; 16]), None);
    }
}
