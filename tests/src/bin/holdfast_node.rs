//! A holdfast node for the process tests. It has the same entry point as `holdfast`, so the tests
//! run in a fresh clone without an earlier build.

use std::process::ExitCode;

fn main() -> ExitCode {
    server::cli::main()
}
