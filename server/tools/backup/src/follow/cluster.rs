//! What the agent needs from a cluster, and how the client library provides it.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other response type, present or future, is a server bug"
)]

use std::collections::BTreeSet;
use std::io::Write;

use bytes::Bytes;
use client::{BulkClient, Client};
use ctl::connect::{ConnectArgs, unexpected};
use ctl::outcome::Failure;
use protocol::{
    BatchPage, ChangePosition, ErrorCode, Event, KeyRange, LeaseStatus, LogChanges, LogRequest,
    Request, Response, Watch,
};
use support::clock::Clock;
use tokio::runtime::Handle;

use crate::RETRY_TIMEOUT;
use crate::format::Header;
use crate::import::marker_key;
use crate::logs::read_batches;
use crate::offsets::Reading;
use crate::save::{SaveOptions, describe_gap, save};

/// A cluster. Every call blocks, and every read is linearizable.
pub(super) trait Cluster {
    /// Returns the changes to `range` after a position, without waiting for more.
    ///
    /// Fails with [`ErrorCode::Corrupt`] only if every member works, and none can read the changes.
    fn watch(&mut self, range: KeyRange, after: ChangePosition) -> Result<Page, Failure>;

    /// Returns one page of the batches that are not keys.
    fn batches(&mut self, read: LogChanges) -> Result<BatchPage, Failure>;

    fn status(&mut self) -> Result<Status, Failure>;

    /// Lists the leases whose session is at least `first_session`.
    fn leases(&mut self, first_session: u64) -> Result<Vec<LeaseStatus>, Failure>;

    /// Asks the cluster to retain the history after `revision`.
    fn retain_after(&mut self, revision: u64) -> Result<(), Failure>;

    /// Writes a complete backup without the keys under the `excluded` prefixes.
    fn save(&mut self, excluded: &[Bytes], to: &mut dyn Write) -> Result<Header, Failure>;
}

/// One response to a watch.
#[derive(Clone, Debug)]
pub(super) struct Page {
    pub(super) events: Vec<Event>,
    /// The position up to which all events have been delivered.
    pub(super) upto: ChangePosition,
    /// Whether more events are already available.
    pub(super) more: bool,
}

/// The counters of a cluster.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Status {
    pub(super) revision: u64,
    /// The oldest readable revision.
    pub(super) oldest_revision: u64,
    /// The highest fencing token granted.
    pub(super) token: u64,
    /// The cluster's clock, in milliseconds since the Unix epoch.
    pub(super) time_ms: u64,
    /// The agent's clock at that time, and how far off it may be because of the round trip.
    pub(super) local_ms: u64,
    pub(super) local_error_ms: u64,
}

impl Status {
    pub(super) fn reading(&self) -> Reading {
        Reading { time_ms: self.time_ms, local_ms: self.local_ms, error_ms: self.local_error_ms }
    }
}

/// A real cluster. Its calls must come from outside the runtime that drives the client.
pub(super) struct Remote {
    runtime: Handle,
    connect: ConnectArgs,
    endpoints: Vec<String>,
    client: Client,
    bulk: BulkClient,
    /// The name of the agent's reader cursor.
    reader: Bytes,
    /// The last watch that has failed.
    failed: Option<Watch>,
}

impl Remote {
    /// Must be called within the runtime that drives `client`.
    pub(super) fn new(
        connect: &ConnectArgs,
        client: &Client,
        reader: Bytes,
    ) -> Result<Remote, Failure> {
        let runtime = Handle::current();
        let bulk = connect.target()?.bulk_client(client.timeout()).after_login();
        let (endpoints, connect, client) =
            (connect.cluster()?.endpoints, connect.clone(), client.clone());
        Ok(Remote { runtime, connect, endpoints, client, bulk, reader, failed: None })
    }

    fn call(&self, request: Request) -> Result<Response, Failure> {
        Ok(self.runtime.block_on(self.client.call(request))?)
    }

