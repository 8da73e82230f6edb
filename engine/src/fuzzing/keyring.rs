//! Keys for simulations of an encrypted directory. Nothing here is secret or secure.

use std::array::from_fn;
use std::io;
use std::sync::Arc;

use crate::disk::encrypted::decrypt_file;
use crate::keyring::{Cipher, KeyId, Keyring, Unlocked, WrappedKey};

/// A keyring whose keys are numbers. Its data key is constant, so that simulations are
/// reproducible.
#[derive(Debug)]
pub struct TestKeyring(Vec<u8>);

impl TestKeyring {
    /// Returns a keyring with the keys `numbers`, of which there must be at least one.
    pub fn of(numbers: &[u8]) -> Arc<dyn Keyring> {
        Arc::new(TestKeyring(numbers.to_vec()))
    }

    /// Returns keys 1 and 2, in an order that alternates with `round`. Opening a directory in the
    /// next round rotates its key.
    pub fn rotating(round: u64) -> Arc<dyn Keyring> {
        TestKeyring::of(if round.is_multiple_of(2) { &[1, 2] } else { &[2, 1] })
    }

    /// Returns the cipher of every directory that such a keyring has created: AES-XTS, or a
    /// substitute in builds without the `xts` feature.
    pub fn cipher() -> Box<dyn Cipher> {
        #[cfg(feature = "xts")]
        let cipher = {
            let key = from_fn(|at| u8::try_from(at).expect("a key has 64 bytes"));
            crate::disk::xts::Xts::new(&key).expect("the halves of the key differ")
        };
        #[cfg(not(feature = "xts"))]
        let cipher = Scrambler;
        Box::new(cipher)
    }

    /// Decrypts the content of the file at `path` in such a directory.
    pub fn decrypt(path: &str, content: &mut [u8]) {
        TestKeyring::decrypt_at(path, 0, content);
    }

    /// Like [`TestKeyring::decrypt`], for the blocks from `offset` on.
    pub fn decrypt_at(path: &str, offset: u64, blocks: &mut [u8]) {
        decrypt_file(&mut *TestKeyring::cipher(), path, offset, blocks);
    }
}

fn wrapped_with(number: u8) -> WrappedKey {
    WrappedKey { id: KeyId([number; 8]), bytes: from_fn(|_| !number) }
}

impl Keyring for TestKeyring {
    fn key_ids(&self) -> Vec<KeyId> {
        self.0.iter().map(|number| wrapped_with(*number).id).collect()
    }

    fn generate(&self) -> io::Result<WrappedKey> {
        Ok(wrapped_with(self.0[0]))
    }

    fn unlock(&self, key: &WrappedKey) -> Option<Unlocked> {
        let is_known = self.0.iter().any(|number| wrapped_with(*number) == *key);
        let rewrapped = wrapped_with(self.0[0]);
        is_known.then(|| Unlocked { cipher: TestKeyring::cipher(), rewrapped })
    }
}

/// A permutation of each 16 bytes that depends on the tweak and the position, as in XTS. With it,
/// the fuzz targets of the log build without a C library.
#[cfg(any(test, not(feature = "xts")))]
struct Scrambler;

#[cfg(any(test, not(feature = "xts")))]
impl Scrambler {
    const FACTOR: u128 = 0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835;
    /// The inverse of `FACTOR` modulo 2^128.
    const INVERSE: u128 = 0x2896_9101_C228_2353_2F07_EB1A_988D_4A1D;

    fn permute(tweak: u128, data: &mut [u8], factor: u128) {
        let mut mask = tweak;
        for unit in data.as_chunks_mut::<16>().0 {
            mask = (mask ^ mask >> 64).wrapping_mul(Scrambler::FACTOR).wrapping_add(1);
            let mixed = (u128::from_le_bytes(*unit) ^ mask).wrapping_mul(factor);
            *unit = ((mixed ^ mixed >> 64).wrapping_mul(factor) ^ mask).to_le_bytes();
        }
    }
}

#[cfg(any(test, not(feature = "xts")))]
impl Cipher for Scrambler {
    fn encrypt(&mut self, tweak: u128, plaintext: &[u8], ciphertext: &mut [u8]) {
        ciphertext.copy_from_slice(plaintext);
        Scrambler::permute(tweak, ciphertext, Scrambler::FACTOR);
    }

    fn decrypt(&mut self, tweak: u128, data: &mut [u8]) {
        Scrambler::permute(tweak, data, Scrambler::INVERSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ciphers_confine_a_bit_flip_to_16_bytes_and_depend_on_the_tweak() {
        for mut cipher in [TestKeyring::cipher(), Box::new(Scrambler)] {
            let (mut data, mut other) = ([0; 64], [0; 64]);
            cipher.encrypt(5, &[7; 64], &mut data);
            cipher.encrypt(6, &[7; 64], &mut other);
            assert!(data != other && data[..16] != data[16..32]);
            data[20] ^= 1;
            cipher.decrypt(5, &mut data);
            assert!(data[..16] == [7; 16] && data[32..] == [7; 32]);
            assert!(data[16..32].iter().filter(|byte| **byte != 7).count() > 8);
        }
    }
}
