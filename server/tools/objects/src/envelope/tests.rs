//! Tests of the encryption envelope.

use std::fs;

use proptest::prelude::*;

use super::fuzzing::{KEY, decrypt, encrypt, envelope_decode};
use super::*;

/// The size of a header with an empty name.
const HEADER_BYTES: usize = 58;
const SEALED_BYTES: usize = CHUNK_BYTES + TAG_BYTES;

fn keys() -> Keys {
    Keys::parse(KEY).unwrap()
}

fn problem(stored: &[u8], keys: Option<&Keys>) -> EnvelopeError {
    EnvelopeError::find(&decrypt(stored, keys).unwrap_err()).unwrap().clone()
}

/// A second implementation of the format document produced the golden file and the checksum.
#[test]
fn golden_bytes_do_not_change() {
    let golden = fs::read(support::corpus::dir("envelope_decode").join("golden")).unwrap();
    assert_eq!(encrypt(b"city=Berlin", &keys(), "a/b.hfc"), golden);
    assert_eq!(decrypt(&golden, Some(&keys())).unwrap(), b"city=Berlin");
    assert_eq!(keys().first().id.to_string(), "422d88dba5b828a2");
    let long = encrypt(&vec![7; 2 * CHUNK_BYTES], &keys(), "");
    assert_eq!(long.len(), HEADER_BYTES + 2 * SEALED_BYTES + TAG_BYTES);
    assert_eq!(crc32fast::hash(&long), 0xc499_c3e8);
}

#[test]
fn same_plaintext_never_has_the_same_ciphertext() {
    let encrypt = || {
        let mut to = Encryptor::new(Vec::new(), Some(&keys()), "").unwrap();
        to.write_all(&[0; 32]).unwrap();
        to.finish().unwrap().split_off(HEADER_BYTES)
    };
    assert_ne!(encrypt()[..32], encrypt()[..32]);
}

#[test]
fn every_flipped_bit_and_every_truncation_is_damage() {
    let stored = encrypt(b"city=Berlin", &keys(), "name");
    for at in 0..stored.len() {
        let cut = problem(&stored[..at], Some(&keys()));
        assert!(cut.is_damage() && cut.to_string().contains("truncated"), "{at}: {cut}");
        for bit in 0..8 {
            let mut flipped = stored.clone();
            flipped[at] ^= 1 << bit;
            assert!(problem(&flipped, Some(&keys())).is_damage(), "{at}");
        }
    }
}

#[test]
fn chunks_cannot_be_dropped_repeated_reordered_or_appended() {
    let stored = encrypt(&vec![7; 2 * CHUNK_BYTES + 5], &keys(), "");
    let (header, chunks) = stored.split_at(HEADER_BYTES);
    let [a, b, c] = chunks.chunks(SEALED_BYTES).collect::<Vec<_>>()[..] else { panic!() };
    for chunks in [&[a, b][..], &[a, c], &[b, a, c], &[a, a, c], &[a, b, c, c], &[c]] {
        assert!(problem(&[header, &chunks.concat()].concat(), Some(&keys())).is_damage());
    }
}

#[test]
fn name_cannot_be_rewritten_without_the_key() {
    let (a, b) = (encrypt(b"first", &keys(), "a"), encrypt(b"other", &keys(), "b"));
    let error = Decryptor::new(&a[..], Some(&keys()), Some("b")).err().unwrap();
    assert_eq!(EnvelopeError::find(&error), Some(&EnvelopeError::WrongName { found: "a".into() }));
    // Both objects have the same salt here, so only the associated data tells them apart.
    let renamed = [&b[..=HEADER_BYTES], &a[HEADER_BYTES + 1..]].concat();
    assert!(matches!(problem(&renamed, Some(&keys())), EnvelopeError::CorruptChunk { .. }));
}

#[test]
fn rotated_file_encrypts_with_the_new_key_and_decrypts_with_both() {
    let (id, line) = Keys::generate().unwrap();
    let rotated = Keys::parse(&format!("{line}\n{KEY}")).unwrap();
    let (old, new) = (encrypt(b"old", &keys(), ""), encrypt(b"new", &rotated, ""));
    assert_eq!(decrypt(&old, Some(&rotated)).unwrap(), b"old");
    assert_eq!(decrypt(&new, Some(&rotated)).unwrap(), b"new");
    assert_eq!(problem(&new, Some(&keys())), EnvelopeError::UnknownKey { id });
    assert_eq!(problem(&new, None), EnvelopeError::NoKey { id });
    assert_eq!(problem(b"hfbackup", Some(&rotated)), EnvelopeError::NotEncrypted);
}

#[test]
fn later_version_is_rejected_by_number() {
    let mut stored = encrypt(b"", &keys(), "");
    stored[8] = 2;
    let checksum = crc32fast::hash(&stored[..HEADER_BYTES - 4]);
    stored[HEADER_BYTES - 4..HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
    assert_eq!(problem(&stored, Some(&keys())), EnvelopeError::Version { found: 2 });
}

#[test]
fn error_is_never_followed_by_data_or_by_success() {
    let mut stored = encrypt(b"city=Berlin", &keys(), "");
    stored.pop();
    let mut reader = Decryptor::new(&stored[..], Some(&keys()), None).unwrap();
    assert!(reader.read(&mut [0]).is_err() && reader.read(&mut [0]).is_err());

    for keys in [None, Some(keys())] {
        let mut space = [0; 100];
        let mut writer = Encryptor::new(&mut space[..], keys.as_ref(), "").unwrap();
        assert!(writer.write_all(&vec![0; CHUNK_BYTES]).is_err());
        assert!(writer.finish().is_err());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn any_size_survives_any_division_into_writes(
        chunks in 0..3_usize,
        rest in prop_oneof![0..2_usize, CHUNK_BYTES - 17..CHUNK_BYTES],
        piece in 1..3 * CHUNK_BYTES,
        is_encrypted: bool,
    ) {
        let keys = is_encrypted.then(keys);
        let plain: Vec<u8> = (0..=250).cycle().take(chunks * CHUNK_BYTES + rest).collect();
        let mut to = Encryptor::new(Vec::new(), keys.as_ref(), "name").unwrap();
        plain.chunks(piece).try_for_each(|piece| to.write_all(piece)).unwrap();
        prop_assert!(decrypt(&to.finish().unwrap(), keys.as_ref()).unwrap() == plain);
    }
}

#[test]
fn envelope_decode_corpus_yields_data_or_an_error() {
    support::corpus::replay("envelope_decode", 5, envelope_decode);
}
