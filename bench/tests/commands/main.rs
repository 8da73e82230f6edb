//! Tests of the commands of `holdfast-bench`, against fake nodes and real ones.

mod harness;
mod run;
