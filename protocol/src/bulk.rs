//! The messages of backup, import and administration tools: keys and znodes with given revisions,
//! the leases of the etcd API, leader priorities, quotas and the list of clients.

#![deny(clippy::indexing_slicing)]

use bytes::{BufMut, Bytes, BytesMut};

use crate::client_load::ClientLoad;
use crate::codec::{DecodeError, Reader, put_bytes, put_list, put_optional};
use crate::frame::{self, IfNotLeader};
use crate::kind;
use crate::quota::{Quota, QuotaScope, QuotaStatus};

/// The maximum number of changes in an [`ImportBatch`].
pub const IMPORT_CHANGES_MAX: usize = 10_000;

/// The maximum number of leases in a [`BulkResponse::Leases`].
pub const LEASE_PAGE_MAX: u32 = 10_000;

/// A request of a backup, import or administration tool.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum BulkRequest {
    /// Applies a batch of an import. Answered with [`BulkResponse::Done`].
    Import(ImportBatch),
    /// Creates a lease, unless a lease with this ID exists. Answered with [`BulkResponse::Done`].
    GrantLease {
        /// The lease ID, which must not be 0.
        id: i64,
        /// The TTL, in seconds.
        ttl_s: u64,
        /// The time until the lease expires unless it is renewed, in milliseconds. A value above
        /// the TTL counts as the TTL.
        remaining_ms: u64,
    },
    /// Ends a lease if it exists, and deletes its keys. Answered with [`BulkResponse::Done`].
    RevokeLease {
        /// The lease ID.
        id: i64,
    },
    /// Reads one page of leases, in the order of their sessions. The read is linearizable.
    Leases {
        /// The lowest session to list.
        first_session: u64,
        /// The maximum number of leases; 0 means [`LEASE_PAGE_MAX`].
        limit: u32,
    },
    /// Applies a batch of an import to the znode tree. Answered with [`BulkResponse::Done`].
    ImportTree {
        /// An import command in the encoding of `docs/internals/znode-format.md`.
        command: Bytes,
    },
    /// Sets a member's leader priority. Answered with [`BulkResponse::Done`].
    SetPriority {
        /// The member's node ID.
        node: u64,
        /// Leadership moves to the healthy voter with the highest priority. The default is 0.
        priority: u32,
    },
    /// Creates a quota, or replaces both limits of the scope's quota. Answered with
    /// [`BulkResponse::Done`].
    SetQuota(Quota),
    /// Removes the scope's quota if it has one. Answered with [`BulkResponse::Done`].
    RemoveQuota(QuotaScope),
    /// Lists the quotas. The read is linearizable. Answered with [`BulkResponse::Quotas`].
    Quotas,
    /// Lists the node's heaviest clients. Answered with [`BulkResponse::Clients`].
    Clients {
        /// The number of clients for each of recent requests, recent bytes and memory; 0 means
        /// [`HEAVIEST_CLIENTS_MAX`](crate::HEAVIEST_CLIENTS_MAX).
        limit: u32,
    },
}

/// The response to a successful [`BulkRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum BulkResponse {
    /// The request has taken effect, in this attempt or an earlier one.
    Done,
    /// One page of leases. It includes ended leases to which a readable revision may refer.
    Leases {
        /// The leases, in ascending order of their sessions.
        leases: Vec<LeaseStatus>,
        /// Whether more leases follow.
        more: bool,
    },
    /// All quotas: first those of prefixes, then those of znodes.
    Quotas(Vec<QuotaStatus>),
    /// The heaviest clients of the responding node.
    Clients(Vec<ClientLoad>),
}

/// A lease of the etcd API. The native protocol shows its keys as ephemeral keys of `session`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseStatus {
    /// The session that represents the lease. Unlike a lease ID, it is never reused.
    pub session: u64,
    /// The lease ID.
    pub id: i64,
    /// The granted TTL, in seconds.
    pub ttl_s: u64,
    /// The time until the lease expires unless it is renewed, or `None` if it has ended. For a
    /// lease with a TTL of at most 60 s, this is the whole TTL.
    pub remaining_ms: Option<u64>,
}

