//! SHA-256 (FIPS 180-4), by which the lists name values.
#![expect(clippy::big_endian_bytes, reason = "so the standard has it")]

use std::fmt::Write;

/// The first 32 bits of the fractional parts of `root`s of the first primes.
fn constants<const N: usize>(root: fn(f64) -> f64) -> [u32; N] {
    let is_prime = |number: &u32| (2..*number).all(|divisor| !number.is_multiple_of(divisor));
    let mut primes = (2..).filter(is_prime);
    std::array::from_fn(|_| {
        let root = root(f64::from(primes.next().expect("there are enough")));
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "below 2^32")]
        let bits = (root.fract() * 4_294_967_296.0) as u32;
        bits
    })
}

/// The digest in hexadecimal digits.
pub(crate) fn sha256(message: &[u8]) -> String {
    let rounds: [u32; 64] = constants(f64::cbrt);
    let mut state: [u32; 8] = constants(f64::sqrt);
    let mut padded = message.to_vec();
    padded.push(0x80);
    padded.resize((padded.len() + 8).next_multiple_of(64) - 8, 0);
    let bits = (message.len() as u64 * 8).to_be_bytes();
    padded.extend_from_slice(&bits);
    let (blocks, _) = padded.as_chunks::<64>();
    for block in blocks {
        compress(&mut state, block, &rounds);
    }
    state.iter().fold(String::new(), |mut text, word| {
        write!(text, "{word:08x}").expect("writing to a string cannot fail");
        text
    })
}

#[expect(clippy::many_single_char_names, reason = "so the standard has them")]
fn compress(state: &mut [u32; 8], block: &[u8; 64], rounds: &[u32; 64]) {
    let mut words = [0_u32; 64];
    let (bytes, _) = block.as_chunks::<4>();
    for (word, bytes) in words.iter_mut().zip(bytes) {
        *word = u32::from_be_bytes(*bytes);
    }
    for at in 16..64 {
        let (early, late) = (words[at - 15], words[at - 2]);
        let early = early.rotate_right(7) ^ early.rotate_right(18) ^ (early >> 3);
        let late = late.rotate_right(17) ^ late.rotate_right(19) ^ (late >> 10);
        let others = words[at - 16].wrapping_add(words[at - 7]);
        words[at] = early.wrapping_add(late).wrapping_add(others);
    }
    // The standard's a to h.
    let mut letters = *state;
    for (round, word) in rounds.iter().zip(words) {
        let [a, b, c, _, e, f, g, last] = letters;
        let choice = (e & f) ^ (!e & g);
        let majority = (a & b) ^ (a & c) ^ (b & c);
        let sum_of_e = e.rotate_right(6) ^ e.rotate_right(11) ^ e.rotate_right(25);
        let sum_of_a = a.rotate_right(2) ^ a.rotate_right(13) ^ a.rotate_right(22);
        let mixed = [sum_of_e, choice, *round, word].into_iter().fold(last, u32::wrapping_add);
        letters.rotate_right(1);
        letters[4] = letters[4].wrapping_add(mixed);
        letters[0] = mixed.wrapping_add(sum_of_a).wrapping_add(majority);
    }
    for (old, new) in state.iter_mut().zip(letters) {
        *old = old.wrapping_add(new);
    }
}

#[test]
fn digest_of_abc_is_that_of_the_standard() {
    let expected = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    assert_eq!(sha256(b"abc"), expected);
}
