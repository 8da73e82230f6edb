//! Replays the corpus of the `frame_decode` fuzz target on a stable compiler.
//!
//! `HOLDFAST_REWRITE_GOLDEN=1` adds one seed per sample message to the corpus.

use std::path::PathBuf;
use std::{env, fs};

use protocol::fuzzing;

use crate::samples;

#[test]
fn fuzz_corpus_decodes_without_panic() {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus/frame_decode");
    if env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some() {
        for (name, message) in samples::all() {
            fs::write(dir.join(name), message.encode()).unwrap();
        }
    }
    let mut replayed = 0;
    for entry in fs::read_dir(&dir).unwrap() {
        let data = fs::read(entry.unwrap().path()).unwrap();
        fuzzing::frame_decode(&data);
        replayed += 1;
    }
    assert!(replayed >= samples::all().len(), "{replayed} seeds in {}", dir.display());
}
