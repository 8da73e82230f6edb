//! Encodes watch events once per page, and builds responses around the shared encoding.
//!
//! Concatenated protobuf messages merge into one. A `WatchResponse` is therefore a short head with
//! the header and the watch ID, followed by bytes that are the same for all equal watches.

use bytes::{Bytes, BytesMut};
use etcd_api::event::EventType;
use etcd_api::{Event, KeyValue, WatchResponse};
use prost::Message;
use prost::encoding::{decode_varint, encoded_len_varint, key_len, message};
use protocol::Item;
use service::EventPage;

use crate::message::Encoded;

/// The field number of `WatchResponse::events`.
const EVENTS_FIELD: u32 = 11;

/// Returns the key-value pair of an event. For a delete, the pair has only the key and the
/// revision.
pub(crate) fn key_value(event: &protocol::Event) -> KeyValue {
    let deleted = || KeyValue {
        key: event.key.clone(),
        mod_revision: event.revision.cast_signed(),
        ..KeyValue::default()
    };
    event.item.as_ref().map_or_else(deleted, |item| with_key(&event.key, item))
}

/// Encodes the events of a page as the `events` field of a response. As in etcd, events up to the
/// compacted revision `hidden_below` have no previous value.
pub(super) fn encode(page: &EventPage, hidden_below: u64) -> Bytes {
    if page.events().first().is_some_and(|first| first.revision <= hidden_below) {
        return encode_unshared(page, hidden_below);
    }
    page.encoded("etcd", |page| encode_unshared(page, 0))
}

/// Builds a response from its other fields and its encoded events.
pub(super) fn response(head: &WatchResponse, mut events: Vec<Bytes>) -> Encoded<WatchResponse> {
    events.insert(0, head.encode_to_vec().into());
    Encoded::new(events)
}

/// Like [`response`], but splits the events over responses that are each smaller than `bytes_max`
/// or have a single event.
pub(super) fn fragments(
    mut head: WatchResponse,
    events: Vec<Bytes>,
    bytes_max: usize,
) -> Vec<Encoded<WatchResponse>> {
    if head.encoded_len() + events.iter().map(Bytes::len).sum::<usize>() < bytes_max {
        return vec![response(&head, events)];
    }
    head.fragment = true;
    let room = bytes_max.saturating_sub(head.encoded_len());
    let (mut fragments, mut pieces, mut bytes) = (Vec::new(), Vec::new(), 0);
    for mut rest in events {
        // The length of the start of `rest` that belongs to the current fragment.
        let mut taken = 0;
        while taken < rest.len() {
            let event_bytes = first_event_bytes(&rest[taken..]);
            if bytes > 0 && bytes + event_bytes >= room {
                pieces.push(rest.split_to(taken));
                fragments.push(response(&head, std::mem::take(&mut pieces)));
                (bytes, taken) = (0, 0);
            }
            bytes += event_bytes;
            taken += event_bytes;
        }
        pieces.push(rest);
    }
    head.fragment = false;
    fragments.push(response(&head, pieces));
    fragments
}

fn encode_unshared(page: &EventPage, hidden_below: u64) -> Bytes {
    let translate = |event: &protocol::Event| {
        let kind = if event.item.is_some() { EventType::Put } else { EventType::Delete };
        let previous = event.previous.as_ref().filter(|_| event.revision > hidden_below);
        let prev_kv = previous.map(|item| with_key(&event.key, item));
        Event { r#type: kind as i32, kv: Some(key_value(event)), prev_kv }
    };
    let events: Vec<Event> = page.events().iter().map(translate).collect();
    let mut out = BytesMut::with_capacity(message::encoded_len_repeated(EVENTS_FIELD, &events));
    message::encode_repeated(EVENTS_FIELD, &events, &mut out);
    out.freeze()
}

fn with_key(key: &Bytes, item: &Item) -> KeyValue {
    KeyValue {
        key: key.clone(),
        create_revision: item.create_revision.cast_signed(),
        mod_revision: item.mod_revision.cast_signed(),
        version: item.version.cast_signed(),
        value: item.value.clone(),
        lease: item.session.cast_signed(),
    }
}

/// Returns the length of the first event in bytes that [`encode`] has produced.
fn first_event_bytes(events: &[u8]) -> usize {
    let tag_bytes = key_len(EVENTS_FIELD);
    let length = decode_varint(&mut &events[tag_bytes..]).expect("an event starts with its length");
    tag_bytes
        + encoded_len_varint(length)
        + usize::try_from(length).expect("the event is in memory")
}
