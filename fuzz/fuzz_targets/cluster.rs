//! Fuzzes a simulated cluster with faults chosen by the input. No response may be wrong, no
//! acknowledged write may be lost, and the cluster must recover afterwards.
//!
//! `tests/tests/sim.rs` replays the committed corpus.
//!
//! `holdfast-sim --input FILE --trace` prints a trace of one input.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Some((_, Err(failure))) = tests::sim::run_script(data, false) {
        panic!("{failure:?}");
    }
});
