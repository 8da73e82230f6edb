//! Decides from a node's log messages when to kill it, relative to its checkpoints.

use std::time::Duration;

const STARTED: &str = "checkpoint started";
const DURABLE: &str = "checkpoint durable";

/// The part of the previous checkpoint's duration after which a checkpoint is almost durable.
const ALMOST: f64 = 0.9;

/// A moment in the cycle of checkpoints.
#[derive(Clone, Copy, Debug)]
pub(super) enum Moment {
    Started,
    Durable,
    /// Just before a checkpoint is durable. It starts after whole cycles of at least this duration.
    AlmostDurable(Duration),
}

/// The checkpoints that a node has logged.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// The bytes of the log that have been read.
    read: usize,
    first_start: Option<Duration>,
    /// The start of the running checkpoint.
    running: Option<Duration>,
    last_duration: Option<Duration>,
    starts: u32,
    has_ended: bool,
}

impl Checkpoints {
    /// Ignores what `log` contains so far.
    pub(super) fn after(log: &str) -> Checkpoints {
        Checkpoints { read: log.len(), ..Checkpoints::default() }
    }

    /// The number of checkpoints that have started.
    pub(super) fn starts(&self) -> u32 {
        self.starts
    }

    /// Reads the new complete lines of `log`, which have appeared at `now`.
    pub(super) fn observe(&mut self, log: &str, now: Duration) {
        let new = log.get(self.read..).unwrap_or_default();
        for line in new.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
            self.read += line.len();
            if line.contains(STARTED) {
                self.first_start.get_or_insert(now);
                self.running = Some(now);
                self.starts += 1;
            } else if line.contains(DURABLE) {
                self.last_duration = self.running.take().map(|start| now.saturating_sub(start));
                self.has_ended = true;
            }
        }
    }

    pub(super) fn is_at(&self, moment: Moment, now: Duration) -> bool {
        match (moment, self.first_start, self.running.zip(self.last_duration)) {
            (Moment::Started, ..) => self.starts > 0,
            (Moment::Durable, ..) => self.has_ended,
            (Moment::AlmostDurable(cycles), Some(first), Some((start, duration))) => {
                start >= first + cycles && now >= start + duration.mul_f64(ALMOST)
            }
            (Moment::AlmostDurable(_), ..) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_is_almost_durable_after_most_of_the_previous_duration() {
        let mut log = format!("{STARTED}\n");
        let mut seen = Checkpoints::after(&log);
        let moment = Moment::AlmostDurable(Duration::from_secs(150));
        let is_due = |second: &u64| {
            match second % 100 {
                0 => log.extend([STARTED, "\n"]),
                20 => log.extend([DURABLE, "\n"]),
                _ => {}
            }
            seen.observe(&log, Duration::from_secs(*second));
            seen.is_at(moment, Duration::from_secs(*second))
        };
        assert_eq!((1..1_000).find(is_due), Some(318));
    }
}
