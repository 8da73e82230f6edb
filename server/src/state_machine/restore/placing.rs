//! Long values of a peer's snapshot on their way into this node's segments of values.
//!
//! They are collected into batches. What comes after an item whose value has no place yet waits with it, so that everything
//! is added in the order in which it came.

use super::super::history::Stamp;
use super::super::item::{INLINE_BYTES_MAX, Item};
use super::super::key::Key;
use super::super::snapshot::records::{Framing, Kind};
use super::super::value::ValueRef;
use super::arrived::Arrived;
use super::items::DecodedItem;
use engine::{Location, ValueBatch, value_footprint};
use std::collections::VecDeque;

pub(super) struct Placing {
    batch_bytes_max: usize,
    /// The batch that is being filled, and its number.
    batch: ValueBatch,
    number: u64,
    /// Full batches that the driver has not taken.
    pub(super) full: VecDeque<ValueBatch>,
    /// How many batches have a place.
    placed: u64,
    /// Records in order, from the first whose value has no place on.
    waiting: VecDeque<Waiting>,
    pub(super) arrived: Arrived,
    /// The bytes that come now are those that had arrived before a restart.
    pub(super) is_resuming: bool,
}

/// What has its place, or needs none.
pub(super) enum Ready {
    Item(Kind, Key, Item),
    /// The changes that follow were made then, and by this user.
    Stamp(Stamp),
}

struct Waiting {
    ready: Ready,
    /// The batch that holds its value, and where in it.
    value: Option<(u64, usize)>,
}

impl Placing {
    pub(super) fn new(batch_bytes_max: usize) -> Placing {
        Placing {
            batch_bytes_max,
            batch: ValueBatch::default(),
            number: 0,
            full: VecDeque::new(),
            placed: 0,
            waiting: VecDeque::new(),
            arrived: Arrived::default(),
            is_resuming: false,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.waiting.is_empty()
    }

    /// An item; a long value of it goes into a batch.
    pub(super) fn add(&mut self, kind: Kind, decoded: DecodedItem<'_>) {
        let DecodedItem { key, item, value } = decoded;
        let checksum = item.value.checksum();
        let is_long = value.len() > INLINE_BYTES_MAX;
        let value = is_long.then(|| self.add_value(key, value, checksum));
        self.waiting.push_back(Waiting { ready: Ready::Item(kind, Key::new(key), item), value });
    }

    pub(super) fn add_stamp(&mut self, stamp: Stamp) {
        self.waiting.push_back(Waiting { ready: Ready::Stamp(stamp), value: None });
    }

    /// The number of its batch, and where its key starts in that.
    fn add_value(&mut self, key: &[u8], value: &[u8], checksum: u32) -> (u64, usize) {
        let bytes = value_footprint(key.len(), value.len());
        if self.batch.len() + bytes > self.batch_bytes_max {
            self.end_batch();
        }
        (self.number, self.batch.push(key, value, checksum))
    }

    pub(super) fn end_batch(&mut self) {
        if !self.batch.is_empty() {
            self.full.push_back(std::mem::take(&mut self.batch));
            self.number += 1;
        }
    }

    /// The values of the oldest batch without a place lie from here on.
    pub(super) fn give_place(&mut self, place: Location) {
        for waiting in &mut self.waiting {
            if let Some((number, start)) = waiting.value
                && number == self.placed
                && let Ready::Item(_, _, item) = &mut waiting.ready
            {
                item.value.place(ValueRef::At(place.plus(start)));
                waiting.value = None;
            }
        }
        self.placed += 1;
    }

    /// The next of those that need no place any more.
    pub(super) fn next(&mut self, framing: Framing) -> Option<Ready> {
        let waiting = self.waiting.pop_front_if(|waiting| waiting.value.is_none())?;
        match &waiting.ready {
            Ready::Item(kind, key, item) => {
                self.arrived.add_item(framing, *kind, key.as_slice(), item);
            }
            Ready::Stamp(stamp) => self.arrived.add_stamp(framing, *stamp),
        }
        Some(waiting.ready)
    }
}
