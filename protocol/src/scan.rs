//! Range scans with a revision, a sort order and filters.

#![deny(clippy::indexing_slicing)]

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Reader};
use crate::consistency::Consistency;
use crate::error::Error;
use crate::range::KeyRange;
use crate::validate::require;

/// The sort order of the keys.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Order {
    /// Ascending byte order.
    #[default]
    Ascending,
    /// Descending byte order.
    Descending,
}

/// A filter on the revisions of keys. All bounds are inclusive, and 0 means no bound.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Filter {
    /// The minimum creation revision.
    pub create_revision_min: u64,
    /// The maximum creation revision.
    pub create_revision_max: u64,
    /// The minimum modification revision.
    pub mod_revision_min: u64,
    /// The maximum modification revision.
    pub mod_revision_max: u64,
}

/// A paginated read of a key range.
///
/// ```
/// use holdfast_protocol::{KeyRange, Order, Scan};
///
/// let newest_jobs = Scan {
///     order: Order::Descending,
///     limit: 10,
///     ..Scan::new(KeyRange::prefix("jobs/"))
/// };
/// ```
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Scan {
    /// The consistency level of the read.
    pub consistency: Consistency,
    /// The revision to read at; 0 means the latest.
    pub revision: u64,
    /// The range of keys to read.
    pub range: KeyRange,
    /// The sort order of the keys.
    pub order: Order,
    /// The maximum number of items in the page; 0 for as many as fit.
    pub limit: u32,
    /// Whether to return empty values instead of the stored ones.
    pub keys_only: bool,
    /// A filter on the keys' creation and modification revisions.
    pub filter: Filter,
}

impl Scan {
    /// Creates a linearizable scan of the latest keys and values in `range`, in ascending order.
    #[must_use]
    pub fn new(range: KeyRange) -> Scan {
        Scan {
            consistency: Consistency::Linearizable,
            revision: 0,
            range,
            order: Order::Ascending,
            limit: 0,
            keys_only: false,
            filter: Filter::default(),
        }
    }

    /// Returns the scan for the next page, given the previous page's `revision` and last `key`. The
    /// next page is read at the same revision.
    #[must_use]
    pub fn after_page(&self, revision: u64, key: &[u8]) -> Scan {
        let range = match self.order {
            Order::Ascending => self.range.after(key),
            Order::Descending => self.range.before(key),
        };
        Scan { revision, range, ..self.clone() }
    }

    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        self.consistency.encode_body(out);
        out.put_u64_le(self.revision);
        self.range.encode_body(out);
        out.put_u8(match self.order {
            Order::Ascending => 0,
            Order::Descending => 1,
        });
        out.put_u32_le(self.limit);
        out.put_u8(u8::from(self.keys_only));
        self.filter.encode_body(out);
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Scan, DecodeError> {
        Ok(Scan {
            consistency: Consistency::read(reader)?,
            revision: reader.u64("revision")?,
            range: KeyRange::read(reader)?,
            order: Order::read(reader)?,
            limit: reader.u32("limit")?,
            keys_only: reader.bool("keys_only")?,
            filter: Filter::read(reader)?,
        })
    }
}

impl Order {
    fn read(reader: &mut Reader) -> Result<Order, DecodeError> {
        match reader.u8("order")? {
            0 => Ok(Order::Ascending),
            1 => Ok(Order::Descending),
            value => Err(DecodeError::BadField { field: "order", value: u64::from(value) }),
        }
    }
}

impl Filter {
    /// Returns whether a key with these revisions passes the filter.
    pub fn contains(&self, create_revision: u64, mod_revision: u64) -> bool {
        let is_within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
        is_within(create_revision, self.create_revision_min, self.create_revision_max)
            && is_within(mod_revision, self.mod_revision_min, self.mod_revision_max)
    }

    /// Rejects a filter whose minimum exceeds its maximum.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        for (field, min, max) in [
            ("create_revision", self.create_revision_min, self.create_revision_max),
            ("mod_revision", self.mod_revision_min, self.mod_revision_max),
        ] {
            require(max == 0 || min <= max, || {
                format!("{field}_min {min} is above {field}_max {max}")
            })?;
        }
        Ok(())
    }

    fn encode_body(&self, out: &mut BytesMut) {
        out.put_u64_le(self.create_revision_min);
        out.put_u64_le(self.create_revision_max);
        out.put_u64_le(self.mod_revision_min);
        out.put_u64_le(self.mod_revision_max);
    }

    fn read(reader: &mut Reader) -> Result<Filter, DecodeError> {
        Ok(Filter {
            create_revision_min: reader.u64("create_revision_min")?,
            create_revision_max: reader.u64("create_revision_max")?,
            mod_revision_min: reader.u64("mod_revision_min")?,
            mod_revision_max: reader.u64("mod_revision_max")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_filter_matches_all_and_bounds_are_inclusive() {
        assert!(Filter::default().contains(1, u64::MAX));
        let filter = Filter { create_revision_max: 5, mod_revision_min: 7, ..Filter::default() };
        assert!(filter.contains(5, 7));
        assert!(!filter.contains(6, 7));
        assert!(!filter.contains(5, 6));
    }

    #[test]
    fn next_page_keeps_order_and_revision() {
        let scan = Scan::new(KeyRange::between("a", "f"));
        let next = scan.after_page(9, b"c");
        assert_eq!((next.revision, next.range), (9, KeyRange::between(&b"c\0"[..], "f")));
        let next = Scan { order: Order::Descending, ..scan }.after_page(9, b"c");
        assert_eq!((next.revision, next.range), (9, KeyRange::between("a", "c")));
    }
}
