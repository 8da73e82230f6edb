//! Names that earlier releases exported, kept so that dependent crates still compile. Code in this
//! workspace must not use them.

use protocol::{Event, KeyRange};

use crate::events::RetryingWatch;
use crate::outcome::Failure;
use crate::range::RangeArgs;

#[doc(hidden)]
impl RetryingWatch {
    pub async fn next_whole(&mut self) -> Result<Vec<Vec<Event>>, Failure> {
        self.next_revisions().await
    }
}

#[doc(hidden)]
impl RangeArgs {
    pub fn range(&self, every_key: &str) -> Result<KeyRange, Failure> {
        self.select(None, KeyRange::key, every_key)
    }
}
