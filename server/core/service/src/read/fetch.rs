//! Completes the result of a step with the values that were read from disk, without consulting the
//! state again.

#![expect(clippy::wildcard_enum_match_arm, reason = "few kinds of results have values")]

use bytes::Bytes;
use engine::{Pin, ReadError, ValueRequest};
use protocol::{Certainty, Error, ErrorCode, Item, Response};

use super::batch_page::UnfinishedBatches;
use super::errors::explain;
use super::groups::GroupsQuery;
use super::kv::KvQuery;
use super::log_page::{UnfinishedPage, convert_records};
use super::log_prefix::PrefixQuery;
use super::page::MissingValues;
use super::partitions::UnfinishedFetch;
use super::transaction::for_each_read;
use super::{Query, Step, TxnRecord};
use crate::api::op_result::OpResult;
use crate::api::znodes::ZnodeReply;

/// A read that is waiting for values from disk.
#[derive(Debug)]
pub(crate) struct Fetch {
    partial: Partial,
    missing: MissingValues,
}

/// What holds the items whose values are missing.
#[derive(Debug)]
pub(super) enum Partial {
    /// A result that lacks nothing else.
    Result(OpResult),
    /// A query that continues once it has the values.
    Kv(Box<KvQuery>),
    /// A native transaction whose reads continue once they have the values.
    Transaction(TxnRecord),
    /// A page of a log.
    Log(UnfinishedPage),
    /// A read of the logs under a prefix.
    Prefix(Box<PrefixQuery>),
    /// A list of the offsets of groups.
    Groups(Box<GroupsQuery>),
    /// A page of batches for a backup.
    Batches(UnfinishedBatches),
    /// The pages of several partitions.
    Partitions(UnfinishedFetch),
}

impl Fetch {
    pub(super) fn new(partial: Partial, missing: MissingValues) -> Box<Fetch> {
        Box::new(Fetch { partial, missing })
    }

    /// Takes the pending disk reads, together with a pin that prevents reuse of the values' log
    /// files. Panics if called twice.
    pub(crate) fn take_requests(&mut self) -> (Vec<ValueRequest>, Pin) {
        self.missing.requests.take().expect("the values of a read are fetched once")
    }

    /// Returns the estimated peak memory of the fetch, including the disk blocks around the values.
    pub(crate) fn bytes(&self) -> usize {
        self.missing.bytes
    }

    /// See [`Query::result_bytes`].
    pub(crate) fn result_bytes(&self) -> usize {
        match &self.partial {
            Partial::Kv(query) => query.bytes(),
            Partial::Transaction(record) => record.bytes(),
            Partial::Log(_) | Partial::Prefix(_) | Partial::Batches(_) | Partial::Partitions(_) => {
                self.bytes()
            }
            Partial::Groups(query) => query.bytes() + self.bytes(),
            Partial::Result(_) => 0,
        }
    }

    /// Inserts the fetched values, and returns the result or the query that continues the read.
    pub(crate) fn complete(
        mut self,
        values: Vec<Result<Bytes, ReadError>>,
    ) -> Result<Step<OpResult>, Error> {
        let values: Vec<Bytes> = values.into_iter().collect::<Result<_, _>>().map_err(|error| {
            let reason = format!("a stored value cannot be read on this node: {error}");
            self.explain(Error::not_done(ErrorCode::Corrupt, reason))
        })?;
        let item_indexes = self.missing.item_indexes;
        assert_eq!(values.len(), item_indexes.len(), "each missing value was fetched");
        let mut values = item_indexes.into_iter().zip(values).peekable();
        let mut number = 0;
        self.partial.for_each_value(&mut |value| {
            if let Some((_, fetched)) = values.next_if(|(index, _)| *index == number) {
                *value = fetched;
            }
            number += 1;
        });
        // Values may remain: a batch of znode reads drops its last read if that is too large.
        Ok(match self.partial {
            Partial::Result(result) => Step::Done(result),
            Partial::Kv(query) => Step::Unfinished(Query::Kv(query)),
            Partial::Transaction(record) => Step::Unfinished(Query::Transaction(record)),
            Partial::Groups(query) => query.end_round()?,
            Partial::Log(page) => Step::Done(convert_records(page.finish()?)?),
            Partial::Prefix(query) => query.end_round()?,
            Partial::Partitions(pages) => Step::Done(pages.finish()?),
            Partial::Batches(page) => Step::Done(page.finish()?),
        })
    }

