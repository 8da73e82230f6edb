//! The protobuf messages of the etcd v3 API that the load generator uses.
//!
//! Names and tags follow etcd's `rpc.proto`, `kv.proto` and `v3lock.proto`. Unused fields are
//! omitted, and decoding skips them. etcd's `int64` fields are declared as `uint64`, which has the
//! same encoding and matches holdfast's types.

use bytes::Bytes;
use prost::Message;

/// The header of every response, which identifies the responding member.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    pub(super) member_id: u64,
}

/// A member's status, including the member ID of its leader.
#[derive(Clone, PartialEq, Message)]
pub(super) struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    pub(super) leader: u64,
}

/// Writes one key.
#[derive(Clone, PartialEq, Message)]
pub(super) struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) value: Bytes,
}

/// Reads `key..range_end`, or only `key` if `range_end` is empty. A `limit` of 0 means no limit.
#[derive(Clone, PartialEq, Message)]
pub(super) struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) range_end: Bytes,
    #[prost(uint64, tag = "3")]
    pub(super) limit: u64,
}

/// The keys that a range read found, and whether the limit cut the result short.
#[derive(Clone, PartialEq, Message)]
pub(super) struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pub(super) kvs: Vec<KeyValue>,
    #[prost(bool, tag = "3")]
    pub(super) more: bool,
}

/// A key and its value.
#[derive(Clone, PartialEq, Message)]
pub(super) struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) value: Bytes,
}

/// Creates a lease with a TTL in seconds.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LeaseGrantRequest {
    #[prost(uint64, tag = "1")]
    pub(super) ttl: u64,
}

/// The ID that etcd assigned to a new lease.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LeaseGrantResponse {
    #[prost(uint64, tag = "2")]
    pub(super) id: u64,
}

/// Renews a lease.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LeaseKeepAliveRequest {
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
}

/// Revokes a lease, which releases its locks.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LeaseRevokeRequest {
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
}

/// Acquires the lock `name` on behalf of a lease.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LockRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) name: Bytes,
    #[prost(uint64, tag = "2")]
    pub(super) lease: u64,
}

/// Releases the lock that is held through `key`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct UnlockRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_encode_to_golden_bytes() {
        let (key, ab) = (|| Bytes::from("k"), || Bytes::from("ab"));
        assert_eq!(LeaseGrantRequest { ttl: 300 }.encode_to_vec(), b"\x08\xac\x02");
        assert_eq!(LeaseKeepAliveRequest { id: 7 }.encode_to_vec(), b"\x08\x07");
        assert_eq!(LeaseRevokeRequest { id: 7 }.encode_to_vec(), b"\x08\x07");
        assert_eq!(PutRequest { key: key(), value: ab() }.encode_to_vec(), b"\x0a\x01k\x12\x02ab");
        let range = RangeRequest { key: key(), range_end: ab(), limit: 9 };
        assert_eq!(range.encode_to_vec(), b"\x0a\x01k\x12\x02ab\x18\x09");
        assert_eq!(LockRequest { name: key(), lease: 7 }.encode_to_vec(), b"\x0a\x01k\x10\x07");
        assert_eq!(UnlockRequest { key: key() }.encode_to_vec(), b"\x0a\x01k");
    }

    #[test]
    fn responses_decode_from_golden_bytes() {
        let status = StatusResponse::decode(&b"\x0a\x02\x10\x05\x20\x06"[..]).unwrap();
        assert_eq!((status.header.unwrap().member_id, status.leader), (5, 6));
        let range = RangeResponse::decode(&b"\x12\x07\x0a\x01k\x2a\x02ab\x18\x01"[..]).unwrap();
        assert_eq!(range.kvs, [KeyValue { key: "k".into(), value: "ab".into() }]);
        assert!(range.more);
        let lease =
            LeaseGrantResponse::decode(&b"\x10\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"[..]);
        assert_eq!(lease.unwrap().id, u64::MAX);
    }

    #[test]
    fn unknown_fields_are_skipped_and_missing_fields_are_empty() {
        // Field 1 is 300, field 2 is "ab", and field 17 is `u64::MAX`.
        let bytes = b"\x08\xac\x02\x12\x02ab\x88\x01\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
        assert_eq!(LeaseGrantRequest::decode(&bytes[..]).unwrap().ttl, 300);
        let range = RangeRequest::decode(&bytes[3..]).unwrap();
        assert_eq!(range, RangeRequest { range_end: "ab".into(), ..RangeRequest::default() });
    }

    #[test]
    fn malformed_message_is_an_error() {
        for bad in [&b"\x08"[..], b"\x12\x03ab", b"\x0f\x00", &[0xff; 11]] {
            assert!(RangeResponse::decode(bad).is_err(), "{bad:?}");
            assert!(<()>::decode(bad).is_err(), "{bad:?}");
        }
    }
}
