//! The frequent requests and responses of etcd's API, on borrowed bytes. The field numbers are those
//! of `server/api/etcd-api/proto`, and the tests compare each message with its `prost` type.

use std::io;

use etcd_api::client::Watch;
use etcd_api::compare::CompareTarget;
use etcd_api::event::EventType;

use super::protobuf::Value::{Delimited, Integer as Int};
use super::protobuf::{Encode, Integer, Nested, Slice, for_each_field};
use crate::targets::malformed;

/// The parts of a `KeyValue` that the load generator checks.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct KeyValue<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) mod_revision: i64,
}

/// A `RangeResponse` without its keys.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Page {
    pub(crate) revision: i64,
    /// The number of keys in the range, including those beyond the limit.
    pub(crate) count: i64,
    pub(crate) more: bool,
}

/// The result of a conditional write.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Written {
    /// Whether the key had the expected mod revision.
    pub(crate) succeeded: bool,
    /// The key's mod revision afterward, or 0 if the key does not exist.
    pub(crate) mod_revision: i64,
}

/// A `WatchResponse` of a watch that the server has not canceled.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Changes<'a> {
    pub(crate) revision: i64,
    pub(crate) watch_id: i64,
    pub(crate) created: bool,
    pub(crate) has_events: bool,
    message: &'a [u8],
}

/// An event of a watch.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Change<'a> {
    pub(crate) is_delete: bool,
    pub(crate) kv: KeyValue<'a>,
    /// The mod revision of the previous value, or 0 if the event has none.
    pub(crate) previous_revision: i64,
}

/// A `PutRequest`. `lease` is 0 for none.
pub(super) fn put(key: &[u8], value: &[u8], lease: i64) -> impl Encode {
    Slice(1, key).and(Slice(2, value)).and(Integer(3, (lease != 0).then_some(lease)))
}

/// A `RangeRequest` for one key.
pub(super) fn get(key: &[u8]) -> impl Encode {
    Slice(1, key)
}

/// A transaction that puts `key` if it has the mod revision `expected`, and otherwise reads it.
pub(crate) fn put_if(key: &[u8], expected: i64, value: &[u8], lease: i64) -> impl Encode {
    write_if(key, expected, Nested(2, put(key, value, lease)))
}

/// A transaction that deletes `key` if it has the mod revision `expected`, and otherwise reads it.
pub(crate) fn delete_if(key: &[u8], expected: i64) -> impl Encode {
    write_if(key, expected, Nested(3, Slice(1, key)))
}

fn write_if(key: &[u8], expected: i64, operation: impl Encode) -> impl Encode {
    let target = Integer(2, Some(CompareTarget::Mod as i64));
    let compare = target.and(Slice(3, key)).and(Integer(6, Some(expected)));
    Nested(1, compare).and(Nested(2, operation)).and(Nested(3, Nested(1, get(key))))
}

/// Returns the revision in the header of any response.
pub(super) fn revision(response: &[u8]) -> io::Result<i64> {
    let mut revision = None;
    for_each_field(response, |number, value| {
        if let (1, Delimited(header)) = (number, value) {
            revision = Some(header_revision(header)?);
        }
        Ok(())
    })?;
    revision.ok_or_else(|| malformed("response: it has no header"))
}

fn header_revision(header: &[u8]) -> io::Result<i64> {
    let mut revision = 0;
    for_each_field(header, |number, value| {
        if let (3, Int(value)) = (number, value) {
            revision = value;
        }
        Ok(())
    })?;
    Ok(revision)
}

impl KeyValue<'_> {
    fn decode(message: &[u8]) -> io::Result<KeyValue<'_>> {
        let mut kv = KeyValue::default();
        for_each_field(message, |number, value| {
            match (number, value) {
                (1, Delimited(key)) => kv.key = key,
                (3, Int(revision)) => kv.mod_revision = revision,
                (5, Delimited(value)) => kv.value = value,
                _ => {}
            }
            Ok(())
        })?;
        Ok(kv)
    }
}

