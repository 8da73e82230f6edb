//! Mutation testing of the simulator: each mutant (deliberate bug) in [`tests::sim::catches`] must
//! be caught within its seed budget.
//!
//! Each mutant runs in its own process, because some are process-wide and because a panic also
//! counts as a catch. The failing seed must pass without the mutant; otherwise the seed found a
//! different bug.

use std::num::NonZero;
use std::process::Command;
use std::thread::available_parallelism;

use parking_lot::Mutex;
use tests::sim::Profile;
use tests::sim::catches::{ALL, Catch};
use tests::sim::profile::degraded::{Condition, Scenario};

/// The simulator's first failure message in `count` seeds starting at `first`, if any seed fails.
fn failure(profile: Profile, (first, count): (u64, u64), mutant: Option<&str>) -> Option<String> {
    let _permit = kit::limit::core();
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast-sim"));
    command.args(["--seed", &first.to_string(), "--seeds", &count.to_string()]);
    command.args(["--threads", "1", "--profile", profile.name()]);
    command.args(mutant.iter().flat_map(|name| ["--mutant", name]));
    let output = command.output().expect("the simulator starts");
    let text = String::from_utf8_lossy(&output.stdout);
    let failure = text.lines().skip_while(|line| !line.starts_with("seed "));
    let failure = failure.take_while(|line| !line.starts_with("replay: "));
    let failure = failure.collect::<Vec<_>>().join(" ");
    assert_eq!(output.status.success(), failure.is_empty(), "{mutant:?}: {text}");
    (!failure.is_empty()).then_some(failure)
}

/// Parses the seed from a failure message.
fn seed_of(failure: &str) -> u64 {
    let seed = failure.split(' ').nth(1).and_then(|seed| seed.parse().ok());
    seed.unwrap_or_else(|| panic!("no seed in the failure message: {failure}"))
}

/// Safety margin on the number of seeds allowed for catching each mutant (deliberate bug). Every
/// code change reshuffles the schedules, so a mutant may need more seeds than when it was listed.
/// The margin is cheap because a search stops at its first failure.
const SEED_BUDGET_FACTOR: u64 = 4;

/// Whether the mutant is caught. Panics if the failing seed also fails without the mutant.
fn is_caught(catch: &Catch) -> bool {
    let Catch { mutant, profile, seeds } = *catch;
    let Some(found) = failure(profile, (1, SEED_BUDGET_FACTOR * seeds), Some(mutant)) else {
        return false;
    };
    eprintln!("{mutant}: {found}");
    let control = failure(profile, (seed_of(&found), 1), None);
    assert_eq!(control, None, "this seed fails without {mutant}, too");
    true
}

/// The mutants of this run. Testing all takes long, so `HOLDFAST_MUTANT_PART=2/12` selects the
/// second of twelve parts, and `HOLDFAST_MUTANT_NAMES=A,B` selects mutants by name.
fn selected() -> Vec<&'static Catch> {
    let text = std::env::var("HOLDFAST_MUTANT_PART").unwrap_or_else(|_| "1/1".to_owned());
    let (part, parts): (usize, usize) = (text.split_once('/'))
        .and_then(|(part, parts)| Some((part.parse().ok()?, parts.parse().ok()?)))
        .filter(|(part, parts)| (1..=*parts).contains(part))
        .unwrap_or_else(|| panic!("HOLDFAST_MUTANT_PART must look like 2/12, but is {text}"));
    let mut catches: Vec<&Catch> = ALL.iter().collect();
    if let Ok(names) = std::env::var("HOLDFAST_MUTANT_NAMES") {
        let find = |name: &str| {
            let found = ALL.iter().find(|catch| catch.mutant == name);
            found.unwrap_or_else(|| panic!("the list has no mutant {name}"))
        };
        catches = names.split(',').map(find).collect();
    }
    // The parts get equal work, and the threads take the longest searches first.
    catches.sort_by_key(|catch| catch.seeds);
    catches.into_iter().skip(part - 1).step_by(parts).collect()
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn every_mutant_of_the_list_is_caught() {
    let (waiting, missed) = (Mutex::new(selected()), Mutex::new(Vec::new()));
    let next = || waiting.lock().pop();
    std::thread::scope(|scope| {
        for _ in 0..available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(|| {
                while let Some(catch) = next() {
                    if !is_caught(catch) {
                        missed.lock().push(catch);
                    }
                }
            });
        }
    });
    let missed = missed.into_inner();
    assert!(missed.is_empty(), "mutants not caught: {missed:#?}");
}

