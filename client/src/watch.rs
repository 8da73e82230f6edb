//! Watching keys for changes.
//!
//! Watches require protocol version 3.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other response, including future variants, is unexpected"
)]

use std::time::Duration;

use bytes::Bytes;
use protocol::{
    ChangePosition, Consistency, ConsumerOffset, Event, KeyRange, RangeItem, Request, Response,
    Scan, Watch,
};
use tokio::sync::oneshot;

use crate::Result;
use crate::client::{Client, closed, unexpected};
use crate::driver::Command;
use crate::revisions::Pages;

/// The maximum time that a node takes to respond to a watch request.
const WAIT_MAX: Duration = Duration::from_secs(31);

impl Client {
    /// Watches a key range for changes, starting now or from the position in `watch`.
    ///
    /// Fails if the cluster is unreachable or the start revision is unavailable, for example
    /// because it has been compacted. One client supports about 2,000 concurrently waiting watches;
    /// create another client for more. Requires protocol version 3.
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
    /// use holdfast_client::{KeyRange, Watch};
    ///
    /// let mut watcher = client.watch(Watch::new(KeyRange::prefix("config/"))).await?;
    /// loop {
    ///     for event in watcher.next().await? {
    ///         println!("{:?} is {:?} since revision {}", event.key, event.item, event.revision);
    ///     }
    /// }
    /// # }
    /// ```
    pub async fn watch(&self, watch: Watch) -> Result<Watcher> {
        // The first request does not wait for a change, so that it completes within the call
        // timeout.
        let first = Watch { wait: false, ..watch.clone() };
        let first = Some(events(self.call(Request::Watch(first)).await?)?);
        let mut watcher =
            Watcher { client: self.clone(), watch, initial_pages: None, first, pending: None };
        if let Some((upto, _)) = watcher.first.take_if(|(_, events)| events.is_empty()) {
            watcher.watch.after = Some(upto);
        }
        Ok(watcher)
    }

    /// Stores a named reader's cursor in the cluster: the revision up to which it has processed all
    /// changes. The reader can resume from the cursor on any machine.
    ///
    /// The cursor delays the compaction of unread changes until they outnumber the keys in the
    /// store. `reader` is 1 to 255 bytes long. Revision 0 deletes the cursor. This call is
    /// idempotent.
    pub async fn commit_offset(&self, reader: impl Into<Bytes>, revision: u64) -> Result<()> {
        match self.call(Request::KeepPlace { reader: reader.into(), revision }).await? {
            Response::PlaceKept => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// The former name of [`Client::commit_offset`], kept for compatibility.
    pub async fn keep_place(&self, reader: impl Into<Bytes>, revision: u64) -> Result<()> {
        self.commit_offset(reader, revision).await
    }

    /// Lists the reader cursors stored with [`Client::commit_offset`].
    pub async fn readers(&self) -> Result<Vec<ConsumerOffset>> {
        let consistency = Consistency::Linearizable;
        match self.call(Request::Readers { consistency }).await? {
            Response::Readers { readers, .. } => Ok(readers),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns a watcher that first yields every existing key in `range` as a put event, then all
    /// later changes, without gaps or duplicates.
    pub fn mirror(&self, range: KeyRange) -> Watcher {
        let initial_pages = Some(self.pages(Scan::new(range.clone())));
        let watch = Watch::new(range);
        Watcher { client: self.clone(), watch, initial_pages, first: None, pending: None }
    }
}

/// A stream of key changes, created by [`Client::watch`] or [`Client::mirror`].
pub struct Watcher {
    client: Client,
    /// The watch parameters. `after` is the position up to which events have been delivered.
    watch: Watch,
    /// For a mirror, the remaining pages of existing keys, which are delivered before any change.
    initial_pages: Option<Pages>,
    /// The first response, until it is delivered: the position that it covers, and its events.
    first: Option<(ChangePosition, Vec<Event>)>,
    /// The pending watch request. It survives a cancelled [`Watcher::next`], because a node keeps
    /// each watch request until it has events, and limits the number of such requests.
    pending: Option<oneshot::Receiver<Result<Response>>>,
}

impl Watcher {
    /// Waits for the next batch of events, in revision order. The events of one revision arrive
    /// together unless they exceed one page. The batch is empty if a non-waiting watch has caught
    /// up, or if a mirror starts on an empty range.
    ///
    /// This method is cancel safe and can be called again after an error: no event is skipped or
    /// duplicated.
    ///
    /// # Errors
    ///
    /// Fails if the cluster stays unreachable for the client's timeout, or with
    /// [`Compacted`](crate::ErrorCode::Compacted) if the next events have been compacted.
    pub async fn next(&mut self) -> Result<Vec<Event>> {
        if let Some(pages) = &mut self.initial_pages
            && let Some(page) = pages.next().await?
        {
            self.watch.after = Some(page.revision.into());
            if !page.more {
                self.initial_pages = None;
            }
            return Ok(page.items.into_iter().map(put_event).collect());
        }
        if let Some((upto, events)) = self.first.take() {
            self.watch.after = Some(upto);
            return Ok(events);
        }
        loop {
            let events = self.request_events().await?;
            if !events.is_empty() || !self.watch.wait {
                return Ok(events);
            }
        }
    }

    /// Returns the position up to which all events have been delivered. A new watch, on any client,
    /// can resume [after](Watch::after) it. Returns `None` until a [mirror](Client::mirror) has
    /// delivered all existing keys.
    pub fn upto(&self) -> Option<ChangePosition> {
        self.watch.after.filter(|_| self.initial_pages.is_none())
    }

    async fn request_events(&mut self) -> Result<Vec<Event>> {
        let reply = if let Some(reply) = &mut self.pending {
            reply
        } else {
            let timeout = self.client.timeout() + WAIT_MAX;
            let request = Request::Watch(self.watch.clone());
            self.pending.insert(self.client.start_call(None, request, Some(timeout))?)
        };
        let response = reply.await.map_err(|_| closed());
        self.pending = None;
        let (upto, events) = events(response??)?;
        self.watch.after = Some(upto);
        Ok(events)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        // Abandon the pending request, or `Client::settle` would wait for the node to respond to
        // it.
        if self.pending.take().is_some()
            && let Err(error) = self.client.send(Command::AbandonWaits)
        {
            tracing::debug!(%error, "a watcher outlived its client");
        }
    }
}

fn events(response: Response) -> Result<(ChangePosition, Vec<Event>)> {
    match response {
        Response::Events { upto, events, .. } => Ok((upto, events)),
        other => Err(unexpected(&other)),
    }
}

/// Converts an existing key to a put event.
fn put_event(RangeItem { key, item }: RangeItem) -> Event {
    let (revision, user) = (item.mod_revision, String::new());
    Event { revision, time_ms: 0, user, key, item: Some(item), previous: None }
}
