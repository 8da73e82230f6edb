//! Tests of TLS handshakes through the public interface.
#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod handshake;
mod openssl;
