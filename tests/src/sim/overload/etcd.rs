//! Clients of the production etcd front end.
//!
//! A greedy client cancels calls, gives them short deadlines, asks for large lists, and at times
//! stops reading its socket or opening its windows. A quiet client reads one key at a time. The
//! checks are:
//!
//! - every response belongs to its own call, and agrees with the applied changes;
//! - a watch delivers every change once and in order;
//! - every call ends, once the faults have stopped and the client reads again;
//! - the quiet client is never refused memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use etcd_api::client::frame;
use etcd_api::watch_request::RequestUnion;
use etcd_api::{
    Code, KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use prost::Message;
use protocol::KeyRange;
use service::Service;

use super::FILLER_PREFIX;
use super::pipe::{Pipe, Received};
use crate::sim::context::Context;
use crate::sim::random::Random;
use crate::sim::watch_checker::WatchChecker;

const PREFIX: &str = "front/";
const KEYS: u64 = 8;
/// The length of the flag and the size that precede a gRPC message.
const MESSAGE_HEAD_BYTES: usize = 5;

/// How a client behaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Manner {
    Greedy,
    Quiet,
}

/// One client, which reconnects when the node closes its connection.
pub(super) struct EtcdClient {
    manner: Manner,
    random: Random,
    pipe: Option<Pipe>,
    calls: BTreeMap<u32, Call>,
    next_us: u64,
    /// Until when the client does not read its socket, and until when it opens no window.
    deaf_until_us: u64,
    stingy_until_us: u64,
}

/// An open stream.
struct Call {
    kind: Kind,
    /// The oldest revision that a linearizable response may have.
    revision_min: u64,
    cancel_us: u64,
    body: BytesMut,
    /// The received bytes for which the window has not been opened again.
    ungranted: usize,
}

#[derive(Debug)]
enum Kind {
    Put {
        key: Bytes,
        value: Bytes,
    },
    Get {
        key: Bytes,
    },
    List,
    /// A watch, with the revision up to which it has delivered its events.
    Watch {
        position: u64,
    },
}

impl EtcdClient {
    pub(super) fn new(manner: Manner, random: Random) -> EtcdClient {
        let (pipe, calls, next_us, deaf_until_us, stingy_until_us) = Default::default();
        EtcdClient { manner, random, pipe, calls, next_us, deaf_until_us, stingy_until_us }
    }

    /// The number of calls that have not ended.
    pub(super) fn calls(&self) -> usize {
        self.calls.len()
    }

    /// Describes the calls that have not ended.
    pub(super) fn describe(&self) -> impl Iterator<Item = String> {
        self.calls.values().map(|call| format!("{:?} after {} bytes", call.kind, call.body.len()))
    }

    /// Starts and cancels the calls that are due, runs the front end, and checks its output.
    pub(super) fn run(&mut self, service: &Arc<Service>, ctx: &mut Context) -> Result<(), String> {
        let now_us = ctx.now_us();
        let mut pipe = match self.pipe.take() {
            _ if ctx.faults_stopped && self.calls.is_empty() => return Ok(()),
            Some(pipe) => pipe,
            None => Pipe::open(service, *self.random.pick(&[1 << 10, 16 << 10, 1 << 20]), now_us),
        };
        for (stream, call) in &mut self.calls {
            if call.ungranted > 0 && now_us >= self.stingy_until_us {
                pipe.grant(*stream, std::mem::take(&mut call.ungranted));
            }
        }
        let is_due = |_: &u32, call: &mut Call| {
            call.cancel_us <= now_us
                || ctx.faults_stopped && matches!(call.kind, Kind::Watch { .. })
        };
        let canceled: Vec<_> = self.calls.extract_if(.., is_due).collect();
        for (stream, _) in &canceled {
            ctx.counters.count_op("etcd-call", "canceled");
            pipe.cancel(*stream);
        }
        // The call that follows a cancellation at once reuses the resources of the canceled one.
        if !ctx.faults_stopped && (now_us >= self.next_us || !canceled.is_empty()) {
            self.next_us = now_us + self.random.below(100_000);
            self.act(&mut pipe, ctx);
        }
        let is_open = pipe.step(now_us, now_us >= self.deaf_until_us);
        while let Some((stream, received)) = pipe.receive() {
            self.handle(stream, received, ctx)?;
        }
        if is_open {
            self.pipe = Some(pipe);
        } else {
            ctx.counters.count_op("etcd-connection", "closed");
            self.calls.clear();
        }
        Ok(())
    }

