//! Writes a bbolt file front to back, so that it can be streamed.
//!
//! The meta pages come first, and must state the number of pages and the root page. The writer
//! therefore reserves an upper bound on the pages that the buckets need, and puts the root in the
//! last one. The reserved pages that stay unused are free pages, about 3% of a large file.
//!
//! Buckets are written one after another, each as its leaves followed by its branches.

use std::collections::BTreeMap;
use std::mem;

use bytes::{BufMut, Bytes};

use super::{
    BRANCH_PAGE, BUCKET_ELEMENT, ELEMENT_HEADER_BYTES, LEAF_PAGE, META_PAGE, META_PAGES, Meta,
    PAGE_HEADER_BYTES,
};

const PAGE_BYTES: u32 = 4096;
/// The size of the elements at which the writer closes a leaf. Large leaves waste proportionally
/// less space in their last page. bbolt splits a large leaf on the first modification.
const LEAF_BYTES: u64 = 64 << 10;
const CHILDREN_MAX: usize = 64;

/// The size of a bucket, which the writer must know in advance.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct BucketSize {
    /// The total size of the elements, including their headers.
    bytes: u64,
    key_bytes_max: u64,
}

impl BucketSize {
    pub(crate) fn add(&mut self, key_bytes: usize, value_bytes: usize) {
        self.bytes += (ELEMENT_HEADER_BYTES + key_bytes + value_bytes) as u64;
        self.key_bytes_max = self.key_bytes_max.max(key_bytes as u64);
    }

    /// Returns an upper bound on the pages of the bucket's tree.
    fn pages_max(self) -> u64 {
        let leaves = self.bytes / LEAF_BYTES + 1;
        let (mut nodes, mut level) = (leaves, leaves);
        while level > 1 {
            level = level.div_ceil(CHILDREN_MAX as u64);
            nodes += level;
        }
        // Each node except the root has one element in its parent, and each node may leave almost
        // a whole page unused.
        let branch_bytes = (nodes - 1) * (ELEMENT_HEADER_BYTES as u64 + self.key_bytes_max);
        let bytes = self.bytes + branch_bytes + nodes * PAGE_HEADER_BYTES as u64;
        bytes / u64::from(PAGE_BYTES) + nodes
    }
}

/// A written tree node, with the information that its parent branch stores about the node.
struct Child {
    first_key: Bytes,
    page: u64,
}

pub(crate) struct Writer {
    /// The pages that the caller has not taken yet.
    output: Vec<u8>,
    next_page: u64,
    root_page: u64,
    /// The elements of the open leaf, and their size.
    leaf: Vec<(Bytes, Bytes)>,
    leaf_size: BucketSize,
    /// The closed leaves of the open bucket.
    leaves: Vec<Child>,
    /// The root page of each finished bucket.
    buckets: BTreeMap<&'static str, u64>,
}

impl Writer {
    /// Starts a database whose buckets will not exceed `sizes`.
    pub(crate) fn new(sizes: impl IntoIterator<Item = BucketSize>) -> Writer {
        let root_page = META_PAGES + sizes.into_iter().map(BucketSize::pages_max).sum::<u64>();
        let mut writer = Writer {
            output: Vec::new(),
            next_page: 0,
            root_page,
            leaf: Vec::new(),
            leaf_size: BucketSize::default(),
            leaves: Vec::new(),
            buckets: BTreeMap::new(),
        };
        for transaction in 0..META_PAGES {
            let (root, pages) = (root_page, root_page + 1);
            let meta = Meta { page_bytes: PAGE_BYTES, root, pages, transaction };
            writer.write_node(META_PAGE, 0, &meta.encode());
        }
        writer
    }

    /// The size of the whole database.
    pub(crate) fn total_bytes(&self) -> u64 {
        (self.root_page + 1) * u64::from(PAGE_BYTES)
    }

    /// The size of the pages that [`Writer::take_output`] would return.
    pub(crate) fn output_bytes(&self) -> usize {
        self.output.len()
    }

    /// Returns the pages that were written since the last call.
    pub(crate) fn take_output(&mut self) -> Bytes {
        mem::take(&mut self.output).into()
    }

    /// Appends an element to the open bucket. Keys must be pushed in ascending order.
    pub(crate) fn push(&mut self, key: Bytes, value: Bytes) {
        self.leaf_size.add(key.len(), value.len());
        self.leaf.push((key, value));
        if self.leaf_size.bytes >= LEAF_BYTES {
            self.close_leaf();
        }
    }

