//! AES-256-XTS (IEEE 1619) from AWS-LC, whose safe Rust interface does not offer this mode.

#![expect(unsafe_code, reason = "calls the C interface of AWS-LC")]

use std::ffi::c_int;
use std::ptr::{NonNull, null, null_mut};

use aws_lc_sys::{
    EVP_CIPHER_CTX, EVP_CIPHER_CTX_free, EVP_CIPHER_CTX_new, EVP_Cipher, EVP_CipherInit_ex,
    EVP_aes_256_xts,
};

use crate::format::BLOCK_BYTES;
use crate::keyring::Cipher;

/// The size of an XTS key: the AES key for the data, followed by the AES key for the tweak.
pub const KEY_BYTES: usize = 64;

/// The values of the `enc` parameter of `EVP_CipherInit_ex`.
const DECRYPT: c_int = 0;
const ENCRYPT: c_int = 1;
const UNCHANGED: c_int = -1;

/// AES-256-XTS under one key. The tweak is encoded in little-endian order.
pub struct Xts {
    encryption: Context,
    decryption: Context,
}

impl Xts {
    /// Expands `key`. Returns `None` if its two halves are equal, which XTS forbids.
    pub fn new(key: &[u8; KEY_BYTES]) -> Option<Xts> {
        aws_lc_sys::init();
        let encryption = Context::new(key, ENCRYPT)?;
        Some(Xts { encryption, decryption: Context::new(key, DECRYPT)? })
    }
}

impl Cipher for Xts {
    fn encrypt(&mut self, tweak: u128, plaintext: &[u8], ciphertext: &mut [u8]) {
        let (from, bytes) = (plaintext.as_ptr(), plaintext.len());
        assert!(bytes == ciphertext.len());
        // SAFETY: both slices have `bytes` bytes, and a mutable slice overlaps no other.
        unsafe { self.encryption.apply(tweak, from, ciphertext.as_mut_ptr(), bytes) };
    }

    fn decrypt(&mut self, tweak: u128, data: &mut [u8]) {
        let (bytes, data) = (data.len(), data.as_mut_ptr());
        // SAFETY: the slice has `bytes` bytes, and is both the input and the output.
        unsafe { self.decryption.apply(tweak, data, data, bytes) };
    }
}

/// An expanded key for one direction. AWS-LC erases it when the context is freed.
struct Context(NonNull<EVP_CIPHER_CTX>);

// SAFETY: the context is heap memory with a single owner, and is not tied to a thread.
unsafe impl Send for Context {}

impl Context {
    fn new(key: &[u8; KEY_BYTES], direction: c_int) -> Option<Context> {
        // SAFETY: the function has no preconditions.
        let context = unsafe { EVP_CIPHER_CTX_new() };
        let context = Context(NonNull::new(context).expect("memory for a cipher context"));
        // SAFETY: the function has no preconditions, and returns a static value.
        let cipher = unsafe { EVP_aes_256_xts() };
        let (raw, key) = (context.0.as_ptr(), key.as_ptr());
        // SAFETY: the context is valid, and `key` has the 64 bytes that this cipher reads.
        let status = unsafe { EVP_CipherInit_ex(raw, cipher, null_mut(), key, null(), direction) };
        (status == 1).then_some(context)
    }

