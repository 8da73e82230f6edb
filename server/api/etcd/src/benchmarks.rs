//! The entry points of the microbenchmarks: KV calls and watch events without a transport.

use bytes::{Bytes, BytesMut};
use etcd_api::ResponseHeader;
use service::EventPage;
use service::kv::{KvOp, KvResult};

use crate::kv::{self, Method, Prepared};
use crate::message::Encoder;
use crate::options::Options;
use crate::watch;

const HEADER: ResponseHeader =
    ResponseHeader { cluster_id: u64::MAX, member_id: 1, revision: 0, raft_term: 1 };
/// The number of bytes that one step of a response writes.
const STEP_BYTES: usize = 64 << 10;

/// Serves KV calls with the default options, and discards their responses.
#[derive(Debug, Default)]
pub struct KvCalls {
    options: Options,
    out: BytesMut,
}

impl KvCalls {
    /// Serves a valid Range, whose operation `execute` runs. Returns the size of the response.
    pub fn range(&mut self, request: Bytes, execute: impl FnOnce(KvOp) -> KvResult) -> usize {
        self.serve(Method::Range, request, execute)
    }

    /// Like [`KvCalls::range`], for a Txn.
    pub fn txn(&mut self, request: Bytes, execute: impl FnOnce(KvOp) -> KvResult) -> usize {
        self.serve(Method::Txn, request, execute)
    }

    fn serve(
        &mut self,
        method: Method,
        request: Bytes,
        execute: impl FnOnce(KvOp) -> KvResult,
    ) -> usize {
        let Prepared { op, shape, .. } =
            kv::prepare(method, request, &self.options).expect("the request is valid");
        let mut reply = kv::respond(shape, execute(op), &HEADER);
        let bytes = reply.remaining();
        while reply.remaining() > 0 {
            self.out.clear();
            reply.write(&mut self.out, STEP_BYTES);
        }
        bytes
    }
}

/// Encodes a page of watch events, unless it has been encoded before.
pub fn encode_events(page: &EventPage) -> Bytes {
    watch::encode_events(page, 0)
}
