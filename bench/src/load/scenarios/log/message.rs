//! Numbered messages, which take a few nanoseconds to create and to verify.
//!
//! A message is its number, a hash of the number, and a filler that is the same in all messages.

/// The size of the number and its hash.
const HEADER_BYTES: usize = 16;

/// Creates and verifies messages of one size.
pub(super) struct Template(Vec<u8>);

impl Template {
    /// Requires: `bytes` is at least 16.
    pub(super) fn new(bytes: u32) -> Template {
        let message: Vec<u8> = (0..bytes).map(|at| hash(at.into()).to_le_bytes()[7]).collect();
        assert!(message.len() >= HEADER_BYTES);
        Template(message)
    }

    /// Returns the message with this number.
    pub(super) fn message(&mut self, number: u64) -> &[u8] {
        self.0[..8].copy_from_slice(&number.to_le_bytes());
        self.0[8..HEADER_BYTES].copy_from_slice(&hash(number).to_le_bytes());
        &self.0
    }

    /// Returns the number of a message, or `None` if any byte is wrong.
    pub(super) fn number(&self, message: &[u8]) -> Option<u64> {
        let (number, rest) = message.split_first_chunk()?;
        let (check, filler) = rest.split_first_chunk()?;
        let (number, expected) = (u64::from_le_bytes(*number), &self.0[HEADER_BYTES..]);
        // Comparing two empty slices would still call `memcmp`.
        let is_filled = if expected.is_empty() { filler.is_empty() } else { filler == expected };
        (is_filled && u64::from_le_bytes(*check) == hash(number)).then_some(number)
    }
}

/// A bijection that does not map zero to zero.
fn hash(number: u64) -> u64 {
    (!number).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_changed_missing_or_added_byte_is_detected() {
        for bytes in [16, 40] {
            let mut template = Template::new(bytes);
            let message = template.message(7).to_vec();
            assert_eq!(template.number(&message), Some(7));
            for at in 0..message.len() {
                let mut changed = message.clone();
                changed[at] ^= 1;
                assert_eq!(template.number(&changed), None);
                assert_eq!(template.number(&message[..at]), None);
            }
            assert_eq!(template.number(&[&message[..], &[0]].concat()), None);
        }
    }
}
