//! The verifiers and proofs of SCRAM (RFC 5802).
//!
//! A verifier's salt is derived from the password hash that is stored with it. A verifier is thus
//! void once that hash changes, even if the client that changes it does not know about verifiers.
//!
//! Passwords are not normalized with `SASLprep`, because Kafka's clients use their UTF-8 bytes.

use std::num::NonZeroU32;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::digest;
use aws_lc_rs::{hmac, pbkdf2};

/// The PBKDF2 iterations of new verifiers: the most that Kafka allows. A client repeats them for
/// every connection; see `docs/decisions/0095-scram.md`.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(16_384).expect("the count is positive");

type Salt = [u8; 16];

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ScramHash {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

/// What a server needs to check the proofs of one user with one hash function. It has no `Debug`
/// implementation, so that it cannot reach a log.
pub struct ScramKeys {
    hash: ScramHash,
    salt: Salt,
    iterations: NonZeroU32,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

/// Returns the verifier to store with `password_hash`, the encoded hash of `password`. It has the
/// keys for both hash functions, and takes tens of milliseconds to compute.
pub fn scram_verifier(password: &str, password_hash: &[u8]) -> Vec<u8> {
    let salt = salt_of(password_hash);
    let mut verifier = salt.to_vec();
    for hash in [ScramHash::Sha256, ScramHash::Sha512] {
        let keys = ScramKeys::derive(hash, password, salt, ITERATIONS);
        verifier.extend(keys.iterations.get().to_le_bytes());
        verifier.extend(keys.stored_key);
        verifier.extend(keys.server_key);
    }
    verifier
}

impl ScramHash {
    fn hmac(self) -> hmac::Algorithm {
        match self {
            ScramHash::Sha256 => hmac::HMAC_SHA256,
            ScramHash::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn key_bytes(self) -> usize {
        self.hmac().digest_algorithm().output_len()
    }

    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        digest(self.hmac().digest_algorithm(), bytes).as_ref().to_vec()
    }

    fn sign(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.hmac(), key), message).as_ref().to_vec()
    }
}

impl ScramKeys {
    /// Derives the keys from a password.
    pub fn derive(hash: ScramHash, password: &str, salt: Salt, iterations: NonZeroU32) -> Self {
        let algorithm = match hash {
            ScramHash::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            ScramHash::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut salted = vec![0; hash.key_bytes()];
        pbkdf2::derive(algorithm, iterations, &salt, password.as_bytes(), &mut salted);
        let stored_key = hash.digest(&hash.sign(&salted, b"Client Key"));
        let server_key = hash.sign(&salted, b"Server Key");
        ScramKeys { hash, salt, iterations, stored_key, server_key }
    }

    /// Decodes the keys for one hash function. Returns `None` if the verifier is malformed, or was
    /// not made for `password_hash`.
    pub fn from_verifier(hash: ScramHash, verifier: &[u8], password_hash: &[u8]) -> Option<Self> {
        let salt = salt_of(password_hash);
        let (sha_256, sha_512) = verifier
            .strip_prefix(&salt)?
            .split_at_checked(size_of::<u32>() + 2 * ScramHash::Sha256.key_bytes())?;
        let part = if hash == ScramHash::Sha256 { sha_256 } else { sha_512 };
        let (iterations, keys) = part.split_first_chunk()?;
        let iterations = NonZeroU32::new(u32::from_le_bytes(*iterations))?;
        let (stored_key, server_key) = keys.split_at_checked(hash.key_bytes())?;
        let (stored_key, server_key) = (stored_key.to_vec(), server_key.to_vec());
        let is_valid = server_key.len() == hash.key_bytes();
        is_valid.then_some(ScramKeys { hash, salt, iterations, stored_key, server_key })
    }

    /// Returns keys that accept no proof, for a name without a verifier. The salt depends only on
    /// `secret` and the name, and a client that lacks `secret` cannot tell it from a real one.
    pub fn decoy(hash: ScramHash, secret: &[u8], user: &str) -> Self {
        let salt = derive_salt(&[b"SCRAM decoy\0", user.as_bytes()].concat(), secret);
        // No client key has this hash.
        let stored_key = vec![0; hash.key_bytes()];
        let server_key = stored_key.clone();
        ScramKeys { hash, salt, iterations: ITERATIONS, stored_key, server_key }
    }

    /// Returns the salt with which a client derives its key.
    pub fn salt(&self) -> &[u8] {
        &self.salt
    }

    /// Returns the number of iterations with which a client derives its key.
    pub fn iterations(&self) -> u32 {
        self.iterations.get()
    }

    /// Checks a client's proof for the RFC's `AuthMessage`, in constant time.
    pub fn verify(&self, auth_message: &[u8], proof: &[u8]) -> bool {
        let signature = self.hash.sign(&self.stored_key, auth_message);
        let client_key: Vec<u8> = proof.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        proof.len() == signature.len()
            && verify_slices_are_equal(&self.hash.digest(&client_key), &self.stored_key).is_ok()
    }

    /// Returns the signature that proves to a client that the server has its verifier.
    pub fn server_signature(&self, auth_message: &[u8]) -> Vec<u8> {
        self.hash.sign(&self.server_key, auth_message)
    }
}

/// The result is public. It allows no guessing of the password, because the password hash contains
/// a random salt of its own that no client sees.
fn salt_of(password_hash: &[u8]) -> Salt {
    derive_salt(b"SCRAM salt", password_hash)
}

/// `secret` is the MAC's message, because login tokens use a password hash as the key of a MAC.
fn derive_salt(label: &[u8], secret: &[u8]) -> Salt {
    *ScramHash::Sha256.sign(label, secret).first_chunk().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The SHA-256 hash of the verifier, computed independently from the format's document.
    const GOLDEN: &str = "c7cdd412257220f69ef320e4c9c7a7e1c87c24810320a3b6e27c1749fdd98239";

    #[test]
    fn verifier_has_its_format_and_is_valid_only_whole_and_with_its_hash() {
        let verifier = scram_verifier("pencil", b"hash");
        assert_eq!(data_encoding::HEXLOWER.encode(&ScramHash::Sha256.digest(&verifier)), GOLDEN);
        let is_valid = |verifier: &[u8], password_hash: &[u8]| {
            ScramKeys::from_verifier(ScramHash::Sha512, verifier, password_hash).is_some()
        };
        assert!(is_valid(&verifier, b"hash") && !is_valid(&verifier, b"other"));
        assert!((0..verifier.len()).all(|end| !is_valid(&verifier[..end], b"hash")));
    }
}
