//! The committed offsets of Kafka's consumer groups.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes, put_list, put_optional};
use crate::consistency::Consistency;
use crate::error::Error;
use crate::limits::Limits;
use crate::log_name::LOG_NAME_BYTES_MAX;
use crate::range::KeyRange;
use crate::validate::{check_read_range, require};

/// A read of one page of the offsets that groups have committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupScan {
    /// Whether the page may be stale.
    pub consistency: Consistency,
    /// The names of the logs whose offsets are listed.
    pub logs: KeyRange,
    /// The default for the first page, and then the previous page's [`GroupPage::next`].
    pub from: GroupPlace,
}

/// A place in the order of all offsets.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GroupPlace {
    /// The group's ID.
    pub group: Bytes,
    /// The topic's name.
    pub topic: String,
    /// The partition's number.
    pub partition: u32,
}

/// Offsets of the groups that the client may describe.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GroupPage {
    /// The offsets, sorted by group, topic and partition.
    pub offsets: Vec<GroupOffset>,
    /// The groups of which offsets are missing, because the log of the group or the record of a
    /// topic is corrupt or being restored.
    pub unreadable: Vec<Bytes>,
    /// Where the next page starts, if one follows.
    pub next: Option<GroupPlace>,
}

/// The progress of a group on one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupOffset {
    /// The group's ID.
    pub group: Bytes,
    /// The name of the partition's log.
    pub log: Bytes,
    /// The committed offset, from which the group continues.
    pub offset: u64,
    /// The partition's end offset minus the committed offset, or 0 if that is negative.
    pub lag: u64,
    /// Whether messages from the committed offset on were discarded.
    pub has_missed: bool,
    /// The age of the oldest retained message from that offset on, in milliseconds, or 0.
    pub lag_ms: u64,
}

impl GroupScan {
    pub(super) fn validate(&self, limits: &Limits) -> Result<(), Error> {
        let GroupPlace { group, topic, .. } = &self.from;
        require(group.len().max(topic.len()) <= LOG_NAME_BYTES_MAX, || {
            format!("the name of a group or a topic has at most {LOG_NAME_BYTES_MAX} bytes")
        })?;
        check_read_range(&self.logs, limits)
    }

    pub(super) fn encode_body(&self, out: &mut BytesMut) {
        self.consistency.encode_body(out);
        self.logs.encode_body(out);
        self.from.encode_body(out);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<GroupScan, DecodeError> {
        Ok(GroupScan {
            consistency: Consistency::read(reader)?,
            logs: KeyRange::read(reader)?,
            from: GroupPlace::read(reader)?,
        })
    }
}

impl GroupPlace {
    fn encode_body(&self, out: &mut BytesMut) {
        put_bytes(out, &self.group);
        put_bytes(out, self.topic.as_bytes());
        out.put_u32_le(self.partition);
    }

    fn read(reader: &mut Reader) -> Result<GroupPlace, DecodeError> {
        Ok(GroupPlace {
            group: reader.bytes("group")?,
            topic: reader.text("topic")?,
            partition: reader.u32("partition")?,
        })
    }
}

impl GroupPage {
    /// Returns an empty page, after which the first one follows.
    pub fn before_first() -> GroupPage {
        GroupPage { next: Some(GroupPlace::default()), ..GroupPage::default() }
    }

    /// Appends the next page.
    pub fn append(&mut self, page: GroupPage) {
        self.offsets.extend(page.offsets);
        self.unreadable.extend(page.unreadable);
        self.unreadable.dedup();
        self.next = page.next;
    }

    /// Returns the offsets of each log, sorted by group.
    pub fn by_log(&self) -> BTreeMap<&[u8], Vec<&GroupOffset>> {
        let mut logs = BTreeMap::<_, Vec<_>>::new();
        for offset in &self.offsets {
            logs.entry(offset.log.as_ref()).or_default().push(offset);
        }
        logs
    }

    /// Returns the size of the offsets and the unreadable groups in a frame, in bytes.
    pub fn encoded_bytes(&self) -> usize {
        let offsets = self.offsets.iter().map(|it| 33 + it.group.len() + it.log.len());
        offsets.chain(self.unreadable.iter().map(|group| 4 + group.len())).sum()
    }

    pub(super) fn encode_body(&self, out: &mut BytesMut) {
        put_optional(out, self.next.as_ref(), |out, next| next.encode_body(out));
        put_list(out, &self.unreadable, |out, group| put_bytes(out, group));
        put_list(out, &self.offsets, |out, it| {
            put_bytes(out, &it.group);
            put_bytes(out, &it.log);
            out.put_u64_le(it.offset);
            out.put_u64_le(it.lag);
            out.put_u8(u8::from(it.has_missed));
            out.put_u64_le(it.lag_ms);
        });
    }

    pub(super) fn read(reader: &mut Reader) -> Result<GroupPage, DecodeError> {
        Ok(GroupPage {
            next: reader.optional("next", GroupPlace::read)?,
            unreadable: reader.list("unreadable", |reader| reader.bytes("group"))?,
            offsets: reader.list("offsets", |reader| {
                Ok(GroupOffset {
                    group: reader.bytes("group")?,
                    log: reader.bytes("log")?,
                    offset: reader.u64("offset")?,
                    lag: reader.u64("lag")?,
                    has_missed: reader.bool("missed")?,
                    lag_ms: reader.u64("lag_ms")?,
                })
            })?,
        })
    }
}
