//! Replays the corpus of the `client_core` fuzz target on a stable compiler, to test the core
//! against arbitrary server responses.
#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

// Import the client crate as `client`. The fuzz target shares a module with this test, and that
// module uses this name.
extern crate holdfast_client as client;

mod link;
mod load;
mod public_names;

use std::fs;
use std::path::PathBuf;

#[test]
fn client_core_corpus_completes_every_call_once() {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus/client_core");
    let inputs = fs::read_dir(dir).unwrap();
    let mut inputs: Vec<_> = inputs.map(|file| file.unwrap().path()).collect();
    inputs.sort();
    assert!(inputs.len() >= 20);
    for input in inputs {
        client::fuzzing::client_core(&fs::read(&input).unwrap());
    }
}
