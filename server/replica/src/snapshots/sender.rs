//! Sends snapshots. To answer a chunk request, the sender reads checkpoint bytes and then the
//! values that they reference.
//!
//! If part of a checkpoint is unreadable both here and on peers, the checkpoint is retried only
//! after a backoff. A newer checkpoint may not need the lost data, or a peer may supply it later.
//!
//! Invariant: each outgoing snapshot has at most one disk read in flight. It buffers at most one
//! chunk and the result of one checkpoint read.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use engine::disk::Disk;
use engine::{CheckpointInfo, Engine, ReadError, SpaceLevel, ValueRequest};
use raft::{Lane, Link, Micros, NodeId, SendId};
use state::{Expander, Piece};

use super::backoff::Backoff;
use super::{CHUNK_BYTES, RESUME_TIMEOUT_US};
use crate::input::Outbox;
use crate::peer_message::PeerMessage;
use crate::peers::Peers;
use crate::values::{Purpose, Values};

/// A flag in the ID of a checkpoint read. It keeps these IDs apart from the IDs of the Raft core's
/// log reads.
const READ_ID_BIT: u64 = 1 << 63;

/// Maximum number of values in one chunk. Each may need a separate disk read.
const CHUNK_VALUES_MAX: usize = 1_024;

#[derive(Debug)]
struct Sending {
    peer: NodeId,
    link: Link,
    info: CheckpointInfo,
    stream: Stream,
    /// Whether the receiver is waiting for a chunk that it has requested.
    wanted: bool,
    is_reading: bool,
    /// Set after reading the checkpoint or its values failed. No more chunks are sent.
    is_failed: bool,
    /// The last chunk and its offset, in case the receiver requests it again.
    last: Option<(u64, Bytes)>,
}

/// The progress of an outgoing snapshot.
#[derive(Debug, Default)]
struct Stream {
    /// Bytes of the checkpoint that were read.
    read: u64,
    /// Bytes of the checkpoint that precede the state.
    head_bytes: u64,
    /// Bytes of the snapshot that were sent, including those of earlier attempts.
    sent: u64,
    /// Bytes that remain to be skipped because the receiver already has them.
    skip: u64,
    expander: Expander,
    pieces: VecDeque<Piece>,
    pieces_bytes: u64,
    /// The contents of the next chunk: checkpoint bytes, and references to the values that are
    /// being read from disk.
    chunk: Vec<Piece>,
}

/// All outgoing snapshots.
#[derive(Debug, Default)]
pub(crate) struct Senders {
    sending: BTreeMap<u64, Sending>,
    /// Outgoing snapshots that cannot start until a readable checkpoint exists.
    waiting: Vec<(SendId, NodeId, Link)>,
    /// The index of the newest checkpoint that could not be read. During the backoff, only newer
    /// checkpoints are sent.
    unreadable_index: u64,
    backoff: Backoff,
    now: Micros,
    reads: BTreeMap<u64, SendId>,
    next_read: u64,
    /// The interrupted snapshot transfers, by peer. Each value is the index of the checkpoint that
    /// is kept for resuming, and the time until which it is kept.
    interrupted: BTreeMap<NodeId, (u64, Micros)>,
}

/// The parts of the replica that are needed to send a snapshot.
pub(crate) struct SendContext<'a, D: Disk, O: Outbox> {
    pub(crate) engine: &'a mut Engine<D>,
    pub(crate) values: &'a mut Values,
    pub(crate) out: &'a mut O,
}

