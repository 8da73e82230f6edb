//! Runs the fuzz targets over their committed corpora with the stable compiler.

use std::path::Path;

use engine::fuzzing::{checkpoint_decode, log_recover, store_ops};

/// Runs a fuzz target on every input in `fuzz/corpus/<name>`, which must hold at least `inputs_min`
/// inputs.
fn replay(name: &str, inputs_min: usize, target: fn(&[u8])) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(name);
    let mut inputs: Vec<_> =
        std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).collect();
    inputs.sort();
    assert!(inputs.len() >= inputs_min);
    for input in inputs {
        let _deadline = kit::wait::Deadline::start();
        target(&std::fs::read(&input).unwrap());
    }
}

#[test]
fn log_recover_corpus_passes() {
    replay("log_recover", 10, log_recover);
}

#[test]
fn checkpoint_decode_corpus_passes() {
    replay("checkpoint_decode", 10, checkpoint_decode);
}

#[test]
fn store_ops_corpus_passes() {
    replay("store_ops", 8, store_ops);
}

#[test]
fn short_corpus_inputs_do_not_panic() {
    for target in [log_recover, checkpoint_decode, store_ops] {
        for bytes in 0..24u8 {
            for mode in 0..2 {
                target(&(0..bytes).map(|at| at.wrapping_mul(37) ^ mode).collect::<Vec<_>>());
            }
        }
    }
}
