//! Checks at compile time that the public paths of release 0.1.1 (commit 9c3d1a1) still resolve. It
//! covers the libraries `server`, `engine`, `raft` and `tls`, including the paths kept from 0.1.0.
//! `CHANGELOG.md` lists the exceptions. Nothing here runs.
//!
//! The lists come from rustdoc's JSON output for 9c3d1a1. If a rename breaks this test, keep the
//! list as it is and add an alias to the crate's `compat` module.

#![allow(
    clippy::unneeded_wildcard_pattern,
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

/// Checks at compile time that a struct has the listed public fields.
macro_rules! fields {
    ($type:ty: $($field:tt)*) => {
        let _ = |value: &$type| { $(let _ = &value.$field;)* };
    };
}

/// Checks at compile time that an enum has the listed variants. Each variant's fields follow it in
/// parentheses.
macro_rules! variants {
    ($type:ident: $($variant:ident $(($($field:tt)*))?)*) => {
        $(let _ = |value: &$type| matches!(value, $type::$variant { $($($field: _,)*)? .. });)*
    };
}

/// Checks at compile time that a type has the listed methods and associated constants. For a
/// generic method, write a call instead, so that its type parameters can be inferred.
macro_rules! associated {
    ($type:ty: $($name:ident)*) => {
        $(let _ = <$type>::$name;)*
    };
}

mod auto_traits;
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