    fn act(&mut self, pipe: &mut Pipe, ctx: &Context) {
        let key = Bytes::from(format!("{PREFIX}{}", self.random.below(KEYS)));
        if self.manner == Manner::Quiet {
            if self.calls.is_empty() {
                self.start(pipe, Kind::Get { key }, ctx);
            }
            return;
        }
        let has_watch = self.calls.values().any(|it| matches!(it.kind, Kind::Watch { .. }));
        let until_us = ctx.now_us() + self.random.below(3_000_000);
        match self.random.below(100) {
            0 => self.deaf_until_us = until_us,
            1 => self.stingy_until_us = until_us,
            _ if self.calls.len() >= 24 => {}
            2..8 if !has_watch => self.start(pipe, Kind::Watch { position: 0 }, ctx),
            8..20 => self.start(pipe, Kind::List, ctx),
            20..60 => {
                let value = self.random.number().to_string().repeat(1 + self.random.index(50));
                self.start(pipe, Kind::Put { key, value: value.into() }, ctx);
            }
            _ => self.start(pipe, Kind::Get { key }, ctx),
        }
    }

    fn start(&mut self, pipe: &mut Pipe, kind: Kind, ctx: &Context) {
        let (path, body) = kind.request();
        let (is_greedy, is_watch) =
            (self.manner == Manner::Greedy, matches!(kind, Kind::Watch { .. }));
        let delay_us_max = if is_watch { 20_000_000 } else { 100_000 };
        let delay_us = self.random.skewed(&(1..=delay_us_max));
        let (has_deadline, is_canceled) = match self.random.below(8) {
            0 => (is_greedy, false),
            1 | 2 => (false, is_greedy),
            _ => (false, false),
        };
        let stream = pipe.start(path, has_deadline.then_some(1 + delay_us / 1_000));
        // A message that spans two frames takes the path of the asynchronous handlers.
        let (first, rest) = body.split_at(usize::from(self.random.chance(250_000)));
        if !first.is_empty() {
            pipe.send(stream, first, false);
        }
        pipe.send(stream, rest, !is_watch);
        let revision_min = ctx.watch_checker.linearizable_revision_min();
        let cancel_us = if is_canceled { ctx.now_us() + delay_us } else { u64::MAX };
        let call = Call { kind, revision_min, cancel_us, body: BytesMut::new(), ungranted: 0 };
        self.calls.insert(stream, call);
    }

    fn handle(&mut self, stream: u32, received: Received, ctx: &mut Context) -> Result<(), String> {
        // Frames may cross a cancellation.
        let Some(call) = self.calls.get_mut(&stream) else { return Ok(()) };
        match received {
            Received::Data(data) => {
                call.ungranted += data.len();
                call.body.extend_from_slice(&data);
                while let Some(message) = call.take_message() {
                    ctx.note(&[stream.into(), message.len() as u64], || {
                        format!("etcd response: {:?}", call.kind)
                    });
                    ctx.counters.count_op("etcd-response", call.kind.name());
                    if call.accepts(message.clone(), &ctx.watch_checker) != Some(true) {
                        return Err(format!("the etcd call {:?} got {message:?}", call.kind));
                    }
                }
            }
            Received::End(code) => {
                self.calls.remove(&stream);
                let outcome = match code.map(|code| Code::ALL[code]) {
                    None => "reset",
                    Some(Code::Ok) => "done",
                    Some(Code::DeadlineExceeded) => "expired",
                    Some(Code::ResourceExhausted) => "refused",
                    Some(_) => "failed",
                };
                ctx.counters.count_op("etcd-call", outcome);
                if self.manner == Manner::Quiet && outcome == "refused" {
                    return Err("a quiet etcd client was refused memory".to_owned());
                }
            }
        }
        Ok(())
    }
}

