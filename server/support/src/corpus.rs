//! The committed corpora of the fuzz targets, on the stable compiler.

use std::fs;
use std::path::PathBuf;

/// Where the inputs of a target lie.
pub fn dir(target: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(target)
}

/// Runs a target over its corpus.
pub fn replay(target: &str, inputs_min: usize, run: fn(&[u8])) {
    let inputs = fs::read_dir(dir(target)).expect("it is committed");
    let mut inputs: Vec<_> = inputs.map(|file| file.expect("it is there").path()).collect();
    inputs.sort();
    assert!(inputs.len() >= inputs_min, "{target} has {} inputs", inputs.len());
    for input in inputs {
        run(&fs::read(&input).expect("it is a file"));
    }
}
