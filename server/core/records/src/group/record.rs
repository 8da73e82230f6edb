//! The records of a group, their encoding, and the state that they add up to.

use std::collections::BTreeMap;
use std::ops::Deref;

use bytes::{Buf, BufMut, Bytes};

const MEMBERSHIP: u8 = 1;
const COMMITTED: u8 = 2;
const DELETED: u8 = 3;

/// The estimated memory of an offset, a member and a protocol, without their texts.
const OFFSET_BYTES: usize = 128;
const MEMBER_BYTES: usize = 512;
const PROTOCOL_BYTES: usize = 64;

/// The type in which a reader holds the texts of records.
pub trait Text: Clone + Default + Ord + Deref<Target = str> + From<String> {}

impl<T: Clone + Default + Ord + Deref<Target = str> + From<String>> Text for T {}

/// One change of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record<T> {
    /// Replaces the membership.
    Membership(Membership<T>),
    /// Sets the offsets of partitions of a topic.
    Committed(T, Vec<(i32, Offset<T>)>),
    /// Deletes the offsets of partitions of a topic.
    Deleted(T, Vec<i32>),
}

/// A generation of a group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Membership<T> {
    /// Rises with each rebalance.
    pub generation: i32,
    /// Whether the leader has sent the assignments of this generation.
    pub is_assigned: bool,
    /// The kind of the members, such as `consumer`.
    pub protocol_type: T,
    /// The protocol that was selected for this generation.
    pub protocol: T,
    /// The ID of the member that computes the assignments.
    pub leader: T,
    /// The members.
    pub members: Vec<Member<T>>,
}

/// A member of a generation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member<T> {
    /// The ID that the coordinator has assigned.
    pub id: T,
    /// The `group.instance.id` of a static member.
    pub instance: Option<T>,
    /// The client's `client.id`.
    pub client_id: T,
    /// The client's address.
    pub client_host: T,
    /// The member expires after this time without a heartbeat.
    pub session_timeout_ms: u32,
    /// How long a rebalance waits for the member.
    pub rebalance_timeout_ms: u32,
    /// The names of the member's protocols in the order of its preference, with opaque metadata.
    pub protocols: Vec<(T, Bytes)>,
    /// The opaque assignment from the leader.
    pub assignment: Bytes,
}

/// A committed offset.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offset<T> {
    /// The [ID](crate::TopicHead::id) that the topic had at the commit.
    pub topic_id: u64,
    /// The offset of the next message to consume.
    pub value: i64,
    /// The leader epoch that the client has committed, or -1.
    pub leader_epoch: i32,
    /// A text that the client has stored with the offset.
    pub metadata: T,
}

/// What the records of a group add up to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stored<T> {
    membership: Membership<T>,
    offsets: BTreeMap<T, BTreeMap<i32, Offset<T>>>,
    offset_bytes: usize,
}

impl<T: Text> Record<T> {
    /// Appends the record to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Record::Membership(membership) => {
                out.put_u8(MEMBERSHIP);
                out.put_i32_le(membership.generation);
                out.put_u8(membership.is_assigned.into());
                for text in [&membership.protocol_type, &membership.protocol, &membership.leader] {
                    put_bytes(out, text.as_bytes());
                }
                put_list(out, &membership.members, Member::encode);
            }
            Record::Committed(topic, offsets) => {
                out.put_u8(COMMITTED);
                put_bytes(out, topic.as_bytes());
                put_list(out, offsets, |(partition, offset), out| {
                    out.put_i32_le(*partition);
                    out.put_u64_le(offset.topic_id);
                    out.put_i64_le(offset.value);
                    out.put_i32_le(offset.leader_epoch);
                    put_bytes(out, offset.metadata.as_bytes());
                });
            }
            Record::Deleted(topic, partitions) => {
                out.put_u8(DELETED);
                put_bytes(out, topic.as_bytes());
                put_list(out, partitions, |partition, out| out.put_i32_le(*partition));
            }
        }
    }

    /// Decodes the record with which `input` begins, and advances past it.
    pub fn decode(input: &mut &[u8]) -> Option<Record<T>> {
        Some(match input.try_get_u8().ok()? {
            MEMBERSHIP => Record::Membership(Membership {
                generation: input.try_get_i32_le().ok()?,
                is_assigned: get_bool(input)?,
                protocol_type: get_text(input)?,
                protocol: get_text(input)?,
                leader: get_text(input)?,
                members: get_list(input, Member::decode)?,
            }),
            COMMITTED => Record::Committed(get_text(input)?, get_list(input, get_offset)?),
            DELETED => {
                Record::Deleted(get_text(input)?, get_list(input, |it| it.try_get_i32_le().ok())?)
            }
            _ => return None,
        })
    }

    /// Drops the members and the metadata of offsets.
    pub(super) fn strip(&mut self) {
        match self {
            Record::Membership(membership) => *membership = Membership::default(),
            Record::Committed(_, offsets) => {
                for (_, offset) in offsets {
                    offset.metadata = T::default();
                }
            }
            Record::Deleted(..) => {}
        }
    }
}

