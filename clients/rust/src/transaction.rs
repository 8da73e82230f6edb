//! Atomic transactions.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other response, including future variants, is unexpected"
)]

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fmt, mem};

use bytes::Bytes;
use protocol::{
    AsMessage, Certainty, Condition, ErrorCode, KeyRange, Lifetime, Operation, OperationResult,
    Origin, Property, RangeItem, Relation, Request, Response, Scan,
};
use tokio::time::{Instant, sleep};

use crate::client::{Client, GetReply, unexpected};
use crate::session::Session;
use crate::{Error, Result};

/// The initial backoff after a commit conflict. It doubles up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// The result of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TransactionReply {
    /// The revision of the write, or the current revision if nothing changed.
    pub revision: u64,
    /// The result of each operation, in order.
    pub results: Vec<OperationResult>,
}

/// The result of [`OptimisticTxn::try_commit`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use = "a conflict is not an error, and stores nothing"]
pub enum CommitOutcome {
    /// The writes were applied.
    Committed,
    /// Nothing was written. Start again from the first read.
    Conflict,
}

impl CommitOutcome {
    /// Returns whether the writes were applied.
    #[must_use]
    pub fn is_committed(self) -> bool {
        self == CommitOutcome::Committed
    }
}

impl Client {
    /// Runs an atomic transaction: either all operations are applied or none.
    ///
    /// The conditions of an [`Operation::If`] are evaluated against the state before the
    /// transaction, so an `If` on a key that an earlier operation may write is refused with
    /// [`ErrorCode::BadRequest`]. An [`Operation::Require`] sees the effects of the operations
    /// before it; if it fails, the transaction is aborted with [`ErrorCode::ConditionFailed`].
    ///
    /// All reads together return one page of 1 MiB. If a read without a limit does not fit, a
    /// transaction that changes a key fails with [`ErrorCode::TooLarge`], and changes nothing.
    /// Otherwise a truncated read sets `more`.
    ///
    /// A transaction has at most 30,000 operations and 64 `If` operations, and its total size must
    /// not exceed the value size limit (1 MiB by default). A transaction with an
    /// [`Operation::PutNumbered`] cannot have an `If` or a sequential put. One with an
    /// [`Operation::LogAppend`] has at most 16 `If` operations, and no sequential or numbered put.
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client, token: u64) -> holdfast_client::Result<()> {
    /// use holdfast_client::{Condition, Operation};
    ///
    /// let reply = client
    ///     .transaction([
    ///         Operation::Require(Condition::holds("printer", token)),
    ///         Operation::put("printer/job", "report.pdf"),
    ///         Operation::add("printer/jobs", 1),
    ///     ])
    ///     .await?;
    /// println!("revision {}: {:?}", reply.revision, reply.results);
    /// # Ok(()) }
    /// ```
    pub async fn transaction(
        &self,
        operations: impl IntoIterator<Item = Operation>,
    ) -> Result<TransactionReply> {
        let operations = operations.into_iter().collect();
        match self.write(Request::Transaction { origin: Origin::NONE, operations }).await? {
            Response::Transaction { revision, results } => {
                Ok(TransactionReply { revision, results })
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Sets a key with a TTL (1 s to 10 years), and returns the revision of the write.
    ///
    /// The cluster deletes the key when the TTL elapses, or shortly afterwards. A later put with a
    /// TTL restarts the timer, and a put without one makes the key permanent.
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
    /// client.put_with_ttl("seen/10.0.0.7", "1", std::time::Duration::from_secs(60)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn put_with_ttl(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<u64> {
        Ok(self.transaction([Operation::put_for(ttl.into(), key, value)]).await?.revision)
    }

    /// Atomically adds `amount` to a counter and returns the new value. The counter is stored as
    /// decimal text, and a missing key counts as 0.
    ///
    /// Fails with [`ErrorCode::NotACounter`] if the key's value is not such a number.
    pub async fn add(&self, key: impl Into<Bytes>, amount: i64) -> Result<i64> {
        let reply = self.transaction([Operation::add(key, amount)]).await?;
        match reply.results[..] {
            [OperationResult::Added(number)] => Ok(number),
            _ => Err(Error::UnexpectedReply { problem: format!("{:?}", reply.results) }),
        }
    }

    /// Advances a fencing register, a key that stores the highest token seen, to `token`.
    ///
    /// Fails with [`ErrorCode::TokenPassed`] if the register holds a higher token, which means that
    /// the lock has since had another holder.
    ///
    /// Use it for external resources, which [`Condition::holds`] cannot guard: the service that
    /// owns the resource advances its register before it applies a change.
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client, token: u64) -> holdfast_client::Result<()> {
    /// client.fence_advance("registers/printer", token).await?;
    /// # Ok(()) }
    /// ```
    pub async fn fence_advance(&self, register: impl Into<Bytes>, token: u64) -> Result<()> {
        self.transaction([Operation::advance(register, token)]).await.map(drop)
    }

    /// Starts an optimistic transaction, which reads from one revision, buffers its writes, and
    /// commits only if nothing that it read has changed. See [`OptimisticTxn`].
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
    /// let mut draft = client.draft();
    /// loop {
    ///     let seats = draft.get("seats").await?.unwrap_or_default();
    ///     draft.put("seats", [&seats[..], b"alice;"].concat());
    ///     if draft.try_commit().await?.is_committed() {
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn draft(&self) -> OptimisticTxn {
        OptimisticTxn {
            client: self.clone(),
            began: None,
            backoff: BACKOFF_MIN,
            attempt: Attempt::default(),
        }
    }
}

impl Session {
    /// Runs an atomic transaction, exactly once. See [`Client::transaction`] for conditions and
    /// limits.
    pub async fn transaction(
        &self,
        operations: impl IntoIterator<Item = Operation>,
    ) -> Result<TransactionReply> {
        self.writes().transaction(operations).await
    }

    /// Sets a key with a TTL (1 s to 10 years), exactly once, and returns the revision of the
    /// write. See [`Client::put_with_ttl`].
    pub async fn put_with_ttl(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<u64> {
        self.writes().put_with_ttl(key, value, ttl).await
    }

    /// Sets an ephemeral key, exactly once, and returns the revision of the write.
    ///
    /// The cluster deletes the key when this session ends, which suits service discovery and group
    /// membership. A later plain put makes the key permanent.
    ///
    /// ```no_run
    /// # async fn example(session: holdfast_client::Session) -> holdfast_client::Result<()> {
    /// session.put_ephemeral("workers/7", "10.0.0.7:9000").await?;
    /// # Ok(()) }
    /// ```
    pub async fn put_ephemeral(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<u64> {
        let put = Operation::put_for(Lifetime::Session(self.id()), key, value);
        Ok(self.transaction([put]).await?.revision)
    }

    /// Atomically adds `amount` to a counter, exactly once, and returns the new value. See
    /// [`Client::add`].
    pub async fn add(&self, key: impl Into<Bytes>, amount: i64) -> Result<i64> {
        self.writes().add(key, amount).await
    }

    /// Starts an optimistic transaction whose commit takes effect exactly once. See
    /// [`Client::draft`].
    pub fn draft(&self) -> OptimisticTxn {
        self.writes().draft()
    }
}

/// An optimistic transaction, created by [`Client::draft`]. All reads see one revision, and writes
/// are buffered until the commit.
///
/// After an error, start again from the first read. If a read fails or is cancelled, the
/// transaction discards its writes, and the next [commit](Self::commit) returns false. A retry
/// therefore neither builds on values that were never stored nor commits half of a change.
#[must_use = "a transaction stores nothing until it is committed"]
pub struct OptimisticTxn {
    client: Client,
    /// The time at which the transaction's first attempt began. Conflicts are retried until the
    /// client's timeout has elapsed since then.
    began: Option<Instant>,
    /// The delay before the retry if the next commit conflicts.
    backoff: Duration,
    attempt: Attempt,
}

/// One attempt of an optimistic transaction: its reads and buffered writes since the last commit.
#[derive(Default)]
struct Attempt {
    /// The revision that all reads use; 0 before the first read.
    revision: u64,
    /// The read set, as conditions that must still hold at the commit.
    read_set: Vec<Condition>,
    /// The buffered writes. A value of `None` deletes the key.
    write_set: BTreeMap<Bytes, Option<Bytes>>,
    /// The buffered appends and puts of numbered keys, in order. Repeating one would store it twice.
    insertions: Vec<Operation>,
    /// Whether a failed read has discarded this attempt's earlier reads or writes. If so, the
    /// attempt must not commit.
    is_incomplete: bool,
    /// The operations of the last commit, if it failed. They are resent if the application commits
    /// again without reading or writing first.
    failed_commit: Vec<Operation>,
    /// Whether the operations in `failed_commit` may have been applied.
    may_be_stored: bool,
}

impl OptimisticTxn {
    /// Reads a key's value, taking this transaction's buffered writes into account. Returns `None`
    /// if the key does not exist.
    pub async fn get(&mut self, key: impl Into<Bytes>) -> Result<Option<Bytes>> {
        let key = key.into();
        if let Some(value) = self.attempt.write_set.get(&key) {
            return Ok(value.clone());
        }
        let reply = self.read(|client, revision| {
            let key = key.clone();
            async move { client.get_at(revision, key).await }
        });
        let GetReply { revision, item } = reply.await?;
        self.attempt.revision = revision;
        let mod_revision = item.as_ref().map_or(0, |item| item.mod_revision);
        self.attempt.read_set.push(Condition::unchanged(key, mod_revision));
        Ok(item.map(|item| item.value))
    }

    /// Reads all keys and values in a range, taking this transaction's buffered writes into
    /// account.
    pub async fn range(&mut self, range: KeyRange) -> Result<BTreeMap<Bytes, Bytes>> {
        let scan = Scan::new(range.clone());
        let reply = self.read(|client, mut revision| async move {
            let (mut pages, mut found) = (client.pages(Scan { revision, ..scan }), Vec::new());
            while let Some(page) = pages.next().await? {
                revision = page.revision;
                found.extend(page.items);
            }
            Ok((revision, found))
        });
        let (revision, found) = reply.await?;
        let (attempt, mut items) = (&mut self.attempt, BTreeMap::new());
        attempt.revision = revision;
        for RangeItem { key, item } in found {
            attempt.read_set.push(Condition::unchanged(key.clone(), item.mod_revision));
            items.insert(key, item.value);
        }
        for (key, value) in attempt.write_set.iter().filter(|(key, _)| range.contains(key)) {
            match value {
                Some(value) => items.insert(key.clone(), value.clone()),
                None => items.remove(key),
            };
        }
        let next = revision + 1;
        attempt.read_set.push(Condition::every(range, Property::ModRevision, Relation::Less, next));
        Ok(items)
    }

    /// Buffers a put until the commit.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.attempt.write_set.insert(key.into(), Some(value.into()));
    }

    /// Buffers a delete until the commit. A missing key is not an error.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.attempt.write_set.insert(key.into(), None);
    }

    /// Buffers a put of a numbered key until the commit. See [`Client::put_numbered`]. The
    /// transaction's reads do not see the key, because only the commit assigns its number.
    pub fn put_numbered(&mut self, prefix: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.attempt.insertions.push(Operation::put_numbered(Lifetime::Endless, prefix, value));
    }

    /// Buffers an append of at least one message until the commit. A transaction cannot both append
    /// and put a numbered key.
    pub fn log_append(
        &mut self,
        log: impl Into<Bytes>,
        messages: impl IntoIterator<Item: AsMessage>,
    ) {
        self.attempt.insertions.push(Operation::log_append(log, messages));
    }

    /// Like [`OptimisticTxn::log_append`], but the commit conflicts unless `last` is the log's last
    /// position. See [`AppendOptions::after`](crate::AppendOptions::after).
    pub fn log_append_after(
        &mut self,
        log: impl Into<Bytes>,
        last: u64,
        messages: impl IntoIterator<Item: AsMessage>,
    ) {
        self.attempt.insertions.push(Operation::log_append_after(log, last, messages));
    }

    /// Like [`OptimisticTxn::commit`], but with a result that the compiler warns about if it is
    /// ignored.
    pub async fn try_commit(&mut self) -> Result<CommitOutcome> {
        Ok(if self.commit().await? { CommitOutcome::Committed } else { CommitOutcome::Conflict })
    }

    /// Atomically applies the buffered writes and returns true.
    ///
    /// Returns false, after an exponential backoff, if a key that was read has changed. Also
    /// returns false if an earlier error discarded part of the transaction. The caller should then
    /// start again from the first read.
    ///
    /// The transaction is empty afterwards, even after an error, except that a commit directly
    /// after a failed commit resends the same operations.
    ///
    /// # Errors
    ///
    /// A conflict fails with [`ErrorCode::ConditionFailed`] once the client's timeout has elapsed
    /// since the first attempt. If a resent commit conflicts and the earlier outcome was unknown,
    /// the error's outcome is unknown too, because the transaction may conflict with its own
    /// earlier write. A commit with an append or a numbered put is not resent after an unknown
    /// outcome, and fails with that certainty again.
    pub async fn commit(&mut self) -> Result<bool> {
        let attempt = mem::take(&mut self.attempt);
        let began = self.began.take().unwrap_or_else(Instant::now);
        let backoff = mem::replace(&mut self.backoff, BACKOFF_MIN);
        if attempt.is_incomplete {
            return Ok(false);
        }
        let may_be_stored = attempt.may_be_stored && !attempt.has_writes();
        let operations = attempt.into_operations();
        if operations.is_empty() {
            // A read-only transaction needs no commit, because all of its reads saw one revision.
            return Ok(true);
        }
        // Record the commit as failed before sending it, because the caller may drop this future.
        self.attempt.failed_commit.clone_from(&operations);
        self.attempt.may_be_stored = true;
        if may_be_stored
            && let Some(Operation::PutNumbered { .. } | Operation::LogAppend { .. }) =
                operations.last()
        {
            let message = "the earlier commit may be stored, so resending it could store a message \
                or a numbered key twice";
            return Err(protocol::Error::unknown(ErrorCode::Unavailable, message).into());
        }
        let sent = Instant::now();
        let is_stored = match self.client.transaction(operations).await {
            Ok(_) => true,
            Err(error) if may_be_stored && error.code() == ErrorCode::ConditionFailed => {
                let message = "the commit conflicts, possibly with its own earlier attempt, whose outcome is unknown";
                return Err(protocol::Error::unknown(ErrorCode::Unavailable, message).into());
            }
            Err(error)
                if error.code() == ErrorCode::ConditionFailed
                    && error.certainty() == Certainty::NotDone
                    && began.elapsed() + backoff <= self.conflict_limit(sent.elapsed()) =>
            {
                (self.began, self.backoff) = (Some(began), BACKOFF_MAX.min(backoff * 2));
                sleep(backoff.mul_f64(1.0 + jitter()?)).await;
                false
            }
            // The transaction was applied; only its results are no longer available.
            Err(error) if error.certainty() == Certainty::Done => true,
            Err(error) => {
                self.attempt.may_be_stored =
                    may_be_stored || error.certainty() == Certainty::Unknown;
                return Err(error);
            }
        };
        self.attempt = Attempt::default();
        Ok(is_stored)
    }

    /// For how long conflicts are retried, given that the last commit took `commit_time`. The
    /// default timeout grows, so that a slow cluster still allows a few attempts.
    fn conflict_limit(&self, commit_time: Duration) -> Duration {
        (self.client.timeout() + 4 * commit_time).min(self.client.call_timeout().limit())
    }

    /// Runs a read at the same revision as the transaction's earlier reads. If the read fails or is
    /// cancelled, the buffered writes are discarded. To cover cancellation, the writes are moved
    /// out of `self` until the read succeeds.
    async fn read<T, F>(&mut self, read: impl FnOnce(Client, u64) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        self.began.get_or_insert_with(Instant::now);
        let attempt = Attempt { failed_commit: Vec::new(), ..mem::take(&mut self.attempt) };
        let revision = attempt.revision;
        let kept = if attempt.has_writes() {
            self.attempt.is_incomplete = true;
            Some(attempt)
        } else {
            self.attempt = attempt;
            None
        };
        let result = read(self.client.clone(), revision).await;
        match (&result, kept) {
            (Ok(_), Some(attempt)) => self.attempt = attempt,
            (Err(error), _) if error.code() == ErrorCode::Compacted => {
                self.attempt = Attempt { is_incomplete: true, ..Attempt::default() };
            }
            _ => {}
        }
        result
    }
}

impl fmt::Debug for OptimisticTxn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (f.debug_struct("OptimisticTxn"))
            .field("revision", &self.attempt.revision)
            .field("reads", &self.attempt.read_set.len())
            .field("writes", &(self.attempt.write_set.len() + self.attempt.insertions.len()))
            .finish_non_exhaustive()
    }
}

impl Attempt {
    fn has_writes(&self) -> bool {
        !self.write_set.is_empty() || !self.insertions.is_empty()
    }

    /// Returns the operations that commit this attempt. The list is empty if there is nothing to
    /// write. The insertions come last.
    fn into_operations(self) -> Vec<Operation> {
        if !self.has_writes() {
            return self.failed_commit;
        }
        let write_set = self.write_set.into_iter().map(|(key, value)| match value {
            Some(value) => Operation::put(key, value),
            None => Operation::delete(key),
        });
        let read_set = self.read_set.into_iter().map(Operation::Require);
        read_set.chain(write_set).chain(self.insertions).collect()
    }
}

/// Returns a random number between 0 and 1.
fn jitter() -> Result<f64> {
    let random = getrandom::u32();
    let random = random.map_err(|error| Error::NoRandomNumber { problem: error.to_string() })?;
    Ok(f64::from(random) / f64::from(u32::MAX))
}
