//! Reads the buckets of an untrusted bbolt file in key order, with one leaf in memory at a time.
//!
//! A cursor reads no more pages than the file has, so a cycle or a shared subtree is an error
//! instead of an endless scan.
#![deny(clippy::indexing_slicing)]

use std::io::{Read, Seek, SeekFrom};
use std::vec;

use bytes::{Buf, Bytes};

use super::{
    BRANCH_PAGE, BUCKET_ELEMENT, ELEMENT_HEADER_BYTES, LEAF_PAGE, META_BYTES, META_PAGES, Meta,
    PAGE_HEADER_BYTES,
};
use crate::error::SnapshotError;

/// The page sizes that bbolt supports are the powers of two in this range.
const PAGE_BYTES: std::ops::RangeInclusive<u32> = 1 << 10..=16 << 20;
/// The size limit of a node. A leaf with several of etcd's largest values stays far below it.
const NODE_BYTES_MAX: u64 = 256 << 20;
/// The depth limit of a tree. A real tree of this depth would have more keys than any disk holds.
const DEPTH_MAX: usize = 64;

/// An open bbolt database.
pub(crate) struct Database<R> {
    file: R,
    meta: Meta,
}

/// A key and its value.
pub(crate) struct Element {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    is_bucket: bool,
}

enum Node {
    /// The page numbers of the children, in key order.
    Branch(Vec<u64>),
    Leaf(Vec<Element>),
}

/// A position in a bucket.
pub(crate) struct Cursor {
    /// For each level of the tree, the pages that are still to be visited.
    levels: Vec<vec::IntoIter<u64>>,
    leaf: vec::IntoIter<Element>,
    /// The page that `leaf` came from, for error messages.
    page: u64,
    last_key: Option<Bytes>,
    pages_read: u64,
}

impl<R: Read + Seek> Database<R> {
    /// Opens the database that occupies the first `bytes` bytes of `file`.
    pub(crate) fn open(mut file: R, bytes: u64) -> Result<Database<R>, SnapshotError> {
        let first = read_meta(&mut file, 0, bytes)?.ok_or(SnapshotError::NotASnapshot)?;
        let second = read_meta(&mut file, first.page_bytes.into(), bytes)?;
        let meta = second.filter(|second| second.transaction > first.transaction).unwrap_or(first);
        let expected = meta.pages.saturating_mul(meta.page_bytes.into());
        if expected > bytes {
            return Err(SnapshotError::Truncated { bytes, expected });
        }
        Ok(Database { file, meta })
    }

    pub(crate) fn file(&mut self) -> &mut R {
        &mut self.file
    }

    /// Returns a cursor at the start of a bucket, or `None` if the bucket does not exist.
    pub(crate) fn bucket(&mut self, name: &str) -> Result<Option<Cursor>, SnapshotError> {
        let mut buckets = Cursor::new(vec![self.meta.root], Vec::new());
        while let Some(Element { key, mut value, is_bucket }) = self.next(&mut buckets)? {
            if key != name.as_bytes() {
                continue;
            }
            let malformed =
                || SnapshotError::Page { page: buckets.page, problem: "has a malformed bucket" };
            let (true, Ok(root), Ok(_sequence)) =
                (is_bucket, value.try_get_u64_le(), value.try_get_u64_le())
            else {
                return Err(malformed());
            };
            if root != 0 {
                return Ok(Some(Cursor::new(vec![root], Vec::new())));
            }
            // Decode the bucket's only leaf from the value, because bbolt stores a small bucket
            // inline instead of on a separate page.
            return match decode_node(&value) {
                Some(Node::Leaf(elements)) => Ok(Some(Cursor::new(Vec::new(), elements))),
                Some(Node::Branch(_)) | None => Err(malformed()),
            };
        }
        Ok(None)
    }

    /// Returns the element at the cursor and advances the cursor. Returns `None` at the end of the
    /// bucket.
    pub(crate) fn next(&mut self, cursor: &mut Cursor) -> Result<Option<Element>, SnapshotError> {
        loop {
            if let Some(element) = cursor.leaf.next() {
                let last_key = cursor.last_key.replace(element.key.clone());
                if last_key.is_some_and(|last_key| last_key >= element.key) {
                    return Err(cursor.corrupt("has keys that are out of order"));
                }
                return Ok(Some(element));
            }
            let Some(level) = cursor.levels.last_mut() else { return Ok(None) };
            let Some(page) = level.next() else {
                cursor.levels.pop();
                continue;
            };
            cursor.page = page;
            match self.read_node(cursor)? {
                Node::Leaf(elements) => cursor.leaf = elements.into_iter(),
                Node::Branch(_) if cursor.levels.len() == DEPTH_MAX => {
                    return Err(cursor.corrupt("is nested too deeply"));
                }
                Node::Branch(children) => cursor.levels.push(children.into_iter()),
            }
        }
    }

