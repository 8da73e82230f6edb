//! The workload of the `overload` profile, which drives every node to each of its limits.
//!
//! | Client | Reaches | Requires |
//! | --- | --- | --- |
//! | A bulk writer | Request holding, and the limit of the write queue | Its writes keep their order |
//! | A bulk reader | Admission control | |
//! | A filler | The leader's memory limit | The state stays near that limit, and only growth is rejected |
//! | A quiet client | | No queue rejects it |
//! | Two [etcd clients](etcd) | The client memory | See there |
//!
//! The clients run inside each node's process. After the faults, the node must count no request.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use protocol::{Consistency, Error, KeyRange, Origin, Request, Response};
use service::{OpResult, Service};

use self::etcd::{EtcdClient, Manner};
use super::context::Context;
use super::random::Random;
use super::service_client::ServiceClient;

pub mod etcd;
mod pipe;

/// The memory that a node's keys, sessions and locks may use.
pub const STATE_BYTES_MAX: u64 = 192 << 10;
/// The prefix and the length of the keys that fill the memory.
const FILLER_PREFIX: &str = "filler/";
const FILLER_KEY_BYTES: usize = 1 << 10;
/// The most reads that the bulk reader has in flight.
const READS_MAX: usize = 300;

/// The clients of one process.
pub struct Overload {
    service: Arc<Service>,
    writer: BulkWriter,
    reader: ServiceClient<()>,
    read_at_us: u64,
    filler: Filler,
    quiet: ServiceClient<()>,
    etcd: [EtcdClient; 2],
    etcd_at_us: u64,
}

/// Pipelines bursts of puts.
struct BulkWriter {
    client: ServiceClient<u64>,
    /// The puts of this burst that are still to be sent.
    unsent: u64,
    /// The node's term when the burst began.
    term: u64,
    /// The revisions of this burst's puts, by the number of puts that followed each.
    revisions: BTreeMap<u64, u64>,
}

/// On the leader, adds keys until they are rejected, overwrites one, and then deletes them all.
struct Filler {
    client: ServiceClient<Filling>,
    step: Step,
    resume_us: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Add,
    Overwrite,
    Delete,
}

/// A request of the filler.
enum Filling {
    Add,
    /// The key, and the term in which this node sent the request.
    Overwrite(Vec<u8>, u64),
    Delete,
}

impl Overload {
    /// Connects the clients to `service`.
    pub fn new(service: &Arc<Service>, mut random: Random) -> Overload {
        let (writer, filler) = (
            ServiceClient::new(service, random.split()),
            ServiceClient::new(service, random.split()),
        );
        Overload {
            service: Arc::clone(service),
            writer: BulkWriter { client: writer, unsent: 0, term: 0, revisions: BTreeMap::new() },
            reader: ServiceClient::new(service, random.split()),
            read_at_us: 0,
            etcd_at_us: 0,
            filler: Filler { client: filler, step: Step::Add, resume_us: 0 },
            quiet: ServiceClient::new(service, random.split()),
            etcd: [Manner::Greedy, Manner::Quiet].map(|it| EtcdClient::new(it, random.split())),
        }
    }

    /// The unanswered requests, as the etcd clients and the node count them.
    pub fn requests(&self) -> usize {
        let counted = usize::try_from(self.service.requests()).unwrap_or(usize::MAX);
        counted + self.etcd.iter().map(EtcdClient::calls).sum::<usize>()
    }

    /// Describes the unanswered requests.
    pub fn describe(&self) -> String {
        let calls: Vec<_> = self.etcd.iter().flat_map(EtcdClient::describe).collect();
        format!("{} requests in the service, etcd calls {calls:?}", self.service.requests())
    }

    /// Submits the requests that are due, and checks the results.
    pub fn run(&mut self, ctx: &mut Context) -> Result<(), String> {
        self.writer.run(&self.service, ctx)?;
        self.run_reader(ctx);
        self.filler.run(&self.service, ctx)?;
        self.run_quiet(ctx)?;
        if ctx.now_us() < self.etcd_at_us {
            return Ok(());
        }
        // In production, the front end runs on other threads, which do not follow every turn.
        self.etcd_at_us = ctx.now_us() + self.reader.random.below(5_000);
        self.etcd.iter_mut().try_for_each(|client| client.run(&self.service, ctx))
    }

    fn run_reader(&mut self, ctx: &mut Context) {
        let has_room = self.reader.pending() < READS_MAX;
        if !ctx.faults_stopped && has_room && ctx.now_us() >= self.read_at_us {
            self.read_at_us = ctx.now_us() + self.reader.random.below(300_000);
            (0..20).for_each(|_| self.reader.send(get(), ()));
        }
        while let Some(((), result)) = self.reader.poll_result() {
            ctx.counters.count_op("bulk-read", outcome(&result));
        }
    }

