//! Translates validated requests into the service's key-value operations.

use bytes::Bytes;
use etcd_api::compare::{CompareResult, CompareTarget, TargetUnion};
use etcd_api::request_op::Request;
use etcd_api::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use protocol::{Consistency, Filter, KeyRange, Property, Relation};
use service::kv::{Condition, Content, Delete, Keys, KvOp, Operand, Put, Range, Transaction};

use super::sort::Sort;

/// Decodes etcd's form of a range: an empty end selects one key, and a zero byte means no end.
pub(crate) fn keys(key: &Bytes, range_end: &Bytes) -> Keys {
    match **range_end {
        [] => Keys::One(key.clone()),
        [0] => Keys::Range(KeyRange::from(key.clone())),
        _ => Keys::Range(KeyRange::between(key.clone(), range_end.clone())),
    }
}

pub(super) fn range(request: &RangeRequest) -> Range {
    let sort = Sort::of(request);
    let content = if request.count_only {
        Content::Count
    } else if request.keys_only && !sort.needs_values() {
        Content::Keys
    } else {
        Content::Values
    };
    Range {
        revision: non_negative(request.revision),
        consistency: consistency(request.serializable),
        order: sort.key_order(),
        ranking: sort.ranking(),
        filter: filter(request),
        limit: sort.read_limit(),
        content,
        ..Range::new(keys(&request.key, &request.range_end))
    }
}

pub(super) fn put(request: PutRequest) -> Put {
    let PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
    let (value, lease) = ((!ignore_value).then_some(value), (!ignore_lease).then_some(lease));
    Put { key, value, lease, returns_previous: prev_kv }
}

pub(super) fn delete(request: &DeleteRangeRequest) -> Delete {
    Delete { keys: keys(&request.key, &request.range_end), returns_previous: request.prev_kv }
}

pub(super) fn transaction(request: &TxnRequest) -> Box<Transaction> {
    let is_serializable = |op: &RequestOp| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable);
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    Box::new(Transaction {
        conditions: request.compare.iter().map(condition).collect(),
        then: request.success.iter().map(operation).collect(),
        otherwise: request.failure.iter().map(operation).collect(),
        // The transaction is serializable only if it has operations and all of them are
        // serializable. A transaction with only comparisons stays linearizable.
        consistency: consistency(ops.peek().is_some() && ops.all(is_serializable)),
    })
}

/// Returns whether every operation in both branches is a Range.
pub(super) fn has_only_ranges(request: &TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure);
    ops.all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

fn operation(op: &RequestOp) -> KvOp {
    match op.request.as_ref().expect("validation rejects an empty operation") {
        Request::RequestRange(request) => KvOp::Range(range(request)),
        Request::RequestPut(request) => KvOp::Put(put(request.clone())),
        Request::RequestDeleteRange(request) => KvOp::Delete(delete(request)),
        Request::RequestTxn(request) => KvOp::Transaction(transaction(request)),
    }
}

fn condition(compare: &Compare) -> Condition {
    let (relation, operand) = comparison(compare);
    Condition { keys: keys(&compare.key, &compare.range_end), relation, operand }
}

/// Decodes a comparison. As in etcd, an operand of the wrong type counts as zero or empty, an
/// unknown target compares as equal, and an unknown operator is true.
fn comparison(compare: &Compare) -> (Relation, Operand) {
    let target = CompareTarget::try_from(compare.target).ok();
    let relation = match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => Relation::Equal,
        Ok(CompareResult::NotEqual) => Relation::NotEqual,
        Ok(CompareResult::Less) => Relation::Less,
        Ok(CompareResult::Greater) => Relation::Greater,
        // An unknown operator is true, except that a value comparison fails for an absent key. So
        // test only whether the key exists.
        Err(_) if target == Some(CompareTarget::Value) => {
            return (Relation::Greater, Operand::Number(Property::Version, 0));
        }
        Err(_) => return constant(true),
    };
    let Some(target) = target else { return constant(relation == Relation::Equal) };
    let number = match (target, &compare.target_union) {
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => {
            return (relation, Operand::Value(value.clone()));
        }
        (CompareTarget::Version, Some(TargetUnion::Version(number)))
        | (CompareTarget::Create, Some(TargetUnion::CreateRevision(number)))
        | (CompareTarget::Mod, Some(TargetUnion::ModRevision(number)))
        | (CompareTarget::Lease, Some(TargetUnion::Lease(number))) => *number,
        _ => 0,
    };
    let property = match target {
        CompareTarget::Value => return (relation, Operand::Value(Bytes::new())),
        CompareTarget::Lease => return (relation, Operand::Lease(number)),
        CompareTarget::Version => Property::Version,
        CompareTarget::Create => Property::CreateRevision,
        CompareTarget::Mod => Property::ModRevision,
    };
    match u64::try_from(number) {
        Ok(number) => (relation, Operand::Number(property, number)),
        // The operand is negative, so the result is constant: every version and revision is
        // greater.
        Err(_) => constant(matches!(relation, Relation::Greater | Relation::NotEqual)),
    }
}

/// Returns a comparison that has the result `holds` for every key.
fn constant(holds: bool) -> (Relation, Operand) {
    let relation = if holds { Relation::NotEqual } else { Relation::Equal };
    (relation, Operand::Number(Property::Version, u64::MAX))
}

fn filter(request: &RangeRequest) -> Filter {
    if request.max_create_revision < 0 || request.max_mod_revision < 0 {
        // Return a filter that matches no key, because no revision is at or below a negative
        // maximum.
        return Filter { mod_revision_min: u64::MAX, ..Filter::default() };
    }
    Filter {
        create_revision_min: non_negative(request.min_create_revision),
        create_revision_max: non_negative(request.max_create_revision),
        mod_revision_min: non_negative(request.min_mod_revision),
        mod_revision_max: non_negative(request.max_mod_revision),
    }
}

fn consistency(is_serializable: bool) -> Consistency {
    if is_serializable { Consistency::Stale } else { Consistency::Linearizable }
}

fn non_negative(number: i64) -> u64 {
    number.try_into().unwrap_or(0)
}
