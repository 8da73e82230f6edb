//! Fuzzer input in place of a seed: a short run in which the input bytes choose each fault.
//!
//! A seed derives everything from one number, so similar seeds give unrelated runs. A fuzzer
//! instead needs to keep the faults that reached new code, and to cut, repeat and splice them. Each
//! fault is therefore encoded in a few bytes and is independent of the rest of the input.

use super::profile::{Plan, Profile};
use super::random::Random;

/// Length of a fuzzer input's header: one byte selects the profile, and two are the seed.
const HEAD_BYTES: usize = 3;
const FAULT_BYTES: usize = 3;
/// Duration of the fault phase, in simulated microseconds.
const DURATION_US: u64 = 8_000_000;

const PROFILES: [Profile; 7] = [
    Profile::Crash,
    Profile::Partition,
    Profile::Disk,
    Profile::Chaos,
    Profile::Rot,
    Profile::Ruin,
    Profile::Churn,
];

/// A parsed fuzzer input.
#[derive(Clone, Debug)]
pub struct Script {
    profile: Profile,
    /// The seed for everything except the faults.
    pub seed: u64,
    /// The remaining faults, in reverse order.
    faults: Vec<[u8; FAULT_BYTES]>,
    /// The random stream that determines the time and effect of the next fault.
    pub due: Option<Random>,
}

impl Script {
    /// Parses an input. Any byte string is valid unless it is shorter than the header.
    pub fn read(bytes: &[u8]) -> Option<Script> {
        let ([profile, seed @ ..], faults) = bytes.split_first_chunk::<HEAD_BYTES>()?;
        let profile = PROFILES[usize::from(*profile) % PROFILES.len()];
        let faults = faults.as_chunks().0.iter().rev().copied().collect();
        Some(Script { profile, seed: u64::from(u16::from_le_bytes(*seed)), faults, due: None })
    }

    /// The simulation parameters for this fuzzer input. They come from its profile and seed.
    /// Compared with an ordinary run of that seed, the run is shorter and faults are more frequent.
    pub fn plan(&self) -> Plan {
        let plan = Plan::new(self.profile, self.seed);
        let requests = plan.requests * DURATION_US / plan.duration_us;
        Plan { duration_us: DURATION_US, requests, fault_pause_us: 10_000..=1_000_000, ..plan }
    }

    /// Advances to the next fault and returns the stream that determines its time and effect.
    /// `None` after the last fault.
    pub fn next_fault(&mut self) -> Option<&mut Random> {
        let [a, b, c] = self.faults.pop()?;
        Some(self.due.insert(Random::new(u64::from(u32::from_le_bytes([a, b, c, 0])))))
    }
}
