//! Encodes watch events once per page, and builds responses around the shared encoding.
//!
//! Concatenated protobuf messages merge into one. A `WatchResponse` is therefore a short head with
//! the header and the watch ID, followed by bytes that are the same for all equal watches.

use bytes::Bytes;
use etcd_api::event::EventType;
use etcd_api::{KeyValue, WatchResponse};
use prost::Message;
use prost::encoding::decode_varint;
use protocol::Item;
use service::EventPage;

use crate::kv::wire::{Fields, Pair, message_bytes, number_bytes};
use crate::message::Encoded;

/// The field number of `WatchResponse::events`.
const EVENTS_FIELD: u8 = 11;

/// A borrowed `Event` message.
struct EventRef<'a> {
    kind: EventType,
    pair: Pair<'a>,
    previous: Option<Pair<'a>>,
}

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
pub(crate) fn encode(page: &EventPage, hidden_below: u64) -> Bytes {
    if page.events().first().is_some_and(|first| first.revision <= hidden_below) {
        return encode_unshared(page.events(), hidden_below);
    }
    page.encoded("etcd", |page| encode_unshared(page.events(), 0))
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

fn encode_unshared(events: &[protocol::Event], hidden_below: u64) -> Bytes {
    let events = events.iter().map(|event| EventRef::new(event, hidden_below));
    let mut out = Vec::with_capacity(events.clone().map(|it| message_bytes(it.bytes())).sum());
    events.for_each(|event| event.encode(&mut out));
    out.into()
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
    let length = decode_varint(&mut &events[1..]).expect("the length follows the event's tag");
    message_bytes(usize::try_from(length).expect("the event is in memory"))
}

impl<'a> EventRef<'a> {
    fn new(event: &'a protocol::Event, hidden_below: u64) -> EventRef<'a> {
        let key = &event.key[..];
        let pair = |item: &'a Item| {
            let Item { create_revision, mod_revision, version, session, .. } = *item;
            let (value, lease) = (&item.value[..], session.cast_signed());
            Pair { key, value, create_revision, mod_revision, version, lease }
        };
        let previous = event.previous.as_ref().filter(|_| event.revision > hidden_below).map(pair);
        let (kind, pair) = match &event.item {
            Some(item) => (EventType::Put, pair(item)),
            None => {
                (EventType::Delete, Pair { key, mod_revision: event.revision, ..Pair::default() })
            }
        };
        EventRef { kind, pair, previous }
    }

    fn bytes(&self) -> usize {
        let previous = self.previous.as_ref().map_or(0, Pair::field_bytes);
        number_bytes(self.kind as u64) + self.pair.field_bytes() + previous
    }

    /// Appends the event as an element of `WatchResponse::events`.
    fn encode(&self, out: &mut Vec<u8>) {
        let mut head = Fields::new();
        out.extend_from_slice(head.message(EVENTS_FIELD, self.bytes()).number(1, self.kind as u64));
        for (field, pair) in [(2, Some(&self.pair)), (3, self.previous.as_ref())] {
            let Some(pair) = pair else { continue };
            pair.encode(field, |pieces| pieces.iter().for_each(|it| out.extend_from_slice(it)));
        }
    }
}

#[cfg(test)]
mod tests {
    use etcd_api::Event;
    use fastrand::Rng;

    use super::*;

    #[test]
    fn events_have_the_bytes_of_the_generated_types() {
        let number = |random: &mut Rng| random.u64(..).checked_shr(random.u32(..80)).unwrap_or(0);
        let string =
            |random: &mut Rng| Bytes::from(vec![7; random.usize(..300).saturating_sub(50)]);
        for seed in 0..500 {
            let random = &mut Rng::with_seed(seed);
            let [item, previous] = [(); 2].map(|()| {
                let [create_revision, mod_revision, version, session] =
                    [(); 4].map(|()| number(random));
                let value = string(random);
                let item = Item { value, create_revision, mod_revision, version, session };
                random.bool().then_some(item)
            });
            let (revision, hidden_below, key) = (number(random), number(random), string(random));
            let event =
                protocol::Event { revision, time_ms: 0, user: String::new(), key, item, previous };
            let kind = if event.item.is_some() { EventType::Put } else { EventType::Delete };
            let previous = event.previous.as_ref().filter(|_| revision > hidden_below);
            let prev_kv = previous.map(|item| with_key(&event.key, item));
            let expected = Event { r#type: kind as i32, kv: Some(key_value(&event)), prev_kv };
            let expected = WatchResponse { events: vec![expected; 2], ..WatchResponse::default() };
            let encoded = encode_unshared(&[event.clone(), event], hidden_below);
            assert_eq!(encoded, expected.encode_to_vec(), "seed {seed}");
            assert_eq!(first_event_bytes(&encoded), encoded.len() / 2, "seed {seed}");
        }
    }
}
