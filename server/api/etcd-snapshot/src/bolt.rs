//! The file format of bbolt, etcd's storage engine: named buckets, each a B+tree of byte strings.
//!
//! A node of a tree is one page, or several consecutive pages if it is large. It starts with a page
//! header, followed by one element header per key, followed by the keys and values.

use bytes::{Buf, BufMut};

pub(crate) mod reader;
pub(crate) mod writer;

const MAGIC: u32 = 0xED0C_DAED;
const FORMAT_VERSION: u32 = 2;
/// The freelist page number of a database that stores no freelist. bbolt then treats every
/// unreachable page as free.
const NO_FREELIST: u64 = u64::MAX;

/// A page header holds the page number, the page type, the number of elements, and the number of
/// further pages that the node occupies.
const PAGE_HEADER_BYTES: usize = 16;
const ELEMENT_HEADER_BYTES: usize = 16;
const META_BYTES: usize = 64;
/// Pages 0 and 1 are meta pages.
const META_PAGES: u64 = 2;

const BRANCH_PAGE: u16 = 1;
const LEAF_PAGE: u16 = 2;
const META_PAGE: u16 = 4;
/// Flag of a leaf element whose value describes a bucket.
const BUCKET_ELEMENT: u32 = 1;

/// The contents of a meta page, which locates the tree of buckets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Meta {
    page_bytes: u32,
    /// The root page of the tree that maps bucket names to buckets.
    root: u64,
    /// The number of pages in the database.
    pages: u64,
    /// The ID of the bbolt transaction that wrote this meta page. If both meta pages are valid, the
    /// page with the higher ID applies.
    transaction: u64,
}

impl Meta {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(META_BYTES);
        for word in [MAGIC, FORMAT_VERSION, self.page_bytes, 0] {
            out.put_u32_le(word);
        }
        for word in [self.root, 0, NO_FREELIST, self.pages, self.transaction] {
            out.put_u64_le(word);
        }
        out.put_u64_le(fnv1a(&out));
        out
    }

    /// Decodes a meta page. Returns `None` if the magic number, the version or the checksum is
    /// wrong.
    fn decode(bytes: &[u8; META_BYTES]) -> Option<Meta> {
        let (mut fields, checksum) = bytes.split_last_chunk()?;
        if fnv1a(fields) != u64::from_le_bytes(*checksum) {
            return None;
        }
        let [magic, version, page_bytes, _flags] = [(); 4].map(|()| fields.get_u32_le());
        let [root, _sequence, _freelist, pages, transaction] =
            [(); 5].map(|()| fields.get_u64_le());
        let meta = Meta { page_bytes, root, pages, transaction };
        (magic == MAGIC && version == FORMAT_VERSION).then_some(meta)
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3);
    bytes.iter().fold(0xCBF2_9CE4_8422_2325, step)
}
