//! Wraps and unwraps the data key of an encrypted directory, as `docs/internals/log-format.md`
//! specifies.

use std::io;

use aws_lc_rs::hkdf::KeyType;
use aws_lc_rs::key_wrap::{AES_256, AesKek, KeyWrap};
use engine::disk::xts::Xts;
use engine::keyring::{Keyring, Unlocked, WRAPPED_KEY_BYTES, WrappedKey};

use super::{KEY_BYTES, Key, KeyId, Keys};
use crate::random::random;

const WRAPPING_LABEL: &[u8] = b"holdfast data key wrapping";
const XTS_LABEL: &[u8] = b"holdfast data xts";

impl Keyring for Keys {
    fn key_ids(&self) -> Vec<KeyId> {
        self.ids().collect()
    }

    fn generate(&self) -> io::Result<WrappedKey> {
        Ok(wrap(self.first(), &random()?))
    }

    fn unlock(&self, key: &WrappedKey) -> Option<Unlocked> {
        let mut secret = [0; KEY_BYTES];
        wrapping_key(self.find(key.id)?).unwrap(&key.bytes, &mut secret).ok()?;
        let cipher = Box::new(Xts::new(&derive(&Key::new(secret), XTS_LABEL))?);
        Some(Unlocked { cipher, rewrapped: wrap(self.first(), &secret) })
    }
}

fn wrap(key: &Key, data_key: &[u8; KEY_BYTES]) -> WrappedKey {
    let mut bytes = [0; WRAPPED_KEY_BYTES];
    wrapping_key(key).wrap(data_key, &mut bytes).expect("a wrapped key is 8 bytes longer");
    WrappedKey { id: key.id, bytes }
}

fn wrapping_key(key: &Key) -> AesKek {
    AesKek::new(&AES_256, &derive::<32>(key, WRAPPING_LABEL)).expect("the key has 256 bits")
}

fn derive<const BYTES: usize>(key: &Key, label: &[u8]) -> [u8; BYTES] {
    struct Length(usize);

    impl KeyType for Length {
        fn len(&self) -> usize {
            self.0
        }
    }

    let (mut derived, extracted, info) = ([0; BYTES], key.extract(&[]), [label]);
    let expanded = extracted.expand(&info, Length(BYTES));
    expanded.and_then(|output| output.fill(&mut derived)).expect("HKDF yields up to 8,160 bytes");
    derived
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    fn keys(digits: &[&str]) -> Keys {
        Keys::parse(&digits.iter().map(|pair| pair.repeat(32) + "\n").collect::<String>()).unwrap()
    }

    fn ciphertext(keys: &Keys, key: &WrappedKey) -> String {
        let mut output = [0; 16];
        keys.unlock(key).unwrap().cipher.encrypt(1, &[0; 16], &mut output);
        HEXLOWER.encode(&output)
    }

    /// OpenSSL computed the expected values from the description in the format document.
    #[test]
    fn wrapped_key_and_ciphertext_match_another_implementation() {
        let keys = keys(&["0a"]);
        let key = wrap(keys.first(), &[0x5D; KEY_BYTES]);
        let wrapped =
            "ac1e22eac97fb945ae9689441b9ed9894fd92d971466c62ad0d82d342bd0d2615ceae774f909842e";
        assert_eq!(HEXLOWER.encode(&key.bytes), wrapped);
        assert_eq!(ciphertext(&keys, &key), "d115bdc2b249c99846be52ff638e0554");
    }

    #[test]
    fn rotation_keeps_the_data_key_and_retires_the_old_key() {
        let (old, both, new) = (keys(&["0a"]), keys(&["f1", "0a"]), keys(&["f1"]));
        let key = Keyring::generate(&old).unwrap();
        assert!(new.unlock(&key).is_none());
        assert_eq!(old.unlock(&key).unwrap().rewrapped, key);
        let rotated = both.unlock(&key).unwrap().rewrapped;
        assert!(old.unlock(&rotated).is_none());
        assert_eq!(ciphertext(&new, &rotated), ciphertext(&old, &key));
    }

    #[test]
    fn each_directory_gets_its_own_data_key() {
        let keys = keys(&["0a"]);
        let generated = || ciphertext(&keys, &Keyring::generate(&keys).unwrap());
        assert_ne!(generated(), generated());
    }

    #[test]
    fn altered_key_is_rejected() {
        let keys = keys(&["0a"]);
        for at in 0..WRAPPED_KEY_BYTES {
            let mut key = wrap(keys.first(), &[0x5D; KEY_BYTES]);
            key.bytes[at] ^= 1;
            assert!(keys.unlock(&key).is_none(), "byte {at}");
        }
    }
}
