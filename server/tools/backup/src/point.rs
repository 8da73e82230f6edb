//! The flags that select a point in an archive: `--at`, `--clock` and `--revision`.

use ctl::connect::revision_arg;
use ctl::date::parse_time;
use support::clock::Clock;

/// The state that the user has asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Wanted {
    Latest,
    Revision(u64),
    /// The state at this cluster time, in milliseconds since the Unix epoch.
    Time(u64),
    WallTime(WallTime),
}

/// A time on a wall clock, from which the cluster time may have differed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WallTime {
    pub(crate) time_ms: u64,
    /// Whether the user has stated that the agent's clock was right.
    pub(crate) trusts_agent: bool,
    /// This machine's time when the user asked.
    pub(crate) now_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum TrustedClock {
    Cluster,
    Agent,
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct PointArgs {
    /// Use the state at this time: RFC 3339 with a zone, or relative, such as '15m ago'
    /// [default: the latest state]
    #[arg(long, value_name = "TIME", value_parser = time_arg, conflicts_with = "revision")]
    at: Option<u64>,
    /// The clock that --at refers to, if the cluster's and the backup agent's clocks disagree
    #[arg(long, value_name = "CLOCK", requires = "at")]
    clock: Option<TrustedClock>,
    /// Use the state at this revision
    #[arg(long, value_name = "N", value_parser = revision_arg)]
    revision: Option<u64>,
}

impl PointArgs {
    pub(crate) fn wanted(self) -> Wanted {
        match self.at {
            None => self.revision.map_or(Wanted::Latest, Wanted::Revision),
            Some(time_ms) if self.clock == Some(TrustedClock::Cluster) => Wanted::Time(time_ms),
            Some(time_ms) => Wanted::WallTime(WallTime {
                time_ms,
                trusts_agent: self.clock.is_some(),
                now_ms: Clock::start().wall_ms(),
            }),
        }
    }
}

/// Formats a time exactly, so that it selects the same point when it is passed to `--at`.
pub(crate) fn format_time(ms: u64) -> String {
    ctl::date::utc(ms).replace(" UTC", &format!(".{:03} UTC", ms % 1_000))
}

fn time_arg(text: &str) -> Result<u64, String> {
    parse_time(text, Clock::start().wall_ms())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_700_000_000_000;

    #[test]
    fn absolute_and_relative_times_are_parsed() {
        for (text, ms) in [
            ("2023-11-14T22:13:20Z", NOW_MS),
            ("2023-11-14 23:13:20.25+01:00", NOW_MS + 250),
            ("2023-11-14T20:43:20-0130", NOW_MS),
            ("2023-11-14 22:13:20 UTC", NOW_MS),
            (&format_time(NOW_MS + 7), NOW_MS + 7),
            ("2023-11-14 23:13:20+01", NOW_MS),
            ("2023-11-14T22:13:20,250000000+00:00", NOW_MS + 250),
            ("2023-11-14T22:13Z", NOW_MS - 20_000),
            ("15 minutes ago", NOW_MS - 900_000),
            ("1h30m ago", NOW_MS - 5_400_000),
            ("90s ago", NOW_MS - 90_000),
            ("2d ago", NOW_MS - 172_800_000),
        ] {
            assert_eq!(parse_time(text, NOW_MS), Ok(ms), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_impossible_times_are_rejected() {
        for (text, problem) in [
            ("2023-11-14 22:13:20", "no zone"),
            ("2023-11-14 22:13:20 CET", "a time with a zone"),
            ("Tue Nov 14 22:13:20 UTC 2023", "expected a time"),
            ("2023-11-14 10:13:20 PM UTC", "expected a time"),
            ("2023-11-14 22:13:20 GMT+1", "expected a time"),
            ("@1700000000000", "expected a time"),
            ("2 months ago", "use days"),
            ("2023-11-14", "expected a time"),
            ("2023-02-30T00:00:00Z", "expected a time"),
            ("15m", "expected a time"),
            ("15 ago", "expected a time"),
            ("1969-12-31T23:59:59Z", "before 1970"),
            ("99999d ago", "before 1970"),
        ] {
            assert!(parse_time(text, NOW_MS).unwrap_err().contains(problem), "{text}");
        }
    }
}