    /// Sends `watch` to each member in turn, and returns the first page. Returns `None` if no
    /// member has returned a page, but some member was unreachable or inconclusive.
    async fn ask_every_member(&self, watch: &Watch) -> Result<Option<Response>, Failure> {
        let members = self.client.members().await?.members;
        let mut undecided: BTreeSet<_> = members.iter().map(|it| it.peer.node).collect();
        // The advertised addresses may be unreachable from here.
        let mut addresses = self.endpoints.clone();
        addresses.extend(members.into_iter().map(|it| it.peer.addr).filter(|it| !it.is_empty()));
        for address in &addresses {
            let status = self.client.status(address).await;
            let Some(node) = status.ok().map(|it| it.node).filter(|it| undecided.contains(it))
            else {
                continue;
            };
            let ask = |watch| self.client.call_endpoint(address, Request::Watch(watch));
            let refusal = match ask(watch.clone()).await {
                Ok(page) => return Ok(Some(page)),
                Err(client::Error::Refused(refusal)) => refusal,
                Err(_) => continue,
            };
            // A member without a leader also responds with `Unavailable`. A second watch, for the
            // newest changes, rules that out.
            if matches!(refusal.code, ErrorCode::Unavailable | ErrorCode::Corrupt)
                && ask(Watch { after: None, ..watch.clone() }).await.is_ok()
                && undecided.remove(&node)
                && undecided.is_empty()
            {
                let message = format!("no member can read them; node {node}: {}", refusal.message);
                return Err(Failure { code: Some(ErrorCode::Corrupt), ..Failure::failed(message) });
            }
        }
        Ok(None)
    }

    /// Sends `watch` to the cluster. If it has just failed there, asks every member first, because
    /// an error of the client does not tell which members it has reached.
    fn read_page(&self, watch: &Watch) -> Result<Response, Failure> {
        if self.failed.as_ref() == Some(watch)
            && let Some(page) = self.runtime.block_on(self.ask_every_member(watch))?
        {
            return Ok(page);
        }
        self.call(Request::Watch(watch.clone())).map_err(of_one_node)
    }
}

impl Cluster for Remote {
    fn watch(&mut self, range: KeyRange, after: ChangePosition) -> Result<Page, Failure> {
        let watch = Watch { after: Some(after), wait: false, ..Watch::new(range) };
        let page = self.read_page(&watch);
        if page.is_err() {
            self.failed = Some(watch);
        } else {
            self.failed.take_if(|failed| *failed == watch);
        }
        match page? {
            Response::Events { upto, more, events } => Ok(Page { events, upto, more }),
            other => Err(unexpected(&other)),
        }
    }

    fn batches(&mut self, read: LogChanges) -> Result<BatchPage, Failure> {
        let page = self.runtime.block_on(read_batches(&self.client, LogRequest::Changes(read)));
        page.map_err(|error| of_one_node(error.into()))
    }

    fn status(&mut self) -> Result<Status, Failure> {
        // Any key will do. The revision in a node's status could be stale.
        let revision = self.runtime.block_on(self.client.get(marker_key()))?.revision;
        let clock = Clock::start();
        let figures = match self.call(Request::Figures)? {
            Response::Figures(figures) => figures,
            other => return Err(unexpected(&other)),
        };
        let local_error_ms = clock.now().0 / 2_000;
        let figure = |name| figures.iter().find(|it| it.name == name).map_or(0, |it| it.value);
        Ok(Status {
            revision,
            oldest_revision: oldest_followed(figure("history_revision"), figure("feed_revision")),
            token: figure("fencing_token"),
            time_ms: figure("clock_ms"),
            local_ms: clock.wall_ms().saturating_sub(local_error_ms),
            local_error_ms,
        })
    }

    fn leases(&mut self, first_session: u64) -> Result<Vec<LeaseStatus>, Failure> {
        Ok(self.runtime.block_on(self.bulk.leases_from(first_session))?)
    }

    fn retain_after(&mut self, revision: u64) -> Result<(), Failure> {
        Ok(self.runtime.block_on(self.client.commit_offset(self.reader.clone(), revision))?)
    }

    fn save(&mut self, excluded: &[Bytes], to: &mut dyn Write) -> Result<Header, Failure> {
        let options = SaveOptions {
            exclude: excluded,
            may_be_partial: false,
            allows_gaps: true,
            show_progress: false,
            destination: "the archive",
        };
        let bulk = self.connect.target()?.bulk_client(self.client.timeout().max(RETRY_TIMEOUT));
        let saved = self.runtime.block_on(save(&self.client, bulk.after_login(), options, to))?;
        for log in &saved.incomplete_logs {
            tracing::warn!("{}: the base has a gap in that log", describe_gap(log));
        }
        Ok(saved.header)
    }
}

/// Removes the code `Corrupt`, because one node's corruption says nothing about the other nodes.
fn of_one_node(failure: Failure) -> Failure {
    Failure { code: failure.code.filter(|code| *code != ErrorCode::Corrupt), ..failure }
}

/// Returns the oldest revision after which a watch can start, given a node's oldest readable
/// revision and the first revision of its feed. The latter is 0 if the node has no feed.
fn oldest_followed(readable: u64, feed: u64) -> u64 {
    if (1..readable).contains(&feed) { feed.max(2) - 1 } else { readable }
}
