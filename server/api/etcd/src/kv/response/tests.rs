//! Compares the incremental encoding of random results with that of the generated types.

use etcd_api::response_op::Response;
use etcd_api::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeResponse, ResponseOp, TxnResponse,
};
use fastrand::Rng;
use prost::Message;

use super::*;

/// Returns a number whose varint has any of the possible lengths, or often 0.
fn number(random: &mut Rng) -> u64 {
    random.u64(..).checked_shr(random.u32(..80)).unwrap_or(0)
}

/// Returns a byte string whose length is near a limit of the lengths of a varint.
fn string(random: &mut Rng) -> Bytes {
    let near = random.choice([0, 0, 0, 64, 128, 128, 128, 16_384]).unwrap_or(0_usize);
    vec![random.u8(..); near.saturating_sub(random.usize(..40)) + random.usize(..2)].into()
}

fn items(random: &mut Rng) -> List<Item> {
    let count = random.usize(..4);
    let item = |_| Item {
        key: string(random),
        value: string(random),
        create_revision: number(random),
        mod_revision: number(random),
        version: number(random),
        lease: number(random).cast_signed(),
    };
    (0..count).map(item).collect()
}

fn result(random: &mut Rng, depth: u32) -> KvResult {
    let (revision, count, flag) = (number(random), number(random), random.bool());
    match random.u32(..if depth < 3 { 5 } else { 3 }) {
        0 => KvResult::Range { revision, items: items(random), more: flag, count },
        1 => KvResult::Put { revision, previous: items(random).pop() },
        2 => KvResult::Delete { revision, deleted: count, previous: items(random) },
        _ => {
            let results = (0..random.usize(..4)).map(|_| result(random, depth + 1)).collect();
            KvResult::Transaction { revision, succeeded: flag, results }
        }
    }
}

fn generated(result: KvResult, outermost: Option<&ResponseHeader>) -> Response {
    let header = |revision: u64| {
        let header = outermost.cloned().unwrap_or_default();
        Some(ResponseHeader { revision: revision.cast_signed(), ..header })
    };
    let pair = |item: Item| KeyValue {
        key: item.key,
        create_revision: item.create_revision.cast_signed(),
        mod_revision: item.mod_revision.cast_signed(),
        version: item.version.cast_signed(),
        value: item.value,
        lease: item.lease,
    };
    match result {
        KvResult::Range { revision, items, more, count } => {
            let (kvs, count) = (items.into_iter().map(pair).collect(), count.cast_signed());
            Response::ResponseRange(RangeResponse { header: header(revision), kvs, more, count })
        }
        KvResult::Put { revision, previous } => Response::ResponsePut(PutResponse {
            header: header(revision),
            prev_kv: previous.map(pair),
        }),
        KvResult::Delete { revision, deleted, previous } => {
            Response::ResponseDeleteRange(DeleteRangeResponse {
                header: header(revision),
                deleted: deleted.cast_signed(),
                prev_kvs: previous.into_iter().map(pair).collect(),
            })
        }
        KvResult::Transaction { revision, succeeded, results } => {
            let nested = |result| ResponseOp { response: Some(generated(result, None)) };
            let responses = results.into_iter().map(nested).collect();
            let header = header(if outermost.is_some() { revision } else { 0 });
            Response::ResponseTxn(TxnResponse { header, succeeded, responses })
        }
    }
}

#[test]
fn steps_of_any_size_give_the_bytes_of_the_generated_types() {
    for seed in 0..1_000 {
        let random = &mut Rng::with_seed(seed);
        let [cluster_id, member_id, raft_term] = [(); 3].map(|()| number(random));
        let header = ResponseHeader { cluster_id, member_id, revision: 7, raft_term };
        let result = result(random, 0);
        let expected = match generated(result.clone(), Some(&header)) {
            Response::ResponseRange(response) => response.encode_to_vec(),
            Response::ResponsePut(response) => response.encode_to_vec(),
            Response::ResponseDeleteRange(response) => response.encode_to_vec(),
            Response::ResponseTxn(response) => response.encode_to_vec(),
        };
        let (mut reply, mut out) = (Reply::new(&Shape::Plain, result, &header), BytesMut::new());
        assert_eq!(reply.remaining(), expected.len(), "seed {seed}");
        assert!(reply.held_bytes() >= expected.len(), "seed {seed}");
        let step_max = 1 + (2 * expected.len()).checked_shr(random.u32(..10)).unwrap_or(0);
        while reply.remaining() > 0 {
            let (before, bytes_max) = (out.len(), random.usize(..=step_max));
            reply.write(&mut out, bytes_max);
            assert_eq!(out.len(), expected.len().min(before + bytes_max), "seed {seed}");
        }
        assert!(out == expected, "seed {seed}");
    }
}