/// The simulator must catch two bugs of release 0.1.1: keys expired early after a node reloaded its
/// in-memory state, and writes with revoked tokens were accepted.
#[test]
fn early_expiry_and_revoked_credentials_are_caught() {
    for (mutant, symptom) in
        [("UptimeAddedToTime", "ms early"), ("CredentialNotChecked", "written with the revoked")]
    {
        let Catch { profile, seeds, .. } =
            *tests::sim::catches::of(mutant).expect("the mutant is listed");
        let found = failure(profile, (1, seeds), Some(mutant)).unwrap_or_default();
        assert!(found.contains(symptom), "{mutant}: {found}");
    }
}

/// Regression: the simulator allowed an entry to carry the wall clock of its leader.
#[test]
fn leader_that_trusts_its_own_clock_is_caught() {
    let catch = tests::sim::catches::of("LeaderClockTrusted").expect("the mutant is listed");
    let found = failure(catch.profile, (1, catch.seeds), Some(catch.mutant)).unwrap_or_default();
    assert!(found.contains("ahead of the clocks of a majority"), "{found}");
}

/// Regression: no lock holder in the simulator lost its credential during its session.
#[test]
fn renewal_that_is_acknowledged_but_not_granted_is_caught() {
    let Catch { mutant, profile, seeds } =
        *tests::sim::catches::of("ProvisionalRenewalNotCounted").expect("the mutant is listed");
    let found = failure(profile, (1, seeds), Some(mutant)).unwrap_or_default();
    assert!(found.contains("trusted a lock that had moved"), "{found}");
}

/// Regression: no schedule delayed a granted vote until the same candidate's next election.
#[test]
fn candidate_that_counts_votes_of_an_earlier_term_is_caught() {
    let catch = tests::sim::catches::of("CountsStaleVotes").expect("the mutant is listed");
    let found = failure(catch.profile, (1, catch.seeds), Some(catch.mutant)).unwrap_or_default();
    assert!(found.contains("with only the votes of"), "{found}");
}

/// The simulator must catch a client whose own load delays its locks or wastes its link.
#[test]
fn client_without_a_control_connection_or_load_shedding_is_caught() {
    let is_overload =
        |seed: &u64| Scenario::of_seed(*seed).condition == Condition::OverloadedClient(100_000);
    let seed = (0..Scenario::ALL.len() as u64).find(is_overload).expect("the scenario exists");
    for (mutant, symptom) in [("ControlBehindData", "a free lock"), ("LateCallsSent", "too late")] {
        let found = failure(Profile::Degraded, (seed, 1), Some(mutant)).unwrap_or_default();
        assert!(found.contains(symptom), "{mutant}: {found}");
    }
}

/// Each rule that delays or rejects requests must run in the simulator. The soak searches for the
/// bugs that take more seeds.
#[test]
fn bugs_of_overload_control_and_of_the_etcd_front_end_are_caught() {
    for (mutant, symptom) in [
        ("CanceledReplyDelivered", "the etcd call"),
        ("HeldCommandOvertaken", "reordered"),
        ("LightClientRefusedMemory", "refused memory"),
    ] {
        let Catch { profile, seeds, .. } =
            *tests::sim::catches::of(mutant).expect("the mutant is listed");
        let found = failure(profile, (1, seeds), Some(mutant)).unwrap_or_default();
        assert!(found.contains(symptom), "{mutant}: {found}");
    }
}

#[test]
fn repeated_batches_zombie_writers_and_overlooked_messages_are_caught() {
    for mutant in
        ["LogBatchRepeated", "LogEpochIgnored", "LogTrimUnreported", "PrefixAppendIgnored"]
    {
        let Catch { profile, seeds, .. } =
            *tests::sim::catches::of(mutant).expect("the mutant is listed");
        let found = failure(profile, (1, seeds), Some(mutant)).unwrap_or_default();
        assert!(found.contains("pipeline: "), "{mutant}: {found}");
    }
}

#[test]
fn every_listed_mutant_exists_and_is_listed_once() {
    let mut names: Vec<&str> = ALL.iter().map(|catch| catch.mutant).collect();
    assert!(names.iter().all(|name| tests::sim::Mutant::by_name(name).is_some()), "{names:?}");
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), ALL.len());
}
