//! A test client that drives one connection by hand.

use std::sync::Arc;

use protocol::{Consistency, Error, KeyRange, Operation, Origin, Request, Response, Watch};
use service::authenticator::Caller;
use service::simulated::Cluster;
use service::{Dispatcher, EventPage, Op, Output, OutputQueue, WatchPolicy};
use state::Record;

pub(crate) struct Client {
    pub(crate) dispatcher: Dispatcher<OutputQueue>,
    last_id: u64,
}

impl Client {
    pub(crate) fn of(cluster: &Cluster, node: u64) -> Client {
        let dispatcher = cluster.service(node).open(Caller::Nobody, OutputQueue::default());
        Client { dispatcher, last_id: 0 }
    }

    /// Submits an operation, and returns its ID.
    pub(crate) fn submit(&mut self, op: impl Into<Op>) -> u64 {
        self.last_id += 1;
        self.dispatcher.submit(self.last_id, op).unwrap();
        self.last_id
    }

    /// Opens a watch stream on `prefix`, starting after `revision`, and returns its ID. Processes
    /// the connection once, so that a stream without events starts to wait for changes.
    pub(crate) fn watch(&mut self, prefix: &'static str, revision: u64) -> u64 {
        let id = self.submit(Op::Watch(
            Watch::after(KeyRange::prefix(prefix), revision),
            WatchPolicy::Native,
        ));
        self.dispatcher.process();
        id
    }

    /// Runs the cluster until there is output.
    pub(crate) fn next(&mut self, cluster: &mut Cluster) -> Output {
        cluster.run_until(|_| self.dispatcher.poll())
    }

    /// Returns the next output, which must be a reply.
    pub(crate) fn reply(&mut self, cluster: &mut Cluster) -> Result<Response, Error> {
        let output = self.next(cluster);
        let Output::Reply { result, .. } = output else { panic!("{output:?}") };
        result
    }

    /// Submits a request, and returns the next output, which must be a reply.
    pub(crate) fn call(
        &mut self,
        cluster: &mut Cluster,
        request: Request,
    ) -> Result<Response, Error> {
        self.submit(request);
        self.reply(cluster)
    }

    /// Opens a session, and returns its ID.
    pub(crate) fn open_session(&mut self, cluster: &mut Cluster, label: &'static str) -> u64 {
        let open = Request::SessionOpen { nonce: 1, ttl_ms: 60_000, label: label.into() };
        let opened = self.call(cluster, open);
        let Ok(Response::SessionOpened { session, .. }) = opened else { panic!("{opened:?}") };
        session
    }

    /// Returns the next output, which must be a page of events.
    pub(crate) fn page(&mut self, cluster: &mut Cluster) -> Arc<EventPage> {
        let output = self.next(cluster);
        let Output::Events { page, .. } = output else { panic!("{output:?}") };
        page
    }

    /// Returns the error of the next output, which must be the failure of a watch stream.
    pub(crate) fn failure(&mut self, cluster: &mut Cluster) -> Error {
        let output = self.next(cluster);
        let Output::WatchFailed { error, .. } = output else { panic!("{output:?}") };
        error
    }

    /// Asserts that there is no output for `ms` milliseconds.
    pub(crate) fn assert_silent(&mut self, cluster: &mut Cluster, ms: u64) {
        for _ in 0..ms {
            cluster.step();
            let output = self.dispatcher.poll();
            assert!(output.is_none(), "{output:?}");
        }
    }
}

pub(crate) fn put(key: impl Into<String>, value_bytes: usize) -> Request {
    let (key, value) = (key.into().into(), vec![7; value_bytes].into());
    Request::Put { origin: Origin::NONE, key, value }
}

pub(crate) fn get(key: &'static str) -> Request {
    Request::Get { consistency: Consistency::Linearizable, key: key.into() }
}

pub(crate) fn transaction(operations: impl IntoIterator<Item = Operation>) -> Request {
    Request::Transaction { origin: Origin::NONE, operations: operations.into_iter().collect() }
}

/// Returns the request that stores a user or a role without a value.
pub(crate) fn put_record(record: Record<'_>) -> Request {
    Request::Put { origin: Origin::NONE, key: record.to_key().into(), value: "".into() }
}

/// Executes requests at the leader, and returns its revision afterwards.
pub(crate) fn execute(cluster: &mut Cluster, requests: impl IntoIterator<Item = Request>) -> u64 {
    let leader = cluster.leader();
    let mut client = Client::of(cluster, leader);
    let mut requests = requests.into_iter().peekable();
    // Requests count as small unless they put more than 1,000 bytes. The loop submits small
    // requests in batches. It pauses before each large put, so that the small simulated disks do
    // not fill up.
    let is_small = |it: &Request| !matches!(it, Request::Put { value, .. } if value.len() > 1_000);
    while let Some(first) = requests.next() {
        if !is_small(&first) {
            (0..50).for_each(|_| cluster.step());
        }
        let rest = std::iter::from_fn(|| requests.next_if(is_small)).take(1_000);
        let ids: Vec<u64> = [first].into_iter().chain(rest).map(|it| client.submit(it)).collect();
        for _ in ids {
            client.reply(cluster).unwrap();
        }
    }
    cluster.service(leader).view().revision
}

/// Runs the cluster until a node has applied `revision`.
pub(crate) fn catch_up(cluster: &mut Cluster, node: u64, revision: u64) {
    cluster.run_until(|it| (it.service(node).view().revision >= revision).then_some(()));
}
