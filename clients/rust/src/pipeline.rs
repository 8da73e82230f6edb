//! Bulk work: pipelines of independent calls, and reads of many keys at one revision.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other response, including future variants, is unexpected"
)]

use std::time::Duration;
use std::{fmt, mem};

use bytes::{Bytes, BytesMut};
use protocol::{
    Consistency, ErrorCode, Expect, Item, Lifetime, Operation, Origin, Request, Response,
};

use crate::Result;
use crate::client::{Client, CompareAndSetReply, DeleteReply, GetReply, got, unexpected};
use crate::session::Session;
use crate::transaction::TransactionReply;

/// The size of the allocations into which keys and values are copied, in bytes. The first ones are
/// smaller, so that a short pipeline stays small.
const CHUNK_BYTES_MIN: usize = 1 << 10;
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// How often [`Client::get_many`] starts again after its revision has been compacted.
const COMPACTION_RETRIES_MAX: u32 = 2;

/// Independent calls that run together, created by [`Client::pipeline`] or [`Session::pipeline`].
///
/// A pipeline is not atomic, and its calls may take effect in any order. Each call has its own
/// result, and each error its own [certainty](crate::Error::certainty). Use a
/// [transaction](Client::transaction) for writes that depend on each other.
///
/// A pipeline copies its keys and values, and may have any length: the client sends the calls as
/// fast as the link and the cluster allow.
///
/// ```no_run
/// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
/// let mut pipeline = client.pipeline();
/// for number in 0..10_000 {
///     pipeline.put(format!("squares/{number}"), (number * number).to_string());
/// }
/// for result in pipeline.run().await {
///     result?;
/// }
/// # Ok(()) }
/// ```
#[must_use = "a pipeline sends nothing until `run` is called"]
pub struct Pipeline {
    client: Client,
    requests: Vec<Request>,
    arena: Arena,
}

/// The result of one call of a [`Pipeline`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum PipelineReply {
    /// The result of [`Pipeline::get`].
    Get(GetReply),
    /// The result of [`Pipeline::put`].
    Put {
        /// The revision of the write.
        revision: u64,
    },
    /// The result of [`Pipeline::delete`].
    Delete(DeleteReply),
    /// The result of [`Pipeline::compare_and_set`].
    CompareAndSet(CompareAndSetReply),
    /// The result of [`Pipeline::transaction`], [`Pipeline::put_with_ttl`] or
    /// [`Pipeline::put_numbered`].
    Transaction(TransactionReply),
}

/// The result of reading many keys.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct GetManyReply {
    /// The store revision at which all keys had these items; 0 if no key was requested.
    pub revision: u64,
    /// The item of each requested key, in the same order; `None` if the key does not exist.
    pub items: Vec<Option<Item>>,
}

impl Client {
    /// Creates an empty [`Pipeline`].
    pub fn pipeline(&self) -> Pipeline {
        Pipeline { client: self.clone(), requests: Vec::new(), arena: Arena::default() }
    }

    /// Reads any number of keys at one revision. The read is linearizable.
    ///
    /// This takes one round trip, or two if other clients write meanwhile.
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
    /// let accounts = client.get_many(["accounts/alice", "accounts/bob"]).await?;
    /// let total: i64 = accounts.items.iter().flatten().filter_map(|item| item.number()).sum();
    /// println!("{total} at revision {}", accounts.revision);
    /// # Ok(()) }
    /// ```
    pub fn get_many<K: IntoIterator<Item: AsRef<[u8]>>>(
        &self,
        keys: K,
    ) -> impl Future<Output = Result<GetManyReply>> + Send + '_ {
        let mut arena = Arena::default();
        let keys: Vec<Bytes> = keys.into_iter().map(|key| arena.copy(key.as_ref())).collect();
        async move {
            let mut retries = 0..COMPACTION_RETRIES_MAX;
            loop {
                match self.get_at_one_revision(&keys).await {
                    Err(error)
                        if error.code() == ErrorCode::Compacted && retries.next().is_some() => {}
                    result => return result,
                }
            }
        }
    }

    /// Reads the latest item of each key, and takes the lowest revision of these reads. A key that
    /// may have changed after that revision is read again.
    async fn get_at_one_revision(&self, keys: &[Bytes]) -> Result<GetManyReply> {
        let consistency = Consistency::Linearizable;
        let gets = keys.iter().map(|key| Request::Get { consistency, key: key.clone() });
        let replies = self.call_all(gets.collect()).await.map(|result| got(result?));
        let mut replies = replies.collect::<Result<Vec<GetReply>>>()?;
        let revision = replies.iter().map(|reply| reply.revision).min().unwrap_or(0);
        let may_differ = |(_, reply): &(&Bytes, &mut GetReply)| {
            reply.item.as_ref().map_or(reply.revision, |item| item.mod_revision) > revision
        };
        let (gets, outdated): (Vec<Request>, Vec<&mut GetReply>) = (keys.iter().zip(&mut replies))
            .filter(may_differ)
            .map(|(key, reply)| (Request::GetAt { consistency, revision, key: key.clone() }, reply))
            .unzip();
        for (result, reply) in self.call_all(gets).await.zip(outdated) {
            *reply = got(result?)?;
        }
        Ok(GetManyReply { revision, items: replies.into_iter().map(|reply| reply.item).collect() })
    }
}

