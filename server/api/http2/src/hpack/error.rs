//! The errors of the decoder.

/// Why a header block cannot be decoded. The decoder is unusable afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The block ends inside a field.
    #[error("header block is truncated")]
    Truncated,
    /// An integer exceeds 32 bits.
    #[error("header block has an integer above 32 bits")]
    Integer,
    /// An index is in neither table.
    #[error("header block refers to the unknown table index {0}")]
    Index(usize),
    /// A Huffman string contains the end-of-string symbol, or has invalid padding.
    #[error("header block has an invalid Huffman code")]
    Huffman,
    /// A table size update exceeds the limit.
    #[error("header table size of {0} bytes exceeds the limit of 4096 bytes")]
    TableSize(usize),
    /// A table size update follows a field.
    #[error("header table size update follows a field")]
    LateTableSize,
    /// The decoded fields exceed the decoder's limit.
    #[error("header block expands beyond the limit of {bytes_max} bytes")]
    ListTooLarge {
        /// The decoder's limit.
        bytes_max: usize,
    },
}
