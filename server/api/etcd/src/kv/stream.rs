//! `RangeStream`: a Range whose items are read and sent one page at a time.
//!
//! All pages show one revision, and the next page is read only when the client has room for it.
//! Only the last message has a header, `more` and `count`. A range that is sorted by anything but
//! its keys must be read completely before its first message.

use std::mem;
use std::sync::Arc;

use etcd_api::{KeyValue, RangeRequest, RangeResponse, RangeStreamResponse};
use futures_util::stream;
use prost::Message;
use protocol::{Consistency, RANGE_PAGE_BYTES_MAX};
use service::kv::{Item, Keys, KvOp, KvResult, Range};

use super::shape::Shape;
use super::sort::Sort;
use super::{execute, request, validate};
use crate::call::Call;
use crate::memory::Usage;
use crate::message::Responses;
use crate::status::{Code, Status};

/// The state of a stream between two pages.
struct Pager {
    call: Call,
    shape: Shape,
    /// The range read that fetches the next page.
    next: Range,
    /// The store's revision and the number of keys, from the first page.
    summary: Option<(u64, u64)>,
}

pub(crate) async fn range_stream(
    call: Call,
    request: RangeRequest,
) -> Result<Responses<RangeStreamResponse>, Status> {
    validate::range(&request)?;
    let sort = Sort::of(&request);
    if sort.is_custom() {
        return Err(Status::new(
            Code::Unimplemented,
            "RangeStream does not support custom sort orders",
        ));
    }
    if sort.has_filters() {
        return Err(Status::new(
            Code::Unimplemented,
            "RangeStream does not support revision filters",
        ));
    }
    if !sort.is_by_key() {
        let memory = Arc::clone(call.memory());
        let response = super::range(call, request).await?;
        // The messages share their buffers, so all stay charged until the stream ends.
        let charge = memory.charge(Usage::Stream, response.encoded_len());
        let messages = split(response).into_iter().map(move |message| {
            let _held = &charge;
            Ok(message)
        });
        return Ok(Box::pin(stream::iter(messages)));
    }
    let limit = request.limit.try_into().unwrap_or(0);
    let next = Range { limit, is_paged: true, ..request::range(&request) };
    let pager = Pager { call, shape: Shape::of_range(&request), next, summary: None };
    Ok(Box::pin(stream::try_unfold(Some(pager), |pager| async move {
        match pager {
            Some(pager) => pager.read_page().await.map(Some),
            None => Ok(None),
        }
    })))
}

/// Splits a complete response into messages of about one page each.
fn split(mut response: RangeResponse) -> Vec<RangeStreamResponse> {
    let (mut pages, mut bytes) = (Vec::new(), 0);
    for kv in mem::take(&mut response.kvs) {
        if bytes > 0 && bytes + kv.encoded_len() > RANGE_PAGE_BYTES_MAX {
            pages.push(RangeResponse {
                kvs: mem::take(&mut response.kvs),
                ..RangeResponse::default()
            });
            bytes = 0;
        }
        bytes += kv.encoded_len();
        response.kvs.push(kv);
    }
    pages.push(response);
    pages.into_iter().map(|page| RangeStreamResponse { range_response: Some(page) }).collect()
}

fn key_value(item: Item) -> KeyValue {
    KeyValue {
        key: item.key,
        create_revision: item.create_revision.cast_signed(),
        mod_revision: item.mod_revision.cast_signed(),
        version: item.version.cast_signed(),
        value: item.value,
        lease: item.lease,
    }
}

impl Pager {
    /// Reads the next page. Returns the page's message, and also the pager if another page follows.
    async fn read_page(mut self) -> Result<(RangeStreamResponse, Option<Pager>), Status> {
        let result = execute(&self.call, KvOp::Range(self.next.clone())).await?;
        let KvResult::Range { revision, mut items, more, count } = result else {
            unreachable!("a result has the kind of its operation")
        };
        let (revision, count) = *self.summary.get_or_insert((revision, count));
        self.shape.apply(&mut items);
        let kvs = items.into_iter().map(key_value).collect();
        let mut page = RangeResponse { kvs, ..RangeResponse::default() };
        let read = page.kvs.len() as u64;
        let last = page.kvs.last().filter(|_| more && read != self.next.limit);
        let pager = if let Some(last) = last {
            self.advance(&last.key, read, revision);
            Some(self)
        } else {
            (page.header, page.more, page.count) =
                (self.call.header(revision), more, count.cast_signed());
            None
        };
        Ok((RangeStreamResponse { range_response: Some(page) }, pager))
    }

    /// Moves past a page of `read` items that ends with `last_key`. `revision` is the store's
    /// revision at the first page.
    fn advance(&mut self, last_key: &[u8], read: u64, revision: u64) {
        let next = &mut self.next;
        next.keys = Keys::Range(next.keys.to_range().after(last_key));
        next.limit = next.limit.saturating_sub(read);
        next.is_counted = false;
        // Read the later pages without confirmation by the leader, because this node has already
        // applied their revision. Only a serializable stream remains subject to the staleness bound.
        next.is_confirmed |= next.consistency == Consistency::Linearizable;
        next.consistency = Consistency::Stale;
        if next.revision == 0 {
            next.revision = revision;
        }
    }
}
