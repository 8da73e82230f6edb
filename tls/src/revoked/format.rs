//! The encoding of a [`RevokedSet`], which `docs/internals/revocation-format.md` describes.

use std::sync::Arc;

use super::{Issuer, RevokedSet, Status};
use crate::crl::{Edition, RevocationList};

const MAGIC: &[u8; 8] = b"HFREVOKE";
const VERSION: u32 = 1;
const REVOKED: u8 = 0;
const HELD: u8 = 1;

/// Why a file does not hold a set.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("the file of remembered revocations is corrupt")]
    Corrupt,
    #[error("the file of remembered revocations has version {0}; this release reads {VERSION}")]
    Version(u32),
}

/// The bytes that are left to decode.
struct Reader<'a>(&'a [u8]);

pub(crate) fn encode(set: &RevokedSet) -> Vec<u8> {
    let mut out = [&MAGIC[..], &VERSION.to_le_bytes()].concat();
    put_count(&mut out, set.issuers.len());
    for (key, issuer) in &set.issuers {
        put_bytes(&mut out, key);
        put_bytes(&mut out, issuer.name.as_bytes());
        put_count(&mut out, issuer.serials.len());
        for (serial, status) in &issuer.serials {
            put_bytes(&mut out, serial);
            match status {
                Status::Revoked => out.push(REVOKED),
                Status::Held(edition) => {
                    out.push(HELD);
                    put_bytes(&mut out, &edition.scope);
                    put_bytes(&mut out, &edition.number);
                    out.extend(edition.issued_s.to_le_bytes());
                }
            }
        }
    }
    put_count(&mut out, set.unverified.len());
    for list in &set.unverified {
        put_bytes(&mut out, list.der());
    }
    out.extend(crc32fast::hash(&out).to_le_bytes());
    out
}

pub(crate) fn decode(bytes: &[u8]) -> Result<RevokedSet, DecodeError> {
    let checked = (bytes.split_last_chunk())
        .filter(|(contents, checksum)| crc32fast::hash(contents).to_le_bytes() == **checksum);
    let contents = checked.and_then(|(contents, _)| contents.strip_prefix(MAGIC));
    let mut reader = Reader(contents.ok_or(DecodeError::Corrupt)?);
    match reader.u32() {
        Some(VERSION) => reader.set().ok_or(DecodeError::Corrupt),
        Some(version) => Err(DecodeError::Version(version)),
        None => Err(DecodeError::Corrupt),
    }
}

/// Decodes arbitrary bytes, to which it appends a valid checksum. Part of the `crl_decode` fuzz
/// target.
#[doc(hidden)]
pub fn fuzz_revoked_set(contents: &[u8]) {
    if let Ok(set) = decode(&[contents, &crc32fast::hash(contents).to_le_bytes()].concat()) {
        assert!(decode(&encode(&set)).is_ok());
    }
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    out.extend(u32::try_from(count).expect("list files have a size limit").to_le_bytes());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.extend_from_slice(bytes);
}

impl<'a> Reader<'a> {
    fn set(&mut self) -> Option<RevokedSet> {
        let mut set = RevokedSet::default();
        for _ in 0..self.u32()? {
            let key = self.bytes()?.to_vec();
            let name = str::from_utf8(self.bytes()?).ok()?.to_owned();
            let entries = (0..self.u32()?).map(|_| Some((self.bytes()?.to_vec(), self.status()?)));
            set.issuers.insert(key, Issuer { name, serials: entries.collect::<Option<_>>()? });
        }
        for _ in 0..self.u32()? {
            set.unverified.push(Arc::new(RevocationList::from_der(self.bytes()?).ok()?));
        }
        self.0.is_empty().then_some(set)
    }

    fn status(&mut self) -> Option<Status> {
        match self.array()? {
            [REVOKED] => Some(Status::Revoked),
            [HELD] => Some(Status::Held(Box::new(Edition {
                scope: self.bytes()?.to_vec(),
                number: self.bytes()?.to_vec(),
                issued_s: i64::from_le_bytes(self.array()?),
            }))),
            _ => None,
        }
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.u32()?).ok()?;
        self.0.split_off(..length)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn corpus(name: &str) -> Vec<u8> {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus/crl_decode");
        std::fs::read(dir.join(name)).unwrap()
    }

    fn golden() -> Vec<u8> {
        let parts: [&[u8]; 7] = [
            b"HFREVOKE\x01\0\0\0",
            b"\x01\0\0\0\x03\0\0\0key\x02\0\0\0ca\x02\0\0\0",
            b"\x01\0\0\0\x07\0",
            b"\x02\0\0\0\x80\x01\x01\x02\0\0\0\x30\0\x01\0\0\0\x05\0\xe1\x0b\x5e\0\0\0\0",
            b"\x01\0\0\0\xb1\0\0\0",
            &corpus("version-1"),
            b"\x5c\x0a\x5b\x80",
        ];
        parts.concat()
    }

    #[test]
    fn set_has_its_golden_bytes() {
        let edition = Edition { scope: vec![0x30, 0], number: vec![5], issued_s: 1_577_836_800 };
        let serials = [(vec![7], Status::Revoked), (vec![0x80, 1], Status::Held(edition.into()))];
        let issuer = Issuer { name: "ca".to_owned(), serials: serials.into() };
        let set = RevokedSet {
            issuers: [(b"key".to_vec(), issuer)].into(),
            unverified: vec![RevocationList::from_der(&corpus("version-1")).unwrap().into()],
            ..RevokedSet::default()
        };
        assert_eq!(encode(&set), golden());
        assert_eq!(encode(&decode(&golden()).unwrap()), golden());
        assert_eq!(corpus("revoked-set"), golden()[..golden().len() - 4]);
        // Nodes of different releases compare this value.
        assert_eq!(set.summary(&[]).checksum, 0xe7a6_95ff);
    }

    #[test]
    fn changed_or_truncated_file_is_corrupt() {
        let golden = golden();
        for at in 0..golden.len() {
            let mut changed = golden.clone();
            changed[at] ^= 0x10;
            assert_eq!(decode(&changed).err(), Some(DecodeError::Corrupt));
            assert_eq!(decode(&golden[..at]).err(), Some(DecodeError::Corrupt));
            fuzz_revoked_set(&changed[..golden.len() - 4]);
            fuzz_revoked_set(&golden[..at]);
        }
    }

    #[test]
    fn later_version_is_refused() {
        let mut file = b"HFREVOKE\x02\0\0\0".to_vec();
        file.extend(crc32fast::hash(&file).to_le_bytes());
        assert_eq!(decode(&file).err(), Some(DecodeError::Version(2)));
    }
}
