//! Replays the corpora of the `frame_decode` and `batch_decode` fuzz targets on a stable compiler.
//!
//! `HOLDFAST_REWRITE_GOLDEN=1` adds one seed per sample message or batch to the corpora.

use std::path::PathBuf;
use std::{env, fs};

use protocol::fuzzing;

use crate::batches::MALFORMED;
use crate::log_samples::{MERGED_BATCH, PLAIN_BATCH};
use crate::samples;

#[test]
fn fuzz_corpus_decodes_without_panic() {
    let seeds = samples::all().into_iter().map(|(name, message)| (name, message.encode()));
    replay("frame_decode", &seeds.collect::<Vec<_>>(), fuzzing::frame_decode);
}

#[test]
fn batch_corpus_decodes_without_panic() {
    let mut seeds = vec![("plain", PLAIN_BATCH), ("merged", MERGED_BATCH)];
    seeds.extend(MALFORMED.map(|(name, bytes, _)| (name, bytes)));
    replay("batch_decode", &seeds, fuzzing::batch_decode);
}

fn replay(target: &str, seeds: &[(&str, impl AsRef<[u8]>)], decode: fn(&[u8])) {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(target);
    if env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some() {
        for (name, seed) in seeds {
            fs::write(dir.join(name), seed).expect("the corpus is writable");
        }
    }
    let mut replayed = 0;
    for entry in fs::read_dir(&dir).expect("the corpus exists") {
        let path = entry.expect("the corpus is readable").path();
        decode(&fs::read(path).expect("the seed is readable"));
        replayed += 1;
    }
    assert!(replayed >= seeds.len(), "{replayed} seeds in {}", dir.display());
}
