//! A deterministic source of choices, driven by a seed or by fuzzer input.

use std::collections::VecDeque;

/// A source of random choices that consumes the fuzzer's input bytes first, then falls back to
/// splitmix64.
#[derive(Clone, Debug)]
pub struct Random {
    state: u64,
    bytes: VecDeque<u8>,
}

impl Random {
    pub fn new(seed: u64) -> Random {
        let state = seed.wrapping_mul(0xD134_2543_DE82_EF95) ^ 0x5851_F42D_4C95_7F2D;
        Random { state, bytes: VecDeque::new() }
    }

    /// Uses one byte of `bytes` per choice until they run out.
    pub fn of_bytes(bytes: &[u8]) -> Random {
        Random { bytes: bytes.iter().copied().collect(), ..Random::new(0) }
    }

    /// Whether all of the fuzzer's input bytes have been consumed.
    pub fn is_over(&self) -> bool {
        self.bytes.is_empty()
    }

    fn next(&mut self) -> u64 {
        if let Some(byte) = self.bytes.pop_front() {
            return u64::from(byte);
        }
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let z = (self.state ^ (self.state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// A number below `count`, which is not 0.
    pub fn below(&mut self, count: u64) -> u64 {
        self.next() % count
    }

    /// An index below `len`, which is not 0.
    pub fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).unwrap()
    }

    pub fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())]
    }
}
