//! Tests of the service interface on a simulated cluster, without sockets or threads.

#![cfg(test)]

mod availability;
mod client;
mod comparisons;
mod fairness;
mod front_end;
mod full;
mod jwt_logins;
mod kv;
mod kv_model;
mod leases;
mod local_watches;
mod logs;
mod native_reads;
mod outdated_access;
mod quotas;
mod restoring;
mod resumed_watches;
mod sessions;
mod staleness;
mod watches;
