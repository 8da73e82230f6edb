//! Tests of TLS handshakes through the public interface.
#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod handshake;
mod openssl;

use kit::wait::TIMEOUT;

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

/// Runs both sides of a connection, and panics after a minute.
#[track_caller]
fn both<A: Future, B: Future>(one: A, other: B) -> impl Future<Output = (A::Output, B::Output)> {
    in_time(async { tokio::join!(one, other) })
}