    /// Encrypts or decrypts one data unit.
    ///
    /// # Safety
    ///
    /// `from` must be readable and `to` writable for `bytes` bytes. They must be equal or not
    /// overlap.
    unsafe fn apply(&mut self, tweak: u128, from: *const u8, to: *mut u8, bytes: usize) {
        assert!((16..=BLOCK_BYTES).contains(&bytes) && bytes.is_multiple_of(16));
        let (raw, tweak) = (self.0.as_ptr(), tweak.to_le_bytes());
        // SAFETY: the context has a cipher and a key, and `tweak` has the 16 bytes of an IV.
        let status = unsafe {
            EVP_CipherInit_ex(raw, null(), null_mut(), null(), tweak.as_ptr(), UNCHANGED)
        };
        assert!(status == 1, "setting a tweak cannot fail");
        // SAFETY: the context is ready, and the caller guarantees the buffers.
        let status = unsafe { EVP_Cipher(raw, to, from, bytes) };
        assert!(status == 1, "XTS accepts a data unit of this length");
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        // SAFETY: the context came from `EVP_CIPHER_CTX_new`, and is not used again.
        unsafe { EVP_CIPHER_CTX_free(self.0.as_ptr()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        let digits: String = hex.split_whitespace().collect();
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        (0..digits.len()).step_by(2).map(byte).collect()
    }

    /// Uses the cipher twice in each direction, because a context keeps state between data units.
    fn check(key: &str, tweak: u128, plaintext: &[u8], ciphertext: &str) {
        let mut xts = Xts::new(&bytes(key).try_into().unwrap()).unwrap();
        for _ in 0..2 {
            let mut data = vec![0; plaintext.len()];
            xts.encrypt(tweak, plaintext, &mut data);
            assert_eq!(data, bytes(ciphertext));
            xts.decrypt(tweak, &mut data);
            assert_eq!(data, plaintext);
        }
    }

    #[test]
    fn vector_10_of_ieee_1619_passes() {
        let key = "2718281828459045235360287471352662497757247093699959574966967627
                   3141592653589793238462643383279502884197169399375105820974944592";
        let plaintext: Vec<u8> = (0..=255).chain(0..=255).collect();
        let ciphertext = "
            1c3b3a102f770386e4836c99e370cf9bea00803f5e482357a4ae12d414a3e63b
            5d31e276f8fe4a8d66b317f9ac683f44680a86ac35adfc3345befecb4bb188fd
            5776926c49a3095eb108fd1098baec70aaa66999a72a82f27d848b21d4a741b0
            c5cd4d5fff9dac89aeba122961d03a757123e9870f8acf1000020887891429ca
            2a3e7a7d7df7b10355165c8b9a6d0a7de8b062c4500dc4cd120c0f7418dae3d0
            b5781c34803fa75421c790dfe1de1834f280d7667b327f6c8cd7557e12ac3a0f
            93ec05c52e0493ef31a12d3d9260f79a289d6a379bc70c50841473d1a8cc81ec
            583e9645e07b8d9670655ba5bbcfecc6dc3966380ad8fecb17b6ba02469a020a
            84e18e8f84252070c13e9f1f289be54fbc481457778f616015e1327a02b140f1
            505eb309326d68378f8374595c849d84f4c333ec4423885143cb47bd71c5edae
            9be69a2ffeceb1bec9de244fbe15992b11b77c040f12bd8f6a975a44a0f90c29
            a9abc3d4d893927284c58754cce294529f8614dcd2aba991925fedc4ae74ffac
            6e333b93eb4aff0479da9a410e4450e0dd7ae4c6e2910900575da401fc07059f
            645e8b7e9bfdef33943054ff84011493c27b3429eaedb4ed5376441a77ed4385
            1ad77f16f541dfd269d50d6a5f14fb0aab1cbb4c1550be97f7ab4066193c4caa
            773dad38014bd2092fa755c824bb5e54c4f36ffda9fcea70b9c6e693e148c151";
        check(key, 0xFF, &plaintext, ciphertext);
    }

    #[test]
    fn vectors_of_nist_cavp_pass() {
        let tweak = |hex| u128::from_le_bytes(bytes(hex).try_into().unwrap());
        check(
            "1ea661c58d943a0e4801e42f4b0947149e7f9f8e3e68d0c7505210bd311a0e7c
             d6e13ffdf2418d8d1911c004cda58da3d619b7e2b9141e58318eea392cf41b08",
            tweak("adf8d92627464ad2f0428e84a9f87564"),
            &bytes("2eedea52cd8215e1acc647e810bbc3642e87287f8d2e57e36c0a24fbc12a202e"),
            "cbaad0e2f6cea3f50b37f934d46a9b130b9d54f07e34f36af793e86f73c6d7db",
        );
        check(
            "266c336b3b01489f3267f52835fd92f674374b88b4e1ebd2d36a5f457581d9d0
             42c3eef7b0b7e5137b086496b4d9e6ac658d7196a23f23f036172fdb8faee527",
            tweak("06b209a7a22f486ecbfadb0f3137ba42"),
            &bytes(
                "ca7d65ef8d3dfad345b61ccddca1ad81de830b9e86c7b426d76cb7db766852d9
                 81c6b21409399d78f42cc0b33a7bbb06",
            ),
            "c73256870cc2f4dd57acc74b5456dbd776912a128bc1f77d72cdebbf270044b7
             a43ceed29025e1e8be211fa3c3ed002d",
        );
    }

    #[test]
    fn key_with_equal_halves_is_rejected() {
        assert!(Xts::new(&[7; KEY_BYTES]).is_none());
    }
}
