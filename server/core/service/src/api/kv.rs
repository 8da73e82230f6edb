//! Key-value operations whose results are complete: a read returns every matching key and their
//! count, however many there are, and a write can return the items that it replaced.
//!
//! - An operation without a write is evaluated on this node, at one revision. Any other operation
//!   takes effect as one command in the log. A transaction that compares large values by order may
//!   take effect after operations that were submitted later.
//! - No operation reaches the reserved keys. Reads and deletes treat them as absent, and a put to
//!   one is rejected.
//! - A failed operation changes nothing, unless the error's certainty says otherwise. It fails with
//!   [`Compacted`](protocol::ErrorCode::Compacted) or
//!   [`FutureRevision`](protocol::ErrorCode::FutureRevision) for an unavailable revision,
//!   [`SessionUnknown`](protocol::ErrorCode::SessionUnknown) for an unknown lease, and
//!   [`ConditionFailed`](protocol::ErrorCode::ConditionFailed) if a put should keep the value or
//!   the lease of an absent key.

use bytes::Bytes;
use protocol::{Consistency, Filter, KeyRange, Order, Property, Relation, kind};
use smallvec::SmallVec;
use state::Comparison;
pub use state::Operand;

/// A list that needs no allocation for a single element, which is its most frequent length.
pub type List<T> = SmallVec<T, 1>;

/// A key-value operation, on its own or inside a [`Transaction`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KvOp {
    /// Reads keys.
    Range(Range),
    /// Sets a key.
    Put(Put),
    /// Deletes keys.
    Delete(Delete),
    /// Runs one of two lists of operations atomically.
    Transaction(Box<Transaction>),
}

/// The keys that an operation applies to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Keys {
    /// One key.
    One(Bytes),
    /// All keys in a range.
    Range(KeyRange),
}

/// A read of any number of keys at one revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Range {
    /// The keys to read.
    pub keys: Keys,
    /// The revision to read at. 0 is the current state, which inside a transaction includes the
    /// transaction's earlier writes.
    pub revision: u64,
    /// The consistency level. Inside a transaction, the level of the transaction applies.
    pub consistency: Consistency,
    /// The sort order of the keys.
    pub order: Order,
    /// Selects the first `limit` items in this order instead of in the order of their keys. Applies
    /// only to a read with a limit, which must not be paged.
    pub ranking: Option<Ranking>,
    /// A filter on the items' revisions. The filter does not affect the count.
    pub filter: Filter,
    /// The maximum number of items; 0 for no limit. The limit does not affect the count.
    pub limit: u64,
    /// What the result holds for each key.
    pub content: Content,
    /// Whether the result also ends after one page of about 1 MiB.
    pub is_paged: bool,
    /// Whether the keys are counted. Otherwise the count in the result is meaningless.
    pub is_counted: bool,
    /// Whether this is a later page of a linearizable read, at the revision that its first page
    /// confirmed. The node's staleness bound does not apply to such a page.
    pub is_confirmed: bool,
}

/// An order of items by an attribute. Items that compare equal are in ascending key order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ranking {
    /// The version or revision to compare, or `None` to compare the values.
    pub property: Option<Property>,
    /// The direction.
    pub order: Order,
}

/// What a [`Range`] returns for each key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Content {
    /// The item with its value.
    Values,
    /// The item with an empty value.
    Keys,
    /// Nothing: the keys are only counted.
    Count,
}

/// A write of one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Put {
    /// The key to set.
    pub key: Bytes,
    /// The new value, or `None` to keep the key's current value.
    pub value: Option<Bytes>,
    /// The ID of the lease to attach the key to, 0 for no lease, or `None` to keep the key's
    /// current lease.
    pub lease: Option<i64>,
    /// Whether the result holds the item that the put replaced.
    pub returns_previous: bool,
}

/// A delete of any number of keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delete {
    /// The keys to delete.
    pub keys: Keys,
    /// Whether the result holds the deleted items.
    pub returns_previous: bool,
}