    /// Finishes the open bucket under `name`. The bucket holds all elements that were pushed since
    /// the previous bucket was finished.
    pub(crate) fn finish_bucket(&mut self, name: &'static str) {
        if !self.leaf.is_empty() || self.leaves.is_empty() {
            self.close_leaf();
        }
        let mut level = mem::take(&mut self.leaves);
        while level.len() > 1 {
            level = self.write_branches(&level);
        }
        assert!(self.next_page <= self.root_page, "the buckets fit the declared sizes");
        self.buckets.insert(name, level[0].page);
    }

    /// Writes the next unused page or, once all unused pages are written, the root page. Returns
    /// whether the database is complete.
    pub(crate) fn write_trailing_page(&mut self) -> bool {
        if self.next_page < self.root_page {
            self.output.put_bytes(0, PAGE_BYTES as usize);
            self.next_page += 1;
            return false;
        }
        let element = |(name, root): (&&'static str, &u64)| {
            (Bytes::from(*name), [root.to_le_bytes(), [0; 8]].concat().into())
        };
        let elements: Vec<_> = self.buckets.iter().map(element).collect();
        self.write_node(LEAF_PAGE, elements.len(), &encode_leaf(BUCKET_ELEMENT, &elements));
        assert_eq!(self.next_page, self.root_page + 1, "the list of buckets fits one page");
        true
    }

    fn close_leaf(&mut self) {
        let elements = mem::take(&mut self.leaf);
        self.leaf_size = BucketSize::default();
        let page = self.write_node(LEAF_PAGE, elements.len(), &encode_leaf(0, &elements));
        let first_key = elements.first().map_or_default(|(key, _)| key.clone());
        self.leaves.push(Child { first_key, page });
    }

    /// Writes the branch nodes above `children`. The children are spread evenly, because bbolt
    /// requires at least two children in each branch.
    fn write_branches(&mut self, children: &[Child]) -> Vec<Child> {
        let parents = children.len().div_ceil(CHILDREN_MAX);
        let start = |parent: usize| parent * children.len() / parents;
        let write = |parent: usize| {
            let children = &children[start(parent)..start(parent + 1)];
            let page = self.write_node(BRANCH_PAGE, children.len(), &encode_branch(children));
            Child { first_key: children[0].first_key.clone(), page }
        };
        (0..parents).map(write).collect()
    }

    /// Writes a node with `count` elements, and returns its first page.
    fn write_node(&mut self, page_type: u16, count: usize, body: &[u8]) -> u64 {
        let (page, bytes) = (self.next_page, PAGE_HEADER_BYTES + body.len());
        let pages = bytes.div_ceil(PAGE_BYTES as usize);
        self.output.put_u64_le(page);
        self.output.put_u16_le(page_type);
        self.output.put_u16_le(u16::try_from(count).expect("a leaf has at most 4,096 elements"));
        self.output.put_u32_le(to_u32(pages - 1));
        self.output.put_slice(body);
        self.output.put_bytes(0, pages * PAGE_BYTES as usize - bytes);
        self.next_page += pages as u64;
        page
    }
}

fn encode_leaf(flags: u32, elements: &[(Bytes, Bytes)]) -> Vec<u8> {
    let (mut out, mut key_offset) = (Vec::new(), elements.len() * ELEMENT_HEADER_BYTES);
    for (key, value) in elements {
        let distance = key_offset - out.len();
        out.put_u32_le(flags);
        for number in [distance, key.len(), value.len()] {
            out.put_u32_le(to_u32(number));
        }
        key_offset += key.len() + value.len();
    }
    for (key, value) in elements {
        out.put_slice(key);
        out.put_slice(value);
    }
    out
}

fn encode_branch(children: &[Child]) -> Vec<u8> {
    let (mut out, mut key_offset) = (Vec::new(), children.len() * ELEMENT_HEADER_BYTES);
    for Child { first_key, page } in children {
        out.put_u32_le(to_u32(key_offset - out.len()));
        out.put_u32_le(to_u32(first_key.len()));
        out.put_u64_le(*page);
        key_offset += first_key.len();
    }
    for child in children {
        out.put_slice(&child.first_key);
    }
    out
}

fn to_u32(number: usize) -> u32 {
    u32::try_from(number).expect("a node is smaller than 4 GiB")
}
