//! Lists the runs that lie ahead of a watch, so that it can skip some and read others early.

use engine::ValueRequest;
use protocol::ChangePosition;

use super::Feed;
use crate::history::position_before;

impl Feed<'_> {
    /// Yields the end of each run that a watch at `after` would read, with the request that reads
    /// it. Ends at the window, or at a position for which [`Feed::run_after`] fails.
    pub fn runs_ahead(
        self,
        mut after: ChangePosition,
    ) -> impl Iterator<Item = (ChangePosition, ValueRequest)> {
        std::iter::from_fn(move || {
            let request = self.run_after(after).ok()??;
            after = self.runs.holding(after.max(position_before(0)))?.end;
            Some((after, request))
        })
    }
}
