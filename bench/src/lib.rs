//! The load generator: drives a cluster with a closed or an open loop, measures, and records histories.
//!
//! A run is a fixed number of [`lane`]s, one task and one connection each; a lane keeps a number of slots busy
//! with a [`job`]: preparing keys ([`sweep`]), the load on keys ([`load`]) or on locks ([`locks`]), a whole data set ([`whole`]). Nothing is
//! shared while the load runs but the counts and who leads. A [`link`] speaks to holdfast or a rival. [`run`] puts it together.
//!
//! [`compare`], [`cost`], [`scale`] and [`tail`] make many runs, against servers that they start on a [`stage`].
//!
//! Beside it is [`shared_log`], by which threads append to a log alone.

#![forbid(unsafe_code)]

pub mod chart;
pub mod clock;
pub mod compare;
pub mod cost;
pub mod crowd;
pub mod directory;
pub mod error;
pub mod figures;
pub mod job;
pub mod judge;
pub mod lane;
pub mod link;
pub mod load;
pub mod locks;
pub mod material;
pub mod mix;
pub mod options;
pub mod pace;
pub mod pacer;
pub mod pending;
pub mod progress;
pub mod random;
pub mod report;
pub mod rounds;
pub mod run;
pub mod scale;
pub mod scribe;
pub mod sessions;
pub mod shared_log;
pub mod stage;
pub mod steady;
pub mod strain;
pub mod sweep;
pub mod table;
pub mod tail;
pub mod tally;
pub mod whole;
pub mod work;
pub mod zipf;
