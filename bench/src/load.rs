//! Generates load on a running cluster. This layer starts no servers.
//!
//! A [`run`] executes a [`plan`] with a fixed number of [workers](worker). Each worker has one
//! task, one connection, and a fixed number of request slots. A slot holds at most one request in
//! flight. One of the [`jobs`] generates the worker's requests, and its [`schedule`] decides when
//! they start. While the load runs, workers share only the [`counters`], the operation [`mix`], the
//! keys' [`revisions`], the leader's address and the history file.
//!
//! A run through a client library has [`tasks`] in place of workers.
//!
//! The [`scenarios`] implement the commands that do more than one plain run.

pub mod checker;
pub mod counters;
pub mod data;
pub mod jobs;
pub mod mix;
pub mod options;
pub mod plan;
pub mod progress;
pub mod random;
pub mod recorder;
pub mod revisions;
pub mod run;
pub mod scenarios;
pub mod schedule;
pub mod tasks;
pub mod worker;
pub mod workload;
