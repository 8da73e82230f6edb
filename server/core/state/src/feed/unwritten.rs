//! Encodes changes of the window as runs. Any thread may do this, without locking the state.

use protocol::ChangePosition;

use super::run::{EncodedRun, RunEncoder, RunSize};
use crate::changes::SharedChanges;
use crate::history::{MetaSpan, RevisionMeta};

/// A batch ends with the run that takes it to this many bytes, which bounds its memory.
const BATCH_BYTES: usize = 4 << 20;

/// Consecutive changes that no run holds yet, or else revisions without changes.
#[derive(Debug)]
pub struct Unwritten {
    pub(super) changes: SharedChanges,
    pub(super) meta_spans: Vec<MetaSpan>,
    pub(super) first_number: u64,
    pub(super) start: ChangePosition,
    pub(super) end: ChangePosition,
}

impl Unwritten {
    /// Returns the [number](super::Feed::next_number) of the first change.
    pub fn first_number(&self) -> u64 {
        self.first_number
    }

    /// Returns the number of changes.
    pub fn changes(&self) -> u64 {
        self.changes.len() as u64
    }

    /// Encodes the changes, or a prefix of them, as consecutive runs.
    pub fn encode(&self, size: RunSize) -> Vec<EncodedRun> {
        let (mut runs, mut bytes) = (Vec::new(), 0);
        let mut encoder = RunEncoder::new(self.start);
        let (mut meta_spans, mut meta) =
            (self.meta_spans.iter().peekable(), RevisionMeta::default());
        for change in self.changes.iter() {
            let (key, revision) = (&*change.key.bytes(), change.revision());
            if encoder.is_full(size, revision, key.len()) {
                let run = encoder.finish(encoder.end_before(revision));
                encoder = RunEncoder::new(run.end);
                bytes += run.bytes.len();
                runs.push(run);
                if bytes >= BATCH_BYTES {
                    return runs;
                }
            }
            let after = Some(&change.after).filter(|item| !item.is_absent());
            while let Some(next) = meta_spans.next_if(|next| next.revision <= revision) {
                meta = next.meta;
            }
            encoder.put(key, revision, || meta, after.map(|item| item.to_ref()));
            encoder.put_previous(&change.before);
        }
        runs.push(encoder.finish(self.end));
        runs
    }
}
