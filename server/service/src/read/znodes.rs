//! Evaluates the reads of ZooKeeper clients.

use bytes::Bytes;
use protocol::{Error, ErrorCode};
use state::ItemRef;
use znode::{Entry, Read, ReadTree, Reader, Tree, Watches};

use super::page::Page;
use super::{Step, View, check_quarantine};
use crate::api::op_result::OpResult;
use crate::api::znodes::ZnodeReply;

/// The size at which a batch takes no further read, which bounds how long the state is locked.
const BATCH_BYTES: usize = 256 << 10;

/// A batch of reads of one client.
pub(crate) struct ZnodeReads<'a> {
    pub(crate) reads: &'a [Read],
    /// The client's session and encoded identities.
    pub(crate) client: (u64, &'a [u8]),
    /// The watch table and the client's subscriber ID, if a read uses watches.
    pub(crate) watches: Option<(&'a mut Watches, u64)>,
    /// The size limit for the result of the first read.
    pub(crate) bytes_max: usize,
}

/// The current tree, which records the data that is not in memory.
struct CurrentTree<'a> {
    view: View<'a>,
    page: Page,
}

impl ZnodeReads<'_> {
    /// Evaluates the first reads in one step. Fails with `TooLarge` if the result of the first read
    /// exceeds the size limit.
    pub(crate) fn evaluate(self, view: View<'_>) -> Result<Step<OpResult>, Error> {
        check_quarantine(view.state)?;
        let paths = self.reads.iter().filter_map(|read| {
            if let Read::Data { path, .. } = read { Some(&path[..]) } else { None }
        });
        view.state.prefetch_znodes(self.reads.len(), paths);
        let tree = CurrentTree { view, page: Page::new(0) };
        let mut reader = Reader::new(tree, self.client, self.watches);
        let mut results = Vec::with_capacity(self.reads.len());
        for read in self.reads {
            let limit = if results.is_empty() { self.bytes_max } else { BATCH_BYTES };
            match reader.read(read, limit.min(self.bytes_max)) {
                Some(result) => results.push(result),
                None if results.is_empty() => {
                    let message = format!("the result of a read exceeds {} bytes", self.bytes_max);
                    return Err(Error::not_done(ErrorCode::TooLarge, message));
                }
                None => break,
            }
        }
        let (revision, bytes) = (view.state.revision(), reader.bytes());
        let reply = ZnodeReply::Found { revision, results, bytes };
        let mut page = reader.into_tree().page;
        page.reserve(bytes);
        Ok(view.finish(page, OpResult::Znode(reply)))
    }
}

impl Tree for CurrentTree<'_> {
    fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        self.view.state.get(key).map(ItemRef::to_tree_entry)
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) {
        self.view.state.scan(start, Some(end)).all(|(key, _)| visit(&key.bytes()));
    }
}

impl ReadTree for CurrentTree<'_> {
    fn count(&self, start: &[u8], end: &[u8]) -> u64 {
        self.view.state.count(start, Some(end))
    }

    fn session_keys(&self, session: u64, visit: &mut dyn FnMut(&[u8])) {
        self.view.state.lease_keys(session).for_each(visit);
    }

    fn load(&mut self, key: &[u8]) -> Bytes {
        let Some(item) = self.view.state.get(key) else {
            self.page.record_item(None);
            return Bytes::new();
        };
        self.view.load(key, &item, false, &mut self.page)
    }
}
