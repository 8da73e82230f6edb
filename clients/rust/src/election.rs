//! Leader election.
//!
//! Elections follow the scheme in `docs/reference/protocol.md`, so clients in any language can take
//! part in the same election.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other response, including future variants, is unexpected"
)]

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use protocol::{
    Certainty, Condition, ErrorCode, Event, Expiry, KeyRange, Lifetime, Operation, Origin, Request,
    Response, Wait,
};

use crate::client::{Client, KeptCall, unexpected};
use crate::session::Session;
use crate::session::lock::LockGuard;
use crate::watch::Watcher;
use crate::{Error, Result};

/// The prefix of every election's key, which keeps elections from overwriting application keys.
const KEY_PREFIX: &[u8] = b"elections/";

fn key_of(name: &[u8]) -> Bytes {
    [KEY_PREFIX, name].concat().into()
}

/// The current leader of an election.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leader {
    /// The value that the leader published, such as its address.
    pub value: Bytes,
    /// The ID of the leader's session.
    pub session: u64,
    /// The revision at which the leader published the value.
    pub revision: u64,
}

/// Leadership of an election. Dropping it resigns in the background.
///
/// Like a [`LockGuard`], this value does not prove that the process is still the leader. Fence
/// leader-only writes with a [transaction](Session::transaction) that requires [`Condition::holds`]
/// for the election's name and [`Leadership::token`]. For an external resource, pass the token and
/// have the resource reject lower tokens.
#[must_use = "dropping the leadership resigns"]
pub struct Leadership {
    /// The election's lock, and the state of the key that holds the leader's published value.
    /// `None` after resignation.
    tenure: Option<Tenure>,
}

struct Tenure {
    lock: LockGuard,
    /// The in-flight update of the election key, if any. The next update waits for its response.
    pending: Option<KeptCall>,
    /// The revision of the last successful update of the election key; 0 before the first.
    revision: u64,
}

impl Session {
    /// Campaigns in an election. Waits until this session is the leader, then publishes `value` to
    /// [observers](Client::observe). Returns `None` if the session was not elected within `wait`.
    ///
    /// Candidates are elected in arrival order. Dropping the returned future withdraws the
    /// candidate. Use a dedicated session for a long wait; see the limits of [`Session`].
    ///
    /// ```no_run
    /// # async fn example(session: holdfast_client::Session) -> holdfast_client::Result<()> {
    /// use holdfast_client::Wait;
    ///
    /// if let Some(leadership) = session.campaign("scheduler", "10.0.0.7:9000", Wait::Forever).await? {
    ///     tokio::select! {
    ///         reason = leadership.lost() => eprintln!("stop: {reason}"),
    ///         () = work() => leadership.resign().await?,
    ///     }
    /// }
    /// # Ok(()) }
    /// # async fn work() {}
    /// ```
    pub async fn campaign(
        &self,
        name: impl Into<Bytes>,
        value: impl Into<Bytes>,
        wait: Wait,
    ) -> Result<Option<Leadership>> {
        let Some(lock) = self.lock(name, wait).await? else {
            return Ok(None);
        };
        let mut leadership =
            Leadership { tenure: Some(Tenure { lock, pending: None, revision: 0 }) };
        leadership.proclaim(value).await?;
        Ok(Some(leadership))
    }
}

impl Leadership {
    /// Returns the fencing token, which is greater than that of every earlier leader of any
    /// election.
    pub fn token(&self) -> u64 {
        self.tenure().lock.token()
    }

    /// Returns whether the session, and therefore the leadership, has been lost.
    pub fn is_lost(&self) -> bool {
        self.tenure().lock.is_lost()
    }

    /// Waits until the session, and therefore the leadership, is lost, and returns the reason. The
    /// caller must then stop all leader-only work.
    ///
    /// This does not detect [`Client::revoke_lock`]. After a revocation, [`Leadership::proclaim`]
    /// and other requests that require the token fail.
    pub async fn lost(&self) -> String {
        self.tenure().lock.lost().await
    }

