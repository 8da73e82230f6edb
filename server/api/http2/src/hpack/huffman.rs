//! The Huffman code of HPACK (RFC 7541, section 5.2 and appendix B).
//!
//! The code is canonical: codes ascend with their length, and then with their symbol. All tables
//! therefore follow from the lengths, and are computed at compile time.

use bytes::{BufMut, BytesMut};

use super::error::Error;

/// The 256 bytes and the end-of-string symbol.
const SYMBOLS: usize = 257;
const CODE_BITS_MAX: usize = 30;

/// The length of each symbol's code, in bits.
#[rustfmt::skip]
const LENGTHS: [u8; SYMBOLS] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28,
    28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
     6, 10, 10, 12, 13,  6,  8, 11, 10, 10,  8, 11,  8,  6,  6,  6,
     5,  5,  5,  6,  6,  6,  6,  6,  6,  6,  7,  8, 15,  6, 12, 10,
    13,  6,  7,  7,  7,  7,  7,  7,  7,  7,  7,  7,  7,  7,  7,  7,
     7,  7,  7,  7,  7,  7,  7,  7,  8,  7,  8, 13, 19, 13, 14,  6,
    15,  5,  6,  5,  6,  5,  6,  6,  6,  5,  7,  7,  6,  6,  6,  5,
     6,  7,  6,  5,  5,  6,  7,  7,  7,  7,  7, 15, 11, 14, 13, 28,
    20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23,
    24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23,
    21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25,
    19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
    20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23,
    26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
    30,
];

static TABLES: Tables = Tables::new();

struct Tables {
    /// The code of each symbol.
    codes: [u32; SYMBOLS],
    /// The symbols in the order of their codes.
    symbols: [u16; SYMBOLS],
    /// For each length, the first code that is too large for it, and the position in `symbols`
    /// after its last symbol.
    ends: [(u32, u16); CODE_BITS_MAX + 1],
    /// For the next 8 bits of input, the symbol and its length, or length 0 for a longer code.
    short: [(u16, u8); 256],
}

impl Tables {
    const fn new() -> Tables {
        let mut tables = Tables {
            codes: [0; SYMBOLS],
            symbols: [0; SYMBOLS],
            ends: [(0, 0); CODE_BITS_MAX + 1],
            short: [(0, 0); 256],
        };
        let (mut code, mut position, mut length) = (0_u32, 0_u16, 1_u8);
        while length as usize <= CODE_BITS_MAX {
            code <<= 1;
            let mut symbol = 0_u16;
            while (symbol as usize) < SYMBOLS {
                if LENGTHS[symbol as usize] == length {
                    tables.codes[symbol as usize] = code;
                    tables.symbols[position as usize] = symbol;
                    let mut suffix = 0;
                    while length <= 8 && suffix < 1 << (8 - length) {
                        tables.short[(code << (8 - length) | suffix) as usize] = (symbol, length);
                        suffix += 1;
                    }
                    code += 1;
                    position += 1;
                }
                symbol += 1;
            }
            tables.ends[length as usize] = (code, position);
            length += 1;
        }
        assert!(code == 1 << CODE_BITS_MAX, "every bit string must begin with a code");
        tables
    }

    /// The symbol whose code is in the highest bits of `bits`, and the length of that code.
    fn lookup(&self, bits: u64) -> (u16, usize) {
        let (symbol, length) = self.short[(bits >> 56) as usize];
        if length != 0 {
            return (symbol, length.into());
        }
        let high = (bits >> 32) as u32;
        let found = (9..=CODE_BITS_MAX).find_map(|length| {
            let (code, (code_end, position_end)) = (high >> (32 - length), self.ends[length]);
            let position = || usize::from(position_end) - (code_end - code) as usize;
            (code < code_end).then(|| (self.symbols[position()], length))
        });
        found.expect("every bit string begins with a code")
    }
}

/// The number of bytes that [`encode`] appends.
pub(super) fn encoded_bytes(text: &[u8]) -> usize {
    text.iter().map(|byte| usize::from(LENGTHS[usize::from(*byte)])).sum::<usize>().div_ceil(8)
}

#[expect(clippy::cast_possible_truncation, reason = "each cast selects one byte")]
pub(super) fn encode(text: &[u8], out: &mut BytesMut) {
    // The lowest `count` bits of `bits` are not yet written.
    let (mut bits, mut count) = (0_u64, 0);
    for symbol in text.iter().map(|byte| usize::from(*byte)) {
        bits = bits << LENGTHS[symbol] | u64::from(TABLES.codes[symbol]);
        count += LENGTHS[symbol];
        while count >= 8 {
            count -= 8;
            out.put_u8((bits >> count) as u8);
        }
    }
    if count > 0 {
        out.put_u8((bits << (8 - count)) as u8 | 0xff >> count);
    }
}

/// Appends the decoded text, which is at most 8/5 as long as `encoded`.
pub(super) fn decode(encoded: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
    let mut input = encoded.iter();
    // The highest `count` bits of `bits` are not yet decoded, and the other bits are 0.
    let (mut bits, mut count) = (0_u64, 0);
    loop {
        while count < CODE_BITS_MAX
            && let Some(byte) = input.next()
        {
            bits |= u64::from(*byte) << (56 - count);
            count += 8;
        }
        let (symbol, length) = TABLES.lookup(bits);
        if length > count {
            let is_padding = count < 8 && bits.leading_ones() as usize == count;
            return if is_padding { Ok(()) } else { Err(Error::Huffman) };
        }
        // Only the end-of-string symbol exceeds a byte.
        out.push(u8::try_from(symbol).map_err(|_| Error::Huffman)?);
        bits <<= length;
        count -= length;
    }
}
