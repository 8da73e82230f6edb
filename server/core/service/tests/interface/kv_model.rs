//! Compares random key-value operations with a model that keeps a copy of all keys per revision.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use protocol::{ErrorCode, Filter, KeyRange, Order, Property, Relation};
use service::kv::{
    Condition, Content, Delete, Item, Keys, KvOp, KvResult, List, Operand, Put, Range, Transaction,
};
use service::simulated::Cluster;

use crate::client::Client;
use crate::kv::result;

type Items = BTreeMap<Bytes, Item>;

/// The keys at each revision; the first element is revision 1.
struct Model(Vec<Items>);

/// The execution of one operation on the model.
struct Run<'a> {
    past: &'a [Items],
    items: Items,
    is_changed: bool,
}

impl Model {
    fn execute(&mut self, op: &KvOp) -> Result<KvResult, ErrorCode> {
        let mut run =
            Run { past: &self.0, items: self.0.last().unwrap().clone(), is_changed: false };
        let result = run.execute(op)?;
        if run.is_changed {
            self.0.push(run.items);
        }
        Ok(result)
    }
}

impl Run<'_> {
    fn execute(&mut self, op: &KvOp) -> Result<KvResult, ErrorCode> {
        match op {
            KvOp::Range(range) => self.range(range),
            KvOp::Put(put) => self.put(put),
            KvOp::Delete(Delete { keys, returns_previous }) => {
                let mut previous = select(&self.items, keys);
                self.items.retain(|key, _| !keys.to_range().contains(key));
                self.is_changed |= !previous.is_empty();
                let deleted = previous.len() as u64;
                previous.retain(|_| *returns_previous);
                Ok(KvResult::Delete { revision: self.revision(), deleted, previous })
            }
            KvOp::Transaction(transaction) => {
                let Transaction { conditions, then, otherwise, .. } = &**transaction;
                let succeeded = conditions.iter().all(|it| holds(it, self.past.last().unwrap()));
                let branch = if succeeded { then } else { otherwise };
                let results = branch.iter().map(|op| self.execute(op)).collect::<Result<_, _>>()?;
                Ok(KvResult::Transaction { revision: self.revision(), succeeded, results })
            }
        }
    }

    fn range(&self, range: &Range) -> Result<KvResult, ErrorCode> {
        let source = match usize::try_from(range.revision).unwrap() {
            0 => &self.items,
            revision => self.past.get(revision - 1).ok_or(ErrorCode::FutureRevision)?,
        };
        let mut items = select(source, &range.keys);
        let count = items.len() as u64;
        items.retain(|it| {
            range.content != Content::Count
                && range.filter.contains(it.create_revision, it.mod_revision)
        });
        if range.order == Order::Descending {
            items.reverse();
        }
        let more = range.limit != 0 && items.len() as u64 > range.limit;
        if more {
            items.truncate(range.limit.try_into().unwrap());
        }
        if range.content == Content::Keys {
            for item in &mut items {
                item.value.clear();
            }
        }
        Ok(KvResult::Range { revision: self.revision(), items, more, count })
    }

    fn put(&mut self, put: &Put) -> Result<KvResult, ErrorCode> {
        let previous = self.items.get(&put.key).cloned();
        if previous.is_none() && (put.value.is_none() || put.lease.is_none()) {
            return Err(ErrorCode::ConditionFailed);
        }
        self.is_changed = true;
        let revision = self.revision();
        let created = Item { key: put.key.clone(), create_revision: revision, ..Item::default() };
        let item = self.items.entry(put.key.clone()).or_insert(created);
        (item.mod_revision, item.version) = (revision, item.version + 1);
        item.value = put.value.clone().unwrap_or_else(|| item.value.clone());
        Ok(KvResult::Put { revision, previous: previous.filter(|_| put.returns_previous) })
    }

    fn revision(&self) -> u64 {
        self.past.len() as u64 + u64::from(self.is_changed)
    }
}

fn select(items: &Items, keys: &Keys) -> List<Item> {
    items.values().filter(|item| keys.to_range().contains(&item.key)).cloned().collect()
}

fn holds(Condition { keys, relation, operand }: &Condition, items: &Items) -> bool {
    let holds_for = |item: &Item| match operand {
        Operand::Value(value) => item.version > 0 && relation.holds(&item.value, value),
        Operand::Number(Property::Version, number) => relation.holds(&item.version, number),
        Operand::Number(Property::CreateRevision, number) => {
            relation.holds(&item.create_revision, number)
        }
        Operand::Number(Property::ModRevision, number) => {
            relation.holds(&item.mod_revision, number)
        }
        Operand::Lease(lease) => relation.holds(&item.lease, lease),
    };
    let items = select(items, keys);
    if items.is_empty() { holds_for(&Item::default()) } else { items.iter().all(holds_for) }
}