/// A conditional list of operations. All conditions, including those of nested transactions, are
/// evaluated on the state before the outermost transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction {
    /// The conditions, all of which must hold to select `then`.
    pub conditions: List<Condition>,
    /// The operations to run if all conditions hold.
    pub then: List<KvOp>,
    /// The operations to run if a condition fails.
    pub otherwise: List<KvOp>,
    /// The consistency level. It applies only to an outermost transaction without writes.
    pub consistency: Consistency,
}

/// A comparison that must hold for every selected key. If no key exists, a value comparison fails,
/// and any other comparison is made with the number 0.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Condition {
    /// The keys to compare.
    pub keys: Keys,
    /// The comparison operator, whose left operand is the key's attribute.
    pub relation: Relation,
    /// The attribute to compare, and the right operand.
    pub operand: Operand,
}

/// One version of a key. The keys and values of a result share buffers of up to about 1 MiB.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Item {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision that wrote this version.
    pub mod_revision: u64,
    /// The number of puts since the key was created, starting at 1.
    pub version: u64,
    /// The ID of the lease that this version was attached to, or 0 for none.
    pub lease: i64,
}

/// The result of a [`KvOp`], in the variant of the same name.
///
/// `revision` is the store's revision just after the operation, also for a read of the past.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KvResult {
    /// The result of a [`Range`].
    Range {
        /// The store's revision.
        revision: u64,
        /// The items that passed the filter, up to the limit.
        items: List<Item>,
        /// Whether further keys pass the filter.
        more: bool,
        /// The number of selected keys, regardless of filter and limit.
        count: u64,
    },
    /// The result of a [`Put`].
    Put {
        /// The revision of the write.
        revision: u64,
        /// The replaced item, if it was requested and the key existed.
        previous: Option<Item>,
    },
    /// The result of a [`Delete`].
    Delete {
        /// The store's revision.
        revision: u64,
        /// The number of deleted keys.
        deleted: u64,
        /// The deleted items, if they were requested.
        previous: List<Item>,
    },
    /// The result of a [`Transaction`].
    Transaction {
        /// The store's revision.
        revision: u64,
        /// Whether the conditions held, so that `then` ran.
        succeeded: bool,
        /// The results of the operations that ran.
        results: Vec<KvResult>,
    },
}

impl KvOp {
    /// Creates a linearizable transaction.
    pub fn transaction(conditions: Vec<Condition>, then: Vec<KvOp>, otherwise: Vec<KvOp>) -> KvOp {
        KvOp::Transaction(Box::new(Transaction {
            conditions: conditions.into(),
            then: then.into(),
            otherwise: otherwise.into(),
            consistency: Consistency::Linearizable,
        }))
    }

    /// Returns whether `predicate` is true for this operation or a nested one, in any branch.
    pub(crate) fn any(&self, predicate: fn(&KvOp) -> bool) -> bool {
        predicate(self) || self.nested().any(|op| op.any(predicate))
    }

    /// Iterates over the operations in both branches of a transaction. Yields nothing for any other
    /// operation.
    pub(crate) fn nested(&self) -> impl Iterator<Item = &KvOp> {
        let branches: [&[KvOp]; 2] = match self {
            KvOp::Transaction(transaction) => [&transaction.then, &transaction.otherwise],
            KvOp::Range(_) | KvOp::Put(_) | KvOp::Delete(_) => [&[], &[]],
        };
        branches.into_iter().flatten()
    }

    /// Returns the consistency level of an operation that cannot write, or `None` if it can.
    pub(crate) fn read_consistency(&self) -> Option<Consistency> {
        let is_write = |op: &KvOp| matches!(op, KvOp::Put(_) | KvOp::Delete(_));
        match self {
            KvOp::Range(range) => Some(range.consistency),
            KvOp::Transaction(transaction) if !self.any(is_write) => Some(transaction.consistency),
            KvOp::Put(_) | KvOp::Delete(_) | KvOp::Transaction(_) => None,
        }
    }

    /// Returns whether the operation may store data.
    pub fn stores(&self) -> bool {
        self.any(|op| matches!(op, KvOp::Put(_)))
    }