    fn run_quiet(&mut self, ctx: &mut Context) -> Result<(), String> {
        if !ctx.faults_stopped && self.quiet.take_turn(ctx.now_us(), 100_000) {
            let request = if self.quiet.random.chance(500_000) { get() } else { put("quiet", 8) };
            self.quiet.send(request, ());
        }
        while let Some(((), result)) = self.quiet.poll_result() {
            if outcome(&result) == "shed" {
                return Err(format!("a quiet client was rejected: {result:?}"));
            }
        }
        Ok(())
    }
}

impl BulkWriter {
    fn run(&mut self, service: &Service, ctx: &mut Context) -> Result<(), String> {
        let is_idle = self.unsent == 0 && self.client.pending() == 0;
        if is_idle && !ctx.faults_stopped && self.client.take_turn(ctx.now_us(), 8_000_000) {
            (self.unsent, self.term) = (self.client.random.skewed(&(50..=600)), service.term());
            self.revisions.clear();
        }
        // A burst spans several turns, so that its commands arrive while an entry is in flight.
        for _ in 0..self.unsent.min(self.client.random.below(60)) {
            self.unsent -= 1;
            self.client.send(put("bulk", 100), self.unsent);
        }
        while let Some((later, result)) = self.client.poll_result() {
            ctx.counters.count_op("bulk-write", outcome(&result));
            let Ok(OpResult::Response(Response::Put { revision })) = result else { continue };
            self.revisions.insert(later, revision);
            let next = self.revisions.range(..later).next_back();
            let previous = self.revisions.range(later + 1..).next();
            let is_in_order = next.is_none_or(|(_, it)| *it > revision)
                && previous.is_none_or(|(_, it)| *it < revision);
            // A follower sends a write that one leader has refused to the next.
            if !is_in_order && service.term() == self.term {
                return Err(format!(
                    "the puts of a connection were reordered at revision {revision}"
                ));
            }
        }
        Ok(())
    }
}

impl Filler {
    fn run(&mut self, service: &Service, ctx: &mut Context) -> Result<(), String> {
        let (view, now_us) = (service.view(), ctx.now_us());
        let leads = view.leader.is_some_and(|leader| leader.node == view.node);
        let KeyRange { start, end } = KeyRange::prefix(FILLER_PREFIX);
        let is_due = leads && self.client.pending() == 0 && now_us >= self.resume_us;
        if is_due && self.client.take_turn(now_us, 10_000) {
            let keys = service.state().read().count(&start, end.as_deref());
            // The leader measures its memory only at intervals.
            if keys * FILLER_KEY_BYTES as u64 > STATE_BYTES_MAX * 3 / 2 {
                return Err(format!("{keys} keys exceed the leader's memory limit"));
            }
            let first = service
                .state()
                .read()
                .scan(&start, end.as_deref())
                .next()
                .map(|(key, _)| key.to_vec());
            if let Some(key) = first.filter(|_| self.step == Step::Overwrite) {
                self.client.send(put(key.clone(), 0), Filling::Overwrite(key, service.term()));
                self.step = Step::Delete;
            } else if self.step != Step::Add || ctx.faults_stopped && keys > 0 {
                let range = KeyRange { start, end };
                self.client
                    .send(Request::DeleteRange { origin: Origin::NONE, range }, Filling::Delete);
            } else if !ctx.faults_stopped {
                let key = format!("{FILLER_PREFIX}{:x}", self.client.random.number());
                self.client.send(put(format!("{key:FILLER_KEY_BYTES$}"), 0), Filling::Add);
            }
        }
        while let Some((request, result)) = self.client.poll_result() {
            ctx.counters.count_op("filler", outcome(&result));
            match (request, outcome(&result)) {
                (Filling::Delete, "no-memory") => {
                    return Err(format!("a delete was rejected: {result:?}"));
                }
                // The filler of another process may have deleted the key.
                (Filling::Overwrite(key, term), "no-memory")
                    if term == service.term() && service.state().read().get(&key).is_some() =>
                {
                    return Err(format!("an overwrite of equal size was rejected: {result:?}"));
                }
                (Filling::Delete, "done") => {
                    self.step = Step::Add;
                    self.resume_us = now_us + self.client.random.below(4_000_000);
                }
                (Filling::Add, "no-memory") => {
                    self.step = Step::Overwrite;
                    self.resume_us = now_us + self.client.random.below(500_000);
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Names the limit that has rejected a request. A full disk gives the same error codes.
fn outcome(result: &Result<OpResult, Error>) -> &'static str {
    match result {
        Ok(_) => "done",
        Err(error) if error.message.starts_with("node is overloaded") => "shed",
        Err(error) if error.message.contains("--memory-max") => "no-memory",
        Err(_) => "failed",
    }
}

fn get() -> Request {
    Request::Get { consistency: Consistency::Linearizable, key: "quiet".into() }
}

fn put(key: impl Into<Bytes>, value_bytes: usize) -> Request {
    Request::Put { origin: Origin::NONE, key: key.into(), value: vec![7; value_bytes].into() }
}