impl Kind {
    fn name(&self) -> &'static str {
        match self {
            Kind::Put { .. } => "put",
            Kind::Get { .. } => "get",
            Kind::List => "list",
            Kind::Watch { .. } => "watch",
        }
    }

    /// Returns the path of the method, and the framed request.
    fn request(&self) -> (&'static str, Bytes) {
        let end = |prefix| KeyRange::prefix(prefix).end.unwrap_or_default();
        match self {
            Kind::Put { key, value } => {
                ("/etcdserverpb.KV/Put", frame(&PutRequest::new(key.clone(), value.clone())))
            }
            Kind::Get { key } => {
                ("/etcdserverpb.KV/Range", frame(&RangeRequest::new(key.clone(), "")))
            }
            Kind::List => (
                "/etcdserverpb.KV/Range",
                frame(&RangeRequest::new(FILLER_PREFIX, end(FILLER_PREFIX))),
            ),
            Kind::Watch { .. } => {
                let (key, range_end) = (PREFIX.into(), end(PREFIX));
                let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
                let request_union = Some(RequestUnion::CreateRequest(create));
                ("/etcdserverpb.Watch/Watch", frame(&WatchRequest { request_union }))
            }
        }
    }
}

impl Call {
    fn take_message(&mut self) -> Option<Bytes> {
        let length = self.body.get(1..MESSAGE_HEAD_BYTES)?.get_u32() as usize;
        let end = Some(MESSAGE_HEAD_BYTES + length).filter(|end| *end <= self.body.len())?;
        Some(self.body.split_to(end).split_off(MESSAGE_HEAD_BYTES).freeze())
    }

    /// Returns whether `message` is a right response to this call; `None` if it is malformed.
    fn accepts(&mut self, message: Bytes, changes: &WatchChecker) -> Option<bool> {
        let revision_of = |header: Option<ResponseHeader>| Some(header?.revision.cast_unsigned());
        let is_stored = |it: &KeyValue| {
            changes.has_value(&it.key, it.mod_revision.cast_unsigned(), Some(&it.value))
        };
        Some(match &mut self.kind {
            Kind::Put { key, value } => {
                let revision = revision_of(PutResponse::decode(message).ok()?.header)?;
                revision > self.revision_min && changes.has_value(key, revision, Some(value))
            }
            Kind::Get { key } => {
                let RangeResponse { header, kvs, .. } = RangeResponse::decode(message).ok()?;
                revision_of(header)? >= self.revision_min
                    && kvs.iter().all(|it| it.key == *key && is_stored(it))
            }
            Kind::List => {
                let RangeResponse { header, kvs, count, .. } =
                    RangeResponse::decode(message).ok()?;
                revision_of(header)? >= self.revision_min
                    && usize::try_from(count) == Ok(kvs.len())
                    && kvs.iter().all(|it| it.key.starts_with(FILLER_PREFIX.as_bytes()))
            }
            Kind::Watch { position } => {
                let response = WatchResponse::decode(message).ok()?;
                if response.created {
                    *position = revision_of(response.header)?;
                }
                response.events.iter().all(|event| {
                    let Some(item) = &event.kv else { return false };
                    let after = std::mem::replace(position, item.mod_revision.cast_unsigned());
                    changes.next_change(PREFIX, after) == Some(*position) && is_stored(item)
                })
            }
        })
    }
}