/// One step of an import, which copies keys with their revisions from another cluster.
///
/// Each batch creates a revision, and makes all earlier revisions unreadable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImportBatch {
    /// A random number that identifies the import.
    pub import: u64,
    /// The number of the batch within the import. It makes retries safe, because a cluster applies
    /// each number once and in order.
    pub sequence: u64,
    /// Whether the batch starts or continues the import.
    pub step: ImportStep,
    /// At most [`IMPORT_CHANGES_MAX`] changes, which are applied in order.
    pub changes: Vec<ImportChange>,
}

/// The precondition of an [`ImportBatch`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ImportStep {
    /// Starts an import. The cluster must have no keys, no locks and no unfinished import.
    Begin,
    /// Starts an import that replaces an unfinished one.
    Restart,
    /// Continues an import with the batch after the last one that was applied.
    Continue,
}

/// A change within an [`ImportBatch`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ImportChange<B = Bytes> {
    /// Stores a key with the given metadata and without an expiry.
    Put {
        /// The key.
        key: B,
        /// The value.
        value: B,
        /// The revision at which the key was created, at least 1.
        create_revision: u64,
        /// The revision of the key's last modification, at least `create_revision`.
        mod_revision: u64,
        /// The number of puts since the key was created, at least 1.
        version: u64,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: B,
    },
    /// Attaches a key to a lease, and keeps its revisions. If the lease does not exist, it counts
    /// as expired and the key is deleted.
    Attach {
        /// The key.
        key: B,
        /// The lease ID.
        lease: i64,
    },
    /// Raises the cluster's revision to at least `revision`.
    Advance {
        /// The revision of the source cluster.
        revision: u64,
    },
}

impl BulkRequest {
    /// Returns whether frames of type `kind` are decoded by [`BulkRequest::decode`].
    pub const fn has_kind(kind: u8) -> bool {
        matches!(
            kind,
            kind::IMPORT
                | kind::LEASE_GRANT
                | kind::LEASE_REVOKE
                | kind::LEASES
                | kind::IMPORT_TREE
                | kind::SET_PRIORITY
                | kind::SET_QUOTA
                | kind::REMOVE_QUOTA
                | kind::QUOTAS
                | kind::CLIENTS
        )
    }

    /// Returns the request's frame type.
    pub fn kind(&self) -> u8 {
        match self {
            BulkRequest::Import(_) => kind::IMPORT,
            BulkRequest::GrantLease { .. } => kind::LEASE_GRANT,
            BulkRequest::RevokeLease { .. } => kind::LEASE_REVOKE,
            BulkRequest::Leases { .. } => kind::LEASES,
            BulkRequest::ImportTree { .. } => kind::IMPORT_TREE,
            BulkRequest::SetPriority { .. } => kind::SET_PRIORITY,
            BulkRequest::SetQuota(_) => kind::SET_QUOTA,
            BulkRequest::RemoveQuota(_) => kind::REMOVE_QUOTA,
            BulkRequest::Quotas => kind::QUOTAS,
            BulkRequest::Clients { .. } => kind::CLIENTS,
        }
    }

    /// Appends this request to `out` as a complete frame. A follower relays it to the leader.
    pub fn encode_into(&self, request_id: u64, out: &mut BytesMut) {
        frame::encode_request(self.kind(), IfNotLeader::Relay, request_id, out, |out| match self {
            BulkRequest::Import(batch) => batch.encode_body(out),
            BulkRequest::GrantLease { id, ttl_s, remaining_ms } => {
                out.put_i64_le(*id);
                out.put_u64_le(*ttl_s);
                out.put_u64_le(*remaining_ms);
            }
            BulkRequest::RevokeLease { id } => out.put_i64_le(*id),
            BulkRequest::Leases { first_session, limit } => {
                out.put_u64_le(*first_session);
                out.put_u32_le(*limit);
            }
            BulkRequest::ImportTree { command } => put_bytes(out, command),
            BulkRequest::SetPriority { node, priority } => {
                out.put_u64_le(*node);
                out.put_u32_le(*priority);
            }
            BulkRequest::SetQuota(quota) => quota.encode_body(out),
            BulkRequest::RemoveQuota(scope) => scope.encode_body(out),
            BulkRequest::Quotas => {}
            BulkRequest::Clients { limit } => out.put_u32_le(*limit),
        });
    }

