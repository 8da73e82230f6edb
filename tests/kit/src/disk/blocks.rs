//! The contents of a disk with a volatile write cache. This module does no I/O.

use std::collections::BTreeMap;

const BLOCK_BYTES: usize = 4096;
/// The unit that a power cut cannot tear.
const SECTOR_BYTES: usize = 512;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

type Block = Box<[u8; BLOCK_BYTES]>;

/// What a power cut does to the blocks that were written since the last flush.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// Every block is lost.
    All,
    /// Each block is kept or lost.
    Random {
        /// The seed of the choices.
        seed: u64,
        /// Whether a block can also be torn into old and new sectors.
        tears: bool,
    },
}

/// A sparse array of bytes. Blocks that have only ever held zeros take no memory.
#[derive(Default)]
pub(super) struct Blocks {
    current: BTreeMap<u64, Block>,
    /// The durable contents of each block that was written since the last flush.
    durable: BTreeMap<u64, Block>,
}

impl Blocks {
    pub(super) fn read(&self, offset: u64, length: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let (number, start, count) = locate(offset + bytes.len() as u64, length - bytes.len());
            let block = self.current.get(&number).map_or(&ZEROS, |block| block);
            bytes.extend_from_slice(&block[start..start + count]);
        }
        bytes
    }

    pub(super) fn write(&mut self, mut offset: u64, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (number, start, count) = locate(offset, bytes.len());
            let (part, rest) = bytes.split_at(count);
            if self.current.contains_key(&number) || part != &ZEROS[..count] {
                let block = self.current.entry(number).or_insert_with(|| Box::new(ZEROS));
                self.durable.entry(number).or_insert_with(|| block.clone());
                block[start..start + count].copy_from_slice(part);
            }
            (offset, bytes) = (offset + count as u64, rest);
        }
    }

    /// Returns whether all writes are durable.
    pub(super) fn is_flushed(&self) -> bool {
        self.durable.is_empty()
    }

    /// Makes all writes durable.
    pub(super) fn flush(&mut self) {
        self.durable.clear();
    }

    /// Applies `loss` to the blocks that were written since the last flush, and returns their
    /// number.
    pub(super) fn cut_power(&mut self, loss: Loss) -> u64 {
        let mut random = match loss {
            Loss::All => None,
            Loss::Random { seed, tears } => Some((fastrand::Rng::with_seed(seed), tears)),
        };
        let count = self.durable.len() as u64;
        for (number, old) in std::mem::take(&mut self.durable) {
            // One bit per sector.
            let reverted = random.as_mut().map_or(u8::MAX, |(random, tears)| {
                let torn = random.u8(..);
                [0, u8::MAX, torn][random.usize(..2 + usize::from(*tears))]
            });
            let block = self.current.get_mut(&number).expect("a written block exists");
            let sectors = block.chunks_mut(SECTOR_BYTES).zip(old.chunks(SECTOR_BYTES));
            for (_, (new, old)) in sectors.enumerate().filter(|(bit, _)| reverted & (1 << bit) != 0)
            {
                new.copy_from_slice(old);
            }
        }
        count
    }
}

/// Returns the number of the block at `offset`, the position within the block, and the number of
/// bytes up to `length` or the end of the block.
fn locate(offset: u64, length: usize) -> (u64, usize, usize) {
    let start = usize::try_from(offset % BLOCK_BYTES as u64).expect("a block is small");
    (offset / BLOCK_BYTES as u64, start, length.min(BLOCK_BYTES - start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_across_blocks_reads_back_and_zeros_overwrite_it() {
        let mut blocks = Blocks::default();
        blocks.write(0, &vec![0; 10 * BLOCK_BYTES]);
        assert!(blocks.current.is_empty());
        blocks.write(4094, b"abcd");
        assert_eq!(blocks.read(4093, 6), b"\0abcd\0");
        blocks.write(4095, b"\0\0");
        assert_eq!(blocks.read(4093, 6), b"\0a\0\0d\0");
    }

    #[test]
    fn total_loss_returns_to_the_last_flush() {
        let mut blocks = Blocks::default();
        blocks.write(4094, b"ab");
        blocks.flush();
        blocks.write(4095, b"cd");
        blocks.write(4095, b"ef");
        assert_eq!(blocks.cut_power(Loss::All), 2);
        assert_eq!(blocks.read(4094, 3), b"ab\0");
    }

    #[test]
    fn random_loss_keeps_and_drops_blocks_and_tears_them_only_on_request() {
        const BYTES: usize = 64 * BLOCK_BYTES;
        for tears in [true, false] {
            let mut blocks = Blocks::default();
            blocks.write(0, &vec![1; BYTES]);
            blocks.flush();
            blocks.write(0, &vec![2; BYTES]);
            blocks.cut_power(Loss::Random { seed: 1, tears });
            let bytes = blocks.read(0, BYTES);
            let old_and_new = |part: &[u8]| (part.contains(&1), part.contains(&2));
            let has = |size, kind| bytes.chunks(size).any(|part| old_and_new(part) == kind);
            assert!(!has(SECTOR_BYTES, (true, true)));
            assert!(has(BLOCK_BYTES, (true, false)) && has(BLOCK_BYTES, (false, true)));
            assert_eq!(has(BLOCK_BYTES, (true, true)), tears);
        }
    }
}
