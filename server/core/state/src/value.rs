//! A value's two-word representation in the index: its length, its checksum, and its bytes or
//! location.

use engine::Location;
use engine::tree::{allocation_bytes, preload_bytes};
use triomphe::ThinArc;

use crate::limits::VALUE_BYTES_MAX;

/// A borrowed value, or its location in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueRef<'a> {
    /// The bytes of a value that is stored in the index.
    Inline(&'a [u8]),
    /// The log location of the key, which the value directly follows.
    At(Location),
}

/// The length and checksum of a value, packed into seven bytes so that they share one word with the
/// tag of [`Stored`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Digest {
    bytes: [u8; 3],
    checksum: [u8; 4],
}

const _: () = assert!(VALUE_BYTES_MAX < 1 << 24);

impl Digest {
    /// Returns `None` if `bytes` exceeds the maximum value length.
    pub(crate) fn new(bytes: usize, checksum: u32) -> Option<Digest> {
        let [low, middle, high, ..] = bytes.to_le_bytes();
        let digest = Digest { bytes: [low, middle, high], checksum: checksum.to_le_bytes() };
        (bytes <= VALUE_BYTES_MAX).then_some(digest)
    }
}

/// A small value that is stored in memory, or the log location of a value, with its length and
/// checksum.
#[derive(Clone, Debug)]
pub(crate) enum Stored {
    /// No value: the item is a tombstone, or is being restored and has not received its value yet.
    Missing(Digest),
    /// The value's bytes. The allocation is shared with the history record of the put that wrote
    /// them.
    Inline(Digest, ThinArc<(), u8>),
    At(Digest, Location),
}

const _: () = assert!(size_of::<Stored>() == 16);

impl Stored {
    pub(crate) fn new(digest: Digest, value: ValueRef<'_>) -> Stored {
        match value {
            ValueRef::Inline(bytes) => {
                Stored::Inline(digest, ThinArc::from_header_and_slice((), bytes))
            }
            ValueRef::At(location) => Stored::At(digest, location),
        }
    }

    /// Replaces the storage of the value, keeping its length and checksum.
    pub(crate) fn set_storage(&mut self, value: ValueRef<'_>) {
        *self = Stored::new(self.digest(), value);
    }

    /// Borrows the value. A missing value appears as empty.
    pub(crate) fn to_ref(&self) -> ValueRef<'_> {
        match self {
            Stored::Missing(_) => ValueRef::Inline(&[]),
            Stored::Inline(_, bytes) => ValueRef::Inline(&bytes.slice),
            Stored::At(_, location) => ValueRef::At(*location),
        }
    }

    /// Loads an inline value into the CPU cache; see [`engine::tree::preload`].
    pub(crate) fn touch(&self) {
        if let Stored::Inline(_, bytes) = self {
            preload_bytes(bytes.heap_ptr().cast(), 2 * size_of::<usize>() + self.bytes() as usize);
        }
    }

    pub(crate) fn digest(&self) -> Digest {
        let (Stored::Missing(digest) | Stored::Inline(digest, _) | Stored::At(digest, _)) = self;
        *digest
    }

    /// Returns the length of the value, in bytes.
    pub(crate) fn bytes(&self) -> u32 {
        let [low, middle, high] = self.digest().bytes;
        u32::from_le_bytes([low, middle, high, 0])
    }

    /// Returns the heap bytes of an inline value, whose allocation starts with a reference count
    /// and a length.
    pub(crate) fn heap_bytes(&self) -> u64 {
        match self {
            Stored::Inline(..) => allocation_bytes(2 * size_of::<usize>() + self.bytes() as usize),
            Stored::Missing(_) | Stored::At(..) => 0,
        }
    }

    /// Returns the CRC-32 of the value.
    pub(crate) fn checksum(&self) -> u32 {
        u32::from_le_bytes(self.digest().checksum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_and_checksum_are_kept_up_to_the_longest_value() {
        for bytes in [0, 255, 65_537, VALUE_BYTES_MAX] {
            let value = Stored::Missing(Digest::new(bytes, 0xF1E2_D3C4).unwrap());
            assert_eq!((value.bytes() as usize, value.checksum()), (bytes, 0xF1E2_D3C4));
        }
        assert_eq!(Digest::new(VALUE_BYTES_MAX + 1, 0), None);
        assert_eq!(Digest::new(1 << 24, 0), None);
    }
}
