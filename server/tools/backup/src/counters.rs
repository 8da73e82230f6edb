//! The flags with which a restore, an import and a forced new cluster choose their first revision
//! and fencing token. [`CounterSource::first_counter`] has the rule.

use ctl::outcome::Failure;
use state::{COUNTER_FLOOR_MAX, CounterBound, CounterSource};
use support::clock::Clock;

/// What to do after a [`state::ClockError`].
pub const CLOCK_HINT: &str = "nothing was changed; correct this machine's clock, or pass \
    --counter-floor with the highest revision or token that any earlier cluster has issued; \
    --skip-clock-check continues without either";

/// The `--counter-floor` and `--skip-clock-check` flags.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct CounterArgs {
    /// Start revisions and fencing tokens above N, the highest that any earlier cluster has issued,
    /// whatever the clock says
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=COUNTER_FLOOR_MAX))]
    counter_floor: Option<u64>,
    /// Continue although this machine's clock is earlier than the data; tokens may then repeat
    #[arg(long, conflicts_with = "counter_floor")]
    skip_clock_check: bool,
}

impl CounterArgs {
    /// Returns what the operator has stated about the earlier clusters.
    pub fn bound(self) -> CounterBound {
        match self.counter_floor {
            Some(floor) => CounterBound::Floor(floor),
            None if self.skip_clock_check => CounterBound::UncheckedClock,
            None => CounterBound::Clock,
        }
    }

    /// Returns the number at which the counters of a cluster start if it is recovered now.
    pub fn first_counter(self, source: CounterSource) -> Result<u64, Failure> {
        let first = source.first_counter(self.bound(), Clock::start().wall_ms());
        first.map_err(|error| Failure::failed(error.to_string()).hint(CLOCK_HINT))
    }
}
