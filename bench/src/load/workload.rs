//! Parses and formats workload specifications such as `put:30x33`.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Serialize, Serializer};

use crate::args::{parse_named, parse_number};
use crate::load::plan::OpKind;

/// The allowed number of connections.
pub const CONNECTIONS: RangeInclusive<u32> = 1..=10_000;
/// The allowed number of requests in flight per connection.
pub const INFLIGHT: RangeInclusive<u32> = 1..=100_000;
const RATES: RangeInclusive<u64> = 1..=100_000_000;

/// The number of connections and of requests in flight on each, written as `30x33`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Concurrency {
    /// Number of connections.
    pub connections: u32,
    /// Requests in flight per connection.
    pub inflight: u32,
}

/// A workload, written as `OP:CxP` for a closed loop or `OP:CxP@RATE` for an open loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Workload {
    /// The operation or mix of operations to run.
    pub op: OpKind,
    /// The number of connections and of requests in flight on each.
    pub shape: Concurrency,
    /// Operations per second for an open loop, or `None` for a closed loop.
    pub rate: Option<u64>,
}

impl FromStr for Concurrency {
    type Err = String;

    fn from_str(text: &str) -> Result<Concurrency, String> {
        let (connections, inflight) = text.split_once('x').ok_or("expected CxP, such as 30x33")?;
        Ok(Concurrency {
            connections: parse_number(connections, &CONNECTIONS)?,
            inflight: parse_number(inflight, &INFLIGHT)?,
        })
    }
}

impl fmt::Display for Concurrency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}x{}", self.connections, self.inflight)
    }
}

impl FromStr for Workload {
    type Err = String;

    fn from_str(text: &str) -> Result<Workload, String> {
        let (op, rest) = text.split_once(':').ok_or("expected OP:CxP, such as put:30x33")?;
        let (shape, rate) = match rest.split_once('@') {
            Some((shape, rate)) => (shape, Some(parse_number(rate, &RATES)?)),
            None => (rest, None),
        };
        Ok(Workload { op: parse_named(op)?, shape: shape.parse()?, rate })
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.op, self.shape)?;
        self.rate.map_or(Ok(()), |rate| write!(f, "@{rate}"))
    }
}

impl Serialize for Workload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workload_round_trips_through_text() {
        for text in ["put:30x33", "ycsb-f:1x1@5000"] {
            assert_eq!(text.parse::<Workload>().unwrap().to_string(), text);
        }
        assert_eq!("a:1x2".parse::<Workload>().unwrap().op, OpKind::YcsbA);
    }

    #[test]
    fn parse_error_states_the_allowed_values() {
        let error_of = |text: &str| text.parse::<Workload>().unwrap_err();
        assert_eq!(error_of("put"), "expected OP:CxP, such as put:30x33");
        assert_eq!(error_of("put:0x1"), "`0` is not a number from 1 to 10000");
        assert!(error_of("set:1x1").starts_with("`set` is not one of put, get, "));
        assert!(error_of("put:1x1@0").starts_with("`0` is not a number"));
    }
}
