//! The client handle and the basic key-value operations.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other response, including future variants, is unexpected"
)]

use std::fmt;
use std::panic::{AssertUnwindSafe, RefUnwindSafe, UnwindSafe};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use protocol::{
    Certainty, Consistency, ErrorCode, Expect, Hello, Item, KeyRange, LockHolder, LockStatus,
    LogRequest, MemberChange, Members, NodeStatus, Origin, RangeItem, Request, Response,
};

use crate::clock::{Clock, within};
use crate::core::{Core, SessionKey, Target, is_long_poll, reads_state, stand_in};
use crate::driver::Driver;
use crate::login::ReloadableLogin;
use crate::options::{ClientOptions, ReadFrom};
use crate::producers::Producers;
use crate::shared::{CallKind, Reply, Shared, Submission, Timeout, closed};
use crate::tls::Tls;
use crate::{Error, Result};

/// How long a node may hold a read that waits for the messages of a log, with a margin.
const LONG_POLL_MAX: Duration = Duration::from_secs(31);

/// A client for one cluster. Clones share connections, which close when the last clone and the last
/// [`Session`] are dropped.
///
/// Calls go to the current leader unless documented otherwise, if necessary relayed by another
/// node. [`ClientOptions::read_from`] sends reads and watches to the given endpoints instead.
///
/// # Retries
///
/// The client retries reads, and writes that are known not to have been applied, until the timeout.
/// A call fails immediately if every known node rejects the client permanently, for example because
/// of an incompatible release or a different cluster ID.
///
/// A write outside a session is never retried after a lost response: [`Error::certainty`] is then
/// [`Certainty::Unknown`]. A write in a [`Session`] is retried and takes effect exactly once.
///
/// # Load
///
/// The client sends reads and writes as fast as the link carries them, and queues the rest. The time
/// in the queue counts towards the timeout. Under overload, the excess calls fail unsent, with an
/// [`Error::Timeout`] that names the queue. Sessions, locks and elections have their own connection,
/// so the client's load does not delay them.
///
/// # Cancellation
///
/// Any future may be dropped at any time. A call that has not been sent is discarded. A write that
/// has been sent may still take effect, and is not retried.
///
/// # Runtime
///
/// A task in the tokio runtime that created the client does all of its I/O. While that runtime does
/// not run, calls wait and sessions are not renewed. Once it has shut down, all sessions are lost and
/// all calls fail with [`Error::Closed`]. A client in a `static` therefore cannot serve several
/// `#[tokio::test]` functions.
///
/// [`Session`]: crate::Session
#[derive(Clone)]
pub struct Client {
    handle: Arc<Handle>,
    timeout: Timeout,
    /// The session in which this client sends its writes, if any.
    session: Option<SessionKey>,
}

/// The reference that all clones of a client share. Dropping it lets the drivers finish.
struct Handle {
    shared: Arc<Shared>,
    /// The state of the reads and watches, if they do not go to the leader.
    reader: Option<Arc<Shared>>,
    producers: Producers,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.finish();
        if let Some(reader) = &self.reader {
            reader.finish();
        }
    }
}

// A panic while the shared state is locked stops the client, so no broken invariant is visible.
impl UnwindSafe for Handle {}
impl RefUnwindSafe for Handle {}

/// A call that a cancel-safe method keeps between its invocations.
pub(crate) type KeptCall =
    AssertUnwindSafe<Pin<Box<dyn Future<Output = Result<Response>> + Send + Sync>>>;

/// The result of reading one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GetReply {
    /// The store revision at which the read was served.
    pub revision: u64,
    /// The key's value and metadata; `None` if the key does not exist.
    pub item: Option<Item>,
}

impl GetReply {
    /// Returns the key's value, or `None` if the key does not exist.
    pub fn value(&self) -> Option<&[u8]> {
        self.item.as_ref().map(|item| &item.value[..])
    }
}

/// One page of a range read or scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangePage {
    /// The store revision at which the read was served.
    pub revision: u64,
    /// The items, in ascending key order unless the scan requested descending order.
    pub items: Vec<RangeItem>,
    /// Whether more keys follow the last item. [`KeyRange::after`] gives the remaining range.
    pub more: bool,
}

