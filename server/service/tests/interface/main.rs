//! Tests of the service interface on a simulated cluster, without sockets or threads.

#![cfg(test)]

mod client;
mod leases;
mod local_watches;
mod order;
mod sessions;
mod watches;
