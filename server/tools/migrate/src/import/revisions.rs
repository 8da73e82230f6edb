//! Chooses the revision at which a cluster continues after an import.
//!
//! | Source | Default | Reason |
//! | --- | --- | --- |
//! | etcd, followed until the switch | `source`, below 10^14 | Its last revision is known, and some clients round numbers above 10^14 |
//! | An etcd snapshot, or `--once` | `clock` | Clients may have seen later revisions than the copy has |
//! | ZooKeeper | `clock`, unless the zxid is higher | Sessions and elections raise the zxid after the copy |

use backup::{CounterArgs, Importer};
use ctl::outcome::Failure;
use state::{CounterBound, CounterSource};
use support::clock::Clock;

/// The rule for the first revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(super) enum Rule {
    /// Continue above the source's revision
    Source,
    /// Derive a 16-digit revision from the clock, above those of all earlier imports and restores
    Clock,
}

#[derive(Debug, clap::Args)]
pub(super) struct RevisionArgs {
    /// Where revisions continue [default: source when following a live etcd, otherwise clock]
    #[arg(long, value_name = "RULE")]
    first_revision: Option<Rule>,
    #[command(flatten)]
    counters: CounterArgs,
}

/// Where the counters of a cluster start.
#[derive(Clone, Copy)]
pub(super) struct Start {
    pub(super) rule: Rule,
    /// The lowest revision, fencing token and session ID.
    first: u64,
}

impl Rule {
    /// Returns the default for an etcd that is followed until the switch. A revision that already
    /// has 15 digits may come from a recovered holdfast cluster, whose tokens only the clock bounds.
    pub(super) fn for_followed_etcd(revision: u64) -> Rule {
        if revision < 10_u64.pow(14) { Rule::Source } else { Rule::clock_if_above(revision) }
    }

    /// Returns [`Rule::Clock`], unless the source's `highest` revision is ahead of the clock.
    pub(super) fn clock_if_above(highest: u64) -> Rule {
        let source = CounterSource { highest, time_ms: 0 };
        let first = source.first_counter(CounterBound::Clock, Clock::start().wall_ms());
        if first.is_ok() { Rule::Clock } else { Rule::Source }
    }
}

impl RevisionArgs {
    /// Decides the start for a source whose revision is `highest`.
    pub(super) fn start(&self, default: Rule, highest: u64) -> Result<Start, Failure> {
        let rule = self.first_revision.unwrap_or(default);
        let first = match (rule, self.counters.bound()) {
            (Rule::Clock, _) => {
                self.counters.first_counter(CounterSource { highest, time_ms: 0 })?
            }
            (Rule::Source, CounterBound::Floor(floor)) => floor.max(highest) + 1,
            (Rule::Source, CounterBound::Clock | CounterBound::UncheckedClock) => highest + 1,
        };
        Ok(Start { rule, first })
    }
}

impl Start {
    /// Raises the cluster's counters. This must precede the first key or znode.
    pub(super) async fn apply(self, importer: &mut Importer) -> Result<(), Failure> {
        importer.raise_counters(self.first).await
    }
}