    /// Publishes a new value to the election's observers, and returns the revision of the write.
    ///
    /// Fails with [`ErrorCode::NotHolder`] or a session error if the leadership has been lost. A
    /// call that times out or is cancelled continues in the background, but never overwrites the
    /// value of a later call.
    pub async fn proclaim(&mut self, value: impl Into<Bytes>) -> Result<u64> {
        let value = value.into();
        self.tenure
            .as_mut()
            .expect(HAS_TENURE)
            .update_with_timeout(|tenure| tenure.proclamation(value))
            .await
    }

    /// Resigns, so that the next candidate becomes the leader. When this call succeeds, the
    /// leader's value has been removed.
    ///
    /// Fails with [`ErrorCode::NotHolder`] if the election's lock was revoked. If the future is
    /// dropped or the cluster is unreachable, the resignation continues in the background. The lock
    /// is released even if the value cannot be removed.
    pub async fn resign(mut self) -> Result<()> {
        let tenure = self.tenure.as_mut().expect(HAS_TENURE);
        match tenure.update_with_timeout(Tenure::resignation).await {
            // The release below reports the loss of the lock.
            Err(error) if error.code() == ErrorCode::NotHolder => {
                tenure.update_with_timeout(Tenure::retraction).await.ok();
            }
            resigned => drop(resigned?),
        }
        let tenure = self.tenure.take().expect(HAS_TENURE);
        tenure.lock.release().await
    }

    fn tenure(&self) -> &Tenure {
        self.tenure.as_ref().expect(HAS_TENURE)
    }
}

const HAS_TENURE: &str = "the lock is only taken when the `Leadership` is consumed";

impl fmt::Debug for Leadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leadership").field("lock", &self.tenure().lock).finish_non_exhaustive()
    }
}

impl Drop for Leadership {
    fn drop(&mut self) {
        let Some(mut tenure) = self.tenure.take().filter(|tenure| !tenure.lock.is_lost()) else {
            return;
        };
        let shared = Arc::clone(tenure.lock.session().client().shared());
        shared.spawn_cleanup(async move {
            // Delete the election key before the lock is released, so that the key cannot outlive
            // the lock.
            if let Err(error) = tenure.update(Tenure::resignation).await {
                tracing::debug!(%error, "leadership was already lost at resignation");
                if error.code() == ErrorCode::NotHolder {
                    tenure.update(Tenure::retraction).await.ok();
                }
            }
            // Start the release before the cleanup counts as complete.
            drop(tenure);
        });
    }
}

impl Tenure {
    /// Returns a transaction that sets the election key, provided that this session is still the
    /// leader.
    fn proclamation(&self, value: Bytes) -> Vec<Operation> {
        let life = Lifetime::Session(self.lock.session().id());
        let put = Operation::put_for(life, key_of(self.lock.name()), value);
        vec![Operation::Require(self.leads()), put]
    }

    /// Returns a transaction that deletes the election key, provided that this session is still the
    /// leader.
    fn resignation(&self) -> Vec<Operation> {
        vec![Operation::Require(self.leads()), Operation::delete(key_of(self.lock.name()))]
    }

    /// Returns a transaction that deletes the election key after the lock was revoked, unless
    /// another leader has written the key. It needs the permission to read the key, which a
    /// candidate may lack.
    fn retraction(&self) -> Vec<Operation> {
        let key = key_of(self.lock.name());
        let is_unchanged = Condition::unchanged(key.clone(), self.revision);
        vec![Operation::Require(is_unchanged), Operation::delete(key)]
    }

    fn leads(&self) -> Condition {
        Condition::holds(self.lock.name().clone(), self.lock.token())
    }

