//! The part of a [`CheckRead`](super::Operation::CheckRead) that lets the state machine decide
//! whether a native read fits into its transaction's reply.

use bytes::{BufMut, Bytes};
use engine::bytes_reader::Cursor;
use protocol::{Filter, Order, Scan};

use super::{CHECK_READ, HAS_PAGE, Header, Operation, OperationWriter, Operations};

const PAGE_CHECK_BYTES: usize = 42;

/// Encoded [`PageTerms`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageCheck<'a>(pub(super) &'a [u8; PAGE_CHECK_BYTES]);

/// What determines the size of a read's result, apart from its range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PageTerms {
    /// The size of the reply without the items of its reads, in bytes.
    pub(crate) reserved_bytes: u32,
    /// The maximum number of items; 0 if the read needs all of them.
    pub(crate) limit: u32,
    pub(crate) filter: Filter,
    pub(crate) order: Order,
    pub(crate) keys_only: bool,
}

impl<'a> PageCheck<'a> {
    /// Takes the terms from the start of `bytes`. Returns `None` if they are malformed.
    pub(super) fn open(bytes: &'a [u8]) -> Option<PageCheck<'a>> {
        let bytes = bytes.first_chunk()?;
        PageTerms::decode(bytes).map(|_| PageCheck(bytes))
    }

    pub(crate) fn terms(self) -> PageTerms {
        PageTerms::decode(self.0).expect("the terms were checked when they were opened")
    }
}

impl PageTerms {
    fn decode(bytes: &[u8]) -> Option<PageTerms> {
        let mut reader = Cursor::new(bytes);
        let (reserved_bytes, limit) = (reader.u32()?, reader.u32()?);
        let filter = Filter {
            create_revision_min: reader.u64()?,
            create_revision_max: reader.u64()?,
            mod_revision_min: reader.u64()?,
            mod_revision_max: reader.u64()?,
        };
        let mut flag = || reader.u8().filter(|byte| *byte <= 1).map(|byte| byte == 1);
        let order = if flag()? { Order::Descending } else { Order::Ascending };
        Some(PageTerms { reserved_bytes, limit, filter, order, keys_only: flag()? })
    }
}

impl OperationWriter {
    /// Appends the check of the read with this `number`.
    pub(super) fn write_page_check(&mut self, scan: &Scan, reserved_bytes: u32, number: u32) {
        let mut bytes = [0; PAGE_CHECK_BYTES];
        let mut out = bytes.as_mut_slice();
        out.put_u32_le(reserved_bytes);
        out.put_u32_le(scan.limit);
        out.put_u64_le(scan.filter.create_revision_min);
        out.put_u64_le(scan.filter.create_revision_max);
        out.put_u64_le(scan.filter.mod_revision_min);
        out.put_u64_le(scan.filter.mod_revision_max);
        out.put_u8((scan.order == Order::Descending).into());
        out.put_u8(scan.keys_only.into());
        let (start, end) = (&scan.range.start, scan.range.end.as_deref());
        let page = Some(PageCheck(&bytes));
        self.write(&Operation::CheckRead { start, end, revision: 0, page, number });
    }

    fn write_without_page_checks(&mut self, operations: Operations<'_>) {
        for operation in operations.iter().map(|placed| placed.operation) {
            if let Operation::If { conditions, then, otherwise } = operation {
                self.write_if(
                    |writer| writer.write_without_page_checks(conditions),
                    |writer| writer.write_without_page_checks(then),
                    |writer| writer.write_without_page_checks(otherwise),
                );
            } else if !matches!(operation, Operation::CheckRead { page: Some(_), .. }) {
                self.write(&operation);
            }
        }
    }
}

impl Operations<'_> {
    /// Returns the operations as they are encoded below the feature level of page checks, or `None`
    /// if they have no such check.
    pub(crate) fn without_page_checks(self) -> Option<Bytes> {
        self.headers().any(|(header, _)| header.has_page_check()).then(|| {
            let mut writer = OperationWriter::default();
            writer.write_without_page_checks(self);
            writer.finish()
        })
    }
}

impl Header {
    pub(super) fn has_page_check(self) -> bool {
        self.kind == CHECK_READ && self.variant & HAS_PAGE != 0
    }
}
