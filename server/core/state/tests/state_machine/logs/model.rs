//! Compares logs with lists of messages, under random appends, trims, retention, merges, packing,
//! conversions and deletes.

use std::collections::VecDeque;

use bytes::Bytes;
use protocol::{LogAction, LogRetention};
use state::fuzzing::harness::{restore, snapshot, trim};
use state::{LOG_KEYS, LOG_LEVEL, Origin, SUPPORTED_LEVEL};

use super::extents::pack;
use super::{Pair, append, number};

/// Names of which each is a prefix of the next.
const LOGS: [&str; 3] = ["account-1", "account-10", "account-100"];

#[derive(Default)]
struct Model {
    messages: VecDeque<(u64, u64, Bytes)>,
    retention: LogRetention,
    /// The size of the messages that trims have discarded since retention last discarded any.
    trimmed_bytes: usize,
}

impl Model {
    /// Checks that the log has lost only the oldest messages, and only to its retention.
    fn compare(&mut self, pair: &Pair, name: &str) {
        let (stored, LogRetention { age_ms, bytes }) = (pair.messages(name), self.retention);
        let lost = self.messages.len().checked_sub(stored.len()).expect("no message comes back");
        if let Some((_, time_ms, _)) = lost.checked_sub(1).map(|last| &self.messages[last]) {
            let size: usize = self.messages.iter().map(size_of_message).sum();
            // A batch or an extent that is partly trimmed counts with its whole size.
            let size = size + std::mem::take(&mut self.trimmed_bytes);
            let is_large = bytes > 0 && size as u64 > bytes && !stored.is_empty();
            assert!(is_large || age_ms > 0 && time_ms + age_ms <= pair.now_ms, "{name}");
        }
        self.messages.drain(..lost);
        assert_eq!(self.messages, stored, "{name}");
    }

    /// Checks the limits, after the leader has enforced them.
    fn check_limits(&self, pair: &Pair, name: &str, is_exact: bool) {
        let Some(view) = pair.node.state.log(name.as_bytes()) else { return };
        let (status, batches) = (view.status(0), view.batches_from(0).collect::<Vec<_>>());
        let LogRetention { age_ms, bytes } = self.retention;
        assert_eq!(status.retention, self.retention);
        assert!(bytes == 0 || status.bytes <= bytes || batches.len() == 1);
        assert!(
            age_ms == 0 || batches.iter().all(|it| it.time_ms() + age_ms + 1_000 > pair.now_ms)
        );
        if is_exact || batches.first().is_none_or(|first| first.first() >= view.beginning()) {
            assert_eq!(status.messages, self.messages.len() as u64);
            assert_eq!(status.first, self.messages.front().map_or(0, |(position, ..)| *position));
        }
    }
}

fn size_of_message((.., value): &(u64, u64, Bytes)) -> usize {
    value.len() + 7
}

fn run(seed: u64) {
    let level = if seed.is_multiple_of(2) { LOG_LEVEL } else { SUPPORTED_LEVEL };
    let (mut random, mut pair) = (fastrand::Rng::with_seed(seed), Pair::at(level));
    let (mut models, mut late) = (LOGS.map(|_| Model::default()), Vec::new());
    for step in 0..400 {
        if seed.is_multiple_of(4) && step == 200 {
            pair.raise();
        }
        let at = random.usize(..LOGS.len());
        let (name, model) = (LOGS[at], &mut models[at]);
        pair.now_ms += random.u64(..60);
        match random.u32(..100) {
            0..75 => {
                let values: Vec<_> = (0..random.usize(1..4))
                    .map(|_| step.to_string().repeat(random.usize(..30)))
                    .collect();
                let first =
                    number(pair.write(
                        name,
                        [append(&values.iter().map(String::as_str).collect::<Vec<_>>())],
                    ));
                model.messages.extend(
                    (first..).zip(values).map(|(position, it)| (position, pair.now_ms, it.into())),
                );
            }
            75..80 => {
                let before = pair.last.saturating_sub(random.u64(..100)) + 1;
                pair.write(name, [LogAction::Trim { before }]);
                let count = model.messages.partition_point(|(position, ..)| *position < before);
                let trimmed = model.messages.drain(..count).map(|it| size_of_message(&it));
                model.trimmed_bytes += trimmed.sum::<usize>();
            }
            80..85 => {
                let [age_ms, bytes] = [(); 2].map(|()| random.u64(..3) * random.u64(1_000..4_000));
                model.retention = LogRetention { age_ms, bytes };
                pair.write(name, [LogAction::Retain(model.retention)]);
            }
            85 => {
                pair.write(name, [LogAction::Delete]);
                *model = Model::default();
            }
            86..90 => late.extend(
                pair.next_merge()
                    .into_iter()
                    .chain(pair.node.state.due_log_trims(u64::MAX, b"").map(|(_, trim)| trim)),
            ),
            90..94 => {
                late.pop().into_iter().for_each(|command| _ = pair.run(Origin::NONE, &command));
            }
            94 => pair.node = restore(&snapshot(&pair.node)),
            95 => _ = pack(&mut pair.node),
            _ => {
                pair.maintain();
                for (model, name) in models.iter_mut().zip(LOGS) {
                    model.compare(&pair, name);
                    model.check_limits(&pair, name, level > LOG_LEVEL);
                }
            }
        }
        for (model, name) in models.iter_mut().zip(LOGS) {
            model.compare(&pair, name);
        }
    }
    trim(&mut pair.stepping.state);
    assert_eq!(pair.stepping.state.hash_history(), pair.node.state.hash_history());
    for name in LOGS {
        pair.write(name, [LogAction::Delete]);
    }
    // The root, and a head and a place in a queue for each marker.
    pair.maintain();
    assert_eq!(pair.node.state.stored_logs(b"").count(), 0);
    let left = if pair.node.state.level() == LOG_LEVEL { 0 } else { 1 + 2 * LOGS.len() as u64 };
    assert_eq!(pair.node.state.count(LOG_KEYS, None), left, "no timer or task outlives its log");
}

#[test]
fn logs_match_their_model() {
    (0..20).for_each(run);
}