impl<T: Text> Member<T> {
    /// Returns the member's metadata for a protocol, if it supports that protocol.
    pub fn metadata(&self, protocol: &T) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, metadata)| metadata)
    }

    /// Returns the estimated memory, which exceeds the encoded size.
    pub fn bytes(&self) -> usize {
        let texts =
            [&self.id, &self.client_id, &self.client_host].into_iter().chain(&self.instance);
        let protocols = self.protocols.iter();
        MEMBER_BYTES
            + texts.map(|text| text.len()).sum::<usize>()
            + protocols.map(|(name, data)| PROTOCOL_BYTES + name.len() + data.len()).sum::<usize>()
            + self.assignment.len()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.id.as_bytes());
        out.put_u8(self.instance.is_some().into());
        for text in self.instance.iter().chain([&self.client_id, &self.client_host]) {
            put_bytes(out, text.as_bytes());
        }
        out.put_u32_le(self.session_timeout_ms);
        out.put_u32_le(self.rebalance_timeout_ms);
        put_list(out, &self.protocols, |(name, metadata), out| {
            put_bytes(out, name.as_bytes());
            put_bytes(out, metadata);
        });
        put_bytes(out, &self.assignment);
    }

    fn decode(input: &mut &[u8]) -> Option<Member<T>> {
        Some(Member {
            id: get_text(input)?,
            instance: if get_bool(input)? { Some(get_text(input)?) } else { None },
            client_id: get_text(input)?,
            client_host: get_text(input)?,
            session_timeout_ms: input.try_get_u32_le().ok()?,
            rebalance_timeout_ms: input.try_get_u32_le().ok()?,
            protocols: get_list(input, |input| Some((get_text(input)?, get_bytes(input)?)))?,
            assignment: get_bytes(input)?,
        })
    }
}

impl<T: Text> Offset<T> {
    /// Returns the estimated memory of this offset of `topic`, which exceeds the encoded size.
    pub fn bytes(&self, topic: &str) -> usize {
        OFFSET_BYTES + topic.len() + self.metadata.len()
    }
}

impl<T: Text> Stored<T> {
    /// Returns the current generation.
    pub fn membership(&self) -> &Membership<T> {
        &self.membership
    }

    /// Returns the committed offset of a partition.
    pub fn offset(&self, topic: &T, partition: i32) -> Option<&Offset<T>> {
        self.offsets.get(topic)?.get(&partition)
    }

    /// Iterates over the topics, each with its partitions and their offsets.
    pub fn offsets(&self) -> impl Iterator<Item = (T, Vec<(i32, Offset<T>)>)> {
        let topics = self.offsets.iter();
        topics.map(|(topic, offsets)| (topic.clone(), offsets.clone().into_iter().collect()))
    }

    /// Iterates over the offsets with their topics and partitions, from one partition on.
    pub fn offsets_from<'a>(
        &'a self,
        first: &'a T,
        partition: u32,
    ) -> impl Iterator<Item = (&'a T, u32, &'a Offset<T>)> {
        let partition = i32::try_from(partition).unwrap_or(i32::MAX);
        self.offsets.range::<T, _>(first..).flat_map(move |(topic, offsets)| {
            let offsets = offsets.range(if topic == first { partition } else { 0 }..);
            offsets.map(move |(partition, offset)| (topic, partition.cast_unsigned(), offset))
        })
    }

    /// Returns the sum of [`Offset::bytes`].
    pub fn offset_bytes(&self) -> usize {
        self.offset_bytes
    }

    /// Applies the next record.
    pub fn apply(&mut self, record: Record<T>) {
        match record {
            Record::Membership(membership) => self.membership = membership,
            Record::Committed(topic, offsets) => {
                for (partition, offset) in offsets {
                    self.offset_bytes += offset.bytes(&topic);
                    let old =
                        self.offsets.entry(topic.clone()).or_default().insert(partition, offset);
                    self.offset_bytes -= old.map_or(0, |old| old.bytes(&topic));
                }
            }
            Record::Deleted(topic, partitions) => {
                let Some(offsets) = self.offsets.get_mut(&topic) else { return };
                let removed = partitions.iter().filter_map(|partition| offsets.remove(partition));
                self.offset_bytes -= removed.map(|old| old.bytes(&topic)).sum::<usize>();
                if offsets.is_empty() {
                    self.offsets.remove(&topic);
                }
            }
        }
    }

    /// Encodes the records that add up to this state.
    pub fn snapshot(&self) -> Vec<u8> {
        let mut out = Vec::new();
        Record::Membership(self.membership.clone()).encode(&mut out);
        for (topic, offsets) in self.offsets() {
            Record::Committed(topic, offsets).encode(&mut out);
        }
        out
    }
}

fn put_length(out: &mut Vec<u8>, length: usize) {
    out.put_u32_le(length.try_into().expect("a group is smaller than 4 GiB"));
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_length(out, bytes.len());
    out.put_slice(bytes);
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&T, &mut Vec<u8>)) {
    put_length(out, items.len());
    for item in items {
        put(item, out);
    }
}

fn get_bool(input: &mut &[u8]) -> Option<bool> {
    input.try_get_u8().ok().filter(|byte| *byte <= 1).map(|byte| byte == 1)
}

fn get_bytes(input: &mut &[u8]) -> Option<Bytes> {
    let length = input.try_get_u32_le().ok()? as usize;
    input.split_off(..length).map(Bytes::copy_from_slice)
}

fn get_text<T: Text>(input: &mut &[u8]) -> Option<T> {
    String::from_utf8(get_bytes(input)?.into()).ok().map(T::from)
}

/// Allocates only for the items that are present, whatever their count claims.
fn get_list<T>(input: &mut &[u8], get: impl Fn(&mut &[u8]) -> Option<T>) -> Option<Vec<T>> {
    (0..input.try_get_u32_le().ok()?).map(|_| get(input)).collect()
}

fn get_offset<T: Text>(input: &mut &[u8]) -> Option<(i32, Offset<T>)> {
    let partition = input.try_get_i32_le().ok()?;
    let offset = Offset {
        topic_id: input.try_get_u64_le().ok()?,
        value: input.try_get_i64_le().ok()?,
        leader_epoch: input.try_get_i32_le().ok()?,
        metadata: get_text(input)?,
    };
    Some((partition, offset))
}
