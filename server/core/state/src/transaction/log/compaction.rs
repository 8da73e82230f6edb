//! Executes the steps of a log's [compaction](LogCompaction).

use engine::bytes_reader::length_u32;
use protocol::{Batch, RecordsHeader};

use super::{Executed, Execution};
use crate::log_format::{LogCompaction, Mark, Part};
use crate::log_view::LogView;
use crate::logs::NewBatch;
use crate::operation::{LocatedOperation, LogOperation};
use crate::outcome::AbortReason;

const VALID: &str = "the operation is valid";

impl Execution<'_, '_> {
    pub(super) fn save_compaction(&mut self, operation: &LogOperation<'_>) -> Executed {
        let mut progress = LogCompaction::decode(operation.value).expect(VALID);
        let (view, before) = self.compacted_log(operation, progress.epoch.wrapping_sub(1))?;
        // Backups rely on these two bounds.
        progress.upto_position = progress.upto_position.max(before.upto_position);
        progress.upto_revision = progress.upto_revision.max(before.upto_revision);
        let id = view.id();
        drop(view);
        self.edit.logs().save_compaction(operation.log(), id, progress);
        self.edit.take_revision();
        Ok(())
    }

    pub(super) fn replace(
        &mut self,
        placed: &LocatedOperation<'_>,
        operation: &LogOperation<'_>,
    ) -> Executed {
        let ([id, epoch, _], batch) = (operation.arguments, Batch::open(operation.value));
        let (log, Part::Batch(position)) = operation.target() else { unreachable!("{VALID}") };
        let batch = batch.expect(VALID);
        let header = batch.records().and_then(RecordsHeader::read).expect(VALID);
        let first = position.saturating_sub(batch.summary().extent);
        let (view, progress) = self.compacted_log(operation, epoch)?;
        if first < view.beginning() || position > progress.upto_position {
            return Err(AbortReason::LogChanged);
        }
        drop(view);
        let (messages, bytes) = (header.count, length_u32(operation.value.len()));
        let spans: Vec<_> = batch.span_positions(position).collect();
        let batch = NewBatch {
            position,
            mark: Mark { first, messages, bytes, ..Mark::default() },
            value: self.new_value(placed, operation.value).to_stored(),
            spans: &spans,
            timestamp_ms: header.max_timestamp.max(0).cast_unsigned(),
        };
        let revision = self.edit.revision();
        if !self.edit.logs().replace(log, id, batch, revision) {
            return Err(AbortReason::LogChanged);
        }
        self.edit.take_revision();
        Ok(())
    }

    /// Returns the operation's log and its progress, unless that has another ID or another epoch.
    fn compacted_log(
        &self,
        operation: &LogOperation<'_>,
        epoch: u64,
    ) -> Executed<(LogView<'_>, LogCompaction)> {
        let view = self.view(operation.log()).filter(|view| view.id() == operation.arguments[0]);
        let progress = view.as_ref().and_then(LogView::compaction);
        view.zip(progress.filter(|it| it.epoch == epoch)).ok_or(AbortReason::Fenced)
    }
}
