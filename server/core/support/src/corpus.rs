//! Replays the committed corpora of the fuzz targets in ordinary tests, on stable Rust.

use std::fs;
use std::path::PathBuf;

/// The corpus directory of a fuzz target.
pub fn dir(target: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/corpus").join(target)
}

/// Calls `run` on every input of the corpus. Panics if there are fewer than `inputs_min`.
pub fn replay(target: &str, inputs_min: usize, run: fn(&[u8])) {
    let inputs = fs::read_dir(dir(target)).expect("the corpus directory exists");
    let mut inputs: Vec<_> =
        inputs.map(|file| file.expect("the corpus is readable").path()).collect();
    inputs.sort();
    assert!(inputs.len() >= inputs_min, "{target} has {} inputs", inputs.len());
    for input in inputs {
        run(&fs::read(&input).expect("the input is a readable file"));
    }
}