impl Page {
    /// Decodes a `RangeResponse`, and calls `visit` with each of its keys.
    pub(crate) fn decode<'a>(
        message: &'a [u8],
        mut visit: impl FnMut(KeyValue<'a>),
    ) -> io::Result<Page> {
        let mut page = Page::default();
        for_each_field(message, |number, value| {
            match (number, value) {
                (1, Delimited(header)) => page.revision = header_revision(header)?,
                (2, Delimited(kv)) => visit(KeyValue::decode(kv)?),
                (3, Int(more)) => page.more = more != 0,
                (4, Int(count)) => page.count = count,
                _ => {}
            }
            Ok(())
        })?;
        Ok(page)
    }
}

impl Written {
    /// Decodes the response to [`put_if`] or [`delete_if`].
    pub(crate) fn decode(message: &[u8]) -> io::Result<Written> {
        let (mut revision, mut succeeded, mut operation) = (0, false, &[][..]);
        for_each_field(message, |number, value| {
            match (number, value) {
                (1, Delimited(header)) => revision = header_revision(header)?,
                (2, Int(flag)) => succeeded = flag != 0,
                (3, Delimited(response)) => operation = response,
                _ => {}
            }
            Ok(())
        })?;
        let mut mod_revision = None;
        for_each_field(operation, |number, value| {
            match (succeeded, number, value) {
                (false, 1, Delimited(range)) => {
                    let found = mod_revision.insert(0);
                    Page::decode(range, |kv| *found = kv.mod_revision)?;
                }
                (true, 2, Delimited(_put)) => mod_revision = Some(revision),
                (true, 3, Delimited(_delete)) => mod_revision = Some(0),
                _ => {}
            }
            Ok(())
        })?;
        let mod_revision =
            mod_revision.ok_or_else(|| malformed("transaction: its branch has no result"))?;
        Ok(Written { succeeded, mod_revision })
    }
}

impl<'a> Changes<'a> {
    /// Decodes a `WatchResponse`. Fails with the server's reason if it cancels the watch.
    pub(super) fn decode(message: &'a [u8]) -> io::Result<Changes<'a>> {
        let mut changes = Changes { message, ..Changes::default() };
        let (mut is_canceled, mut is_compacted, mut reason) = (false, false, &[][..]);
        for_each_field(message, |number, value| {
            match (number, value) {
                (1, Delimited(header)) => changes.revision = header_revision(header)?,
                (2, Int(id)) => changes.watch_id = id,
                (3, Int(flag)) => changes.created = flag != 0,
                (4, Int(flag)) => is_canceled = flag != 0,
                (5, Int(revision)) => is_compacted = revision != 0,
                (6, Delimited(text)) => reason = text,
                (11, Delimited(_event)) => changes.has_events = true,
                _ => {}
            }
            Ok(())
        })?;
        if is_compacted {
            Err(io::Error::other(Watch::COMPACTED))
        } else if is_canceled {
            Err(io::Error::other(format!("canceled: {}", String::from_utf8_lossy(reason))))
        } else {
            Ok(changes)
        }
    }

    /// Calls `visit` with each event.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(Change<'a>)) -> io::Result<()> {
        for_each_field(self.message, |number, value| {
            if let (11, Delimited(event)) = (number, value) {
                visit(Change::decode(event)?);
            }
            Ok(())
        })
    }
}