    /// Decodes a request from the body of a frame of type `kind`.
    pub fn decode(kind: u8, body: Bytes) -> Result<BulkRequest, DecodeError> {
        let mut reader = Reader::new(body);
        let request = match kind {
            kind::IMPORT => BulkRequest::Import(ImportBatch::read(&mut reader)?),
            kind::LEASE_GRANT => BulkRequest::GrantLease {
                id: read_lease_id(&mut reader)?,
                ttl_s: reader.u64("ttl_s")?,
                remaining_ms: reader.u64("remaining_ms")?,
            },
            kind::LEASE_REVOKE => BulkRequest::RevokeLease { id: read_lease_id(&mut reader)? },
            kind::IMPORT_TREE => BulkRequest::ImportTree { command: reader.bytes("command")? },
            kind::SET_PRIORITY => BulkRequest::SetPriority {
                node: reader.u64("node")?,
                priority: reader.u32("priority")?,
            },
            kind::SET_QUOTA => BulkRequest::SetQuota(Quota::read(&mut reader)?),
            kind::REMOVE_QUOTA => BulkRequest::RemoveQuota(QuotaScope::read(&mut reader)?),
            kind::QUOTAS => BulkRequest::Quotas,
            kind::CLIENTS => BulkRequest::Clients { limit: reader.u32("limit")? },
            kind::LEASES => BulkRequest::Leases {
                first_session: reader.u64("first_session")?,
                limit: reader.u32("limit")?,
            },
            _ => return Err(DecodeError::UnknownKind { kind }),
        };
        reader.finish()?;
        Ok(request)
    }
}

impl BulkResponse {
    /// Returns whether frames of type `kind` are decoded by [`BulkResponse::decode`].
    pub const fn has_kind(kind: u8) -> bool {
        matches!(kind, kind::BULK_DONE | kind::LEASE_LIST | kind::QUOTA_LIST | kind::CLIENT_LIST)
    }

    /// Returns the response's frame type.
    pub fn kind(&self) -> u8 {
        match self {
            BulkResponse::Done => kind::BULK_DONE,
            BulkResponse::Leases { .. } => kind::LEASE_LIST,
            BulkResponse::Quotas(_) => kind::QUOTA_LIST,
            BulkResponse::Clients(_) => kind::CLIENT_LIST,
        }
    }

    /// Appends this response to `out` as a complete frame.
    pub fn encode_into(&self, request_id: u64, out: &mut BytesMut) {
        frame::encode(self.kind(), request_id, out, |out| match self {
            BulkResponse::Done => {}
            BulkResponse::Leases { leases, more } => {
                out.put_u8(u8::from(*more));
                put_list(out, leases, |out, lease| lease.encode_body(out));
            }
            BulkResponse::Quotas(quotas) => put_list(out, quotas, |out, it| it.encode_body(out)),
            BulkResponse::Clients(clients) => put_list(out, clients, |out, it| it.encode_body(out)),
        });
    }

    /// Decodes a response from the body of a frame of type `kind`.
    pub fn decode(kind: u8, body: Bytes) -> Result<BulkResponse, DecodeError> {
        let mut reader = Reader::new(body);
        let response = match kind {
            kind::BULK_DONE => BulkResponse::Done,
            kind::LEASE_LIST => BulkResponse::Leases {
                more: reader.bool("more")?,
                leases: reader.list("leases", LeaseStatus::read)?,
            },
            kind::QUOTA_LIST => BulkResponse::Quotas(reader.list("quotas", QuotaStatus::read)?),
            kind::CLIENT_LIST => BulkResponse::Clients(reader.list("clients", ClientLoad::read)?),
            _ => return Err(DecodeError::UnknownKind { kind }),
        };
        reader.finish()?;
        Ok(response)
    }
}

impl LeaseStatus {
    /// Returns whether the lease has not ended.
    pub fn is_live(&self) -> bool {
        self.remaining_ms.is_some()
    }

    fn encode_body(&self, out: &mut BytesMut) {
        out.put_u64_le(self.session);
        out.put_i64_le(self.id);
        out.put_u64_le(self.ttl_s);
        put_optional(out, self.remaining_ms, BytesMut::put_u64_le);
    }

    fn read(reader: &mut Reader) -> Result<LeaseStatus, DecodeError> {
        Ok(LeaseStatus {
            session: reader.u64("session")?,
            id: read_lease_id(reader)?,
            ttl_s: reader.u64("ttl_s")?,
            remaining_ms: reader.optional("remaining_ms", |reader| reader.u64("remaining_ms"))?,
        })
    }
}

