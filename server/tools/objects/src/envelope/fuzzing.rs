//! The body of the `envelope_decode` fuzz target.

use std::io::{self, Read, Write};

use super::{CHUNK_BYTES, Decryptor, Encryptor, SALT_BYTES};
use support::keys::Keys;

/// The key of the golden file and of the corpus.
pub(super) const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

/// Parses arbitrary bytes as a key file and as an envelope. Then uses them to choose a plaintext
/// and an alteration of its envelope, and checks that only the unaltered envelope decrypts.
pub fn envelope_decode(data: &[u8]) {
    let keys = Keys::parse(KEY).expect("the key is valid");
    Keys::parse(&String::from_utf8_lossy(data)).ok();
    decrypt(data, Some(&keys)).ok();
    if let Ok(plain) = decrypt(data, None) {
        assert_eq!(plain, data);
    }

    let Some((&[chunks, low, middle, high, mask], tail)) = data.split_first_chunk() else { return };
    let plain = [&vec![mask; usize::from(chunks % 3) * CHUNK_BYTES], tail].concat();
    let mut stored = encrypt(&plain, &keys, "name");
    assert_eq!(decrypt(&stored, Some(&keys)).expect("the envelope is intact"), plain);
    let at = u32::from_le_bytes([low, middle, high, 0]) as usize % stored.len();
    match mask {
        0 => stored.truncate(at),
        _ => stored[at] ^= mask,
    }
    assert!(decrypt(&stored, Some(&keys)).is_err(), "an altered envelope was accepted");
}

/// Encrypts with a fixed salt, so that the result is reproducible.
pub(super) fn encrypt(plain: &[u8], keys: &Keys, name: &str) -> Vec<u8> {
    let encrypt = || {
        let mut to = Encryptor::with_salt(Vec::new(), keys.first(), name, &[0x5a; SALT_BYTES])?;
        to.write_all(plain)?;
        to.finish()
    };
    encrypt().expect("writing to a `Vec` cannot fail")
}

pub(super) fn decrypt(stored: &[u8], keys: Option<&Keys>) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    Decryptor::new(stored, keys, None)?.read_to_end(&mut plain)?;
    Ok(plain)
}
