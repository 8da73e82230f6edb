//! Names every public path of the libraries `server`, `engine`, `raft` and `tls` in release
//! 0.1.1 (commit 9c3d1a1), which include those that it kept from 0.1.0. `CHANGELOG.md` lists the
//! exceptions. Nothing here runs.
//!
//! The lists come from rustdoc's JSON output for 9c3d1a1. If a rename breaks this test, keep the
//! list as it is and add an alias to the crate's `compat` module.

#![allow(
    dead_code,
    elided_lifetimes_in_paths,
    unused_imports,
    clippy::let_underscore_future,
    clippy::let_underscore_must_use,
    clippy::let_unit_value,
    clippy::pedantic,
    clippy::redundant_closure,
    reason = "the lists only have to resolve"
)]

/// Names the public fields of a struct.
macro_rules! fields {
    ($type:ty: $($field:tt)*) => {
        let _ = |value: &$type| { $(let _ = &value.$field;)* };
    };
}

/// Names the variants of an enum, each with its fields in parentheses.
macro_rules! variants {
    ($type:ident: $($variant:ident $(($($field:tt)*))?)*) => {
        $(let _ = |value: &$type| matches!(value, $type::$variant { $($($field: _,)*)? .. });)*
    };
}

/// Names methods and associated constants. A generic method must be called instead, so that its
/// type parameters can be inferred.
macro_rules! associated {
    ($type:ty: $($name:ident)*) => {
        $(let _ = <$type>::$name;)*
    };
}

mod commands;
mod engine;
mod raft;
mod server;
mod state_machine;
mod tls;

/// Stands in for an argument of any type.
fn any<T>() -> T {
    unreachable!("this test is only compiled")
}
