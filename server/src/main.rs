//! The `holdfast` binary, which contains both the server and the command-line client.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// The process uses mimalloc. The key index's small, long-lived allocations are interleaved with
/// short-lived 1 MiB buffers. With the system allocator, the resulting fragmentation adds about 50
/// % to the memory use.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    server::cli::main()
}