impl Senders {
    /// Chooses a checkpoint to send as a snapshot, and pins it against deletion. Prefers a
    /// checkpoint that the peer has partly received, and otherwise takes the newest. If no
    /// checkpoint can be sent, queues the request and returns `None`.
    pub(crate) fn begin<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        (send, peer, link): (SendId, NodeId, Link),
    ) -> Option<CheckpointInfo> {
        let begun = self.interrupted.remove(&peer).map(|(index, _)| index);
        let newest = engine.checkpoints().first().map(|info| info.at.index);
        let may_retry = self.backoff.is_over(self.now);
        let may_send = |index: &u64| may_retry || *index > self.unreadable_index;
        let index = begun.filter(may_send).or(newest.filter(may_send));
        let pinned = index.and_then(|index| engine.pin_checkpoint(index));
        if let Some(index) = begun {
            engine.unpin_checkpoint(index);
        }
        let Some(info) = pinned else {
            self.waiting.push((send, peer, link));
            return None;
        };
        let sending = Sending {
            peer,
            link,
            info,
            stream: Stream::default(),
            wanted: false,
            is_reading: false,
            is_failed: false,
            last: None,
        };
        self.sending.insert(send.0, sending);
        Some(info)
    }

    /// Removes and returns the snapshot transfers that wait for a checkpoint.
    pub(crate) fn take_waiting(&mut self) -> Vec<(SendId, NodeId, Link)> {
        std::mem::take(&mut self.waiting)
    }

    /// Ends an attempt to send a snapshot. If its link was lost, the checkpoint stays pinned for a
    /// while so that the receiver can resume.
    pub(crate) fn end<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        send: SendId,
        (peers, now): (&Peers, Micros),
    ) {
        self.waiting.retain(|(waiting, _, _)| *waiting != send);
        let Some(sending) = self.sending.remove(&send.0) else { return };
        let Sending { peer, link, info, stream, .. } = sending;
        if peers.link(peer) == Some(link) || stream.sent == 0 {
            return engine.unpin_checkpoint(info.at.index);
        }
        let kept = (info.at.index, Micros(now.0 + RESUME_TIMEOUT_US));
        if let Some((before, _)) = self.interrupted.insert(peer, kept) {
            engine.unpin_checkpoint(before);
        }
    }

    /// Whether to retry the outgoing snapshots that are waiting after an unreadable checkpoint.
    /// Returns `true` once the backoff has ended.
    pub(crate) fn may_try_again(&mut self) -> bool {
        self.unreadable_index > 0 && !self.waiting.is_empty() && self.backoff.is_over(self.now)
    }

    /// Releases the checkpoints that were kept for interrupted transfers, once their resume timeout
    /// has passed. If disk space is low, releases all of them immediately.
    pub(crate) fn tick<D: Disk>(&mut self, engine: &mut Engine<D>, now: Micros) {
        self.now = now;
        if engine.space_level() != SpaceLevel::Plenty {
            return self.forget(engine);
        }
        let is_expired = |_: &NodeId, (_, until): &mut (u64, Micros)| now >= *until;
        for (_, (index, _)) in self.interrupted.extract_if(.., is_expired) {
            engine.unpin_checkpoint(index);
        }
    }

    /// Unpins the checkpoints of all interrupted transfers.
    pub(crate) fn forget<D: Disk>(&mut self, engine: &mut Engine<D>) {
        for (index, _) in std::mem::take(&mut self.interrupted).into_values() {
            engine.unpin_checkpoint(index);
        }
    }

    /// Handles a request for the snapshot chunk at `offset`, and returns whether it can be served.
    ///
    /// The first request of a transfer may resume at any offset. Each later request must ask for
    /// the next chunk or repeat the previous one.
    pub(crate) fn pull<D: Disk, O: Outbox>(
        &mut self,
        cx: &mut SendContext<'_, D, O>,
        (from, send): (NodeId, SendId),
        offset: u64,
    ) -> bool {
        let Some(sending) = self.sending.get_mut(&send.0) else { return false };
        if sending.peer != from || sending.is_failed {
            return false;
        }
        if let Some((last, bytes)) = &sending.last
            && *last == offset
        {
            let bytes = bytes.clone();
            sending.send_bytes(send, offset, bytes, cx.out);
            return true;
        }
        let Stream { read, sent, skip, .. } = &mut sending.stream;
        if *read == 0 && *sent == 0 {
            (*sent, *skip) = (offset, offset);
        }
        if offset != *sent {
            return false;
        }
        sending.wanted = true;
        self.advance(cx, send);
        true
    }

    /// Handles a completed read of checkpoint bytes.
    pub(crate) fn body_arrived<D: Disk, O: Outbox>(
        &mut self,
        cx: &mut SendContext<'_, D, O>,
        id: u64,
        result: Result<Bytes, ReadError>,
    ) {
        let Some(send) = self.reads.remove(&id) else { return };
        let Some(sending) = self.sending.get_mut(&send.0) else { return };
        assert!(sending.is_reading, "an attempt has one read in flight at a time");
        sending.is_reading = false;
        let bytes = result.map_err(|error| error.to_string());
        let taken = bytes.and_then(|bytes| sending.stream.take(&bytes).map_err(str::to_owned));
        match taken {
            Ok(()) => self.advance(cx, send),
            Err(error) => self.abort(send, &error, cx.out),
        }
    }

    /// Handles a completed read of the next chunk's values.
    pub(crate) fn values_arrived<O: Outbox>(
        &mut self,
        send: SendId,
        values: Vec<Result<Bytes, ReadError>>,
        out: &mut O,
    ) {
        let Some(sending) = self.sending.get_mut(&send.0) else { return };
        sending.is_reading = false;
        match values.into_iter().collect::<Result<Vec<Bytes>, ReadError>>() {
            Ok(values) => sending.send_chunk(send, values, out),
            Err(error) => self.abort(send, &error.to_string(), out),
        }
    }

    fn abort(&mut self, send: SendId, error: &str, out: &mut impl Outbox) {
        let Some(sending) = self.sending.get_mut(&send.0) else { return };
        sending.abort(send, error, out);
        self.unreadable_index = self.unreadable_index.max(sending.info.at.index);
        self.backoff.begin(self.now);
    }

    /// Starts the next read for the requested chunk, or sends the chunk if it is complete.
    fn advance<D: Disk, O: Outbox>(&mut self, cx: &mut SendContext<'_, D, O>, send: SendId) {
        let Some(sending) = self.sending.get_mut(&send.0) else { return };
        if !sending.wanted || sending.is_reading {
            return;
        }
        let (read, end) = (sending.stream.read, sending.info.body_bytes);
        if sending.stream.pieces_bytes < CHUNK_BYTES as u64 && read < end {
            self.next_read += 1;
            let id = READ_ID_BIT | self.next_read;
            self.reads.insert(id, send);
            sending.is_reading = true;
            cx.engine.read_checkpoint(id, sending.info.at.index, read, CHUNK_BYTES);
            return;
        }
        let wanted = sending.stream.take_chunk();
        if wanted.is_empty() {
            return sending.send_chunk(send, Vec::new(), cx.out);
        }
        sending.is_reading = true;
        cx.values.read(cx.engine, Purpose::Snapshot(send), wanted);
    }
}

