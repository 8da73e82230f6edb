//! The decoded logs of groups and of topics' records, and one node's cache of them.
//!
//! A log is only appended to and trimmed while it has one ID, so a cached entry never becomes wrong.
//! It only lacks the later messages.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use protocol::{Batch, BatchError, Error};
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use records::TopicHead;
use records::group::{Part, Replay};
use state::{BatchInfo, LogView, ValueContent};

use crate::read::log_page::corrupt;

/// The limit of the cache, which has room for about 200,000 offsets.
const CACHE_BYTES_MAX: u64 = 32 << 20;
/// The memory of an entry, apart from its name and its offsets.
const ENTRY_BYTES: usize = 512;
/// No coordinator lets a group grow this large, but a native client with `write` on its log could.
const GROUP_BYTES_MAX: usize = 48 << 20;

/// The logs that this node has decoded, by name.
#[derive(Clone, Debug)]
pub(crate) struct GroupCache(Arc<Mutex<Cache<Bytes, Arc<Decoded>, ByBytes>>>);

/// What a log describes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Group,
    Topic,
}

/// What the messages of a log below some position add up to.
#[derive(Clone, Debug)]
pub(super) struct Decoded {
    name: Bytes,
    id: u64,
    /// The position from which the log was decoded.
    first: u64,
    /// The position from which the decoding continues.
    next: u64,
    content: Content,
}

/// `None` stands for malformed messages.
#[derive(Clone, Debug)]
enum Content {
    Group(Option<Replay<String>>),
    Topic(Option<TopicHead>),
}

#[derive(Clone, Copy, Debug)]
struct ByBytes;

impl GroupCache {
    pub(super) fn get(&self, name: &[u8]) -> Option<Arc<Decoded>> {
        self.0.lock().get(name).cloned()
    }

    /// Decodes the next values of `log`, and caches the result.
    pub(super) fn extend(
        &self,
        mut log: Arc<Decoded>,
        values: &[(ValueContent, Bytes)],
    ) -> Result<Arc<Decoded>, Error> {
        // Without the cache's reference, the offsets usually need no copy.
        self.0.lock().remove(&log.name);
        let decoded = Arc::make_mut(&mut log);
        for (content, value) in values {
            let take = |info, batch: Bytes| {
                if decoded.push_batch(info, &batch).is_err() {
                    decoded.invalidate();
                }
            };
            content.unpack(value, take).map_err(|error| corrupt(&error))?;
            decoded.next = decoded.next.max(content.last.position + 1);
        }
        self.0.lock().insert(log.name.clone(), Arc::clone(&log));
        Ok(log)
    }
}

impl Default for GroupCache {
    fn default() -> GroupCache {
        GroupCache(Arc::new(Mutex::new(Cache::with_weighter(CACHE_BYTES_MAX, ByBytes))))
    }
}

impl Decoded {
    /// Returns `known` if the messages of `log` continue it, and otherwise a new start.
    pub(super) fn resume(
        known: Option<Arc<Decoded>>,
        log: &LogView<'_>,
        kind: Kind,
    ) -> Arc<Decoded> {
        let beginning = log.beginning();
        // A trim may have removed a malformed message.
        let continues = |it: &Arc<Decoded>| match it.content {
            Content::Group(None) => beginning <= it.first,
            Content::Group(Some(_)) => beginning <= it.next,
            Content::Topic(_) => log.last() < it.next,
        };
        known.filter(|it| it.is_of(log) && continues(it)).unwrap_or_else(|| {
            let (first, content) = match kind {
                Kind::Group => (beginning, Content::Group(Some(Replay::of_offsets()))),
                Kind::Topic => (log.start_of_last(1), Content::Topic(None)),
            };
            let name = Bytes::copy_from_slice(log.name());
            Arc::new(Decoded { name, id: log.id(), first, next: first, content })
        })
    }

    pub(super) fn is_of(&self, log: &LogView<'_>) -> bool {
        self.id == log.id() && self.name == log.name()
    }

    pub(super) fn name(&self) -> &[u8] {
        &self.name
    }

    pub(super) fn next(&self) -> u64 {
        self.next
    }

    pub(super) fn kind(&self) -> Kind {
        match self.content {
            Content::Group(_) => Kind::Group,
            Content::Topic(_) => Kind::Topic,
        }
    }

    /// Returns the state of a group, unless its log is malformed.
    pub(super) fn group(&self) -> Option<&Replay<String>> {
        if let Content::Group(replay) = &self.content { replay.as_ref() } else { None }
    }

    /// Returns the description of a topic, unless its record is malformed.
    pub(super) fn topic(&self) -> Option<TopicHead> {
        if let Content::Topic(head) = self.content { head } else { None }
    }

    /// Returns the estimated memory.
    pub(super) fn bytes(&self) -> usize {
        ENTRY_BYTES + self.name.len() + self.group().map_or(0, Replay::bytes)
    }

    fn push_batch(&mut self, info: BatchInfo, batch: &[u8]) -> Result<(), BatchError> {
        if info.position < self.next {
            return Ok(());
        }
        let mut messages = Batch::open(batch)?.messages(info.position, info.time_ms);
        while let Some(message) = messages.next(batch)? {
            if message.position >= self.next {
                self.push(message.position, &batch[message.value]);
            }
        }
        Ok(())
    }

    fn push(&mut self, position: u64, message: &[u8]) {
        match &mut self.content {
            Content::Group(Some(replay)) => {
                let pushed = Part::decode(message).and_then(|it| replay.push(position, it).ok());
                if pushed.is_none() || replay.bytes() > GROUP_BYTES_MAX {
                    self.invalidate();
                }
            }
            Content::Group(None) => {}
            Content::Topic(head) => *head = TopicHead::decode(message).map(|(head, _)| head),
        }
    }

    fn invalidate(&mut self) {
        match &mut self.content {
            Content::Group(replay) => *replay = None,
            Content::Topic(head) => *head = None,
        }
    }
}

impl Weighter<Bytes, Arc<Decoded>> for ByBytes {
    fn weight(&self, _: &Bytes, log: &Arc<Decoded>) -> u64 {
        log.bytes() as u64
    }
}
