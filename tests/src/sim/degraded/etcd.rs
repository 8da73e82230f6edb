//! An etcd client that writes, watches and renews a lease, with the service operations and the
//! retries of the etcd front end.

use protocol::{Error, KeyRange, Watch};
use raft::Micros;
use service::authenticator::Caller;
use service::kv::{KvOp, KvResult, Put};
use service::lease::{LeaseOp, LeaseResult};
use service::{Dispatcher, Op, OpResult, Output, OutputQueue, Retry, WatchPolicy};

use super::endpoint::Endpoint;
use super::liveness::{Api, Liveness};
use crate::sim::context::Context;
use crate::sim::node::Node;
use crate::sim::profile::degraded::Scenario;

const KEY: &str = "degraded/etcd";
/// The IDs of the operations, which are also their positions in [`Link::calls`].
const PUT: usize = 0;
const LEASE: usize = 1;
const WATCH: usize = 2;

pub(super) struct EtcdClient {
    endpoint: Endpoint<Link>,
    application: Application,
}

/// The part of a client that outlives its connections.
struct Application {
    number: usize,
    scenario: Scenario,
    has_lease: bool,
    /// The revision up to which the watch has delivered its events.
    revision: Option<u64>,
}

/// One connection.
struct Link {
    dispatcher: Dispatcher<OutputQueue>,
    calls: [Call; 3],
}

/// A sequence of calls, one at a time.
struct Call {
    /// When the next attempt starts. `None` while one is in flight.
    due_us: Option<u64>,
    retry: Retry,
}

impl EtcdClient {
    /// Creates a client that first connects to the node with index `at`.
    pub(super) fn new(at: usize, scenario: Scenario) -> EtcdClient {
        let application = Application { number: at, scenario, has_lease: false, revision: None };
        EtcdClient { endpoint: Endpoint::new(at), application }
    }

    pub(super) fn tick(&mut self, nodes: &mut [Node], liveness: &mut Liveness, ctx: &mut Context) {
        let now_us = ctx.now_us();
        let connect = |node: &Node| {
            let service = node.service(now_us).expect("the node serves clients");
            let dispatcher = service.open(Caller::Nobody, OutputQueue::default());
            Link { dispatcher, calls: std::array::from_fn(|_| Call::new(Some(now_us))) }
        };
        let Some((node, link)) = self.endpoint.poll(nodes, now_us, connect) else { return };
        let result = self.application.run(link, liveness, now_us);
        node.submit_requests(ctx);
        if let Err(reason) = result {
            let (number, id) = (self.application.number, node.id());
            ctx.note(&[id.0], || format!("etcd client {number} leaves node {id}: {reason}"));
            liveness.error(Api::Etcd, reason);
            self.endpoint.move_on(now_us);
        }
    }
}

impl Application {
    /// Starts the calls that are due, and handles all output. Fails if the client gets an error.
    fn run(&mut self, link: &mut Link, liveness: &mut Liveness, now_us: u64) -> Result<(), String> {
        for id in [PUT, LEASE, WATCH] {
            let is_due = link.calls[id].due_us.is_some_and(|at_us| at_us <= now_us);
            let Some(op) = is_due.then(|| self.op(id)).flatten() else { continue };
            link.calls[id].due_us = None;
            link.dispatcher.submit(id as u64, op).map_err(|busy| busy.to_string())?;
        }
        while let Some(output) = link.dispatcher.poll() {
            #[expect(clippy::wildcard_enum_match_arm, reason = "the client causes no other output")]
            match output {
                Output::Value { id, value, .. } => {
                    let pause_us = self.handle_value(value, liveness);
                    let due_us = pause_us.map(|pause_us| now_us + pause_us);
                    link.calls[index(id)] = Call::new(due_us);
                }
                Output::Events { page, .. } => self.revision = Some(page.upto().revision),
                Output::Reply { id, result: Err(error), .. } => link.retry(id, error, now_us)?,
                Output::WatchFailed { error, .. } => {
                    return Err(format!("the watch ends: {error}"));
                }
                Output::Closed(error) => return Err(format!("the connection ends: {error}")),
                _ => {}
            }
        }
        if let Some(revision) = self.revision {
            liveness.delivered(Api::Etcd, self.number, revision);
        }
        Ok(())
    }

    fn op(&self, id: usize) -> Option<Op> {
        let lease = i64::try_from(self.number).expect("the number is small") + 1;
        Some(match id {
            PUT => {
                let value = Some(vec![7; self.scenario.value_bytes()].into());
                let put = Put { key: KEY.into(), value, lease: Some(0), returns_previous: false };
                KvOp::Put(put).into()
            }
            LEASE if self.has_lease => LeaseOp::KeepAlive { id: lease }.into(),
            LEASE => LeaseOp::Grant { id: lease, ttl_s: self.scenario.ttl_s() }.into(),
            WATCH => {
                Op::Watch(Watch::after(KeyRange::key(KEY), self.revision?), WatchPolicy::Local)
            }
            _ => unreachable!("there are three calls"),
        })
    }

    /// Returns the pause until the next call of the same kind, if there is one.
    fn handle_value(&mut self, value: OpResult, liveness: &mut Liveness) -> Option<u64> {
        if let OpResult::Kv(KvResult::Put { revision, .. }) = value {
            self.revision.get_or_insert(revision);
            liveness.write_acknowledged(Api::Etcd, revision);
            return Some(self.scenario.think_us());
        }
        let OpResult::Lease(reply) = value else { return None };
        self.has_lease = reply.result != LeaseResult::NotFound;
        if !self.has_lease {
            liveness.session_lost(Api::Etcd, "the lease has expired");
        }
        Some(self.scenario.ttl_s() * 1_000_000 / 3)
    }
}

impl Link {
    /// Schedules another attempt, or returns the error that the front end sends to the client.
    fn retry(&mut self, id: u64, error: Error, now_us: u64) -> Result<(), String> {
        let call = &mut self.calls[index(id)];
        let delay = call.retry.after(self.dispatcher.service(), error, Micros(now_us));
        call.due_us = Some(now_us + delay.map_err(|error| error.to_string())?.0);
        Ok(())
    }
}

impl Call {
    fn new(due_us: Option<u64>) -> Call {
        Call { due_us, retry: Retry::new(false) }
    }
}

fn index(id: u64) -> usize {
    usize::try_from(id).expect("the ID is an index")
}
