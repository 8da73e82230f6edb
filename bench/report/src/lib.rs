//! Statistics and Markdown tables for the results of `holdfast-bench`, `log-costs` and
//! `append-rivals`.

#![forbid(unsafe_code)]

pub mod stats;
pub mod table;
