//! Hashing of passwords and tokens.

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};

/// An Argon2id password hash with its salt and parameters, as the cluster stores it for a user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PasswordHash {
    memory_kib: u32,
    passes: u8,
    salt: [u8; 16],
    hash: [u8; 32],
}

impl PasswordHash {
    const VERSION: u8 = 1;
    /// OWASP's recommended minimum for Argon2id: 19 MiB and two passes.
    const MEMORY_KIB: u32 = 19 << 10;
    const PASSES: u8 = 2;

    /// Hashes a new password.
    pub fn new(password: &str, salt: [u8; 16]) -> PasswordHash {
        let (memory_kib, passes) = (Self::MEMORY_KIB, Self::PASSES);
        let hash =
            derive(password, &salt, memory_kib, passes).expect("the default parameters are valid");
        PasswordHash { memory_kib, passes, salt, hash }
    }

    /// Encodes the hash for storage.
    pub fn to_bytes(&self) -> Vec<u8> {
        let memory = self.memory_kib.to_le_bytes();
        [&[Self::VERSION][..], &memory, &[self.passes], &self.salt, &self.hash].concat()
    }

    /// The inverse of [`PasswordHash::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<PasswordHash> {
        let (version, rest) = bytes.split_first()?;
        let (memory, rest) = rest.split_first_chunk()?;
        let (passes, rest) = rest.split_first()?;
        let (salt, rest) = rest.split_first_chunk()?;
        let memory_kib = u32::from_le_bytes(*memory);
        // Accept only the known format version and bounded cost parameters. Otherwise a user with
        // write access to the stored hash could make a node compute for hours.
        let is_valid = *version == Self::VERSION && memory_kib <= 1 << 20 && *passes <= 16;
        let (passes, salt, hash) = (*passes, *salt, rest.try_into().ok()?);
        is_valid.then_some(PasswordHash { memory_kib, passes, salt, hash })
    }

    /// Verifies `password` against this hash. Takes tens of milliseconds.
    pub fn verify(&self, password: &str) -> bool {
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
