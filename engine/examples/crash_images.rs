//! Checks recovery against crash images: each outcome of a power loss at each crash point of a
//! scenario.
//!
//! ```text
//! crash_images --images 5000000 --seed 1      check this many images
//! crash_images --replay SCENARIO:POINT:CHOICE replay one image
//! ```
//!
//! If an image recovers incorrectly, prints the replay arguments and exits with status 1. Requires
//! the `simulated` feature and a profile that unwinds, such as `test`, because a power loss is
//! simulated by a caught panic.

#![expect(clippy::print_stdout, reason = "command-line output")]
#![expect(clippy::disallowed_methods, reason = "reports the elapsed time")]

use std::process::ExitCode;
use std::time::Instant;

use engine::fuzzing::{Choice, Counters, crash_images, replay};

const USAGE: &str = "usage: crash_images [--images N] [--seed S] | --replay SCENARIO:POINT:CHOICE";
/// Limits the crash images (disk states after a power loss) per scripted scenario, so that a run
/// covers many scenarios.
const IMAGES_PER_SCENARIO_MAX: u64 = 100_000;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (mut images, mut seed) = (100_000, 1);
    for pair in arguments.chunks(2) {
        let [name, value] = pair else { return usage() };
        match (name.as_str(), value.parse()) {
            ("--images", Ok(number)) => images = number,
            ("--seed", Ok(number)) => seed = number,
            ("--replay", _) => return replay_one(value),
            _ => return usage(),
        }
    }
    explore(images, seed)
}

fn usage() -> ExitCode {
    println!("{USAGE}");
    ExitCode::from(2)
}

fn explore(images: u64, seed: u64) -> ExitCode {
    let (begun, mut said) = (Instant::now(), 0);
    let mut counters = Counters::default();
    while counters.images < images {
        // The remainder of a scenario selects its kind. A prime lets short runs start with any kind.
        let scenario = seed.wrapping_mul(1_000_003) + counters.scenarios;
        let rest = (images - counters.images).min(IMAGES_PER_SCENARIO_MAX);
        if let Err(difference) = crash_images(scenario, rest, &mut counters) {
            println!("check failed: {}", difference.what);
            let choice = difference.choice.map_or("none".to_owned(), |choice| choice.to_string());
            println!("replay: --replay {scenario}:{}:{choice}", difference.point);
            print(&counters, begun);
            return ExitCode::FAILURE;
        }
        if begun.elapsed().as_secs() / 10 > said {
            said = begun.elapsed().as_secs() / 10;
            print(&counters, begun);
        }
    }
    print(&counters, begun);
    ExitCode::SUCCESS
}

fn print(counters: &Counters, begun: Instant) {
    let Counters { scenarios, points, points_in_open, points_exhausted, images, .. } = counters;
    let Counters { whole, torn, replaced, cut_in_open, values_read, gone_on, .. } = counters;
    println!(
        "{images} images of {points} crash points ({points_exhausted} exhausted, {points_in_open} within an open) of \
         {scenarios} scenarios in {} s",
        begun.elapsed().as_secs()
    );
    println!("  {} scenarios in an encrypted directory", counters.scenarios_encrypted);
    println!("  {} images with deferred log", counters.deferred);
    let Counters { fallbacks, fallbacks_after_reuse, .. } = counters;
    println!("  {fallbacks} opens without a checkpoint, {fallbacks_after_reuse} after slot reuse");
    let Counters { scenarios_cleaned, slots_cleaned, cleaned_reused, values_reused, .. } = counters;
    println!(
        "  {whole} intact, {torn} with a torn tail truncated, {replaced} replaced by a snapshot; \
         {cut_in_open} crashed again during recovery, {values_read} with every value read, \
         {gone_on} appended to"
    );
    println!(
        "  {slots_cleaned} slots emptied by the cleaner in {scenarios_cleaned} scenarios, \
         {cleaned_reused} of them reused; {values_reused} value segments replaced"
    );
    let Counters { slots_returned, slots_recreated, while_returning, .. } = counters;
    println!(
        "  {slots_returned} slots returned, {slots_recreated} of them created again; \
         {while_returning} images during a return"
    );
}

fn replay_one(which: &str) -> ExitCode {
    let mut parts = which.splitn(3, ':');
    let scenario = parts.next().and_then(|part| part.parse().ok());
    let point = parts.next().and_then(|part| part.parse().ok());
    let choice = parts.next().and_then(choice_of);
    let (Some(scenario), Some(point), Some(choice)) = (scenario, point, choice) else {
        return usage();
    };
    match replay(scenario, point, choice, &mut |line| println!("{line}")) {
        Ok(()) => {
            println!("the image recovers correctly");
            ExitCode::SUCCESS
        }
        Err(difference) => {
            println!("the scenario itself failed: {}", difference.what);
            ExitCode::FAILURE
        }
    }
}

fn choice_of(text: &str) -> Option<Choice> {
    let (kind, number) = text.split_once(':')?;
    let number = u64::from_str_radix(number, 16).ok()?;
    match kind {
        "subset" => Some(Choice::Subset(number)),
        "draw" => Some(Choice::Draw(number)),
        _ => None,
    }
}