    /// Runs [`Tenure::update`], but stops waiting after the client's timeout.
    async fn update_with_timeout(
        &mut self,
        operations: impl FnOnce(&Tenure) -> Vec<Operation>,
    ) -> Result<u64> {
        let timeout = self.lock.session().client().call_timeout().limit();
        let mut certainty = Certainty::NotDone;
        let update = self.update(|tenure| {
            certainty = Certainty::Unknown;
            operations(tenure)
        });
        let response = tokio::time::timeout(timeout, update).await;
        response.unwrap_or_else(|_| {
            let problem = "the last update of the election key is still in flight".to_owned();
            Err(Error::Timeout { certainty, problem })
        })
    }

    /// Updates the election key, after the previous update has completed.
    ///
    /// The request has no deadline, because a request that timed out in flight could take effect
    /// after the next update.
    async fn update(&mut self, operations: impl FnOnce(&Tenure) -> Vec<Operation>) -> Result<u64> {
        if self.pending.is_some() {
            // Wait for the previous update of the election key to complete. Ignore its result,
            // because its caller has stopped waiting.
            self.finish_update().await.ok();
        }
        let request = Request::Transaction { origin: Origin::NONE, operations: operations(self) };
        self.pending = Some(self.lock.session().keep_urgent_call(request));
        self.finish_update().await
    }

    /// Waits for the response to the last update of the election key, and returns its revision.
    async fn finish_update(&mut self) -> Result<u64> {
        let pending = self.pending.as_mut().expect("an update is pending");
        let response = pending.await;
        self.pending = None;
        match response? {
            Response::Transaction { revision, .. } => {
                self.revision = revision;
                Ok(revision)
            }
            other => Err(unexpected(&other)),
        }
    }
}

impl Client {
    /// Observes the leader of an election without campaigning. The election need not have any
    /// candidates yet.
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
    /// let mut observer = client.observe("scheduler");
    /// loop {
    ///     match observer.next().await? {
    ///         Some(leader) => println!("{:?} leads since revision {}", leader.value, leader.revision),
    ///         None => println!("no leader"),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn observe(&self, name: impl Into<Bytes>) -> Observer {
        let key = KeyRange::key(key_of(&name.into()));
        let watcher = self.mirror(key.clone());
        Observer { client: self.clone(), key, watcher, events: VecDeque::new() }
    }
}

/// A stream of an election's leader changes, created by [`Client::observe`]. As a [`Stream`], it
/// yields the results of [`Observer::next`] and never ends.
#[derive(Debug)]
#[must_use = "an observer does nothing until it is read"]
pub struct Observer {
    client: Client,
    key: KeyRange,
    watcher: Watcher,
    /// Events that [`Observer::next`] has not returned yet.
    events: VecDeque<Event>,
}

impl Observer {
    /// Returns the current leader on the first call, and waits for the next change on later calls.
    /// `None` means that the election has no leader.
    ///
    /// This method is cancel safe and can be called again after an error without skipping a leader.
    /// If the observer falls so far behind that the changes have been compacted, it restarts from
    /// the current leader.
    pub async fn next(&mut self) -> Result<Option<Leader>> {
        poll_fn(|cx| self.poll_leader(cx)).await
    }

    fn poll_leader(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Leader>>> {
        while self.events.is_empty() {
            match ready!(self.watcher.poll_batch(cx)) {
                // An empty batch means that the election had no leader when the watch began.
                Ok(events) if events.is_empty() => return Poll::Ready(Ok(None)),
                Ok(events) => self.events.extend(events),
                Err(error) if error.code() == ErrorCode::Compacted => {
                    self.watcher = self.client.mirror(self.key.clone());
                }
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(self.events.pop_front().and_then(leader)))
    }
}

impl Stream for Observer {
    type Item = Result<Option<Leader>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_leader(cx).map(Some)
    }
}

/// Returns the new leader from a watch event on the election key. Returns `None` if the key was
/// deleted or is not tied to a session.
fn leader(event: Event) -> Option<Leader> {
    let item = event.item?;
    let Expiry::Session(session) = item.end() else { return None };
    Some(Leader { value: item.value, session, revision: event.revision })
}