fn key() -> impl Strategy<Value = Bytes> {
    (b'a'..b'h').prop_map(|letter| vec![letter].into())
}

/// Generates values of which half are too long for the index, and so are read from disk.
fn value() -> impl Strategy<Value = Bytes> {
    (0..2_u8, prop_oneof![Just(1), Just(100)]).prop_map(|(byte, bytes)| vec![byte; bytes].into())
}

fn keys() -> impl Strategy<Value = Keys> {
    let range = (key(), prop::option::of(key())).prop_map(|(start, end)| KeyRange { start, end });
    prop_oneof![key().prop_map(Keys::One), range.prop_map(Keys::Range)]
}

pub(crate) fn range() -> impl Strategy<Value = KvOp> {
    let content = prop_oneof![4 => Just(Content::Values), 1 => Just(Content::Keys), 1 => Just(Content::Count)];
    let order = prop_oneof![Just(Order::Ascending), Just(Order::Descending)];
    let revision = || prop_oneof![2 => Just(0), 1 => 1..15_u64];
    (keys(), revision(), order, revision(), 0..4_u64, content).prop_map(
        |(keys, revision, order, mod_revision_min, limit, content)| {
            let filter = Filter { mod_revision_min, ..Filter::default() };
            KvOp::Range(Range { revision, order, filter, limit, content, ..Range::new(keys) })
        },
    )
}

pub(crate) fn write() -> impl Strategy<Value = KvOp> {
    let put = (
        key(),
        prop::option::weighted(0.9, value()),
        prop::option::weighted(0.9, Just(0)),
        any::<bool>(),
    );
    prop_oneof![
        4 => put.prop_map(|(key, value, lease, returns_previous)| KvOp::Put(Put { key, value, lease, returns_previous })),
        1 => (keys(), any::<bool>()).prop_map(|(keys, returns_previous)| KvOp::Delete(Delete { keys, returns_previous })),
    ]
}

fn condition() -> impl Strategy<Value = Condition> {
    let relations = vec![Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
    let properties = vec![Property::Version, Property::CreateRevision, Property::ModRevision];
    let operand = prop_oneof![
        value().prop_map(Operand::Value),
        (prop::sample::select(properties), 0..9_u64)
            .prop_map(|(property, number)| Operand::Number(property, number)),
        (-1..2_i64).prop_map(Operand::Lease),
    ];
    (keys(), prop::sample::select(relations), operand)
        .prop_map(|(keys, relation, operand)| Condition { keys, relation, operand })
}

pub(crate) fn nested(leaf: impl Strategy<Value = KvOp> + 'static) -> impl Strategy<Value = KvOp> {
    leaf.prop_recursive(3, 48, 4, |op| {
        let branch = || prop::collection::vec(op.clone(), 0..4);
        (prop::collection::vec(condition(), 0..3), branch(), branch()).prop_map(
            |(conditions, then, otherwise)| KvOp::transaction(conditions, then, otherwise),
        )
    })
}

/// Generates an operation that goes through the log. The operation may be preceded by so many empty
/// transactions that the command's outcome does not record its branches.
fn logged() -> impl Strategy<Value = KvOp> {
    let padded =
        (nested(prop_oneof![range(), write()]), prop_oneof![Just(0), 58..66_usize], write());
    let padded = padded.prop_map(|(op, padding, last)| {
        let mut then = vec![KvOp::transaction(vec![], vec![], vec![]); padding];
        then.extend([op, last]);
        KvOp::transaction(vec![], then, vec![])
    });
    prop_oneof![write(), padded]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// The operations of a batch are in flight together, so most results are built from a state
    /// that later writes have already changed.
    #[test]
    fn random_operations_give_the_models_results(
        batches in prop::collection::vec(
            (prop::collection::vec(logged(), 1..8), prop::collection::vec(nested(range()), 1..8)),
            10,
        ),
    ) {
        let (mut cluster, mut model) = (Cluster::start(1), Model(vec![Items::new()]));
        let mut client = Client::of(&cluster, 1);
        for batch in batches.into_iter().flat_map(|(writes, reads)| [writes, reads]) {
            let mut expected = BTreeMap::new();
            for op in batch {
                expected.insert(client.submit(op.clone()), (model.execute(&op), op));
            }
            while !expected.is_empty() {
                let (id, found) = result(client.next(&mut cluster));
                let (expected, op) = expected.remove(&id).unwrap();
                prop_assert_eq!(found.map_err(|error| error.code), expected, "{:?}", op);
            }
        }
    }
}
