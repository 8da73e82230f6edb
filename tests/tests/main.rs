//! Tests of whole clusters, simulated and real. They share one executable, which is linked once.

// The example programs that these tests include refer to the client crate by its published name.
extern crate client as holdfast_client;

mod chaos;
mod mutants;
mod processes;
mod sim;
