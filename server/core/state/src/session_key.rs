//! The keys of the session table, which sort by session number.

/// Encodes a session number as a key of the session table.
#[expect(clippy::big_endian_bytes, reason = "big-endian bytes sort like the numbers")]
pub(crate) fn key_of(session: u64) -> [u8; 8] {
    session.to_be_bytes()
}

/// The inverse of [`key_of`].
#[expect(clippy::big_endian_bytes, reason = "the inverse of the big-endian encoding")]
pub(crate) fn session_of_key(key: &[u8]) -> u64 {
    u64::from_be_bytes(key.try_into().expect("a session key has eight bytes"))
}