    /// Returns the number of keys that the operation names, or `None` if it names a range.
    pub fn key_count(&self) -> Option<usize> {
        let count = |keys: &Keys| matches!(keys, Keys::One(_)).then_some(1);
        match self {
            KvOp::Range(Range { keys, .. }) | KvOp::Delete(Delete { keys, .. }) => count(keys),
            KvOp::Put(_) => Some(1),
            KvOp::Transaction(transaction) => {
                let conditions = transaction.conditions.iter().map(|it| count(&it.keys));
                conditions.chain(self.nested().map(KvOp::key_count)).sum()
            }
        }
    }

    /// The native frame type, by which metrics and logs classify the operation.
    pub(crate) fn kind(&self) -> u8 {
        match self {
            KvOp::Range(Range { keys: Keys::One(_), .. }) => kind::GET,
            KvOp::Range(_) => kind::RANGE,
            KvOp::Put(_) => kind::PUT,
            KvOp::Delete(Delete { keys: Keys::One(_), .. }) => kind::DELETE,
            KvOp::Delete(_) => kind::DELETE_RANGE,
            KvOp::Transaction(_) => kind::TRANSACTION,
        }
    }

    /// Estimates the memory of the operation's keys, values and nested operations.
    pub(crate) fn payload_bytes(&self) -> usize {
        match self {
            KvOp::Range(Range { keys, .. }) | KvOp::Delete(Delete { keys, .. }) => keys.bytes(),
            KvOp::Put(Put { key, value, .. }) => key.len() + value.as_ref().map_or(0, Bytes::len),
            KvOp::Transaction(transaction) => {
                let conditions = transaction.conditions.iter().map(Condition::estimated_bytes);
                conditions
                    .chain(self.nested().map(|op| size_of::<KvOp>() + op.payload_bytes()))
                    .sum()
            }
        }
    }
}

impl Keys {
    /// Returns the selected keys as a range.
    pub fn to_range(&self) -> KeyRange {
        match self {
            Keys::One(key) => KeyRange::key(key.clone()),
            Keys::Range(range) => range.clone(),
        }
    }

    /// The total size of the key or of the bounds.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Keys::One(key) => key.len(),
            Keys::Range(KeyRange { start, end }) => {
                start.len() + end.as_ref().map_or(0, Bytes::len)
            }
        }
    }
}

impl Range {
    /// Creates a linearizable read of the current keys, values and count, in ascending order.
    pub fn new(keys: Keys) -> Range {
        Range {
            keys,
            revision: 0,
            consistency: Consistency::Linearizable,
            order: Order::Ascending,
            ranking: None,
            filter: Filter::default(),
            limit: 0,
            content: Content::Values,
            is_paged: false,
            is_counted: true,
            is_confirmed: false,
        }
    }
}

impl Condition {
    /// Returns the test that each selected key must pass.
    pub(crate) fn comparison(&self) -> Comparison<'_> {
        let operand = match self.operand {
            Operand::Value(ref value) => Operand::Value(&value[..]),
            Operand::Number(property, number) => Operand::Number(property, number),
            Operand::Lease(lease) => Operand::Lease(lease),
        };
        Comparison { relation: self.relation, operand }
    }

    /// The size of the compared value, or 0 if the condition compares a number.
    pub(crate) fn value_bytes(&self) -> usize {
        if let Operand::Value(value) = &self.operand { value.len() } else { 0 }
    }

    fn estimated_bytes(&self) -> usize {
        size_of::<Condition>() + self.keys.bytes() + self.value_bytes()
    }
}

impl KvResult {
    /// Estimates the memory that the result holds.
    pub fn estimated_bytes(&self) -> usize {
        let item_bytes = |item: &Item| size_of::<Item>() + item.key.len() + item.value.len();
        let payload: usize = match self {
            KvResult::Range { items, .. } | KvResult::Delete { previous: items, .. } => {
                items.iter().map(item_bytes).sum()
            }
            KvResult::Put { previous, .. } => previous.as_ref().map_or(0, item_bytes),
            KvResult::Transaction { results, .. } => {
                results.iter().map(KvResult::estimated_bytes).sum()
            }
        };
        size_of::<KvResult>() + payload
    }
}
