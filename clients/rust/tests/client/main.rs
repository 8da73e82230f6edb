//! Tests of the client through its public interface: against fake nodes, on a simulated link, and
//! on the corpus of the `client_core` fuzz target.
#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

// Use the same crate name as the rest of the workspace.
extern crate holdfast_client as client;

mod fake;
mod link;
mod load;
mod node;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_mins(1);

/// Awaits `future`, and panics after a minute. Unlike `tokio::time::timeout`, it does not poll the
/// future at the deadline, which would hide a lost wakeup.
#[track_caller]
fn in_time<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let (caller, future) = (std::panic::Location::caller(), Box::pin(future));
    async move {
        tokio::select! {
            biased;
            () = tokio::time::sleep(TIMEOUT) => panic!("the wait at {caller} timed out"),
            output = future => output,
        }
    }
}

#[test]
fn client_core_corpus_completes_every_call_once() {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/client_core");
    let inputs = fs::read_dir(dir).unwrap();
    let mut inputs: Vec<_> = inputs.map(|file| file.unwrap().path()).collect();
    inputs.sort();
    assert!(inputs.len() >= 20);
    for input in inputs {
        client::fuzzing::client_core(&fs::read(&input).unwrap());
    }
}
