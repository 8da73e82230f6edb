//! The wall clocks of the simulated machines, and their errors.

use super::profile::Plan;
use super::random::Random;

/// The right time when a run starts, in Unix milliseconds.
const START_MS: u64 = 1_700_000_000_000;
const DAY_MS: u64 = 86_400_000;

/// What a clock that is `error_ms` ahead shows at the simulated time `now_us`.
pub fn reading_ms(error_ms: i64, now_us: u64) -> u64 {
    (START_MS + now_us / 1_000).saturating_add_signed(error_ms)
}

/// Draws the error with which the clock of machine `at` starts. Unless the plan names the wrong
/// clocks, one in four is wrong, so that some runs have no majority that agrees.
pub fn initial_error_ms(at: usize, plan: &Plan, random: &mut Random) -> i64 {
    let drawn = random.number();
    let is_wrong = match plan.wrong_clocks {
        Some(count) => at < count && plan.nodes > 1,
        None => drawn.is_multiple_of(4),
    };
    let random = &mut Random::new(drawn);
    if is_wrong { error_ms(random) } else { random.below(50).cast_signed() }
}

/// Draws the error of a clock that jumps: none, seconds, up to an hour, or up to 30 days.
pub fn error_ms(random: &mut Random) -> i64 {
    let ms_max = random.weighted(&[(0, 1), (15_000, 1), (3_600_000, 1), (30 * DAY_MS, 3)]);
    random.below(2 * ms_max + 1).cast_signed() - ms_max.cast_signed()
}