impl ImportStep {
    /// Returns the number that represents the step on the wire and in the log.
    pub fn to_byte(self) -> u8 {
        match self {
            ImportStep::Begin => 0,
            ImportStep::Restart => 1,
            ImportStep::Continue => 2,
        }
    }

    /// The inverse of [`ImportStep::to_byte`].
    pub fn from_byte(byte: u8) -> Option<ImportStep> {
        let all = [ImportStep::Begin, ImportStep::Restart, ImportStep::Continue];
        all.into_iter().find(|step| step.to_byte() == byte)
    }
}

impl ImportBatch {
    fn encode_body(&self, out: &mut BytesMut) {
        out.put_u64_le(self.import);
        out.put_u64_le(self.sequence);
        out.put_u8(self.step.to_byte());
        put_list(out, &self.changes, |out, change| change.encode_body(out));
    }

    fn read(reader: &mut Reader) -> Result<ImportBatch, DecodeError> {
        let (import, sequence) = (reader.u64("import")?, reader.u64("sequence")?);
        let step = reader.u8("step")?;
        let unknown = DecodeError::BadField { field: "step", value: step.into() };
        let step = ImportStep::from_byte(step).ok_or(unknown)?;
        let changes = reader.list("changes", ImportChange::read)?;
        Ok(ImportBatch { import, sequence, step, changes })
    }
}

const PUT: u8 = 1;
const DELETE: u8 = 2;
const ATTACH: u8 = 3;
const ADVANCE: u8 = 4;

impl ImportChange {
    /// An upper bound on the encoded size of a change without its key and value, in bytes.
    pub const OVERHEAD_BYTES: usize = 64;

    /// Borrows the change.
    pub fn to_ref(&self) -> ImportChange<&[u8]> {
        match *self {
            ImportChange::Put { ref key, ref value, create_revision, mod_revision, version } => {
                ImportChange::Put { key, value, create_revision, mod_revision, version }
            }
            ImportChange::Delete { ref key } => ImportChange::Delete { key },
            ImportChange::Attach { ref key, lease } => ImportChange::Attach { key, lease },
            ImportChange::Advance { revision } => ImportChange::Advance { revision },
        }
    }

    /// Returns an upper bound on the encoded size of the change, in bytes.
    pub fn bytes(&self) -> usize {
        let payload = match self {
            ImportChange::Put { key, value, .. } => key.len() + value.len(),
            ImportChange::Delete { key } | ImportChange::Attach { key, .. } => key.len(),
            ImportChange::Advance { .. } => 0,
        };
        ImportChange::OVERHEAD_BYTES + payload
    }

    fn encode_body(&self, out: &mut BytesMut) {
        match self {
            ImportChange::Put { key, value, create_revision, mod_revision, version } => {
                out.put_u8(PUT);
                put_bytes(out, key);
                put_bytes(out, value);
                for number in [create_revision, mod_revision, version] {
                    out.put_u64_le(*number);
                }
            }
            ImportChange::Delete { key } => {
                out.put_u8(DELETE);
                put_bytes(out, key);
            }
            ImportChange::Attach { key, lease } => {
                out.put_u8(ATTACH);
                put_bytes(out, key);
                out.put_i64_le(*lease);
            }
            ImportChange::Advance { revision } => {
                out.put_u8(ADVANCE);
                out.put_u64_le(*revision);
            }
        }
    }

    fn read(reader: &mut Reader) -> Result<ImportChange, DecodeError> {
        Ok(match reader.u8("change")? {
            PUT => ImportChange::Put {
                key: reader.bytes("key")?,
                value: reader.bytes("value")?,
                create_revision: reader.u64("create_revision")?,
                mod_revision: reader.u64("mod_revision")?,
                version: reader.u64("version")?,
            },
            DELETE => ImportChange::Delete { key: reader.bytes("key")? },
            ATTACH => {
                ImportChange::Attach { key: reader.bytes("key")?, lease: read_lease_id(reader)? }
            }
            ADVANCE => ImportChange::Advance { revision: reader.u64("revision")? },
            other => return Err(DecodeError::BadField { field: "change", value: other.into() }),
        })
    }
}

fn read_lease_id(reader: &mut Reader) -> Result<i64, DecodeError> {
    match reader.u64("lease")? {
        0 => Err(DecodeError::BadField { field: "lease", value: 0 }),
        id => Ok(id.cast_signed()),
    }
}
