//! Keeps the merges and windows of the readers that are between two pages.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Reading;
use super::token::Token;

const CACHE_BYTES_MAX: usize = 32 << 20;
const CACHE_MERGES_MAX: usize = 256;

/// One node's merges, oldest first. An eviction costs its reader a visit of all logs under its
/// prefix.
#[derive(Clone, Debug, Default)]
pub(crate) struct MergeCache(Arc<Mutex<VecDeque<(Token, Reading)>>>);

impl MergeCache {
    /// Removes the merge that has produced the page with this token.
    pub(super) fn take(&self, prefix: &[u8], token: Token) -> Option<Reading> {
        let mut merges = self.0.lock();
        let index = merges.iter().position(|it| it.0 == token && it.1.merge.prefix() == prefix)?;
        merges.remove(index).map(|(_, reading)| reading)
    }

    /// Returns the token of a page, and keeps `reading` unless the token suffices for the next page.
    pub(super) fn keep(&self, reading: Reading, next: u64, more: bool) -> Token {
        let token = Token::after(&reading.merge, next, more);
        if token.is_at_end {
            return token;
        }
        let mut merges = self.0.lock();
        merges.push_back((token, reading));
        let mut bytes: usize = merges.iter().map(|(_, it)| it.bytes()).sum();
        while bytes > CACHE_BYTES_MAX || merges.len() > CACHE_MERGES_MAX {
            bytes -= merges.pop_front().map_or(0, |(_, it)| it.bytes());
        }
        token
    }
}

impl PartialEq for MergeCache {
    fn eq(&self, other: &MergeCache) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for MergeCache {}
