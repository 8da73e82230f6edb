//! Quotas, which limit the keys and bytes under a key prefix or a znode.
#![deny(clippy::indexing_slicing)]

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes, put_optional};
use crate::error::{Error, ErrorCode};

/// Precedes the position of an operation at the end of a quota error's message.
const AT_OPERATION: &str = ", at operation ";

/// The maximum number of quotas in a cluster.
pub const QUOTAS_MAX: usize = 1_000;

/// The maximum length of a quota's prefix or path, in bytes. All quotas then fit in one response.
pub const QUOTA_SCOPE_BYTES_MAX: usize = 512;

/// How the message of a quota error starts. Unlike the rest of a message, it never changes.
const EXCEEDED: &str = "quota exceeded: ";

const PREFIX: u8 = 0;
const ZNODE: u8 = 1;

/// The data that a quota limits. A scope has at most one quota.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum QuotaScope {
    /// The keys with this prefix. Their size is that of the keys and the values.
    Prefix(Bytes),
    /// The znode with this path, and its descendants. Their size is that of their data, as in
    /// ZooKeeper.
    Znode(Bytes),
}

/// The limits for one scope.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Quota {
    /// The data that is limited.
    pub scope: QuotaScope,
    /// The maximum number of keys or znodes; `None` is unlimited.
    pub keys_max: Option<u64>,
    /// The maximum size, in bytes; `None` is unlimited.
    pub bytes_max: Option<u64>,
}

/// A quota and its usage on the responding node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuotaStatus {
    /// The scope and its limits.
    pub quota: Quota,
    /// A 48-bit hash of the scope, which identifies the quota in metrics.
    pub id: u64,
    /// The number of keys or znodes.
    pub keys: u64,
    /// Their size, in bytes.
    pub bytes: u64,
    /// Whether the node is still counting, so that `keys` and `bytes` are too low.
    pub is_counting: bool,
}

impl QuotaScope {
    /// Returns the prefix or the path.
    pub fn name(&self) -> &Bytes {
        let (QuotaScope::Prefix(name) | QuotaScope::Znode(name)) = self;
        name
    }

    /// Returns `prefix` or `znode`.
    pub fn kind(&self) -> &'static str {
        match self {
            QuotaScope::Prefix(_) => "prefix",
            QuotaScope::Znode(_) => "znode",
        }
    }

    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        out.put_u8(if let QuotaScope::Prefix(_) = self { PREFIX } else { ZNODE });
        put_bytes(out, self.name());
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<QuotaScope, DecodeError> {
        match reader.u8("scope")? {
            PREFIX => reader.bytes("prefix").map(QuotaScope::Prefix),
            ZNODE => reader.bytes("path").map(QuotaScope::Znode),
            other => Err(DecodeError::BadField { field: "scope", value: other.into() }),
        }
    }
}

impl fmt::Display for QuotaScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} `{}`", self.kind(), self.name().escape_ascii())
    }
}

impl Quota {
    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        self.scope.encode_body(out);
        put_optional(out, self.keys_max, BytesMut::put_u64_le);
        put_optional(out, self.bytes_max, BytesMut::put_u64_le);
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Quota, DecodeError> {
        Ok(Quota {
            scope: QuotaScope::read(reader)?,
            keys_max: reader.optional("keys_max", |reader| reader.u64("keys_max"))?,
            bytes_max: reader.optional("bytes_max", |reader| reader.u64("bytes_max"))?,
        })
    }
}

impl QuotaStatus {
    /// Returns the ID as the label `quota` of the metrics shows it.
    pub fn label(&self) -> String {
        format!("{:012x}", self.id)
    }

    /// Returns the usage of the limit that is closest to being reached, in percent and rounded
    /// down. A limit of 0 counts as reached.
    pub fn percent_used(&self) -> u64 {
        let percent = |used: u64, max: Option<u64>| {
            max.map_or(0, |max| used.saturating_mul(100).checked_div(max).unwrap_or(100))
        };
        percent(self.keys, self.quota.keys_max).max(percent(self.bytes, self.quota.bytes_max))
    }

    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        self.quota.encode_body(out);
        for number in [self.id, self.keys, self.bytes] {
            out.put_u64_le(number);
        }
        out.put_u8(self.is_counting.into());
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<QuotaStatus, DecodeError> {
        Ok(QuotaStatus {
            quota: Quota::read(reader)?,
            id: reader.u64("id")?,
            keys: reader.u64("keys")?,
            bytes: reader.u64("bytes")?,
            is_counting: reader.bool("counting")?,
        })
    }
}

impl Error {
    /// Creates the error for a write that would exceed a quota.
    pub fn quota_exceeded(details: impl fmt::Display) -> Error {
        Error::not_done(ErrorCode::ResourceExhausted, format!("{EXCEEDED}{details}"))
    }

    /// Adds to a quota error which operation of a ZooKeeper `multi` exceeds the quota.
    #[doc(hidden)]
    #[must_use]
    pub fn with_exceeding_operation(self, position: u32) -> Error {
        Error { message: format!("{}{AT_OPERATION}{position}", self.message), ..self }
    }

    /// Returns the position from [`Error::with_exceeding_operation`].
    #[doc(hidden)]
    pub fn exceeding_operation(&self) -> Option<u32> {
        self.message.rsplit_once(AT_OPERATION)?.1.parse().ok()
    }

    /// Returns whether a quota has rejected the write. Any other
    /// [`ResourceExhausted`](ErrorCode::ResourceExhausted) concerns the whole cluster.
    pub fn is_quota_exceeded(&self) -> bool {
        self.code == ErrorCode::ResourceExhausted && self.message.starts_with(EXCEEDED)
    }
}