impl Sending {
    fn send_chunk(&mut self, send: SendId, values: Vec<Bytes>, out: &mut impl Outbox) {
        let offset = self.stream.sent;
        let bytes = self.stream.fill_chunk(values);
        self.stream.sent += bytes.len() as u64;
        self.wanted = false;
        self.last = Some((offset, bytes.clone()));
        self.send_bytes(send, offset, bytes, out);
    }

    fn send_bytes(&self, send: SendId, offset: u64, bytes: Bytes, out: &mut impl Outbox) {
        let (head_bytes, expander) = (self.stream.head_bytes, &self.stream.expander);
        let state_bytes = expander.snapshot_bytes(self.info.body_bytes - head_bytes);
        let total = head_bytes + state_bytes.unwrap_or(0);
        let chunk = PeerMessage::SnapshotChunk { send, offset, total, bytes };
        out.send(self.peer, self.link, Lane::Bulk, chunk);
    }

    fn abort(&mut self, send: SendId, error: &str, out: &mut impl Outbox) {
        tracing::warn!(error, peer = %self.peer, "cannot read a snapshot that a peer needs");
        self.wanted = false;
        self.is_failed = true;
        self.last = None;
        out.send(self.peer, self.link, Lane::Bulk, PeerMessage::SnapshotGone { send });
    }
}

impl Stream {
    /// Consumes the next bytes of the checkpoint. The header at its start is passed on unchanged.
    fn take(&mut self, bytes: &[u8]) -> Result<(), &'static str> {
        let mut state = bytes;
        if self.read == 0 {
            let length = bytes.first_chunk::<4>().map(|length| u32::from_le_bytes(*length));
            let head = length.and_then(|length| bytes.split_at_checked(4 + length as usize));
            let (head, rest) = head.ok_or("the checkpoint's header is truncated")?;
            self.head_bytes = head.len() as u64;
            self.pieces_bytes += self.head_bytes;
            self.pieces.push_back(Piece::Bytes(head.to_vec()));
            state = rest;
        }
        self.read += bytes.len() as u64;
        let mut pieces = Vec::new();
        let added = self.expander.push(state, &mut pieces);
        self.pieces_bytes += added.map_err(|_| "the checkpoint's state cannot be decoded")?;
        self.pieces.extend(pieces);
        self.skip_received()
    }

    /// Skips the bytes that the receiver already has from an interrupted transfer. Fails if the
    /// resume offset is inside a value.
    fn skip_received(&mut self) -> Result<(), &'static str> {
        while self.skip > 0
            && let Some(piece) = self.pieces.pop_front()
        {
            let length = match &piece {
                Piece::Bytes(bytes) => bytes.len() as u64,
                Piece::Value(value) => u64::from(value.value_bytes),
            };
            let skipped = length.min(self.skip);
            self.skip -= skipped;
            self.pieces_bytes -= skipped;
            match piece {
                _ if skipped == length => {}
                Piece::Bytes(mut bytes) => {
                    let at = usize::try_from(skipped).expect("the offset is within the piece");
                    self.pieces.push_front(Piece::Bytes(bytes.split_off(at)));
                }
                Piece::Value(_) => return Err("the receiver's resume offset is inside a value"),
            }
        }
        Ok(())
    }

    /// Moves decoded checkpoint bytes and value references into the next chunk until it is full.
    /// Returns the values that must be read from disk.
    fn take_chunk(&mut self) -> Vec<ValueRequest> {
        let (mut bytes, mut wanted) = (0, Vec::new());
        while bytes < CHUNK_BYTES
            && wanted.len() < CHUNK_VALUES_MAX
            && let Some(piece) = self.pieces.pop_front()
        {
            bytes += match &piece {
                Piece::Bytes(bytes) => bytes.len(),
                Piece::Value(value) => {
                    wanted.push(value.clone());
                    value.value_bytes as usize
                }
            };
            self.chunk.push(piece);
        }
        self.pieces_bytes -= bytes as u64;
        wanted
    }

    fn fill_chunk(&mut self, values: Vec<Bytes>) -> Bytes {
        let mut values = values.into_iter();
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        for piece in self.chunk.drain(..) {
            match piece {
                Piece::Bytes(bytes) => chunk.extend_from_slice(&bytes),
                Piece::Value(_) => {
                    chunk.extend_from_slice(&values.next().expect("one value for each piece"));
                }
            }
        }
        chunk.freeze()
    }
}
