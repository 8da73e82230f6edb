//! Keeps the merges of the readers that are between two pages.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::merge::Merge;
use super::token::Token;

const CACHE_BYTES_MAX: usize = 16 << 20;
const CACHE_MERGES_MAX: usize = 256;

/// One node's merges, oldest first. An eviction costs its reader a visit of all logs under its
/// prefix.
#[derive(Clone, Debug, Default)]
pub(crate) struct MergeCache(Arc<Mutex<VecDeque<(Token, Merge)>>>);

impl MergeCache {
    /// Removes the merge that has produced the page with this token.
    pub(super) fn take(&self, prefix: &[u8], token: Token) -> Option<Merge> {
        let mut merges = self.0.lock();
        let index = merges.iter().position(|it| it.0 == token && it.1.prefix() == prefix)?;
        merges.remove(index).map(|(_, merge)| merge)
    }

    pub(super) fn insert(&self, token: Token, merge: Merge) {
        let mut merges = self.0.lock();
        merges.push_back((token, merge));
        let mut bytes: usize = merges.iter().map(|(_, merge)| merge.bytes()).sum();
        while bytes > CACHE_BYTES_MAX || merges.len() > CACHE_MERGES_MAX {
            bytes -= merges.pop_front().map_or(0, |(_, merge)| merge.bytes());
        }
    }
}

impl PartialEq for MergeCache {
    fn eq(&self, other: &MergeCache) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for MergeCache {}