impl Change<'_> {
    fn decode(message: &[u8]) -> io::Result<Change<'_>> {
        let mut change = Change::default();
        for_each_field(message, |number, value| {
            match (number, value) {
                (1, Int(kind)) => change.is_delete = kind == EventType::Delete as i64,
                (2, Delimited(kv)) => change.kv = KeyValue::decode(kv)?,
                (3, Delimited(kv)) => change.previous_revision = KeyValue::decode(kv)?.mod_revision,
                _ => {}
            }
            Ok(())
        })?;
        Ok(change)
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use etcd_api::compare::TargetUnion;
    use etcd_api::response_op::Response;
    use etcd_api::{
        Compare, DeleteRangeRequest, DeleteRangeResponse, Event, PutRequest, PutResponse,
        RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest,
        TxnResponse, WatchResponse,
    };

    use super::*;

    const HEADER: Option<ResponseHeader> =
        Some(ResponseHeader { cluster_id: u64::MAX, member_id: 2, revision: 300, raft_term: 4 });
    const SEEN: KeyValue<'_> = KeyValue { key: b"k", value: b"v", mod_revision: 200 };

    fn encoded(message: &impl Encode) -> BytesMut {
        let mut out = BytesMut::new();
        message.put(&mut out);
        assert_eq!(out.len(), message.bytes());
        out
    }

    fn stored(mod_revision: i64) -> etcd_api::KeyValue {
        let (key, value) = ("k".into(), "v".into());
        etcd_api::KeyValue { key, value, mod_revision, create_revision: 5, version: 6, lease: -7 }
    }

    fn page() -> RangeResponse {
        RangeResponse { header: HEADER, kvs: vec![stored(200)], more: true, count: 9 }
    }

    #[test]
    fn requests_equal_those_of_prost() {
        let txn = |expected, write: RequestOp| TxnRequest {
            compare: vec![Compare {
                target: CompareTarget::Mod as i32,
                key: "k".into(),
                target_union: Some(TargetUnion::ModRevision(expected)),
                ..Compare::default()
            }],
            success: vec![write],
            failure: vec![RangeRequest::new("k", "").into()],
        };
        for (length, number) in [(0, 0), (127, 127), (128, 128), (20_000, -1)] {
            let value = vec![1; length];
            let write = PutRequest { lease: number, ..PutRequest::new("k", value.clone()) };
            assert_eq!(encoded(&put(b"k", &value, number)), encoded(&write));
            let update = put_if(b"k", number, &value, number);
            assert_eq!(encoded(&update), encoded(&txn(number, write.into())));
        }
        let delete = txn(3, DeleteRangeRequest::new("k", "").into());
        assert_eq!(encoded(&delete_if(b"k", 3)), encoded(&delete));
    }

    #[test]
    fn page_is_decoded_unless_a_field_is_truncated() {
        let (message, mut kvs) = (encoded(&page()), Vec::new());
        let decoded = Page::decode(&message, |kv| kvs.push(kv)).unwrap();
        assert_eq!((decoded, kvs), (Page { revision: 300, count: 9, more: true }, vec![SEEN]));
        assert_eq!(revision(&message).unwrap(), 300);
        assert!(revision(b"").is_err());
        // Only the cuts before each of the four fields leave a message.
        let valid = (0..message.len()).filter(|end| Page::decode(&message[..*end], drop).is_ok());
        assert_eq!(valid.count(), 4);
    }

    #[test]
    fn transaction_needs_the_result_of_its_branch() {
        let decode = |succeeded, response: &Response| {
            let responses = vec![ResponseOp { response: Some(response.clone()) }];
            let message = encoded(&TxnResponse { header: HEADER, succeeded, responses });
            Written::decode(&message).ok().map(|it| (it.succeeded, it.mod_revision))
        };
        let (put, read) =
            (Response::ResponsePut(PutResponse::default()), Response::ResponseRange(page()));
        assert_eq!(decode(true, &put), Some((true, 300)));
        assert_eq!(decode(false, &read), Some((false, 200)));
        let delete = Response::ResponseDeleteRange(DeleteRangeResponse::default());
        assert_eq!(decode(true, &delete), Some((true, 0)));
        let absent = Response::ResponseRange(RangeResponse::default());
        assert_eq!(decode(false, &absent), Some((false, 0)));
        assert_eq!([decode(false, &put), decode(true, &read)], [None; 2]);
    }

    #[test]
    fn events_are_decoded_and_a_canceled_watch_is_an_error() {
        let (kv, prev_kv) = (Some(stored(200)), Some(stored(100)));
        let events = vec![Event { r#type: EventType::Delete as i32, kv, prev_kv }];
        let response = WatchResponse { header: HEADER, watch_id: 8, events, ..Default::default() };
        let (message, mut events) = (encoded(&response), Vec::new());
        let changes = Changes::decode(&message).unwrap();
        changes.for_each(|change| events.push(change)).unwrap();
        assert_eq!((changes.revision, changes.watch_id, changes.has_events), (300, 8, true));
        assert_eq!(events, [Change { is_delete: true, kv: SEEN, previous_revision: 100 }]);

        let error = |response: &_| Changes::decode(&encoded(response)).unwrap_err().to_string();
        let canceled = WatchResponse { canceled: true, cancel_reason: "why".into(), ..response };
        assert_eq!(error(&canceled), "canceled: why");
        assert_eq!(error(&WatchResponse { compact_revision: 1, ..canceled }), Watch::COMPACTED);
    }
}