/// The result of a delete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeleteReply {
    /// The revision of the delete, or the current revision if nothing was deleted.
    pub revision: u64,
    /// The number of keys deleted.
    pub deleted: u64,
}

/// The result of a compare-and-set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use = "a mismatch is not an error, so check `swapped`"]
pub struct CompareAndSetReply {
    /// The revision of the write, or the current revision if nothing changed.
    pub revision: u64,
    /// Whether the comparison succeeded and the key was set or deleted.
    pub swapped: bool,
    /// The key's modification revision after the request; 0 if the key does not exist.
    pub mod_revision: u64,
}

/// The state of one lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockReply {
    /// The store revision at which the read was served.
    pub revision: u64,
    /// The lock's holder; `None` if the lock is not held.
    pub holder: Option<LockHolder>,
    /// The number of acquire requests that are waiting for the lock.
    pub waiters: u32,
}

/// One page of locks, with their holders and waiters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocksPage {
    /// The cluster's current time, in milliseconds since the Unix epoch. Compare the locks'
    /// timestamps with this value, not with the local clock.
    pub now_ms: u64,
    /// The locks, sorted by name.
    pub locks: Vec<LockStatus>,
    /// Whether more locks follow the last lock of this page.
    pub more: bool,
}

impl Client {
    /// Creates a client from a list of `host:port` endpoints. One endpoint is enough: the client
    /// discovers the other nodes.
    ///
    /// The client connects lazily, so an unreachable cluster is reported by the first call.
    ///
    /// # Errors
    ///
    /// Fails if `endpoints` is empty, an endpoint is malformed, or a TLS file cannot be loaded.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    pub fn connect(endpoints: &[String], options: ClientOptions) -> Result<Client> {
        let timeout = options.call_timeout();
        let hello = Hello { cluster_id: options.cluster_id, ..Hello::new(options.name) };
        let seed = options.seed.map_or_else(random_seed, Ok)?;
        let mut core = Core::new(hello, endpoints, seed)?;
        core.set_waits_max(options.waits_max);
        let reloadable = options.login.clone().zip(options.login_file);
        if let Some(login) = options.login {
            core.log_in(login, options.tls.is_some());
        }
        let spawn = |core| -> Result<Arc<Shared>> {
            let tls = options.tls.as_ref().map(Tls::connector).transpose()?;
            let login = reloadable.clone().map(|(login, file)| ReloadableLogin { login, file });
            let shared = Arc::new(Shared::new(core, Clock::new(), options.queue_bytes_max));
            Driver::spawn(Arc::clone(&shared), tls, login);
            Ok(shared)
        };
        let reader = (options.read_from == ReadFrom::Endpoints).then(|| core.reader());
        let mut handle =
            Handle { shared: spawn(core)?, reader: None, producers: Producers::default() };
        handle.reader = reader.map(spawn).transpose()?;
        Ok(Client { handle: Arc::new(handle), timeout, session: None })
    }

    /// Like [`Client::connect`], with endpoints of any string type.
    ///
    /// ```no_run
    /// # fn example() -> holdfast_client::Result<()> {
    /// use holdfast_client::{Client, ClientOptions};
    ///
    /// let client = Client::connect_to(["db1:7400", "db2:7400"], ClientOptions::default())?;
    /// # Ok(()) }
    /// ```
    pub fn connect_to(
        endpoints: impl IntoIterator<Item = impl AsRef<str>>,
        options: ClientOptions,
    ) -> Result<Client> {
        let endpoints = endpoints.into_iter().map(|endpoint| endpoint.as_ref().to_owned());
        Client::connect(&endpoints.collect::<Vec<String>>(), options)
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.handle.shared
    }

    /// Returns the state that serves reads and watches.
    pub(crate) fn reader(&self) -> &Arc<Shared> {
        self.handle.reader.as_ref().unwrap_or(&self.handle.shared)
    }

    /// Returns a clone of this client that sends its writes in `session`.
    pub(crate) fn in_session(&self, session: SessionKey) -> Client {
        Client { session: Some(session), ..self.clone() }
    }

    /// Returns a clone of this client that sends its writes outside any session.
    pub(crate) fn without_session(&self) -> Client {
        Client { session: None, ..self.clone() }
    }

    /// Returns a clone of this client that uses a fixed timeout for its calls.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        Client { timeout: Timeout { duration: timeout, adapts: false }, ..self.clone() }
    }

    /// Returns the timeout of each call, including its retries. The default timeout grows while the
    /// cluster is slow; see [`ClientOptions::adapts_default_timeout`].
    pub fn timeout(&self) -> Duration {
        self.timeout.duration
    }

    pub(crate) fn call_timeout(&self) -> Timeout {
        self.timeout
    }

    /// Sets a key and returns the revision of the write.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<u64> {
        let request = Request::Put { origin: Origin::NONE, key: key.into(), value: value.into() };
        match self.write(request).await? {
            Response::Put { revision } => Ok(revision),
            other => Err(unexpected(&other)),
        }
    }

    /// Reads a key. The read is linearizable: it sees every write acknowledged before it began.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<GetReply> {
        let consistency = Consistency::Linearizable;
        got(self.call_in(None, Request::Get { consistency, key: key.into() }, self.timeout).await?)
    }

    /// Reads a key with the given consistency level.
    pub async fn get_with(
        &self,
        consistency: Consistency,
        key: impl Into<Bytes>,
    ) -> Result<GetReply> {
        got(self.call_in(None, Request::Get { consistency, key: key.into() }, self.timeout).await?)
    }

    /// Reads a counter, as [`Client::add`] stores it. Returns `None` if the key does not exist.
    ///
    /// Fails with [`ErrorCode::NotACounter`] if the key's value is not a decimal integer.
    pub async fn get_number(&self, key: impl AsRef<[u8]>) -> Result<Option<i64>> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let Some(item) = self.get(key.clone()).await?.item else { return Ok(None) };
        item.number().map(Some).ok_or_else(|| {
            let message = format!("the value of `{}` is not a 64-bit integer", key.escape_ascii());
            protocol::Error::not_done(ErrorCode::NotACounter, message).into()
        })
    }

    /// Deletes a key. A missing key is not an error.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<DeleteReply> {
        deleted(self.write(Request::Delete { origin: Origin::NONE, key: key.into() }).await?)
    }

    /// Atomically deletes all keys in a range. An [empty prefix](KeyRange::prefix) is refused.
    pub async fn delete_range(&self, range: KeyRange) -> Result<DeleteReply> {
        deleted(self.write(Request::DeleteRange { origin: Origin::NONE, range }).await?)
    }

    /// Reads one page of a range, in key order. A page has at most `limit` items (0 for no limit)
    /// and about 1 MiB of data. Use [`Client::pages`] to read a whole range at one revision.
    pub async fn range(&self, range: KeyRange, limit: u32) -> Result<RangePage> {
        let request = Request::Range {
            consistency: Consistency::Linearizable,
            range,
            limit,
            keys_only: false,
        };
        self.range_with(request).await
    }

    /// Reads one page of the keys in a range, with empty values. A page has at most `limit` items
    /// (0 for no limit) and about 1 MiB of data.
    pub async fn range_keys(&self, range: KeyRange, limit: u32) -> Result<RangePage> {
        let request = Request::Range {
            consistency: Consistency::Linearizable,
            range,
            limit,
            keys_only: true,
        };
        self.range_with(request).await
    }

    /// Atomically sets a key, or deletes it if `value` is `None`, provided that it matches
    /// `expect`.
    ///
    /// A mismatch is not an error: check [`CompareAndSetReply::swapped`].
    pub async fn compare_and_set(
        &self,
        key: impl Into<Bytes>,
        expect: Expect,
        value: Option<Bytes>,
    ) -> Result<CompareAndSetReply> {
        let (origin, key) = (Origin::NONE, key.into());
        match self.write(Request::CompareAndSet { origin, key, expect, value }).await? {
            Response::CompareAndSet { revision, swapped, mod_revision } => {
                Ok(CompareAndSetReply { revision, swapped, mod_revision })
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the status of the node at `endpoint` (`host:port`), which need not be the leader.
    /// The request is not retried.
    pub async fn status(&self, endpoint: &str) -> Result<NodeStatus> {
        match self.call_endpoint(endpoint, Request::Status).await? {
            Response::Status(status) => Ok(*status),
            other => Err(unexpected(&other)),
        }
    }

    /// Lists the cluster's members and their replication progress.
    pub async fn members(&self) -> Result<Members> {
        match self.call(Request::Members).await? {
            Response::Members(members) => Ok(*members),
            other => Err(unexpected(&other)),
        }
    }

    /// Starts a membership change. Poll [`Client::members`] to see when it has completed.
    ///
    /// The leader accepts a [`MemberChange::Quorum`] even if too few voters are reachable to form
    /// the new quorum. No leader can be elected after such a change. Check [`Client::members`]
    /// first, as `holdfast member` does.
    pub async fn change_members(&self, change: MemberChange) -> Result<()> {
        match self.call(Request::ChangeMembers(change)).await? {
            Response::ChangingMembers => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Starts a leadership transfer to `node`, or to the most up-to-date voter if `node` is `None`.
    /// Returns the target's node ID.
    ///
    /// If the leader has no contact with the target, for example just after a restart, the call
    /// waits until the timeout. The target needs an election quorum of reachable voters, which the
    /// leader does not check.
    pub async fn transfer(&self, node: Option<u64>) -> Result<u64> {
        match self.call(Request::Transfer { node }).await? {
            Response::Transferring { node } => Ok(node),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns a lock's holder and its number of waiters.
    pub async fn lock_state(&self, name: impl Into<Bytes>) -> Result<LockReply> {
        let consistency = Consistency::Linearizable;
        match self.call(Request::LockQuery { consistency, name: name.into() }).await? {
            Response::LockState { revision, holder, waiters } => {
                Ok(LockReply { revision, holder, waiters })
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Lists one page of the locks whose names are in `range`, with their holders and waiters. A
    /// page has at most `limit` locks (0 for as many as fit). For the next page, pass the last
    /// lock's name to [`KeyRange::after`].
    pub async fn locks(&self, range: KeyRange, limit: u32) -> Result<LocksPage> {
        let consistency = Consistency::Linearizable;
        match self.call(Request::Locks { consistency, range, limit }).await? {
            Response::Locks { now_ms, locks, more } => Ok(LocksPage { now_ms, locks, more }),
            other => Err(unexpected(&other)),
        }
    }

    /// Forcibly releases the locks held under a fencing token, for example when their holder is
    /// stuck. The holder is not notified and keeps running until its token is rejected.
    pub async fn revoke_lock(&self, name: impl Into<Bytes>, token: u64) -> Result<()> {
        let (origin, name) = (Origin::NONE, name.into());
        match self.call(Request::LockRelease { origin, name, token }).await? {
            Response::LockReleased => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Closes the client's producers, waits until their messages are stored, and then
    /// [settles](Client::settle). Call it before the process exits.
    ///
    /// Fails with [`Error::Unsent`] if a producer has lost messages, unless one of its own calls has
    /// returned that failure. Clones of the client stay usable, but their producers are closed too.
    pub async fn close(self) -> Result<()> {
        self.producers().close().await;
        self.settle().await
    }

    /// Waits until all in-flight requests have completed. This includes the background cleanup of
    /// dropped lock guards, sessions and lock acquisitions, and the messages of all producers.
    ///
    /// Fails with [`Error::Timeout`] if requests are still in flight after the client's timeout, and
    /// with [`Error::Unsent`] like [`Client::close`].
    pub async fn settle(&self) -> Result<()> {
        let both = async {
            self.producers().flush().await;
            self.shared().settled()?.await.map_err(|_| closed())?;
            let Some(reader) = &self.handle.reader else { return Ok(()) };
            reader.settled()?.await.map_err(|_| closed())
        };
        let settled = within(self.timeout.limit(), both).await;
        let timed_out = || Error::Timeout {
            certainty: Certainty::Unknown,
            problem: "requests are still in flight".to_owned(),
        };
        self.producers().take_loss().map_or_else(|| settled.ok_or_else(timed_out)?, Err)
    }

    /// Sends a raw protocol request to the leader, with the client's timeout and retry rules.
    pub async fn call(&self, request: Request) -> Result<Response> {
        self.call_in(None, request, self.timeout).await
    }

    /// Sends a raw protocol request to the node at `endpoint` (`host:port`), without retries.
    pub async fn call_endpoint(&self, endpoint: &str, request: Request) -> Result<Response> {
        let target = Target::Endpoint(endpoint.to_owned());
        let (session, timeout, kind) = (None, self.timeout, CallKind::Regular);
        self.shared().call(Submission { request, session, target, timeout, kind }).await
    }

    #[inline]
    pub(crate) fn call_in(
        &self,
        session: Option<SessionKey>,
        request: Request,
        timeout: Timeout,
    ) -> Reply<'_> {
        let shared = match &self.handle.reader {
            Some(reader) if session.is_none() && reads_state(&request) => reader,
            _ => self.shared(),
        };
        shared.call(Submission {
            request,
            session,
            target: Target::Leader,
            timeout,
            kind: CallKind::Regular,
        })
    }

    /// Runs independent calls, with the writes in this client's session if it has one.
    pub(crate) async fn call_all(
        &self,
        requests: Vec<Request>,
    ) -> impl Iterator<Item = Result<Response>> + use<> {
        let (shared, session) = match &self.handle.reader {
            Some(reader) if requests.iter().all(reads_state) => (reader, None),
            _ => (self.shared(), self.session),
        };
        shared.call_all(requests, session, self.timeout).await
    }

    /// Returns a read that does not borrow this client.
    pub(crate) fn keep_call(&self, request: Request) -> KeptCall {
        let client = self.clone();
        AssertUnwindSafe(Box::pin(async move { client.call(request).await }))
    }

    pub(crate) async fn range_with(&self, request: Request) -> Result<RangePage> {
        range_page(self.call(request).await?)
    }

    /// Sends a write request, in this client's session if it has one.
    #[inline]
    pub(crate) fn write(&self, request: Request) -> Reply<'_> {
        self.call_in(self.session, request, self.timeout)
    }

    pub(crate) fn producers(&self) -> &Producers {
        &self.handle.producers
    }

    /// Sends a request for a log. A write is sent in this client's session if it has one.
    pub(crate) fn call_log(&self, log: LogRequest) -> Reply<'_> {
        let (shared, session) = if matches!(log, LogRequest::Write(_)) {
            (self.shared(), self.session)
        } else {
            (self.reader(), None)
        };
        let mut timeout = self.timeout;
        if is_long_poll(&log) {
            timeout.duration = timeout.duration.saturating_add(LONG_POLL_MAX);
        }
        let (request, kind) = (stand_in(&log), CallKind::Log(Box::new(log)));
        shared.call(Submission { request, session, target: Target::Leader, timeout, kind })
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("timeout", &self.timeout()).finish_non_exhaustive()
    }
}

#[inline]
pub(crate) fn got(response: Response) -> Result<GetReply> {
    match response {
        Response::Get { revision, item } => Ok(GetReply { revision, item }),
        other => Err(unexpected(&other)),
    }
}

pub(crate) fn range_page(response: Response) -> Result<RangePage> {
    match response {
        Response::Range { revision, items, more } => Ok(RangePage { revision, items, more }),
        other => Err(unexpected(&other)),
    }
}

fn deleted(response: Response) -> Result<DeleteReply> {
    match response {
        Response::Deleted { revision, deleted } => Ok(DeleteReply { revision, deleted }),
        other => Err(unexpected(&other)),
    }
}

pub(crate) fn unexpected(response: &Response) -> Error {
    Error::UnexpectedReply { problem: format!("{response:?}") }
}

fn random_seed() -> Result<u64> {
    getrandom::u64().map_err(|error| Error::NoRandomNumber { problem: error.to_string() })
}