    /// Returns the client's error for a failed fetch.
    pub(crate) fn explain(&self, error: Error) -> Error {
        match &self.partial {
            Partial::Result(OpResult::Response(Response::Transaction { revision, .. }))
            | Partial::Transaction(TxnRecord { revision, .. }) => explain(Some(*revision), error),
            // The reads have set their watches, so they must not be repeated.
            Partial::Result(OpResult::Znode(_)) => Error { certainty: Certainty::Done, ..error },
            Partial::Result(_)
            | Partial::Groups(_)
            | Partial::Log(_)
            | Partial::Prefix(_)
            | Partial::Batches(_)
            | Partial::Partitions(_) => error,
            Partial::Kv(query) => explain(query.applied_revision(), error),
        }
    }

    /// Inserts the fetched values into a reply of the native protocol and returns it, or returns an
    /// error if a read failed.
    pub(crate) fn finish(self, values: Vec<Result<Bytes, ReadError>>) -> Response {
        match self.complete(values) {
            Ok(Step::Done(OpResult::Response(reply))) => reply,
            Ok(step) => unreachable!("a native read ends with its fetch, not with {step:?}"),
            Err(error) => Response::Error(error),
        }
    }

    /// Returns an error instead of a reply of the native protocol.
    pub(crate) fn fail(self, error: Error) -> Response {
        Response::Error(self.explain(error))
    }
}

impl Partial {
    /// Visits the values of the items, in the order in which the step recorded them.
    fn for_each_value(&mut self, visit: &mut dyn FnMut(&mut Bytes)) {
        match self {
            Partial::Result(OpResult::Response(reply)) => {
                for_each_item(reply, &mut |item| visit(&mut item.value));
            }
            Partial::Result(OpResult::Znode(ZnodeReply::Found { results, .. })) => {
                results
                    .iter_mut()
                    .flatten()
                    .for_each(|it| it.for_each_data(&mut |data| visit(data)));
            }
            Partial::Result(_) => unreachable!("only these results have values"),
            Partial::Groups(query) => query.values_mut().for_each(visit),
            Partial::Kv(query) => query.for_each_new_value(visit),
            Partial::Transaction(record) => record.for_each_value(visit),
            Partial::Batches(it) => it.values.iter_mut().for_each(|value| visit(&mut value.bytes)),
            Partial::Partitions(pages) => pages.values_mut().for_each(visit),
            Partial::Prefix(query) => query.values_mut().for_each(visit),
            Partial::Log(it) => {
                it.values.iter_mut().for_each(|(_, value)| visit(value));
            }
        }
    }
}

/// Visits the key versions (`Item`s) in `reply`, in the order in which the query recorded them.
fn for_each_item(reply: &mut Response, visit: &mut dyn FnMut(&mut Item)) {
    match reply {
        Response::Get { item, .. } => item.iter_mut().for_each(visit),
        Response::Range { items, .. } => items.iter_mut().for_each(|it| visit(&mut it.item)),
        Response::History { changes, .. } => {
            changes.iter_mut().filter_map(|change| change.item.as_mut()).for_each(visit);
        }
        Response::Events { events, .. } => {
            let items = events.iter_mut().flat_map(|it| [&mut it.item, &mut it.previous]);
            items.flatten().for_each(visit);
        }
        Response::Transaction { results, .. } => for_each_read(results, visit),
        _ => unreachable!("only these replies have items"),
    }
}