    /// Reads the node that starts at `cursor.page`.
    fn read_node(&mut self, cursor: &mut Cursor) -> Result<Node, SnapshotError> {
        let (page, page_bytes) = (cursor.page, u64::from(self.meta.page_bytes));
        if !(META_PAGES..self.meta.pages).contains(&page) {
            return Err(cursor.corrupt("is outside the file"));
        }
        let mut header = [0; PAGE_HEADER_BYTES];
        self.file.seek(SeekFrom::Start(page * page_bytes))?;
        self.file.read_exact(&mut header)?;
        let mut fields = header.as_slice();
        let (number, _type_and_count) = (fields.get_u64_le(), fields.get_u32_le());
        let pages = u64::from(fields.get_u32_le()) + 1;
        if number != page || pages > self.meta.pages - page || pages * page_bytes > NODE_BYTES_MAX {
            return Err(cursor.corrupt("has an invalid header"));
        }
        cursor.pages_read += pages;
        if cursor.pages_read > self.meta.pages {
            return Err(cursor.corrupt("is referenced more than once"));
        }
        let mut node = header.to_vec();
        let rest = pages * page_bytes - PAGE_HEADER_BYTES as u64;
        self.file.by_ref().take(rest).read_to_end(&mut node)?;
        decode_node(&node.into()).ok_or_else(|| cursor.corrupt("is malformed"))
    }
}

impl Cursor {
    fn new(pages: Vec<u64>, leaf: Vec<Element>) -> Cursor {
        let (levels, leaf) = (vec![pages.into_iter()], leaf.into_iter());
        Cursor { levels, leaf, page: 0, last_key: None, pages_read: 0 }
    }

    fn corrupt(&self, problem: &'static str) -> SnapshotError {
        SnapshotError::Page { page: self.page, problem }
    }
}

/// Reads the meta page at `offset`. Returns `None` if it is invalid or lies beyond `file_bytes`.
fn read_meta(
    file: &mut (impl Read + Seek),
    offset: u64,
    file_bytes: u64,
) -> Result<Option<Meta>, SnapshotError> {
    let start = offset + PAGE_HEADER_BYTES as u64;
    if start + META_BYTES as u64 > file_bytes {
        return Ok(None);
    }
    let mut bytes = [0; META_BYTES];
    file.seek(SeekFrom::Start(start))?;
    file.read_exact(&mut bytes)?;
    let is_supported =
        |meta: &Meta| meta.page_bytes.is_power_of_two() && PAGE_BYTES.contains(&meta.page_bytes);
    Ok(Meta::decode(&bytes).filter(is_supported))
}

/// Decodes a tree node. Returns `None` if the node has an unknown type, or if an element lies
/// outside the node.
fn decode_node(node: &Bytes) -> Option<Node> {
    let mut header = node.get(size_of::<u64>()..PAGE_HEADER_BYTES)?;
    let (page_type, count) = (header.get_u16_le(), usize::from(header.get_u16_le()));
    let offsets = (0..count).map(|index| PAGE_HEADER_BYTES + index * ELEMENT_HEADER_BYTES);
    let child = |offset: usize| {
        let mut page = node.get(offset + 8..offset + ELEMENT_HEADER_BYTES)?;
        Some(page.get_u64_le())
    };
    match page_type {
        BRANCH_PAGE => offsets.map(child).collect::<Option<_>>().map(Node::Branch),
        LEAF_PAGE => {
            let elements = offsets.map(|offset| decode_element(node, offset));
            elements.collect::<Option<_>>().map(Node::Leaf)
        }
        _ => None,
    }
}

/// Decodes the leaf element whose header is at `offset`.
fn decode_element(node: &Bytes, offset: usize) -> Option<Element> {
    let mut header = node.get(offset..offset + ELEMENT_HEADER_BYTES)?;
    let is_bucket = header.get_u32_le() & BUCKET_ELEMENT != 0;
    let [distance, key_bytes, value_bytes] = [(); 3].map(|()| header.get_u32_le() as usize);
    let (key, rest) = node.get(offset..)?.get(distance..)?.split_at_checked(key_bytes)?;
    let (key, value) = (node.slice_ref(key), node.slice_ref(rest.get(..value_bytes)?));
    Some(Element { key, value, is_bucket })
}