impl Session {
    /// Creates an empty [`Pipeline`] whose writes take effect exactly once.
    pub fn pipeline(&self) -> Pipeline {
        self.writes().pipeline()
    }
}

impl Pipeline {
    /// Adds a linearizable read of a key.
    pub fn get(&mut self, key: impl AsRef<[u8]>) -> &mut Pipeline {
        let key = self.arena.copy(key.as_ref());
        self.push(Request::Get { consistency: Consistency::Linearizable, key })
    }

    /// Adds a write that sets a key.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Pipeline {
        let (key, value) = (self.arena.copy(key.as_ref()), self.arena.copy(value.as_ref()));
        self.push(Request::Put { origin: Origin::NONE, key, value })
    }

    /// Adds a write that sets a key with a TTL. See [`Client::put_with_ttl`].
    pub fn put_with_ttl(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> &mut Pipeline {
        let (key, value) = (self.arena.copy(key.as_ref()), self.arena.copy(value.as_ref()));
        self.transaction([Operation::put_for(ttl.into(), key, value)])
    }

    /// Adds a write that deletes a key. A missing key is not an error.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Pipeline {
        let key = self.arena.copy(key.as_ref());
        self.push(Request::Delete { origin: Origin::NONE, key })
    }

    /// Adds a compare-and-set. See [`Client::compare_and_set`].
    pub fn compare_and_set(
        &mut self,
        key: impl AsRef<[u8]>,
        expect: Expect,
        value: Option<&[u8]>,
    ) -> &mut Pipeline {
        let key = self.arena.copy(key.as_ref());
        let value = value.map(|value| self.arena.copy(value));
        self.push(Request::CompareAndSet { origin: Origin::NONE, key, expect, value })
    }

    /// Adds an atomic transaction. See [`Client::transaction`].
    pub fn transaction(
        &mut self,
        operations: impl IntoIterator<Item = Operation>,
    ) -> &mut Pipeline {
        let operations = operations.into_iter().collect();
        self.push(Request::Transaction { origin: Origin::NONE, operations })
    }

    /// Adds a put of a numbered key. See [`Client::put_numbered`]. Its result is a transaction that
    /// has [created](crate::OperationResult::Created) the key.
    ///
    /// The puts of a pipeline may be numbered in any order. [`Client::put_numbered_batch`]
    /// preserves the order.
    pub fn put_numbered(
        &mut self,
        prefix: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> &mut Pipeline {
        let (prefix, value) = (self.arena.copy(prefix.as_ref()), self.arena.copy(value.as_ref()));
        self.transaction([Operation::put_numbered(Lifetime::Endless, prefix, value)])
    }

    /// Returns the number of calls that the next [`Pipeline::run`] sends.
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Returns whether the pipeline has no calls.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Runs the calls, and returns their results in the order in which they were added. The pipeline
    /// is then empty and can be used again.
    ///
    /// The timeout of a call starts when the pipeline's earlier calls have made room for it. After a
    /// timeout, a lost session or a rejected login, the calls that have not started fail as not done.
    ///
    /// Dropping the future discards the unsent calls. The others may still take effect.
    #[must_use = "each call may have failed"]
    pub async fn run(&mut self) -> Vec<Result<PipelineReply>> {
        let results = self.client.call_all(mem::take(&mut self.requests)).await;
        results.map(|result| PipelineReply::of(result?)).collect()
    }

    fn push(&mut self, request: Request) -> &mut Pipeline {
        self.requests.push(request);
        self
    }
}

impl fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pipeline").field("len", &self.len()).finish_non_exhaustive()
    }
}

impl PipelineReply {
    fn of(response: Response) -> Result<PipelineReply> {
        Ok(match response {
            Response::Get { revision, item } => PipelineReply::Get(GetReply { revision, item }),
            Response::Put { revision } => PipelineReply::Put { revision },
            Response::Deleted { revision, deleted } => {
                PipelineReply::Delete(DeleteReply { revision, deleted })
            }
            Response::CompareAndSet { revision, swapped, mod_revision } => {
                PipelineReply::CompareAndSet(CompareAndSetReply { revision, swapped, mod_revision })
            }
            Response::Transaction { revision, results } => {
                PipelineReply::Transaction(TransactionReply { revision, results })
            }
            other => return Err(unexpected(&other)),
        })
    }
}

/// Copies many small byte strings with few allocations.
#[derive(Default)]
struct Arena {
    free: BytesMut,
    chunk_bytes: usize,
}

impl Arena {
    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if !self.free.try_reclaim(bytes.len()) {
            self.chunk_bytes = (2 * self.chunk_bytes).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX);
            self.free = BytesMut::with_capacity(self.chunk_bytes.max(bytes.len()));
        }
        self.free.extend_from_slice(bytes);
        self.free.split().freeze()
    }
}
