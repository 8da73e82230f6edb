//! Puts of numbered keys, whose names the cluster completes with a rising number.

use std::ops::Range;

use bytes::Bytes;
use protocol::{ErrorCode, Lifetime, Operation, OperationResult, key_number};

use crate::client::Client;
use crate::session::Session;
use crate::{Error, Result};

impl Client {
    /// Stores `value` in a new key, and returns the key's number. The key is `prefix`, followed by
    /// the number as 20 digits.
    ///
    /// Numbers rise in commit order, also across leader elections and restores, and have gaps. For
    /// a TTL or a condition, use [`Operation::PutNumbered`] in a
    /// [transaction](Client::transaction). For a stream of messages, use a [`Log`](crate::Log).
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
    /// let number = client.put_numbered("jobs/", "print report.pdf").await?;
    /// let job = client.get(holdfast_client::numbered_key(b"jobs/", number)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn put_numbered(
        &self,
        prefix: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<u64> {
        Ok(self.put_numbered_batch(prefix, [value.into()]).await?.start)
    }

    /// Stores all `values` or none, and returns the consecutive numbers of their keys. The batch
    /// has at least one value, and the size limit of a transaction.
    pub async fn put_numbered_batch(
        &self,
        prefix: impl Into<Bytes>,
        values: impl IntoIterator<Item: Into<Bytes>>,
    ) -> Result<Range<u64>> {
        let prefix = prefix.into();
        let put = |value| Operation::put_numbered(Lifetime::Endless, prefix.clone(), value);
        let operations: Vec<Operation> = values.into_iter().map(put).collect();
        if operations.is_empty() {
            let message = "a batch of numbered puts needs at least one value";
            return Err(protocol::Error::not_done(ErrorCode::BadRequest, message).into());
        }
        let results = self.transaction(operations).await?.results;
        if let Some(OperationResult::Created(key)) = results.first()
            && let Some(first) = key_number(&prefix, key)
        {
            return Ok(first..first.saturating_add(results.len() as u64));
        }
        Err(Error::UnexpectedReply { problem: "a numbered put returned no key".to_owned() })
    }
}

impl Session {
    /// Like [`Client::put_numbered`], but exactly once: a retry returns the same number.
    pub async fn put_numbered(
        &self,
        prefix: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<u64> {
        self.writes().put_numbered(prefix, value).await
    }

    /// Like [`Client::put_numbered_batch`], but exactly once.
    pub async fn put_numbered_batch(
        &self,
        prefix: impl Into<Bytes>,
        values: impl IntoIterator<Item: Into<Bytes>>,
    ) -> Result<Range<u64>> {
        self.writes().put_numbered_batch(prefix, values).await
    }
}
